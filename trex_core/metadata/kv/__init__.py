"""Feature level 4: the keys as etcd has them, with bytes, revisions and nested transactions.

Start with ``commands``, which defines etcd's writes. ``transitions`` applies them, ``keys`` maps
etcd's keys to configuration keys, and ``ids`` derives etcd's ids of a cluster and of members.
"""
