"""The keys as etcd's clients see them: their history, reads from memory, and writes.

Start with ``keyspace``, through which all handlers read and write, and then ``history``."""
