"""Writes that a listener's children make for others: over HTTP, and what etcd's endpoint shares."""
