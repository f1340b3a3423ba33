"""Clients' TCP connections, and the requests that wait for the voter's next turn.

Requests are decoded into two inboxes: commands to be proposed, and all others. While an inbox is
full, no more is read from the connections that fill it; nothing is refused. Certificates take turns
in each inbox, so a client with many requests delays only itself. Each request is checked against
the client's certificate (``access``). The replies of one turn leave in at most two writes for each
connection.
"""

from __future__ import annotations

import asyncio
import ssl
import time
from collections import deque
from collections.abc import Callable, Iterator
from itertools import chain
from typing import Any, Final, Generic, TypeVar

from trex_paxos.core.access import Holder, Names, why_denied
from trex_paxos.core.cluster import VoterEntry
from trex_paxos.core.wire.frames import Channel, Frame, FrameError, Framer, Identity, decode_request
from trex_paxos.core.wire.messages import (
    COMMAND_BYTES_MAX,
    VALUE_BYTES_MAX,
    ClientReply,
    ClientRequest,
    Query,
    Refusal,
    RefusalReason,
    Renew,
    Submit,
)
from trex_paxos.runtime.credentials import Credentials
from trex_paxos.voters.net.frame_server import Count, FrameConnection, FrameServer
from trex_paxos.voters.net.write_batching import WriteBatcher

CONNECTIONS_MAX: Final = 2048
"""Most client connections of one voter."""
REQUEST_BODY_BYTES_MAX: Final = 2 * VALUE_BYTES_MAX
"""A larger request closes its connection; one above COMMAND_BYTES_MAX is refused in words."""
INBOX_REQUESTS_MAX: Final = 8192
"""With more requests of one certificate waiting in an inbox, no more is read from the connections
that bring them."""
INBOX_BYTES_MAX: Final = 16 << 20
"""The same in bytes of what those of all certificates carry."""
INBOX_REQUESTS_BUSY: Final = 8 * INBOX_REQUESTS_MAX
"""Above this many waiting requests of one certificate further ones are refused as busy. (Reading
stops far below; what arrives in between was already in the buffers of many connections.)"""
INBOX_REQUESTS_ALL: Final = 4 * INBOX_REQUESTS_BUSY
"""The same, of all certificates."""
WRITE_BYTES_MAX: Final = 8 << 20
"""A connection with more bytes of replies unread is dropped."""
FLUSH_CLIENTS: Final = 16
"""When so many connections have replies, these leave before the end of the turn: their clients go
on while the rest of a large batch is applied."""
TIMER_S_MIN: Final = 0.001
"""uvloop runs a shorter timer at once."""


def bytes_of(request: ClientRequest) -> int:
    """How many bytes, about, wait with a request; beside those that any request takes."""
    if type(request) is Submit:
        return len(request.command)
    match request:
        case Query(query=query):
            return len(query)
        case Renew(leases=leases):
            return 8 * len(leases)
        case _:
            return 0


NOT_YET_VALID: Final = 9
"""OpenSSL's X509_V_ERR_CERT_NOT_YET_VALID: of a certificate that the cluster's authority signed."""

R = TypeVar("R", bound=ClientRequest)


class Inbox(Generic[R]):
    """Requests that wait: of each certificate in the order they came, one of each in turn."""

    def __init__(self) -> None:
        self._queues: dict[str, deque[tuple[ClientConnection, R]]] = {}
        """By serial; whose turn is next comes first."""
        self._count = 0
        self.bytes = 0
        """What those that wait carry, about."""

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[tuple[ClientConnection, R]]:
        return chain.from_iterable(self._queues.values())

    @property
    def holders(self) -> int:
        """How many certificates have requests here."""
        return len(self._queues)

    def waiting(self, client: ClientConnection) -> int:
        """How many wait under the certificate of ``client``."""
        return len(self._queues.get(client.holder.serial, ()))

    def add(self, client: ClientConnection, request: R, size_bytes: int) -> bool:
        """Have a request wait, which has that :func:`bytes_of`; False if too many wait. A client
        that fills the inbox is held."""
        serial = client.holder.serial
        queue = self._queues.get(serial) or deque()
        waiting = len(queue)
        has_room = waiting < INBOX_REQUESTS_BUSY and self._count < INBOX_REQUESTS_ALL
        if has_room:
            queue.append((client, request))
            self._queues[serial] = queue
            self._count += 1
            self.bytes += size_bytes
        if waiting >= INBOX_REQUESTS_MAX or self.bytes >= INBOX_BYTES_MAX:
            client.hold(self)
        return has_room

    def first(self) -> R:
        """What :meth:`take` gives next. Requires that there is something."""
        return next(iter(self._queues.values()))[0][1]

    def take(self) -> tuple[ClientConnection, R]:
        """The next request. Requires that there is one."""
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
        """All that wait."""
        taken: list[tuple[ClientConnection, R]] = []
        for queue in self._queues.values():
            taken += queue
        self._queues.clear()
        self._count = self.bytes = 0
        return taken

    def roomy(self, client: ClientConnection) -> bool:
        """Whether a client that was held is to be read again."""
        few = self.waiting(client) < INBOX_REQUESTS_MAX // 2
        return few and self.bytes < INBOX_BYTES_MAX // 2


