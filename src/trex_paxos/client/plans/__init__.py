"""Implements ``client.plans``. A *plan* changes a ring in steps, so that data can be copied before
its owners change. Start with ``api``, which has the public methods.

``view`` reads a ring and its plans. When a program runs a plan itself, ``hand_run`` computes each
step from what was read. In the data store add-on, the storage nodes run their plans themselves.
``node.client`` and ``may_stop`` have the requests that an operator can make of those nodes.
"""
