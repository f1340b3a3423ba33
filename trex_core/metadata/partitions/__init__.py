"""What every replica knows of groups of workers: their keys (``layout``), and the check that keeps
a group from being deleted by accident (``guard``). ``partitions.core`` lists the cited rules.
"""
