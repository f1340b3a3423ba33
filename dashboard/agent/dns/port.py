"""Serves DNS over UDP and TCP, in the event loop of the agent's listener."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from ipaddress import ip_address, ip_network
from random import Random
from typing import Final, cast

import anyio

from trex_paxos.dashboard.agent.dns.answers import Answers
from trex_paxos.dashboard.agent.dns.wire import QUERY_BYTES_MAX
from trex_paxos.dashboard.agent.settings import DnsTable
from trex_paxos.listeners.view import ListenerView
from trex_paxos.runtime.net.acceptor import Acceptor

HOLD_S: Final = 5.0
"""After a start, queries wait this long for the listener to catch up."""
DRAIN_S: Final = 0.5
IDLE_S: Final = 10.0
POLL_S: Final = 0.01
CONNECTIONS_MAX: Final = 128
ASKERS_CACHED: Final = 1024


class DnsPort:
    """Answers from what ``view`` returns. Each socket gets one answer for each pass of the loop, so
    that a flood cannot keep the listener from following the cluster."""

    def __init__(
        self, table: DnsTable, agent: str, view: Callable[[], ListenerView | None]
    ) -> None:
        self.answers = Answers(table, agent, Random())  # noqa: S311 - it only spreads load
        self.view = view
        self.connections: list[_Connection] = []
        """The open TCP connections, oldest first."""
        self._networks = [ip_network(each) for each in table.allow]
        self.allows = lru_cache(maxsize=ASKERS_CACHED)(self._allows)

    def _allows(self, host: str) -> bool:
        address = ip_address(host)
        return address.is_loopback or any(address in each for each in self._networks)

    async def run(self, sockets: list[socket.socket], stopping: anyio.Event) -> None:
        """Answer until ``stopping`` is set. The sockets stay open, with what is still unread."""
        with anyio.move_on_after(HOLD_S):
            while not ((view := self.view()) and view.confirmed):
                if stopping.is_set():
                    return
                await anyio.sleep(POLL_S)
        loop = asyncio.get_running_loop()
        udp = [each for each in sockets if each.type == socket.SOCK_DGRAM]
        tcp = [each for each in sockets if each.type == socket.SOCK_STREAM]
        acceptors = [Acceptor(each.dup(), partial(_Connection, self)) for each in tcp]
        for sock in udp:
            sock.setblocking(False)
            loop.add_reader(sock.fileno(), self._answer_datagram, sock)
        await stopping.wait()
        for sock in udp:
            loop.remove_reader(sock.fileno())
        await self._drain(acceptors)

    async def _drain(self, acceptors: list[Acceptor]) -> None:
        """The next program cannot take over a connection, whose query may still be on its way."""
        for acceptor in acceptors:
            acceptor.stop_accepting()
        with anyio.move_on_after(DRAIN_S):
            while self.connections or any(each.new for each in acceptors):
                await anyio.sleep(POLL_S)
        for acceptor in acceptors:
            await acceptor.aclose()
        for connection in self.connections.copy():
            connection.abort()

    def _answer_datagram(self, sock: socket.socket) -> None:
        try:
            message, asker = sock.recvfrom(QUERY_BYTES_MAX + 1)  # one more shows an oversized one
            is_allowed = self.allows(asker[0])
            answer = self.answers.answer(message, self.view(), is_tcp=False, is_allowed=is_allowed)
            if answer:
                sock.sendto(answer, asker)
        except OSError:  # as if the datagram was lost: the asker retries
            pass


class _Connection(asyncio.Protocol):
    """One TCP connection. Its memory is bounded, because it reads only while no whole query waits,
    and answers only while the asker takes the answers. Only a whole query ends its idle time."""

    def __init__(self, port: DnsPort) -> None:
        self._port = port
        self._loop = asyncio.get_running_loop()
        self._received = bytearray()
        self._may_write = True
        self._asked_s = self._loop.time()
        self.is_allowed = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._timer = self._loop.call_later(IDLE_S, self._close_if_idle)
        if asker := transport.get_extra_info("peername"):  # None after a reset
            self.is_allowed = self._port.allows(asker[0])
        connections = self._port.connections
        connections.append(self)
        if len(connections) > CONNECTIONS_MAX:
            # The oldest goes, but a refused asker must not displace one who may ask.
            min(connections, key=lambda each: each.is_allowed).abort()

    def connection_lost(self, _error: Exception | None) -> None:
        self._timer.cancel()
        with suppress(ValueError):  # it was aborted
            self._port.connections.remove(self)

    def abort(self) -> None:
        self.connection_lost(None)  # at once, or the next new connection would choose it again
        self._transport.abort()

    def data_received(self, data: bytes) -> None:
        self._received += data
        self._answer_one()

    def pause_writing(self) -> None:
        self._may_write = False

    def resume_writing(self) -> None:
        self._may_write = True
        self._loop.call_soon(self._answer_one)

    def _answer_one(self) -> None:
        if self._transport.is_closing():
            return
        end = 2 + int.from_bytes(self._received[:2])
        if len(self._received) < end:
            self._transport.resume_reading()
            return
        if not self._may_write:
            self._transport.pause_reading()
            return
        message, port = bytes(self._received[2:end]), self._port
        del self._received[:end]
        answer = port.answers.answer(message, port.view(), is_tcp=True, is_allowed=self.is_allowed)
        if self._received:
            self._transport.pause_reading()
            self._loop.call_soon(self._answer_one)
        else:
            self._transport.resume_reading()
        if answer:
            self._asked_s = self._loop.time()
            self._transport.write(len(answer).to_bytes(2) + answer)

    def _close_if_idle(self) -> None:
        left_s = self._asked_s + IDLE_S - self._loop.time()
        if left_s > 0:
            self._timer = self._loop.call_later(left_s, self._close_if_idle)
        else:
            self.abort()
