"""Splits work that may take longer than a heartbeat over several iterations of the voter's loop.

Start with ``applier``, which applies committed slots in slices.
"""
