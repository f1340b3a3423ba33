"""The archive: a process beside each voter that serves catch-up from the voter's files.

Start with ``__main__``, which runs the process. ``server`` accepts connections, ``answers`` builds
the answers, and ``stream_relay`` forwards the stream by unicast.
"""
