"""Assesses the health of the rings for the dashboard's summary line. The work runs in a separate
thread, so that it does not block the screen.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final

import msgspec

from trex_paxos.core.maps import Map
from trex_paxos.core.metadata.nodes.transitions import has_nodes
from trex_paxos.core.metadata.rings import members_of, settings_in
from trex_paxos.core.metadata.state import EMPTY, MetadataState
from trex_paxos.core.monitoring.members import MemberRecord
from trex_paxos.core.wire.messages import MemberTrouble
from trex_paxos.dashboard.placement import pause_after
from trex_paxos.dashboard.state.view import RingsRead
from trex_paxos.health.evidence.ring_counts import RingCount, count_rings
from trex_paxos.health.evidence.ring_verdict import RingJudge, RingVerdicts
from trex_paxos.runtime.aio.thread_pool import Workers


class RingWatch:
    """Calls ``tell`` with the evidence on the rings, whenever that changes."""

    def __init__(self, tell: Callable[[RingsRead], None]) -> None:
        self._tell = tell
        self._judge: Final = RingJudge()
        self._thread: Final = Workers("trex-rings")
        self._state = EMPTY
        self._told = RingsRead(0, RingVerdicts(), ())
        self._next_s = 0.0
        """The monotonic time before which no state is judged; infinite during a judgement."""

    def close(self) -> None:
        """Stop the thread."""
        self._thread.close()

    def takes(self, state: MetadataState) -> bool:
        """True if the rings in ``state`` should be judged now. The caller must then call
        :meth:`judge`."""
        is_same = state.members is self._state.members and state.config is self._state.config
        has_rings = state.members or state.rings or self._told.counts
        if is_same or not has_rings or time.monotonic() < self._next_s:
            return False
        self._state, self._next_s = state, float("inf")
        return True

    async def judge(self, now_ms: int) -> None:
        """Judge the health of the rings in the state that :meth:`takes` has accepted."""
        began_s = time.monotonic()
        # The line must not stay "healthy" while a large ring is laid out.
        if not self._told.stores.rings:
            await self._publish(now_ms, only_counts=True)
        if self._told.stores.rings:
            await self._publish(now_ms, only_counts=False)
        self._next_s = time.monotonic() + pause_after(time.monotonic() - began_s)

    async def _publish(self, now_ms: int, *, only_counts: bool) -> None:
        work = partial(self._read, self._state, now_ms, only_counts=only_counts)
        found = await self._thread.run(work, abandon_on_cancel=True)
        if found != msgspec.structs.replace(self._told, at_ms=now_ms):
            self._told = found
            self._tell(found)

    def _read(self, state: MetadataState, now_ms: int, *, only_counts: bool) -> RingsRead:
        stores = []
        for name in ("", *state.rings):
            if has_nodes(state, name):
                ring = name, state.rings, settings_in(state, name), list(members_of(state, name))
                verdict = self._judge.verdict(*ring, state.config, only_counts=only_counts)
                if verdict.state != "healthy":
                    stores.append(verdict)
        counts = count_rings(state.rings, state.members.values())
        troubles = tuple(_troubles(state, counts, now_ms))
        specs = tuple(state.rings.values())
        return RingsRead(now_ms, RingVerdicts(tuple(stores)), counts, troubles, specs)


def _troubles(
    state: MetadataState, counts: Sequence[RingCount], now_ms: int
) -> Iterator[MemberTrouble]:
    """The present troubles. Each ring gets its own record, because one reports only a few."""
    for ring in (each.ring for each in counts if each.up < each.total):
        members = Map({member.id: member for member in members_of(state, ring)})
        record = MemberRecord()
        record.start_from(msgspec.structs.replace(state, members=members))
        yield from record.report(state, now_ms).troubles
