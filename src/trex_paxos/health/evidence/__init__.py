"""The facts that a tool has collected about a cluster, which the health rules take as input.

This package does no I/O. Start reading at ``evidence``.
"""
