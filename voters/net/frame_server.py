"""TCP servers that speak frames, and how long a connection may stay unused.

Links of voters and connections of clients are bytes from outside, so a voter listens for both
through :class:`FrameServer`: each connection is cut into frames as it comes, garbage is counted by
reason and its connection closed, and nothing raises past it.  Without a certificate of the cluster
nobody gets further than :class:`TlsAcceptor`, which TLS handshakes cannot occupy for long.  Bounds:
at most ``connections_max`` connections, a quarter of them under one certificate (the oldest that
never sent what it may makes room for a new one, or else one that was idle for IDLE_S_MIN),
STRANGER_S_MAX seconds for the first such frame, FRAME_S_MAX for finishing one, UNFINISHED_BYTES_MAX
unfinished in all, ``write_bytes_max`` waiting to be read by the other end.  A machine that
vanished is noticed by TCP keep-alive, or when it acknowledges nothing (TCP_USER_TIMEOUT).
"""

from __future__ import annotations

import asyncio
import errno
import socket
import ssl
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from trex_paxos.core.access import Holder
from trex_paxos.core.addresses import with_port
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.wire.frames import Frame, FrameBuffer, FrameError
from trex_paxos.runtime.credentials import other_end
from trex_paxos.runtime.net.acceptor import Acceptor
from trex_paxos.runtime.net.keepalive import keep_alive
from trex_paxos.runtime.net.sockets import AddressError, address_of, server_socket
from trex_paxos.voters.config import StartError

STRANGER_S_MAX: Final = 10.0
"""A new connection is closed unless it sends a whole frame that it may send within this many
seconds."""
FRAME_S_MAX: Final = 30.0
"""A connection whose frame is unfinished for this many seconds is closed."""
IDLE_S_MIN: Final = 300.0
"""A connection on which nothing came for this many seconds may make room for a new one."""
HOLDER_SHARE: Final = 4
"""One certificate may have at most this part (1 / HOLDER_SHARE) of all connections."""
UNFINISHED_BYTES_MAX: Final = 64 << 20
"""Most bytes of unfinished frames of all connections of a server. Above it, the certificate with
the most of them loses its largest connection."""
GREETINGS_MAX: Final = 64
"""Most connections in the middle of their handshake; the oldest is closed for a new one."""
GOODBYE_S_MAX: Final = 0.5
"""Seconds that the other end has for saying goodbye when a connection is closed."""
GREETINGS_PER_S: Final = 200
"""Most handshakes begun in a second: each costs the loop some 1.5 ms, and anybody can ask for
one."""
GREETINGS_BURST: Final = 4
"""So many begin without waiting for that rate. All clients come to a new leader at the same time:
its commits and heartbeats must go on between their handshakes."""
CONNECTIONS_WAITING_MAX: Final = 512
"""Most connections that wait for being accepted."""
PORT_S_MAX: Final = 3.0
"""How long a port in use is waited for, in seconds, where that may help."""
PORT_AGAIN_S: Final = 0.05

Count = Callable[[str], None]
"""Counts one occurrence of a named thing."""


class NotYetStartError(StartError, AddressError):
    """The voter cannot start now, but may later: a name or an address is missing."""


def bind_error(error: OSError, host: str, port: int, key: str) -> StartError:
    """What to tell the operator when a port of the cluster file cannot be bound."""
    where = f"{key} = {port}: {with_port(host, port)}"
    if isinstance(error, AddressError):
        return NotYetStartError(f"{key} = {port}: {error}")
    if error.errno == errno.EADDRNOTAVAIL:
        return NotYetStartError(
            f"{where} cannot be used, because {host} is not an address of this machine. Correct "
            "`host` in the cluster file. If others do reach this machine at that address (NAT, "
            "published ports), set `listen_host` to the address to listen on (0.0.0.0: all; :: for "
            "IPv6, too)"
        )
    if error.errno == errno.EADDRINUSE:
        return StartError(
            f"{where} is in use. Stop the program that uses it, or change the port in every copy "
            "of the cluster file"
        )
    return StartError(f"{where} cannot be used: {error.strerror or error}")


def listening_socket(host: str, port: int, key: str) -> socket.socket:
    """A bound TCP socket that accepts. Raises :class:`StartError` naming ``key`` when the port is
    taken, :class:`NotYetStartError` when the name or address is missing."""
    try:
        return server_socket(address_of(host), port, CONNECTIONS_WAITING_MAX)
    except OSError as error:
        raise bind_error(error, host, port, key) from error


async def port_in_time(host: str, port: int, key: str) -> socket.socket:
    """As :func:`listening_socket`, but a port in use is waited for, up to PORT_S_MAX seconds: the
    process that used it may have been killed a moment ago and be ending still."""
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + PORT_S_MAX
    while True:
        try:
            return listening_socket(host, port, key)
        except NotYetStartError:
            raise
        except StartError:
            if loop.time() >= deadline_s:
                raise
        await asyncio.sleep(PORT_AGAIN_S)


