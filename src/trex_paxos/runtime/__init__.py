"""Operating-system support shared by voters, listeners and tools: files, logs, networking and
process control."""
