"""The known floods, through the port. Work is counted, not timed: a connection gets a small burst
and next to no more, so a flood that is paid for comes to a stop."""

import asyncio
import socket
from collections import Counter, defaultdict
from contextlib import asynccontextmanager

import hpack
import pytest

from tests.add_ons.etcd.wire.http2.written import (
    CONTINUATION,
    DATA,
    END,
    GOAWAY,
    HEADERS,
    MOST,
    PADDED,
    PING,
    PRIORITY,
    REQUEST,
    WHOLE,
    block,
    frame,
    headers,
    reset,
    settings,
    window,
)  # fmt: skip
from tests.add_ons.etcd.wire.served import (
    RANGE,
    WATCH,
    framed,
    headers_of,
    raw,
    staged,
    until,
    watching,
)
from trex_paxos.etcd.rpc import AT_ONCE_BYTES_MAX
from trex_paxos.etcd.wire import grpc as wire
from trex_paxos.etcd.wire.http2.connection import Http2
from trex_paxos.etcd.wire.messages import RangeRequest

BURST, TURN = 500, wire.FRAMES_PER_TURN
GET, STREAMING = block(headers_of(RANGE).items()), block(headers_of(WATCH).items())
WAIT = framed(RangeRequest(key=b"wait"))
HUFFMAN = hpack.Encoder().encode([*REQUEST, ("a", "0" * 15_000)])


class Flooded:
    """The flooding client, its connection at the server, and the frames of each turn there."""

    def __init__(self, stage, client, other, connection, turns):
        self.stage, self.client, self.other = stage, client, other
        self.connection, self.turns = connection, turns
        self.http2, self.transport = connection._http2, connection._transport

    async def stopped(self):
        """Wait until the flood is no longer read. Meanwhile another client is answered."""
        await until(lambda: not self.transport.is_reading())
        before = None
        while before != len(self.turns):
            before = len(self.turns)
            for _ in range(3):
                assert await self.other.ask() == (0, "")
        assert not self.transport.is_closing() and not self.transport.is_reading()
        assert max(self.turns) <= TURN
        assert len(self.http2._input) <= (256 + 17) << 10, "one read of the socket, and a frame"


@pytest.fixture
def flooded(monkeypatch):
    connections, turns, frames = [], defaultdict(list), Counter()
    made, events, one = wire.GrpcConnection.connection_made, Http2.events, Http2._frame

    def connection_made(self, transport):
        connections.append(self)
        made(self, transport)

    def counted_frame(self, *arguments):
        frames[self] += 1
        return one(self, *arguments)

    def counted_turn(self, cost_max):
        yield from events(self, cost_max)
        turns[self].append(frames.pop(self, 0))

    monkeypatch.setattr(wire.GrpcConnection, "connection_made", connection_made)
    monkeypatch.setattr(Http2, "_frame", counted_frame)
    monkeypatch.setattr(Http2, "events", counted_turn)

    @asynccontextmanager
    async def flooding(first=b"", window=None, per_s=0.001):
        """``first`` is free. Then the client has ``BURST``, and gains ``per_s``."""
        async with staged() as stage, raw(stage, window=window) as client:
            client.writer.write(first)
            await client.settled()
            (connection,) = connections
            now_s = asyncio.get_running_loop().time()
            connection.frames = wire.TokenBucket(per_s, BURST, now_s)
            turns.clear()
            async with raw(stage) as other:
                try:
                    yield Flooded(stage, client, other, connection, turns[connection._http2])
                finally:
                    connection._transport.abort()

    return flooding


def call(stream):
    return frame(HEADERS, stream, GET, WHOLE) + frame(DATA, stream, WAIT, END)


def watch(stream, key=b"k"):
    return frame(HEADERS, stream, STREAMING, WHOLE) + frame(
        DATA, stream, framed(watching(key)), END
    )


OPEN = frame(HEADERS, 1, STREAMING, WHOLE)
LARGE_ENTRY = frame(HEADERS, 1, STREAMING + hpack.Encoder().encode([("a", "b" * 4000)]), WHOLE)
FLOODS = {
    # What comes first; what is repeated, by a new stream's id; what each of its frames must cost.
    "resets": (b"", lambda n: call(n) + reset(n), 1),
    "resets for a window of 0": (b"", lambda n: call(n) + window(n, 0), 1),
    "resets for too large a window": (b"", lambda n: call(n) + window(n, MOST), 1),
    "resets for late DATA": (b"", lambda n: call(n) + frame(DATA, n), 1),
    "resets for malformed requests": (b"", lambda n: headers(n, REQUEST[1:]), 1),
    "requests that are refused": (b"", lambda n: headers(n, flags=END), 1),
    "empty CONTINUATION": (b"", lambda n: frame(HEADERS if n == 3 else CONTINUATION, 3), 1),
    "small CONTINUATION": (b"", lambda n: frame(HEADERS if n == 3 else CONTINUATION, 3, b"a"), 1),
    "settings": (b"", lambda _: settings(), 1),
    "long settings": (b"", lambda _: settings(*[(1, 0)] * 64), 7),
    "settings that move many windows": (
        b"".join(frame(HEADERS, n, STREAMING, WHOLE) for n in range(1, 320, 2)),
        lambda n: settings((4, n % 4)),
        11,
    ),
    "pings": (b"", lambda _: frame(PING, 0, bytes(8)), 1),
    "empty DATA": (OPEN, lambda _: frame(DATA, 1), 1),
    "only padding": (OPEN, lambda _: frame(DATA, 1, b"\xff" + bytes(255), PADDED), 1),
    "DATA of a closed stream": (OPEN + reset(1), lambda _: frame(DATA, 1, bytes(2000)), 1),
    "priorities": (b"", lambda n: frame(PRIORITY, n, (n + 2).to_bytes(4) + b"\0"), 1),
    "unknown frames": (b"", lambda _: frame(99), 1),
    "goodbyes": (b"", lambda _: frame(GOAWAY, 0, bytes(8)), 1),
    "bombs of many fields": (b"", lambda n: frame(HEADERS, n, b"\x90" * 63, WHOLE), 4),
    "bombs of a large entry": (LARGE_ENTRY, lambda n: frame(HEADERS, n, b"\xbe" * 4, WHOLE), 1),
    "Huffman code": (b"", lambda n: frame(HEADERS, n, HUFFMAN, WHOLE | END), 140),
    "sizes of the table": (b"", lambda n: frame(HEADERS, n, b"\x20" * 16, WHOLE), 1),
}