class ClientConnection(FrameConnection):
    """One client's connection."""

    server: ClientServer

    def __init__(self, server: ClientServer) -> None:
        super().__init__(server)
        self._replies: list[bytes] = []
        self.is_dirty = False
        self.held_by: Inbox[Any] | None = None
        """The inbox that was full when this client was held; None: it is read."""

    def on_frames(self, frames: list[Frame]) -> None:
        """Take a request from each."""
        requests = []
        try:
            for frame in frames:
                if frame.parts != 1:
                    raise FrameError("part")
                requests.append(decode_request(frame.body))
        except FrameError as error:
            if error.reason == "body":
                why = "this voter does not know such a request"
                self.reply(Refusal(0, RefusalReason.MALFORMED, 0, why))
                self.flush()
            raise
        self.server.take_in(self, requests)

    def connection_lost(self, exc: Exception | None) -> None:
        """Forget the connection, and what it waits for."""
        super().connection_lost(exc)
        self.server.gathering.gone(self)
        self.server.on_gone(self)

    def reply(self, message: ClientReply) -> None:
        """Queue a reply; it leaves at the gateway's next flush, at the latest."""
        if not self.open:
            return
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

    def flush(self) -> None:
        """Write what was queued."""
        if not self._replies:
            return
        data = self._replies[0] if len(self._replies) == 1 else b"".join(self._replies)
        self._replies.clear()
        self.write(data)

    def turn_away(self, request_id: int) -> None:
        """Say that the certificate was revoked, and hang up."""
        holder = self.holder
        why = f"the certificate {holder.serial} of {holder.grant.name!r} was revoked"
        self.reply(Refusal(request_id, RefusalReason.UNAUTHORIZED, 0, why))
        self.flush()
        self.dismiss("revoked")

    def hold(self, inbox: Inbox[Any]) -> None:
        """Read no more from this client until ``inbox`` has room."""
        if self.held_by is None and self.open:
            self.held_by = inbox
            self.transport.pause_reading()
            self.server.held.append(self)

    def release(self) -> None:
        """Read again."""
        self.held_by = None
        if self.open:
            self.transport.resume_reading()


