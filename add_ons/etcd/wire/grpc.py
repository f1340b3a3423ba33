"""gRPC and JSON on HTTP/2: the calls of one connection, and the connection's turns at reading and
writing."""

from __future__ import annotations

import abc
import asyncio
from collections import Counter
from typing import Final, NamedTuple, cast
from urllib.parse import quote, unquote

from google.protobuf.message import DecodeError
from starlette.datastructures import Headers
from starlette.responses import Response

from trex_paxos.core.stream.token_bucket import TokenBucket
from trex_paxos.etcd.rpc import AT_ONCE_BYTES_MAX, Code, Proto, RpcError
from trex_paxos.etcd.wire.calls import (
    MESSAGE_BYTES_MAX,
    REFUSAL_S,
    CallerInfo,
    OpenCall,
    Switchboard,
    not_grpc,
    too_large,
    url_of,
)
from trex_paxos.etcd.wire.gateway import JsonCall, json_method, last_line
from trex_paxos.etcd.wire.http2.connection import (
    Http2,
    Http2Event,
    Http2Stream,
    Received,
    Requested,
    Widened,
)
from trex_paxos.etcd.wire.http2.frames import Fault, Http2Error
from trex_paxos.etcd.wire.http2.headers import Fields, encoded
from trex_paxos.etcd.wire.messages import METHODS, RpcMethod, Unserved

CONNECTIONS_MAX: Final = 4096
"""Maximum number of gRPC connections. A further connection evicts the connection that has been idle
longest, or else the newest connection of the certificate that has most."""
STREAMS_MAX: Final = 4096
"""Maximum number of open calls on one connection."""
STREAMS_MIN: Final = 8
"""A connection may have this many open calls even if the endpoint has ``CALLS_MAX``."""
WRITE_BYTES: Final = 256 << 10
"""Bytes of responses in one write."""
UNREAD_BYTES_MAX: Final = 1 << 20
"""With this many bytes in the socket's write buffer, nothing more is read from a client until the
client has read."""
BACKLOG_BYTES_MAX: Final = 32 << 20
"""With this much of unread responses, a connection's further calls wait. Streams neither count nor
wait: each stream is blocked separately."""
FRAMES_PER_TURN: Final = 64
"""Frames of one connection after which the other connections get a turn."""
IDLE_FRAMES_PER_S: Final = 1000
"""Frames that lead to no response, such as resets, are read no faster than this."""
IDLE_FRAMES_BURST: Final = 16_384
FRAMES_PER_RESPONSE: Final = 16
"""Frames that each response pays for: the frames of one call, including pings and window
updates."""
PING_S: Final = 0.05
"""The answer to a lone ping waits this long for a write to join. gRPC clients ping after each
response, to size their windows, unless a ping is still open: so this halves the pings of a busy
client, and saves a write for each."""

_MESSAGE_HEAD_BYTES: Final = 5
_LARGE_BYTES: Final = 1024
"""A piece of a request with this size is no flood, and is never answered at once."""
_UNKNOWN: Final = RpcMethod("", (), Unserved, Unserved, streaming=False)
_MEDIA: Final = b"content-type", b"application/grpc"
_BEGIN: Final = encoded((b":status", b"200"), _MEDIA)
_OK: Final = encoded((b"grpc-status", b"0"))
_PRINTABLE: Final = bytes(range(0x20, 0x7F)).replace(b"%", b"")
_TEXT_BYTES_MAX: Final = 2048  # clients refuse trailers of more than 8 KiB
_NO_COMPRESSION: Final = "grpc: compression is not supported: switch it off in the client"


def cut_message(inbox: bytearray, kind: Proto) -> Proto | None:
    """Remove the first message from ``inbox``, and return it decoded as the type ``kind``; None if
    the message is not whole yet. Raises :class:`RpcError` if the message is compressed, malformed,
    or above MESSAGE_BYTES_MAX."""
    if len(inbox) < _MESSAGE_HEAD_BYTES:
        return None
    if inbox[0]:
        raise RpcError(Code.UNIMPLEMENTED, _NO_COMPRESSION)
    size = int.from_bytes(inbox[1:_MESSAGE_HEAD_BYTES])
    if size > MESSAGE_BYTES_MAX:
        raise too_large(size)
    end = _MESSAGE_HEAD_BYTES + size
    if len(inbox) < end:
        return None
    data = bytes(memoryview(inbox)[_MESSAGE_HEAD_BYTES:end])
    del inbox[:end]
    try:
        return kind.FromString(data)
    except DecodeError as error:
        raise RpcError(Code.INTERNAL, f"grpc: error unmarshalling request: {error}") from None


