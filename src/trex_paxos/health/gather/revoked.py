"""Reads the certificate revocation list, and finds voters that are revoked or have missed a
revocation.

The list is normally stored in a key. If the cluster runs a user's own ``Machine``, each voter keeps
a separate copy instead.

A voter with a revoked certificate just appears to be cut off, because the other voters close their
connections to it. Voters do not report each other's certificates, so this module compares the
certificate that each voter presents with the list.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import anyio

from trex_paxos.client import connect
from trex_paxos.client.base import ReadLevel
from trex_paxos.client.driver.connection import answer_of
from trex_paxos.client.driver.relayed import ask_any_way
from trex_paxos.client.machines import has_own_machine
from trex_paxos.core.access import REVOKED_KEY, revoked_in, revoked_serials
from trex_paxos.core.access.grants import DamagedListError
from trex_paxos.core.cluster import ClusterConfig, ConfigError
from trex_paxos.core.request_errors import TrexError, Unavailable
from trex_paxos.core.wire.messages import RevokeRequest, Status
from trex_paxos.runtime.identity.credentials import Credentials, other_end
from trex_paxos.runtime.net.tls_streams import open_tls

ASK_S: Final = 1.0
"""Time limit for reading the revocation list, and again for contacting the voters."""
REFUSED: Final = "peer_tcp.revoked"
"""The voters' counter of connections closed because of a revoked certificate."""


async def ask_lists(
    cluster: ClusterConfig,
    credentials: Credentials,
    voters: Iterable[int],
    deadline_s: float,
    add: Iterable[str] = (),
    expired: Iterable[str] = (),
) -> dict[int, frozenset[str] | TrexError]:
    """Ask ``voters``, which run a user's own ``Machine``, to revoke the serials in ``add``, and
    to take those in ``expired`` off their lists.

    Returns each voter's resulting revocation list, or the error of that request.
    """
    request = RevokeRequest(1, tuple(sorted(add)), tuple(sorted(expired)))
    found: dict[int, frozenset[str] | TrexError] = {}

    async def ask(voter: int) -> None:
        try:
            place = cluster.voter(voter)
            reply = await ask_any_way(cluster, credentials, place, request, deadline_s)
            found[voter] = revoked_serials(answer_of(reply).body.decode())
        except TrexError as error:
            found[voter] = error

    async with anyio.create_task_group() as group:
        for voter in voters:
            group.start_soon(ask, voter)
    return dict(sorted(found.items()))


def joined(lists: Mapping[int, frozenset[str] | TrexError]) -> frozenset[str]:
    """The union of the voters' lists of revoked certificate serials. Errors are skipped."""
    return frozenset().union(*(each for each in lists.values() if isinstance(each, frozenset)))


async def read_revoked(
    cluster: ClusterConfig,
    folder: Path,
    found: Mapping[int, Status | Unavailable],
    read: ReadLevel = "linearizable",
) -> frozenset[str]:
    """The serials of the revoked certificates, read with the credentials in ``folder``. ``found``
    has each voter's status or error. Raises ``TrexError`` if the cluster does not send its list,
    and :class:`ConfigError` for unusable credentials."""
    if not has_own_machine(found.values()):
        newest = max(
            (each.applied for each in found.values() if isinstance(each, Status)), default=0
        )
        async with connect(cluster, folder, deadline_s=ASK_S) as client:
            return revoked_in(await client.get(REVOKED_KEY, read=read, at_least=newest))
    lists = await _lists_of(cluster, folder, found)
    if not any(isinstance(each, frozenset) for each in lists.values()):
        raise Unavailable("no voter has sent its list of revoked certificates")
    return joined(lists)


async def revoked_if_known(
    cluster: ClusterConfig, folder: Path, found: Mapping[int, Status | Unavailable]
) -> frozenset[str] | None:
    """As :func:`read_revoked`, but empty if the cluster does not send its list, and None if the
    list is damaged."""
    if any(isinstance(each, Status) and each.leader for each in found.values()):
        with suppress(TrexError, ConfigError):
            try:
                return await read_revoked(cluster, folder, found)
            except DamagedListError:
                return None
    return frozenset()


async def missed_revocations(
    cluster: ClusterConfig, folder: Path, found: Mapping[int, Status | Unavailable]
) -> dict[int, frozenset[str]]:
    """For each voter that answered, the serials that it accepts but others have revoked. Voters
    that miss none are left out. ``folder`` has the credentials for asking.

    Sends no request unless the voters run a user's own ``Machine``.
    """
    if not has_own_machine(found.values()):
        return {}
    lists = await _lists_of(cluster, folder, found)
    revoked = joined(lists)
    return {
        voter: revoked - each
        for voter, each in lists.items()
        if isinstance(each, frozenset) and each != revoked
    }


async def _lists_of(
    cluster: ClusterConfig, folder: Path, found: Mapping[int, Status | Unavailable]
) -> dict[int, frozenset[str] | TrexError]:
    voters = [
        voter
        for voter in cluster.voter_ids
        if isinstance(status := found.get(voter), Status) and status.machine
    ]
    return await ask_lists(cluster, Credentials(folder, cluster.cluster_id_bytes), voters, ASK_S)


async def revoked_voters(
    cluster: ClusterConfig, folder: Path, found: Mapping[int, Status | Unavailable]
) -> frozenset[int]:
    """The voters that answered and have a revoked certificate. ``folder`` has the credentials for
    asking. A voter that cannot be checked in time is left out.

    Sends no request unless some voter is looking for a leader and some voter has refused a revoked
    certificate.
    """
    answered = [each for each in found.values() if isinstance(each, Status)]
    suspects = [each.voter for each in answered if each.role in ("polling", "candidate")]
    if not suspects or not any(each.counters.get(REFUSED) for each in answered):
        return frozenset()
    try:
        # A local read needs no leader. The revocation may be the reason why there is none.
        serials = await read_revoked(cluster, folder, found, "local")
    except TrexError, ConfigError, OSError:
        return frozenset()  # not known: the voter is then reported as cut off
    shown = await serials_shown(cluster, folder, suspects)
    return frozenset(voter for voter, serial in shown.items() if serial in serials)


async def serials_shown(
    cluster: ClusterConfig, folder: Path, voters: Iterable[int]
) -> dict[int, str]:
    """The serial of the certificate that each of ``voters`` presents. ``folder`` has the
    credentials for asking. A voter that cannot be reached in time is left out."""
    credentials = Credentials(folder, cluster.cluster_id_bytes)
    shown: dict[int, str] = {}

    async def ask(voter: int) -> None:
        with anyio.move_on_after(ASK_S), suppress(TrexError, ConfigError, OSError):
            shown[voter] = await _serial(cluster, credentials, voter)

    async with anyio.create_task_group() as group:
        for voter in voters:
            group.start_soon(ask, voter)
    return shown


async def _serial(cluster: ClusterConfig, credentials: Credentials, voter: int) -> str:
    """The serial number of the certificate that a voter presents."""
    entry = cluster.voter(voter)
    _, writer = await open_tls(entry.host, entry.client_port, credentials.client)
    try:
        return other_end(writer.get_extra_info("ssl_object"), credentials).serial
    finally:
        writer.transport.abort()  # a graceful close could outlast the event loop
