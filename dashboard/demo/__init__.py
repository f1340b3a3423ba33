"""``trex demo``: a local cluster under load, in which processes are killed.

Start reading at ``scenario``. ``member`` and ``node`` are programs that the demo starts.
"""
