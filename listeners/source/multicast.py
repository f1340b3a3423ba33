"""Manages a listener's multicast sockets: joins the stream's group, stays in it, and receives and
sends datagrams.

To save CPU time, the sockets are registered directly with asyncio's ``add_reader``, and the waiting
datagrams are read in a loop. The alternative, ``anyio.wait_readable``, costs more. These are the
costs per datagram when 600-byte datagrams arrive one at a time, at 5,000 per second:

- ``add_reader``: 37 µs with asyncio's own loop, and 30 µs with uvloop.
- ``anyio.wait_readable``: 67 µs and 53 µs.

When there is a backlog, both methods cost 1.5 µs.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from trex_paxos.core.cluster import ClusterConfig, StreamConfig
from trex_paxos.core.stream.read_batching import ReadBatching
from trex_paxos.core.wire.messages import RECEIVED_BYTES_MAX
from trex_paxos.listeners.source.network import NotYetSourceError, SourceError
from trex_paxos.runtime.aio.lazy_timers import LazyTimer, call_about
from trex_paxos.runtime.net.own_network import (
    JOIN_AGAIN_S,
    START_WAIT_S,
    Interface,
    InterfaceWatch,
    find_interface,
    missing_interface,
)
from trex_paxos.runtime.net.sockets import (
    join,
    send_on,
    socket_for,
)
from trex_paxos.runtime.output.logs import log_event
from trex_paxos.runtime.system.portable import IS_LINUX, ask_buffer

RECEIVE_BUFFER_BYTES: Final = 8 << 20
"""The requested socket receive buffer; the kernel may grant less (``net.core.rmem_max``)."""
LOG: Final = logging.getLogger("trex.listener")
_SO_RCVBUFFORCE: Final = 33
"""Linux: ``SO_RCVBUF`` beyond ``rmem_max`` for a process with CAP_NET_ADMIN."""

STREAM, REPAIR, CARRIED = range(3)
"""The origin of a datagram: the stream's port, the repair port, or a unicast connection."""


def _group_socket(stream: StreamConfig, port: int, interface: Interface) -> socket.socket:
    """A socket at ``port`` that has joined the group on ``interface``. Raises ``OSError``."""
    opened = socket_for(stream.group)
    try:
        opened.setblocking(False)
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            opened.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, RECEIVE_BUFFER_BYTES)
        except OSError:
            ask_buffer(opened, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
        opened.bind((stream.group, port))
        join(opened, stream.group, interface.address)
        send_on(opened, stream, interface.address)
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
        except BlockingIOError, InterruptedError:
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
        """False from a failed join until a later join succeeds."""
        self.reading = False
        """True while the sockets are being read, and so ``on_readable`` is called."""
        self._closed = False
        self._watch = InterfaceWatch()
        self._is_quiet = False
        self._received = self._send_errors = 0
        """The counters at the last check of :meth:`_stay_joined`."""
        self._trouble = ""
        self._timer: LazyTimer | None = None
        if cluster.stream.mode == "auto" and not IS_LINUX:
            self.joined = False  # only Linux sends from a socket that is bound to a group
        elif cluster.stream.mode != "unicast":
            self._join()

    def _join(self) -> None:
        is_required = self._cluster.stream.mode == "multicast"
        try:
            self._open(find_interface(self._cluster, None if is_required else START_WAIT_S))
        except OSError as error:
            if is_required:
                self.close()
                raise _cannot_join(self._cluster, error) from error
            self.joined = False
            self._note_failure(error)
        self._timer = call_about(JOIN_AGAIN_S, self._stay_joined)

    def _open(self, interface: Interface) -> None:
        """Replace the ports with new ones on ``interface``. Raises ``OSError``."""
        with self._paused():
            for port in self._ports:
                port.socket.close()
            self.stream = self.repair = None
            self.joined = False
            self.stream = self._open_port(STREAM, interface)
            if not self._is_quiet:
                self.repair = self._open_port(REPAIR, interface)
        self.joined = True
        self._watch.joined = interface
        self._trouble = ""

    def _open_port(self, origin: int, interface: Interface) -> Port:
        stream = self._cluster.stream
        number = stream.port if origin == STREAM else stream.repair_port
        return Port(_group_socket(stream, number, interface), origin, self._counters)

    def _note_failure(self, error: OSError) -> None:
        self._watch.joined = None
        why = str(_cannot_join(self._cluster, error))
        if why != self._trouble:
            log_event(LOG, logging.WARNING, "listener.stream.unavailable", {"why": why})
        self._trouble = why

    @property
    def _ports(self) -> tuple[Port, ...]:
        """The open ports."""
        return tuple(port for port in (self.stream, self.repair) if port is not None)

    @contextmanager
    def _paused(self) -> Iterator[None]:
        """Within the block, the loop watches no port, so ports may be opened and closed."""
        was_reading = self.reading
        self.pause()
        try:
            yield
        finally:
            if was_reading:
                self.resume()

    def set_quiet(self, is_quiet: bool) -> None:
        """With ``is_quiet``, close the repair port, so that the other listeners' reports and the
        voters' extra heartbeats do not wake this process. Otherwise open the port again. Best
        effort: repeat the call later."""
        self._is_quiet = is_quiet
        interface = self._watch.joined
        if is_quiet == (self.repair is None) or interface is None or self._closed:
            return
        with self._paused():
            if self.repair is not None:
                self.repair.socket.close()
                self.repair = None
                return
            try:
                self.repair = self._open_port(REPAIR, interface)
            except OSError:
                self._counters["receive_errors"] += 1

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
        for port in self._ports:
            port.socket.close()

    def _stay_joined(self) -> None:
        """Open the ports again if the network has changed, or if they do not work."""
        self._timer = call_about(JOIN_AGAIN_S, self._stay_joined)
        received, send_errors = self._counters["datagrams"], self._counters["send_errors"]
        is_silent = self.reading and received == self._received
        is_working = not is_silent and send_errors == self._send_errors
        self._received, self._send_errors = received, send_errors
        before = self._watch.joined
        try:
            interface = find_interface(self._cluster, wait_s=0)
            if self._watch.must_reopen(interface, is_working=is_working):
                self._open(interface)
        except OSError as error:
            self._note_failure(error)
            return
        if interface != before:
            log_event(LOG, logging.INFO, "listener.stream.joined", {"interface": interface.address})
