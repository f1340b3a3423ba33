"""The archive: a process beside each voter that serves catch-up from the voter's files."""
