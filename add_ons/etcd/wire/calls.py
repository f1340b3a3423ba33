"""What calls by gRPC and by JSON share: who is admitted, how a handler is run, and how much memory
all calls may hold."""

from __future__ import annotations

import abc
import asyncio
import logging
import re
import ssl
import time
from collections import Counter
from collections.abc import Callable, Hashable, Mapping
from http import HTTPStatus
from typing import Final, NamedTuple, TypeAlias, cast

import anyio

from trex_paxos.core.access import Grant
from trex_paxos.etcd.rpc import (
    AtOnce,
    Code,
    Handlers,
    Proto,
    RpcCaller,
    RpcError,
    Streaming,
    Unary,
    etcd_error,
)
from trex_paxos.etcd.wire.messages import PROBES, LeaderRequest, RpcMethod
from trex_paxos.runtime.http.guard import AGAIN_S, NEW_RIGHTS
from trex_paxos.runtime.http.shares import Shares

MESSAGE_BYTES_MAX: Final = 2 << 20
"""Maximum size of one request. Responses may be larger."""
RECEIVED_BYTES_MAX: Final = 256 << 20
"""Maximum size of all requests that are being received or handled."""
QUEUED_BYTES_MAX: Final = 512 << 20
"""Maximum size of all responses that wait for their clients to read them."""
CALLS_MAX: Final = 32_768
"""Maximum number of open calls by gRPC. See :class:`Shares`."""
JSON_CALLS_MAX: Final = 2048
"""Maximum number of open calls by JSON. By HTTP/1, each call has a connection. See
:class:`Shares`."""
BLOCKED_BYTES: Final = 64 << 10
"""A call is blocked while this many bytes of the call's responses wait to be sent."""
REQUEST_S: Final = 65.0
"""Seconds that the request of a call that does not stream may take to arrive."""
REFUSAL_S: Final = 5.0
"""Seconds that the refusal of a gRPC stream waits for the client's first request. If the stream
ended before the client has sent that request, Go's client would report only "EOF"."""
REQUESTS_PER_TURN: Final = 32
"""Requests of one stream after which other tasks get a turn."""
LOG: Final = logging.getLogger("trex.etcd")
WRITES: Final = re.compile(
    r".*/(Put|DeleteRange|Txn|Compact|LeaseGrant|LeaseRevoke|Lock|Unlock|Campaign|Proclaim|Resign)"
)
"""The paths of the calls that may write to the log."""
BEFORE_LOGIN: Final = frozenset(
    {"/version", "/etcdserverpb.Cluster/MemberList", "/etcdserverpb.Auth/Authenticate"}
)
"""The calls that a client with a password makes before having a login token. Patroni makes all
three."""
_OK: Final = RpcError(Code.OK, "")
_CANCELLED: Final = RpcError(Code.CANCELLED, "context canceled")
_LATE: Final = RpcError(Code.DEADLINE_EXCEEDED, "context deadline exceeded")
"""Statuses that all calls share. They are never raised, so they hold no frames."""
_GRPC_MEDIA: Final = re.compile(rb"application/grpc(\+proto)?(;.*)?")
_UNITS_S: Final = {"H": 3600.0, "M": 60.0, "S": 1.0, "m": 1e-3, "u": 1e-6, "n": 1e-9}
_TIMEOUT: Final = re.compile(r"[0-9]{1,9}[HMSmun]")
_HOST: Final = re.compile(r"([\w.-]+|\[[0-9a-fA-F:.]+\])(:[0-9]{1,5})?", re.ASCII)


class CallerInfo(NamedTuple):
    """What is known of a caller before admission."""

    session: ssl.SSLObject | None
    """The TLS session of the caller's connection, which has the client's certificate."""
    host: str
    """``Host`` or ``:authority`` as sent. Some gRPC clients send a value that is not a host."""
    origin: str | None
    """The header ``Origin``, which browsers send."""
    is_grpc: bool
    is_page: bool = False
    token: str = ""
    """What the caller has sent as the login token from ``Authenticate``."""
    is_probe: bool = False
    """True if the call needs no credentials. :meth:`at` sets this field and the following
    fields."""
    is_before_login: bool = False
    address: str = ""

    def at(self, transport: asyncio.BaseTransport, method: RpcMethod) -> CallerInfo:
        """This caller, with the fields set for a call of ``method`` on ``transport``."""
        path = method.path
        return CallerInfo(*self[:6], path in PROBES, path in BEFORE_LOGIN, address_of(transport))


