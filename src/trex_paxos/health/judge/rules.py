"""Lists and applies the health rules that ``trex status``, ``trex doctor`` and the dashboard share.

A rule is a pure function that takes the collected facts (``Evidence``) and returns findings. If the
facts that it needs are missing, it reports no fault. Warnings use the same thresholds as
``deploy/prometheus/alerts.yml``, so change both together.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from msgspec.structs import replace

from trex_paxos.health.codes import Code
from trex_paxos.health.evidence.evidence import Evidence
from trex_paxos.health.finding import LEVELS, Finding
from trex_paxos.health.judge import (
    add_ons,
    certificates,
    disks,
    leadership,
    links,
    listeners,
    members,
    recovery,
    replicas,
    rings,
    signing_keys,
    stream,
    this_machine,
    voters,
)

RULES: Final[tuple[Callable[[Evidence], Iterable[Finding]], ...]] = (
    recovery.two_clusters,
    stream.arrival,
    stream.repair,
    stream.freshness,
    stream.turned_away,
    leadership.quorum,
    leadership.leader,
    leadership.heartbeats,
    leadership.elections,
    voters.answers,
    voters.causes,
    signing_keys.unrecorded,
    voters.links,
    links.still,
    voters.relays,
    voters.change,
    voters.machines,
    voters.archives,
    voters.lag,
    voters.leases,
    voters.crowds,
    voters.load,
    replicas.voter_alarms,
    recovery.given_up,
    recovery.lost_revocations,
    replicas.comparison,
    replicas.quotas,
    replicas.versions,
    replicas.unsupported_versions,
    disks.space,
    disks.speed,
    disks.journal,
    certificates.own_ends,
    certificates.other_ends,
    certificates.revocations,
    certificates.authorities,
    certificates.shut_out,
    this_machine.buffers,
    this_machine.neighbours,
    this_machine.process,
    this_machine.pauses,
    this_machine.host_names,
    this_machine.clocks,
    listeners.troubles,
    listeners.known_to_voters,
    listeners.unseen_problems,
    listeners.losses,
    listeners.shared_names,
    listeners.plain_text,
    listeners.totals,
    members.troubles,
    members.not_serving,
    members.suspects,
    members.single,
    add_ons.etcd_endpoints,
    add_ons.service_warnings,
    rings.troubles,
    add_ons.groups,
)


def apply_rules(evidence: Evidence) -> list[Finding]:
    """The findings of all rules, the most severe first.

    Two rules may find the same fault in different evidence. Then the earlier rule reports it.
    """
    found: list[Finding] = []
    told: set[tuple[str, str, Code]] = set()
    for rule in RULES:
        new = [each for each in dict.fromkeys(rule(evidence)) if _fault(each) not in told]
        told.update(map(_fault, new))
        found += new
    if evidence.is_starved:
        found = this_machine.without_doubtful(evidence, found)
    if any(each.code == Code.TWO_CLUSTERS for each in found):
        found = [_beside_a_second_cluster(each) for each in found]
    found.sort(key=lambda each: -LEVELS.index(each.level))
    return list(listeners.one_per_silence(found))


def _beside_a_second_cluster(finding: Finding) -> Finding:
    """Advice about the voters assumes that there is one cluster, and says that nothing is lost."""
    is_misleading = finding.check in ("voters", "quorum", "leader")
    is_kept = finding.code == Code.TWO_CLUSTERS or not is_misleading
    return finding if is_kept else replace(finding, advice="")


def _fault(finding: Finding) -> tuple[str, str, Code]:
    return finding.check, finding.subject, finding.code
