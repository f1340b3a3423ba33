"""What goes with a call: the arguments, the outcome, counts, the determinism watch, and replay.

Start with ``long_requests``, which reads the arguments, and ``outcomes``, which carries exceptions.
"""
