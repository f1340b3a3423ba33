"""Ranks the rings by health, worst first, using the same rules as the summary line and the
alerts.
"""

from __future__ import annotations

from typing import NamedTuple

from trex_paxos.dashboard.state import judgement
from trex_paxos.dashboard.state.view import RingsRead, View
from trex_paxos.health.evidence.ring_counts import RingCount
from trex_paxos.health.finding import LEVELS, Finding, Level, subject_of
from trex_paxos.health.fmt import count, plural
from trex_paxos.health.judge.members import TEXTS


class RingStanding(NamedTuple):
    """A ring's members, and the ``level`` and the ``words`` of its worst trouble."""

    members: RingCount
    level: Level = "ok"
    words: str = ""

    @property
    def is_sick(self) -> bool:
        """True if the ring has a warning or a failure."""
        return self.level in ("warn", "bad")


class RingStandings:
    """Ranks the rings again only if their members or the findings have changed. Each frame has a
    new view, and hundreds of rings must cost nothing at rest."""

    def __init__(self) -> None:
        self._source: tuple[RingsRead, tuple[Finding, ...]] | None = None
        self._ranked: dict[str, RingStanding] = {}

    def of(self, view: View) -> dict[str, RingStanding]:
        """The rings by name, the worst first. It is the same object until something changes."""
        source = view.rings, judgement.findings(view)
        if source != self._source:
            self._source, self._ranked = source, _ranked(*source)
        return self._ranked


def _ranked(read: RingsRead, findings: tuple[Finding, ...]) -> dict[str, RingStanding]:
    # The default ring is not counted while it is empty, but it may have lost its last member.
    counts = (RingCount("", 0, 0, 0, {}), *read.counts)
    rings = {subject_of(each.ring): RingStanding(each) for each in counts}
    said = [(each.subject, each.level, each.short) for each in findings]
    for trouble in read.troubles:
        text = TEXTS[trouble.kind]
        share = f"{count(trouble.count)} of {plural(trouble.total, 'member')}"
        words = text.short.format(share=share, members=plural(trouble.count, "member"))
        said.append((subject_of(trouble.ring), text.level, words))
    said += [
        (subject_of(each.ring), "note", "no members") for each in read.counts if not each.total
    ]
    for subject, level, words in said:
        ring = rings.get(subject)
        if ring and LEVELS.index(level) > LEVELS.index(ring.level):
            rings[subject] = RingStanding(ring.members, level, words)
    return {
        each.members.ring: each
        for each in sorted(rings.values(), key=_rank)
        if each.members.ring or each.members.total or each.is_sick
    }


def _rank(ring: RingStanding) -> tuple[int, float, str]:
    members = ring.members
    absent = (members.total - members.up) / max(1, members.total)
    return -LEVELS.index(ring.level), -absent, members.ring
