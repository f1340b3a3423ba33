"""How a process finds its cluster and proves who it is: the cluster file, credentials and TLS."""
