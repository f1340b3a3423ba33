"""Readiness checks, metrics and comparison of replicas, as pure values.

Start with ``vitals``, the health report of a voter or listener, from which ``metrics`` are
computed. ``fingerprints`` and ``comparison`` detect replicas that have diverged.
"""
