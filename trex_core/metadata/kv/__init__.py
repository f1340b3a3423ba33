"""Supports etcd's data model in the state machine: keys that are bytes, revisions, and nested
transactions. Feature level 4 added this.

Start with ``commands``, which defines etcd's writes. ``transitions`` applies them, ``keys`` maps
etcd's keys to TRex's configuration keys, and ``ids`` derives the numeric ids that etcd's API uses
for a cluster and its members.
"""
