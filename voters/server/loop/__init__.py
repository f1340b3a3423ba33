"""The helpers of the voter's main loop. Each module handles one task, and keeps the data for it.

Start with ``server/voter.py``, which calls the helpers in order, and then read ``scheduler``.
"""
