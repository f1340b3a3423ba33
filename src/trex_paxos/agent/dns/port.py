"""Serves DNS over UDP and TCP, in the event loop of the agent's listener."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from ipaddress import ip_address, ip_network
from random import Random
from typing import Any, Final

import anyio

from trex_paxos.agent.dns.answers import Answers
from trex_paxos.agent.dns.names import UnbuiltRingError
from trex_paxos.agent.dns.wire import QUERY_BYTES_MAX
from trex_paxos.agent.settings import DnsTable
from trex_paxos.listeners.view import ListenerView, build_in_turns
from trex_paxos.runtime.net.acceptor import ACCEPT_AGAIN_S

HOLD_S: Final = 5.0
"""After a start, queries wait this long for the listener to catch up."""
DRAIN_S: Final = 0.5
IDLE_S: Final = 10.0
POLL_S: Final = 0.01
CONNECTIONS_MAX: Final = 128
READ_BYTES: Final = 4096
ASKERS_CACHED: Final = 1024
WAITING_MAX: Final = 2048
"""How many queries may wait for the listener, or for one ring. More are dropped, as by a socket
with a full buffer."""
PIPELINED_MAX: Final = 16
"""A connection is not read while this many of its queries wait."""


class DnsPort:
    """Answers from what ``view`` returns. Each socket gets one answer for each pass of the loop, so
    that a flood cannot keep the listener from following the cluster. A query whose ring must be
    built first waits in a task, and later queries overtake it."""

    def __init__(
        self, table: DnsTable, agent: str, view: Callable[[], ListenerView | None]
    ) -> None:
        self.answers = Answers(table, agent, Random())  # noqa: S311 - it only spreads load
        self.view = view
        self.connections: list[_Connection] = []
        """The open TCP connections, oldest first."""
        self._listening: set[socket.socket] = set()
        self._held: list[tuple[bytes, Callable[[bytes], None], bool]] | None = None
        """The queries that wait for the listener, while they may."""
        self._waiting: dict[str, set[asyncio.Task[None]]] = {}
        self._networks = [ip_network(each) for each in table.allow]
        self.allows = lru_cache(maxsize=ASKERS_CACHED)(self._allows)

    def _allows(self, host: str) -> bool:
        address = ip_address(host)
        return address.is_loopback or any(address in each for each in self._networks)

    async def run(self, sockets: list[socket.socket], stopping: anyio.Event) -> None:
        """Answer until ``stopping`` is set. The sockets stay open, with what is still unread."""
        self.loop = asyncio.get_running_loop()
        self._listening = set(sockets)
        for sock in sockets:
            sock.setblocking(False)
            self._watch(sock)
        await self._hold(stopping)
        while not stopping.is_set():
            with anyio.move_on_after(self._close_idle()):
                await stopping.wait()
        while self._listening:
            self.loop.remove_reader(self._listening.pop().fileno())
        # The next program cannot take over a connection, whose query may still be on its way.
        with anyio.move_on_after(DRAIN_S):
            while self.connections or self._waiting:
                await anyio.sleep(POLL_S)
        for connection in self.connections.copy():
            connection.close()
        for tasks in self._waiting.values():
            for task in tasks:
                task.cancel()

    async def _hold(self, stopping: anyio.Event) -> None:
        """Let queries wait until the listener has caught up, and then answer them."""
        if self._has_caught_up():
            return
        self._held = []
        with anyio.move_on_after(HOLD_S):
            while not (self._has_caught_up() or stopping.is_set()):
                await anyio.sleep(POLL_S)
        held, self._held = self._held, None
        for message, later, is_tcp in held:
            if answer := self.answer(message, later, is_tcp=is_tcp, is_allowed=True):
                later(answer)

    def _has_caught_up(self) -> bool:
        return (view := self.view()) is not None and view.confirmed

    def answer(
        self, message: bytes, later: Callable[[bytes], None], *, is_tcp: bool, is_allowed: bool
    ) -> bytes | None:
        """The answer to ``message``, which is empty if it gets none. None means that ``later`` will
        be called with the answer."""
        if self._held is not None and is_allowed and self.answers.may_wait(message):
            if len(self._held) >= WAITING_MAX:
                return b""
            self._held.append((message, later, is_tcp))
            return None
        view = self.view()
        try:
            return self.answers.answer(
                message, view, is_tcp=is_tcp, is_allowed=is_allowed, may_build=False
            )
        except UnbuiltRingError as unbuilt:
            ring, steps = unbuilt.name, unbuilt.steps
        assert view is not None
        waiting = self._waiting.setdefault(ring, set())
        if len(waiting) >= WAITING_MAX:
            return b""

        def newest() -> ListenerView:
            return self.view() or view  # the listener may end meanwhile

        async def answer_later() -> None:
            await build_in_turns(steps, newest, ring)
            later(self.answers.answer(message, newest(), is_tcp=is_tcp, is_allowed=is_allowed))

        task = self.loop.create_task(answer_later())
        task.add_done_callback(partial(self._forget, ring))
        waiting.add(task)
        return None

    def _forget(self, ring: str, task: asyncio.Task[None]) -> None:
        self._waiting[ring].remove(task)
        if not self._waiting[ring]:
            del self._waiting[ring]

    def _watch(self, sock: socket.socket) -> None:
        if sock in self._listening:
            serve = self._accept if sock.type == socket.SOCK_STREAM else self._answer_datagram
            self.loop.add_reader(sock.fileno(), serve, sock)

    def _answer_datagram(self, sock: socket.socket) -> None:
        try:
            message, asker = sock.recvfrom(QUERY_BYTES_MAX + 1)  # one more shows an oversized one
        except OSError:  # as if the datagram was lost: the asker retries
            return
        send = partial(_send_datagram, sock, asker)
        if answer := self.answer(message, send, is_tcp=False, is_allowed=self.allows(asker[0])):
            send(answer)

    def _accept(self, listening: socket.socket) -> None:
        try:
            sock, asker = listening.accept()
        except BlockingIOError, ConnectionError:  # the asker has given up
            return
        except OSError:  # no descriptor is left. The socket stays readable, so the loop would spin
            self.loop.remove_reader(listening.fileno())
            self.loop.call_later(ACCEPT_AGAIN_S, self._watch, listening)
            return
        _Connection(self, sock, is_allowed=self.allows(asker[0])).step()
        if len(self.connections) > CONNECTIONS_MAX:
            # The oldest goes, but a refused asker must not displace one who may ask.
            min(self.connections, key=lambda each: each.is_allowed).close()

    def _close_idle(self) -> float:
        """Close the idle connections. Returns the seconds until another one can be idle."""
        now_s = self.loop.time()
        for connection in self.connections.copy():
            if connection.asked_s + IDLE_S <= now_s:
                connection.close()
        return min((each.asked_s for each in self.connections), default=now_s) + IDLE_S - now_s


def _send_datagram(sock: socket.socket, asker: tuple[Any, ...], answer: bytes) -> None:
    with suppress(OSError):  # the asker retries
        sock.sendto(answer, asker)


class _Connection:
    """One TCP connection, which is in the port's list while it is open.

    It is *busy* while a whole query or the rest of an answer waits. The loop then calls it when it
    can send, and otherwise when it can read. So it holds one answer, and those that have waited
    for a ring, also if the asker never reads. Most connections bring one query, and a transport of
    asyncio would cost several times as much as the answer.
    """

    def __init__(self, port: DnsPort, sock: socket.socket, *, is_allowed: bool) -> None:
        self._port = port
        self._sock = sock
        self._received = bytearray()
        self._unsent = b""
        self._is_busy = False
        self._waiting = 0
        """How many of its queries wait for the listener or a ring."""
        self.is_allowed = is_allowed
        self.asked_s = port.loop.time()
        """Only a whole query counts, or a byte now and then would keep the connection."""
        sock.setblocking(False)
        port.connections.append(self)
        port.loop.add_reader(sock.fileno(), self.step)

    def close(self) -> None:
        self._port.connections.remove(self)
        self._stop_watching()
        self._sock.close()

    def step(self) -> None:
        """Read, answer one query, and send, as far as that is possible now."""
        if self._waiting >= PIPELINED_MAX and not self._unsent:
            self._stop_watching()  # until `_send_later`
            return
        try:
            if not self._is_busy:
                if not (data := self._sock.recv(READ_BYTES)):
                    if self._waiting:  # the asker may have closed only its half
                        self._stop_watching()
                    else:
                        self.close()
                    return
                self._received += data
            if not self._unsent and (end := self._end_of_query()):
                self._answer(end)
            if self._unsent:
                self._unsent = self._unsent[self._sock.send(self._unsent) :]
        except BlockingIOError:
            pass
        except OSError:
            self.close()
            return
        if self._is_busy != bool(self._unsent or self._end_of_query()):
            self._watch(is_busy=not self._is_busy)

    def _end_of_query(self) -> int:
        """Where the first query ends, which begins with its length; 0 if it is not whole yet."""
        end = 2 + int.from_bytes(self._received[:2])
        return end if end <= len(self._received) else 0

    def _answer(self, end: int) -> None:
        message, port = bytes(self._received[2:end]), self._port
        del self._received[:end]
        answer = port.answer(message, self._send_later, is_tcp=True, is_allowed=self.is_allowed)
        if answer is None:
            self._waiting += 1
            self.asked_s = port.loop.time()
        elif answer:
            self._unsent, self.asked_s = len(answer).to_bytes(2) + answer, port.loop.time()

    def _send_later(self, answer: bytes) -> None:
        self._waiting -= 1
        if self in self._port.connections:
            self._unsent += len(answer).to_bytes(2) + answer
            self._watch(is_busy=True)

    def _watch(self, *, is_busy: bool) -> None:
        self._stop_watching()
        self._is_busy = is_busy
        watch = self._port.loop.add_writer if is_busy else self._port.loop.add_reader
        watch(self._sock.fileno(), self.step)

    def _stop_watching(self) -> None:
        stop = self._port.loop.remove_writer if self._is_busy else self._port.loop.remove_reader
        stop(self._sock.fileno())
