"""The built-in state machine: members, their ring, configuration, leases and locks.

Start with ``commands``, which defines the commands, queries and rows. ``state`` is the immutable
state, ``transitions`` applies commands to the state, ``queries`` reads the state, and ``encoding``
turns the state into bytes. ``machine`` combines these into a ``Machine``. ``claims`` grants locks,
and ``transactions`` runs several operations atomically. ``rings`` derives placement from the
members, and ``plans`` changes the placement in steps. ``ordered`` is the persistent sorted sequence
that these modules use.
"""
