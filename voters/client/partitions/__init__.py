"""Shared work: the client's side of groups, whose rules are in ``core.metadata.partitions``.

``groups`` and ``blocking`` are what a program calls. A ``worker`` keeps itself in its group, on one
lease after another. On each lease, ``owning`` takes and releases its partitions, and ``planner``
assigns those of all workers if no other worker does. ``runs`` calls the program's function.
"""
