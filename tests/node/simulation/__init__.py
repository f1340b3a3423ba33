"""A seeded simulation of a store on the rules for nodes: ``python -m tests.node.simulation``.

The state machine, the views, the steps of plans, a node's work and its checks of writes and reads
are the product's own. The voters are one list of slots, the disks are sets, and one random
generator decides which task goes on next. So a seed always gives the same history.
"""
