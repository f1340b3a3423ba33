"""Counts how many members of each ring are up, and groups the others by the reason that they are
not.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.conditions import cause_of, condition_of
from trex_paxos.core.metadata.members.marks import Cause
from trex_paxos.core.metadata.members.restoring import is_missed
from trex_paxos.core.metadata.members.serving import is_suspect
from trex_paxos.core.metadata.nodes.status import status_of
from trex_paxos.core.metadata.rings.specs import RingSpecs, ring_name_of


class Kind(NamedTuple):
    """What some members have in common. ``zone`` is "" if they have none."""

    ring: str
    zone: str
    fault: str
    """"silent", "failing" or "lost"; "" if they have no fault."""


class RingCount(NamedTuple):
    """The numbers of one ring's members."""

    ring: str
    total: int
    up: int
    suspect: int
    causes: Mapping[Cause, tuple[int, str]]
    """For each cause, the number of members, and the error of the first."""
    failing: int = 0
    draining: int = 0
    silent: int = 0
    """This includes a store's nodes that are down."""
    missed: int = 0
    """How many members served at a backup, and are not back since its restore."""
    kinds: Mapping[Kind, int] = {}
    """The number of ordinary members of each kind."""


def count_rings(specs: RingSpecs, members: Iterable[Member]) -> tuple[RingCount, ...]:
    """The counts of all named rings, and of the default ring if that has members."""
    rings: dict[str, list[Member]] = {name: [] for name in ("", *specs)}
    for member in members:
        rings[ring_name_of(specs, member.id)].append(member)
    return tuple(_count(name, its) for name, its in rings.items() if name or its)


def _count(ring: str, members: Sequence[Member]) -> RingCount:
    absent = [each for each in members if each.state != "up"]
    by_cause = defaultdict(list)
    for member in absent:
        if (cause := cause_of(member)) is not None:
            by_cause[cause].append(member)
    causes = {
        cause: (len(alike), condition_of(alike[0]).error or "") for cause, alike in by_cause.items()
    }
    up = len(members) - len(absent)
    whys = Counter(status_of(each) if each.node else condition_of(each).why for each in absent)
    shown = whys["failing"], whys["drained"], whys["silent"] + whys["down"]
    suspect, missed = sum(map(is_suspect, absent)), sum(map(is_missed, absent))
    kinds = Counter(Kind(ring, each.zone or "", _fault(each)) for each in members if not each.node)
    return RingCount(ring, len(members), up, suspect, causes, *shown, missed=missed, kinds=kinds)


def _fault(member: Member) -> str:
    why = condition_of(member).why or ""
    return why if why in ("silent", "failing") else ""
