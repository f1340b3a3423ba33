"""The built-in state machine: members, their ring, configuration, leases and locks.

``commands`` defines the commands, queries and rows. ``state`` is the immutable state,
``transitions`` applies commands to it, ``queries`` reads it, and ``encoding`` turns it into bytes.
``machine`` combines these into a ``Machine``. ``claims`` grants locks, and ``transactions`` runs
several operations atomically. ``rings`` derives placement from the members, and ``plans`` changes
it in steps. ``ordered`` is the persistent sorted sequence that they use.
"""
