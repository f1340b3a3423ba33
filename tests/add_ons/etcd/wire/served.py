"""A port with test handlers, and a client that writes raw HTTP/2 frames."""

from __future__ import annotations

import asyncio
import socket
from collections import defaultdict
from contextlib import asynccontextmanager

import anyio
import grpc
import hpack
from hyperframe import frame as frames

from tests.helpers.waiting import until_async
from trex_paxos.etcd.rpc import Code, RpcError
from trex_paxos.etcd.wire import messages
from trex_paxos.etcd.wire.port import serving

RANGE = "/etcdserverpb.KV/Range"
PUT = "/etcdserverpb.KV/Put"
WATCH = "/etcdserverpb.Watch/Watch"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
SOON_S = 60
until = until_async  # all tests of the wire are asynchronous


class Stage:
    """The handlers, and what they have seen."""

    def __init__(self):
        self.requests, self.ended, self.visitors = [], [], []
        self.waiting = self.cancelled = self.sent = 0
        self.release = asyncio.Event()
        self.has_leader, self.refusal, self.grant = True, None, None
        self.handlers = {
            RANGE: self.range,
            PUT: self.put,
            WATCH: self.watch,
            KEEP_ALIVE: self.keep_alive,
        }

    def admit(self, visitor):
        self.visitors.append(visitor)
        if self.refusal is not None:
            raise self.refusal
        return self.grant

    async def wait(self):
        self.waiting += 1
        try:
            await self.release.wait()
        except asyncio.CancelledError:
            self.cancelled += 1
            raise
        finally:
            self.waiting -= 1

    async def range(self, request, caller):
        """The key says what to do. The value is ``limit`` bytes, or else the caller's URL."""
        self.requests.append(request)
        if request.key == b"wait":
            await self.wait()
        if request.key == b"bug":
            raise KeyError("a secret")
        if request.key == b"fail":
            raise RpcError(Code(request.limit), request.range_end.decode())
        value = bytes(request.limit) if request.limit > 0 else caller.url.encode()
        found = messages.KeyValue(key=request.key, value=value)
        return messages.RangeResponse(header={}, kvs=[found], count=1).SerializeToString()

    async def put(self, request, _caller):
        return messages.PutResponse(header={"revision": len(request.value)}).SerializeToString()

    async def watch(self, stream, _caller):
        """Confirms each request, and goes on after the last. "flood" sends without end, and "deaf"
        takes no further request."""
        while (request := await stream.receive()) is not None:
            create = request.create_request
            if create.key == b"fail":
                raise RpcError(Code.OUT_OF_RANGE, "too old")
            stream.send(
                messages.WatchResponse(watch_id=create.watch_id, created=True).SerializeToString()
            )
            if create.key == b"deaf":
                break
            while create.key == b"flood":
                await stream.unblocked()
                self.sent += 1
                event = messages.Event(kv={"version": self.sent, "value": bytes(30_000)})
                stream.send(messages.WatchResponse(events=[event]).SerializeToString())
        await self.wait()

    async def keep_alive(self, stream, _caller):
        while (request := await stream.receive()) is not None:
            stream.send(messages.LeaseKeepAliveResponse(ID=request.ID, TTL=5).SerializeToString())

    def serving(self, sock, tls=None):
        return serving(
            self.handlers,
            sock,
            tls,
            self.admit,
            has_leader=lambda: self.has_leader,
            ended=lambda path, status, _: self.ended.append((path, status.code)),
        )


@asynccontextmanager
async def staged(sock=None, tls=None):
    stage, sock = Stage(), sock or socket.create_server(("127.0.0.1", 0))
    stage.name = sock.getsockname()
    is_unix = isinstance(stage.name, str)
    stage.address = f"unix://{stage.name}" if is_unix else f"127.0.0.1:{stage.name[1]}"
    with anyio.fail_after(2 * SOON_S):
        async with stage.serving(sock, tls) as stage.board:
            yield stage
    assert not stage.board.tasks
    assert stage.board.grpc_calls.total == 0
    assert stage.board.received.total == stage.board.queued.total == 0


