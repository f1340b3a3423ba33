"""The state of a client's connection, and the iteration over its changes.

``driver`` and ``client.leases`` report here what happened. Nobody is called back: whoever wants to
know waits in a task of their own, and one who is slow delays nobody.
"""

from __future__ import annotations

import math
import time
from collections.abc import AsyncIterator, Callable
from enum import StrEnum
from typing import Final

import anyio

_CLOCK: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def clock_s() -> float:
    """Seconds since some moment, the time the machine slept included."""
    return time.clock_gettime(_CLOCK)


class ConnectionState(StrEnum):
    """What a client knows of its connection to the cluster."""

    CONNECTED = "CONNECTED"
    """The leader answers."""
    SUSPENDED = "SUSPENDED"
    """No voter answers as the leader. Commands under way may still be applied, and the client still
    has its session and the leases that it keeps."""
    LOST = "LOST"
    """The session or a lease that the client keeps is gone, or the lease may have expired; or the
    client is closed. After a loss it is CONNECTED as soon as the leader answers again."""


class StateRecord:
    """The present state of one client and the number of its losses. An answer of the leader counts
    for ``sure_s`` seconds."""

    def __init__(self, sure_s: float) -> None:
        self.now = ConnectionState.SUSPENDED
        self.losses = 0
        self.closed = False
        self.watched = False
        """Whether the program has ever read the state."""
        self._changed = anyio.Event()
        self._sure_s = sure_s
        self._answered_s = -math.inf

    @property
    def is_stale(self) -> bool:
        """Whether it says CONNECTED of a leader that has not answered for too long."""
        connected = self.now == ConnectionState.CONNECTED
        return connected and clock_s() - self._answered_s > self._sure_s

    def connected(self) -> None:
        """A voter has just answered that it leads."""
        self._answered_s = clock_s()
        if self.now != ConnectionState.CONNECTED and not self.closed:
            self._set(ConnectionState.CONNECTED)

    def suspended(self) -> None:
        """No voter answers as the leader. After a loss it stays LOST."""
        if self.now == ConnectionState.CONNECTED:
            self._set(ConnectionState.SUSPENDED)

    def lost(self) -> None:
        """The session or a lease is gone."""
        self.losses += 1
        self._set(ConnectionState.LOST)

    def close(self) -> None:
        """The client has ended, and so do all iterations."""
        self.closed = True
        self._set(ConnectionState.LOST)

    def _set(self, state: ConnectionState) -> None:
        self.now = state
        self._changed.set()
        self._changed = anyio.Event()

    async def changed(self) -> None:
        """Wait for the next report."""
        await self._changed.wait()


class States(AsyncIterator[ConnectionState]):
    """The present state, and then each newer one. A reader that is slow gets the newest, but after
    a loss always LOST first. Ends when the client is closed. ``check`` raises where the client
    cannot be used."""

    def __init__(self, record: StateRecord, check: Callable[[], None]) -> None:
        self._record = record
        self._check = check
        self._losses = record.losses
        self._last: ConnectionState | None = None

    async def __anext__(self) -> ConnectionState:
        self._check()
        record = self._record
        while True:
            if self._losses != record.losses:
                self._losses = record.losses
                self._last = ConnectionState.LOST
                return self._last
            if record.closed:
                raise StopAsyncIteration
            if self._last != record.now:
                self._last = record.now
                return self._last
            await record.changed()
