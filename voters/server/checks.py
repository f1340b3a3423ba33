"""The checks that a voter runs once a second: whether it still has the right to vote, whether its
credentials or the revoked certificates have changed, and how much disk space is free.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Sequence
from typing import Final, Protocol

from trex_paxos.core.access import REVOKED_KEY, revoked_in, revoked_text, voter_name
from trex_paxos.core.addresses import with_port
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.eras import ERA_SLOTS, is_dormant, was_removed
from trex_paxos.core.machine import Machine
from trex_paxos.core.metadata.commands import ConfigEntry
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.paxos.state import Config, DiskRoom, State, voters_now
from trex_paxos.core.wire.messages import Answer, Genesis, Refusal, RefusalReason, RevokeRequest
from trex_paxos.runtime.identity.certificate_expiry import Expiry
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.voters.logs import LOG, log
from trex_paxos.voters.net.address_book import AddressBook
from trex_paxos.voters.net.clients import ClientConnection, ClientServer
from trex_paxos.voters.server.admin.revocations import RevocationFile

TOO_EARLY_MAX: Final = 3
"""If this many clients in a row have a certificate that is not valid yet, the voter assumes that
the local clock is wrong.
"""
CHANGES_MAX: Final = 64
"""Maximum number of changes of the revoked certificates that wait for the disk."""


class SeatCheck:
    """Detects that this voter has no seat (no right to vote with its present disk), and so copies
    the log but does not vote."""

    def __init__(
        self, config: Config, state: State, seats: AddressBook, clients: ClientServer
    ) -> None:
        self._config = config
        self._seats = seats
        self._clients = clients
        self._warned = False
        first = state.genesis or Genesis((), ())
        self._had_seat = (config.voter, config.incarnation) in zip(
            first.voters, first.incarnations, strict=True
        )

    def run(self, state: State) -> None:
        """Log once that the voter has no seat (no right to vote), and what to do. A voter that is
        far behind logs nothing, because the missing slots may grant a seat.
        """
        chase = state.chase
        if self._seats.mine:
            self._warned, self._had_seat = False, state.eras is not None
        elif not self._warned and (chase is None or chase.goal - state.fixed <= ERA_SLOTS):
            self._warned = True
            if self._had_seat:  # make the clients look up the current voters
                for connection in list(self._clients.connections):
                    connection.dismiss("no_seat")
            why = self._advice(state)
            log(logging.WARNING, "voter.seat.none", voter=self._config.voter, why=why)

    def _advice(self, state: State) -> str:
        me, seat = self._config.voter, self._seats.me
        add = f"trex voters add {with_port(seat.host, seat.client_port)}"
        id_is_taken = me in voters_now(self._config, state)
        if is_dormant(state.eras):
            return f"Voter {me} has copied a dormant recovery. `trex voters add` puts that to use"
        if state.eras and self._had_seat and not (id_is_taken or was_removed(me, state.eras)):
            return f"Voter {me} follows a recovery, and does not vote yet. Next: {add}"
        if self._had_seat and id_is_taken:
            return f"Another disk now votes as voter {me}. Stop this process"
        if self._had_seat:
            return f"Voter {me} was removed and does not vote. Stop it, or add it back: {add}"
        command = f"trex voters replace {me}" if id_is_taken else add
        return f"Voter {me} copies the log and does not vote yet. Next: {command}"


class CredentialCheck:
    """Reloads the voter's credentials, and detects when they keep new clients from connecting."""

    def __init__(self, voter: int, credentials: Credentials, clients: ClientServer) -> None:
        self._voter = voter
        self._credentials = credentials
        self._clients = clients
        self._expiry = Expiry(LOG, {"voter": voter}, part="voter")

    def reload(self) -> None:
        """Read the credential files again if they have changed. Unusable files are logged, and the
        old credentials stay in use."""
        self._credentials.reload(LOG, "voter", voter=self._voter)

    def why_unreachable(self) -> str:
        """Why new clients cannot connect to this voter; "" if they can."""
        why = self._expiry.look(self._credentials)
        if not why and self._clients.too_early >= TOO_EARLY_MAX:
            why = (
                "the certificates of new clients are not valid yet according to this machine's "
                "clock, which may be behind"
            )
        return why


class ChecksCertificates(Protocol):
    """A part of the voter that authenticates other nodes by their certificates."""

    def revoke(self, serials: frozenset[str]) -> None:
        """Reject the certificates with these serial numbers from now on."""


