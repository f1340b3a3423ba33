"""Partitions of work, each with one owner among the workers of a group. Pure.

A group is a set of keys (``core.metadata.partitions.layout``; start there), which the workers
change by transactions (``steps``). One worker at a time is the *planner*, which writes down which
worker should have which partitions (``assignment``, ``planning``). The assignment is only advice. A
worker owns a partition while the partition's owner key is on that worker's lease, so a slow or
deposed planner can delay work, but cannot cause two owners. ``view`` reads a group for operators
and routers, and ``observer`` follows a group over time.

The code cites these rules:

- W1. One owner. A worker takes a partition only while the partition has no owner key. That key is
  deleted when the owner releases the partition, after the function has ended, or when the owner's
  lease ends. The function is asked to stop before that lease can have ended.
- W2. Fenced. The fencing token of a grant is the slot that wrote the owner key, so tokens only
  rise.
- W3. Even. Each worker's share is the exact part by weight, rounded up or down.
- W4. Sticky. No more partitions move than W3 needs.
- W5. Grace. A worker that is gone keeps the assigned partitions for the grace time, unless the
  worker was drained or has left for good.
- W6. Seen. A function that raises is started again. A function that fails or does not stop is
  reported, and so is a partition without an owner.
- W7. Any worker may die at any step. Each step is one transaction, and a worker has one lease.

W8 to W12 get partitions worked on, not only owned. They win over W3 and W4, and they only change
the assignment, so W1 does not depend on them:

- W8. Tried elsewhere. A partition that keeps failing goes to a worker that has yet to try it, and
  stays when no such worker is left (``suspects``). The worker that failed regains a full share in
  steps.
- W9. Progress. A function that misses a promised sign of progress is stopped, and counts as
  failing.
- W10. Evidence. A failure counts until a call gives signs of progress, or lasts 10 s. A function
  that has promised signs must give them (``failures``).
- W11. Probation. After a death, a worker that joins takes nothing from the others until that worker
  has reported having lived for a while (``deaths``).
- W12. No pile. Probation leaves no partition idle, and gives no worker more than twice its share
  while others could work. A partition that seems to kill its workers goes where a death costs the
  least (``placing``).
"""
