"""The agent's DNS server, which answers from the agent's in-memory copy of the state. An agent
loads this package only if its configuration has a ``[dns]`` table.

Start reading at ``answers.py``, which turns a raw query into a raw response. ``names.py`` finds the
members that a name refers to, ``records.py`` encodes them as DNS records, and ``wire.py``
implements the message format. These modules are pure: only ``sockets.py`` and ``port.py`` do I/O.
"""
