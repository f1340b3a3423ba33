"""What voters and listeners share to serve HTTP: sockets, connections, who may ask; and metrics and
health. Only the processes that serve import it."""
