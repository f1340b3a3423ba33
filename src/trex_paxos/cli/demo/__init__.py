"""``trex demo``: a local cluster under load, in which processes are killed.

Start reading at ``scenario``. ``member`` is a program that the demo starts.
"""
