"""Users' SELECT queries on a listener's DuckDB file: their limits, and the socket for them.

Start reading at ``queries.py``. ``allowed.py`` checks each query, and ``unix_socket.py`` has the
server and the clients.
"""

from typing import TYPE_CHECKING

from trex_paxos.moved import moved_from

if not TYPE_CHECKING:  # else a type checker would accept any name as part of this module
    __getattr__ = moved_from(__name__)
