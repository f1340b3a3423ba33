"""HTTP serving shared by voters and listeners: sockets, connections, access, metrics and health.

Only the processes that serve HTTP import this package.
"""
