"""A user's class: its marks, methods, settings and listed packages, and its initial state."""
