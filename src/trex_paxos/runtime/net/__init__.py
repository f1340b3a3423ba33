"""Sockets, and the parts of servers that voters and listeners share.

Start with ``sockets``, which resolves addresses and makes sockets, and ``acceptor``, which accepts
connections. The ``catchup_*`` modules serve and use a catch-up port, and ``fanout`` carries the
stream over TCP.
"""
