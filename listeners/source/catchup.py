"""Fetches the slots that a listener has missed, which is called *catch-up*.

The listener asks a voter's archive, or another listener, over TLS. It receives log entries, or a
snapshot if the log no longer has those entries. Whichever node sends the data, it is signed by
voters, and ``trust`` verifies the signatures.
"""

from __future__ import annotations

import asyncio
import hashlib
import io
import logging
import random
import tempfile
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import IO, Final, TypeAlias

import msgspec

from trex_paxos.core.access import Holder, why_not_voter
from trex_paxos.core.addresses import with_port
from trex_paxos.core.cluster import ClusterConfig, ConfigError
from trex_paxos.core.credentials import KEYS_FILE
from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.wire.frames import Frame, FrameError, Identity, decode_catchup
from trex_paxos.core.wire.messages import (
    VOTER_ID_MAX,
    AskOther,
    CatchupEntries,
    CatchupMessage,
    CatchupRequest,
    SnapshotChunk,
    SnapshotOffer,
    SnapshotRequest,
    decode_value,
)
from trex_paxos.listeners.source.relay import Revoked
from trex_paxos.listeners.source.trust import Trust
from trex_paxos.listeners.source.voter_set import Voters
from trex_paxos.runtime.aio.thread_pool import Workers
from trex_paxos.runtime.identity.credentials import Credentials, tls_trouble
from trex_paxos.runtime.net.catchup_client import CatchupLink
from trex_paxos.runtime.net.gate import Gate

ANSWER_DEADLINE_S: Final = 5.0
"""Seconds to wait for the answer to one request, or for more of it."""
SNAPSHOT_BYTES_MAX: Final = 1 << 32
"""Largest snapshot a listener downloads, in bytes."""
MARK_SPREAD_S: Final = 1.0
"""The request for a voter's address mark (a hash of the voters' addresses) is delayed at random by
up to this many seconds, because hundreds of listeners may need it at once."""
UNCONFIRMED_MAX: Final = 3
"""Number of failed requests in a row for a voter's address mark (a hash of the voters' addresses)
after which the failure is logged. The delay gives a voter that has moved time to get its new
address into the log."""
COPY_FOUND: Final = "copy_found"
"""The counter of the times that a copy of the cluster was found: a voter has disowned the address
mark (a hash of the voters' addresses) of messages in its name."""
LOG: Final = logging.getLogger("trex.listener")
_BEYOND: Final = 1 << 62
"""A slot that no voter has. A request for this slot returns only the voter's signed tip: the newest
committed slot and its hash."""

CatchupAnswer: TypeAlias = CatchupEntries | SnapshotOffer | AskOther
"""Committed entries, the offer of a snapshot in their place, or the advice to ask another node."""


class CatchupError(BaseTrexError):
    """A catch-up request to ``helper`` failed for ``reason``. Another helper may succeed."""

    def __init__(self, helper: int, reason: str) -> None:
        who = "voter" if helper <= VOTER_ID_MAX else "listener"
        super().__init__(f"{who} {helper}: {reason}")
        self.helper = helper
        self.reason = reason


class KeysError(CatchupError):
    """The voter ``helper`` has a valid certificate, but no key that is known here fits the voter's
    signature. ``tip`` is the voter's newest slot if no key of this voter is known at all, and
    otherwise 0."""

    def __init__(self, helper: int, folder: Path, tip: int) -> None:
        super().__init__(
            helper,
            "its answer is not signed by a voter of this cluster whose key is in "
            f"{folder / KEYS_FILE}. If voters were added or got new keys, update the credentials: "
            "copy that directory again from the machine that has the cluster's CA",
        )
        self.tip = tip


def values_good(values: tuple[bytes, ...]) -> bool:
    """True if all ``values`` can be decoded."""
    try:
        for value in values:
            decode_value(value)
    except msgspec.MsgspecError, ValueError, RecursionError:
        return False
    return True


