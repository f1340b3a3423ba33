"""The add-on for workers: each partition of work has one owner. Start with ``core``."""
