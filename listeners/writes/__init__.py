"""The writes that a listener's child processes make for their callers.

The package has the writes over HTTP, and the client and the checks of rights that the etcd endpoint
uses too. Start reading at ``routes.py``.
"""