class _Download:
    """A partly downloaded snapshot: the bytes and their digest. The bytes are in an unnamed file in
    ``directory``. They are in memory if there is no directory, or if writing the file fails."""

    def __init__(self, offer: SnapshotOffer, directory: Path | None) -> None:
        self.offer = offer
        self.offset = 0
        self.digest = hashlib.blake2b(digest_size=32)
        self.file: IO[bytes] = io.BytesIO()
        if directory is not None:
            with suppress(OSError):
                self.file = tempfile.TemporaryFile(dir=directory, buffering=0)  # noqa: SIM115

    def add(self, data: bytes) -> None:
        written = 0
        with suppress(OSError):
            written = self.file.write(data)
        if written < len(data):
            earlier = self.read()[: self.offset]
            self.file.close()
            self.file = io.BytesIO()
            self.file.writelines((earlier, data))
        self.digest.update(data)
        self.offset += len(data)

    def read(self) -> bytes:
        self.file.seek(0)
        return self.file.read()


def _why_ignored(
    cluster: ClusterConfig, voter: int, places: Sequence[tuple[str, int]], reason: str
) -> str:
    """The log message about messages in the name of ``voter`` that are ignored, because they may
    come from a copy of the cluster at other addresses. ``reason`` is why the voter could not be
    asked at ``places``; "" if the voter answered."""
    there = f"voter {voter} at " + " or ".join(with_port(*place) for place in places)
    copy = f"give it a [stream] group other than {cluster.stream.group} in its cluster file."
    if not reason:
        return (
            f"A copy of this cluster is running, and what it sends is ignored. It signs as voter "
            f"{voter}, but it is not {there}. To keep the two apart, {copy}"
        )
    return (
        f"Messages signed as voter {voter} come from a cluster with other addresses, and are "
        f"ignored. Only {there} can confirm them, and it could not be asked: {reason}. If voters "
        "have moved, copy the new cluster file to this machine. If a copy of this cluster is "
        f"running, {copy}"
    )


def why_not_ask(helper: int, revoked: Revoked, holder: Holder) -> str:
    """Why the certificate of ``holder`` is not acceptable for ``helper`` (the id of a voter, or
    above VOTER_ID_MAX of a listener); "" if it is acceptable."""
    if holder.refusal:
        return f"its certificate is refused here: {holder.refusal}"
    if holder.serial in revoked():
        return f"the certificate of {holder.grant.name!r} was revoked"
    if helper <= VOTER_ID_MAX:
        return why_not_voter(holder.grant, helper)
    if not holder.grant.has_stream:
        return f"its certificate has the role {holder.grant.role}, not listener"
    return ""


def why_failed(error: Exception, link: CatchupLink | None, credentials: Credentials) -> str:
    """Why a request has ended with ``error``, on ``link`` or (None) while connecting."""
    if isinstance(error, TimeoutError):
        return "it did not answer in time"
    is_mute = link is not None and not link.has_answered and isinstance(error, OSError)
    why = credentials.why_invalid() or (credentials.why_unanswered if is_mute else "")
    return why or tls_trouble(error) or str(error) or type(error).__name__