Admit: TypeAlias = Callable[[CallerInfo], Grant | None]
"""Returns the grant of a caller's certificate or user (None: the caller has neither), or raises
:class:`RpcError`. Called before each call, and every ``AGAIN_S`` while the call is open."""
CallEnded: TypeAlias = Callable[[str, RpcError, float], None]
"""Called for each call that has ended or was refused, with the gRPC path ("" if unknown), the
status, and the duration in seconds."""


def too_large(size: int) -> RpcError:
    """The error that gRPC itself gives for a request above ``MESSAGE_BYTES_MAX``."""
    text = f"grpc: received message larger than max ({size} vs. {MESSAGE_BYTES_MAX})"
    return RpcError(Code.RESOURCE_EXHAUSTED, text, "request_bytes")


def seconds_of(timeout: str) -> float:
    """The seconds that a header ``grpc-timeout`` stands for. Raises :class:`RpcError` if the header
    is malformed."""
    if not _TIMEOUT.fullmatch(timeout):
        text = f"malformed grpc-timeout {timeout[:20]!r}: send digits and a unit, such as 500m"
        raise RpcError(Code.INTERNAL, text)
    return int(timeout[:-1]) * _UNITS_S[timeout[-1]]


def not_grpc(headers: dict[bytes, bytes]) -> tuple[HTTPStatus, str] | None:
    """The status and the reason for a request of HTTP/2 that is no call of gRPC; None for a call of
    gRPC. The client of such a request would take gRPC's usual 200 for success."""
    if not _GRPC_MEDIA.fullmatch(headers.get(b"content-type", b"")):
        return HTTPStatus.UNSUPPORTED_MEDIA_TYPE, "this path is for gRPC: send JSON below /v3/"
    if headers.get(b"content-encoding", b"identity") != b"identity":
        return HTTPStatus.UNSUPPORTED_MEDIA_TYPE, "gRPC has no Content-Encoding: leave it out"
    if headers.get(b":method") != b"POST":
        return HTTPStatus.METHOD_NOT_ALLOWED, "Method Not Allowed: use POST"
    return None


def address_of(transport: asyncio.BaseTransport) -> str:
    """The client's IP address; "" if the client has none."""
    peer = transport.get_extra_info("peername")
    return peer[0] if isinstance(peer, tuple) else ""


def url_of(transport: asyncio.BaseTransport, host: str) -> str:
    """The URL of the endpoint as a client has addressed it; or the URL of the socket, if ``host``
    is not a valid host."""
    secure = "s" if transport.get_extra_info("ssl_object") else ""
    name = transport.get_extra_info("sockname")
    if not isinstance(name, tuple):
        return f"unix{secure}://{name}"
    if not _HOST.fullmatch(host):
        host = f"[{name[0]}]:{name[1]}" if ":" in name[0] else f"{name[0]}:{name[1]}"
    return f"http{secure}://{host}"


class ByteBudget:
    """Bytes that all calls together may hold. Above the limit, the calls of the caller that holds
    most are ended, on that caller's greediest connection first. So one caller cannot make another
    caller fail."""

    def __init__(self, limit: int, name: str, what: str, advice: str) -> None:
        self.total = 0
        self._limit = limit
        self._reason = name.lower()
        self._text = (
            f"more than {limit >> 20} MiB of {what} ({name}_MAX), most of them yours: {advice}"
        )
        self._held: dict[OpenCall, int] = {}

    def hold(self, call: OpenCall, size: int) -> None:
        """Note that ``call`` now holds ``size`` bytes. If the total grows above the limit, calls
        are ended with RESOURCE_EXHAUSTED, first those of the caller that holds most. That may be
        this call."""
        more = size - self._held.pop(call, 0)
        self.total += more
        if size:
            self._held[call] = size
        if more > 0 and self.total > self._limit:
            self._shed()

    def _shed(self) -> None:
        shares: Counter[object] = Counter()
        for call, size in self._held.items():
            shares[call.who] += size
            shares[call.transport] += size
        for call in sorted(
            self._held, key=lambda c: (-shares[c.who], -shares[c.transport], -self._held[c])
        ):
            call.end(RpcError(Code.RESOURCE_EXHAUSTED, self._text, self._reason))
            if self.total <= self._limit * 7 // 8:  # so that calls are not shed for each frame
                return


