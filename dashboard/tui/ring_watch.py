"""Judges the rings for the dashboard's first line, in a separate thread."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from typing import Final

from trex_paxos.core.metadata.nodes.transitions import has_nodes
from trex_paxos.core.metadata.rings import members_of, settings_in
from trex_paxos.core.metadata.state import EMPTY, MetadataState
from trex_paxos.dashboard.health.evidence.ring_counts import RingCount, count_rings
from trex_paxos.dashboard.tui.placement import pause_after
from trex_paxos.node.health.ring_verdict import RingJudge, RingVerdicts
from trex_paxos.runtime.aio.thread_pool import Workers


class RingWatch:
    """Calls ``tell`` with the evidence on the rings, whenever that changes."""

    def __init__(self, tell: Callable[[RingVerdicts, tuple[RingCount, ...]], None]) -> None:
        self._tell = tell
        self._judge: Final = RingJudge()
        self._thread: Final = Workers("trex-rings")
        self._state = EMPTY
        self._stores = RingVerdicts()
        self._counts: tuple[RingCount, ...] = ()
        self._next_s = 0.0
        """The monotonic time before which no state is judged; infinite during a judgement."""

    def close(self) -> None:
        """Stop the thread."""
        self._thread.close()

    def takes(self, state: MetadataState) -> bool:
        """True if the rings in ``state`` should be judged now. The caller must then call
        :meth:`judge`."""
        is_same = state.members is self._state.members and state.config is self._state.config
        has_rings = state.members or state.rings or self._counts
        if is_same or not has_rings or time.monotonic() < self._next_s:
            return False
        self._state, self._next_s = state, float("inf")
        return True

    async def judge(self) -> None:
        """Judge the health of the rings in the state that :meth:`takes` has accepted."""
        began_s = time.monotonic()
        # The line must not stay "healthy" while a large ring is laid out.
        if not self._stores.rings:
            await self._publish(only_counts=True)
        if self._stores.rings:
            await self._publish(only_counts=False)
        self._next_s = time.monotonic() + pause_after(time.monotonic() - began_s)

    async def _publish(self, *, only_counts: bool) -> None:
        work = partial(self._read, self._state, only_counts=only_counts)
        found = await self._thread.run(work, abandon_on_cancel=True)
        if found != (self._stores, self._counts):
            self._stores, self._counts = found
            self._tell(*found)

    def _read(
        self, state: MetadataState, *, only_counts: bool
    ) -> tuple[RingVerdicts, tuple[RingCount, ...]]:
        stores = []
        for name in ("", *state.rings):
            if has_nodes(state, name):
                ring = name, state.rings, settings_in(state, name), list(members_of(state, name))
                verdict = self._judge.verdict(*ring, state.config, only_counts=only_counts)
                if verdict.state != "healthy":
                    stores.append(verdict)
        return RingVerdicts(tuple(stores)), count_rings(state.rings, state.members.values())
