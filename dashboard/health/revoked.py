"""Detection of voters that run with a revoked certificate.

The other voters close their connections to such a voter, so it appears to be cut off. No voter
reports the certificate of another, so this module compares the certificate that each one presents
with the revocation list.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import anyio

from trex_paxos.core.access import REVOKED_KEY, revoked_in
from trex_paxos.core.cluster import ClusterConfig, ConfigError
from trex_paxos.core.wire.messages import Status
from trex_paxos.runtime.credentials import Credentials, other_end
from trex_paxos.voters.client import connect
from trex_paxos.voters.driver.errors import TrexError, Unavailable

ASK_S: Final = 1.0
"""Time limit for reading the revocation list, and again for contacting the voters."""
REFUSED: Final = "peer_tcp.revoked"
"""The voters' counter of connections closed because of a revoked certificate."""


async def revoked_voters(
    cluster: ClusterConfig, folder: Path, found: Mapping[int, Status | Unavailable]
) -> frozenset[int]:
    """The voters that answered and have a revoked certificate. Sends no request unless one voter is
    looking for a leader and one has refused a revoked certificate."""
    answered = [each for each in found.values() if isinstance(each, Status)]
    suspects = [each.voter for each in answered if each.role in ("polling", "candidate")]
    if not suspects or not any(each.counters.get(REFUSED) for each in answered):
        return frozenset()
    credentials = Credentials(folder, cluster.cluster_id_bytes)
    revoked: set[int] = set()
    try:
        async with connect(cluster, folder, deadline_s=ASK_S) as client:
            held = await client.get(REVOKED_KEY)
        serials = revoked_in(held)
        with anyio.move_on_after(ASK_S):
            for voter in suspects:
                if await _serial(cluster, credentials, voter) in serials:
                    revoked.add(voter)
    except (TrexError, ConfigError, OSError):
        pass  # not known: the voter is then reported as cut off
    return frozenset(revoked)


async def _serial(cluster: ClusterConfig, credentials: Credentials, voter: int) -> str:
    """The serial number of the certificate that a voter presents."""
    entry = cluster.voter(voter)
    _, writer = await asyncio.open_connection(entry.host, entry.client_port, ssl=credentials.client)
    try:
        return other_end(writer.get_extra_info("ssl_object"), cluster.cluster_id_bytes).serial
    finally:
        writer.close()