@pytest.mark.parametrize("name", FLOODS)
async def test_a_flood_is_read_only_as_far_as_it_is_paid_for(flooded, name):
    first, repeated, cost = FLOODS[name]
    async with flooded(first) as flood:
        calls = len(flood.http2.streams)
        flood.client.writer.write(b"".join(map(repeated, range(3, 4 * BURST // cost + 20, 2))))
        await flood.stopped()
        assert BURST / 3 < sum(flood.turns) * cost <= BURST + max(TURN, cost)
        assert max(flood.turns) <= TURN // cost + 1
        assert len(flood.http2.streams) <= calls + 1 and len(flood.stage.board.tasks) <= calls + 1
        assert len(flood.http2._resets) <= 256 and len(flood.http2.pongs) <= 1


async def test_a_flood_is_read_on_at_the_rate(flooded):
    async with flooded(per_s=20_000) as flood:
        loop, count = asyncio.get_running_loop(), BURST + 2000
        began_s = loop.time()
        flood.client.writer.write(frame(99) * count)
        await flood.client.settled()
        assert count <= sum(flood.turns) <= BURST + TURN + 20_000 * (loop.time() - began_s)


@pytest.mark.parametrize("stream", [0, 1])
async def test_windows_of_one_byte_earn_nothing(flooded, stream):
    first = window(0, 1 << 30) if stream else b""
    first += settings((4, 0 if stream else 1 << 30)) + watch(1, b"flood")
    async with flooded(first) as flood:
        await until(lambda: flood.stage.sent and not (stream == 0 and flood.http2.window))
        sent = flood.stage.sent
        flood.client.writer.write(window(stream, 1) * 4 * BURST)
        await flood.stopped()
        assert sum(flood.turns) <= BURST + 2 * TURN
        assert flood.stage.sent <= sent + 3 and flood.stage.board.queued.total < 100_000


async def dripped(flood, pieces):
    """How many pieces are read, if each is sent when the last has been read."""
    for count, piece in enumerate(pieces):
        if not flood.transport.is_reading():
            return count
        turns = len(flood.turns)
        flood.client.writer.write(piece)
        while len(flood.turns) == turns:
            await asyncio.sleep(0)
    pytest.fail("all were read")


async def test_bytes_that_come_one_at_a_time_are_paid_for(flooded):
    async with flooded(OPEN) as flood:
        data = frame(DATA, 1, bytes(2 * BURST))
        assert await dripped(flood, (bytes([each]) for each in data)) <= BURST + 2
        await flood.stopped()


async def test_a_read_costs_more_if_many_calls_wait_for_the_window(flooded):
    """Each read is followed by a look at all of them."""
    first = settings((4, 1 << 30)) + watch(1, b"flood")
    async with flooded(first) as flood:
        await until(lambda: not flood.http2.window)
        flood.client.writer.write(b"".join(map(watch, range(3, 2051, 2))))
        flood.connection.frames = wire.TokenBucket(0.001, 10**6)
        await until(lambda: flood.stage.waiting == 1024)
        await flood.client.settled()
        flood.connection.frames = wire.TokenBucket(1e-9, BURST)
        assert await dripped(flood, [window(0, 1)] * BURST) <= BURST // 4


async def test_gets_that_are_answered_at_once_stop_if_their_client_never_reads(
    flooded, monkeypatch
):
    monkeypatch.setattr(wire, "STREAMS_MAX", 100)
    monkeypatch.setattr(wire, "WRITE_BYTES", 32 << 10)
    monkeypatch.setattr(wire, "UNREAD_BYTES_MAX", 320 << 10)
    answered = []

    def at_once(request, _caller):
        if request.key != b"at once":
            return None
        answered.append(request)
        return bytes(AT_ONCE_BYTES_MAX)

    body = framed(RangeRequest(key=b"at once", limit=AT_ONCE_BYTES_MAX))
    async with flooded(window=1 << 30, per_s=10**9) as flood:
        flood.stage.board.short_cuts = {RANGE: at_once}
        flood.client.writer.transport.pause_reading()
        flood.transport.get_extra_info("socket").setsockopt(
            socket.SOL_SOCKET, socket.SO_SNDBUF, 4096
        )
        streams = range(1, 8000, 2)
        gets = (frame(HEADERS, n, GET, WHOLE) + frame(DATA, n, body, END) for n in streams)
        flood.client.writer.write(b"".join(gets))  # in one piece, so that the first turn is full
        await until(lambda: flood.transport.get_write_buffer_size() > wire.UNREAD_BYTES_MAX)
        await flood.stopped()
        assert TURN // 4 <= len(answered) < 1000 and sum(flood.turns) < 8000
        assert flood.transport.get_write_buffer_size() < wire.UNREAD_BYTES_MAX + wire.WRITE_BYTES
        assert len(flood.http2.streams) <= 100 + TURN and flood.stage.board.queued.total < 1 << 20
        flood.client.writer.transport.resume_reading()
        await flood.client.status(7999)
