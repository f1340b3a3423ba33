"""Starts and stops a process and its children. Start with ``process``."""
