"""A service's state as bytes: captured, verified, and restored.

A state is encoded by its annotations (the *typed form*, in ``typed``), or as a graph of objects
(the *object form*, in ``objects``). Start with ``state``. ``trial`` verifies a snapshot by
restoring it.
"""
