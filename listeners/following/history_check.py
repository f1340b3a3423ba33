"""Detects that a listener's data is from another history than the voters' log.

That happens if all voters are formatted again under the old cluster id, or started from old copies
of their disks. Nothing then confirms the listener's state, just as in an outage, during which the
listener must keep answering. One voter cannot tell the two apart, because it may be the one with
the wrong disk. So the listener asks all voters, and believes a majority.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import anyio

from trex_paxos.core.quorum import Majority, Tally
from trex_paxos.core.wire.messages import CatchupEntries, CatchupRequest
from trex_paxos.listeners.source.catchup import CatchupError
from trex_paxos.listeners.source.open_network import OpenNetwork
from trex_paxos.runtime.system.portable import clock_ms

SETTLE_S: Final = 2.0
"""The voters are asked only if the listener has not advanced for this many seconds. That spares
them the requests of listeners that are merely catching up, and lets a lagging voter catch up."""
AGAIN_S: Final = 10.0
"""The pause after the voters were asked, in seconds."""


def is_other_history(answer: CatchupEntries, chain: bytes, held_ms: int) -> bool | None:
    """Whether a voter's ``answer`` to a request for the listener's next slot contradicts the
    listener's copy; None if it shows nothing. The copy ends with the hash ``chain``, and had done
    so for ``held_ms`` when the request was sent."""
    if answer.tip.slot >= answer.first - 1:
        return answer.chain_before != chain
    # A shorter log may just lag, unless a majority has confirmed its end since then.
    if answer.age_ms is not None and 0 <= answer.age_ms < held_ms:
        return True
    return None


class HistoryCheck:
    """Compares the history of the listener ``name`` with that of the voters. ``position`` returns
    the listener's slot and hash chain. ``report`` is called with True when a majority has another
    history, and with False when that is no longer so."""

    def __init__(
        self,
        name: str,
        network: OpenNetwork,
        position: Callable[[], tuple[int, bytes]],
        report: Callable[[bool], None],
    ) -> None:
        self._name = name
        self._network = network
        self._position = position
        self._report = report
        self._contradicting: set[int] = set()
        """The voters that have shown another history since the listener last advanced."""
        self._is_other = False
        self._due = asyncio.Event()

    def look(self) -> None:
        """Have the voters asked, if what one of them has just sent casts doubt on the verdict."""
        if self._is_in_doubt():
            self._due.set()

    def _is_in_doubt(self) -> bool:
        freshness, now_ms = self._network.freshness, clock_ms()
        is_confirmed = freshness.is_recent(now_ms) and not freshness.is_ahead
        return is_confirmed == self._is_other and freshness.has_source(now_ms)

    def advanced(self) -> None:
        """Forget the verdict, because a voter has signed a slot that continues the copy."""
        if self._contradicting:
            self._contradicting.clear()
            self._conclude()

    def hear(self, voter: int, *, is_other: bool) -> None:
        """Record whether ``voter`` has another history than the listener."""
        if is_other:
            self._contradicting.add(voter)
        else:
            self._contradicting.discard(voter)
        self._conclude()

    def _conclude(self) -> None:
        voters = self._network.voters.ids
        against = self._contradicting.intersection(voters)
        self._is_other = Majority(voters).promise(against) is Tally.WIN
        self._report(self._is_other)

    async def run(self) -> None:
        """Ask the voters whenever :meth:`look` has found a reason, until cancelled."""
        while True:
            await self._due.wait()
            position, since_ms = self._position(), clock_ms()
            await anyio.sleep(SETTLE_S)
            if position[0] and position == self._position() and self._is_in_doubt():
                async with anyio.create_task_group() as tasks:
                    for voter in self._network.voters.ids:
                        tasks.start_soon(self._ask, voter, position, since_ms)
                await anyio.sleep(AGAIN_S)
            self._due.clear()

    async def _ask(self, voter: int, position: tuple[int, bytes], since_ms: int) -> None:
        slot, chain = position
        # With `past`, a voter that is far ahead sends entries, and not a snapshot.
        request = CatchupRequest(self._name, slot + 1, bytes_max=1, past=True)
        connection, held_ms = self._network.conversation(), clock_ms() - since_ms
        try:
            with suppress(CatchupError):
                answer = await connection.ask(voter, request)
                if isinstance(answer, CatchupEntries) and position == self._position():
                    is_other = is_other_history(answer, chain, held_ms)
                    if is_other is not None:
                        self.hear(voter, is_other=is_other)
        finally:
            await connection.hang_up()
