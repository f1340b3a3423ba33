"""A service's state as bytes: captured in the typed or the object form, verified, and restored.

Start with ``state``. The two forms are in ``typed`` and ``objects``, and ``trial`` verifies a
snapshot by restoring it.
"""
