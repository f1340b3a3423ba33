"""Cluster health and advice, shared by ``trex status``, ``trex doctor`` and the dashboard.

Start with ``rules``, which judges the voters. ``view`` holds the dashboard's state, ``advice``
turns a view into findings, and ``doctor`` adds checks of what ``probes`` has measured.
"""
