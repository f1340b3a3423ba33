"""The endpoint that serves etcd's v3 API beside a listener. See docs/add-ons/etcd.md.

Start with ``endpoint``, which puts the parts together. ``wire`` speaks gRPC and JSON, ``api`` has
the handlers, ``store`` has the keys and their history, and ``watch`` serves watches.
``importer`` and ``cli`` copy a running etcd into the cluster.
"""
