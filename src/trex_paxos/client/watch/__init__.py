"""Watches a prefix through a listener's HTTP or etcd port, without receiving the stream.

Start with ``watches``, which has the iterators that programs use. ``follower`` finds a working port
and fails over to another, and ``position`` turns what the port sends into the items that the
iterators yield.
"""