class RevocationCheck:
    """Passes the list of revoked certificates to ``parts`` after each change. The list is a key of
    the metadata, or else, with a ``Machine`` of the user's, in ``file``.
    """

    def __init__(
        self,
        voter: int,
        credentials: Credentials,
        parts: Sequence[ChecksCertificates],
        file: RevocationFile | None = None,
    ) -> None:
        self._voter = voter
        self._credentials = credentials
        self._parts = parts
        self._file = file
        self._entry: ConfigEntry | None = None
        self._serials: frozenset[str] = frozenset()
        self._changes: deque[tuple[ClientConnection, RevokeRequest]] = deque()
        self._due = asyncio.Event()

    @property
    def is_revoked(self) -> bool:
        """True if the voter's own certificate is revoked."""
        return self._credentials.holder.serial in self._serials

    def run(self, machine: Machine) -> None:
        """Read the list of revoked certificates, and enforce any change. The list comes from the
        metadata in ``machine`` or, for a user's own machine, from this voter's file and the other
        voters.
        """
        if self._file is not None:
            self._due.set()
            self._enforce(self._file.serials)
        elif isinstance(machine, MetadataMachine):
            self._read(machine.state.config.get(REVOKED_KEY))

    def take(self, client: ClientConnection, request: RevokeRequest) -> None:
        """Revoke the certificates in ``request``, and answer with the whole list once that is on
        the disk. Refuses if the serials are invalid, too many or cannot be stored, or if the
        cluster keeps the list in the metadata.
        """
        if self._file is None:
            why = f"this cluster keeps its revoked certificates in the key {REVOKED_KEY}"
        elif not request.serials and not request.expired:
            why = ""  # only a question, which needs no disk
        elif len(self._changes) >= CHANGES_MAX:
            why = "its disk has not yet stored the earlier changes. Check that disk, and try again"
        else:
            self._changes.append((client, request))
            self._due.set()
            return
        client.reply(self._answer(request, why))

    async def keep_file(self) -> None:
        """Store the changes of admins and the serials of the other voters, until cancelled."""
        while (file := self._file) is not None:
            await self._due.wait()
            self._due.clear()
            await file.follow_peers()
            self._enforce(file.serials)
            while self._changes:
                client, request = self._changes.popleft()
                why = await file.change(set(request.serials), set(request.expired))
                self._enforce(file.serials)  # before the answer
                client.reply(self._answer(request, why))
                client.flush()

    def _answer(self, request: RevokeRequest, why_refused: str) -> Answer | Refusal:
        if why_refused:
            return Refusal(request.id, RefusalReason.MALFORMED, 0, why_refused)
        return Answer(request.id, 0, revoked_text(self._serials).encode())

    def _read(self, entry: ConfigEntry | None) -> None:
        if entry == self._entry:
            return
        self._entry = entry
        try:
            self._enforce(revoked_in(entry))
        except ConfigError as error:  # the previous list stays in force
            log(logging.ERROR, "voter.revocation.unreadable", voter=self._voter, why=str(error))

    def _enforce(self, serials: frozenset[str]) -> None:
        if serials == self._serials:
            return
        self._serials = serials
        for part in self._parts:
            part.revoke(serials)
        log(logging.INFO, "voter.revocation.read", voter=self._voter, certificates=len(serials))
        if self.is_revoked:
            why = (
                "The certificate of this voter was revoked, so the others ignore it. Issue a new "
                f"one with `trex cert renew {voter_name(self._voter)}` and copy its folder here"
            )
            log(logging.ERROR, "voter.certificate.revoked", voter=self._voter, why=why)


class DiskCheck:
    """Detects when the free space on the journal's disk crosses ``free_bytes_min``."""

    def __init__(self, voter: int, free_bytes_min: int) -> None:
        self._voter = voter
        self._free_bytes_min = free_bytes_min

    def run(self, state: State, free_bytes: int) -> DiskRoom | None:
        """If the disk has become full, or is no longer full, log that and return the event for the
        algorithm. Otherwise return None.
        """
        has_room = free_bytes >= self._free_bytes_min
        if has_room == state.has_room:
            return None
        log(
            logging.INFO if has_room else logging.ERROR,
            "voter.disk.has_room" if has_room else "voter.disk.full",
            voter=self._voter,
            free_bytes=free_bytes,
            free_bytes_min=self._free_bytes_min,
        )
        return DiskRoom(has_room)
