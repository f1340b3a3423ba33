"""What replicas need to compare states whose bytes may differ although the states are equal.

Start with ``rows``, for SQLite databases. ``own_snapshots`` is for a class that writes its own
snapshot.
"""
