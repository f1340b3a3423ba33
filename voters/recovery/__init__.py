"""Offline tools that make a new cluster out of backups or of the disks that are left."""
