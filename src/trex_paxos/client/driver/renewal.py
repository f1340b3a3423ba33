"""Replaces a client's connection to the leader without interrupting its leases.

This is needed in two cases: to move from a relayed connection to a direct one, and after an
external CA has renewed the client's certificate. (A voter closes a connection when the certificate
that was presented on it expires.) The client opens the new connection first, and only then closes
the old one.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

from trex_paxos.client.driver.connection import _Link, _LinkLost
from trex_paxos.client.driver.dialer import Greet
from trex_paxos.client.driver.own_certificate import look_at
from trex_paxos.core.cluster import VoterEntry
from trex_paxos.core.pacing import Doubling
from trex_paxos.runtime.aio.lazy_timers import sleep_about
from trex_paxos.runtime.identity.credentials import Credentials

LOOK_S: Final = 1.0
"""Seconds between two looks at the files. The pause doubles while a new connection fails."""
LOOK_S_MAX: Final = 16.0


class Renewal:
    """Opens the successor of ``link``, a connection to the leader at ``place``."""

    def __init__(
        self, link: _Link, place: VoterEntry, credentials: Credentials, greet: Greet
    ) -> None:
        self._shown = link.shown
        self._is_relayed = link.is_relayed
        self._place = place
        self._credentials = credentials
        self._greet = greet
        self._successor: _Link | None = None

    def take(self) -> _Link | None:
        """The new connection, which the caller must close; None if there is none."""
        successor, self._successor = self._successor, None
        return successor

    @asynccontextmanager
    async def watching(self, ready: Callable[[], None]) -> AsyncIterator[None]:
        """Watch the files during the block, and call ``ready`` when the new connection is open. A
        connection that was not taken is closed at the end of the block."""
        if not (self._credentials.holder.is_outside or self._is_relayed):
            yield
            return
        task = asyncio.create_task(self._connect_again(ready))
        try:
            yield
        finally:
            task.cancel()
            self._credentials.still_shown = None
            if (unused := self.take()) is not None:
                unused.close()

    async def _connect_again(self, ready: Callable[[], None]) -> None:
        pause = Doubling(LOOK_S, LOOK_S_MAX)
        while self._successor is None:
            await sleep_about(pause.current)
            look_at(self._credentials)
            is_renewed = self._credentials.holder != self._shown
            if not (is_renewed or self._is_relayed):
                continue
            try:
                self._successor, _ = await self._greet(self._place)
            except _LinkLost:  # the old connection goes on, and reports its end to the tools
                self._credentials.still_shown = self._shown if is_renewed else None
            pause.double()
        ready()