class ClientServer(FrameServer):
    """The server of clients' connections. ``on_input`` is called when a request came."""

    def __init__(
        self,
        identity: Identity,
        entry: VoterEntry,
        credentials: Credentials,
        names: Names,
        count: Count,
        on_input: Callable[[], None],
    ) -> None:
        self.too_early = 0
        """How many clients in a row could not connect because their certificate is not valid yet by
        this machine's clock."""
        super().__init__(
            "client",
            identity.cluster_id,
            Channel.CLIENT,
            credentials.server,
            count,
            connections_max=CONNECTIONS_MAX,
            body_bytes_max=REQUEST_BODY_BYTES_MAX,
            write_bytes_max=WRITE_BYTES_MAX,
        )
        self.framer = Framer(identity, Channel.CLIENT)
        self.submits: Inbox[Submit] = Inbox()
        """Commands to be proposed."""
        self.others: Inbox[ClientRequest] = Inbox()
        """All other requests; the server takes them from here."""
        self.gathering: Final = WriteBatcher()
        self._gather_timer: asyncio.TimerHandle | None = None
        self.dirty: list[ClientConnection] = []
        """Who got a reply since the last flush."""
        self.reply_bytes = 0
        """Of all replies since the last flush."""
        self.held: list[ClientConnection] = []
        self._entry = entry
        self._names = names
        self._on_input = on_input
        self.on_alone = on_input
        """Called instead of ``on_input`` for commands of the only client that writes."""
        self.on_gone: Callable[[ClientConnection], None] = lambda _client: None
        """Called with each client whose connection has ended."""
        self._revoked_before: frozenset[str] = frozenset()

    @classmethod
    async def open(
        cls,
        identity: Identity,
        entry: VoterEntry,
        credentials: Credentials,
        names: Names,
        count: Count,
        on_input: Callable[[], None],
    ) -> ClientServer:
        """Bind and listen; ``names`` says of a command what it would change. Raises
        ``StartError`` naming the port and its key."""
        self = cls(identity, entry, credentials, names, count, on_input)
        key = f"voters: client_port of voter {entry.id}"
        await self.listen(entry.bind_host, entry.client_port, key)
        return self

    def connection(self) -> FrameConnection:
        """A new client."""
        return ClientConnection(self)

    def refused(self, error: ssl.SSLError) -> None:
        """Count clients that come too early."""
        if isinstance(error, ssl.SSLCertVerificationError) and error.verify_code == NOT_YET_VALID:
            self.too_early += 1

    def admit(self, connection: FrameConnection) -> None:
        """Register a client that connected."""
        self.too_early = 0
        super().admit(connection)

    def why_denied(self, holder: Holder) -> str:  # noqa: ARG002 - the answer to a request says why
        """Every holder of a certificate may connect. A revoked one gets an answer that says so."""
        return ""

    def sweep(self) -> None:
        """Close connections that are overdue, and those of certificates that were revoked before
        the last sweep: their clients had time to send a request and to get the reason."""
        for connection in list(self.connections):
            if (
                isinstance(connection, ClientConnection)
                and connection.holder.serial in self._revoked_before
            ):
                connection.turn_away(0)
        self._revoked_before = self.revoked
        super().sweep()

    def take_in(self, client: ClientConnection, requests: list[ClientRequest]) -> None:
        """Queue the requests of one read. Those that can never be proposed are answered here."""
        if client.holder.serial in self.revoked:
            client.turn_away(requests[0].id)
            return
        grant, commands = client.holder.grant, 0
        for request in requests:
            if why := why_denied(grant, request, self._names):
                self.count("client.unauthorized")
                client.reply(Refusal(request.id, RefusalReason.UNAUTHORIZED, 0, why))
                continue
            client.known = True
            if type(request) is not Submit:
                is_queued = self.others.add(client, request, bytes_of(request))
            elif (size := len(request.command)) <= COMMAND_BYTES_MAX:
                is_queued = self.submits.add(client, request, size)
                commands += is_queued
            else:
                self.count("client.too_large")
                detail = f"the command has {size} bytes; the limit is {COMMAND_BYTES_MAX}"
                client.reply(Refusal(request.id, RefusalReason.TOO_LARGE, 0, detail))
                continue
            if not is_queued:
                self.count("client.busy")
                detail = "too many requests are waiting"
                client.reply(Refusal(request.id, RefusalReason.BUSY, 0, detail))
        if commands:
            self.gathering.came(client, time.monotonic())
        if commands == len(requests) and self.gathering.is_alone(client):
            self.on_alone()
        elif commands < len(requests) or not self._gathers():
            self._on_input()

    def _gathers(self) -> bool:
        """Whether the commands that came wait for more. If so, a turn follows when that is over."""
        wait_s = self.gathering.wait_s(time.monotonic())
        if wait_s and self._gather_timer is None:
            self._gather_timer = self.loop.call_later(max(wait_s, TIMER_S_MIN), self._gathered)
        return wait_s > 0

    def _gathered(self) -> None:
        self._gather_timer = None
        self._on_input()

    def _taken(self) -> None:
        self.gathering.taken(some_left=bool(self.submits))
        if self._gather_timer is not None:
            self._gather_timer.cancel()
            self._gather_timer = None

    def take_submits(self, slots_max: int, bytes_max: int) -> list[tuple[ClientConnection, Submit]]:
        """The next waiting commands, as many as fit both bounds; none while more are gathered."""
        if self._gathers():
            return []
        taken: list[tuple[ClientConnection, Submit]] = []
        submits = self.submits
        if len(submits) <= slots_max and submits.bytes <= bytes_max and submits.holders == 1:
            return self.take_all_submits()
        while submits and len(taken) < slots_max:
            bytes_max -= len(submits.first().command)
            if bytes_max < 0:
                break
            taken.append(submits.take())
        self._taken()
        return taken

    def take_all_submits(self) -> list[tuple[ClientConnection, Submit]]:
        """All waiting commands, to be refused."""
        taken = self.submits.take_all()
        self._taken()
        return taken

    def flush(self, proposed_s: float | None = None) -> None:
        """Write all queued replies, and let held clients speak again once there is room. If they
        answer a commit, ``proposed_s`` is when it began, by the monotonic clock."""
        self.reply_bytes = 0
        if self.dirty:
            dirty, self.dirty = self.dirty, []
            for client in dirty:
                client.is_dirty = False
                client.flush()
            if proposed_s is not None:
                now_s = time.monotonic()
                self.gathering.answered(dirty, now_s, now_s - proposed_s)
        if self.held:
            held, self.held = self.held, []
            for client in held:
                if client.held_by is None or client.held_by.roomy(client):
                    client.release()
                else:
                    self.held.append(client)
