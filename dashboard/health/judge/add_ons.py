"""Health rules for two add-ons: services and etcd's API.

The rules are in this package, and not in the add-ons, because the tools must still work if the
add-ons' directories have been deleted.
"""

from __future__ import annotations

from collections.abc import Iterator

from trex_paxos.core.monitoring.vitals import EtcdState
from trex_paxos.dashboard.fmt import plural
from trex_paxos.dashboard.health.evidence.evidence import Evidence
from trex_paxos.dashboard.health.evidence.majority import listed
from trex_paxos.dashboard.health.finding import Finding, well


def etcd_endpoints(evidence: Evidence) -> Iterator[Finding]:
    """Count the listeners that serve etcd's API."""
    states = [each.etcd for each in evidence.listeners]
    if only_read := states.count(EtcdState.ONLY_READS):
        yield Finding(
            "etcd", "note", "cluster",
            f"{plural(only_read, 'endpoint')} without credentials: clients can only read there",
            "To let them write, run `trex cert issue --role writer etcd`, and copy the folder.",
            "etcd_only_reads",
        )  # fmt: skip
    if serving := states.count(EtcdState.SERVES):
        yield well("etcd", "cluster", f"served by {plural(serving, 'listener')}")


def service_warnings(evidence: Evidence) -> Iterator[Finding]:
    """The voters' warnings about a service's class. They are notes, and change no exit code."""
    voters: dict[str, list[int]] = {}
    for voter, each in evidence.statuses.items():
        for text in each.service_warnings:
            voters.setdefault(text, []).append(voter)
    for text, ids in voters.items():
        words = f"warning from {listed(ids)}: {text}"
        yield Finding("service", "note", "cluster", words, "", "service_warning")
