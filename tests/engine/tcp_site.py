"""Networks, voters and relays on this machine, for the tests of ``TcpNetwork``."""

import asyncio
import os
from contextlib import AsyncExitStack, closing, suppress
from functools import partial

import pytest

from tests.core.engine.group import CLUSTER, Tape
from tests.helpers.stream_server import StreamServer
from tests.helpers.waiting import SOON_S, until_async
from trex_paxos.engine import FileStorage, TcpNetwork, format_storage, open_engine

KEY, OTHER_KEY = "k" * 32, "o" * 32
VOTERS = (1, 2, 3)
TICK_S = 0.005

on_both_loops = pytest.mark.parametrize(
    "anyio_backend",
    [("asyncio", {"use_uvloop": each}) for each in (False, True)],
    ids=["asyncio", "uvloop"],
)


def open_sockets():
    """The inodes of this process's TCP sockets. An event loop has others of its own."""
    found = set()
    for entry in os.scandir("/proc/self/fd"):
        with suppress(OSError):
            if os.getxattr(entry, "system.sockprotoname").startswith(b"TCP"):
                found.add(entry.stat().st_ino)
    return found


class Relay(StreamServer):
    """Passes connections on to ``port``, and records them."""

    def __init__(self, port):
        super().__init__(partial(self._pass_on, port))
        self.streams = []
        """For each connection, the bytes from the end that has dialled, and those to it."""
        self.change = lambda data: data
        """Gives what is passed on from the end that has dialled."""
        self.flows = asyncio.Event()
        self.flows.set()

    async def _pass_on(self, port, reader, writer):
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        there, back = bytearray(), bytearray()
        self.streams.append((there, back))
        returning = asyncio.create_task(self._copy(far_reader, writer, back, bytes))
        try:
            await self._copy(reader, far_writer, there, lambda data: self.change(data))  # noqa: PLW0108
        finally:
            returning.cancel()
            far_writer.close()

    async def _copy(self, reader, writer, record, change):
        with closing(writer), suppress(OSError):
            while True:
                data = await reader.read(1 << 16)
                await self.flows.wait()
                if not data or writer.is_closing():
                    return
                record += data
                writer.write(change(data))
                await writer.drain()


class Site:
    def __init__(self, folder, ports, opened):
        self.folder, self.ports = folder, ports
        self.opened, self.enter = opened, opened.enter_async_context
        self.addresses = {voter: self.address(voter) for voter in VOTERS}
        self.networks, self.voters, self._running = {}, {}, {}

    def address(self, voter):
        return f"127.0.0.1:{self.ports[voter]}"

    def new_network(self, voter, key=KEY):
        return TcpNetwork(voter, self.addresses, key, listen=self.address(voter))

    async def network(self, voter, key=KEY):
        """An open network without an engine."""
        return await self.enter(self.new_network(voter, key))

    async def relay(self, voter):
        """Networks that are made from now on reach ``voter`` through this relay."""
        relay = await self.enter(Relay(self.ports[voter]))
        self.addresses[voter] = f"127.0.0.1:{relay.port}"
        return relay

    async def start(self, *voters, key=KEY):
        for voter in voters:
            running = self._running[voter] = await self.enter(AsyncExitStack())
            storage = running.enter_context(FileStorage(self.folder / f"voter-{voter}"))
            if not storage.load():
                is_new = voter not in VOTERS
                format_storage(storage, CLUSTER, voter=voter, voters=VOTERS, joining=is_new)
            network = self.networks[voter] = self.new_network(voter, key)
            opening = open_engine(Tape(), storage, network, tick_s=TICK_S)
            self.voters[voter] = await running.enter_async_context(opening)

    async def stop(self, voter):
        del self.voters[voter]
        await self._running.pop(voter).aclose()

    async def leader(self):
        def agreed():
            named = {voter.leader for voter in self.voters.values()}
            return len(named) == 1 and named <= self.voters.keys() and named.pop()

        return await until_async(agreed)


async def received(network, within_s=SOON_S / 2):
    return await asyncio.wait_for(network.receive(), within_s)


async def passes(sender, receiver, data=b"hello"):
    await asyncio.wait_for(sender.send(receiver.voter, data), SOON_S / 2)
    assert await received(receiver) == data


async def passes_in_the_end(sender, receiver, data=b"at last", within_s=SOON_S):
    """Repeat a message until it arrives, as an engine does. Returns what has arrived before it."""

    async def repeat():
        while True:
            with suppress(ConnectionError):
                await sender.send(receiver.voter, data)
            await asyncio.sleep(0.02)

    repeating, before = asyncio.create_task(repeat()), []
    try:
        while (message := await received(receiver, within_s)) != data:
            before.append(message)
    finally:
        repeating.cancel()
        await asyncio.wait([repeating])
    return before


async def say_until_closed(port, data):
    """Connect without a key, send ``data``, and wait until the voter hangs up."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with closing(writer), suppress(ConnectionError):
        writer.write(data)
        await reader.read()


def link_of(network, voter):
    """The only connection that the messages to ``voter`` take."""
    (link,) = network._links[voter].values()
    return link
