"""DNS from the agent's memory. An agent without ``[dns]`` loads none of this.

Start reading at ``answers.py``, which turns the bytes of a query into those of its answer.
``names.py`` finds the members of a name, ``records.py`` encodes them, and ``wire.py`` has the
format of messages. These are pure: only ``sockets.py`` and ``port.py`` do I/O.
"""
