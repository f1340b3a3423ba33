"""One connection as a state machine: bytes in, events and bytes out."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, TypeAlias

import msgspec

from trex_paxos.etcd.wire.http2 import frames
from trex_paxos.etcd.wire.http2.frames import (
    ACK,
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    FIRST_WINDOW_BYTES,
    FRAME_BYTES_MAX,
    GOAWAY,
    HAS_PRIORITY,
    HEAD,
    HEAD_BYTES,
    HEADERS,
    NUMBER_MAX,
    PADDED,
    PING,
    PREFACE,
    PRIORITY,
    PUSH_PROMISE,
    RST_STREAM,
    SETTING,
    SETTINGS,
    WINDOW_UPDATE,
    Fault,
    Http2Error,
    frame,
)
from trex_paxos.etcd.wire.http2.headers import (
    EMPTY_TABLE,
    HEADER_BYTES_MAX,
    Fields,
    HeaderReader,
    too_large,
)

SETTINGS_MAX: Final = 64
"""Maximum number of settings in one frame."""
STREAM_WINDOW_BYTES: Final = 256 << 10
"""What a client may send on a stream before :meth:`Http2.reopen`."""
WINDOW_BYTES: Final = 16 << 20
"""The window of a connection. This window is reopened at once, so that no stream holds up
another."""
RESETS_KEPT: Final = 256
"""Number of reset streams whose late frames get no further reset."""

_OF_CONNECTION: Final = frozenset((SETTINGS, PING, GOAWAY))
_OF_STREAM: Final = frozenset((DATA, HEADERS, PRIORITY, RST_STREAM))
_SIZES: Final = {PRIORITY: 5, RST_STREAM: 4, PING: 8, WINDOW_UPDATE: 4}
_PRIORITY_BYTES: Final = 5
_GOAWAY_BYTES_MIN: Final = 8


class Http2Stream(msgspec.Struct, eq=False, gc=False):
    """An open stream. The connection's owner only reads ``id`` and ``is_half_closed``."""

    id: int
    expected: int | None
    """The number of bytes that ``content-length`` still promises."""
    is_half_closed: bool
    """True if the client has sent the whole request."""
    window: int = STREAM_WINDOW_BYTES
    """The number of bytes that the client may still send."""
    credit: int = 0
    """The number of bytes that may be sent to the client, beyond the initial window of the client's
    settings."""


class Requested(msgspec.Struct, gc=False):
    """A request has begun. If the stream is half closed, the request has no body."""

    stream: Http2Stream
    fields: Fields


class Received(msgspec.Struct, gc=False):
    """A piece of a request's body has come: the last piece, if the stream is half closed."""

    stream: Http2Stream
    data: bytes


class Widened(msgspec.Struct, gc=False):
    """More may be sent on a stream; None: on all streams."""

    stream: Http2Stream | None


class Dropped(msgspec.Struct, gc=False):
    """A stream was reset, by the client or because of the client's error. Nothing may be sent on
    the stream."""

    stream: Http2Stream


Http2Event: TypeAlias = Requested | Received | Widened | Dropped


