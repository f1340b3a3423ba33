"""Applies the shared health rules to the dashboard's state, and caches the findings and the summary
line.
"""

from __future__ import annotations

import functools
from collections import Counter
from typing import Generic, NamedTuple, TypeVar

from trex_paxos.core.metadata.rings.specs import RingSpec, RingSpecs
from trex_paxos.core.monitoring.members import RECENT_MS
from trex_paxos.core.stream.freshness import NEVER, STALE_MS, age_in
from trex_paxos.dashboard.state.lost_members import lost_members
from trex_paxos.dashboard.state.view import View
from trex_paxos.health.evidence.evidence import Evidence
from trex_paxos.health.evidence.heard import LogLine
from trex_paxos.health.evidence.heartbeats import heard_now
from trex_paxos.health.evidence.known_causes import CLOCK_APART_MS
from trex_paxos.health.evidence.majority import Health
from trex_paxos.health.evidence.ring_counts import Kind
from trex_paxos.health.finding import Finding
from trex_paxos.health.fmt import age
from trex_paxos.health.judge.ring_causes import condensed
from trex_paxos.health.judge.rules import apply_rules
from trex_paxos.health.judge.verdict import Verdict, noteworthy, sum_up

_T = TypeVar("_T")


def evidence_in(view: View) -> Evidence:
    """What the dashboard knows."""
    offsets_ms = {
        each.voter: each.digest.time_ms - each.heard_ms
        for each in view.voters
        if each.digest and each.digest.time_ms and each.heard_ms and heard_now(view, each)
        # A heartbeat that arrived during our own pause was read late, like one of a slow clock.
        if view.paused_ms < CLOCK_APART_MS // 2 or each.heard_ms > view.resumed_ms + view.paused_ms
    }
    return Evidence(
        view=view,
        offsets_ms=offsets_ms,
        counts=view.rings.counts,
        lost=_lost(_ById(view.log), _ById(view.rings.specs), view.now_ms // 1000),
        stores=view.rings.stores,
        groups=view.groups,
    )


class _ById(Generic[_T]):
    """A cache key that compares values by identity. That is enough, because they are immutable."""

    __slots__ = ("value",)

    def __init__(self, value: _T) -> None:
        self.value = value

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _ById) and other.value is self.value

    def __hash__(self) -> int:
        return id(self.value)


class _Judged(NamedTuple):
    health: Health
    findings: tuple[Finding, ...]
    verdict: Verdict


@functools.lru_cache(maxsize=2)
def _cached(view: _ById[View]) -> _Judged:
    evidence = evidence_in(view.value)
    found = noteworthy(apply_rules(evidence))
    return _Judged(evidence.health, found, sum_up(evidence.health, condensed(found, evidence)))


@functools.lru_cache(maxsize=1)
def _lost(
    log: _ById[tuple[LogLine, ...]], specs: _ById[tuple[RingSpec, ...]], now_s: int
) -> Counter[Kind]:
    """Cached, because each frame has a new view, and the log has thousands of lines."""
    return lost_members(log.value, RingSpecs(specs.value), now_s * 1000 - RECENT_MS)


def health_of(view: View) -> Health:
    """The judgement of the cluster, based on the heartbeats."""
    return _cached(_ById(view)).health


def findings(view: View) -> tuple[Finding, ...]:
    """All findings for a view, the most severe first."""
    return _cached(_ById(view)).findings


def copy_age(view: View) -> str:
    """How old the dashboard's copy is, if that matters. Voters without a majority still send
    heartbeats, but confirm nothing."""
    ages_ms = [
        view.now_ms - each.heard_ms + age_in(each.tip)
        for each in view.voters
        if each.tip and each.heard_ms and age_in(each.tip) != NEVER
    ]
    if not ages_ms:
        return "unconfirmed"
    return f"{age(min(ages_ms) // 1000 * 1000)} old" if min(ages_ms) > STALE_MS else ""


def verdict(view: View) -> Verdict:
    """The one-line summary of a view."""
    return _cached(_ById(view)).verdict
