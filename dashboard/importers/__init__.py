"""``trex import``: recorded clusters, replayed as commands."""
