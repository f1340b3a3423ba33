"""A voter's sockets: to peers, clients and archives."""
