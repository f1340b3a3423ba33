"""The sockets of a voter: to peers, to clients, to archives."""
