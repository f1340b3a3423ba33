"""The state of a client's connection, and an iterator over its changes.

The driver and ``client.leases`` report events here. There are no callbacks: each reader waits in
its own task, so a slow reader delays nothing else.
"""

from __future__ import annotations

import math
import time
from collections.abc import AsyncIterator, Callable
from enum import StrEnum

import anyio

from trex_paxos.runtime.system.portable import SLEEPLESS_CLOCK


def clock_s() -> float:
    """A monotonic clock in seconds that keeps running while the machine sleeps."""
    return time.clock_gettime(SLEEPLESS_CLOCK)


def now_ms() -> int:
    """The time by this machine's clock, in milliseconds since 1970."""
    return time.time_ns() // 1_000_000


class ConnectionState(StrEnum):
    """The state of a client's connection to the cluster."""

    CONNECTED = "CONNECTED"
    """The leader is responding."""
    SUSPENDED = "SUSPENDED"
    """No leader is responding. Commands in flight may still be applied, and the client still has
    its session and the leases that it is renewing."""
    LOST = "LOST"
    """One of these has happened: a lease that the client was renewing is gone or may have expired,
    the client has lost its session while renewing no lease, or the client was closed. Unless it was
    closed, the client becomes ``CONNECTED`` again as soon as the leader responds."""


class StateRecord:
    """The current state of one client, and how often the state has become LOST. An answer from the
    leader is valid for ``sure_s`` seconds.
    """

    def __init__(self, sure_s: float) -> None:
        self.now = ConnectionState.SUSPENDED
        self.losses = 0
        self.closed = False
        self.watched = False
        """True if the program has ever read the state."""
        self._changed = anyio.Event()
        self._sure_s = sure_s
        self._answered_s = -math.inf

    @property
    def is_stale(self) -> bool:
        """True if the state is CONNECTED although the leader's last answer is too old."""
        connected = self.now == ConnectionState.CONNECTED
        return connected and clock_s() - self._answered_s > self._sure_s

    def connected(self) -> None:
        """Record that a voter has just answered as the leader."""
        self._answered_s = clock_s()
        if self.now != ConnectionState.CONNECTED and not self.closed:
            self._set(ConnectionState.CONNECTED)

    def suspended(self) -> None:
        """Record that no voter answers as the leader. A LOST state stays LOST."""
        if self.now == ConnectionState.CONNECTED:
            self._set(ConnectionState.SUSPENDED)

    def lost(self) -> None:
        """Record that the session or a lease is gone."""
        self.losses += 1
        self._set(ConnectionState.LOST)

    def close(self) -> None:
        """Record that the client is closed. This ends all iterators."""
        self.closed = True
        self._set(ConnectionState.LOST)

    def _set(self, state: ConnectionState) -> None:
        self.now = state
        self._changed.set()
        self._changed = anyio.Event()

    async def changed(self) -> None:
        """Wait until the state is next set."""
        await self._changed.wait()


class States(AsyncIterator[ConnectionState]):
    """An iterator over the current state and each new state, until the client is closed. A slow
    reader gets the newest state, but after a loss always LOST first.
    """

    def __init__(self, record: StateRecord, check: Callable[[], None]) -> None:
        """``check`` raises if the client cannot be used in this process."""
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
