"""Serves clients' TCP connections, and queues their requests for the voter's next loop iteration.

Requests are decoded into five queues, called *inboxes*, so that a flood of one kind cannot delay
another: commands to propose; lease renewals; status and admin requests; local reads, which can be
slow; and everything else. While an inbox is full, the voter stops reading from the connections that
are filling it, instead of rejecting their requests. Each inbox serves certificates round-robin, so
a client with many requests delays only itself. Each request is checked against the client's
certificate (``access``). The replies from one iteration are sent in at most two writes per
connection.

A connection that exceeds the limits becomes a *guest*. A guest can only request the status, unless
it belongs to an admin, who can do everything. Its other requests are rejected as busy, with the
reason, until there is capacity. This lets a rejected client retry without another handshake.
"""

from __future__ import annotations

import asyncio
import logging
import resource
import socket
import ssl
import time
from collections import deque
from collections.abc import Callable, Iterator
from itertools import chain
from typing import Any, Final, Generic, NamedTuple, TypeVar

import msgspec

from trex_paxos.client.machines import command_bytes_max, is_command_of_metadata, why_not_for
from trex_paxos.core.access import Holder, Names, nothing_named, why_denied
from trex_paxos.core.access.reading import OutsideLimitError, limited
from trex_paxos.core.access.vouching import is_proven
from trex_paxos.core.cluster import VoterEntry
from trex_paxos.core.machine import METADATA, OWN_MACHINE
from trex_paxos.core.wire.frames import (
    REQUEST_BODY_BYTES_MAX,
    Channel,
    Frame,
    FrameError,
    Framer,
    Identity,
    decode_request,
)
from trex_paxos.core.wire.messages import (
    COMMAND_BYTES_MAX,
    FLEET,
    Answer,
    ClientReply,
    ClientRequest,
    HandOverRequest,
    Kind,
    LevelQuery,
    LevelRequest,
    Query,
    Refusal,
    RefusalReason,
    RelayRequest,
    Renew,
    RevokeRequest,
    SnapshotNow,
    StatusRequest,
    Submit,
    VoterRequest,
)
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.net.acceptor import HandshakeLimits, QueueingAcceptor
from trex_paxos.runtime.net.gate import Gate
from trex_paxos.voters.logs import log
from trex_paxos.voters.net.crowds import Crowds
from trex_paxos.voters.net.frame_server import GREETINGS_BURST, Count, FrameConnection, FrameServer
from trex_paxos.voters.net.machine_check import MachineCheck
from trex_paxos.voters.net.overload import OverloadRecord
from trex_paxos.voters.net.write_batching import WriteBatcher

CONNECTIONS_MAX: Final = 16_384
"""Maximum number of client connections per voter. One certificate may have three quarters."""
GUESTS_MAX: Final = 128
"""Maximum number of connections beyond CONNECTIONS_MAX. The oldest guest is closed for a new guest;
admins are closed last.
"""
WAITING_MAX: Final = 4096
"""The listen backlog, and the number of accepted connections that may wait for their handshake
while all CONNECTIONS_MAX are open."""
OTHER_FILES: Final = 256
"""Files that clients must leave to the journal, the snapshots and the other voters."""
HANDSHAKES_PER_S: Final = 400
"""Maximum handshakes started per second. At this rate, handshakes take about half of the voter's
time.
"""
HANDSHAKES_MAX: Final = 256
"""Maximum number of handshakes in progress; the oldest is closed for a new one. They may all end in
one pass of the loop, which must not take as long as an election timeout."""
INBOX_REQUESTS_MAX: Final = 8192
"""Number of one certificate's requests in an inbox at which reading pauses on the connections that
send more."""
INBOX_BYTES_MAX: Final = 16 << 20
"""Payload bytes in an inbox, of all certificates together, at which reading pauses."""
SMALL_BYTES: Final = 1024
"""A request of at most this size pauses the connection only at twice INBOX_BYTES_MAX. So the large
writes of other clients do not hold up the renewals behind that request.
"""
INBOX_REQUESTS_BUSY: Final = 8 * INBOX_REQUESTS_MAX
"""Number of one certificate's queued requests above which new requests are refused as busy. Reading
pauses far earlier; the rest were already in the buffers of many connections.
"""
INBOX_REQUESTS_ALL: Final = 4 * INBOX_REQUESTS_BUSY
"""Number of queued requests, of all certificates together, above which new requests are refused as
busy.
"""
WRITE_BYTES_MAX: Final = 16 << 20
"""A connection with more bytes of unread replies is closed."""
WRITE_BYTES_BUSY: Final = 8 << 20
"""While a connection has more bytes of unread replies, a read with a large answer is refused as
busy. The refusal arrives behind those replies, so the client asks again when its link is free.
"""
HELD_SIGN_S: Final = 0.2
"""Seconds between two signs of life to a client whose commands are not being read. The client's
status request is not read either, so it would connect again, and send all its commands once more.
"""
SIGN_OF_LIFE: Final = Answer(-1, 0, b"")
"""An answer to no request. Clients of all versions ignore it, but know that the voter runs."""
FLUSH_CLIENTS: Final = 16
"""Once this many connections have replies, they are sent before the turn ends. Their clients can
then continue while the rest of a large batch is applied."""
TIMER_S_MIN: Final = 0.001
"""The shortest timer; uvloop fires a shorter timer immediately."""
_URGENT: Final = frozenset(
    {
        RelayRequest,
        StatusRequest,
        HandOverRequest,
        LevelQuery,
        LevelRequest,
        RevokeRequest,
        SnapshotNow,
        VoterRequest,
    }
)


