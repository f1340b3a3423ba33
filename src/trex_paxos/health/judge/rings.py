"""The health rule for rings: their copies, plans and storage nodes."""

from __future__ import annotations

from collections.abc import Iterator

from trex_paxos.health.codes import Code
from trex_paxos.health.evidence.evidence import Evidence
from trex_paxos.health.evidence.ring_report import command
from trex_paxos.health.finding import Finding, Level, subject_of, well
from trex_paxos.health.fmt import plural
from trex_paxos.health.judge.ring_words import CHECK, findings


def troubles(evidence: Evidence) -> Iterator[Finding]:
    """Report each ring that is not healthy, in detail if the whole ring was read."""
    stores = evidence.stores
    level: Level
    for each in stores.rings or ():
        if each.state != "healthy":
            level = "bad" if each.stops_requests else "warn"
            is_so = "does not work" if each.stops_requests else "is degraded"
            words, advice = f"{is_so}: {each.why}", f"`{command(each.ring)}` says what to do."
            yield Finding(CHECK, level, subject_of(each.ring), words, advice, Code.RING, each.why)
    for report in evidence.rings:
        yield from findings(report, evidence.view.now_ms)
    if stores.unread:
        level = "warn" if stores.has_failed else "note"
        words = f"the rings were not checked: {stores.unread}"
        yield Finding(CHECK, level, "cluster", words, "", Code.RINGS_UNREAD, "rings not checked")
    nodes = sum(len(report.view.nodes) for report in evidence.rings)
    words = f"{plural(nodes, 'node')}, all current" if nodes else "no nodes of a store"
    yield well(CHECK, "cluster", f"{words}; no plan waits")
