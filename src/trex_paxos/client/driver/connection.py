"""A client's connection to one voter, and one-off requests that open their own connection.

``dispatcher`` decides which voter to connect to, and what to do when a connection is lost.
"""

from __future__ import annotations

import asyncio
import math
import mmap
import os
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing
from functools import partial
from typing import Final

import anyio

from trex_paxos.client.driver.arguments import check_request
from trex_paxos.client.driver.own_certificate import look_at
from trex_paxos.core.access import Holder, voter_of, why_not_voter
from trex_paxos.core.addresses import with_port
from trex_paxos.core.cluster import ClusterConfig, ConfigError, VoterEntry
from trex_paxos.core.request_errors import (
    Failed,
    NoQuorum,
    Rejected,
    TooLarge,
    TrexError,
    Unauthorized,
    Unavailable,
)
from trex_paxos.core.wire.frames import (
    Channel,
    FrameBuffer,
    FrameError,
    Framer,
    Identity,
    decode_reply,
)
from trex_paxos.core.wire.messages import (
    QUERY_RAISED,
    Answer,
    ClientReply,
    ClientRequest,
    Outcome,
    Refusal,
    RefusalReason,
    RevokeRequest,
    SnapshotNow,
    Status,
)
from trex_paxos.runtime.aio.forks import keep_socket_from_children
from trex_paxos.runtime.identity.credentials import Credentials, other_end, tls_trouble
from trex_paxos.runtime.net.connecting import connect_to_any, unknown_name
from trex_paxos.runtime.net.keepalive import keep_alive
from trex_paxos.runtime.net.progress import Outflow
from trex_paxos.runtime.net.sender_version import with_version
from trex_paxos.runtime.net.sockets import AddressError

NEVER_S: Final = 86_400.0
"""A wait, in seconds, that is longer than any deadline."""
ROUND_TRIPS: Final = 4
"""A voter gets at least the time of this many round trips to answer a request."""
READ_BYTES: Final = 512 << 10
"""Size of a connection's read buffer. Without this buffer, the event loop allocates 256 KiB for
each read, which glibc may map and unmap each time. The buffer is larger than what TLS takes from
the socket at once: any remainder would be lost when the connection ends.
"""
OnReplies = Callable[[list[ClientReply], float], None]
"""A callback for replies. The second argument is the loop's time at which the replies arrived."""


class _LinkLost(Exception):  # noqa: N818 - named after the event
    """The connection can no longer be used. The message gives the reason."""


class NotTrusted(_LinkLost):
    """TLS has failed, as when the voter rejects this client's certificate."""


class HungUp(NotTrusted):
    """The voter has closed the connection at the sight of a certificate of another authority."""


class Unanswered(Unavailable):
    """A voter was sent a request to store something, which it may still do."""

    ran = None


class _TurnedAway(_LinkLost):
    """The voter refuses every request of this client, because the client's certificate was
    revoked, or no rule admits that certificate.
    """


class VoterFull(_LinkLost):
    """The voter has closed the connection, because it has too many."""