class Switchboard:
    """The open calls of one port."""

    def __init__(
        self, handlers: Handlers, admit: Admit, has_leader: Callable[[], bool], ended: CallEnded
    ) -> None:
        self.handlers = handlers
        self.short_cuts: Mapping[str, AtOnce] = {}
        """The short cuts of some handlers, by their paths."""
        self.admit = admit
        self.has_leader = has_leader
        self.ended = ended
        self.open: set[OpenCall] = set()
        self.tasks: set[asyncio.Task[None]] = set()
        """The handlers that run. A handler that was cancelled may outlast its call."""
        self.grpc_calls, self.json_calls = Shares(), Shares()
        self.is_stopping = False
        self._emptied = asyncio.Event()
        self.received = ByteBudget(
            RECEIVED_BYTES_MAX,
            "RECEIVED_BYTES",
            "requests are in progress",
            "send fewer at once",
        )
        self.queued = ByteBudget(
            QUEUED_BYTES_MAX,
            "QUEUED_BYTES",
            "responses are unread",
            "read them, or ask for less",
        )

    def answer_at_once(
        self,
        transport: asyncio.BaseTransport,
        method: RpcMethod,
        visitor: CallerInfo,
        url: str,
        timeout: str | None,
        request: bytes,
        *,
        needs_leader: bool,
    ) -> bytes | None:
        """Answer ``request`` without starting a task, if ``method`` has a handler that needs no
        waiting. Returns the encoded response; None if the call must be handled in the normal way,
        also after any error. ``timeout`` is the header ``grpc-timeout``, and ``needs_leader`` means
        that the client wants no answer while there is no leader."""
        short_cut = self.short_cuts.get(method.path)
        if short_cut is None or self.is_stopping or (needs_leader and not self.has_leader()):
            return None
        began_s = time.monotonic()
        try:
            if timeout is not None:
                seconds_of(timeout)
            caller = RpcCaller(self.admit(visitor), url, None, transport)
            response = short_cut(method.request.FromString(request), caller)
        except Exception:  # noqa: BLE001 - the open call meets it again, and reports it
            return None
        if response is not None:
            self.ended(method.path, _OK, time.monotonic() - began_s)
        return response

    async def check_for_ever(self) -> None:
        """Every AGAIN_S seconds, end the calls that would no longer be admitted, that lack the
        leader which they need, or whose request is late."""
        while True:
            await asyncio.sleep(AGAIN_S)
            verdicts: dict[tuple[CallerInfo, Grant | None], RpcError | None] = {}
            late_s = asyncio.get_running_loop().time() - REQUEST_S
            for call in tuple(self.open):
                if (caller := (call.visitor, call.grant)) not in verdicts:
                    verdicts[caller] = self.refusal(*caller)
                if error := verdicts[caller] or call.overdue(late_s):
                    call.end(error)

    def refusal(self, visitor: CallerInfo, grant: Grant | None) -> RpcError | None:
        """Why ``visitor`` is no longer admitted with ``grant``; None if still admitted."""
        try:
            is_same = self.admit(visitor) == grant
        except Exception as error:  # noqa: BLE001 - a guard that fails admits nobody
            return _as_status(error, "admit")
        return None if is_same else etcd_error(Code.UNAVAILABLE, NEW_RIGHTS)

    async def stop(self, grace_s: float) -> None:
        """Refuse new calls and end streams. Other calls get ``grace_s`` to finish, and are then
        ended with "server stopped" too."""
        self.is_stopping = True
        stopped = etcd_error(Code.UNAVAILABLE, "server stopped")
        for call in tuple(self.open):
            if call.method.streaming:
                call.end(stopped)
        if self.open:
            with anyio.move_on_after(grace_s):
                await self._emptied.wait()
        for call in tuple(self.open):
            call.end(stopped)
        if self.tasks:
            await asyncio.wait(self.tasks, timeout=grace_s)

    def forget(self, call: OpenCall) -> None:
        """Note that ``call`` is no longer open."""
        self.open.discard(call)
        if self.is_stopping and not self.open:
            self._emptied.set()


