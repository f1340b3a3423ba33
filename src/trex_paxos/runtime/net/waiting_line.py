"""Queues accepted connections until the server is ready for their TLS handshakes.

When many clients connect together, a first-in, first-out queue would make a newcomer, such as an
operator, wait for all of them. So while this queue is long, it alternates between its oldest and
its newest connection. On Linux, it also detects clients that have given up, so that no handshake is
wasted on them.
"""

from __future__ import annotations

import select
import socket
from collections import OrderedDict
from typing import Final

CROWD: Final = 16
"""This many connections that wait for their handshake are a crowd."""


class WaitingLine:
    """Owns the waiting sockets. In a crowd, the oldest and the newest leave in turns: so none waits
    for ever, and an operator who comes after the crowd need not wait for all of it."""

    def __init__(self) -> None:
        self._sockets: OrderedDict[int, socket.socket] = OrderedDict()
        """By file descriptor, oldest first."""
        # Only Linux shows that the other end has closed a socket whose data is still unread.
        self._hang_ups = select.epoll() if hasattr(select, "epoll") else None
        self._takes_newest = False

    def __len__(self) -> int:
        return len(self._sockets)

    def add(self, sock: socket.socket) -> None:
        """Let ``sock`` wait. If that raises, it is closed."""
        try:
            if self._hang_ups is not None:
                self._hang_ups.register(sock, select.EPOLLRDHUP)
        except OSError, MemoryError:
            sock.close()
            raise
        self._sockets[sock.fileno()] = sock

    def take(self) -> socket.socket:
        """Remove and return the next socket. The line must not be empty."""
        is_newest = self._takes_newest and len(self) >= CROWD
        self._takes_newest = not is_newest
        return self._remove(next(reversed(self._sockets) if is_newest else iter(self._sockets)))

    def close_abandoned(self, count_max: int) -> int:
        """Close up to ``count_max`` sockets whose client has given up, wherever they stand. Returns
        their number."""
        abandoned = self._hang_ups.poll(0, count_max) if self._hang_ups is not None else []
        for descriptor, _ in abandoned:
            self._remove(descriptor).close()
        return len(abandoned)

    def close(self) -> None:
        """Close all sockets. The line cannot be used afterwards."""
        if self._hang_ups is not None:
            self._hang_ups.close()
        while self._sockets:
            self._sockets.popitem()[1].close()

    def _remove(self, descriptor: int) -> socket.socket:
        if self._hang_ups is not None:
            self._hang_ups.unregister(descriptor)
        return self._sockets.pop(descriptor)
