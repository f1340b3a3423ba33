"""The network of the engines: ``TcpNetwork``, or plain TCP for a release that has none."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress

from trex_paxos import engine

PORT = 7000
KEY = "the benchmark has a network of its own"
LENGTH_BYTES = 4
WAITING_MAX = 256
UNACKNOWLEDGED_MS_MAX = 5000
"""Without this limit, the time after a partition would be that of TCP's own back-off."""


class PlainTcp:
    """One connection to each other voter. A message follows its length."""

    def __init__(self, hosts: dict[int, str]) -> None:
        self._hosts = hosts
        self._writers: dict[int, asyncio.StreamWriter] = {}
        self._received = asyncio.Queue[bytes](WAITING_MAX)

    async def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Read another voter's messages until its connection ends."""
        with closing(writer), suppress(asyncio.IncompleteReadError, OSError):
            while length := int.from_bytes(await reader.readexactly(LENGTH_BYTES)):
                await self._received.put(await reader.readexactly(length))

    async def send(self, voter: int, data: bytes) -> None:
        """Send a message. It is lost if that voter cannot be reached."""
        with suppress(OSError):
            writer = self._writers.get(voter)
            if writer is None or writer.is_closing():
                async with asyncio.timeout(1):
                    _, writer = await asyncio.open_connection(self._hosts[voter], PORT)
                writer.get_extra_info("socket").setsockopt(
                    socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNACKNOWLEDGED_MS_MAX
                )
                self._writers[voter] = writer
            writer.write(len(data).to_bytes(LENGTH_BYTES) + data)
            await writer.drain()

    async def receive(self) -> bytes:
        """The next message from any voter."""
        return await self._received.get()


@asynccontextmanager
async def open_network(voter: int, hosts: dict[int, str]) -> AsyncIterator[engine.EngineNetwork]:
    """The network of ``voter``."""
    if hasattr(engine, "TcpNetwork"):
        addresses = {number: f"{host}:{PORT}" for number, host in hosts.items()}
        yield engine.TcpNetwork(voter, addresses, KEY)
        return
    network = PlainTcp(hosts)
    server = await asyncio.start_server(  # noqa: TID251 - it closes only as the process ends
        network.accept, hosts[voter], PORT
    )
    with closing(server):
        yield network
