"""The parts of the voter's main loop. Each part holds the state of one job.

Start with ``server/voter.py``, which calls the parts in order, and then ``scheduler``.
"""
