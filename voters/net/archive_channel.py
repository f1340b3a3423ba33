"""Between a voter and its archive process: a pair of local sockets, and the lines it is told.

While somebody follows the archive, the voter hands it each datagram that it says on the stream: one
send that never waits, however many follow. Back come datagrams that followers send to voters, and
RENEWAL, which says that somebody still follows. So an archive that ends or hangs costs nothing.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

import msgspec

from trex_paxos.core.cluster import ConfigError

RENEWAL: Final = b"+"
"""No datagram of the stream: somebody follows."""
RENEWED_S: Final = 1.0
"""How often an archive with followers says so, in seconds."""
FOLLOWED_S: Final = 3.0
"""For so many seconds after that a voter hands over what it says."""
DOWN_BYTES: Final = 4 << 20
"""Most bytes on their way to the archive; the kernel may allow fewer."""
UP_BYTES: Final = 64 << 10
"""The same to the voter: a storm of requests overflows this buffer, not the voting loop."""
_RECEIVE_BYTES: Final = 2048
"""More than any of them has."""

Places = tuple[tuple[str, int], ...]
"""Hosts and ports where an archive may be, the likeliest first."""


def waiting(sock: socket.socket, datagrams_max: int) -> Iterator[bytes]:
    """What has come to ``sock``, at most so many datagrams of the stream. Raises ``OSError``."""
    with suppress(BlockingIOError):
        for _ in range(datagrams_max):
            yield sock.recv(_RECEIVE_BYTES)


class ArchiveChannel:
    """The voter's end, and the other one for its archive to inherit. A voter keeps both: archives
    may come and go."""

    def __init__(self) -> None:
        self.socket, self._other = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
        for sock, size in ((self.socket, DOWN_BYTES), (self._other, UP_BYTES)):
            sock.setblocking(False)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, size)
        self._followed_until_s = 0.0

    @property
    def inherited(self) -> int:
        """The file descriptor of the archive's end."""
        return self._other.fileno()

    def renewed(self, now_s: float) -> None:
        """The archive says that somebody follows."""
        self._followed_until_s = now_s + FOLLOWED_S

    def followed(self, now_s: float) -> bool:
        """Whether somebody does."""
        return now_s < self._followed_until_s

    def close(self) -> None:
        """Close both ends."""
        self.socket.close()
        self._other.close()


class ArchiveSettings(msgspec.Struct, frozen=True):
    """What a voter tells its archive: the serials of revoked certificates, and where the archives
    of the other voters are."""

    revoked: tuple[str, ...] = ()
    archives: dict[int, Places] = {}

    def encode(self) -> bytes:
        """As a line of JSON."""
        return msgspec.json.encode(self) + b"\n"


def decode_told(line: bytes) -> ArchiveSettings:
    """The inverse of :meth:`ArchiveSettings.encode`. Raises :class:`ConfigError`. A voter
    that began to run
    before this version was installed tells the serials alone."""
    try:
        told = msgspec.json.decode(line, type=ArchiveSettings | tuple[str, ...])
    except (ValueError, RecursionError) as error:
        raise ConfigError(f"the voter tells its archive something else: {error}") from error
    return told if isinstance(told, ArchiveSettings) else ArchiveSettings(told)
