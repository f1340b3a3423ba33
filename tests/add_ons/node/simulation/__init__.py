"""A seeded simulation of a store on the rules for nodes: ``just simulate nodes``.

It has no rule of its own. It carries out the actions of ``trex_paxos.node.core``, as the shells in
``trex_paxos.node`` do, on the product's state machine and views. Time is simulated, and one random
generator decides each delay and fault. So a seed always gives the same history.

- ``tasks`` is the time. ``voters``, ``listener`` and ``network`` are what lies between processes.
- ``gateway`` writes and reads. ``process`` is a node, and ``program`` is the store in it.
- ``judge`` says what must never happen, and ``healing`` what must happen once the faults end.
- ``world`` puts these together, and ``events`` gives it a history.
"""
