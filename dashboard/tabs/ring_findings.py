"""Describes a ring's health for the Members tab: missing copies of data, the effect of losing a
zone, and what the ring is waiting for.

The numbers come from ``core.metadata.nodes.health``, and this module does no I/O.
:class:`RingExaminer` visits every range after the ring changes, so it runs in a thread. Formatting
the results is cheap.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import msgspec

from trex_paxos.core.metadata.members.conditions import withholds_copies
from trex_paxos.core.metadata.nodes import health
from trex_paxos.core.metadata.nodes.health import NodeWait, PlanWait, ShortShares
from trex_paxos.core.metadata.nodes.restoring import why_not_deleting
from trex_paxos.core.metadata.nodes.settings import remove_after_s_of
from trex_paxos.core.metadata.nodes.view import KeptViews, NodeRing, named
from trex_paxos.core.metadata.plans import KeptPlans
from trex_paxos.core.metadata.rings import ring_name_of
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.dashboard.placement import (
    NOTHING_PASSES,
    SPACE,
    Passing,
    ShownRing,
    passing_of,
    share,
)
from trex_paxos.dashboard.widgets.lines import Piece
from trex_paxos.health.evidence import ring_sentences
from trex_paxos.health.fmt import age

SIGNS: Final = {"ok": "✓", "note": "·", "warn": "!", "bad": "✗"}
"""The sign at the beginning of a finding, by style."""
KEPT_MS: Final = 1000
"""How often the reasons are computed again for which down nodes are not yet removed."""


class CopyShares(msgspec.Struct, frozen=True):
    """The shares of a ring that lack copies: ``now``, and after losing each of the ``zones``.

    ``crowded`` is the share for which one zone holds more copies than necessary.
    """

    now: ShortShares
    zones: dict[str, ShortShares]
    crowded: float


class RingFindings(msgspec.Struct, frozen=True):
    """The health of the ring of ``placement``, as of ``state``."""

    placement: ShownRing
    state: MetadataState
    view: NodeRing
    copies: CopyShares
    plans: Sequence[PlanWait]
    nodes: dict[str, NodeWait]
    """The nodes that are not in sync or are reported as faulty, by id."""
    reports: dict[str, str]
    """The description of each node that is reported as faulty, by id."""
    absent: Sequence[str]
    """The ids that are reported as faulty and are not members of any ring, as after a failed
    join."""
    planned: Passing
    """The data that the running change of a data store's ring moves; nothing for a join."""
    other_zones: dict[str, str]
    """The actual zone of each node that runs in another zone than the recorded one."""
    kept: Sequence[str]
    """Why the automatic removals of down nodes are held back, as of ``now_ms``."""
    now_ms: int

    def is_outdated(self, now_ms: int) -> bool:
        """True if time alone may have changed why down nodes are not yet removed (:attr:`kept`)."""
        removes = remove_after_s_of(self.view.config, self.view.name) is not None
        has_down = any(each.status == "down" for each in self.nodes.values())
        return removes and has_down and abs(now_ms - self.now_ms) >= KEPT_MS

    def describes(self, placement: ShownRing) -> bool:
        """True if these findings on missing copies also hold for ``placement``, which may be a
        newer state of the ring."""
        own = self.placement
        is_same_ring = own.name == placement.name and own.ring.places_as(placement.ring)
        return is_same_ring and own.not_up == placement.not_up


class RingExaminer:
    """Works out a ring's health for one state after another, and keeps what is slow to compute.

    Only one thread may use an examiner at a time.
    """

    def __init__(self) -> None:
        self._views = KeptViews()
        self._plans = KeptPlans()
        self._last: RingFindings | None = None

    def examine(self, placement: ShownRing, state: MetadataState, now_ms: int = 0) -> RingFindings:
        """The health of the ring ``placement``: missing copies, faulty nodes, and who waits.

        ``state`` has the same members, but may have newer plans for changing the ring.
        """
        name, plans = placement.name, self._plans.of(state)
        view = self._views.of(state, name, placement.ring, plans)
        waits = health.plan_waits(view)
        nodes = {each.id: each for each in health.node_waits(view, waits)}
        for plan in plans:
            if not plan.of_nodes and ring_name_of(state.rings, plan.member) == name:
                waits.append(health.ordinary_wait(plan, state.members, state.config))
        planned = NOTHING_PASSES
        if view.started is not None and view.started.change != "join":
            planned = passing_of(view.layout.outcome(view.started).moves)
        copies = self._copies(view, placement)
        reports = {
            each.id: health.report_words(view, each) for each in nodes.values() if each.report
        }
        absent = [each for each in health.reported_in_state(state) if each not in state.members]
        zones, kept = health.other_zones(view), list(ring_sentences.kept(view, now_ms))
        self._last = RingFindings(
            placement,
            state,
            view,
            copies,
            waits,
            nodes,
            reports,
            absent,
            planned,
            zones,
            kept,
            now_ms,
        )
        return self._last

    def _copies(self, view: NodeRing, placement: ShownRing) -> CopyShares:
        last = self._last
        if last and last.describes(placement) and last.view.min_current == view.min_current:
            return last.copies
        now, zones = health.short_shares(view), health.zone_losses(view)
        return CopyShares(now, zones, health.crowded_share(view))


