"""``client.plans``: changing a ring in steps. Start with ``api``, which has the public methods.

``view`` reads a ring and its plans. From that view, ``hand_run`` computes the steps of a plan that
a program runs itself. The nodes of a data store run their own plans: ``node.client`` and
``may_stop`` have what an operator asks of those nodes.
"""
