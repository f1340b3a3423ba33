"""Lets a voter that has fallen behind download the missing slots from another voter's archive.

The Paxos algorithm chooses which voter to ask, and from which slot (:meth:`VoterCatchup.ask`). One
request is in flight at a time, and it has one of three results:

- Log entries, which are passed to the algorithm as a ``Learn`` event.
- A snapshot, which has been verified and is durable on disk.
- A ``CatchupFailed`` event, if there is no usable response.

If the download of a snapshot is interrupted, it resumes from the next voter, provided that this
voter offers the same bytes.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, aclosing, nullcontext, suppress
from functools import partial
from typing import Final, TypeVar

from trex_paxos.core.access import Holder, why_not_voter
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.generations import Address
from trex_paxos.core.machine import METADATA
from trex_paxos.core.paxos.state import CatchupFailed, Event, Learn
from trex_paxos.core.snapshot import OtherHistoryError, Snapshot, SnapshotError
from trex_paxos.core.wire.frames import FrameError, Identity, decode_catchup
from trex_paxos.core.wire.messages import (
    AskOther,
    CatchupEntries,
    CatchupMessage,
    CatchupRequest,
    Genesis,
    SnapshotChunk,
    SnapshotOffer,
    SnapshotRequest,
)
from trex_paxos.runtime.identity.credentials import Credentials, tls_trouble
from trex_paxos.runtime.net.catchup_client import CatchupLink
from trex_paxos.voters.logs import log
from trex_paxos.voters.net.address_book import AddressBook
from trex_paxos.voters.storage.machine_file import machine_of_log, machine_of_state
from trex_paxos.voters.storage.snapshots import Download, Snapshots

ANSWER_S_MAX: Final = 5.0
"""Seconds to wait for an archive's answer, or for more of it."""
WARN_AGAIN_S: Final = 30.0
_BEYOND_SLOT: Final = 1 << 60
"""A slot that no cluster reaches."""

_T = TypeVar("_T")


async def _ask(link: CatchupLink, request: CatchupMessage) -> CatchupMessage:
    return decode_catchup((await link.ask(request, ANSWER_S_MAX)).body)