def _trailers(status: RpcError) -> bytes:
    if status.code is Code.OK:
        return _OK
    start = status.text.encode(errors="replace")[:_TEXT_BYTES_MAX]
    text = quote(start.decode(errors="ignore"), _PRINTABLE)
    if text.strip() != text:  # HTTP/2 forbids a space at either end
        text = text.replace(" ", "%20")
    return encoded((b"grpc-status", b"%d" % status.code), (b"grpc-message", text.encode()))


def _too_many_streams() -> RpcError:
    text = f"this connection has {STREAMS_MAX} open calls (STREAMS_MAX): end some"
    return RpcError(Code.RESOURCE_EXHAUSTED, text, "streams")


def _is_for_gateway(headers: dict[bytes, bytes]) -> bool:
    """True if a request has neither the content type nor a path of gRPC."""
    if headers.get(b"content-type", b"").startswith(b"application/grpc"):
        return False
    return b":path" in headers and headers[b":path"].decode("latin-1") not in METHODS


class _Route(NamedTuple):
    """What the headers of a call say. ``head`` begins a response that has only a status."""

    method: RpcMethod
    visitor: CallerInfo
    url: str
    timeout: str | None
    needs_leader: bool
    refusal: RpcError | None
    head: bytes


class _StreamCall(OpenCall):
    """A call on one stream of HTTP/2."""

    connection: GrpcConnection
    stream: Http2Stream
    begin = _BEGIN
    """The response's headers."""
    has_begun = False
    """True if the response's headers have been sent."""
    backlog = 0
    """The bytes that this call adds to the connection's backlog."""

    @abc.abstractmethod
    def end_stream(self, http2: Http2, status: RpcError) -> None:
        """Send what follows the last response."""

    async def turn(self) -> None:
        while not self.connection.has_room.is_set():
            await self.connection.has_room.wait()

    def want_more(self) -> None:
        self.connection.reopen(self)

    def wake(self) -> None:
        self.connection.wake(self)


class _GrpcCall(_StreamCall):
    """A call of gRPC."""

    head: bytes

    def cut(self) -> Proto | None:
        return cut_message(self.inbox, self.method.request)

    def without_request(self) -> Proto:
        raise RpcError(Code.INTERNAL, "grpc: the call was closed without a request")

    def queue(self, response: bytes) -> None:
        self.outbox += len(response).to_bytes(_MESSAGE_HEAD_BYTES)
        self.outbox += response
        self.connection.frames.spend(-FRAMES_PER_RESPONSE)

    def end_stream(self, http2: Http2, status: RpcError) -> None:
        head = b"" if self.has_begun else self.head
        http2.send_headers(self.stream, head + _trailers(status), is_last=True)


class _Http2JsonCall(JsonCall, _StreamCall):
    """A call of the gateway. The response has no trailers: an error is the body, or the last
    line."""

    is_head = False
    refused: Response | None = None
    """The response, if the request names no method that may be called."""
    waits_for_body = True
    """True if a final response waits for the end of the request, for ``REFUSAL_S`` at most. curl
    reports only a broken stream when asked to stop sending."""
    _waiting: asyncio.TimerHandle | None = None
    _is_between_lines = True

    def wake(self) -> None:
        is_final = self.status is not None or not self.method.streaming
        if self.has_begun or self.stream.is_half_closed or not (is_final and self.waits_for_body):
            super().wake()
            return
        self.want_more()
        if self._waiting is None:
            self._waiting = self._loop.call_later(REFUSAL_S, self._stop_waiting)

    def _stop_waiting(self) -> None:
        self.waits_for_body = False
        self.wake()

    def feed(self, data: bytes, *, is_last: bool = False) -> None:
        super().feed(data, is_last=is_last)
        if self._waiting is not None:
            self.wake()

    def close(self) -> None:
        super().close()
        if self._waiting is not None:
            self._waiting.cancel()

    def queue(self, response: bytes) -> None:
        if not self.is_head:
            super().queue(response)
        self.connection.frames.spend(-FRAMES_PER_RESPONSE)

    def take(self, size: int) -> bytes:
        data = super().take(size)
        self._is_between_lines = data.endswith(b"\n")
        return data

    def end_stream(self, http2: Http2, status: RpcError) -> None:
        """End the response. The text of an error is left out if the client's window has no space
        for the text. Waiting would let a caller without credentials fill the memory with refused
        calls."""
        stream = self.stream
        window = min(http2.window, http2.window_of(stream))
        if status.code is Code.OK:
            if not self.has_begun:
                http2.send_headers(stream, self.begin)
            http2.end(stream)
        elif not self.has_begun:
            response = self.refused or self.refusal(status)
            del response.headers["content-length"]
            code = b"%d" % response.status_code
            http2.send_headers(stream, encoded((b":status", code), *response.raw_headers))
            if not self.is_head and len(response.body) <= window:
                http2.send_data(stream, bytes(response.body))
            http2.end(stream)
        elif self.method.streaming and self._is_between_lines and len(last_line(status)) <= window:
            http2.send_data(stream, last_line(status))
            http2.end(stream)
        else:
            http2.break_off(stream)


