"""Lets programs write to the cluster through a listener's HTTP API, by forwarding their writes to
the voters.

The HTTP API runs in a child process of the listener. The etcd endpoint forwards writes too, and
reuses this package's connection to the voters and its permission checks. Start reading at
``routes.py``.
"""
