"""Keeps the member of ``Client.registered``, in one of two forms that differ in what a loss is.

``holder`` is for a member with a check or a grace time, and ``plain`` for any other.
"""