def channel_to(stage):
    options = [("grpc.max_receive_message_length", -1), ("grpc.enable_http_proxy", 0)]
    return grpc.aio.insecure_channel(stage.address, options)


def stub(channel, path):
    method = messages.METHODS[path]
    kind = channel.stream_stream if method.streaming else channel.unary_unary
    return kind(path, method.request.SerializeToString, method.response.FromString)


def framed(message):
    data = message.SerializeToString()
    return len(data).to_bytes(5) + data


def watching(key=b"k", **more):
    return messages.WatchRequest(create_request={"key": key, **more})


def headers_of(path, more=None):
    usual = {":method": "POST", ":scheme": "http", ":path": path, ":authority": "localhost"}
    return usual | {"content-type": "application/grpc"} | (more or {})


class Raw:
    """An HTTP/2 client that enforces no protocol rule, and reads only when asked to."""

    def __init__(self, reader, writer):
        self.reader, self.writer = reader, writer
        self.encoder, self.decoder = hpack.Encoder(), hpack.Decoder()
        self.next_id = 1
        self.frames = []
        self.headers, self.data = defaultdict(list), defaultdict(bytes)

    def send(self, *some):
        self.writer.write(b"".join(each.serialize() for each in some))

    def frames_of(self, path, body=b"", more=None, *, end=True):
        stream_id, self.next_id = self.next_id, self.next_id + 2
        block = self.encoder.encode(headers_of(path, more), huffman=False)
        head = frames.HeadersFrame(stream_id, block, flags=["END_HEADERS"])
        return [head, *self.data_frames(stream_id, body, end=end)]

    def data_frames(self, stream_id, body, *, end=False):
        some = [
            frames.DataFrame(stream_id, body[at : at + 16384])
            for at in range(0, len(body) or 1, 16384)
        ]
        if end:
            some[-1].flags.add("END_STREAM")
        return some

    def call(self, path, body=b"", more=None, *, end=True):
        self.send(*self.frames_of(path, body, more, end=end))
        return self.next_id - 2

    async def read(self):
        found, size = frames.Frame.parse_frame_header(memoryview(await self.reader.readexactly(9)))
        found.parse_body(memoryview(await self.reader.readexactly(size)))
        self.frames.append(found)
        if isinstance(found, frames.HeadersFrame):
            self.headers[found.stream_id].append(dict(self.decoder.decode(found.data)))
        if isinstance(found, frames.DataFrame):
            self.data[found.stream_id] += found.data
        return found

    async def next_of(self, kind):
        while not isinstance(found := await self.read(), kind):
            pass
        return found

    async def status(self, stream_id):
        while not self.headers[stream_id] or "grpc-status" not in self.headers[stream_id][-1]:
            await self.read()
        last = self.headers[stream_id][-1]
        return int(last["grpc-status"]), last.get("grpc-message", "")

    async def ask(self, more=None, **fields):
        return await self.status(self.call(RANGE, framed(messages.RangeRequest(**fields)), more))

    async def settled(self):
        """Wait until the server has read all that was sent."""
        self.send(frames.PingFrame(0, b"settled?"))
        while (await self.next_of(frames.PingFrame)).opaque_data != b"settled?":
            pass


@asynccontextmanager
async def connected(stage, context=None):
    if isinstance(stage.name, str):
        reader, writer = await asyncio.open_unix_connection(stage.name)
    else:
        reader, writer = await asyncio.open_connection(*stage.name, ssl=context)
    try:
        yield reader, writer
    finally:
        writer.transport.abort()
        await asyncio.sleep(0)


@asynccontextmanager
async def raw(stage, context=None, window=None):
    async with connected(stage, context) as (reader, writer):
        client = Raw(reader, writer)
        writer.write(PREFACE)
        client.send(frames.SettingsFrame(0, {} if window is None else {4: window}))
        if window:
            client.send(frames.WindowUpdateFrame(0, window))
        yield client
