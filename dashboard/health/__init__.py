"""Cluster health for ``trex status``, ``trex doctor`` and the dashboard.

``gather`` collects ``evidence``, ``judge`` turns it into findings, and ``show`` prints them.
"""
