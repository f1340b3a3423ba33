"""Importing data from elsewhere: recorded clusters, replayed as commands, and a running etcd.

Start reading at ``machine_events`` or ``conftool`` for ``trex import``, and at ``etcd`` for ``trex
config import --from-etcd``.
"""
