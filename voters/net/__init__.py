"""A voter's sockets: to peers, clients, listeners and archives.

Start with ``peers``, which carries the messages between voters, and ``clients``, which serves
clients. ``multicast`` sends the stream to listeners.
"""