class _Link(asyncio.BufferedProtocol):
    """One connection to one voter: requests out, replies in. Raises only :class:`_LinkLost`.

    The link uses the event loop's own TLS, because a coroutine-based stream on top would cost more
    than everything else here. The link buffers at most the replies of one turn of the loop. A user
    with many requests in flight should call :meth:`deliver_to`, which avoids a task switch for
    replies.
    """

    def __init__(self, cluster_id: bytes, shown: Holder | None = None, why_mute: str = "") -> None:
        """``shown`` is the client's own certificate. ``why_mute`` is the reason to give if the
        voter closes the connection before any reply."""
        self.shown: Final = shown
        self._why_mute = why_mute
        self._loop = asyncio.get_running_loop()
        self.now: Final = self._loop.time
        self._framer = Framer(Identity(cluster_id), Channel.CLIENT)
        self._buffer = FrameBuffer(cluster_id, Channel.CLIENT)
        self._read = memoryview(mmap.mmap(-1, READ_BYTES, access=mmap.ACCESS_COPY))
        self._replies: list[ClientReply] = []
        self._lost_as: type[_LinkLost] = _LinkLost
        self._lost = ""
        """Why the connection can no longer be used; empty while the connection is usable."""
        self._reader: asyncio.Future[bool] | None = None
        self._drained = asyncio.Event()
        self._drained.set()
        self._abort: Callable[[], None] = lambda: None
        self.is_relayed = False
        """True if a follower carries this connection."""
        self.round_trip_s = 0.0
        """The time that the voter needs to answer, as measured when the connection was made."""
        self.heard_at = -math.inf
        """When the voter's last bytes have arrived."""
        self.asked_at = self.heard_at
        """When this connection, as a spare, got the oldest request that it had not answered."""
        self.ended_watches: Final[list[int]] = []
        """The ids of watches that the voter may still keep for this connection, but nobody needs.
        They outlast one use of the connection, so that the next use ends them."""
        self._on_replies: OnReplies | None = None
        self._on_writable: Callable[[], None] = lambda: None

    def deliver_to(self, on_replies: OnReplies, on_writable: Callable[[], None]) -> None:
        """Pass replies to ``on_replies`` as they arrive, instead of returning them from
        :meth:`receive`. Call ``on_writable`` whenever the send buffer has space again."""
        self._on_replies, self._on_writable = on_replies, on_writable
        replies, self._replies = self._replies, []
        if replies:
            on_replies(replies, self.now())

    def deliver_no_more(self) -> None:
        """Undo :meth:`deliver_to`."""
        self._on_replies, self._on_writable = None, lambda: None

    def silence_s(self, least_s: float) -> float:
        """How long this voter may be silent while an answer is due: ``least_s``, or longer if the
        voter is far away.
        """
        return max(least_s, ROUND_TRIPS * self.round_trip_s)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport: asyncio.Transport = transport  # type: ignore[assignment]  # uvloop's own
        self._abort = self._transport.abort
        self.outflow = Outflow(transport)
        keep_alive(transport)
        if (sock := transport.get_extra_info("socket")) is not None:
            keep_socket_from_children(sock)

    def get_buffer(self, sizehint: int) -> memoryview:  # noqa: ARG002
        return self._read

    def buffer_updated(self, nbytes: int) -> None:
        self.data_received(self._read[:nbytes].tobytes())

    def data_received(self, data: bytes) -> None:
        self._why_mute, self.heard_at = "", self.now()
        try:
            replies = [decode_reply(each.body) for each in self._buffer.feed(data)]
        except FrameError as error:
            self._lost = f"it does not speak the protocol of this cluster ({error.reason})"
            self._transport.abort()
            self.wake()
            return
        if self._on_replies is not None:
            self._on_replies(replies, self.heard_at)
        else:
            self._replies += replies
            self.wake()

    def connection_lost(self, exc: Exception | None) -> None:
        trouble = "" if exc is None else tls_trouble(exc)
        if not self._lost and (self._why_mute or trouble):
            self._lost_as = HungUp if self._why_mute else NotTrusted
        self._lost = self._lost or self._why_mute or trouble or "it closed the connection"
        self._drained.set()
        self.wake()

    def pause_writing(self) -> None:
        self._drained.clear()

    def resume_writing(self) -> None:
        self._drained.set()
        self._on_writable()

    def wake(self, something: bool = True) -> None:
        """End the wait in :meth:`receive`. If ``something`` is False, that wait ends as a
        timeout."""
        if self._reader is not None and not self._reader.done():
            self._reader.set_result(something)

    @property
    def has_ended(self) -> bool:
        """True if the connection is closed. A mere silence leaves it open."""
        return bool(self._lost)

    @property
    def has_refusal(self) -> bool:
        """True if an unread reply refuses the whole connection, as that of a full voter does."""
        return any(reply.id == 0 for reply in self._replies)

    @property
    def transport(self) -> asyncio.Transport:
        """The connection's transport."""
        return self._transport

    @property
    def session(self) -> ssl.SSLObject:
        """The TLS session."""
        session: ssl.SSLObject = self._transport.get_extra_info("ssl_object")
        return session

    async def send(self, requests: list[ClientRequest]) -> None:
        """Write ``requests`` as soon as the send buffer has space. Raises :class:`_LinkLost` if the
        connection has ended."""
        await self._drained.wait()
        if self._lost:
            raise self._lost_as(self._lost)
        self.write(requests)

    @property
    def is_writable(self) -> bool:
        """True if :meth:`write` may be called."""
        return self._drained.is_set() and not self._lost

    def write(self, requests: list[ClientRequest]) -> None:
        """Write ``requests`` now. Requires :attr:`is_writable`. If the connection is closing, the
        requests are dropped, and :meth:`receive` soon reports the connection's end.
        """
        if not self._transport.is_closing():
            self._transport.write(b"".join(map(self._framer.frame, requests)))

    async def receive(self, timeout_s: float = NEVER_S) -> list[ClientReply] | None:
        """The replies that came since the last call: an empty list if only a part of a reply came,
        None if nothing came within ``timeout_s``. Raises :class:`_LinkLost` if the connection has
        ended and no reply is left.
        """
        if not self._replies and not self._lost:
            self._reader = self._loop.create_future()
            timer = self._loop.call_later(max(0.0, timeout_s), self.wake, False)
            try:
                if not await self._reader:
                    return None
            finally:
                timer.cancel()
        if self._lost and not self._replies:
            raise self._lost_as(self._lost)
        replies, self._replies = self._replies, []
        return replies

    async def ask(self, request: ClientRequest) -> ClientReply:
        """Send one request and wait for its reply. Replies to other requests are dropped. There is
        no timeout. Raises :class:`_LinkLost` if the connection ends, and the errors of
        :func:`check_request`."""
        check_request(request)
        await self.send([with_version(request)])
        while True:
            for reply in await self.receive() or ():
                if reply.id in (request.id, 0):
                    return reply

    def close(self) -> None:
        """Close the connection at once, if there is one."""
        self._abort()


