"""Event loops, threads and forks."""