class TlsAcceptor(Acceptor):
    """Accepts connections on ``sock`` and has them prove who they are by TLS; each that can gets a
    protocol from ``factory``.  What fails is counted under ``name``; ``refused`` is called when TLS
    refuses a connection."""

    def __init__(
        self,
        name: str,
        sock: socket.socket,
        context: ssl.SSLContext,
        factory: Callable[[], asyncio.BaseProtocol],
        count: Count,
        refused: Callable[[ssl.SSLError], None] | None = None,
    ) -> None:
        super().__init__(sock, factory, context, GOODBYE_S_MAX)
        self._refused = refused
        self._name = name
        self._count = count
        self._left, self._since_s = float(GREETINGS_BURST), self._loop.time()

    async def pause(self) -> None:
        """Keep to GREETINGS_MAX and GREETINGS_PER_S."""
        if len(self.new) > GREETINGS_MAX:
            self.drop_oldest()
            self._count(f"{self._name}.too_many_greetings")
        now_s = self._loop.time()
        earned = (now_s - self._since_s) * GREETINGS_PER_S
        self._left, self._since_s = min(GREETINGS_BURST, self._left + earned) - 1, now_s
        if self._left < 0:
            await asyncio.sleep(-self._left / GREETINGS_PER_S)

    def accept_failed(self, error: OSError | MemoryError) -> None:  # noqa: ARG002
        """Count it."""
        self._count(f"{self._name}.accept_failed")

    def handshake_failed(self, error: OSError) -> None:
        """Count it, and report what TLS refused."""
        if not isinstance(error, ssl.SSLError):
            self._count(f"{self._name}.tls_unfinished")
            return
        self._count(f"{self._name}.tls_refused")
        if self._refused is not None:
            self._refused(error)


