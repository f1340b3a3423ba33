"""What ``trex agent status`` and ``/metrics`` show of DNS."""

from __future__ import annotations

from typing import Final

from trex_paxos.core.addresses import is_address
from trex_paxos.core.metadata.rings.specs import members_of
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.core.monitoring.metrics import Metric
from trex_paxos.dashboard.agent.control import Answer
from trex_paxos.dashboard.agent.dns.labels import DEFAULT, rings_by_label
from trex_paxos.dashboard.agent.dns.records import host_and_port

METRICS: Final = (
    Metric(
        "trex_dns_answers_total",
        "counter",
        "DNS answers, by their response code",
        lambda answers, _: {code.name: count for code, count in answers.by_code.items()},
        "code",
    ),
    Metric(
        "trex_dns_cut_answers_total",
        "counter",
        "DNS answers that lack members, because not all of them fit",
        lambda answers, _: answers.cut,
    ),
)


def missed_rings(state: MetadataState) -> Answer:
    """The rings that a lookup may miss. This reads every member."""

    def has_host_names(ring: str) -> bool:
        hosts = (host_and_port(each.address)[0] for each in members_of(state, ring))
        return any(host and not is_address(host) for host in hosts)

    with_names = filter(has_host_names, ("", *state.rings))
    return {
        "rings_without_label": sorted({*state.rings} - {*rings_by_label(state.rings).values()}),
        "rings_with_host_names": [each or DEFAULT for each in with_names],
    }
