"""A small HTTP client for tests. It can also send requests that no library would."""

from __future__ import annotations

import asyncio
import json
import socket
import ssl
import time
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

DEADLINE_S = 60


@dataclass
class Answer:
    status: int
    headers: dict[str, str]
    body: bytes = b""

    @property
    def json(self):
        return json.loads(self.body)

    @property
    def error(self):
        """Why there is no answer."""
        return self.status, self.json.get("error")


@dataclass
class Stream:
    """An answer that goes on: server-sent events, one by one, with their ids."""

    answer: Answer
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    held: bytes = b""
    events: list[tuple[str, int, dict]] = field(default_factory=list)

    async def block(self) -> dict[str, str]:
        """The fields of the next block."""
        async with asyncio.timeout(DEADLINE_S):
            while b"\n\n" not in self.held:
                part = await _chunk(self.reader)
                assert part, "the stream has ended"
                self.held += part
        text, self.held = self.held.split(b"\n\n", 1)
        lines = [line.partition(": ") for line in text.decode().split("\n")]
        return {name: value for name, _, value in lines}

    async def event(self) -> tuple[str, int, dict]:
        """The next event: its name, id and data."""
        while "data" not in (found := await self.block()):
            pass
        return found["event"], int(found["id"]), json.loads(found["data"])

    async def changes(self) -> list[tuple[int, str, str | None]]:
        """Of the next event: slot, key and new value or id of what it changed."""
        name, slot, data = await self.event()
        assert (name, data["slot"]) == ("change", slot)
        return [(slot, each["key"], value(each["new"])) for each in data["changes"]]


def value(row: dict | None) -> str | None:
    return None if row is None else row.get("value", row.get("id"))


async def _chunk(reader: asyncio.StreamReader) -> bytes:
    size = int(await reader.readline(), 16)
    part = await reader.readexactly(size)
    await reader.readexactly(2)
    return part


@dataclass
class Web:
    """Asks a service at ``address``: a port of 127.0.0.1, or the path of a unix socket."""

    address: int | Path
    tls: ssl.SSLContext | None = None

    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        if isinstance(self.address, Path):
            return await asyncio.open_unix_connection(self.address)
        return await asyncio.open_connection("127.0.0.1", self.address, ssl=self.tls)

    @asynccontextmanager
    async def open(self, path: str, method: str = "GET", body: bytes = b"", **headers: str):
        """The answer as a stream: its head has come."""
        lines = {"Host": "localhost", "Content-Length": str(len(body)), "Connection": "close"}
        lines |= {name.replace("_", "-").title(): text for name, text in headers.items()}
        head = "".join(f"{name}: {text}\r\n" for name, text in lines.items())
        async with asyncio.timeout(DEADLINE_S):
            reader, writer = await self.connect()
        try:
            writer.write(f"{method} {path} HTTP/1.1\r\n{head}\r\n".encode() + body)
            async with asyncio.timeout(DEADLINE_S):
                yield Stream(await _head(reader), reader, writer)
        finally:
            writer.close()

    async def ask(self, path: str, method: str = "GET", body: bytes = b"", **headers: str):
        """The whole answer."""
        async with self.open(path, method, body, **headers) as stream:
            answer = stream.answer
            if method == "HEAD" or answer.status == 304:
                assert await stream.reader.read() == b""
            elif answer.headers.get("transfer-encoding") == "chunked":
                while part := await _chunk(stream.reader):
                    answer.body += part
            else:
                answer.body = await stream.reader.readexactly(int(answer.headers["content-length"]))
            return answer

    async def sql(self, text: str, query: str = "", **more: object) -> Answer:
        """Run a SELECT."""
        return await self.ask(f"/v1/sql{query}", "POST", json.dumps({"sql": text, **more}).encode())


async def _head(reader: asyncio.StreamReader) -> Answer:
    status = int((await reader.readline()).split()[1])
    headers = {}
    while (line := (await reader.readline()).strip()) != b"":
        name, _, text = line.decode().partition(": ")
        headers[name.lower()] = text
    return Answer(status, headers)


def listening() -> socket.socket:
    """A socket on any port of 127.0.0.1."""
    return socket.create_server(("127.0.0.1", 0))


async def becomes(web, status, path="/readyz"):
    """The first answer with ``status``."""
    until_s = time.monotonic() + DEADLINE_S
    while True:
        try:
            answer = await web.ask(path)
        except OSError:
            answer = None
        if answer is not None and answer.status == status:
            return answer
        assert time.monotonic() < until_s, answer
