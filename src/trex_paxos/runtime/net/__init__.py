"""Sockets, and the parts of servers that voters and listeners share."""
