"""Offline tools that recover a cluster from backups or from surviving disks.

Start with ``salvage``, which saves a voter's files as a seed. ``in_place`` turns seeds into a
recovery of the same cluster, and ``restore`` into the first snapshot of a new one.
"""