class GrpcConnection(asyncio.Protocol):
    """The connection of one gRPC client. ``connections`` has all connections of the port, the
    longest idle first."""

    def __init__(self, board: Switchboard, connections: dict[GrpcConnection, None]) -> None:
        self._board = board
        self._connections = connections
        self._loop = asyncio.get_running_loop()
        self._http2 = Http2()
        self._transport: asyncio.Transport
        self._calls: dict[int, _StreamCall] = {}
        self._ready: dict[_StreamCall, None] = {}  # the calls that have something to send, in turn
        # The next frame may have the whole request.
        self._opened: tuple[Http2Stream, _Route] | None = None
        self._address = ("", "")  # the last :authority, and its URL
        self._reading: asyncio.Handle | None = None
        self._writing: asyncio.Handle | None = None
        self._ponging: asyncio.Handle | None = None
        self._is_full = False
        self._is_closed = False
        self._backlog = 0
        self.has_room = asyncio.Event()
        """Set while the backlog is within the limit."""
        self.has_room.set()
        self.frames = TokenBucket(IDLE_FRAMES_PER_S, IDLE_FRAMES_BURST, self._loop.time())
        """The budget of frames that the client may send without getting a response."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the settings. Above CONNECTIONS_MAX, close the least recently used other connection
        that has no calls, or else the newest connection of the certificate that has the most."""
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(high=WRITE_BYTES)
        session = transport.get_extra_info("ssl_object")
        self.certificate = session and session.getpeercert(binary_form=True)
        self._connections[self] = None
        if len(self._connections) > CONNECTIONS_MAX:
            idle = next(each for each in self._connections if not each._calls)  # noqa: SLF001
            if idle is self:
                held = Counter(each.certificate for each in self._connections)
                idle = max(reversed(self._connections), key=lambda each: held[each.certificate])
            why = f"more than {CONNECTIONS_MAX} connections (CONNECTIONS_MAX)"
            idle.close(Fault.ENHANCE_YOUR_CALM, why)

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002
        """Cancel the connection's calls."""
        self._is_closed = True
        self._connections.pop(self, None)
        for call in tuple(self._calls.values()):
            self._forget(call)
        for handle in (self._reading, self._writing, self._ponging):
            if handle is not None:
                handle.cancel()

    def go_away(self, fault: Fault = Fault.NO_ERROR, why: str = "") -> None:
        """Tell the client to make no more calls here. ``fault`` and ``why`` are the error code and
        the text of the GOAWAY frame."""
        self._http2.go_away(fault, why)
        if not self._transport.is_closing():
            self._transport.write(self._http2.take())

    def close(self, fault: Fault = Fault.NO_ERROR, why: str = "") -> None:
        """Say why, and close the connection. What the socket does not take at once is lost."""
        self.go_away(fault, why)
        self._transport.abort()
        self.connection_lost(None)

    def data_received(self, data: bytes) -> None:
        """Read frames, unless reading has to wait."""
        self._http2.feed(data)
        if self._reading is None:
            self._read()
            # A few bytes that end no frame cost a turn too, and each turn looks at all ready calls.
            if not self._http2.cost and len(data) < _LARGE_BYTES:
                self.frames.spend(1)
            if self._ready:
                self.frames.spend(len(self._ready) // 256)

    def _read(self) -> None:
        """Handle about FRAMES_PER_TURN of the received frames, and leave the rest for a later
        iteration of the event loop. No more is taken from the socket until all frames are
        handled."""
        self._reading = None
        if self._is_closed:
            return
        if self._transport.get_write_buffer_size() > UNREAD_BYTES_MAX:
            self._transport.pause_reading()  # until resume_writing
            return
        try:
            for event in self._http2.events(FRAMES_PER_TURN):
                self._handle(event)
        except Http2Error as error:
            self.close(error.fault, str(error))
            return
        self._begin_opened()
        cost = self._http2.cost
        if self._writing is None:  # else what is under way may join that write
            self.write()
        self.frames.refill(self._loop.time())
        self.frames.spend(cost)
        wait_s = self.frames.debt_s
        if wait_s or cost >= FRAMES_PER_TURN:
            self._transport.pause_reading()
            self._reading = self._loop.call_later(wait_s, self._read)
        else:
            self._transport.resume_reading()

    def _handle(self, event: Http2Event) -> None:
        if isinstance(event, Received) and self._answer_at_once(event):
            return
        self._begin_opened()
        if isinstance(event, Requested):
            if event.fields.meaning is None and _is_for_gateway(event.fields.values):
                self._begin_json(event.stream, event.fields.values)
            else:
                self._opened = event.stream, self._route(event.fields)
            if event.stream.is_half_closed:
                self._begin_opened()
                self._calls[event.stream.id].feed(b"", is_last=True)
        elif event.stream is None:
            self._ready.update((call, None) for call in self._calls.values() if call.outbox)
        else:
            call = self._calls[event.stream.id]
            if isinstance(event, Received):
                call.feed(event.data, is_last=event.stream.is_half_closed)
                if call.status is None and len(event.data) >= _LARGE_BYTES:
                    self.frames.spend(-1)
            elif not isinstance(event, Widened):
                self._forget(call)
            elif call.outbox:
                self._ready[call] = None

    def _route(self, fields: Fields) -> _Route:
        if fields.meaning is not None:
            return cast("_Route", fields.meaning)
        headers, transport = fields.values, self._transport
        host = headers.get(b":authority", b"").decode("latin-1")
        origin, timeout = (
            headers[name].decode("latin-1") if name in headers else None
            for name in (b"origin", b"grpc-timeout")
        )
        token = (headers.get(b"token") or headers.get(b"authorization", b"")).decode("latin-1")
        method = METHODS.get(headers.get(b":path", b"").decode("latin-1"), _UNKNOWN)
        session = transport.get_extra_info("ssl_object")
        visitor = CallerInfo(session, host, origin, is_grpc=True, token=token).at(transport, method)
        refusal, head = None, _BEGIN
        if foreign := not_grpc(headers):
            head = encoded((b":status", b"%d" % foreign[0]), (b"allow", b"POST"), _MEDIA)
            refusal = RpcError(Code.INVALID_ARGUMENT, foreign[1])
        elif headers.get(b"grpc-encoding", b"identity") != b"identity":
            refusal = RpcError(Code.UNIMPLEMENTED, _NO_COMPRESSION)
        if self._address[0] != host or not host:
            self._address = host, url_of(transport, host)
        needs_leader = headers.get(b"hasleader") == b"true"
        route = _Route(method, visitor, self._address[1], timeout, needs_leader, refusal, head)
        fields.meaning = route
        return route

    def _answer_at_once(self, event: Received) -> bool:
        """Answer a small call that is whole, if neither the handler nor the response must wait.
        Returns True if the call was answered, and False if it must be handled in the normal way."""
        if self._opened is None or not event.stream.is_half_closed:
            return False
        (stream, route), http2, data = self._opened, self._http2, event.data
        size = len(data) - _MESSAGE_HEAD_BYTES
        if (
            stream is not event.stream
            or route.refusal
            or not 0 <= size == int.from_bytes(data[:_MESSAGE_HEAD_BYTES]) < _LARGE_BYTES
            or self._is_full
            or min(http2.window, http2.window_of(stream)) < AT_ONCE_BYTES_MAX + _MESSAGE_HEAD_BYTES
        ):
            return False
        request = data[_MESSAGE_HEAD_BYTES:]
        response = self._board.answer_at_once(
            self._transport, *route[:4], request, needs_leader=route.needs_leader
        )
        if response is None:
            return False
        self._opened = None
        http2.send_headers(stream, _BEGIN)
        http2.send_data(stream, len(response).to_bytes(_MESSAGE_HEAD_BYTES) + response)
        http2.send_headers(stream, _OK, is_last=True)
        self.frames.spend(-FRAMES_PER_RESPONSE)
        return True

    def _begin_opened(self) -> None:
        if self._opened is None:
            return
        (stream, route), self._opened = self._opened, None
        call = _GrpcCall(self._board, self._transport, route.method, route.visitor)
        call.connection, call.stream, call.head = self, stream, route.head
        self._calls[stream.id], refusal = call, route.refusal
        if refusal is None and len(self._calls) > STREAMS_MAX:
            refusal = _too_many_streams()
        if refusal is not None:
            call.end(refusal)
            return
        has_few = len(self._calls) <= STREAMS_MIN
        call.start(route.url, route.timeout, needs_leader=route.needs_leader, is_exempt=has_few)

    def _begin_json(self, stream: Http2Stream, fields: dict[bytes, bytes]) -> None:
        host = fields.get(b":authority") or fields.get(b"host", b"")
        headers = Headers(raw=[(b"host", host), *fields.items()])
        path, _, query = fields[b":path"].partition(b"?")
        found = json_method(fields[b":method"].decode(), unquote(path), headers)
        method = _UNKNOWN if isinstance(found, Response) else found
        call = _Http2JsonCall(self._board, self._transport, method, headers)
        call.connection, call.stream, call.query = self, stream, query
        call.begin = encoded((b":status", b"200"), (b"content-type", call.media_type))
        call.is_head = fields[b":method"] == b"HEAD"
        self._calls[stream.id] = call
        if len(self._calls) > STREAMS_MAX:
            call.waits_for_body = False
            call.end(_too_many_streams())
        elif isinstance(found, Response):
            call.refused = found
            call.end(RpcError(Code.UNIMPLEMENTED, "the gateway has no such call"))
        else:
            call.run()

    def _forget(self, call: _StreamCall) -> None:
        del self._calls[call.stream.id]
        call.close()
        self._ready.pop(call, None)
        if not self._calls and not self._is_closed:
            self._connections[self] = self._connections.pop(self)

    def reopen(self, call: _StreamCall) -> None:
        """Let the client send on ``call``'s stream as much again as has been received."""
        if self._http2.reopen(call.stream):
            self._write_soon()

    def wake(self, call: _StreamCall) -> None:
        """Send what ``call`` has, with the next write."""
        self._count_backlog(call)
        self._ready[call] = None
        self._write_soon()

    def _count_backlog(self, call: _StreamCall) -> None:
        if not call.method.streaming:
            self._backlog += len(call.outbox) - call.backlog
            call.backlog = len(call.outbox)
            if self._backlog < BACKLOG_BYTES_MAX:
                self.has_room.set()
            else:
                self.has_room.clear()

    def pause_writing(self) -> None:
        """Leave responses with their calls, because the client does not read."""
        self._is_full = True

    def resume_writing(self) -> None:
        """Go on writing, and reading."""
        self._is_full = False
        self._write_soon()
        if self._reading is None:
            self._reading = self._loop.call_soon(self._read)

    def _write_soon(self) -> None:
        if self._writing is None and not self._is_closed:
            self._writing = self._loop.call_soon(self.write)

    def write(self) -> None:
        """Send all that is ready, in one write."""
        self._writing = None
        if self._transport.is_closing():
            return
        http2, room = self._http2, 0 if self._is_full else WRITE_BYTES
        for call in tuple(self._ready):
            if not call.outbox or (room > 0 and http2.window > 0):
                room -= self._send(call, room)
        data, pongs = http2.take(), http2.pongs
        if data or len(pongs) > 1:
            self._transport.write(data + b"".join(pongs))
            pongs.clear()
        elif pongs and self._ponging is None:
            self._ponging = self._loop.call_later(PING_S, self._pong)
        if self._ready and not self._is_full and http2.window > 0:
            self._write_soon()

    def _pong(self) -> None:
        self._ponging, pongs = None, self._http2.pongs
        if pongs and not self._transport.is_closing():
            self._transport.write(b"".join(pongs))
            pongs.clear()

    def _send(self, call: _StreamCall, room: int) -> int:
        """Send what the windows allow of ``call``'s responses, ``room`` bytes at most, and then the
        call's status. Returns the number of bytes."""
        http2, stream = self._http2, call.stream
        del self._ready[call]
        if call.outbox and not call.has_begun:
            call.has_begun = True
            http2.send_headers(stream, call.begin)
        sent = max(0, min(len(call.outbox), room, http2.window, http2.window_of(stream)))
        if sent:
            http2.send_data(stream, call.take(sent))
        self._count_backlog(call)
        self.frames.spend(-(sent >> 10))  # the client answers with window updates and pings
        if call.outbox:
            if http2.window_of(stream) > 0:
                self._ready[call] = None  # behind the other calls
        elif call.status is not None:
            call.end_stream(http2, call.status)
            if call.has_request and not call.has_begun:
                self.frames.spend(-FRAMES_PER_RESPONSE)  # a handler's error is a response too
            self._forget(call)
        return sent
