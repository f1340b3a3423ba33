"""The *driver*: a low-level client that works with any state machine. It finds the leader, retries
requests, and uses a session so that a retried command is applied only once.

Start with ``driver``, which has the public class and lists the other modules.
"""
