"""gRPC on HTTP/2. This is the only module that knows the library ``h2``."""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import Callable
from typing import Any, Final, cast
from urllib.parse import quote

from google.protobuf.message import DecodeError
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import ProtocolError
from h2.settings import SettingCodes, Settings

from trex_paxos.core.stream.token_bucket import TokenBucket
from trex_paxos.listeners.etcd.rpc import Code, Proto, RpcError
from trex_paxos.listeners.etcd.wire.calls import (
    MESSAGE_BYTES_MAX,
    OpenCall,
    Switchboard,
    Visitor,
    not_grpc,
    too_large,
    url_of,
)
from trex_paxos.listeners.etcd.wire.messages import METHODS, RpcMethod, Unserved

CONNECTIONS_MAX: Final = 4096
"""Maximum number of gRPC connections. A further one evicts the one that has been idle longest,
or else the newest of the certificate that has most."""
STREAMS_MAX: Final = 4096
"""Maximum number of open calls on one connection."""
STREAMS_MIN: Final = 8
"""A connection may have this many open calls even if the endpoint has ``CALLS_MAX``."""
FRAME_BYTES_MAX: Final = 16 << 10
HEADER_BYTES_MAX: Final = 16 << 10
"""Maximum size of the headers of a call, compressed or not."""
SETTINGS_MAX: Final = 64
"""Maximum kinds of settings from a client: ``h2`` also keeps those that it does not know."""
STREAM_WINDOW_BYTES: Final = 256 << 10
"""What a client may send on a stream beyond what its handler has asked for."""
WINDOW_BYTES: Final = 16 << 20
"""The window of a connection. It is reopened at once, so that no stream holds up another."""
WRITE_BYTES: Final = 256 << 10
"""Bytes of responses in one write."""
UNREAD_BYTES_MAX: Final = 1 << 20
"""With this much in its socket's buffer, a client is not read until it has read."""
BACKLOG_BYTES_MAX: Final = 32 << 20
"""With this much of unread responses, a connection's further calls wait. Streams neither count nor
wait: each is blocked by itself."""
FRAMES_PER_TURN: Final = 64
"""Frames of one connection after which the others get a turn."""
IDLE_FRAMES_PER_S: Final = 1000
"""Frames that lead to no response, such as resets, are read no faster than this."""
IDLE_FRAMES_BURST: Final = 16_384
FRAMES_PER_RESPONSE: Final = 16
"""Frames that each response pays for: a call, its pings and its window updates."""
PING_S: Final = 0.05
"""The answer to a lone ping waits this long for a write that it can join. gRPC clients ping after
each response, to size their windows, unless a ping is still open: so this halves the pings of a
busy client, and saves a write for each."""

_PREFACE_BYTES: Final = 24
_FRAME_HEAD_BYTES: Final = 9
_MESSAGE_HEAD_BYTES: Final = 5
_DATA, _SETTINGS, _PING, _GOAWAY, _CONTINUATION = 0, 4, 6, 7, 9
_PONG_HEAD: Final = bytes([0, 0, 8, _PING, 1, 0, 0, 0, 0])
_INDEXED: Final = re.compile(rb"[\x81-\xfe]{1,32}")
"""Headers that only name entries of the decoder's table, and so leave it as it is."""
_BLOCKS_KEPT: Final = 16
_UNKNOWN: Final = RpcMethod("", (), Unserved, Unserved, streaming=False)
_BEGIN: Final = ((b":status", b"200"), (b"content-type", b"application/grpc"))
_OK: Final = ((b"grpc-status", b"0"),)
_PRINTABLE: Final = bytes(range(0x20, 0x7F)).replace(b"%", b"")
_TEXT_BYTES_MAX: Final = 2048  # clients refuse trailers of more than 8 KiB
_NO_COMPRESSION: Final = "grpc: compression is not supported: switch it off in the client"
_CONFIG: Final = H2Configuration(
    client_side=False,
    validate_inbound_headers=False,  # only a few are read, and none is passed on
    normalize_inbound_headers=False,
    validate_outbound_headers=False,
    normalize_outbound_headers=False,
)


