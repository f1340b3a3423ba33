"""The client of any state machine: finding the leader, retries, exactly-once sessions.

Start with ``driver``, which has the public class and lists the other modules.
"""
