"""Catch-up for a voter that fell behind, from another voter's archive.

One request is in flight at a time. ``paxos`` chooses the voter and the first slot
(:meth:`VoterCatchup.ask`). The result is an event (``Learn``, or ``CatchupFailed`` if there is no
usable answer) or a verified snapshot that is durable on disk. An interrupted download resumes at
the next voter, if that one offers the same bytes.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from trex_paxos.core.access import why_not_voter
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.paxos.state import CatchupFailed, Event, Learn
from trex_paxos.core.snapshot import Snapshot, SnapshotError
from trex_paxos.core.wire.frames import (
    Channel,
    FrameBuffer,
    FrameError,
    Identity,
    decode_catchup,
    encode_body,
    frame,
)
from trex_paxos.core.wire.messages import (
    AskOther,
    CatchupEntries,
    CatchupMessage,
    CatchupRequest,
    Seat,
    SnapshotChunk,
    SnapshotOffer,
    SnapshotRequest,
)
from trex_paxos.runtime.credentials import Credentials, other_end, tls_trouble
from trex_paxos.runtime.net.sockets import resolved
from trex_paxos.voters.logs import log
from trex_paxos.voters.net.address_book import AddressBook
from trex_paxos.voters.storage.snapshots import Download, Snapshots

ANSWER_S_MAX: Final = 5.0
"""Seconds to wait for an archive's answer."""
CONNECT_S_MAX: Final = 2.0
WARN_AGAIN_S: Final = 30.0
RECEIVE_BYTES: Final = 1 << 18


class _Archive:
    """A connection to the archive of one voter, which showed the certificate ``serial``."""

    def __init__(
        self,
        voter: int,
        serial: str,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        me: Identity,
    ) -> None:
        self.voter = voter
        self.serial = serial
        self._left = False
        self._reader = reader
        self._writer = writer
        self._me = me
        self._buffer = FrameBuffer(me.cluster_id, Channel.CATCHUP)

    async def ask(self, request: CatchupRequest | SnapshotRequest) -> CatchupMessage:
        """One request, one answer. Raises ``OSError``, ``TimeoutError`` or :class:`FrameError`."""
        async with asyncio.timeout(ANSWER_S_MAX):
            self._writer.write(frame(self._me, Channel.CATCHUP, encode_body(request)))
            await self._writer.drain()
            while True:
                data = await self._reader.read(RECEIVE_BYTES)
                if not data or self._left:  # what had come before we left is not taken either
                    raise ConnectionResetError("its archive closed the connection")
                for answer in self._buffer.feed(data):
                    return decode_catchup(answer.body)

    def close(self) -> None:
        self._left = True
        self._writer.transport.abort()  # nothing is left to say
        self._writer.close()


