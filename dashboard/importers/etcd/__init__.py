"""Moving from a running etcd: reading it, comparing it with the cluster, and writing."""
