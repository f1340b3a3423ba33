"""The dashboard's own state. Pure. Start with ``view``."""
