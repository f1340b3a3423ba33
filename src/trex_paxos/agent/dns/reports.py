"""The DNS information that ``trex agent status`` and ``/metrics`` report."""

from __future__ import annotations

from ipaddress import ip_address
from typing import Final

from trex_paxos.agent.control import Answer
from trex_paxos.agent.dns.labels import DEFAULT, rings_by_label
from trex_paxos.core.addresses import host_and_port, is_address
from trex_paxos.core.metadata.rings.specs import members_of
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.core.monitoring.metrics import Metric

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
        "DNS responses that left out some members because they did not all fit",
        lambda answers, _: answers.cut,
    ),
)


def surprises(state: MetadataState, zone: str) -> Answer:
    """Where a lookup may not give what its user expects. This reads every member."""
    hosts = {
        ring or DEFAULT: {host_and_port(each.address)[0] for each in members_of(state, ring)} - {""}
        for ring in ("", *state.rings)
    }
    is_zone_known = any(each.zone == zone for each in state.members.values())
    return {
        "rings_without_label": sorted({*state.rings} - {*rings_by_label(state.rings).values()}),
        "rings_with_host_names": [ring for ring in hosts if not all(map(is_address, hosts[ring]))],
        "rings_with_both_families": [ring for ring in hosts if _has_both_families(hosts[ring])],
        "unknown_zone": "" if is_zone_known else zone,
    }


def _has_both_families(hosts: set[str]) -> bool:
    return len({ip_address(each).version for each in hosts if is_address(each)}) == 2