def _why_not_of(link: _Link, entry: VoterEntry, credentials: Credentials) -> str:
    """Why the other end of ``link`` is not the voter of ``entry``; "" if it is the right voter."""
    try:
        who = other_end(link.session, credentials)
    except ConfigError as error:
        return str(error)
    return why_not_voter(who.grant, entry.id or voter_of(who.grant))


async def _link_at(
    address: str, entry: VoterEntry, cluster_id: bytes, credentials: Credentials
) -> _Link:
    """A connection to the voter of ``entry`` at one of its addresses. Raises ``OSError``, or
    :class:`_LinkLost` if the other end is not that voter."""
    link = _Link(cluster_id, credentials.holder, credentials.why_unanswered)
    try:  # a caller that is cancelled while connecting may also leave a connection open
        await asyncio.get_running_loop().create_connection(
            lambda: link,
            address,
            entry.client_port,
            ssl=credentials.client,
            server_hostname=entry.host,
        )
        if why := _why_not_of(link, entry, credentials):
            raise _LinkLost(why)
    except BaseException:
        link.close()
        raise
    return link


async def _link_to(
    entry: VoterEntry, cluster_id: bytes, credentials: Credentials, timeout_s: float
) -> _Link:
    """A connection to the voter at ``entry``, which the caller must close. Raises
    :class:`_LinkLost` if there is no connection in time, or if the other end is not that voter.
    A renewed certificate is presented only if it has the same name as before, because the client's
    session belongs to that name."""
    connect = partial(_link_at, entry=entry, cluster_id=cluster_id, credentials=credentials)
    try:
        look_at(credentials)
        with anyio.fail_after(timeout_s):
            return await connect_to_any(entry.host, connect, _Link.close)
    except TimeoutError as error:
        why = unknown_name(entry.host) or f"no connection in {timeout_s:.3g} s"
        raise _LinkLost(str(why)) from error
    except AddressError as error:
        raise _LinkLost(str(error)) from error
    except RuntimeError as error:  # the loop may need a thread, which cannot start during exit
        raise _LinkLost(f"no connection: {error}") from error
    except OSError as error:
        known = os.strerror(error.errno) if error.errno and error.errno > 0 else error.strerror
        raise _LinkLost(tls_trouble(error) or known or str(error) or "it hung up") from error


