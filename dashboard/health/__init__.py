"""Cluster health and advice, shared by ``trex status``, ``trex doctor`` and the dashboard."""
