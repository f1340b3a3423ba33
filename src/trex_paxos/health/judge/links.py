"""The health rule that detects voters that reach each other by UDP but not by TCP. Such a link
carries heartbeats, but not large values.
"""

from __future__ import annotations

from collections.abc import Iterator

from trex_paxos.health.codes import Code
from trex_paxos.health.evidence.evidence import Evidence
from trex_paxos.health.evidence.majority import listed
from trex_paxos.health.finding import Finding


def still(evidence: Evidence) -> Iterator[Finding]:
    """Warn of each voter that hears others by UDP, and does not reach them by TCP."""
    for voter, status in evidence.statuses.items():
        peers = [peer.voter for peer in status.peers if peer.is_link_still]
        if not peers:
            continue
        others = listed(peers)
        yield Finding(
            "voters", "warn", f"voter {voter}",
            f"does not reach {others} by TCP, although UDP works, so it cannot send them large "
            "values",
            "Possible causes are a wrong listen_host, a host name that resolves to another "
            "address, a firewall (peer_port, TCP), packet loss, a small MTU, and a certificate or "
            "clock that makes TLS fail. A leader that cannot reach a majority steps down, if the "
            "others can form one.",
            Code.LINK_STILL, f"no TCP to {others}",
        )  # fmt: skip