def connection_limits(files_max: int) -> tuple[int, int]:
    """How many client connections may be open, and how many more may wait for their handshake, in
    a process that may open ``files_max`` files (negative: any number)."""
    if files_max < 0:
        return CONNECTIONS_MAX, WAITING_MAX
    files = max(files_max - OTHER_FILES - GUESTS_MAX, files_max // 2)
    waiting = min(WAITING_MAX, files // 5)
    return min(CONNECTIONS_MAX, files - waiting), waiting


def bytes_of(request: ClientRequest) -> int:
    """The approximate payload size of a request, without the overhead that every request has."""
    if type(request) is Submit:
        return len(request.command)
    match request:
        case Query(query=query):
            return len(query)
        case Renew(leases=leases):
            return 8 * len(leases)
        case RevokeRequest(serials=serials):
            return sum(8 + len(serial) for serial in serials)
        case _:
            return 0


NOT_YET_VALID: Final = 9
"""OpenSSL's X509_V_ERR_CERT_NOT_YET_VALID. Only a certificate signed by the cluster's authority
gets this error."""

R = TypeVar("R", bound=ClientRequest)


class Inbox(Generic[R]):
    """A queue of requests: first in, first out for each certificate, round-robin between
    certificates."""

    def __init__(self, kind: str = "requests") -> None:
        self.kind: Final = kind
        """The kind of requests in this inbox, as in ``Overload.kind``."""
        self._queues: dict[str, deque[tuple[ClientConnection, R]]] = {}
        """Queues by certificate serial, in the order in which they are served."""
        self._count = 0
        self.bytes = 0
        """Approximate payload size of all queued requests."""

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[tuple[ClientConnection, R]]:
        return chain.from_iterable(self._queues.values())

    @property
    def holders(self) -> int:
        """The number of certificates with queued requests."""
        return len(self._queues)

    def waiting(self, client: ClientConnection) -> int:
        """The number of queued requests under the certificate of ``client``."""
        return len(self._queues.get(client.holder.serial, ()))

    def add(self, client: ClientConnection, request: R, size_bytes: int) -> bool:
        """Queue a request whose :func:`bytes_of` is ``size_bytes``. Returns False, without queueing
        the request, if too many are queued. Pauses reading from a client that fills the inbox.
        """
        serial = client.holder.serial
        queue = self._queues.get(serial) or deque()
        waiting = len(queue)
        fits = waiting < INBOX_REQUESTS_BUSY and self._count < INBOX_REQUESTS_ALL
        if fits:
            queue.append((client, request))
            self._queues[serial] = queue
            self._count += 1
            self.bytes += size_bytes
        if waiting >= INBOX_REQUESTS_MAX or self.bytes >= INBOX_BYTES_MAX:
            self._slow_down(client, size_bytes, is_flood=waiting >= INBOX_REQUESTS_MAX)
        return fits

    def _slow_down(self, client: ClientConnection, size_bytes: int, *, is_flood: bool) -> None:
        if not is_flood and size_bytes <= SMALL_BYTES and self.bytes < 2 * INBOX_BYTES_MAX:
            return
        client.hold(self)
        if is_flood or self.holders > 1:  # an import that is the voter's only load is no overload
            client.server.overload.note(self.kind, client.holder.grant.name)

    def first(self) -> R:
        """The request that :meth:`take` returns next. The inbox must not be empty."""
        return next(iter(self._queues.values()))[0][1]

    def take(self) -> tuple[ClientConnection, R]:
        """Remove and return the next request. The inbox must not be empty."""
        queues = self._queues
        serial, queue = next(iter(queues.items()))
        client, request = queue.popleft()
        if not queue:
            del queues[serial]
        elif len(queues) > 1:
            del queues[serial]
            queues[serial] = queue
        self._count -= 1
        self.bytes -= bytes_of(request)
        return client, request

    def take_all(self) -> list[tuple[ClientConnection, R]]:
        """Remove and return all requests."""
        taken: list[tuple[ClientConnection, R]] = []
        for queue in self._queues.values():
            taken += queue
        self._queues.clear()
        self._count = self.bytes = 0
        return taken

    def has_capacity(self, client: ClientConnection) -> bool:
        """True if reading from a paused client may resume."""
        few = self.waiting(client) < INBOX_REQUESTS_MAX // 2
        return few and self.bytes < INBOX_BYTES_MAX // 2


class ClientConnection(FrameConnection):
    """One client's connection."""

    server: ClientServer

    def __init__(self, server: ClientServer, relayed_by: int = 0) -> None:
        super().__init__(server)
        self.relayed_by: Final = relayed_by
        """The voter that carries this connection here; 0 if it is a direct one."""
        self.relayed_to: FrameConnection | None = None
        """The connection to the leader that gets all bytes of this client, if there is one."""
        self._replies: list[bytes] = []
        self.is_dirty = False
        self.compares_machines = False
        """True if the client has declared that it checks the voter's state machine before sending
        commands.
        """
        self.held_by: Inbox[Any] | None = None
        """The full inbox that paused reading from this client; None if reading is not paused."""
        self.released_s = 0.0
        """The loop time at which reading was last resumed."""
        self._sign_due_s = 0.0

    def data_received(self, data: bytes) -> None:
        """Handle the client's requests, or pass its bytes on to the leader."""
        if self.relayed_to is not None:
            self.since = self.server.loop.time()
            self.relayed_to.write(data)
            return
        super().data_received(data)
        if self.relayed_by and self.unfinished:
            # The client's socket shows its progress only as far as the follower.
            self.show_life(self.server.loop.time())

    def pause_writing(self) -> None:
        """Read nothing from the leader while a relayed client is slow."""
        if self.relayed_to is not None:
            self.relayed_to.set_reading(False)

    def resume_writing(self) -> None:
        """Undo :meth:`pause_writing`."""
        if self.relayed_to is not None:
            self.relayed_to.set_reading(True)

    def on_frames(self, frames: list[Frame]) -> None:
        """Decode one request from each frame, and queue them. Raises ``FrameError``, which closes
        the connection, if a frame is not a valid request. None of the requests is queued then.
        """
        requests = []
        try:
            for frame in frames:
                if frame.parts != 1:
                    raise FrameError("part")
                requests.append(decode_request(frame.body))
        except FrameError as error:
            if error.reason == "body":
                why = "this voter does not recognize the request"
                self.reply(Refusal(0, RefusalReason.MALFORMED, 0, why))
                self.flush()
            raise
        self.server.take_in(self, requests)

    def connection_lost(self, exc: Exception | None) -> None:
        """Forget the connection and whatever the client was waiting for."""
        super().connection_lost(exc)
        if self.relayed_to is not None:
            self.relayed_to.hang_up()
        self.server.relayed.discard(self)
        self.server.gate.forget(self.end_with_rights)
        self.server.batcher.gone(self)
        self.server.hooks.on_gone(self)

    def reply(self, message: ClientReply) -> None:
        """Queue a reply, to be sent at the server's next flush at the latest. Does nothing if the
        connection is closed, or belongs to the leader by now.
        """
        if not self.open or self.relayed_to is not None:
            return
        if type(message) is Answer and self._has_no_capacity_for(message):
            self.server.count("client.busy")
            why = "earlier answers are still on their way to this client"
            message = Refusal(message.id, RefusalReason.BUSY, 0, why)
        if not self.is_dirty:
            self.is_dirty = True
            dirty = self.server.dirty
            if len(dirty) % FLUSH_CLIENTS == 0:
                for earlier in dirty[-FLUSH_CLIENTS:]:
                    earlier.flush()
            dirty.append(self)
        reply = self.server.framer.frame(message)
        self._replies.append(reply)
        self.server.reply_bytes += len(reply)

    def _has_no_capacity_for(self, answer: Answer) -> bool:
        is_large = len(answer.body) > SMALL_BYTES
        return is_large and self.transport.get_write_buffer_size() > WRITE_BYTES_BUSY

    def flush(self) -> None:
        """Write the queued replies."""
        if not self._replies:
            return
        data = self._replies[0] if len(self._replies) == 1 else b"".join(self._replies)
        self._replies.clear()
        self.write(data)

    def turn_away(self, request_id: int) -> None:
        """Reply that the certificate was revoked, and close the connection."""
        holder = self.holder
        why = f"the certificate {holder.serial} of {holder.grant.name!r} was revoked"
        self.reply(Refusal(request_id, RefusalReason.UNAUTHORIZED, 0, why))
        self.flush()
        self.dismiss("revoked")

    def end_with_rights(self) -> None:
        """Close the connection, because the rights that a rule gave to it have ended or changed.
        The client connects again, and then gets its new rights or the reason."""
        self.close("rights_ended")

    def hold(self, inbox: Inbox[Any]) -> None:
        """Pause reading from this client until ``inbox`` has free capacity."""
        if self.held_by is None and self.open and not self.transport.is_closing():
            self.held_by = inbox
            self._sign_due_s = self.server.loop.time() + HELD_SIGN_S
            self.transport.pause_reading()
            self.server.held.append(self)

    def show_life(self, now_s: float) -> None:
        """Send SIGN_OF_LIFE, if that is due at the loop time ``now_s``."""
        if now_s >= self._sign_due_s:
            self._sign_due_s = now_s + HELD_SIGN_S
            self.write(self.server.framer.frame(SIGN_OF_LIFE))

    def overdue(self, now: float) -> str | None:
        """As for any connection, but a client cannot finish a frame while reading is paused."""
        return None if self.held_by is not None else super().overdue(now)

    def release(self) -> None:
        """Resume reading."""
        self.held_by = None
        self.released_s = self.progress_s = self.server.loop.time()
        self.set_reading(True)

    def may_have_unread(self, since_s: float) -> bool:
        """True if requests that arrived before the loop time ``since_s`` may still be unread. That
        is so if reading has been paused since then, or if a frame is partly read and still
        arriving.
        """
        was_paused = self.held_by is not None or self.released_s >= since_s
        return was_paused or (self.unfinished > 0 and self.since >= since_s)


def _is_abandoned(client: ClientConnection, submit: Submit) -> bool:
    """True if ``submit`` is not worth its way to the other voters. Its client has given up, or
    sends the command again on a new connection. A small command may be a client's goodbye."""
    return not client.open and len(submit.command) > SMALL_BYTES


class VoterHooks(NamedTuple):
    """What a :class:`ClientServer` tells its voter, and asks of it."""

    on_input: Callable[[], None]
    """Called when there are requests to handle."""
    on_alone: Callable[[], None]
    """Called instead of ``on_input`` for commands of the only writing client."""
    on_gone: Callable[[ClientConnection], None]
    """Called with each client whose connection has ended."""
    voters: Callable[[], tuple[int, ...]]
    """Returns the voters that have a seat now. Their certificates may write."""
    leads: Callable[[], bool]
    """Returns whether this voter leads."""
    read_rules: Callable[[], None]
    """Gives the server's gate the rules of the newest applied slot."""
    divert: Callable[[ClientConnection, ClientRequest], bool | None] | None
    """May keep a request back, to ``enqueue`` the request later. Returns None if the request is
    not kept, and False if too many requests are waiting."""
    followed: Callable[[], int] = int
    """Returns the leader if this voter keeps up with one, and else 0."""
    is_dormant: Callable[[], bool] = bool
    """Returns whether this voter serves only status requests and changes of the voters."""


class ClientServer(FrameServer):
    """The server for the clients of the voter ``entry``. ``names`` returns the names that a command
    would change, for checking a client's rights. ``count`` increments a named counter.
    """

    def __init__(
        self,
        identity: Identity,
        entry: VoterEntry,
        credentials: Credentials,
        names: Names,
        count: Count,
        machine: MachineCheck,
        hooks: VoterHooks,
    ) -> None:
        self.too_early = 0
        """Number of consecutive clients that could not connect because, by this machine's clock,
        their certificate is not valid yet."""
        files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        connections_max, self._waiting_max = connection_limits(files_max)
        # With few files, the rest of a fleet waits in the kernel, where it cannot be counted.
        self.crowds: Final = Crowds(min(FLEET, self._waiting_max), lambda: self.clients >= FLEET)
        self.gate: Final = Gate(credentials)
        super().__init__(
            "client",
            identity.cluster_id,
            Channel.CLIENT,
            self.context_now,
            count,
            connections_max=connections_max,
            body_bytes_max=REQUEST_BODY_BYTES_MAX,
            write_bytes_max=WRITE_BYTES_MAX,
        )
        self.framer = Framer(identity, Channel.CLIENT)
        self.holder_connections_max = connections_max * 3 // 4
        self.guests: Final[dict[FrameConnection, None]] = {}
        """Connections beyond the limits, oldest first."""
        self.relayed: Final[set[ClientConnection]] = set()
        """The connections that other voters carry here."""
        self.overload: Final = OverloadRecord(entry.id)
        self._largest: str | None = None
        """The name of the certificate with the most connections, if found since the last sweep."""
        self.submits: Inbox[Submit] = Inbox("writes")
        """Commands to be proposed."""
        self.renewals: Inbox[ClientRequest] = Inbox()
        """Apart from the statuses (FL9): a client whose renewal is late asks for a status, which
        would make the next renewals later still."""
        self.urgent: Inbox[ClientRequest] = Inbox()
        """Statuses and administration."""
        self.local_reads: Inbox[ClientRequest] = Inbox("reads")
        self.others: Inbox[ClientRequest] = Inbox("reads")
        """Linearizable reads, and all requests that wait for a change."""
        self.inboxes: Final = (self.renewals, self.urgent, self.others, self.local_reads)
        """All inboxes but ``submits``, in the order in which the voter serves them."""
        self.batcher: Final = WriteBatcher()
        self._batch_timer: asyncio.TimerHandle | None = None
        self.dirty: list[ClientConnection] = []
        """Connections that got a reply since the last flush."""
        self.reply_bytes = 0
        """Total size of the replies since the last flush."""
        self.held: list[ClientConnection] = []
        self._entry = entry
        self._credentials = credentials
        self._names = names
        self._queue: QueueingAcceptor | None = None
        self.hooks: Final = hooks
        self.machine: Final = machine
        """The check that the voter runs the cluster's state machine."""
        self._revoked_before: frozenset[str] = frozenset()
        self._last_refusal = ""
        """Why the last certificate was refused, if one was since the last sweep."""

    async def bind(self) -> None:
        """Listen on the client port. If the port cannot be bound, raises ``StartError`` naming the
        port and the port's key in the cluster file.
        """
        key = f"voters: client_port of voter {self._entry.id}"
        await self.listen(self._entry.bind_host, self._entry.client_port, key)

    def connection(self) -> FrameConnection:
        """Create the protocol for a new client."""
        return ClientConnection(self)

    def acceptor(self, sock: socket.socket) -> QueueingAcceptor:
        """Start accepting, with capacity for all clients of a leader that has failed."""
        sock.listen(WAITING_MAX)
        self._queue = QueueingAcceptor(
            sock,
            self.connection,
            self.context,
            HandshakeLimits(
                HANDSHAKES_PER_S, GREETINGS_BURST, min(HANDSHAKES_MAX, self._waiting_max)
            ),
            lambda why: self.count(f"{self.name}.{why}"),
            self.refused,
            self._room_to_wait,
        )
        self._queue.note_waiting = self.crowds.note
        return self._queue

    def _room_to_wait(self) -> int:
        """How many connections may wait for their handshake. They may use the files of connections
        that are not open yet, so a fleet that starts at once fits into the queue."""
        return self._waiting_max + max(0, self.connections_max - len(self.connections))

    @property
    def clients(self) -> int:
        """How many clients are connected, or wait for their handshake."""
        arriving = self._queue.arriving if self._queue else 0
        return len(self.connections) + len(self.guests) + arriving

    def refused(self, error: ssl.SSLError, address: str) -> None:
        """Count clients whose certificate is not valid yet, and note the reason for the log."""
        if isinstance(error, ssl.SSLCertVerificationError) and error.verify_code == NOT_YET_VALID:
            # With rules, the count proves nothing of this clock, and would let a stranger make the
            # leader resign: another authority's clock may be the wrong one.
            self.too_early += not self.gate.rules.authorities
        if isinstance(error, ssl.SSLCertVerificationError):
            self._last_refusal = (
                f"TLS rejected a certificate from {address}: {error.verify_message}"
            )

    def identify(self, session: ssl.SSLObject | None) -> Holder:
        """The holder at the other end of ``session``, also one whom the rules refuse."""
        return self.gate.identify(session)

    def context_now(self) -> ssl.SSLContext:
        """The TLS context for a client that connects now."""
        self.hooks.read_rules()  # an admin may have changed the rules a moment ago
        return self.gate.server()

    def admit(self, connection: FrameConnection) -> None:
        """Register a client that connected."""
        assert isinstance(connection, ClientConnection)
        self.too_early = 0
        if connection.relayed_by:
            self.relayed.add(connection)
        super().admit(connection)
        self.gate.watch(connection.holder, connection.end_with_rights)

    def _turn_away(self, client: ClientConnection, request_id: int) -> None:
        """Reply why the certificate is revoked or admitted by no rule, and close the connection.
        Only the leader's refusal by the rules is final: another voter may lack the newest ones.
        One that keeps up names the leader, and its word counts for a client cut off from there."""
        if not client.holder.refusal:
            client.turn_away(request_id)
            return
        why = self._last_refusal = client.holder.refusal
        reason = RefusalReason.UNAUTHORIZED if self.hooks.leads() else RefusalReason.NO_QUORUM
        client.reply(Refusal(request_id, reason, self.hooks.followed(), why))
        client.flush()
        client.dismiss("denied")

    def overflow(self, connection: FrameConnection, reason: str) -> None:
        """Keep a connection beyond the limits as a guest, which may ask only for a status unless it
        is an admin's. ``reason`` names the limit's counter. A connection with a revoked certificate
        is closed instead. Above GUESTS_MAX guests, the oldest is closed, but admins last.
        """
        if connection.holder.serial in self.revoked:
            connection.close(reason)
            return
        self.count(f"{self.name}.{reason}")
        self.guests[connection] = None
        if len(self.guests) > GUESTS_MAX:
            leaving = min(self.guests, key=lambda guest: guest.holder.grant.role == "admin")
            assert isinstance(leaving, ClientConnection)
            del self.guests[leaving]
            self._refuse_guest(leaving, 0)
            leaving.flush()
            leaving.dismiss("too_many_guests")

    def forget(self, connection: FrameConnection) -> None:
        """Forget a connection, also one that was kept beyond the limits."""
        super().forget(connection)
        self.guests.pop(connection, None)

    def all_connections(self) -> list[FrameConnection]:
        """The open connections, also those that were kept beyond the limits."""
        return [*self.connections, *self.guests]

    def _of_guest(
        self, guest: ClientConnection, requests: list[ClientRequest]
    ) -> list[ClientRequest]:
        """Return the requests that ``guest``, a connection beyond the limits, may make, and refuse
        the others. If there is capacity by now, the guest becomes a regular connection.
        """
        if not self.limit_reached(guest.holder.serial)[1]:
            del self.guests[guest]
            self.register(guest)
            return requests
        if guest.holder.grant.role == "admin":
            return requests
        for request in requests:
            if type(request) is not StatusRequest:
                self._refuse_guest(guest, request.id)
        return [request for request in requests if type(request) is StatusRequest]

    def _refuse_guest(self, guest: ClientConnection, request_id: int) -> None:
        source = guest.holder.grant.name
        if self.limit_reached(guest.holder.serial)[1] == "too_many_of_one_holder":
            limit = f"{self.holder_connections_max:,} for the certificate {source!r}"
        else:
            limit, source = f"{self.connections_max:,}", self._largest_holder() or source
        self.overload.note("connections", source)
        why = f"too many client connections: the limit is {limit}"
        guest.reply(Refusal(request_id, RefusalReason.BUSY, 0, why))

    def _largest_holder(self) -> str | None:
        if self._largest is None and self.by_serial:
            most = max(self.by_serial.values(), key=len)
            self._largest = next(iter(most)).holder.grant.name
        return self._largest

    def why_denied(self, holder: Holder) -> str:  # noqa: ARG002 - the answer to a request says why
        """Return "": every certificate may connect. A client with a revoked certificate gets the
        reason in the reply to a request.
        """
        return ""

    def sweep(self) -> None:
        """Close overdue connections, and those whose certificate was revoked before the previous
        sweep. Their clients have had time to send a request and get the reason."""
        for connection in self.all_connections():
            if (
                isinstance(connection, ClientConnection)
                and connection.holder.serial in self._revoked_before
            ):
                connection.turn_away(0)
        self._revoked_before = self.revoked
        if self._last_refusal:
            why, self._last_refusal = self._last_refusal, ""
            log(logging.WARNING, "voter.client.refused", voter=self._entry.id, why=why)
        super().sweep()
        self._largest = None
        self.overload.sum_up()

    def take_in(self, client: ClientConnection, requests: list[ClientRequest]) -> None:
        """Queue the requests of one read from the client's socket. A request is refused here if the
        client's certificate does not allow the request, if the request is too large or misdirected,
        or if the inbox is full. A client with a revoked certificate is disconnected.
        """
        if client.holder.refusal or client.holder.serial in self.revoked:
            self._turn_away(client, requests[0].id)
            return
        grant, commands, arrived = client.holder.grant, 0, len(requests)
        voters = self.hooks.voters() if grant.role == "voter" else ()
        divert = self.hooks.divert
        may_stray = self.machine.name == OWN_MACHINE and not client.compares_machines
        may_stray |= self.hooks.is_dormant()
        if client in self.guests:
            requests = self._of_guest(client, requests)
        if grant.read_prefixes:
            requests = self._within_limit(client, requests)
        for request in requests:
            if why := why_denied(grant, request, self._names, voters):
                self._deny(client, request, why)
                continue
            client.known = True
            if (may_stray or type(request) is not Submit) and self._is_misdirected(client, request):
                continue
            if type(request) is not Submit:
                is_queued = divert(client, request) if divert else None
                if is_queued is None:
                    is_queued = self._inbox_for(request).add(client, request, bytes_of(request))
            elif (size := len(request.command)) <= COMMAND_BYTES_MAX or size <= self._limit(
                request
            ):
                submit = request if request.caller is None else self._proven(client, request)
                is_queued = divert(client, submit) if divert else None
                if is_queued is None:
                    is_queued = self.submits.add(client, submit, size)
                    commands += is_queued
            else:
                self.count("client.too_large")
                detail = f"the command has {size} bytes; the limit is {self._limit(request)}"
                client.reply(Refusal(request.id, RefusalReason.TOO_LARGE, 0, detail))
                continue
            if not is_queued:
                self._refuse_as_busy(client, request)
        if commands:
            self.batcher.came(client, time.monotonic())
        if commands == arrived and self.batcher.is_alone(client):
            self.hooks.on_alone()
        elif commands < arrived or not self._batch_is_open():
            self.hooks.on_input()

    def unread(self, since_s: float) -> set[ClientConnection]:
        """The clients for which :meth:`ClientConnection.may_have_unread` is true."""
        return {
            client
            for client in self.all_connections()
            if isinstance(client, ClientConnection) and client.may_have_unread(since_s)
        }

    def enqueue(self, client: ClientConnection, request: ClientRequest) -> None:
        """Queue a request that the hook ``divert`` has kept back. If the inbox is full, refuse the
        request as busy.
        """
        if not self._inbox_for(request).add(client, request, bytes_of(request)):
            self._refuse_as_busy(client, request)

    def _inbox_for(self, request: ClientRequest) -> Inbox[Any]:
        if type(request) is Query:
            return self.others if request.linearizable else self.local_reads
        if type(request) is Submit:
            return self.submits
        if type(request) is Renew:
            return self.renewals
        return self.urgent if type(request) in _URGENT else self.others

    def _refuse_as_busy(self, client: ClientConnection, request: ClientRequest) -> None:
        self.count("client.busy")
        client.reply(Refusal(request.id, RefusalReason.BUSY, 0, "too many requests are waiting"))

    def _within_limit(
        self, client: ClientConnection, requests: list[ClientRequest]
    ) -> list[ClientRequest]:
        """Refuse the requests that read outside the prefixes that the client's certificate allows,
        and return the others, cut down to those prefixes. If the role also forbids a request, the
        refusal gives the role as the reason.
        """
        grant, kept = client.holder.grant, []
        for request in requests:
            try:
                kept.append(limited(grant, request, has_rows=self._names is not nothing_named))
            except OutsideLimitError as error:
                self._deny(client, request, why_denied(grant, request, self._names) or str(error))
        return kept

    def _proven(self, client: ClientConnection, submit: Submit) -> Submit:
        """Return ``submit``, without ``caller`` (on whose behalf a listener writes) unless the
        listener proves that name with the stream's key. The command is kept in any case: a listener
        with an old stream key must still be able to write.
        """
        stream, caller = self._credentials.keys.stream, submit.caller
        if caller is not None and is_proven(stream, client.holder.grant, caller):
            return submit
        self.count("caller.dropped")
        return msgspec.structs.replace(submit, caller=None)

    def _deny(self, client: ClientConnection, request: ClientRequest, why: str) -> None:
        self.count("client.unauthorized")
        client.reply(Refusal(request.id, RefusalReason.UNAUTHORIZED, 0, why))

    def _limit(self, submit: Submit) -> int:
        """The most bytes that the command of ``submit`` may have."""
        if submit.kind != Kind.COMMAND:  # the leader checks the feature level only of commands
            return COMMAND_BYTES_MAX
        return command_bytes_max(submit.command, self.machine.name)

    def _is_misdirected(self, client: ClientConnection, request: ClientRequest) -> bool:
        """Refuse a request that must not reach this voter's state machine, and return True if the
        request was refused. An older client of the metadata does not know that the machine is a
        user's.
        """
        if self.hooks.is_dormant() and type(request) not in (StatusRequest, VoterRequest):  # IP10
            client.reply(Refusal(request.id, RefusalReason.NO_QUORUM, 0, "it is dormant"))
            return True
        match request:
            case StatusRequest(compares=True):
                client.compares_machines = True
            case Query(linearizable=False) if not self.machine.may_answer:
                why = "it has not joined its cluster yet"
                client.reply(Refusal(request.id, RefusalReason.NO_QUORUM, 0, why))
                return True
            case Submit(command=command) if not client.compares_machines and (
                is_command_of_metadata(command)
            ):
                why = why_not_for(OWN_MACHINE, METADATA)
                client.reply(Refusal(request.id, RefusalReason.MALFORMED, 0, why))
                return True
        return False

    def _batch_is_open(self) -> bool:
        """True if the queued commands should wait for more. If so, schedule a turn for the end of
        the wait.
        """
        wait_s = self.batcher.wait_s(time.monotonic())
        if wait_s and self._batch_timer is None:
            self._batch_timer = self.loop.call_later(max(wait_s, TIMER_S_MIN), self._close_batch)
        return wait_s > 0

    def _close_batch(self) -> None:
        self._batch_timer = None
        self.hooks.on_input()

    def _taken(self) -> None:
        self.batcher.taken(some_left=bool(self.submits))
        if self._batch_timer is not None:
            self._batch_timer.cancel()
            self._batch_timer = None

    def take_submits(self, slots_max: int, bytes_max: int) -> list[tuple[ClientConnection, Submit]]:
        """Remove and return as many queued commands as fit both limits; none while a batch is still
        being collected. Large commands of closed connections are dropped."""
        if self._batch_is_open():
            return []
        taken: list[tuple[ClientConnection, Submit]] = []
        submits = self.submits
        if len(submits) <= slots_max and submits.bytes <= bytes_max and submits.holders == 1:
            return [each for each in self.take_all_submits() if not _is_abandoned(*each)]
        while submits and len(taken) < slots_max:
            if len(submits.first().command) > bytes_max:
                break
            client, submit = submits.take()
            if not _is_abandoned(client, submit):
                bytes_max -= len(submit.command)
                taken.append((client, submit))
        self._taken()
        return taken

    def take_all_submits(self) -> list[tuple[ClientConnection, Submit]]:
        """Remove and return all queued commands, for example to refuse them."""
        taken = self.submits.take_all()
        self._taken()
        return taken

    def flush(self, proposed_s: float | None = None) -> None:
        """Write all queued replies, and resume paused clients whose inbox has capacity again. If
        the replies answer a commit, ``proposed_s`` is that commit's start time on the monotonic
        clock.
        """
        self.reply_bytes = 0
        if self.dirty:
            dirty, self.dirty = self.dirty, []
            for client in dirty:
                client.is_dirty = False
                client.flush()
            if proposed_s is not None:
                now_s = time.monotonic()
                self.batcher.answered(dirty, now_s, now_s - proposed_s)
        if self.held:
            self._serve_held()

    def _serve_held(self) -> None:
        held, self.held, now_s = self.held, [], self.loop.time()
        for client in held:
            if client.held_by is None or client.held_by.has_capacity(client):
                client.release()
                continue
            self.held.append(client)
            if client.held_by is self.submits:
                client.show_life(now_s)
