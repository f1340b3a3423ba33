"""Cluster administration: the cluster file, the certificate authority and backups.

Start reading at ``cluster_init``, which creates a cluster.
"""
