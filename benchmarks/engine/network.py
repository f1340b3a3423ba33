"""An ``EngineNetwork`` on plain TCP. It does not authenticate, so it is only for measuring
0.7.0.
"""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress

from benchmarks.engine.work import HOST

LENGTH_BYTES = 4
WAITING_MAX = 256


class PlainNetwork:
    """One connection to each other voter. A message follows its length."""

    def __init__(self, ports: dict[int, int]) -> None:
        self._ports = ports
        self._writers: dict[int, asyncio.StreamWriter] = {}
        self._received = asyncio.Queue[bytes](WAITING_MAX)

    async def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Read another voter's messages until its connection ends."""
        with closing(writer), suppress(asyncio.IncompleteReadError, ConnectionError):
            while length := int.from_bytes(await reader.readexactly(LENGTH_BYTES)):
                await self._received.put(await reader.readexactly(length))

    async def send(self, voter: int, data: bytes) -> None:
        """Send a message. It is lost if that voter is down."""
        with suppress(ConnectionError):
            writer = self._writers.get(voter)
            if writer is None or writer.is_closing():
                _, writer = await asyncio.open_connection(HOST, self._ports[voter])
                self._writers[voter] = writer
            writer.write(len(data).to_bytes(LENGTH_BYTES) + data)
            await writer.drain()

    async def receive(self) -> bytes:
        """The next message from any voter."""
        return await self._received.get()
