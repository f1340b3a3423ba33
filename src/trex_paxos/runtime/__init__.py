"""What voters, listeners and tools need from their machine: files, log lines, the process
itself."""
