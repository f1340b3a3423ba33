"""Offline tools that create a new cluster from backups or from surviving disks."""
