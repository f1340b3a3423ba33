"""States that other code has written: what has changed since, and the service's hook for that."""