class VoterCatchup:
    """Runs the catch-up requests of ``paxos``, and passes the results to ``learn`` and
    ``install``. ``genesis`` returns the voter's first slot, if it has that. A downloaded snapshot
    is made durable inside the block of ``leaving_for``, which may raise ``OSError``."""

    def __init__(
        self,
        seats: AddressBook,
        identity: Identity,
        credentials: Credentials,
        snapshots: Snapshots,
        learn: Callable[[Event], None],
        install: Callable[[Snapshot], None],
        genesis: Callable[[], Genesis | None] = lambda: None,
        leaving_for: Callable[[Snapshot], AbstractAsyncContextManager[object]] = nullcontext,
    ) -> None:
        self._seats = seats
        self._identity = identity
        self._credentials = credentials
        self._snapshots = snapshots
        self._learn = learn
        self._install = install
        self._genesis = genesis
        self._leaving_for = leaving_for
        self._refused: tuple[bytes, str] | None = None
        """The hash chain of the last snapshot of another history, and why it was refused."""
        self._wanted: tuple[int, int] | None = None
        self._asked = asyncio.Event()
        self._link: CatchupLink | None = None
        self._linked_voter = 0
        self._preferred: dict[int, Address] = {}
        self._download: Download | None = None
        self._warned: dict[int, tuple[str, float]] = {}
        self.revoked: frozenset[str] = frozenset()
        """Serials of revoked certificates."""

    def ask(self, voter: int, first: int) -> None:
        """Ask the archive of ``voter`` for the log from slot ``first`` on, after the current
        request has finished. Returns at once, and replaces any request that has not started yet.
        """
        self._wanted = (voter, first)
        self._asked.set()

    def prefer(self, address: Address) -> None:
        """Send the next request for this voter to ``address``. Otherwise it would go to the first
        address that answers, where the same voter may run with an old disk."""
        self._preferred[address.id] = address

    async def look_at(self, address: Address) -> CatchupEntries | None:
        """The newest slot of the archive at ``address``, without any values; None if that is down
        or shut. This has its own connection, which delays no catch-up, and logs nothing."""
        request = CatchupRequest(f"voter {self._identity.sender}", _BEYOND_SLOT)
        with suppress(OSError, FrameError, ConfigError):
            async with aclosing(await self._open(address.id, [address.archive])) as link:
                answer = await _ask(link, request)
                return answer if isinstance(answer, CatchupEntries) else None
        return None

    def revoke(self, serials: frozenset[str]) -> None:
        """Reject everything from holders of these certificates from now on. The certificate is the
        only reason to trust an archive."""
        self.revoked = serials
        if self._link is not None and self._link.holder.serial in serials:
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
        if self._link is not None:
            self._link.abort()
            self._link = None

    async def _request(self, voter: int, first: int) -> None:
        try:
            link = await self._connect(voter)
            # A user's code may have been edited, so a new disk begins with the newest snapshot.
            state = first == 1 and self._seats.machine.name != METADATA
            name = f"voter {self._identity.sender}"
            answer = await _ask(link, CatchupRequest(name, first, state=state))
            match answer:
                case CatchupEntries():
                    if answer.values:
                        await self._check_machine(answer.machine, machine_of_log, answer.values)
                    self._skip_received(first, first + len(answer.values))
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
                    if answer.machine:
                        self._require_machine(answer.machine)
                    snapshot = await self._fetch(link, answer)
                    await self._check_machine(answer.machine, machine_of_state, snapshot)
                    self._skip_received(first, snapshot.slot + 1)
                    self._install(snapshot)
                case AskOther(reason=reason):
                    raise SnapshotError(f"its archive cannot serve the request: {reason}")
                case _:
                    raise FrameError("body")
        except (OSError, TimeoutError, FrameError, SnapshotError, ConfigError) as error:
            self._hang_up()
            why = tls_trouble(error) or str(error) or type(error).__name__
            may_be_starting = isinstance(error, ConnectionRefusedError) and first == 1
            self._warn(voter, first, why, may_be_starting=may_be_starting)
            self._learn(CatchupFailed(voter))

    def _skip_received(self, first: int, missing: int) -> None:
        """Let a waiting request for the slots from ``first`` on begin at ``missing`` instead.

        During a long download ``paxos`` sees no progress, and asks the next voter for the same
        slots. That voter would send them, or the whole snapshot, once more.
        """
        if self._wanted is not None and self._wanted[1] == first:
            self._wanted = (self._wanted[0], missing)

    async def _check_machine(self, name: str, judge: Callable[[_T], str], data: _T) -> None:
        """Raise ``ConfigError`` unless this voter may copy data of the state machine ``name``. If
        the archive gives no ``name``, ``judge`` infers the name from ``data``, unless this voter
        already knows that it runs the cluster's machine.
        """
        if not name and not self._seats.machine.is_settled:
            name = await asyncio.to_thread(judge, data)
        self._require_machine(name)

    def _require_machine(self, name: str) -> None:
        """Raise ``ConfigError`` unless this voter may copy data of the machine ``name``."""
        if not self._seats.machine.take_data(name, "the data of its cluster"):
            raise ConfigError("its data belongs to another state machine")

    def _warn(self, voter: int, first: int, why: str, *, may_be_starting: bool) -> None:
        """Log that catching up from ``voter``, from slot ``first`` on, has failed. The same failure
        is logged at most once in WARN_AGAIN_S seconds. The first failure is logged as INFO if the
        peer's archive may still be starting.
        """
        now_s = asyncio.get_running_loop().time()
        logged_why, logged_s = self._warned.get(voter, ("", 0.0))
        if why != logged_why or now_s - logged_s >= WARN_AGAIN_S:
            self._warned[voter] = (why, now_s)
            level = logging.INFO if may_be_starting and not logged_why else logging.WARNING
            log(level, "voter.catchup.failed", peer=voter, first=first, why=why)

    async def _connect(self, voter: int) -> CatchupLink:
        preferred = self._preferred.pop(voter, None)
        if preferred or self._link is None or self._linked_voter != voter:
            self._hang_up()
            seats = [preferred] if preferred else self._seats.where(voter)
            self._link = await self._open(voter, [(each.host, each.archive_port) for each in seats])
            self._linked_voter = voter
        return self._link

    async def _open(self, voter: int, places: list[tuple[str, int]]) -> CatchupLink:
        if not places:
            raise ConfigError("its address is not known")
        check = partial(self._why_rejected, voter)
        return await CatchupLink.open(places, self._credentials, self._identity, check)

    def _why_rejected(self, voter: int, holder: Holder) -> str:
        if holder.serial in self.revoked:
            return f"the certificate of {holder.grant.name!r} was revoked"
        return why_not_voter(holder.grant, voter)

    async def _fetch(self, link: CatchupLink, offer: SnapshotOffer) -> Snapshot:
        """Download the offered snapshot, resuming an earlier download of the same snapshot. Returns
        the snapshot once the file is verified and durable. Raises ``SnapshotError`` if the archive
        no longer has the snapshot, or sends other data than offered.
        """
        if self._refused is not None and self._refused[0] == offer.chain:
            raise OtherHistoryError(self._refused[1])  # without another download
        download = self._download
        if download is None or download.offer != offer:
            if download is not None:
                self._download = None
                await asyncio.to_thread(download.abort)
            log(
                logging.INFO,
                "voter.snapshot.offered",
                peer=self._linked_voter,
                slot=offer.slot,
                size_bytes=offer.size_bytes,
            )
            download = self._download = await asyncio.to_thread(self._snapshots.download, offer)
        while download.offset < offer.size_bytes:
            chunk = await _ask(link, SnapshotRequest(offer.slot, download.offset))
            if not isinstance(chunk, SnapshotChunk):
                raise SnapshotError("its archive no longer has the snapshot")
            if (chunk.slot, chunk.offset) != (offer.slot, download.offset) or not chunk.data:
                raise SnapshotError("its archive sent a wrong part of the snapshot")
            try:
                await asyncio.to_thread(download.add, chunk.data)
            except SnapshotError, OSError:
                self._download = None
                raise
        self._download = None
        try:
            snapshot = await asyncio.to_thread(download.verify, self._genesis())
        except OtherHistoryError as error:
            self._refused = offer.chain, str(error)
            raise
        try:
            async with self._leaving_for(snapshot):
                await asyncio.to_thread(download.finish, snapshot)
        except OSError:
            await asyncio.to_thread(download.abort)
            raise
        return snapshot
