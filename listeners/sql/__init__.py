"""Users' SELECT queries on a listener's DuckDB file: their limits, and the socket for them.

Start reading at ``queries.py``. ``allowed.py`` checks each query, and ``unix_socket.py`` has the
server and the clients.
"""
