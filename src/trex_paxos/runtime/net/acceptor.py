"""Accepts connections in a way that leaves none of them open when the server stops.

``asyncio.Server.close()`` leaks a connection that was accepted but has no protocol yet. A
connection also leaks if the task that creates its transport is cancelled before it has started.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple, TypeAlias

import anyio

from trex_paxos.core.stream.token_bucket import TokenBucket
from trex_paxos.runtime.aio.forks import keep_socket_from_children
from trex_paxos.runtime.net.waiting_line import WaitingLine
from trex_paxos.runtime.output.logs import log_event

ACCEPT_AGAIN_S: Final = 0.1
"""Seconds until accepting is retried when the process is out of file descriptors or memory."""
HANDSHAKE_S: Final = 5.0
"""Seconds that a TLS handshake may take."""
GOODBYE_S: Final = 0.5
"""Seconds that a client of a :class:`TlsAcceptor` has to complete the TLS shutdown."""
ACCEPTS_AT_ONCE: Final = 128
"""Connections that a :class:`QueueingAcceptor` accepts before each handshake."""
ACCEPTS_IN_PASS: Final = 4 * ACCEPTS_AT_ONCE
"""After this many, it lets the loop run. The rate limit makes no pause then, because accepting them
takes longer than the time between two handshakes."""
ABANDONED_AT_ONCE: Final = 2 * ACCEPTS_AT_ONCE
"""Abandoned connections that it closes in one pass of the loop. That is more than it accepts, or a
crowd that keeps giving up and coming again would leave it no pass for a handshake."""
CROWD_HANDSHAKE_S: Final = 20.0
"""Seconds that a handshake may take at a :class:`QueueingAcceptor`. Machines on which all programs
start at once are slow, and each handshake that is cut off comes again."""
FULL_PAUSE_S: Final = 0.02
"""The pause before a :class:`QueueingAcceptor` closes the oldest handshake for a new one. Slow
clients thus slow the acceptor down, instead of losing their handshakes."""
LOG: Final = logging.getLogger("trex.accepting")

ContextSource: TypeAlias = ssl.SSLContext | Callable[[], ssl.SSLContext]
"""A TLS context, or a function that returns the context for the next connection."""


async def accept(listening: socket.socket) -> socket.socket:
    """Accept the next connection. Replaces ``loop.sock_accept``, which fails with
    ``InvalidStateError`` if cancelled just as a connection arrives."""
    while True:
        try:
            return _accept_now(listening)
        except BlockingIOError:
            await anyio.wait_readable(listening)


def _accept_now(listening: socket.socket) -> socket.socket:
    sock, _ = listening.accept()
    keep_socket_from_children(sock)
    sock.setblocking(False)
    return sock


class Acceptor:
    """Accepts connections on ``listening`` and gives each a protocol from ``factory``; with a
    ``context``, after a TLS handshake. ``goodbye_s`` is the timeout of the TLS shutdown in seconds
    (None: the loop's default)."""

    def __init__(
        self,
        listening: socket.socket,
        factory: Callable[[], asyncio.BaseProtocol],
        context: ContextSource | None = None,
        goodbye_s: float | None = None,
    ) -> None:
        listening.setblocking(False)
        self._listening = listening
        self._factory = factory
        self._context = context
        self._goodbye_s = goodbye_s
        self._loop = asyncio.get_running_loop()
        self._tasks: set[asyncio.Task[None]] = set()
        self.new: Final[dict[socket.socket, None]] = {}
        """Connections that wait for their protocol, oldest first."""
        self._failing = False
        self._accepting = self._loop.create_task(self._accept())

    async def pause(self) -> None:
        """Wait until the next connection may be accepted. The default is one pass of the loop, so
        that a stopping server leaves most of the backlog to the next server. May be overridden."""
        await asyncio.sleep(0)

    def accept_failed(self, error: OSError | MemoryError) -> None:
        """Called when accepting fails. Logs the error once, until accepting works again. May be
        overridden."""
        if not self._failing:
            self._failing = True
            why = str(error) or "there is no memory left"
            log_event(LOG, logging.WARNING, "connection.accept.failed", {"why": why})

    def handshake_s(self) -> float:
        """Seconds that a TLS handshake may take. May be overridden."""
        return HANDSHAKE_S

    def connected(self, transport: asyncio.BaseTransport) -> None:
        """Called when a new connection has got a protocol. May be overridden."""

    def handshake_failed(self, error: OSError, address: str) -> None:
        """Called when a new connection from ``address`` has ended before getting a protocol. May be
        overridden."""

    def drop_oldest(self) -> None:
        """Close the oldest connection without a protocol. This does not count as a failed
        handshake."""
        oldest = next(iter(self.new))
        del self.new[oldest]
        with suppress(OSError):
            oldest.shutdown(socket.SHUT_RDWR)  # the transport sees the end, and closes the socket

    def stop_accepting(self) -> None:
        """Leave further connections in the kernel's queue."""
        self._accepting.cancel()

    async def aclose(self) -> None:
        """Stop accepting. Afterwards each connection is either closed or owned by a protocol."""
        self._accepting.cancel()
        while self.new:
            self.drop_oldest()
        with anyio.CancelScope(shield=True):  # closing takes a few passes of the loop
            try:
                await asyncio.wait([self._accepting, *self._tasks])
            finally:
                self._listening.close()

    async def _accept(self) -> None:
        while True:
            try:
                sock = await self._next()
                self._take(sock)
                await self.pause()
            except (OSError, MemoryError) as error:
                with suppress(MemoryError):
                    self.accept_failed(error)
                await asyncio.sleep(ACCEPT_AGAIN_S)

    async def _next(self) -> socket.socket:
        return await accept(self._listening)

    def _take(self, sock: socket.socket) -> None:
        task = self._loop.create_task(self._connect(sock))
        self.new[sock] = None
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        self._failing = False

    async def _connect(self, sock: socket.socket) -> None:
        address = ""
        with suppress(OSError):  # the connection has been reset already
            address = "" if sock.family == socket.AF_UNIX else sock.getpeername()[0]
        try:
            transport, _ = await self._loop.connect_accepted_socket(
                self._factory,
                sock,
                ssl=self._context() if callable(self._context) else self._context,
                ssl_handshake_timeout=self.handshake_s() if self._context else None,
                ssl_shutdown_timeout=self._goodbye_s,
            )
        except OSError as error:
            if sock in self.new:
                self.handshake_failed(error, address)
        else:
            self.connected(transport)
        finally:
            self.new.pop(sock, None)


class HandshakeLimits(NamedTuple):
    """The limits of a :class:`TlsAcceptor`."""

    per_s: int
    """Maximum handshakes started per second."""
    burst: int = 0
    """Handshakes that may start without a pause after them."""
    pending_max: int | None = None
    """Maximum number of handshakes in progress; the oldest is closed for a new one."""


class TlsAcceptor(Acceptor):
    """An acceptor that limits TLS handshakes: each blocks the loop for about 1.5 ms, and needs no
    authentication to start. ``count`` gets "accept_failed", "too_many_greetings", "tls_unfinished"
    or "tls_refused". ``refused`` gets the error and the address when TLS rejects a connection."""

    def __init__(
        self,
        listening: socket.socket,
        factory: Callable[[], asyncio.BaseProtocol],
        context: ContextSource,
        limits: HandshakeLimits,
        count: Callable[[str], None],
        refused: Callable[[ssl.SSLError, str], None] | None = None,
    ) -> None:
        super().__init__(listening, factory, context, GOODBYE_S)
        self._pending_max = limits.pending_max
        self._handshakes = TokenBucket(limits.per_s, limits.burst, self._loop.time())
        self._count = count
        self._refused = refused

    async def pause(self) -> None:
        """Drop the oldest unfinished handshake if there are too many, and wait until the rate limit
        allows the next handshake."""
        if self._pending_max is not None and len(self.new) > self._pending_max:
            self.drop_oldest()
            self._count("too_many_greetings")
        self._handshakes.refill(self._loop.time())
        self._handshakes.spend(1)
        if wait_s := self._handshakes.debt_s:
            await asyncio.sleep(wait_s)

    def accept_failed(self, error: OSError | MemoryError) -> None:  # noqa: ARG002
        """Count the failure."""
        self._count("accept_failed")

    def handshake_failed(self, error: OSError, address: str) -> None:
        """Count the failure, and call ``refused`` if TLS rejected the connection."""
        if not isinstance(error, ssl.SSLError):
            self._count("tls_unfinished")
            return
        self._count("tls_refused")
        if self._refused is not None:
            self._refused(error, address)


class QueueingAcceptor(TlsAcceptor):
    """A TLS acceptor for a port to which thousands of clients connect at once.

    Up to ``waiting_max()`` connections wait here, instead of in the kernel. If the kernel's queue
    overflowed, clients would take this port for cut off. A connection whose client has given up
    gets no handshake.
    """

    def __init__(
        self,
        listening: socket.socket,
        factory: Callable[[], asyncio.BaseProtocol],
        context: ContextSource,
        limits: HandshakeLimits,
        count: Callable[[str], None],
        refused: Callable[[ssl.SSLError, str], None] | None,
        waiting_max: Callable[[], int],
    ) -> None:
        super().__init__(listening, factory, context, limits, count, refused)
        self.note_waiting: Callable[[int, float], None] = lambda _waiting, _now_s: None
        """Gets the number of waiting connections and the loop's time, before each handshake."""
        self._waiting = WaitingLine()
        self._waiting_max = waiting_max
        self._accepted = 0
        """How many connections were accepted since ACCEPTS_IN_PASS last made a pause."""

    def handshake_s(self) -> float:
        """Seconds that a TLS handshake may take: CROWD_HANDSHAKE_S."""
        return CROWD_HANDSHAKE_S

    async def pause(self) -> None:
        """Wait until the next connection may be accepted, by the limits on the number and the rate
        of TLS handshakes. If too many are in progress, they get more time before one is dropped."""
        if self._pending_max is not None and len(self.new) > self._pending_max:
            await asyncio.sleep(FULL_PAUSE_S)
        await super().pause()

    @property
    def arriving(self) -> int:
        """The number of connections that wait for their handshake, or are in it."""
        return len(self._waiting) + len(self.new)

    async def aclose(self) -> None:
        """Stop accepting, and also close the connections that wait."""
        try:
            await super().aclose()
        finally:
            self._waiting.close()

    async def _next(self) -> socket.socket:
        waiting = self._waiting
        while True:
            if not waiting:
                waiting.add(await accept(self._listening))
            if self._accepted >= ACCEPTS_IN_PASS:
                self._accepted = 0
                await asyncio.sleep(0)
            self._accept_more()
            abandoned = waiting.close_abandoned(ABANDONED_AT_ONCE)
            for _ in range(abandoned):
                self._count("tls_unfinished")
            self.note_waiting(len(waiting), self._loop.time())
            if waiting and abandoned < ABANDONED_AT_ONCE:
                return waiting.take()
            await asyncio.sleep(0)

    def _accept_more(self) -> None:
        with suppress(OSError):  # none is left; `accept` reports any other error later
            for _ in range(min(ACCEPTS_AT_ONCE, self._waiting_max() - len(self._waiting))):
                self._waiting.add(_accept_now(self._listening))
                self._accepted += 1
