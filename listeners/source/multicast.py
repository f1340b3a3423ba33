"""A listener's multicast sockets: joining the stream's group, staying joined, reading and sending.

Sockets are read with ``add_reader`` of the running asyncio loop and a drain loop. CPU time per
600-byte datagram, asyncio / uvloop: 37 / 30 µs when they come singly at 5,000/s, against 67 / 53 µs
with ``anyio.wait_readable``; under backlog 1.5 µs either way.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Final

from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.stream.read_batching import ReadBatching
from trex_paxos.core.wire.messages import RECEIVED_BYTES_MAX
from trex_paxos.listeners.source.network import NotYetSourceError, SourceError
from trex_paxos.runtime.aio.lazy_timers import LazyTimer, call_about
from trex_paxos.runtime.aio.stop_iteration import call_for_future
from trex_paxos.runtime.logs import log_event
from trex_paxos.runtime.net.sockets import (
    ANY_INTERFACE,
    JOIN_AGAIN_S,
    AddressError,
    join,
    join_again,
    missing_interface,
    send_on,
    socket_for,
    stream_address,
    way_to_voters,
)
from trex_paxos.runtime.portable import IS_LINUX, ask_buffer

RECEIVE_BUFFER_BYTES: Final = 8 << 20
"""The requested socket receive buffer; the kernel may grant less (``net.core.rmem_max``)."""
LOG: Final = logging.getLogger("trex.listener")
_SO_RCVBUFFORCE: Final = 33
"""Linux: ``SO_RCVBUF`` beyond ``rmem_max`` for a process with CAP_NET_ADMIN."""

STREAM, REPAIR, CARRIED = range(3)
"""The origin of a datagram: the stream's port, the repair port, or a unicast connection."""


