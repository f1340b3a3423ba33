"""The decisions of workers, without I/O. ``core.metadata.partitions`` lists the cited rules."""
