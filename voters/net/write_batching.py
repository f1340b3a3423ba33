"""Lets the leader briefly delay commands, so that clients that write in a loop share one commit.

Most of the cost of a commit is paid once per batch of commands. A client that writes again as soon
as it has its reply is called a *regular*. Left alone, regulars drift apart in time and produce many
small batches. So the leader holds a regular's command until the other regulars have sent theirs.

The wait is measured from the latest commit. It lasts at most as long as that commit took, plus
CLIENT_S seconds for each client in it. A command from a client that is not a regular ends the wait
immediately, and a connection that is the only one writing never waits.

This module does no I/O: callers pass in the time, in seconds.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable
from typing import Final

WAIT_S_MAX: Final = 0.04
"""Maximum wait after a commit, however long the commit took."""
CLIENT_S: Final = 0.0001
"""Approximate seconds needed to send and read one request."""
_REGULAR: Final = (0b011, 0b101, 0b110, 0b111)
"""A client is a regular if two of its last three commands came in time."""


class WriteBatcher:
    """Decides which clients a leader waits for before proposing, and for how long."""

    def __init__(self) -> None:
        self._in_time: dict[Hashable, int] = {}
        """By client: one bit for each of the last three commands, set if that command came in
        time.
        """
        self._due_s: dict[Hashable, float] = {}
        """By answered client: the time until which the client's next command counts as in time."""
        self._here: set[Hashable] = set()
        """Regulars with a queued command."""
        self._away: set[Hashable] = set()
        """Regulars without a queued command, for which the leader waits."""
        self._is_urgent = False
        self._until_s = 0.0
        self._answered = 0
        """Number of clients in the latest commit."""

    def came(self, client: Hashable, now_s: float) -> None:
        """Record that ``client`` has sent a command."""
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
        """True if ``client`` was the only client of the latest commit, and no other client is
        expected.
        """
        others = self._answered > 1 or self._away or self._is_urgent
        return not others and self._here == {client}

    def wait_s(self, now_s: float) -> float:
        """Seconds that the queued commands should still wait for others; 0 means propose now."""
        if now_s >= self._until_s:
            self._away.clear()
        return self._until_s - now_s if self._away and not self._is_urgent else 0.0

    def taken(self, *, some_left: bool) -> None:
        """Record that the queued commands were proposed or refused; with ``some_left``, not all of
        them."""
        self._away |= self._here
        self._here.clear()
        self._is_urgent = some_left

    def answered(self, clients: Collection[Hashable], now_s: float, took_s: float) -> None:
        """Record that ``clients`` got their replies for a commit that took ``took_s`` seconds."""
        self._until_s = now_s + min(took_s + len(clients) * CLIENT_S, WAIT_S_MAX)
        self._answered = len(clients)
        self._due_s.update(dict.fromkeys(clients, self._until_s))

    def gone(self, client: Hashable) -> None:
        """Forget ``client``, whose connection has ended."""
        self._in_time.pop(client, None)
        self._due_s.pop(client, None)
        self._here.discard(client)
        self._away.discard(client)
