"""Work that may take longer than a heartbeat, and is therefore spread over several turns.

Start with ``applier``, which applies committed slots in slices.
"""
