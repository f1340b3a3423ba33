"""Offline tools that create a new cluster from backups or from surviving disks.

Start with ``salvage``, which saves a voter's files as a seed, and then ``restore``, which turns
seeds into the first snapshot of a new cluster.
"""
