"""Readiness checks and metrics of a node, as pure values."""