def cut_message(inbox: bytearray, kind: Proto) -> Proto | None:
    """Remove the first message from ``inbox``, if it is whole. Raises :class:`RpcError`."""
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
    data = bytes(inbox[_MESSAGE_HEAD_BYTES:end])
    del inbox[:end]
    try:
        return kind.FromString(data)
    except DecodeError as error:
        raise RpcError(Code.INTERNAL, f"grpc: error unmarshalling request: {error}") from None


def _trailers(status: RpcError) -> tuple[tuple[bytes, bytes], ...]:
    if status.code is Code.OK:
        return _OK
    start = status.text.encode(errors="replace")[:_TEXT_BYTES_MAX]
    text = quote(start.decode(errors="ignore"), _PRINTABLE)
    return (b"grpc-status", b"%d" % status.code), (b"grpc-message", text.encode())


def _remembering(decode: Callable[..., object]) -> Callable[..., object]:
    """``decode`` for the headers of one connection, which repeat from call to call."""
    known: dict[bytes, object] = {}

    def decoded(block: bytes, *, raw: bool) -> object:
        if (headers := known.get(block)) is None:
            is_indexed = _INDEXED.fullmatch(block)
            if not is_indexed or len(known) >= _BLOCKS_KEPT:
                known.clear()
            headers = decode(block, raw=raw)
            if is_indexed:
                known[block] = headers
        return headers

    return decoded


class _Http2(H2Connection):
    """``h2``, with less to remember, to count and to decode. It leaves pings to its owner."""

    MAX_CLOSED_STREAMS = 256
    _tidy_at = 0

    def __init__(self) -> None:
        super().__init__(_CONFIG)
        self.decoder.decode = _remembering(self.decoder.decode)  # type: ignore[method-assign,assignment]
        self.pongs: list[bytes] = []
        """The answers to pings, which are still to be sent."""

    def _receive_frame(self, frame: Any) -> list[events.Event]:  # noqa: ANN401 - of hyperframe
        if frame.type == _PING and "ACK" not in frame.flags:
            self.pongs.append(_PONG_HEAD + frame.opaque_data)
            return []
        return super()._receive_frame(frame)

    @property
    def open_inbound_streams(self) -> int:
        """``h2`` walks all streams here for each new one, to enforce a limit and to drop those that
        are closed. The limit is ours, so the walk is needed only now and then."""
        if len(self.streams) >= self._tidy_at:
            self._tidy_at = 2 * super().open_inbound_streams + 16
        return 0


class _GrpcCall(OpenCall):
    """A call on one stream of HTTP/2."""

    connection: GrpcConnection
    stream_id: int
    head: tuple[tuple[bytes, bytes], ...] = _BEGIN
    has_begun = False
    """Whether the response's headers have been sent."""
    owed = 0
    """Bytes received for which the stream's window has not been reopened."""
    backlog = 0
    """What it adds to its connection's backlog."""

    def cut(self) -> Proto | None:
        return cut_message(self.inbox, self.method.request)

    def without_request(self) -> Proto:
        raise RpcError(Code.INTERNAL, "grpc: the call was closed without a request")

    def queue(self, response: bytes) -> None:
        self.outbox += len(response).to_bytes(_MESSAGE_HEAD_BYTES)
        self.outbox += response
        self.connection.frames.spend(-FRAMES_PER_RESPONSE)

    async def turn(self) -> None:
        while not self.connection.has_room.is_set():
            await self.connection.has_room.wait()

    def want_more(self) -> None:
        if self.owed >= STREAM_WINDOW_BYTES // 2:
            self.connection.reopen(self)

    def wake(self) -> None:
        self.connection.wake(self)


