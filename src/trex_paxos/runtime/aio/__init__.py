"""Event loops, threads and forks.

Start with ``loop_thread``, which runs an event loop for a program that uses threads. ``own_task``
lets a context manager be entered and exited in different tasks, and ``forks`` keeps a forked child
away from the parent's connections.
"""
