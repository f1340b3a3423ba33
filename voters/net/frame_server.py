"""A TLS server that protects a voter from invalid input, and from connections that tie up its
resources.

Connections from other voters and from clients both carry untrusted bytes, so a voter accepts both
through :class:`FrameServer`. It splits each connection's data into messages, called *frames*. On
invalid input, it counts the reason and closes that connection, and no exception escapes. A
connection without one of the cluster's certificates gets no further than :class:`TlsAcceptor`,
which limits handshakes.

The code that handles a connection's frames decides whether each is *permitted*. The limits are:

- There are at most ``connections_max`` connections, and one certificate may use only a share of
  them. At a limit, a new connection evicts the oldest one that has sent no permitted frame, or else
  one that has been idle for IDLE_S_MIN seconds.
- A new connection has STRANGER_S_MAX seconds to send a permitted frame, and a frame that has begun
  must be finished within FRAME_S_MAX seconds. Both timers restart whenever the frame makes
  progress.
- Unfinished frames may take up UNFINISHED_BYTES_MAX bytes in total.
- At most ``write_bytes_max`` bytes may be waiting for the other end to read them.

TCP keep-alive and TCP_USER_TIMEOUT detect a machine that has vanished.
"""

from __future__ import annotations

import asyncio
import errno
import socket
import ssl
from collections import Counter
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Final

from trex_paxos.core.access import Holder
from trex_paxos.core.addresses import with_port
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.wire.frames import Frame, FrameBuffer, FrameError
from trex_paxos.runtime.net.acceptor import GOODBYE_S, ContextSource, HandshakeLimits, TlsAcceptor
from trex_paxos.runtime.net.keepalive import keep_alive
from trex_paxos.runtime.net.progress import PROGRESS_BYTES
from trex_paxos.runtime.net.resolver import address_of
from trex_paxos.runtime.net.sockets import AddressError, server_socket
from trex_paxos.runtime.net.tls_streams import close_once
from trex_paxos.voters.config import StartError

STRANGER_S_MAX: Final = 10.0
"""Seconds within which a new connection must send a permitted frame, or make progress with it."""
FRAME_S_MAX: Final = 30.0
"""Seconds within which a started frame must be complete, or make progress."""
IDLE_S_MIN: Final = 300.0
"""Idle seconds after which a connection may be evicted for a new connection."""
HOLDER_SHARE: Final = 4
"""One certificate may use at most 1 / HOLDER_SHARE of all connections."""
UNFINISHED_BYTES_MAX: Final = 64 << 20
"""Maximum bytes of unfinished frames per server. Above this limit, the certificate with the most
such bytes loses its largest connection.
"""
GREETINGS_MAX: Final = 64
"""Maximum number of handshakes in progress; the oldest is closed for a new one."""
GREETINGS_PER_S: Final = 200
"""Maximum handshakes started per second."""
GREETINGS_BURST: Final = 4
"""Handshakes that may start at once. The number is small because all clients connect to a new
leader together, and the leader's commits and heartbeats must continue between their handshakes.
"""
CONNECTIONS_WAITING_MAX: Final = 512
"""The listen backlog."""
PORT_S_MAX: Final = 3.0
"""Seconds that :func:`port_in_time` waits for a port that is in use."""
PORT_AGAIN_S: Final = 0.05

Count = Callable[[str], None]
"""A callback that increments the named counter."""


class NotYetStartError(StartError, AddressError):
    """The voter cannot start now, but may later: a host name or an address is missing."""


def bind_error(error: OSError, host: str, port: int, key: str) -> StartError:
    """Build the operator's error message for a port of the cluster file that cannot be bound.
    ``key`` is the port's key in that file. The result is a ``NotYetStartError`` if the host name or
    address is missing, which may be temporary.
    """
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
    """Open a listening TCP socket. Raises :class:`StartError` naming ``key``, the port's key in the
    cluster file, if the port is in use, and :class:`NotYetStartError` if the host name or address
    is missing.
    """
    try:
        return server_socket(address_of(host), port, CONNECTIONS_WAITING_MAX)
    except OSError as error:
        raise bind_error(error, host, port, key) from error


async def port_in_time(host: str, port: int, key: str) -> socket.socket:
    """Like :func:`listening_socket`, but wait up to PORT_S_MAX seconds for a port that is in use.
    The port's previous owner may just have been killed and still be exiting.
    """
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


def accept_tls(
    name: str,
    sock: socket.socket,
    context: ContextSource,
    factory: Callable[[], asyncio.BaseProtocol],
    count: Count,
    refused: Callable[[ssl.SSLError, str], None] | None = None,
) -> TlsAcceptor:
    """Start accepting on ``sock`` with a voter's handshake limits. ``factory`` makes each
    connection's protocol. Failures are counted with the prefix ``name``, and ``refused`` gets the
    error and the address of each rejected handshake.
    """
    limits = HandshakeLimits(GREETINGS_PER_S, GREETINGS_BURST, GREETINGS_MAX)
    return TlsAcceptor(sock, factory, context, limits, lambda why: count(f"{name}.{why}"), refused)


