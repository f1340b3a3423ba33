"""Restoring states that other code has written: what has changed, and the ``@migration`` hook.

Start with ``record``, which has the changes and errors, and ``hook``, which calls the hook.
"""
