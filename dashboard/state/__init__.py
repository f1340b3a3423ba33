"""The state that the dashboard displays, and the pure functions that update it.

Start reading at ``view``.
"""
