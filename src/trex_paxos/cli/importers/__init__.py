"""Replays the recorded history of another system's cluster as TRex commands, for use as a test
load.

Start reading at ``machine_events`` or ``conftool`` for ``trex import``.
"""
