"""Warnings about a user's class, and the watch for clocks and chance in its commands."""
