"""Computes the rows of ``ring_plans``, which show the members that each plan is waiting for.

A *plan* changes a ring in steps. The rows depend on what the ring would be after the plan, which
SQL cannot compute. That is why ``ring_plans`` is a table and not a view.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import msgspec

from trex_paxos.core.levels import NODES_LEVEL
from trex_paxos.core.metadata.commands import Change, Member
from trex_paxos.core.metadata.nodes.health import PlanWait, ordinary_wait, plan_waits
from trex_paxos.core.metadata.nodes.status import changes_node
from trex_paxos.core.metadata.nodes.view import KeptViews
from trex_paxos.core.metadata.plans import KeptPlans
from trex_paxos.core.metadata.rings.ring import Ring
from trex_paxos.core.metadata.rings.specs import ring_name_of
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.listeners.store.schema import PLANS, TIME_MS_MAX, Statement, inserts


class PlanRows:
    """The rows of ``ring_plans`` for a changing state. Results that are slow to compute are
    cached.
    """

    def __init__(self) -> None:
        self._plans, self._views = KeptPlans(), KeptViews()

    def statements(self, state: MetadataState, rings: Mapping[str, Ring]) -> list[Statement]:
        """Statements that replace all rows by the rows of ``state``, which has these ``rings``."""
        if state.level < NODES_LEVEL:
            return []
        return [Statement(PLANS.clear, ()), *inserts(PLANS, self._lines(state, rings))]

    def _lines(self, state: MetadataState, rings: Mapping[str, Ring]) -> Iterator[bytes]:
        plans = self._plans.of(state)
        with_nodes = {ring_name_of(state.rings, name) for name in state.nodes.since("")}
        for name in sorted(with_nodes):
            view = self._views.of(state, name, rings[name], plans)
            yield from (_line(name, wait) for wait in plan_waits(view))
        for plan in plans:
            if not plan.of_nodes:
                wait = ordinary_wait(plan, state.members, state.config)
                yield _line(ring_name_of(state.rings, plan.member), wait)


def concerns_plans(change: Change) -> bool:
    """True if ``change`` may alter whom a plan waits for. A member's attributes do not."""
    old, new = change.old, change.new
    if change.kind == "config":
        return change.key.startswith(("ring/", "ring-"))
    if isinstance(old, Member) and isinstance(new, Member):
        return old.state != new.state or changes_node(change)
    return change.kind == "member"


def _line(ring: str, wait: PlanWait) -> bytes:
    plan = wait.plan
    row = {
        "ring": ring or "default",
        "member": plan.member,
        "change": plan.change,
        "step": plan.step,
        "since": plan.time_ms if 0 < plan.time_ms <= TIME_MS_MAX else None,
        "waits_for": wait.members,
        "why": wait.why,
        "stuck": wait.is_stuck,
    }
    return msgspec.json.encode(row)
