"""Shared work: the client's side of groups of workers, whose rules are in ``partitions.core``.

Start with ``groups`` and ``blocking``, which a program calls. ``worker`` keeps a worker in its
group, on one lease after another. On each lease, ``owning`` takes and releases the worker's
partitions, and ``planner`` assigns the partitions of all workers if no other worker does so.
``runs`` calls the program's function.
"""