# --- in words ----------------------------------------------------------------------------------


def in_words(findings: RingFindings, now_ms: int) -> list[Piece]:
    """The findings, each with a sign and a style. What needs an operator comes first."""
    waits = [*_reports(findings, now_ms), *_waits(findings, now_ms)]
    waits.sort(key=lambda each: each[1] != "bad")
    elsewhere = ring_sentences.in_other_zones(findings.view, findings.other_zones)
    waits += ((words, "warn") for words, _ in elsewhere)
    if why := why_not_deleting(findings.view):
        waits.append((why, "note"))
    found = (*_copies_now(findings), *waits, *_zones(findings))
    return [(f"{SIGNS[style]} {words}", style) for words, style in found]


def lasted(since_ms: int, now_ms: int) -> str:
    """How long ago ``since_ms`` was; "?" if that time is unknown (0)."""
    return age(now_ms - since_ms) if since_ms else "?"


def why_waiting(wait: PlanWait | NodeWait) -> str:
    """Why a planned change of a ring or a node waits, with the names of the awaited members."""
    if wait.members and named(wait.members) not in wait.why:
        return f"{wait.why} (waits for {named(wait.members)})"
    return wait.why


def _copies_now(findings: RingFindings) -> Iterator[Piece]:
    placement, short = findings.placement, findings.copies.now
    absent = (placement.members[name] for name in placement.not_up)
    if not placement.has_nodes and not any(map(withholds_copies, absent)):
        return  # ordinary members may be fewer than the copies on purpose
    if not placement.ring.members:
        return
    wanted = placement.ring.settings.replication_factor
    needed = findings.view.min_current if placement.has_nodes else None
    words = ring_sentences.copies_now(short, wanted, needed, _percent)
    if short.degraded:
        yield words, "bad" if ring_sentences.stops_requests(short, placement.has_nodes) else "warn"
    elif placement.has_nodes:
        yield words, "ok"


def report_style(wait: NodeWait) -> str:
    """The style for a node that is reported as faulty: "bad" if it holds up writes, else "warn"."""
    return "bad" if health.holds_up_writes(wait) else "warn"


def _reports(findings: RingFindings, now_ms: int) -> Iterator[Piece]:
    for name, words in findings.reports.items():
        yield words, report_style(findings.nodes[name])
    for wait in health.failed_joins(findings.view, findings.absent, now_ms):
        yield health.report_words(findings.view, wait), report_style(wait)


def _waits(findings: RingFindings, now_ms: int) -> Iterator[Piece]:
    """Styled lines on what the ring waits for.

    One line lists all nodes that are down, and one follows for each reason that holds their removal
    back. Recovering nodes get one line for each reason to wait, and each planned change gets one
    line.
    """
    down: list[NodeWait] = []
    returns: dict[tuple[str, bool], list[NodeWait]] = {}
    for each in sorted(findings.nodes.values(), key=lambda each: each.since_slot):
        if each.status == "down":
            down.append(each)
        elif each.status == "returning":
            returns.setdefault((why_waiting(each), each.is_stuck), []).append(each)
    if down:
        yield f"Down: {_with_times(down, now_ms)}", "warn"
        yield from ((words, "warn") for words in findings.kept)
    for (why, is_stuck), nodes in returns.items():
        yield f"Returning: {_with_times(nodes, now_ms)}. {why}", "bad" if is_stuck else "note"
    for wait in findings.plans:
        title = ring_sentences.plan_title(wait.plan)
        yield f"{title}: {why_waiting(wait)}", "bad" if wait.is_stuck else "note"


def _with_times(nodes: Iterable[NodeWait], now_ms: int) -> str:
    return named(f"{each.id} for {lasted(each.since_ms, now_ms)}" for each in nodes)


def _zones(findings: RingFindings) -> Iterator[Piece]:
    """What the loss of the most expensive zone would cost, and whether a zone is crowded."""
    zones, has_nodes = findings.copies.zones, findings.placement.has_nodes
    if not zones:
        return
    is_costly = any(ring_sentences.stops_requests(each, has_nodes) for each in zones.values())
    yield ring_sentences.worst_zone(zones, has_nodes, _percent), "note" if is_costly else "ok"
    if crowded := findings.copies.crowded:
        yield ring_sentences.crowded_zone(crowded, has_nodes, _percent), "warn"


def _percent(part: float) -> str:
    return share(round(part * SPACE))
