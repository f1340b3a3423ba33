"""What a tool knows of a cluster. Pure. Start with ``evidence``."""
