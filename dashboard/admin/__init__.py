"""Making a cluster and keeping it: its files, its certificate authority, its backups."""
