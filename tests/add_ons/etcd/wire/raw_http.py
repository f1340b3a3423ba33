"""A client that writes raw HTTP/1.1 to the gateway."""

from __future__ import annotations

import json
from contextlib import asynccontextmanager

import h11

from tests.add_ons.etcd.wire.served import connected

WATCH_ONE = b'{"create_request": {"key": "YQ==", "watch_id": 7}}'
CREATED = {"result": {"watch_id": "7", "created": True}}


class Http:
    """A client of HTTP/1 on one connection."""

    def __init__(self, reader, writer):
        self.reader, self.writer = reader, writer
        self.h11, self.body = h11.Connection(h11.CLIENT), b""

    def begin(self, path, headers=(), verb="POST"):
        if self.h11.our_state is h11.DONE:
            self.h11.start_next_cycle()
        usual = [("host", "here:1"), ("transfer-encoding", "chunked")]
        self.writer.write(
            self.h11.send(h11.Request(method=verb, target=path, headers=[*usual, *headers]))
        )

    def send(self, body, *, end=False):
        if body:
            self.writer.write(self.h11.send(h11.Data(body)))
        if end:
            self.writer.write(self.h11.send(h11.EndOfMessage()))

    async def event(self):
        while (event := self.h11.next_event()) is h11.NEED_DATA:
            self.h11.receive_data(await self.reader.read(1 << 20))
        if isinstance(event, h11.Response):
            self.status, self.headers = event.status_code, dict(event.headers)
        if isinstance(event, h11.Data):
            self.body += event.data
        return event

    async def line(self):
        while b"\n" not in self.body:
            assert not isinstance(await self.event(), h11.EndOfMessage), self.body
        line, self.body = self.body.split(b"\n", 1)
        return json.loads(line)

    async def rest(self):
        while not isinstance(await self.event(), h11.EndOfMessage):
            pass
        body, self.body = self.body, b""
        return body

    async def ask(self, path, body=b"", headers=(), verb="POST"):
        self.begin(path, headers, verb)
        self.send(body, end=True)
        answer = json.loads(await self.rest())
        assert self.headers[b"content-type"] == b"application/json"
        return self.status, answer


@asynccontextmanager
async def http(stage, context=None):
    async with connected(stage, context) as ends:
        yield Http(*ends)