def _group_socket(group: str, port: int) -> socket.socket:
    """A socket bound to the multicast ``group`` at ``port``. Raises ``OSError`` if it cannot be
    bound."""
    opened = socket_for(group)
    try:
        opened.setblocking(False)
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            opened.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, RECEIVE_BUFFER_BYTES)
        except OSError:
            ask_buffer(opened, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
        opened.bind((group, port))
    except OSError:
        opened.close()
        raise
    return opened


def _cannot_join(cluster: ClusterConfig, error: OSError) -> SourceError:
    missing = missing_interface(cluster, error)
    if missing is not None:
        return NotYetSourceError(error.errno, str(missing))
    stream = cluster.stream
    return SourceError(
        error.errno,
        f"The multicast group {stream.group}, port {stream.port}, cannot be joined on interface "
        f"{stream.interface}: {error.strerror or error}. Check [stream] group, port and interface "
        "in the cluster file",
    )


class Port:
    """The multicast socket for datagrams of one ``origin``: STREAM or REPAIR."""

    def __init__(self, sock: socket.socket, origin: int, counters: Counter[str]) -> None:
        self.socket = sock
        self.origin: Final = origin
        self._counters = counters
        self._batching = ReadBatching()

    def read(self, now_s: float, most: int) -> list[bytes]:
        """Read up to ``most`` datagrams from the readable socket. Fewer may be read, or none: an
        error of the socket is only counted."""
        datagrams = []
        try:
            for _ in range(self._batching.limit(now_s, most)):
                # One byte more than allowed, so that an oversized datagram fails its length check.
                datagrams.append(self.socket.recv(RECEIVED_BYTES_MAX + 1))  # noqa: PERF401 - raises
        except (BlockingIOError, InterruptedError):
            pass
        except OSError:
            self._counters["receive_errors"] += 1
        self._batching.taken(len(datagrams))
        if datagrams and self.origin == STREAM:
            self._counters["datagrams"] += len(datagrams)
        return datagrams


class MulticastGroup:
    """A listener's membership in the stream's group. Between :meth:`resume` and :meth:`pause`,
    ``on_readable`` is called with each readable port.
    ``counters`` counts ``datagrams`` (on the stream's port), ``receive_errors`` and
    ``send_errors``."""

    def __init__(
        self,
        cluster: ClusterConfig,
        counters: Counter[str],
        on_readable: Callable[[Port], None],
    ) -> None:
        """Join the group, unless ``[stream] mode`` is "unicast". If that fails, mode "multicast"
        raises :class:`SourceError`, and mode "auto" retries periodically."""
        self._cluster = cluster
        self._counters = counters
        self._on_readable = on_readable
        self._loop = asyncio.get_running_loop()
        self.stream: Port | None = None
        self.repair: Port | None = None
        self.joined = True
        """False from a failed first join until a later join succeeds."""
        self.reading = False
        """True while the sockets are being read, and so ``on_readable`` is called."""
        self._closed = False
        self._interface = ANY_INTERFACE
        self._received = self._send_errors = 0
        """The counters at the last check of :meth:`_stay_joined`."""
        self._trouble = ""
        self._joining: asyncio.Future[None] | None = None
        self._timer: LazyTimer | None = None
        self._has_sockets = False
        if cluster.stream.mode == "auto" and not IS_LINUX:
            self.joined = False  # only Linux sends from a socket that is bound to a group
        elif cluster.stream.mode != "unicast":
            self._join()

    def _join(self) -> None:
        stream = self._cluster.stream
        try:
            self.stream = Port(_group_socket(stream.group, stream.port), STREAM, self._counters)
            self.repair = Port(
                _group_socket(stream.group, stream.repair_port), REPAIR, self._counters
            )
            self._has_sockets = True
            address = stream_address(self._cluster)
            for port in self._ports:
                join(port.socket, stream.group, address)
                send_on(port.socket, stream, address)
            self._interface = address
        except OSError as error:
            trouble = _cannot_join(self._cluster, error)
            if stream.mode == "multicast":
                self.close()
                raise trouble from error
            self.joined = False
            self._trouble = str(trouble)
            log_event(LOG, logging.WARNING, "listener.stream.unavailable", {"why": self._trouble})
        self._timer = call_about(JOIN_AGAIN_S, self._stay_joined)

    @property
    def _ports(self) -> tuple[Port, ...]:
        """The open ports; empty unless both could be opened at the start."""
        ports = (self.stream, self.repair) if self._has_sockets else ()
        return tuple(port for port in ports if port is not None)

    def set_quiet(self, is_quiet: bool) -> None:
        """With ``is_quiet``, close the repair port, so that the other listeners' reports and the
        voters' extra heartbeats do not wake this process. Otherwise open the port again. Best
        effort: repeat the call later."""
        is_joining = self._joining is not None and not self._joining.done()  # in another thread
        if is_quiet == (self.repair is None) or is_joining or self._closed:
            return
        if not (self._has_sockets and self.joined):
            return
        was_reading = self.reading
        self.pause()
        if self.repair is None:
            self.repair = self._open_repair_port()
        else:
            self.repair.socket.close()
            self.repair = None
        if was_reading:
            self.resume()

    def _open_repair_port(self) -> Port | None:
        stream = self._cluster.stream
        with suppress(OSError), ExitStack() as opened:
            sock = opened.enter_context(_group_socket(stream.group, stream.repair_port))
            join(sock, stream.group, self._interface)
            opened.pop_all()
            return Port(sock, REPAIR, self._counters)
        self._counters["receive_errors"] += 1
        return None

    def own_address(self) -> str:
        """The address at which others reach this listener: the address of the stream's interface
        or, if there is none, of the route to the voters. Raises ``OSError`` if there is no such
        route either."""
        if self._ports and self.joined:
            return self._interface
        try:
            return stream_address(self._cluster)
        except AddressError:
            return way_to_voters(self._cluster)

    def resume(self) -> None:
        """Start or continue reading."""
        if not self.reading and not self._closed:
            self.reading = True
            for port in self._ports:
                self._loop.add_reader(port.socket.fileno(), self._on_readable, port)

    def pause(self) -> None:
        """Stop reading. Datagrams wait in the kernel's buffer, and are lost when the buffer is
        full.
        """
        if self.reading:
            self.reading = False
            for port in self._ports:
                self._loop.remove_reader(port.socket.fileno())

    def send(self, data: bytes, to: int, counter: str) -> None:
        """Multicast ``data`` to the port STREAM or REPAIR, and count ``counter`` or the error.
        Does nothing while the group is not joined."""
        if self.stream is None or not self.joined:
            return
        stream = self._cluster.stream
        port = stream.port if to == STREAM else stream.repair_port
        try:
            self.stream.socket.sendto(data, (stream.group, port))
            self._counters[counter] += 1
        except OSError:
            self._counters["send_errors"] += 1

    def close(self) -> None:
        """Leave the group and close the sockets. Idempotent."""
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
        self.pause()
        for port in (self.stream, self.repair):
            if port is not None:
                port.socket.close()

    def _stay_joined(self) -> None:
        """Rejoin the group whenever the stream has been silent for a while or sending fails: the
        interface may have been recreated or have a new address."""
        received, send_errors = self._counters["datagrams"], self._counters["send_errors"]
        lost = received == self._received or send_errors != self._send_errors
        if lost and (self._joining is None or self._joining.done()):
            # In a thread: "auto" may have to wait for the name service.
            self._joining = self._loop.run_in_executor(None, call_for_future, self._join_again)
        self._received, self._send_errors = received, send_errors
        self._timer = call_about(JOIN_AGAIN_S, self._stay_joined)

    def _join_again(self) -> None:
        group, why = self._cluster.stream.group, ""
        try:
            address = stream_address(self._cluster)
            joined = False
            for port in self._ports:
                joined |= join_again(port.socket, group, self._interface, address)
                send_on(port.socket, self._cluster.stream, address)
            if joined:
                self._interface = address
                self.joined = True
                log_event(LOG, logging.INFO, "listener.stream.joined", {"interface": address})
        except OSError as error:
            why = str(missing_interface(self._cluster, error) or error)
            if why != self._trouble and not self._closed:
                log_event(LOG, logging.WARNING, "listener.stream.unavailable", {"why": why})
        self._trouble = why
