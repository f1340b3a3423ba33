"""Implements ``Client.registered``, which keeps a member registered in the cluster.

There are two implementations, which differ in when they consider the member lost. ``holder``
handles a member that has a health check or a grace period, and ``plain`` handles all others.
"""