class Http2:
    """The server's side of a connection. The owner calls :meth:`feed` and then :meth:`events`,
    answers with the ``send_`` methods, and writes what :meth:`take` returns.

    The server announces no limit on streams, at which clients would wait in silence: the owner ends
    the streams that are too many. A client's GOAWAY changes nothing, since that frame only concerns
    pushes (6.8)."""

    def __init__(self) -> None:
        self.streams: Final[dict[int, Http2Stream]] = {}
        self.window = FIRST_WINDOW_BYTES
        """The number of bytes that may be sent on all streams together."""
        self.pongs: Final[list[bytes]] = []
        """The answers to pings. The owner decides when to send them, and removes them."""
        self.cost = 0
        """How many small frames the last :meth:`events` were worth."""
        self._input, self._at = b"", 0
        self._preface = PREFACE
        self._has_settings = False
        self._first_window = FIRST_WINDOW_BYTES
        self._owed = 0
        self._highest, self._last = 0, NUMBER_MAX
        self._resets: dict[int, None] = {}
        self._reader = HeaderReader()
        self._unfinished: tuple[int, int, bytes] | None = None
        """The stream, the flags and the start of a block that CONTINUATION must go on with."""
        self._before_block = EMPTY_TABLE
        own = SETTING.pack(frames.INITIAL_WINDOW_SIZE, STREAM_WINDOW_BYTES)
        own += SETTING.pack(frames.MAX_HEADER_LIST_SIZE, HEADER_BYTES_MAX)
        self._output = [frame(SETTINGS, 0, 0, own)]  # 3.4
        self._widen(0, WINDOW_BYTES)

    # --- from the client --------------------------------------------------------------------

    def feed(self, data: bytes) -> None:
        """Take bytes from the client."""
        self._input, self._at = self._input[self._at :] + data, 0

    def events(self, cost_max: int) -> Iterator[Http2Event]:
        """Read whole frames and yield their events, until the frames have cost ``cost_max``. A
        frame costs 1, and unless it is DATA, 1 more for each 64 bytes. Each event must be handled
        before the next is asked for. Raises :class:`Http2Error` if the client breaks the protocol
        or a limit: then call only :meth:`go_away`."""
        data, self.cost = self._input, 0
        if self._preface:
            start = data[self._at : self._at + len(self._preface)]
            if not self._preface.startswith(start):  # 3.4
                raise Http2Error("this is not the preface of HTTP/2")
            self._preface, self._at = self._preface[len(start) :], self._at + len(start)
        while self.cost < cost_max and (at := self._at + HEAD_BYTES) <= len(data):
            size, flags, stream_id = HEAD.unpack_from(data, self._at)
            size, kind = size >> 8, size & 0xFF
            if size > FRAME_BYTES_MAX:  # 4.2
                why = f"a frame is above {FRAME_BYTES_MAX} bytes (FRAME_BYTES_MAX)"
                raise Http2Error(why, Fault.FRAME_SIZE_ERROR)
            if at + size > len(data):
                break
            self._at = at + size
            self.cost += 1 if kind == DATA else 1 + size // 64
            if event := self._frame(kind, flags, stream_id & NUMBER_MAX, data[at : at + size]):
                yield event
        if self.cost < cost_max:  # a connection that waits keeps only the unfinished frame
            self._input, self._at = data[self._at :], 0

    def _frame(self, kind: int, flags: int, stream_id: int, body: bytes) -> Http2Event | None:
        if self._unfinished is not None:
            first_id, first_flags, start = self._unfinished
            if kind != CONTINUATION or stream_id != first_id:  # 4.3, 6.10
                raise Http2Error("a block of headers is interrupted")
            return self._block(first_flags | flags & END_HEADERS, stream_id, start + body)
        if not self._has_settings and (kind != SETTINGS or flags & ACK):  # 3.4
            raise Http2Error("the first frame is not SETTINGS")
        if kind in (_OF_CONNECTION if stream_id else _OF_STREAM):  # 6
            raise Http2Error(f"a frame of type {kind} may not have the stream {stream_id}")
        if kind == DATA:
            return self._data(flags, stream_id, body)
        if kind == HEADERS:
            if flags & (PADDED | HAS_PRIORITY):
                body = _content(flags, body, _PRIORITY_BYTES if flags & HAS_PRIORITY else 0)
            return self._block(flags, stream_id, body)
        return self._control(kind, flags, stream_id, body)

    def _control(self, kind: int, flags: int, stream_id: int, body: bytes) -> Http2Event | None:
        size = len(body)
        if size != _SIZES.get(kind, size) or (kind == GOAWAY and size < _GOAWAY_BYTES_MIN):  # 6
            raise Http2Error(f"a frame of type {kind} has {size} bytes", Fault.FRAME_SIZE_ERROR)
        if kind == WINDOW_UPDATE:
            return self._window_update(stream_id, int.from_bytes(body) & NUMBER_MAX)
        if kind == SETTINGS:
            return self._settings(flags, body)
        if kind == RST_STREAM and self._stream(stream_id):
            return Dropped(self.streams.pop(stream_id))
        if kind == PING and not flags & ACK:  # 6.7
            self.pongs.append(frame(PING, ACK, 0, body))
        if kind in (PUSH_PROMISE, CONTINUATION):  # 8.4, 6.10
            raise Http2Error(f"a frame of type {kind} is not expected")
        return None  # also for priorities (5.3.2) and unknown types (5.5)

    def _stream(self, stream_id: int) -> Http2Stream | None:
        """An open stream; None for a closed stream. Raises :class:`Http2Error` for a stream that
        was never opened (5.1)."""
        stream = self.streams.get(stream_id)
        if stream is None and (stream_id > self._highest or not stream_id % 2):
            raise Http2Error(f"stream {stream_id} was never opened")
        return stream

    def _data(self, flags: int, stream_id: int, body: bytes) -> Http2Event | None:
        stream, data = self._stream(stream_id), _content(flags, body) if flags & PADDED else body
        self._owed += len(body)  # 6.9: also if the frame is dropped
        if self._owed >= WINDOW_BYTES // 2:
            self._widen(0, self._owed)
            self._owed = 0
        if stream is None or stream.is_half_closed:  # 6.1
            return self._reset(stream_id, Fault.STREAM_CLOSED)
        stream.window -= len(body)
        if stream.window < 0:  # 6.9.1
            raise Http2Error(f"stream {stream_id} is above its window", Fault.FLOW_CONTROL_ERROR)
        return self._body(stream, data, flags)

    def _body(self, stream: Http2Stream, data: bytes, flags: int) -> Http2Event | None:
        stream.is_half_closed = flags & END_STREAM != 0
        if stream.expected is not None:  # 8.1.1
            stream.expected -= len(data)
            if stream.expected < 0 or (stream.is_half_closed and stream.expected):
                return self._reset(stream.id, Fault.PROTOCOL_ERROR)
        return Received(stream, data)

    def _block(self, flags: int, stream_id: int, block: bytes) -> Http2Event | None:
        if len(block) > HEADER_BYTES_MAX:
            raise too_large(Fault.PROTOCOL_ERROR)
        if not flags & END_HEADERS:
            self._unfinished = stream_id, flags, block
            return None
        self._unfinished = None
        # 4.3: decode even a dropped block, since it changes the table.
        fields = self._reader.read(block)
        self.cost += fields.count // 16  # one byte can stand for a field
        if stream_id <= self._highest or not stream_id % 2:
            return self._trailers(flags, stream_id, fields)
        self._highest, is_last = stream_id, flags & END_STREAM != 0
        if not fields.is_request or (is_last and fields.length):  # 8.1.1
            return self._reset(stream_id, Fault.PROTOCOL_ERROR)
        stream = self.streams[stream_id] = Http2Stream(stream_id, fields.length, is_last)
        return Requested(stream, fields)

    def _trailers(self, flags: int, stream_id: int, fields: Fields) -> Http2Event | None:
        stream = self._stream(stream_id)
        if stream is None and fields.has_pseudo and stream_id not in self._resets:  # 5.1.1
            raise Http2Error(f"a new stream must have an id above {self._highest}")
        if stream is None or stream.is_half_closed:  # 5.1
            return self._reset(stream_id, Fault.STREAM_CLOSED)
        if not (fields.is_trailer and flags & END_STREAM):  # 8.1
            return self._reset(stream_id, Fault.PROTOCOL_ERROR)
        return self._body(stream, b"", flags)

    def _window_update(self, stream_id: int, more: int) -> Http2Event | None:
        if not stream_id:
            self.window += more
            if not more:  # 6.9
                raise Http2Error("a window grows by nothing")
            _check_window(self.window)
            return None
        # 6.9: the client may not know yet that the stream is closed.
        if (stream := self._stream(stream_id)) is None:
            return None
        stream.credit += more
        if not more:
            return self._reset(stream_id, Fault.PROTOCOL_ERROR)
        if self._first_window + stream.credit > NUMBER_MAX:  # 6.9.1
            return self._reset(stream_id, Fault.FLOW_CONTROL_ERROR)
        return Widened(stream)

    def _settings(self, flags: int, body: bytes) -> Http2Event | None:
        if len(body) % SETTING.size or (flags & ACK and body):  # 6.5
            raise Http2Error(f"settings have {len(body)} bytes", Fault.FRAME_SIZE_ERROR)
        if flags & ACK:
            return None
        if len(body) > SETTINGS_MAX * SETTING.size:
            why = f"more than {SETTINGS_MAX} settings at once (SETTINGS_MAX)"
            raise Http2Error(why, Fault.ENHANCE_YOUR_CALM)
        self.cost += len(self.streams) // 16
        before = self._first_window
        most = max([0, *(each.credit for each in self.streams.values())])
        for name, value in SETTING.iter_unpack(body):  # 6.5.2
            if name == frames.INITIAL_WINDOW_SIZE:
                _check_window(value + most)  # 6.9.2
                self._first_window = value
            elif name == frames.HEADER_TABLE_SIZE:  # 4.3.1
                self._before_block = EMPTY_TABLE
            elif (name == frames.ENABLE_PUSH and value > 1) or (
                name == frames.MAX_FRAME_SIZE and not FRAME_BYTES_MAX <= value < 1 << 24
            ):
                raise Http2Error(f"the setting {name} cannot be {value}")
        self._has_settings = True
        self._output.append(frame(SETTINGS, ACK, 0, b""))  # 6.5.3
        return Widened(None) if self._first_window > before else None

    def _reset(self, stream_id: int, fault: Fault) -> Dropped | None:
        """Send a stream error (5.4.2). The error is sent only once: the client may have sent more
        meanwhile. Returns the event that reports the stream's end; None if the stream was not
        open."""
        if stream_id not in self._resets:
            self._output.append(frame(RST_STREAM, 0, stream_id, fault.to_bytes(4)))
            self._resets[stream_id] = None
            if len(self._resets) > RESETS_KEPT:
                del self._resets[next(iter(self._resets))]
        stream = self.streams.pop(stream_id, None)
        return None if stream is None else Dropped(stream)

    # --- to the client ----------------------------------------------------------------------

    def window_of(self, stream: Http2Stream) -> int:
        """The number of bytes that ``stream``'s own window lets through. The number may be negative
        (6.9.2)."""
        return self._first_window + stream.credit

    def send_headers(self, stream: Http2Stream, block: bytes, *, is_last: bool = False) -> None:
        """Send a ``block`` that ``headers.encoded`` has made, and that fits a frame. The last block
        closes the stream, and asks a client that is still sending to stop (8.1)."""
        flags = END_HEADERS | END_STREAM if is_last else END_HEADERS
        self._output.append(frame(HEADERS, flags, stream.id, self._before_block + block))
        self._before_block = b""
        if is_last:
            self._close(stream)

    def end(self, stream: Http2Stream) -> None:
        """End a response that has no trailers."""
        self._output.append(frame(DATA, END_STREAM, stream.id, b""))
        self._close(stream)

    def break_off(self, stream: Http2Stream) -> None:
        """End a response that is not whole, by resetting the stream with INTERNAL_ERROR."""
        self._reset(stream.id, Fault.INTERNAL_ERROR)

    def _close(self, stream: Http2Stream) -> None:
        if stream.is_half_closed:
            del self.streams[stream.id]
        else:
            self._reset(stream.id, Fault.NO_ERROR)

    def send_data(self, stream: Http2Stream, data: bytes) -> None:
        """Send ``data``, which must fit both :attr:`window` and :meth:`window_of` (6.9.1)."""
        self.window -= len(data)
        stream.credit -= len(data)
        assert self.window >= 0 <= self._first_window + stream.credit
        for at in range(0, len(data), FRAME_BYTES_MAX):
            piece = data[at : at + FRAME_BYTES_MAX]
            self._output += HEAD.pack(len(piece) << 8 | DATA, 0, stream.id), piece

    def reopen(self, stream: Http2Stream) -> bool:
        """Let the client send a whole window on ``stream`` again, if half of the window is used.
        Returns True if there is something to :meth:`take` for that."""
        if stream.window > STREAM_WINDOW_BYTES // 2 or stream.is_half_closed:
            return False
        self._widen(stream.id, STREAM_WINDOW_BYTES - stream.window)
        stream.window = STREAM_WINDOW_BYTES
        return True

    def _widen(self, stream_id: int, more: int) -> None:
        self._output.append(frame(WINDOW_UPDATE, 0, stream_id, more.to_bytes(4)))

    def go_away(self, fault: Fault = Fault.NO_ERROR, why: str = "") -> None:
        """Tell the client to open no more streams. Open streams go on (6.8). The owner must refuse
        any stream that is opened later, since the client may send that request again elsewhere
        (8.7)."""
        self._last = min(self._last, self._highest)  # a second GOAWAY may not name a higher stream
        body = self._last.to_bytes(4) + fault.to_bytes(4) + why.encode()
        self._output.append(frame(GOAWAY, 0, 0, body))

    def take(self) -> bytes:
        """Remove and return what is to be sent, but for :attr:`pongs`."""
        data = b"".join(self._output)
        self._output.clear()
        return data


def _content(flags: int, body: bytes, skipped: int = 0) -> bytes:
    """A frame's body without the padding, and without ``skipped`` bytes at the start (6.1, 6.2).
    Raises :class:`Http2Error` if the body is too short for them."""
    start = skipped + (1 if flags & PADDED else 0)
    if len(body) < start:  # 4.2
        raise Http2Error("a frame is too short for its flags", Fault.FRAME_SIZE_ERROR)
    end = len(body) - (body[0] if flags & PADDED else 0)
    if end < start:
        raise Http2Error("a frame is shorter than its padding")
    return body[start:end]


def _check_window(size: int) -> None:
    if size > NUMBER_MAX:  # 6.9.1
        raise Http2Error("a window is above 2 GiB", Fault.FLOW_CONTROL_ERROR)