@asynccontextmanager
async def _linked(
    entry: VoterEntry, cluster_id: bytes, credentials: Credentials, timeout_s: float
) -> AsyncIterator[_Link]:
    link = await _link_to(entry, cluster_id, credentials, timeout_s)
    try:
        yield link
    finally:
        link.close()


async def ask_voter(
    cluster: ClusterConfig,
    credentials: Credentials,
    voter: int,
    request: ClientRequest,
    deadline_s: float,
) -> Answer | Status | Outcome:
    """Send a request to one voter of ``cluster``, leader or not, and return the reply. Raises
    :class:`Unavailable` if no reply comes, or the error for the voter's refusal.
    """
    entry = cluster.voter(voter)
    return await _ask_at(entry, cluster.cluster_id_bytes, credentials, request, deadline_s)


async def _ask_at(
    entry: VoterEntry,
    cluster_id: bytes,
    credentials: Credentials,
    request: ClientRequest,
    deadline_s: float,
    connect: Callable[[float], Awaitable[_Link]] | None = None,
) -> Answer | Status | Outcome:
    """Send a request to the voter at ``entry``, leader or not, on a new connection, and return the
    reply. With id 0, any voter at that address is accepted. Raises :class:`Unavailable` if no reply
    comes, or the error for the voter's refusal. ``connect`` opens the connection within the given
    time, in place of the direct way.
    """
    connect = connect or partial(_link_to, entry, cluster_id, credentials)
    ends, link = anyio.current_time() + deadline_s, None
    try:
        with closing(await connect(deadline_s)) as link:
            with anyio.fail_after(ends - anyio.current_time()):
                reply = await link.ask(request)
    except (_LinkLost, TimeoutError) as error:
        if why := credentials.why_invalid():
            raise Unavailable(why) from NotTrusted(str(error))
        why = str(error) or str(unknown_name(entry.host) or f"no answer in {deadline_s:.3g} s")
        if link is not None and isinstance(request, SnapshotNow | RevokeRequest):
            if isinstance(error, TimeoutError):
                why += ". Its disk is probably slow or has stalled"
            raise Unanswered(
                f"voter {entry.id} was sent the request, and may still carry it out: {why}. Check "
                "that voter with `trex doctor`, and repeat the request"
            ) from error
        raise unreachable(entry, why) from error
    if isinstance(reply, Refusal):
        raise _refused(reply)
    if isinstance(reply, Status):
        credentials.learn_grant(reply.grant)
    return reply


def unreachable(entry: VoterEntry, why: str) -> Unavailable:
    """The error for the voter at ``entry``, which did not answer. Id 0 stands for a new voter."""
    who, advice = f"voter {entry.id}", ""
    if not entry.id:
        who = "the new voter"
        advice = (
            ", and that this is its client_port. A new disk must be formatted first "
            "(`trex-voter format`)"
        )
    return Unavailable(
        f"{who} at {with_port(entry.host, entry.client_port)} cannot be reached: {why}. "
        f"Check that it is running{advice}"
    )


def answer_of(reply: ClientReply) -> Answer:
    """``reply`` as an :class:`Answer`, for a request that can have no other kind of reply."""
    assert isinstance(reply, Answer), f"an Answer was expected, not {type(reply)}"
    return reply


def _refused(refusal: Refusal) -> TrexError:
    """The error for a refusal that is not retried."""
    match refusal.reason:
        case RefusalReason.TOO_LARGE:
            return TooLarge(refusal.detail)
        case RefusalReason.UNAUTHORIZED:
            return Unauthorized(refusal.detail)
        case RefusalReason.MALFORMED if refusal.detail.startswith(QUERY_RAISED):
            name, _, message = refusal.detail.removeprefix(QUERY_RAISED).partition(": ")
            return Failed("failed", name, 0, message)
        case RefusalReason.MALFORMED:
            return Rejected("refused", refusal.detail)
        case RefusalReason.NOT_LEADER:
            who = f"voter {refusal.leader} leads" if refusal.leader else "it knows no leader"
            return NoQuorum(f"the voter is not the leader: {who}. {refusal.detail}".rstrip(". "))
        case _:
            return NoQuorum(refusal.detail or f"refused (reason {refusal.reason})")
