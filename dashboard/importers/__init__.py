"""Data from elsewhere: recorded clusters, replayed as commands, and a running etcd."""
