"""The types of a service's values: how each is checked, written and built again.

Start with ``kinds``, which explains kinds, columns and wire forms. ``reading`` turns an annotation
into a tree of kinds, which are in ``containers``, ``objects``, ``models``, ``unions`` and
``locks``. ``packing`` has the bytes, and ``layout`` what the bytes mean to another version of the
class.

An argument comes from outside, so ``steps``, ``hashes`` and ``validation`` bound the work that an
argument can cause, and ``constraints`` checks the annotated limits.
"""
