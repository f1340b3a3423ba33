"""Configuration keys in files: reading a file, comparing it with the cluster, and applying it.

Start reading at ``formats``, which reads and writes the files, and then ``bulk``, which computes
and writes the difference.
"""
