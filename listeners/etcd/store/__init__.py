"""The keys as etcd's clients see them: their history, reads from memory, and writes."""
