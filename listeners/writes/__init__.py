"""Forwards writes to the voters on behalf of the clients of a listener's child processes.

This package implements writes over HTTP. The etcd endpoint shares its client and its permission
checks. Start reading at ``routes.py``.
"""