class GrpcConnection(asyncio.Protocol):
    """The connection of one gRPC client. ``connections`` has all of the port's, those that have
    been idle longest first."""

    def __init__(self, board: Switchboard, connections: dict[GrpcConnection, None]) -> None:
        self._board = board
        self._connections = connections
        self._loop = asyncio.get_running_loop()
        self._h2 = _Http2()
        self._transport: asyncio.Transport
        self._calls: dict[int, _GrpcCall] = {}
        self._ready: dict[_GrpcCall, None] = {}  # they have something to send, in turn
        self._input = bytearray()
        self._preface_bytes = _PREFACE_BYTES
        self._header_bytes = 0
        self._owed = 0
        self._last_id = 1 << 31  # of streams, in a GOAWAY: a second one may not name a higher one
        self._address = ("", "")  # the last :authority, and its URL
        self._reading: asyncio.Handle | None = None
        self._writing: asyncio.Handle | None = None
        self._ponging: asyncio.Handle | None = None
        self._is_full = False
        self._is_closed = False
        self._backlog = 0
        self.has_room = asyncio.Event()
        """Whether the backlog is within its limit."""
        self.has_room.set()
        self.frames = TokenBucket(IDLE_FRAMES_PER_S, IDLE_FRAMES_BURST, self._loop.time())
        """What the client may send without getting a response."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the settings, and evict an idle connection if there are too many."""
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(high=WRITE_BYTES)
        # No number of streams is announced: clients would wait at it in silence, perhaps for ever.
        self._h2.local_settings = Settings(
            client=False,
            initial_values={
                SettingCodes.INITIAL_WINDOW_SIZE: STREAM_WINDOW_BYTES,
                SettingCodes.MAX_HEADER_LIST_SIZE: HEADER_BYTES_MAX,
            },
        )
        self._h2.decoder.max_header_list_size = HEADER_BYTES_MAX
        self._h2.initiate_connection()
        self._h2.increment_flow_control_window(WINDOW_BYTES)
        session = transport.get_extra_info("ssl_object")
        self.certificate = session and session.getpeercert(binary_form=True)
        self._connections[self] = None
        if len(self._connections) > CONNECTIONS_MAX:
            idle = next(each for each in self._connections if not each._calls)  # noqa: SLF001
            if idle is self:
                held = Counter(each.certificate for each in self._connections)
                idle = max(reversed(self._connections), key=lambda each: held[each.certificate])
            why = f"more than {CONNECTIONS_MAX} connections (CONNECTIONS_MAX)"
            idle.close(ErrorCodes.ENHANCE_YOUR_CALM, why)

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002
        """Cancel the connection's calls."""
        self._is_closed = True
        self._connections.pop(self, None)
        for call in tuple(self._calls.values()):
            self._forget(call)
        for handle in (self._reading, self._writing, self._ponging):
            if handle is not None:
                handle.cancel()

    def go_away(self, code: ErrorCodes = ErrorCodes.NO_ERROR, why: str = "") -> None:
        """Tell the client to make no more calls here. After a GOAWAY of its own, ``h2`` would not
        finish those that are open."""
        self._last_id = min(self._last_id, self._h2.highest_inbound_stream_id)
        body = self._last_id.to_bytes(4) + code.to_bytes(4) + why.encode()
        frame = len(body).to_bytes(3) + bytes([_GOAWAY, 0, 0, 0, 0, 0]) + body
        if not self._transport.is_closing():
            self._transport.write(self._h2.data_to_send() + frame)

    def close(self, code: ErrorCodes = ErrorCodes.NO_ERROR, why: str = "") -> None:
        """Say why, and close the connection. What its socket does not take at once is lost."""
        self.go_away(code, why)
        self._transport.abort()
        self.connection_lost(None)

    def data_received(self, data: bytes) -> None:
        """Read frames, unless that has to wait."""
        self._input += data
        if self._reading is None:
            self._read()

    def _read(self) -> None:
        """Handle one turn's frames. No more is taken from the socket until all are handled."""
        self._reading = None
        if self._is_closed:
            return
        if self._transport.get_write_buffer_size() > UNREAD_BYTES_MAX:
            self._transport.pause_reading()  # until resume_writing
            return
        try:
            size, cost = self._whole_frames()
            happened = self._h2.receive_data(self._input[:size])
        except ProtocolError as error:
            self.close(error.error_code, str(error)[:_TEXT_BYTES_MAX])
            return
        del self._input[:size]
        for event in happened:
            self._handle(event)
        self._write_soon()
        self.frames.refill(self._loop.time())
        self.frames.spend(cost)
        wait_s = self.frames.debt_s
        if wait_s or cost >= FRAMES_PER_TURN:
            self._transport.pause_reading()
            self._reading = self._loop.call_later(wait_s, self._read)
        else:
            self._transport.resume_reading()

    def _whole_frames(self) -> tuple[int, int]:
        """How many bytes of the input to handle now, and how many small frames they are worth.
        Sizes are checked here, because ``h2`` would first collect 16 MiB of a frame, and decode
        1 MiB of headers. Raises :class:`ProtocolError`."""
        data, cost = self._input, 0
        at = min(self._preface_bytes, len(data))
        self._preface_bytes -= at
        while cost < FRAMES_PER_TURN and len(data) >= at + _FRAME_HEAD_BYTES:
            size, kind = int.from_bytes(data[at : at + 3]), data[at + 3]
            if size > FRAME_BYTES_MAX:
                error = ProtocolError(f"a frame is above {FRAME_BYTES_MAX} bytes (FRAME_BYTES_MAX)")
                error.error_code = ErrorCodes.FRAME_SIZE_ERROR
                raise error
            if len(data) < at + _FRAME_HEAD_BYTES + size:
                break
            at += _FRAME_HEAD_BYTES + size
            self._header_bytes = size + (self._header_bytes if kind == _CONTINUATION else 0)
            if self._header_bytes > HEADER_BYTES_MAX:
                raise ProtocolError(
                    f"headers are above {HEADER_BYTES_MAX} bytes (HEADER_BYTES_MAX)"
                )
            cost += 1 if kind == _DATA else 1 + size // 64
            if kind == _SETTINGS:  # it may change each stream
                cost += len(self._calls) // 16
        return at, cost

    def _handle(self, event: events.Event) -> None:
        call = self._calls.get(getattr(event, "stream_id", 0))
        if isinstance(event, events.RequestReceived):
            self._begin(event.stream_id, dict(event.headers))
        elif isinstance(event, events.DataReceived):
            self._owed += event.flow_controlled_length
            if call is not None:
                call.owed += event.flow_controlled_length
                call.feed(event.data)
                if call.status is None and len(event.data) >= FRAME_BYTES_MAX // 16:
                    self.frames.spend(-1)  # a large request is no flood
        elif isinstance(event, events.RemoteSettingsChanged):
            self._settings_changed()
        elif isinstance(event, events.ConnectionTerminated):
            self.close()
        elif call is None:
            return
        elif isinstance(event, events.StreamEnded):
            call.feed(b"", is_last=True)
        elif isinstance(event, events.StreamReset):
            self._forget(call)
        elif isinstance(event, events.WindowUpdated) and call.outbox:
            self._ready[call] = None

    def _settings_changed(self) -> None:
        if len(self._h2.remote_settings) > SETTINGS_MAX:
            why = f"more than {SETTINGS_MAX} kinds of settings (SETTINGS_MAX)"
            self.close(ErrorCodes.ENHANCE_YOUR_CALM, why)
        # A large table would keep the text of each error. Setting a size that is already set
        # would make the encoder forget to announce it.
        if self._h2.encoder.header_table_size > HEADER_BYTES_MAX:  # noqa: PLR1730
            self._h2.encoder.header_table_size = HEADER_BYTES_MAX
        # The windows of streams may have grown.
        self._ready.update((call, None) for call in self._calls.values() if call.outbox)

    def _begin(self, stream_id: int, headers: dict[bytes, bytes]) -> None:
        if self._is_closed:
            return
        host = headers.get(b":authority", b"").decode("latin-1")
        origin, timeout = (
            headers[name].decode("latin-1") if name in headers else None
            for name in (b"origin", b"grpc-timeout")
        )
        token = (headers.get(b"token") or headers.get(b"authorization", b"")).decode("latin-1")
        session = self._transport.get_extra_info("ssl_object")
        visitor = Visitor(session, host, origin, is_grpc=True, token=token)
        method = METHODS.get(headers.get(b":path", b"").decode("latin-1"), _UNKNOWN)
        call = _GrpcCall(self._board, self._transport, method, visitor)
        call.connection, call.stream_id = self, stream_id
        refusal = self._refusal(headers)
        if foreign := not_grpc(headers):
            call.head = (b":status", b"%d" % foreign[0]), (b"allow", b"POST"), *_BEGIN[1:]
            refusal = RpcError(Code.INVALID_ARGUMENT, foreign[1])
        self._calls[stream_id] = call
        if refusal is not None:
            call.end(refusal)
            return
        if self._address[0] != host or not host:
            self._address = host, url_of(self._transport, host)
        needs_leader = headers.get(b"hasleader") == b"true"
        has_few = len(self._calls) <= STREAMS_MIN
        call.start(self._address[1], timeout, needs_leader=needs_leader, is_exempt=has_few)

    def _refusal(self, headers: dict[bytes, bytes]) -> RpcError | None:
        if headers.get(b"grpc-encoding", b"identity") != b"identity":
            return RpcError(Code.UNIMPLEMENTED, _NO_COMPRESSION)
        if len(self._calls) >= STREAMS_MAX:
            text = f"this connection has {STREAMS_MAX} open calls (STREAMS_MAX): end some"
            return RpcError(Code.RESOURCE_EXHAUSTED, text, "streams")
        return None

    def _forget(self, call: _GrpcCall) -> None:
        del self._calls[call.stream_id]
        call.close()
        self._ready.pop(call, None)
        if not self._calls and not self._is_closed:
            self._connections[self] = self._connections.pop(self)

    def reopen(self, call: _GrpcCall) -> None:
        """Let the client send on ``call``'s stream as much as it has sent."""
        self._h2.increment_flow_control_window(call.owed, call.stream_id)
        call.owed = 0
        self._write_soon()

    def wake(self, call: _GrpcCall) -> None:
        """Send what ``call`` has, with the next write."""
        self._count_backlog(call)
        self._ready[call] = None
        self._write_soon()

    def _count_backlog(self, call: _GrpcCall) -> None:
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
        if self._owed >= WINDOW_BYTES // 2:
            self._h2.increment_flow_control_window(self._owed)
            self._owed = 0
        room = 0 if self._is_full else WRITE_BYTES
        for call in tuple(self._ready):
            if not call.outbox or (room > 0 and self._h2.outbound_flow_control_window > 0):
                room -= self._send(call, room)
        data, pongs = self._h2.data_to_send(), self._h2.pongs
        if data or len(pongs) > 1:
            self._transport.write(data + b"".join(pongs))
            pongs.clear()
        elif pongs and self._ponging is None:
            self._ponging = self._loop.call_later(PING_S, self._pong)
        if self._ready and not self._is_full and self._h2.outbound_flow_control_window > 0:
            self._write_soon()

    def _pong(self) -> None:
        self._ponging = None
        if self._h2.pongs and not self._transport.is_closing():
            self._transport.write(b"".join(self._h2.pongs))
            self._h2.pongs.clear()

    def _send(self, call: _GrpcCall, room: int) -> int:
        """Send what the windows allow of ``call``'s responses, about ``room`` bytes at most, and
        then its status. Returns the number of bytes."""
        h2, stream_id, sent = self._h2, call.stream_id, 0
        del self._ready[call]
        if call.outbox and not call.has_begun:
            call.has_begun = True
            h2.send_headers(stream_id, _BEGIN)
        while (
            call.outbox and sent < room and (window := h2.local_flow_control_window(stream_id)) > 0
        ):
            data = call.take(min(window, FRAME_BYTES_MAX))
            h2.send_data(stream_id, data)
            sent += len(data)
        self._count_backlog(call)
        self.frames.spend(-(sent >> 10))  # the client answers with window updates and pings
        if call.outbox:
            if h2.streams[stream_id].outbound_flow_control_window > 0:
                self._ready[call] = None  # behind the others
        elif call.status is not None:
            trailers = _trailers(call.status)
            h2.send_headers(
                stream_id, trailers if call.has_begun else call.head + trailers, end_stream=True
            )
            if not call.is_half_closed:
                h2.reset_stream(stream_id)
            if call.has_request and not call.has_begun:
                self.frames.spend(-FRAMES_PER_RESPONSE)  # a handler's error is a response too
            self._forget(call)
        return sent
