"""Cluster administration: the cluster file, the certificate authority and backups."""
