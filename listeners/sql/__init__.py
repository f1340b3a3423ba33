"""Users' SELECT queries on the store, with limits on time and memory, and the socket for them.

Start reading at ``queries.py``. ``allowed.py`` checks each query, and ``unix_socket.py`` has the
server and the clients.
"""
