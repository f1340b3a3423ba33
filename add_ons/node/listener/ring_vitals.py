"""The figures of a listener's rings of nodes, for its metrics.

Computing the figures can take seconds for a large ring. So a thread computes them from the
immutable state, and a scrape gets the last result.
"""

from __future__ import annotations

import time
from collections import Counter
from typing import Final, get_args

import anyio

from trex_paxos.core.metadata.nodes import health
from trex_paxos.core.metadata.nodes.status import NodeStatus, status_of
from trex_paxos.core.metadata.nodes.view import KeptViews, NodeRing
from trex_paxos.core.metadata.plans import KeptPlans
from trex_paxos.core.metadata.rings import members_of, ring_name_of, ring_of, settings_in
from trex_paxos.core.metadata.rings.places import place_of
from trex_paxos.core.metadata.rings.ring import Ring
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.core.monitoring.vitals import REPORT_S, REST_TIMES, NodeVitals, RingVitals
from trex_paxos.listeners.listener import Listener
from trex_paxos.runtime.aio.lazy_timers import sleep_at_least

NAMED_MAX: Final = 32
"""Maximum number of nodes of a ring, and of waits of its plans, that get a series of their own."""


class RingFigures:
    """Computes the figures of each ring that has nodes, and keeps the last result in ``newest``."""

    def __init__(self) -> None:
        self.newest: tuple[RingVitals, ...] = ()
        self._plans, self._views = KeptPlans(), KeptViews()
        self._rings: dict[str, tuple[object, Ring]] = {}

    async def follow(self, listener: Listener) -> None:
        """Keep ``newest`` up to date, until cancelled."""
        seen = None
        while True:
            state, spent_s = listener.last_known().state, 0.0
            # A report on a node that is no member gets too old without any change of the state.
            is_due = state is not seen or any(ring.stuck_nodes for ring in self.newest)
            if is_due and (state.nodes or self.newest):
                self.newest, spent_s = await anyio.to_thread.run_sync(
                    self._timed, state, abandon_on_cancel=True
                )
            seen = state
            await sleep_at_least(max(REPORT_S, REST_TIMES * spent_s))

    def of(self, state: MetadataState) -> tuple[RingVitals, ...]:
        """The figures for the metrics of each ring in ``state`` that has nodes of a data store."""
        names = sorted({ring_name_of(state.rings, name) for name in state.nodes.since("")})
        self._rings = {name: self._ring(state, name) for name in names}
        plans, reported = self._plans.of(state), health.reported_in_state(state)
        return tuple(
            _vitals(self._views.of(state, name, ring, plans), reported)
            for name, (_, ring) in self._rings.items()
        )

    def _timed(self, state: MetadataState) -> tuple[tuple[RingVitals, ...], float]:
        began_s = time.thread_time()
        return self.of(state), time.thread_time() - began_s

    def _ring(self, state: MetadataState, name: str) -> tuple[object, Ring]:
        """The inputs that determine the ring ``name``, and the ring itself. The listener's own ring
        is not used, because that ring would be built and kept up to date on the event loop."""
        places = settings_in(state, name), [*filter(None, map(place_of, members_of(state, name)))]
        known = self._rings.get(name)
        if known is not None and known[0] == places:
            return known
        return places, ring_of(state, name)


def _vitals(view: NodeRing, reported: list[str]) -> RingVitals:
    plans = health.plan_waits(view)
    nodes = health.node_waits(view, plans)
    nodes += health.failed_joins(view, reported, time.time_ns() // 1_000_000)
    nodes.sort(key=lambda each: (each.status != "down", not _is_stuck(each), each.since_ms))
    counts = Counter(map(status_of, view.nodes))
    losses = health.zone_losses(view).values()
    now = health.short_shares(view)
    waits = [(wait.plan.member, name) for wait in plans for name in wait.members]
    return RingVitals(
        name=view.name or "default",
        nodes={status: counts[status] for status in get_args(NodeStatus)},
        short={lack: getattr(now, lack) for lack in now.__struct_fields__},
        zone_loss={
            lack: max(getattr(loss, lack) for loss in losses)
            for lack in (now.__struct_fields__ if losses else ())
        },
        plans=len(plans),
        stuck_plans=sum(wait.is_stuck for wait in plans),
        stuck_nodes=sum(map(_is_stuck, nodes)),
        not_current=tuple(
            NodeVitals(each.id, each.status, each.since_ms) for each in nodes[:NAMED_MAX]
        ),
        waits=tuple(waits[:NAMED_MAX]),
    )


def _is_stuck(wait: health.NodeWait) -> bool:
    """True if the node that ``wait`` describes is stuck, or has been reported as failing, whatever
    the node's status is. A reported node tries to recover again and again, so no single status
    lasts long enough for an alert."""
    return wait.is_stuck or wait.report is not None
