"""Watches: following a prefix through a listener's HTTP or etcd port, without the stream.

Start with ``watches``, which has the iterators that programs use. ``follower`` finds a port and
fails over, and ``position`` turns what the port sends into deliveries."""
