"""The server of the tests' fakes and relays."""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress

import pytest

from tests.helpers.stream_server import StreamServer

SOON_S = 30


@pytest.mark.parametrize("passes", range(12))
async def test_a_connection_that_arrives_just_before_the_stop_is_closed(passes):
    async def wait_for_ever(_reader, _writer):
        await asyncio.Event().wait()

    async with StreamServer(wait_for_ever) as server:
        await asyncio.sleep(0)
        client = socket.create_connection(("127.0.0.1", server.port), SOON_S)
        for _ in range(passes):
            await asyncio.sleep(0)
    with client, suppress(ConnectionResetError):
        assert client.recv(1) == b""  # this blocks the loop, so nothing can close it later


async def test_all_that_a_handler_has_written_arrives():
    answer = bytes(8 << 20)

    async def write(_reader, writer):
        writer.write(answer)

    async with StreamServer(write) as server:
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        assert await reader.read() == answer
        writer.close()
