"""Results for callers that do not have the service's class.

Start with ``results``, which converts a result to JSON. ``hiding`` masks secrets first.
"""
