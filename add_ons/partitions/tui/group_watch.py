"""Reads the groups of workers for the dashboard, in a separate thread."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.dashboard.placement import pause_after
from trex_paxos.dashboard.state.view import GroupsRead, View
from trex_paxos.partitions.core.observer import GroupObserver, may_have_groups
from trex_paxos.runtime.aio.thread_pool import Workers

LOOK_S: Final = 1.0
"""The minimum time between two readings."""


class GroupWatch:
    """Reads the groups of workers, and calls ``tell`` with them."""

    def __init__(self, tell: Callable[[GroupsRead], None]) -> None:
        self._tell = tell
        self._observer: Final = GroupObserver()
        self._thread: Final = Workers("trex-groups")
        self._next_s = 0.0
        """The monotonic time before which no state is read; infinite during a reading."""

    def close(self) -> None:
        """Stop the thread."""
        self._thread.close()

    def takes(self, state: MetadataState, view: View) -> bool:
        """True if the groups of workers in ``state`` should be read now. The caller must then call
        :meth:`judge`."""
        # While the listener catches up, the events of the past would be dated to the present.
        is_ready = view.followed is not None and view.followed.ready
        if not is_ready or time.monotonic() < self._next_s:
            return False
        if not (view.groups or may_have_groups(state)):
            return False
        self._next_s = float("inf")
        return True

    async def judge(self, state: MetadataState, now_ms: int) -> None:
        """Read the groups of workers in ``state``, and pass them to ``tell``."""
        began_s = time.monotonic()
        judged = await self._thread.run(self._judged, state, now_ms, abandon_on_cancel=True)
        self._next_s = time.monotonic() + max(LOOK_S, pause_after(time.monotonic() - began_s))
        self._tell(judged)

    def _judged(self, state: MetadataState, now_ms: int) -> GroupsRead:
        return GroupsRead(now_ms, self._observer.look(state, now_ms))
