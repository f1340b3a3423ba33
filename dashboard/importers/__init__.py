"""Importing data from elsewhere: recorded clusters, replayed as commands.

Start reading at ``machine_events`` or ``conftool`` for ``trex import``.
"""
