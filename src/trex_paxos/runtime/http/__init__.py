"""HTTP serving shared by voters and listeners: sockets, connections, access, metrics and health.

Only the processes that serve HTTP import this package. Start with ``server``, which serves an
application on a socket, and ``guard``, which decides who may call.
"""