class FrameConnection(asyncio.Protocol):
    """One accepted connection. Subclasses say what frames mean in :meth:`on_frames`."""

    transport: asyncio.Transport
    holder: Holder
    """Who is at the other end."""

    def __init__(self, server: FrameServer) -> None:
        self.server = server
        self.open = False
        self.known = False
        """Whether a whole frame came that this holder may send: set by :meth:`on_frames`."""
        self.since = 0.0
        """Loop time at which the frame now awaited or unfinished began to be awaited; until it is
        known, that of the beginning."""
        self.unfinished = 0
        """Bytes of a frame that is not whole yet."""
        self._buffer = FrameBuffer(server.cluster_id, server.channel, server.body_bytes_max)

    def on_frames(self, frames: list[Frame]) -> None:
        """Take the frames of one read; ``known`` is to be set if one was admitted. Raises
        :class:`FrameError` if the connection is to be closed."""
        raise NotImplementedError

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register, or be turned away."""
        self.transport = transport  # type: ignore[assignment]  # uvloop's has its own class
        self.since = self.server.loop.time()
        self.open = True
        keep_alive(transport)
        try:
            session = transport.get_extra_info("ssl_object")
            self.holder = other_end(session, self.server.cluster_id)
        except ConfigError:
            self.close("denied")
            return
        if self.server.why_denied(self.holder):
            self.close("denied")
            return
        self.server.admit(self)

    def data_received(self, data: bytes) -> None:
        """Cut into frames and take each."""
        if not self.open:
            return
        try:
            frames = self._buffer.feed(data)
            if self.known and (frames or not self.unfinished):
                self.since = self.server.loop.time()
            if self.unfinished != (unfinished := self._buffer.unfinished):
                self._count_unfinished(unfinished)
            if frames:
                self.on_frames(frames)
        except FrameError as error:
            self.close(f"dropped.{error.reason}")
        else:
            if unfinished:
                self.server.bound_unfinished()

    def _count_unfinished(self, count: int) -> None:
        self.server.unfinished_bytes += count - self.unfinished
        self.unfinished = count

    def eof_received(self) -> bool:
        """The other end sends no more: close."""
        return False

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002
        """Forget the connection."""
        self.open = False
        self._count_unfinished(0)
        self.server.connections.pop(self, None)
        self.server.changed.set()

    def write(self, data: bytes) -> None:
        """Send; the connection of a reader that is too slow is dropped and counted."""
        if not self.open:
            return
        self.transport.write(data)
        if self.transport.get_write_buffer_size() > self.server.write_bytes_max:
            self.close("slow_reader")

    def close(self, reason: str) -> None:
        """Count ``reason`` and drop the connection at once."""
        if self._end(reason):
            self.transport.abort()

    def dismiss(self, reason: str) -> None:
        """The same, but what was written is sent if that can be done at once."""
        if self._end(reason):
            self.transport.close()

    def _end(self, reason: str) -> bool:
        if not self.open:
            return False
        self.open = False
        self._count_unfinished(0)
        self.server.count(f"{self.server.name}.{reason}")
        return True

    def overdue(self, now: float) -> str | None:
        """Why this connection has been idle for too long; None if it has not."""
        if not self.known and now - self.since > STRANGER_S_MAX:
            return "stranger_closed"
        if self.unfinished and now - self.since > FRAME_S_MAX:
            return "unfinished_closed"
        return None


class FrameServer:
    """A listening TCP socket whose connections carry frames of one channel, in TLS."""

    def __init__(
        self,
        name: str,
        cluster_id: bytes,
        channel: int,
        context: ssl.SSLContext,
        count: Count,
        *,
        connections_max: int,
        body_bytes_max: int,
        write_bytes_max: int,
    ) -> None:
        self.name = name
        self.cluster_id = cluster_id
        self.channel = channel
        self.context = context
        self.count = count
        self.connections_max = connections_max
        self.holder_connections_max = max(1, connections_max // HOLDER_SHARE)
        self.body_bytes_max = body_bytes_max
        self.write_bytes_max = write_bytes_max
        self.loop = asyncio.get_running_loop()
        self.connections: dict[FrameConnection, None] = {}
        self.revoked: frozenset[str] = frozenset()
        """Serials of certificates that are no longer good."""
        self.unfinished_bytes = 0
        """Of all connections."""
        self.changed = asyncio.Event()
        """Set whenever a connection ended."""
        self._greeter: TlsAcceptor | None = None

    def connection(self) -> FrameConnection:
        """A new connection object. To be overridden."""
        raise NotImplementedError

    async def listen(self, host: str, port: int, key: str) -> None:
        """Begin to accept. Raises :class:`StartError` naming ``key`` when the port is taken."""
        sock = listening_socket(host, port, key)
        self._greeter = TlsAcceptor(
            self.name, sock, self.context, self.connection, self.count, self.refused
        )

    def refused(self, error: ssl.SSLError) -> None:
        """TLS refused a connection. May be overridden."""

    def why_denied(self, holder: Holder) -> str:
        """Why ``holder`` may not connect here at all; "" if it may."""
        return "revoked" if holder.serial in self.revoked else ""

    def revoke(self, serials: frozenset[str]) -> None:
        """These certificates are no longer good: their connections end."""
        self.revoked = serials
        for connection in list(self.connections):
            if self.why_denied(connection.holder):
                connection.close("revoked")

    def admit(self, connection: FrameConnection) -> None:
        """Register a connection; over a limit another makes room, or the new one goes."""
        serial = connection.holder.serial
        same = [held for held in self.connections if held.holder.serial == serial]
        if len(same) >= self.holder_connections_max:
            among, reason = same, "too_many_of_one_holder"
        elif len(self.connections) >= self.connections_max:
            among, reason = list(self.connections), "too_many_connections"
        else:
            self.connections[connection] = None
            return
        victim = (serial not in self.revoked and self._least_missed(among)) or connection
        self.connections.pop(victim, None)
        victim.close(reason)
        if victim is not connection:
            self.connections[connection] = None

    def _least_missed(self, among: list[FrameConnection]) -> FrameConnection | None:
        """The oldest stranger, or else who was idle the longest, and long enough. (Whoever comes
        back is let in again.)"""
        for held in among:
            if not held.known:
                return held
        idle = min(among, key=lambda held: held.since)
        return idle if self.loop.time() - idle.since >= IDLE_S_MIN else None

    def bound_unfinished(self) -> None:
        """Have no more than UNFINISHED_BYTES_MAX bytes of frames wait for their end."""
        while self.unfinished_bytes > UNFINISHED_BYTES_MAX:
            held: Counter[str] = Counter()
            for each in self.connections:
                held[each.holder.serial] += each.unfinished
            most = max(
                self.connections, key=lambda each: (held[each.holder.serial], each.unfinished)
            )
            most.close("too_much_unfinished")

    def sweep(self) -> None:
        """Close connections that are overdue. To be called about once a second."""
        now = self.loop.time()
        for connection in list(self.connections):
            reason = connection.overdue(now)
            if reason is not None:
                connection.close(reason)

    async def aclose(self) -> None:
        """Stop listening; what was written to open connections is sent if it can be at once."""
        greeter, self._greeter = self._greeter, None
        if greeter is not None:
            await greeter.aclose()
        for connection in list(self.connections):
            connection.open = False
            connection.transport.close()
        with suppress(TimeoutError):
            async with asyncio.timeout(GOODBYE_S_MAX):
                while self.connections:
                    self.changed.clear()
                    await self.changed.wait()
        for connection in list(self.connections):
            connection.transport.abort()
