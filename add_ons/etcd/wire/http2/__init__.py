"""The server's side of HTTP/2, without push and without I/O. Comments cite sections of RFC 9113.

Start with ``connection``, which has the state machine."""
