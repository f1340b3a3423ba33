"""One engine as a process. It takes calls at a Unix socket, so they use no link.

A call is a line of JSON, ``[number, method, arguments]``, and its answer is ``[number, result]``.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path
from uuid import UUID

import msgspec
import uvloop

from benchmarks.links.engine_network import open_network
from trex_paxos import engine
from trex_paxos.engine import EngineStorage, EngineVoter, TrexError, format_storage, open_engine

SOCKET = "calls"


class Values(dict[bytes, bytes]):
    """The machine."""

    def apply(self, _slot: int, command: bytes) -> bytes:
        """Set a key."""
        key, _, value = command.partition(b"=")
        self[key] = value
        return b""

    def query(self, query: bytes) -> bytes:
        """The value of a key, or nothing."""
        return self.get(query, b"")

    def snapshot(self) -> list[bytes]:
        """All keys and values."""
        return [msgspec.msgpack.encode(dict(self))]

    def restore(self, data: bytes) -> None:
        """Replace all keys and values."""
        self.clear()
        self.update(msgspec.msgpack.decode(data))


async def write(voter: EngineVoter, key: str, size: int, deadline_s: float) -> bool:
    """Whether a command with a random value was answered in time."""
    try:
        await voter.submit(f"{key}=".encode() + os.urandom(size), deadline_s=deadline_s)
    except TrexError:
        return False
    return True


async def read(voter: EngineVoter, key: str, _size: int, deadline_s: float) -> bool:
    """Whether a linearizable query was answered in time."""
    try:
        await voter.query(key.encode(), deadline_s=deadline_s)
    except TrexError:
        return False
    return True


async def status(voter: EngineVoter) -> dict[str, int | None]:
    """What the scenes need of the engine's status."""
    found = voter.status()
    return {"leader": found.leader, "elections": found.elections, "applied": found.applied}


async def answer_calls(
    voter: EngineVoter, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Run the calls of one connection, all at the same time."""

    async def answer(number: int, method: str, arguments: list[object]) -> None:
        result = await {"write": write, "read": read, "status": status}[method](voter, *arguments)
        if not writer.is_closing():
            writer.write(json.dumps([number, result]).encode() + b"\n")

    async with asyncio.TaskGroup() as calls:
        with suppress(ConnectionError):
            async for line in reader:
                calls.create_task(answer(*json.loads(line)))
        writer.close()


async def serve(number: int, hosts: dict[int, str], storage: EngineStorage) -> None:
    """Be a voter until the process is killed."""
    async with (
        open_network(number, hosts) as network,
        open_engine(Values(), storage, network) as voter,
    ):
        server = await asyncio.start_unix_server(  # noqa: TID251 - it never closes
            partial(answer_calls, voter), SOCKET
        )
        await server.serve_forever()


def main() -> None:
    """The arguments are this voter's id, and the addresses of all voters."""
    number, hosts = int(sys.argv[1]), dict(enumerate(sys.argv[2:], start=1))
    file = Path("storage")
    is_new = not file.exists()
    open_storage = getattr(engine, "FileStorage", engine.SqliteStorage)  # 0.7.0 has only SQLite
    with open_storage(file) as storage:
        if is_new:
            format_storage(storage, UUID(int=1), voter=number, voters=list(hosts))
        uvloop.run(serve(number, hosts, storage))
