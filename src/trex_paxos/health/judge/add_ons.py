"""Health rules for add-ons. They must still work if the add-ons' directories have been deleted."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from trex_paxos.add_ons import AddOnModule, has_add_on
from trex_paxos.core.monitoring.vitals import EtcdState
from trex_paxos.health.codes import Code
from trex_paxos.health.evidence.evidence import Evidence
from trex_paxos.health.evidence.majority import listed
from trex_paxos.health.finding import Finding, well
from trex_paxos.health.fmt import plural

if TYPE_CHECKING:
    from trex_paxos.partitions.health import group_words
else:
    group_words = AddOnModule("partitions.health.group_words")


def etcd_endpoints(evidence: Evidence) -> Iterator[Finding]:
    """Count the listeners that serve etcd's API."""
    states = [each.etcd for each in evidence.listeners]
    if only_read := states.count(EtcdState.ONLY_READS):
        yield Finding(
            "etcd", "note", "cluster",
            f"{plural(only_read, 'endpoint')} without a writer's certificate: clients can only "
            "read there",
            "To let them write, give them write credentials from `trex cert issue --role writer`.",
            Code.ETCD_ONLY_READS,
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
        yield Finding("service", "note", "cluster", words, "", Code.SERVICE_WARNING)


def groups(evidence: Evidence) -> Iterator[Finding]:
    """Report the problems of the groups of workers."""
    if has_add_on("partitions"):
        yield from group_words.groups(evidence)
