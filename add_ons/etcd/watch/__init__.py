"""Watches: the events of keys and ranges, from the history, each once and in order.

Start with ``hub``, which brings events to watchers, and then ``streams``, which serves the call."""
