"""The services of etcd's API, apart from Watch. Start with ``kv``."""
