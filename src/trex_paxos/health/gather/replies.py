"""Converts the voters' status responses, or their connection errors, into input for the health
rules.
"""

from __future__ import annotations

import ssl
import time
from collections.abc import Mapping
from contextlib import suppress

import anyio

from trex_paxos.client.driver.connection import HungUp, NotTrusted
from trex_paxos.client.driver.driver import Driver
from trex_paxos.core.addresses import with_port
from trex_paxos.core.cluster import ClusterConfig, VoterEntry
from trex_paxos.core.eras import generation_of
from trex_paxos.core.request_errors import Rejected, TrexError, Unauthorized, Unavailable
from trex_paxos.core.wire.messages import Status
from trex_paxos.health.evidence.evidence import Evidence
from trex_paxos.health.evidence.heard import Heard
from trex_paxos.health.evidence.majority import Silence
from trex_paxos.health.evidence.reply import Reply
from trex_paxos.runtime.identity.credentials import Credentials, TlsFault, tls_fault


def evidence_of(
    config: ClusterConfig,
    found: Mapping[int, Status | Unavailable],
    revoked: frozenset[int] = frozenset(),
) -> Evidence:
    """The evidence in the statuses of all voters. ``revoked`` are the voters whose certificates
    were revoked."""
    now_ms = int(time.time() * 1000)
    return Evidence(
        view=Heard(now_ms, since_ms=now_ms, journal=config.journal),
        replies=tuple(reply_of(config.voter(voter), each) for voter, each in found.items()),
        revoked=revoked,
    )


async def unseated_voters(
    file: ClusterConfig, driver: Driver, found: Mapping[int, Status | Unavailable], wait_s: float
) -> dict[int, Status]:
    """After a recovery, the statuses of the voters of the cluster ``file`` that are not in
    ``found``. A voter that has returned late has no vote, but may have saved lost writes."""
    unseated: dict[int, Status] = {}

    async def ask(entry: VoterEntry) -> None:
        with suppress(TrexError):
            unseated[entry.id] = await driver.status_at(entry.host, entry.client_port, wait_s)

    if any(isinstance(each, Status) and generation_of(each.eras) for each in found.values()):
        async with anyio.create_task_group() as group:
            for entry in file.voters:
                if entry.id not in found:
                    group.start_soon(ask, entry)
    return unseated


def reply_of(
    entry: VoterEntry, answer: Status | TrexError, took_ms: int = 0, archive: str = ""
) -> Reply:
    """The ``answer`` of the voter at ``entry``."""
    address = with_port(entry.host, entry.client_port)
    if isinstance(answer, Status):
        return Reply(entry.id, answer, took_ms, archive=archive, address=address)
    # The rules name the voter themselves, and give their own advice.
    first_sentence = str(answer).partition("\n")[0].partition(". ")[0]
    why = first_sentence.removeprefix(f"voter {entry.id} at {address} cannot be reached: ")
    bound = "" if entry.listen_host in (entry.host, "0.0.0.0", "::") else entry.listen_host
    return Reply(entry.id, None, took_ms, why, "", silence_of(answer), address, str(answer), bound)


def silence_of(error: Exception) -> Silence:
    """Why a voter did not answer, judged by the connection error that caused ``error``."""
    cause = error.__cause__ or error.__context__
    while cause is not None and not isinstance(cause, OSError | Unavailable | NotTrusted):
        cause = cause.__cause__
    if isinstance(cause, ssl.SSLCertVerificationError) and tls_fault(cause) is TlsFault.EXPIRED:
        return "expired"
    if isinstance(cause, ssl.SSLCertVerificationError | NotTrusted):
        return "foreign" if TlsFault.UNTRUSTED.value in str(error) else "certificate"
    if isinstance(cause, ConnectionResetError) or "it closed the connection" in str(error):
        return "closed"
    return "refused" if isinstance(cause, ConnectionRefusedError) else "unknown"


def raise_if_untrusted(found: Mapping[int, Status | Unavailable], held: Credentials) -> None:
    """Raise ``Unauthorized`` if the voters that run have hung up at the sight of ``held``, a
    certificate of another authority. They would otherwise seem to be down."""
    why = held.why_unanswered
    if not why or any(isinstance(each, Status) for each in found.values()):
        return
    for voter, error in found.items():
        if isinstance(error, Unavailable) and isinstance(error.__cause__, HungUp):
            raise Unauthorized(f"voter {voter}: {why}")


def is_failure(error: TrexError) -> bool:
    """True if ``error`` means that the voters did not answer; False if they refused."""
    return not isinstance(error, Unauthorized | Rejected)
