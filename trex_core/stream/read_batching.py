"""Decides how many datagrams to read from a socket that has become readable.

After a quiet period there is usually only one datagram, and trying to read a second is wasteful: on
a CPU core that has just woken up, the failed read costs half as much as decrypting the first
datagram. Stopping after one is safe, because a level-triggered poll reports any further datagram
immediately. However, a long time between two reads does not prove that the socket was quiet. A busy
event loop reads just as rarely, and would fall behind if it read only one datagram each time.

This module does no I/O and reads no clock: the caller reads the socket and passes in the time.
"""

from __future__ import annotations

from typing import Final

ALONE_S: Final = 0.001
"""Reads less than this many seconds apart belong to one burst."""
ALONE_MAX: Final = 4
"""Maximum number of single reads in a row.

The next read checks for more datagrams, and single reads stay off for as long as each read finds
several.
"""


class ReadBatching:
    """The read history of one socket. Reads less than ``alone_s`` apart belong to one burst."""

    __slots__ = ("_alone_left", "_alone_s", "_limit", "_read_s")

    def __init__(self, alone_s: float = ALONE_S) -> None:
        self._alone_s = alone_s
        self._read_s = 0.0
        self._alone_left = ALONE_MAX
        self._limit = 0

    def limit(self, now_s: float, most: int) -> int:
        """How many datagrams to read from the readable socket now: ``most`` or one. Read until the
        socket is empty or this limit is reached, then call :meth:`taken`."""
        silent = now_s - self._read_s >= self._alone_s
        self._read_s = now_s
        if silent and self._alone_left:
            self._alone_left -= 1
            self._limit = 0
            return 1
        self._limit = most
        return most

    def taken(self, datagrams: int) -> None:
        """Record how many datagrams were read. A single read shows nothing about further ones."""
        if self._limit:
            self._alone_left = ALONE_MAX if datagrams <= 1 and datagrams < self._limit else 0