class CatchupConnection:
    """A listener's catch-up connection to one helper at a time: a voter's archive or another
    listener. Each request gets one answer, and each step has a deadline. The connection is reused
    for the next request to the same helper."""

    def __init__(
        self,
        cluster: ClusterConfig,
        credentials: Credentials,
        counters: Counter[str],
        addresses: Mapping[int, tuple[str, int]],
        revoked: Revoked,
        voters: Callable[[], Voters] | None = None,
        gate: Gate | None = None,
    ) -> None:
        """``addresses`` has the hosts and ports of other listeners, by id. ``revoked`` returns the
        serials of revoked certificates. ``voters`` returns the voters according to the log; the
        default is the voters of ``cluster``. With a ``gate``, other listeners may have
        certificates of other authorities."""
        self._gate = gate
        self._voters = voters or (lambda: Voters(cluster))
        self._addresses = addresses
        self._revoked = revoked
        self._cluster = cluster
        self._credentials = credentials
        self._counters = counters
        self._identity = Identity(cluster.cluster_id_bytes)
        self._link: CatchupLink | None = None
        self._helper = 0

    async def ask(self, helper: int, request: CatchupMessage) -> CatchupMessage:
        """Send ``request`` to ``helper`` (a voter or a listener) and return the answer. Raises
        :class:`CatchupError` if the helper cannot be reached, is too slow, or sends no valid
        message."""
        return (await self.hear(helper, request))[1]

    async def hear(self, helper: int, request: CatchupMessage) -> tuple[Frame, CatchupMessage]:
        """Like :meth:`ask`, but also return the answer's frame, whose header identifies the
        sender's disk."""
        self._counters["catchup_requests"] += 1
        try:
            link = await self._connected(helper)
            answer = await link.ask(request, ANSWER_DEADLINE_S, self._count_bytes)
            return answer, decode_catchup(answer.body)
        except TimeoutError as error:
            await self.hang_up()
            raise CatchupError(helper, "it did not answer in time") from error
        except FrameError as error:
            await self.hang_up()
            self._counters[f"dropped_{error.reason}"] += 1
            raise CatchupError(
                helper,
                f"it sent data that is not a valid message for this cluster ({error.reason})",
            ) from error
        except (OSError, ConfigError) as error:
            why = why_failed(error, self._link, self._credentials)
            await self.hang_up()
            raise CatchupError(helper, why) from error
        except BaseException:
            # Cancelled in the middle of an answer: the connection cannot be used again.
            await self.hang_up()
            raise

    def _count_bytes(self, size: int) -> None:
        self._counters["catchup_bytes"] += size

    async def _connected(self, helper: int) -> CatchupLink:
        if self._link is None or self._helper != helper:
            await self.hang_up()
            check = partial(why_not_ask, helper, self._revoked)
            gate = self._gate if helper > VOTER_ID_MAX else None
            self._link = await CatchupLink.open(
                self._places(helper), gate or self._credentials, self._identity, check
            )
            self._helper = helper
            if gate is not None:
                gate.watch(self._link.holder, self._link.abort)
        return self._link

    def _places(self, helper: int) -> tuple[tuple[str, int], ...]:
        """The possible hosts and ports of ``helper``; at least one. Raises :class:`ConfigError` if
        none is known."""
        if helper > VOTER_ID_MAX:
            if helper not in self._addresses:
                raise ConfigError("it no longer offers catch-up")
            return (self._addresses[helper],)
        found = self._voters().archives(helper)
        if not found:
            raise ConfigError("its address is in neither the log nor the cluster file")
        return found

    async def hang_up(self) -> None:
        """Close the connection, if there is one."""
        link, self._link = self._link, None
        if link is not None:
            if self._gate is not None:
                self._gate.forget(link.abort)
            await link.aclose()


