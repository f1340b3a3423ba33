"""Counts the members that were recently removed because of a fault and have not returned.

They are no longer in the cluster's state, so they are taken from the event log.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from trex_paxos.core.metadata.rings.specs import RingSpecs, ring_name_of
from trex_paxos.health.evidence.heard import LogLine
from trex_paxos.health.evidence.ring_counts import Kind


def lost_members(log: Sequence[LogLine], specs: RingSpecs, since_ms: int) -> Counter[Kind]:
    """The members that a fault has removed from ``since_ms`` on, and that have not returned."""
    last = {
        line.subject.removeprefix("member "): line
        for line in log
        if line.subject.startswith("member ") and line.at_ms >= since_ms
    }
    return Counter(
        Kind(ring_name_of(specs, member), line.zone, "lost")
        for member, line in last.items()
        if line.is_gone and line.level == "warn"
    )
