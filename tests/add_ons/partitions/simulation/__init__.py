"""A seeded simulation of a group of workers, in virtual time.

The shipped worker, ``Client`` and ``LeaseKeeper`` run on real asyncio loops, one for each process
(``clock``, ``process``). Only the driver is replaced (``driver``): it leads to the shipped state
machine (``voters``). ``scenes`` makes the faults and says what must hold after them, and ``judge``
what must hold at every moment.
"""
