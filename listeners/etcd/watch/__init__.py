"""Watches: the events of keys and ranges, from the history, each once and in order."""
