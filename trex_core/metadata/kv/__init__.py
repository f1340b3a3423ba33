"""Feature level 4: the keys as etcd has them, with bytes, revisions and nested transactions."""
