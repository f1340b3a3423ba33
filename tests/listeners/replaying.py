"""A network without backfill, so that its listener replays the whole log."""

from __future__ import annotations

from collections import Counter

from trex_paxos.listeners.source.catchup import CatchupClient
from trex_paxos.listeners.source.receiver import Sockets, Source
from trex_paxos.listeners.source.relay import Revoked
from trex_paxos.listeners.source.voter_set import Voters


class Replaying:
    """The network of such a listener."""

    def __init__(self, sockets: Sockets) -> None:
        self._sockets = sockets

    def stream(self, counters: Counter[str]) -> Source:
        """As the real one."""
        return self._sockets.stream(counters)

    def archives(self, counters: Counter[str], revoked: Revoked) -> CatchupClient:
        """As the real one."""
        return self._sockets.archives(counters, revoked)

    def use(self, voters: Voters) -> None:
        """As the real one."""
        self._sockets.use(voters)

    async def help(self, revoked: Revoked) -> None:
        """As the real one."""
        await self._sockets.help(revoked)
