"""The figures of the groups of workers, for a listener's metrics.

As with ``ring_vitals``, a thread computes them from the immutable state, and a scrape gets the last
result.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterable
from typing import Final, get_args

import anyio

from trex_paxos.core.metadata.partitions.layout import PARTITIONS_MAX
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.core.monitoring.vitals import REPORT_S, REST_TIMES, GroupVitals
from trex_paxos.listeners.listener import Listener
from trex_paxos.partitions.core.observer import GroupObserver, may_have_groups
from trex_paxos.partitions.core.view import GroupInfo, PartitionState
from trex_paxos.runtime.aio.lazy_timers import sleep_at_least

GROUPS_MAX: Final = 64
"""Maximum number of groups that get series of their own."""


class GroupFigures:
    """Computes the figures of the groups of workers, and keeps the last result in ``newest``."""

    def __init__(self) -> None:
        self.newest: tuple[GroupVitals, ...] = ()
        self._observer = GroupObserver()

    async def follow(self, listener: Listener) -> None:
        """Keep ``newest`` up to date, until cancelled."""
        seen = None
        while True:
            state, spent_s = listener.last_known().state, 0.0
            # While the listener catches up, past events would be dated to the present.
            if listener.ready and state.config is not seen:
                seen = state.config
                if self.newest or may_have_groups(state):
                    self.newest, spent_s = await anyio.to_thread.run_sync(
                        self._timed, state, abandon_on_cancel=True
                    )
            await sleep_at_least(max(REPORT_S, REST_TIMES * spent_s))

    def _timed(self, state: MetadataState) -> tuple[tuple[GroupVitals, ...], float]:
        began_s = time.thread_time()
        groups = self._observer.look(state, time.time_ns() // 1_000_000)
        return reported(groups), time.thread_time() - began_s


def _vitals(group: GroupInfo) -> GroupVitals:
    """The figures for the metrics of one ``group`` of workers."""
    counts = Counter(each.state for each in group.partitions)
    counts["unowned"] += group.unlisted
    unowned_ms = (each.since_ms for each in group.partitions if each.state == "unowned")
    return GroupVitals(
        name=group.name,
        partitions={state: counts[state] for state in get_args(PartitionState)},
        unowned_since_ms=min(unowned_ms, default=None),
        workers=sum(each.is_running for each in group.workers),
        failing=sum(_bounded(each.troubles.failing_count) for each in group.workers),
        overdue=sum(_bounded(each.troubles.overdue_count) for each in group.workers),
        stalled=sum(_bounded(each.troubles.stalled_count) for each in group.workers),
        returned=sum(_bounded(each.troubles.returned_count) for each in group.workers),
        without_thread=sum(each.troubles.without_thread_count > 0 for each in group.workers),
        failing_everywhere=len(group.failing_everywhere),
        deaths=group.deaths,
    )


def _bounded(count: int) -> int:
    """Clamp ``count``. Any writer may have stored the count, and a huge count would fail the whole
    scrape.
    """
    return max(0, min(count, PARTITIONS_MAX))


def reported(groups: Iterable[GroupInfo]) -> tuple[GroupVitals, ...]:
    """The figures of at most GROUPS_MAX of ``groups``, the groups with problems first."""

    def urgency(group: GroupVitals) -> tuple[bool, ...]:
        idle = group.failing, group.without_thread, group.returned, group.deaths
        return tuple(not count for count in (group.overdue, group.partitions["unowned"], *idle))

    return tuple(sorted(map(_vitals, groups), key=urgency)[:GROUPS_MAX])
