"""A service at a listener: read replicas (start with read_replica.py), and calls over HTTP."""
