"""Watches: following a prefix through a listener's HTTP or etcd port, without the stream."""
