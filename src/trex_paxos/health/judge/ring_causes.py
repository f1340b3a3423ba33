"""Condenses the problems of many rings so that they fit in the one-line health summary (the
verdict).

Losing a zone can make a dozen rings unhealthy at the same time. The verdict then names the zone
instead of each ring. Of the remaining unhealthy rings, it names the worst ones, and says how many
more there are.

``trex doctor`` may identify fewer lost zones than the dashboard, because only the dashboard knows
the zones of members that have already left their ring.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from trex_paxos.health.codes import Code
from trex_paxos.health.evidence.evidence import Evidence
from trex_paxos.health.evidence.ring_counts import Kind
from trex_paxos.health.finding import LEVELS, Finding, subject_of
from trex_paxos.health.fmt import count, one_line, plural
from trex_paxos.health.judge.members import CHECK, CODES

RINGS_NAMED: Final = 2
"""More would not fit into three lines of 80 columns, beside what is said of the voters."""
_ON_RINGS: Final = (*CODES.values(), Code.MEMBERS_DOWN)
_ON_FAULTS: Final = (
    Code.MEMBERS_MANY_DOWN,
    Code.MEMBERS_DOWN,
    Code.MEMBERS_MANY_LOST,
    Code.MEMBERS_OUT_OF_ORDER,
)
"""The codes of findings that count a ring's members with a fault."""
_ON_ALL_FAULTS: Final = (Code.MEMBER_SILENT, Code.MEMBER_FAILING)
"""The codes under which the doctor counts those of all rings together."""


def condensed(found: Sequence[Finding], evidence: Evidence) -> list[Finding]:
    """``found`` for the verdict, with each cause of sick rings once."""
    sick = [each for each in found if _is_sickness(each)]
    if not sick:
        return list(found)
    members = Counter(evidence.lost)
    for ring in evidence.counts or evidence.members.counts:
        members.update(ring.kinds)
    zones = _zones_to_blame(members)
    faults = [kind for kind in members if kind.fault]
    in_zones = {_subject(kind) for kind in faults if kind.zone in zones}
    elsewhere = {_subject(kind) for kind in faults if kind.zone not in zones}
    explained = in_zones - elsewhere

    def is_explained(finding: Finding) -> bool:
        if finding.code in _ON_ALL_FAULTS:
            return bool(zones) and not elsewhere
        # A failure, such as a ring without a member that serves, is more than its cause says.
        is_count = finding.code in _ON_FAULTS and finding.level == "warn"
        return is_count and finding.subject in explained

    hit = [each for each in sick if each.subject in in_zones or each.code in _ON_ALL_FAULTS]
    causes = [_on_zone(zone, members, hit) for zone in zones] if hit else []
    left = [each for each in sick if not is_explained(each)]
    on_rings = [each for each in left if each.code in _ON_RINGS]
    others = [each for each in found if not _is_sickness(each)]
    totals = [each for each in left if each.code in _ON_ALL_FAULTS]
    return [*causes, *others, *_worst_rings(on_rings, members), *totals]


def _is_sickness(finding: Finding) -> bool:
    return finding.level in ("warn", "bad") and finding.code in (*_ON_RINGS, *_ON_ALL_FAULTS)


def _subject(kind: Kind) -> str:
    return subject_of(one_line(kind.ring))


def _in_place_of(found: Sequence[Finding], subject: str, words: str) -> Finding:
    """One finding that weighs as much in the verdict as all of ``found``."""
    worst = max(found, key=lambda each: (LEVELS.index(each.level), each.code in CODES.values()))
    return Finding(CHECK, worst.level, subject, words, "", worst.code)


def _counted(
    members: Mapping[Kind, int], group_of: Callable[[Kind], str]
) -> tuple[Counter[str], Counter[str]]:
    """For each group, the number of all its members, and of those with a fault."""
    total: Counter[str] = Counter()
    faulty: Counter[str] = Counter()
    for kind, number in members.items():
        total[group_of(kind)] += number
        if kind.fault:
            faulty[group_of(kind)] += number
    return total, faulty


def _zones_to_blame(members: Mapping[Kind, int]) -> list[str]:
    """The zones that have lost most of their members, or that have all the faults of several rings.
    None is to blame unless members elsewhere are better off."""
    total, faulty = _counted(members, lambda kind: kind.zone)
    zones = [zone for zone, number in faulty.items() if 2 * number > total[zone]]
    if len(faulty) == 1 and len({kind.ring for kind in members if kind.fault}) > 1:
        zones = list(faulty)
    if len(zones) == len(total):
        return []
    return sorted(zone for zone in zones if zone and faulty[zone] > 1)


def _on_zone(zone: str, members: Mapping[Kind, int], effects: Sequence[Finding]) -> Finding:
    here = {kind: number for kind, number in members.items() if kind.zone == zone}
    faulty = {kind: number for kind, number in here.items() if kind.fault}
    share = f"{count(sum(faulty.values()))} of {plural(sum(here.values()), 'member')}"
    faults = " or ".join(sorted({kind.fault for kind in faulty}, reverse=True))
    first, *more = {_subject(kind) for kind in faulty}
    where = plural(1 + len(more), "ring") if more else f"the {first}"
    return _in_place_of(effects, f"zone {one_line(zone)}", f"{share} {faults}, in {where}")


def _worst_rings(found: Sequence[Finding], members: Mapping[Kind, int]) -> list[Finding]:
    """The worst finding of each of the worst rings, and one that counts the other rings."""
    total, faulty = _counted(members, _subject)

    def rank(finding: Finding) -> tuple[int, float]:
        share = faulty[finding.subject] / max(1, total[finding.subject])
        return -LEVELS.index(finding.level), -share

    by_ring = defaultdict(list)
    for each in sorted(found, key=rank):
        by_ring[each.subject].append(each)
    worst = [its[0] for its in by_ring.values()]
    named, rest = worst[:RINGS_NAMED], worst[RINGS_NAMED:]
    if not rest:
        return named
    return [*named, _in_place_of(rest, "also sick", plural(len(rest), "more ring"))]