def _as_status(error: Exception, where: str) -> RpcError:
    """Convert ``error`` to the status that a client gets. An unexpected error is logged with
    ``where``, the name of the call or step that failed, and becomes INTERNAL."""
    if isinstance(error, RpcError):
        return error
    fields: dict[str, object] = {"call": where, "why": repr(error)}
    LOG.error("etcd.call.failed", exc_info=error, extra={"trex_fields": fields})
    text = f"the endpoint failed with {type(error).__name__}; its log has the details"
    return RpcError(Code.INTERNAL, text)


class OpenCall(abc.ABC):
    """One call. The handler sees the call as an :class:`~trex_paxos.etcd.rpc.RpcStream`.

    A transport passes bytes in with :meth:`feed`, takes bytes with :meth:`take`, and sends
    :attr:`status` after the last bytes. Then the transport calls :meth:`close`."""

    def __init__(
        self,
        board: Switchboard,
        transport: asyncio.BaseTransport,
        method: RpcMethod,
        visitor: CallerInfo,
    ) -> None:
        self.transport = transport
        self.method = method
        self.visitor = visitor
        self.grant: Grant | None = None
        self.who = ""
        """The name of the caller, once admitted."""
        self.status: RpcError | None = None
        """How the call has ended, also if that is OK; None while it goes on."""
        self.inbox = bytearray()
        self.outbox = bytearray()
        self.is_half_closed = False
        self._board = board
        self._loop = asyncio.get_running_loop()
        self._began_s = self._loop.time()
        self._needs_leader = False
        self._may_be_done = False
        self._shares = board.grpc_calls if visitor.is_grpc else board.json_calls
        self._place: Hashable = None
        self._requests = 0
        self._handled_bytes = 0
        self._arrived = asyncio.Event()
        self._drained = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._deadline: asyncio.TimerHandle | None = None
        self._may_refuse = not (method.streaming and visitor.is_grpc)
        self._withheld: tuple[RpcError, asyncio.TimerHandle] | None = None
        """An error that waits for the first request, and the timer that ends the wait."""

    @abc.abstractmethod
    def cut(self) -> Proto | None:
        """Remove and return the first request of :attr:`inbox`; None if no request is whole yet.
        Raises :class:`RpcError` if the request is malformed or too large."""

    @abc.abstractmethod
    def without_request(self) -> Proto:
        """What counts as the request, if the client sent none. Raises :class:`RpcError` if the
        protocol requires a request."""

    @abc.abstractmethod
    def queue(self, response: bytes) -> None:
        """Append ``response`` to :attr:`outbox` in the form that the client expects."""

    @abc.abstractmethod
    def want_more(self) -> None:
        """Let the client send more."""

    @abc.abstractmethod
    def wake(self) -> None:
        """Have the transport look at :attr:`outbox` and :attr:`status` soon."""

    async def turn(self) -> None:  # noqa: B027
        """Wait until a call that does not stream may be handled. May be overridden."""

    async def reply(self, response: bytes) -> None:
        """Queue the response of a call that does not stream. May be overridden."""
        self.send(response)

    @property
    def has_request(self) -> bool:
        """True if the handler has got a request."""
        return self._requests > 0

    def start(self, url: str, timeout: str | None, *, needs_leader: bool, is_exempt: bool) -> None:
        """Run the handler, or refuse the call. ``url`` is the endpoint as the client has addressed
        it, and ``timeout`` is the header ``grpc-timeout``. A call that ``needs_leader`` may be
        ended while there is no leader. A call that ``is_exempt`` runs however many calls are
        open."""
        board, self._needs_leader = self._board, needs_leader
        try:
            grant = board.admit(self.visitor)
            caller = RpcCaller(grant, url, None, self.transport, self.visitor.is_grpc)
            self.who, self.grant, handler = caller.name, caller.grant, self._handler()
            self._take_place(is_exempt=is_exempt)
            if timeout is not None:
                self._deadline = self._loop.call_later(seconds_of(timeout), self.end, _LATE)
        except Exception as error:  # noqa: BLE001 - a guard that fails admits nobody
            self._conclude(_as_status(error, "admit"))
            return
        board.open.add(self)
        self._task = self._loop.create_task(self._run(handler, caller))
        board.tasks.add(self._task)
        self._task.add_done_callback(board.tasks.discard)

    def _take_place(self, *, is_exempt: bool) -> None:
        place = self.who, self.method.streaming  # so leaked watches leave room for a caller's puts
        limit = CALLS_MAX if self.visitor.is_grpc else JSON_CALLS_MAX
        if self._shares.has_room(place, limit):
            self._place = place
            self._shares.add(place, 1)
        elif not is_exempt:
            name = "CALLS" if self.visitor.is_grpc else "JSON_CALLS"
            text = f"this endpoint has {limit} open calls ({name}_MAX): end some, or use another"
            raise RpcError(Code.RESOURCE_EXHAUSTED, text, name.lower())

    def _handler(self) -> Unary | Streaming:
        if self._board.is_stopping:
            raise etcd_error(Code.UNAVAILABLE, "server stopped")
        handler = self._board.handlers.get(self.method.path)
        if handler is None:
            text = "TRex does not serve this method; docs/add-ons/etcd.md lists what it serves"
            raise RpcError(Code.UNIMPLEMENTED, text)
        if error := self.overdue(self._began_s):
            raise error
        return handler

    def overdue(self, late_s: float) -> RpcError | None:
        """Why the call cannot go on: the call needs a leader and there is none, or the call has
        lacked a request since before ``late_s``. None if the call can go on."""
        if self.status is not None:
            return None
        # A write that is being handled may yet be done, and "no leader" says that the write was not
        # done.
        is_harmless = self.method.streaming or not self.has_request
        if self._needs_leader and is_harmless and not self._board.has_leader():
            return etcd_error(Code.UNAVAILABLE, "no leader")
        if self._began_s < late_s and not (self.has_request or self.method.streaming):
            text = f"the request did not arrive within {REQUEST_S:g} s (REQUEST_S)"
            return RpcError(Code.DEADLINE_EXCEEDED, text)
        return None

    async def _run(self, handler: Unary | Streaming, caller: RpcCaller) -> None:
        status = _CANCELLED
        try:
            if self.method.streaming:
                await cast("Streaming", handler)(self, caller)
            else:
                request = await self.receive()
                await self.turn()
                self._may_be_done = WRITES.fullmatch(self.method.path) is not None
                await self.reply(await cast("Unary", handler)(request, caller))
            status = _OK
        except Exception as error:  # noqa: BLE001 - it ends this call only
            failure = _as_status(_alone(error), self.method.path)
            # A copy without frames, which hold the request.
            status = RpcError(failure.code, failure.text, failure.reason)
        finally:
            self._task = None
            self._conclude(status)

    def _conclude(self, status: RpcError) -> None:
        """End the call with ``status``, as :meth:`finish` does. But an error on a gRPC stream is
        held back until the client has sent something, for REFUSAL_S at most."""
        if self._may_refuse or status.code is Code.OK or self.status is not None:
            self.finish(status)
        else:
            self._withheld = status, self._loop.call_later(REFUSAL_S, self.finish, status)

    def feed(self, data: bytes, *, is_last: bool = False) -> None:
        """Take bytes of requests from the client. ``is_last`` means that the client has closed its
        half. The bytes are dropped if the call has ended."""
        self.is_half_closed |= is_last
        self._may_refuse = True
        if self._withheld is not None:
            self.finish(self._withheld[0])
        if self.status is None:
            self.inbox += data
            self._arrived.set()
            self._board.received.hold(self, len(self.inbox) + self._handled_bytes)

    async def receive(self) -> Proto | None:
        """Wait for the next request; None once the client has closed its half, or the call has
        ended. Raises :class:`RpcError` if a request is malformed, too large or cut off."""
        if self._requests % REQUESTS_PER_TURN == REQUESTS_PER_TURN - 1:
            await asyncio.sleep(0)
        while self.status is None:
            size = len(self.inbox)
            request = self.cut()
            self._handled_bytes = size - len(self.inbox)
            self._board.received.hold(self, size)
            if request is None and self.is_half_closed:
                if self.inbox:
                    raise RpcError(Code.INVALID_ARGUMENT, "unexpected EOF: a request is not whole")
                takes_one = not self.method.streaming or self.method.request is LeaderRequest
                if self._requests or not takes_one:
                    break
                request = self.without_request()
            if request is not None:
                self._requests += 1
                return request
            self._arrived.clear()
            self.want_more()
            await self._arrived.wait()
        return None

    def send(self, response: bytes) -> None:
        """Queue an encoded response, unless the call has ended. A stream whose caller is no longer
        admitted is ended instead, so it gets nothing that is newer than the revocation of the
        caller's access."""
        if self.method.streaming and (error := self._board.refusal(self.visitor, self.grant)):
            self.end(error)
        if self.status is None:
            self.queue(response)
            self.wake()
            self._board.queued.hold(self, len(self.outbox))

    @property
    def blocked(self) -> bool:
        """True if the client has not read enough of what was sent, or never will."""
        return len(self.outbox) >= BLOCKED_BYTES or self.status is not None

    async def unblocked(self) -> None:
        """Wait until :attr:`blocked` is false."""
        while self.blocked:
            self._drained.clear()
            await self._drained.wait()

    def take(self, size: int) -> bytes:
        """Remove and return up to ``size`` bytes of :attr:`outbox`, to send them."""
        data = bytes(memoryview(self.outbox)[:size])
        del self.outbox[:size]
        self._board.queued.hold(self, len(self.outbox))
        if not self.blocked:
            self._drained.set()
        return data

    def finish(self, status: RpcError) -> None:
        """End the call with ``status``, after the responses that are queued. Does nothing if the
        call has a status already."""
        if self.status is None:
            self.status = status
            self.inbox.clear()
            self._board.received.hold(self, 0)
            self.wake()

    def end(self, error: RpcError) -> None:
        """End the call at once: cancel the handler, and drop what is queued. A write that the
        handler has got may be done all the same, so the client gets no error that says "not
        done"."""
        if self._may_be_done and error.code not in (Code.CANCELLED, Code.DEADLINE_EXCEEDED):
            text = f"the write may have been done, but its call was ended: {error.text}"
            error = RpcError(Code.UNAVAILABLE, text)
        if self.outbox:
            self.status = None  # the client has not got all responses, so must not get "OK"
            self.outbox.clear()
            self._board.queued.hold(self, 0)
        self.finish(error)
        if self._task is not None:
            self._task.cancel()
            self._task = None

    def close(self) -> None:
        """Forget the call: the status has been sent, or the client has gone."""
        if self.status is None or self.outbox:
            self.end(_CANCELLED)
        if self._deadline is not None:
            self._deadline.cancel()
        if self._withheld is not None:
            self._withheld[1].cancel()
        if self._place is not None:
            self._shares.add(self._place, -1)
        self._board.forget(self)
        status = cast("RpcError", self.status)
        self._board.ended(self.method.path, status, self._loop.time() - self._began_s)


def _alone(error: Exception) -> Exception:
    """The error within the groups that task groups have put around the error, if there is only
    one."""
    while isinstance(error, ExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    return error
