"""When a leader proposes: clients that write in a loop are gathered into one batch.

Most of what a commit costs is paid once for a batch. Clients that write again as soon as they have
their answer would otherwise drift apart into many small batches. Such a client is a *regular*. The
command of a regular waits until the other regulars are back too, but no longer after the newest
commit than that commit took, and CLIENT_S for each of its clients. The command of any other client
ends the wait at once, and a single connection never waits.

No sockets and no clock: calls are given the time, in seconds.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable
from typing import Final

WAIT_S_MAX: Final = 0.04
"""Longest wait after a commit, however long that took."""
CLIENT_S: Final = 0.0001
"""About what it takes to send and read one request, in seconds."""
_REGULAR: Final = (0b011, 0b101, 0b110, 0b111)
"""A regular was back in time for two of its last three commands."""


class WriteBatcher:
    """Who is waited for, and how long."""

    def __init__(self) -> None:
        self._in_time: dict[Hashable, int] = {}
        """By client: a bit for each of its last three commands."""
        self._due_s: dict[Hashable, float] = {}
        """By client that has its answer: until when it is back in time."""
        self._here: set[Hashable] = set()
        """Regulars with a command that waits."""
        self._away: set[Hashable] = set()
        """The other regulars."""
        self._is_urgent = False
        self._until_s = 0.0
        self._answered = 0
        """How many clients the newest commit had."""

    def came(self, client: Hashable, now_s: float) -> None:
        """``client`` has sent a command."""
        if client in self._here:
            return
        in_time = now_s <= self._due_s.pop(client, -1.0)
        self._in_time[client] = bits = (self._in_time.get(client, 0) << 1 | in_time) & 0b111
        self._away.discard(client)
        if bits in _REGULAR:
            self._here.add(client)
        else:
            self._is_urgent = True

    def is_alone(self, client: Hashable) -> bool:
        """Whether ``client`` had the last commit to itself, and no other is expected."""
        others = self._answered > 1 or self._away or self._is_urgent
        return not others and self._here == {client}

    def wait_s(self, now_s: float) -> float:
        """How much longer the commands that came wait for others; 0: they are to be proposed."""
        if now_s >= self._until_s:
            self._away.clear()
        return self._until_s - now_s if self._away and not self._is_urgent else 0.0

    def taken(self, *, some_left: bool) -> None:
        """The commands that came were proposed or refused; all, unless there are ``some_left``."""
        self._away |= self._here
        self._here.clear()
        self._is_urgent = some_left

    def answered(self, clients: Collection[Hashable], now_s: float, took_s: float) -> None:
        """These clients have the answers of a commit that ``took_s``."""
        self._until_s = now_s + min(took_s + len(clients) * CLIENT_S, WAIT_S_MAX)
        self._answered = len(clients)
        self._due_s.update(dict.fromkeys(clients, self._until_s))

    def gone(self, client: Hashable) -> None:
        """The connection of ``client`` has ended."""
        self._in_time.pop(client, None)
        self._due_s.pop(client, None)
        self._here.discard(client)
        self._away.discard(client)
