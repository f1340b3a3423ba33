"""Watching a service's commands for uses of clocks and randomness, and warning of them.

Start with ``watch``, which picks the calls to watch, and ``observation``, which watches one call.
"""
