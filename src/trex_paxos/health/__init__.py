"""Cluster health for ``trex status``, ``trex doctor`` and the dashboard.

``gather`` collects facts about the cluster, and ``evidence`` defines the types that hold them.
``judge`` applies health rules to those facts to produce findings, and ``show`` prints the findings.
"""