class FrameConnection(asyncio.Protocol):
    """One accepted connection. Subclasses handle the frames in :meth:`on_frames`."""

    transport: asyncio.Transport
    holder: Holder
    """The certificate holder at the other end."""

    def __init__(self, server: FrameServer) -> None:
        self.server = server
        self.open = False
        self.known = False
        """True if a complete, permitted frame has arrived. Set by :meth:`on_frames`."""
        self.since = 0.0
        """Loop time at which the wait for the current frame began; until ``known`` is set, the time
        of connecting."""
        self.unfinished = 0
        """Bytes received of an incomplete frame."""
        self.progress_s = 0.0
        """Loop time at which an incomplete frame last made progress."""
        self._progress_bytes = 0
        """The value of ``unfinished`` at that time."""
        self._buffer = FrameBuffer(server.cluster_id, server.channel, server.body_bytes_max)

    def on_frames(self, frames: list[Frame]) -> None:
        """Handle the frames of one read, and set ``known`` if a frame was permitted. Raises
        :class:`FrameError` to close the connection.
        """
        raise NotImplementedError

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Check the certificate, then register or close the connection."""
        self.transport = transport  # type: ignore[assignment]  # uvloop's has its own class
        self.since = self.server.loop.time()
        self.open = True
        keep_alive(transport)
        try:
            self.holder = self.server.identify(transport.get_extra_info("ssl_object"))
        except ConfigError:
            self.close("denied")
            return
        if self.server.why_denied(self.holder):
            self.close("denied")
            return
        self.server.admit(self)

    def data_received(self, data: bytes) -> None:
        """Split the data into frames and handle them."""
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
            # Frames that are not permitted must not keep a connection open.
            if frames and self.known:
                self._progress_bytes = 0
            if unfinished >= self._progress_bytes + PROGRESS_BYTES:
                self.progress_s, self._progress_bytes = self.server.loop.time(), unfinished
            if unfinished:
                self.server.bound_unfinished()

    def _count_unfinished(self, count: int) -> None:
        self.server.unfinished_bytes += count - self.unfinished
        self.unfinished = count

    def eof_received(self) -> bool:
        """Close the connection when the other end stops sending."""
        return False

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002
        """Forget the connection."""
        self.open = False
        self._count_unfinished(0)
        self.server.forget(self)
        self.server.changed.set()

    def write(self, data: bytes) -> None:
        """Send ``data``. If the other end reads too slowly, count that and close the connection."""
        if not self.open or self.transport.is_closing():
            return
        self.transport.write(data)
        if self.transport.get_write_buffer_size() > self.server.write_bytes_max:
            self.close("slow_reader")

    def set_reading(self, is_wanted: bool) -> None:
        """Resume or pause reading, unless the connection is closing."""
        if not self.open or self.transport.is_closing():
            return
        if is_wanted:
            self.transport.resume_reading()
        else:
            self.transport.pause_reading()

    def close(self, reason: str) -> None:
        """Count ``reason`` and abort the connection."""
        if self._end(reason):
            self.transport.abort()

    def dismiss(self, reason: str) -> None:
        """Like :meth:`close`, but first send written data if that needs no waiting."""
        if self._end(reason):
            close_once(self.transport)

    def hang_up(self) -> None:
        """Like :meth:`dismiss`, for an ordinary end, which is not counted."""
        self.open = False
        close_once(self.transport)

    def _end(self, reason: str) -> bool:
        if not self.open:
            return False
        self.open = False
        self._count_unfinished(0)
        self.server.count(f"{self.server.name}.{reason}")
        return True

    def overdue(self, now: float) -> str | None:
        """The counter name for a timeout that this connection has exceeded; None if there is
        none."""
        waited_s = now - max(self.since, self.progress_s)
        if not self.known and waited_s > STRANGER_S_MAX:
            return "stranger_closed"
        if self.unfinished and waited_s > FRAME_S_MAX:
            return "unfinished_closed"
        return None


class FrameServer:
    """A TLS server whose connections carry the frames of one channel."""

    def __init__(
        self,
        name: str,
        cluster_id: bytes,
        channel: int,
        context: ContextSource,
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
        self.by_serial: dict[str, dict[FrameConnection, None]] = {}
        """The same connections, by their certificate."""
        self.revoked: frozenset[str] = frozenset()
        """Serials of revoked certificates."""
        self.unfinished_bytes = 0
        """Bytes of incomplete frames on all connections."""
        self.changed = asyncio.Event()
        """Set whenever a connection ends."""
        self._acceptor: TlsAcceptor | None = None

    def connection(self) -> FrameConnection:
        """Create the protocol for a new connection. Subclasses must override this."""
        raise NotImplementedError

    async def listen(self, host: str, port: int, key: str) -> None:
        """Start accepting. Raises :class:`StartError` naming ``key``, the port's key in the cluster
        file, if the port is in use.
        """
        self._acceptor = self.acceptor(listening_socket(host, port, key))

    def acceptor(self, sock: socket.socket) -> TlsAcceptor:
        """Start accepting on ``sock``. May be overridden."""
        return accept_tls(self.name, sock, self.context, self.connection, self.count, self.refused)

    def refused(self, error: ssl.SSLError, address: str) -> None:
        """Called when a TLS handshake from ``address`` was rejected. May be overridden."""

    def identify(self, session: ssl.SSLObject | None) -> Holder:
        """The holder at the other end of ``session``. Raises :class:`ConfigError`. Subclasses must
        override this."""
        raise NotImplementedError

    def why_denied(self, holder: Holder) -> str:
        """Why ``holder`` may not connect here at all; "" if the holder may connect."""
        return "revoked" if holder.serial in self.revoked else ""

    def revoke(self, serials: frozenset[str]) -> None:
        """Set the revoked certificates, and close their connections."""
        self.revoked = serials
        for connection in list(self.connections):
            if self.why_denied(connection.holder):
                connection.close("revoked")

    def admit(self, connection: FrameConnection) -> None:
        """Register a connection. At a limit, first evict a connection that is idle or has sent no
        permitted frame. If there is none, or the new certificate is revoked, call :meth:`overflow`
        instead of registering.
        """
        serial = connection.holder.serial
        among, reason = self.limit_reached(serial)
        if reason:
            victim = None if serial in self.revoked else self._choose_victim(among)
            if victim is None:
                self.overflow(connection, reason)
                return
            self.forget(victim)
            victim.close(reason)
        self.register(connection)

    def limit_reached(self, serial: str) -> tuple[Collection[FrameConnection], str]:
        """The connections that leave no capacity for another connection with this certificate, and
        the name of the limit's counter; no connections and "" if there is capacity.
        """
        same = self.by_serial.get(serial, ())
        if len(same) >= self.holder_connections_max:
            return same, "too_many_of_one_holder"
        if len(self.connections) >= self.connections_max:
            return self.connections, "too_many_connections"
        return (), ""

    def overflow(self, connection: FrameConnection, reason: str) -> None:
        """Close a new connection for which there is no capacity. May be overridden."""
        connection.close(reason)

    def register(self, connection: FrameConnection) -> None:
        """Count ``connection`` against the limits."""
        self.connections[connection] = None
        self.by_serial.setdefault(connection.holder.serial, {})[connection] = None

    def forget(self, connection: FrameConnection) -> None:
        """Undo :meth:`register`, if the connection was registered."""
        if connection in self.connections:
            serial = connection.holder.serial
            del self.connections[connection], self.by_serial[serial][connection]
            if not self.by_serial[serial]:
                del self.by_serial[serial]

    def all_connections(self) -> list[FrameConnection]:
        """The open connections, also those that :meth:`overflow` has kept."""
        return list(self.connections)

    def _choose_victim(self, among: Collection[FrameConnection]) -> FrameConnection | None:
        """Choose a connection to evict: the oldest without a permitted frame, or else the
        connection idle for longest, if that is at least IDLE_S_MIN; otherwise None. The evicted
        client may reconnect.
        """
        for held in among:
            if not held.known:
                return held
        idle = min(among, key=lambda held: held.since)
        return idle if self.loop.time() - idle.since >= IDLE_S_MIN else None

    def bound_unfinished(self) -> None:
        """Close connections until incomplete frames take at most UNFINISHED_BYTES_MAX bytes. Each
        time, the victim is the connection with the most such bytes, of the certificate with the
        most.
        """
        while self.unfinished_bytes > UNFINISHED_BYTES_MAX:
            held: Counter[str] = Counter()
            connections = self.all_connections()
            for each in connections:
                held[each.holder.serial] += each.unfinished
            most = max(connections, key=lambda each: (held[each.holder.serial], each.unfinished))
            most.close("too_much_unfinished")

    def sweep(self) -> None:
        """Close overdue connections. Call this about once a second."""
        now = self.loop.time()
        for connection in self.all_connections():
            reason = connection.overdue(now)
            if reason is not None:
                connection.close(reason)

    async def aclose(self) -> None:
        """Stop listening and close all connections. Written data is sent if that needs no
        waiting."""
        acceptor, self._acceptor = self._acceptor, None
        if acceptor is not None:
            await acceptor.aclose()
        for connection in self.all_connections():
            connection.open = False
            close_once(connection.transport)
        with suppress(TimeoutError):
            async with asyncio.timeout(GOODBYE_S):
                while self.all_connections():
                    self.changed.clear()
                    await self.changed.wait()
        for connection in self.all_connections():
            connection.transport.abort()