class CatchupClient(CatchupConnection):
    """Fetches missed slots from voters' archives and from other listeners.

    ``addresses`` has the catch-up addresses of listeners; ``revoked`` returns the revoked
    certificates. ``counters`` counts ``catchup_requests``, ``catchup_bytes`` and
    ``snapshot_chunks``.
    """

    def __init__(
        self,
        cluster: ClusterConfig,
        credentials: Credentials,
        name: str,
        counters: Counter[str],
        directory: Path | None,
        trust: Trust,
        *,
        addresses: Mapping[int, tuple[str, int]] = frozendict(),
        revoked: Revoked = frozenset,
        past: bool = False,
    ) -> None:
        """``name`` is the listener's name, ``directory`` the folder for downloads (if any), and
        ``trust`` checks the voters' signatures. With ``past``, requests are for history, and
        archives give them the lowest priority."""
        super().__init__(
            cluster, credentials, counters, addresses, revoked, lambda: trust.voters, trust.gate
        )
        self._trust = trust
        self._name = name
        self._past = past
        self._directory = directory
        self._download: _Download | None = None
        self._thread = Workers("trex-catchup")
        self._mark_requests: set[asyncio.Task[None]] = set()
        """Running requests for address marks, each on a separate connection."""
        self._unconfirmed: Counter[int] = Counter()
        """Voter -> how many requests for the voter's mark have failed in a row."""
        self._by_files: tuple[CatchupClient, Trust] | None = None
        if trust.ask is None:
            trust.ask = self._ask_mark

    async def aclose(self) -> None:
        """Close the connection and forget an unfinished download."""
        for request in self._mark_requests:
            request.cancel()
        if self._mark_requests:
            await asyncio.wait(self._mark_requests)
        if self._by_files is not None:
            await self._by_files[0].aclose()
        self._thread.close()
        await self.hang_up()
        self._drop_download()

    def by_files(self) -> CatchupClient:
        """A client that trusts the voters of the cluster file and keys.toml, as a new listener
        would. It is closed with this client."""
        if self._by_files is None:
            trust = Trust(self._cluster, self._credentials, self._counters)
            client = CatchupClient(
                self._cluster,
                self._credentials,
                self._name,
                self._counters,
                self._directory,
                trust,
                revoked=self._revoked,
            )
            self._by_files = (client, trust)
        client, trust = self._by_files
        trust.use(Voters(self._cluster, told=self._trust.voters.told))  # keys.toml may be newer
        return client

    async def newest(self, voter: int, first: int, before: int = 0) -> CatchupAnswer:
        """Like :meth:`entries`, but prefer a snapshot beyond slot ``first``. For ``before``, see
        :class:`CatchupRequest`."""
        return await self._entries(
            voter, CatchupRequest(self._name, first, state=True, past=self._past, before=before)
        )

    async def entries(self, helper: int, first: int) -> CatchupAnswer:
        """Ask ``helper`` (a voter, or above VOTER_ID_MAX a listener) for committed entries from
        slot ``first``, and verify the voters' signatures on the answer.

        Raises :class:`CatchupError` if the helper is unreachable, misses the deadline, or sends an
        answer that does not match the request. Raises ``ContradictionError`` if the answer
        contradicts what is already proven.
        """
        return await self._entries(helper, CatchupRequest(self._name, first, past=self._past))

    async def _entries(self, helper: int, request: CatchupRequest) -> CatchupAnswer:
        await self._trust.has_asked_for_keys.wait()
        first = request.first
        is_reused = self._link is not None and self._helper == helper
        try:
            answer = await self.ask(helper, request)
        except CatchupError as error:
            # Servers close idle connections, so try once more. When many listeners catch up, a
            # failure would cost this listener a turn.
            if not (is_reused and isinstance(error.__cause__, ConnectionError)):
                raise
            answer = await self.ask(helper, request)
        tip = 0
        match answer:
            case CatchupEntries():
                tip = answer.tip.slot
                answer = self._trust.readable(answer)
                if helper <= VOTER_ID_MAX:
                    self._trust.given(helper, answer.tip)
                good = answer.first == first and values_good(answer.values)
                signed = good and self._trust.entries(answer)
            case SnapshotOffer():
                tip = answer.slot
                good = answer.slot >= first and 0 < answer.size_bytes <= SNAPSHOT_BYTES_MAX
                good = good and helper <= VOTER_ID_MAX  # a listener has no snapshot
                signed = good and self._trust.offer(answer)
            case AskOther():
                if self._past:
                    await self.hang_up()  # free the connection for nodes that must catch up now
                return answer
            case _:
                good = signed = False
        if signed and isinstance(answer, CatchupEntries | SnapshotOffer):
            return answer
        await self.hang_up()
        if good:
            self._counters["dropped_unsigned"] += 1
            if helper <= VOTER_ID_MAX:
                if self._trust.want_keys is not None:
                    self._trust.want_keys()
                    raise CatchupError(
                        helper, "the key that verifies its signature has not been fetched yet"
                    )
                is_new = not self._trust.has_key(helper)
                raise KeysError(helper, self._credentials.folder, tip if is_new else 0)
            raise CatchupError(helper, "its answer is not signed by a voter of this cluster")
        raise CatchupError(helper, f"its answer ({type(answer).__name__}) does not fit the request")

    async def snapshot(self, offer: SnapshotOffer, voters: Sequence[int]) -> bytes:
        """Download the offered snapshot and return its bytes, verified against the offer's digest.

        When one of ``voters`` fails, the download continues at the next voter, from the same
        offset. The download is given up when all voters have failed in a row. An unfinished
        download is kept, and resumes when the same snapshot is offered again. Raises
        :class:`CatchupError` when giving up, or if the digest is wrong.
        """
        held = self._download
        if held is None or held.offer.slot != offer.slot or held.offer.digest != offer.digest:
            self._drop_download()
            held = self._download = _Download(offer, self._directory)
        turn = failures = 0
        while held.offset < offer.size_bytes:
            voter = voters[turn % len(voters)]
            try:
                data = await self._chunk(voter, offer, held.offset)
            except CatchupError as error:
                failures += 1
                turn += 1
                if failures == len(voters):
                    raise CatchupError(voter, f"snapshot {offer.slot}: {error.reason}") from error
                self._counters["snapshot_resumed"] += 1
                continue
            failures = 0
            await self._thread.run(held.add, data)
            self._counters["snapshot_chunks"] += 1
        good = held.digest.digest() == offer.digest
        try:
            if not good:
                voter = voters[turn % len(voters)]
                raise CatchupError(
                    voter,
                    f"the download of snapshot {offer.slot} does not match the offered digest",
                )
            return await self._thread.run(held.read)
        finally:
            self._drop_download()

    async def _chunk(self, voter: int, offer: SnapshotOffer, offset: int) -> bytes:
        answer = await self.ask(voter, SnapshotRequest(offer.slot, offset))
        match answer:
            case SnapshotChunk(slot=offer.slot, offset=at, data=data) if at == offset and data:
                if offset + len(data) <= offer.size_bytes:
                    return data
                reason = "it sent more bytes than the snapshot has"
            case SnapshotChunk():
                reason = "it sent the wrong part of the snapshot"
            case AskOther():
                raise CatchupError(voter, answer.reason)
            case _:
                reason = f"its answer ({type(answer).__name__}) does not fit the request"
        await self.hang_up()
        raise CatchupError(voter, reason)

    def _ask_mark(self, voter: int, _mark: int) -> None:
        request = asyncio.get_running_loop().create_task(self._learn_mark(voter))
        self._mark_requests.add(request)
        request.add_done_callback(self._mark_requests.discard)

    async def _learn_mark(self, voter: int) -> None:
        """Ask ``voter`` for its address mark (a hash of the voters' addresses, which distinguishes
        a cluster from a copy), at the address in the log or in the cluster file. Log a warning if a
        copy of the voter's disk then still sends under another mark."""
        await asyncio.sleep(random.uniform(0, MARK_SPREAD_S))  # noqa: S311 - spreads questions
        connection = CatchupConnection(
            self._cluster, self._credentials, self._counters, {}, self._revoked, self._voters
        )
        reason = ""
        try:
            answer = await connection.ask(voter, CatchupRequest(self._name, _BEYOND))
            if isinstance(answer, CatchupEntries):
                self._trust.given(voter, answer.tip)
            else:
                reason = (
                    answer.reason
                    if isinstance(answer, AskOther)
                    else "it sent an unexpected response"
                )
        except CatchupError as error:
            reason = error.reason
        finally:
            await connection.hang_up()
        self._unconfirmed[voter] = self._unconfirmed[voter] + 1 if reason else 0
        if not self._trust.has_twin(voter) or 0 < self._unconfirmed[voter] < UNCONFIRMED_MAX:
            return
        if not reason:
            self._counters[COPY_FOUND] += 1
        why = _why_ignored(self._cluster, voter, self._voters().archives(voter), reason)
        LOG.warning("listener.copy.ignored", extra={"trex_fields": {"voter": voter, "why": why}})

    def _drop_download(self) -> None:
        held, self._download = self._download, None
        if held is not None:
            held.file.close()