class VoterCatchup:
    """Runs the catch-up requests of ``paxos``, and passes the results to ``learn`` and
    ``install``."""

    def __init__(
        self,
        seats: AddressBook,
        identity: Identity,
        credentials: Credentials,
        snapshots: Snapshots,
        learn: Callable[[Event], None],
        install: Callable[[Snapshot], None],
    ) -> None:
        self._seats = seats
        self._identity = identity
        self._credentials = credentials
        self._snapshots = snapshots
        self._learn = learn
        self._install = install
        self._wanted: tuple[int, int] | None = None
        self._asked = asyncio.Event()
        self._archive: _Archive | None = None
        self._download: Download | None = None
        self._warned: dict[int, tuple[str, float]] = {}
        self.revoked: frozenset[str] = frozenset()
        """Serials of revoked certificates."""

    def ask(self, voter: int, first: int) -> None:
        """Request entries from slot ``first`` of ``voter``, after the current request has
        finished."""
        self._wanted = (voter, first)
        self._asked.set()

    def revoke(self, serials: frozenset[str]) -> None:
        """Reject everything from holders of these certificates from now on. The certificate is the
        only reason to trust an archive."""
        self.revoked = serials
        if self._archive is not None and self._archive.serial in serials:
            self._hang_up()

    async def run(self) -> None:
        """Process requests until cancelled."""
        try:
            while True:
                await self._asked.wait()
                self._asked.clear()
                wanted, self._wanted = self._wanted, None
                if wanted is not None:
                    await self._request(*wanted)
        finally:
            self._hang_up()
            if self._download is not None:
                self._download.abort()

    def _hang_up(self) -> None:
        if self._archive is not None:
            self._archive.close()
            self._archive = None

    async def _request(self, voter: int, first: int) -> None:
        try:
            archive = await self._connect(voter)
            answer = await archive.ask(CatchupRequest(f"voter {self._identity.sender}", first))
            match answer:
                case CatchupEntries():
                    self._learn(
                        Learn(
                            voter,
                            answer.first,
                            answer.chain_before,
                            answer.values,
                            answer.tip.slot,
                        )
                    )
                case SnapshotOffer():
                    snapshot = await self._fetch(archive, answer)
                    self._install(snapshot)
                case AskOther(reason=reason):
                    raise SnapshotError(f"its archive cannot help: {reason}")
                case _:
                    raise FrameError("body")
        except (OSError, TimeoutError, FrameError, SnapshotError, ConfigError) as error:
            self._hang_up()
            self._warn(voter, first, tls_trouble(error) or str(error) or type(error).__name__)
            self._learn(CatchupFailed(voter))

    def _warn(self, voter: int, first: int, why: str) -> None:
        """Log a failure; the same one at most once in WARN_AGAIN_S seconds."""
        now_s = asyncio.get_running_loop().time()
        logged_why, logged_s = self._warned.get(voter, ("", 0.0))
        if why != logged_why or now_s - logged_s >= WARN_AGAIN_S:
            self._warned[voter] = (why, now_s)
            log(logging.WARNING, "voter.catchup.failed", peer=voter, first=first, why=why)

    async def _connect(self, voter: int) -> _Archive:
        if self._archive is not None and self._archive.voter == voter:
            return self._archive
        self._hang_up()
        *others, last = self._seats.where(voter) or (Seat(voter, 0),)
        for seat in others:
            with suppress(OSError, TimeoutError, ConfigError):
                self._archive = await self._connect_at(voter, seat)
                return self._archive
        self._archive = await self._connect_at(voter, last)
        return self._archive

    async def _connect_at(self, voter: int, seat: Seat) -> _Archive:
        if not seat.host:
            raise ConfigError("its address is not known")
        async with asyncio.timeout(CONNECT_S_MAX):
            reader, writer = await asyncio.open_connection(
                await resolved(seat.host), seat.archive_port, ssl=self._credentials.client
            )
        try:
            session = writer.get_extra_info("ssl_object")
            holder = other_end(session, self._identity.cluster_id)
            why = why_not_voter(holder.grant, voter)
            if holder.serial in self.revoked:
                why = f"the certificate of {holder.grant.name!r} was revoked"
            if why:
                raise ConfigError(why)
        except ConfigError:
            writer.transport.abort()
            raise
        return _Archive(voter, holder.serial, reader, writer, self._identity)

    async def _fetch(self, archive: _Archive, offer: SnapshotOffer) -> Snapshot:
        """Download the offered snapshot, resuming an earlier download of it."""
        download = self._download
        if download is None or download.offer != offer:
            if download is not None:
                download.abort()
            log(
                logging.INFO,
                "voter.snapshot.offered",
                peer=archive.voter,
                slot=offer.slot,
                size_bytes=offer.size_bytes,
            )
            download = self._download = self._snapshots.download(offer)
        while download.offset < offer.size_bytes:
            chunk = await archive.ask(SnapshotRequest(offer.slot, download.offset))
            if not isinstance(chunk, SnapshotChunk):
                raise SnapshotError("its archive no longer has the snapshot")
            if (chunk.slot, chunk.offset) != (offer.slot, download.offset) or not chunk.data:
                raise SnapshotError("its archive sent a wrong part of the snapshot")
            try:
                await asyncio.to_thread(download.add, chunk.data)
            except SnapshotError:
                self._download = None
                raise
        self._download = None
        return await asyncio.to_thread(download.finish)
