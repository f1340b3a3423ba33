"""Maintains the TLS connections between voters, one in each direction, and keeps them open.

Such a connection is called a *link*. It first carries the secret that encrypts the sender's
datagrams, and then any messages that are not sent by UDP (see ``peers``). Links are opened and
closed as the voters in the address book change.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from trex_paxos.core.access import Holder, voter_of, why_not_voter
from trex_paxos.core.addresses import is_address
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.pacing import Doubling
from trex_paxos.core.wire.frames import Channel, Frame, FrameError, Identity, encode_body
from trex_paxos.core.wire.messages import RelayOpen
from trex_paxos.runtime.aio.forks import keep_socket_from_children
from trex_paxos.runtime.identity.credentials import Credentials, other_end, tls_trouble
from trex_paxos.runtime.net.keepalive import keep_alive
from trex_paxos.runtime.net.resolver import resolved
from trex_paxos.runtime.net.sockets import AddressError
from trex_paxos.runtime.system.portable import IS_LINUX, send_queue
from trex_paxos.voters.logs import log
from trex_paxos.voters.net.address_book import AddressBook
from trex_paxos.voters.net.frame_server import Count, FrameConnection, FrameServer

LINK_QUEUE_BYTES_MAX: Final = 16 << 20
"""Maximum bytes queued for one peer's link; the oldest messages are dropped first."""
LINK_CONNECTIONS_MAX: Final = 64
"""Maximum number of accepted TCP connections on the peer port."""
CONNECT_S_MAX: Final = 2.0
BACKOFF_S_MIN: Final = 0.005
"""Short, because a leader that is being killed may still accept the first new connection. The
election then waits for the next attempt, which is refused."""
BACKOFF_S_MAX: Final = 1.0
PEER_GONE_S: Final = 10.0
"""Seconds without a TCP acknowledgement after which the link to a peer is reopened."""
RETRANSMITS_MAX: Final = 2
"""With more unacknowledged TCP retransmissions than this, the other end counts as gone. The third
retransmission comes after 1.4 s or later.
"""
NUDGES_MAX: Final = 8
"""Maximum number of nudges without progress. After those, TCP's own timeout is due."""

Address = tuple[str, int]
OnFrame = Callable[[Frame, str], bool]
"""A callback for a frame from a link and the serial of that link's certificate. The callback
returns True if the sender has restarted, so that the sender's older links must be closed. The
callback may raise ``FrameError``.
"""
OnRelay = Callable[[Frame, asyncio.Transport], None]
"""A callback that takes over a connection whose first frame has marked it as a client's relay."""
_RELAY_OPEN: Final = encode_body(RelayOpen())


class _Inbound(FrameConnection):
    """An incoming link from a peer."""

    server: _LinkServer
    incarnation = 0
    """The incarnation of the peer's disk; 0 until the first frame."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        if self.open:
            self.server.connected(voter_of(self.holder.grant))

    def on_frames(self, frames: list[Frame]) -> None:
        for whole in frames:
            if whole.sender != voter_of(self.holder.grant):
                raise FrameError("sender")
            if not self.known and whole.body == _RELAY_OPEN:
                self.server.on_relay(whole, self.transport)
                self.connection_lost(None)  # from now on it counts among the clients
                return
            self.incarnation = whole.incarnation
            self.server.deliver(self, whole)
            self.known = True


class _LinkServer(FrameServer):
    """The server for incoming links."""

    def __init__(
        self,
        cluster_id: bytes,
        credentials: Credentials,
        count: Count,
        on_connected: Callable[[int], None],
        on_frame: OnFrame,
        on_relay: OnRelay,
    ) -> None:
        super().__init__(
            "peer_tcp",
            cluster_id,
            Channel.PEER,
            credentials.server,
            count,
            connections_max=LINK_CONNECTIONS_MAX,
            body_bytes_max=8 << 20,
            write_bytes_max=1 << 16,
        )
        self.connected: Final = on_connected
        self.on_relay: Final = on_relay
        self._on_frame = on_frame
        self._credentials = credentials

    def connection(self) -> FrameConnection:
        return _Inbound(self)

    def identify(self, session: ssl.SSLObject | None) -> Holder:
        return other_end(session, self._credentials)

    def why_denied(self, holder: Holder) -> str:
        return super().why_denied(holder) or ("" if voter_of(holder.grant) else "no voter")

    def deliver(self, link: _Inbound, whole: Frame) -> None:
        if whole.parts != 1:
            raise FrameError("part")
        if self._on_frame(whole, link.holder.serial):
            for other in [each for each in self.connections if each is not link]:
                assert isinstance(other, _Inbound)
                run = (voter_of(other.holder.grant), other.incarnation)
                if run == (whole.sender, whole.incarnation):
                    other.close("earlier_run")


class PeerLink(asyncio.Protocol):
    """The outgoing TLS link to one peer: a bounded queue and the current connection, if any.
    ``where`` returns the addresses to try, best first. Each connection starts with the frame that
    ``greeting`` returns for the certificate holder at the other end. ``ended`` is called when the
    peer's process has exited: a connection was lost, and all the peer's addresses refuse new
    connections.
    """

    def __init__(
        self,
        me: int,
        peer: int,
        credentials: Credentials,
        where: Callable[[], tuple[Address, ...]],
        greeting: Callable[[Holder], bytes],
        ended: Callable[[], None],
        count: Count,
    ) -> None:
        self._ended = ended
        self._refused = False
        """True if the last connection attempt was refused."""
        self._greeting = greeting
        self._holder: Holder | None = None
        """The certificate holder at the other end; None without an accepted connection."""
        self._revoked: frozenset[str] = frozenset()
        self._me = me
        self._peer = peer
        self._credentials = credentials
        self._where = where
        self._reached: Address | None = None
        """The address at which the peer was last reached."""
        self._tried: set[Address] = set()
        """The addresses tried in the latest round of connection attempts."""
        self._logged = ""
        self._count = count
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self._poked = asyncio.Event()
        self._lost = asyncio.Event()
        self._transport: asyncio.Transport | None = None
        self._writable = False
        self._has_written = False
        """True if frames were written since the connection was last seen idle."""
        self._acknowledged_bytes = self._nudges = 0
        self._arrived_bytes = 0
        """The bytes that were acknowledged at the last call of :meth:`stands_still`."""

    def send(self, data: bytes) -> None:
        """Queue a frame. If the queue is full, the oldest frames are dropped."""
        self._queue.append(data)
        self._queued_bytes += len(data)
        while self._queued_bytes > LINK_QUEUE_BYTES_MAX:
            self._queued_bytes -= len(self._queue.popleft())
            self._count("peer_tcp.queue_full")
        self._flush()

    def is_sending(self) -> bool:
        """True while the peer's machine acknowledges bytes, and has not acknowledged all."""
        transport = self._transport
        if not self._has_written or transport is None:
            return False
        self._has_written = bool(self._queue) or _send_queue(transport)[0] > 0
        return self._has_written and not _unanswered(transport)

    def stands_still(self) -> bool:
        """True without a connection, or if bytes wait and none has arrived since the last call."""
        if self._transport is None:
            return True
        if not self._has_written:
            return False
        before = self._arrived_bytes
        waiting, self._arrived_bytes = _send_queue(self._transport)
        # The handshake has arrived, so a count of 0 means that the system does not tell.
        return waiting > 0 and 0 < self._arrived_bytes == before

    def nudge(self, data: bytes) -> None:
        """Send the small frame ``data`` if no bytes were acknowledged since the last call, although
        some wait. TCP notices at once that packets are lost if a later one arrives. Without that,
        the loss of a message's last packets costs a timeout of 200 ms."""
        if self._transport is None or not self.is_sending():
            self._nudges = 0
            return
        before, self._acknowledged_bytes = self._acknowledged_bytes, _send_queue(self._transport)[1]
        self._nudges = self._nudges + 1 if before == self._acknowledged_bytes else 0
        if 0 < self._nudges <= NUDGES_MAX:
            self.send(data)

    def greet(self) -> None:
        """Send the greeting again, ahead of the queue. The greeting is a link's first frame, which
        introduces this voter. Does nothing while the link is not connected.
        """
        transport = self._transport
        if transport is not None and self._holder is not None and not transport.is_closing():
            transport.write(self._greeting(self._holder))

    def revoke(self, serials: frozenset[str]) -> None:
        """Send nothing to a peer with one of these certificates, and close the connection to such a
        peer.
        """
        self._revoked = serials
        if self._holder is not None and self._holder.serial in serials:
            self._leave("peer_tcp.revoked")

    def _leave(self, why: str) -> None:
        self._count(why)
        self._holder = None
        self._writable = False
        self._forget()
        self.close()

    def poke(self) -> None:
        """Connect now, because the peer is known to be up. Also replaces a connection that the
        peer's machine forgot in a power loss."""
        if self._transport is not None and _unanswered(self._transport):
            self._count("peer_tcp.forgotten")
            self.close()
        self._poked.set()

    @property
    def address(self) -> Address | None:
        """The address for datagrams: where the peer was last reached, or else the best known
        address. None while that address is an unresolved host name.
        """
        if self._reached is not None:
            return self._reached
        best = next(iter(self._where()), None)
        return best if best is not None and is_address(best[0]) else None

    @property
    def connected_address(self) -> Address | None:
        """The address of the link's connection; None without a connection."""
        return None if self._holder is None else self._reached

    def move(self) -> None:
        """Reconnect if the peer's best address has not been tried yet."""
        if not set(self._where()[:1]) <= self._tried:
            self.close()
            self._poked.set()

    def _flush(self) -> None:
        while self._queue and self._writable and self._transport is not None:
            if self._transport.is_closing():
                return
            data = self._queue.popleft()
            self._queued_bytes -= len(data)
            self._transport.write(data)
            self._has_written = True

    def _forget(self) -> None:
        self._queue.clear()
        self._queued_bytes = 0

    async def run(self) -> None:
        """Keep the link connected until cancelled."""
        loop = asyncio.get_running_loop()
        backoff = Doubling(BACKOFF_S_MIN, BACKOFF_S_MAX)
        was_there = False
        while True:
            self._poked.clear()
            self._tried.clear()
            refused: list[bool] = []
            for place in self._where():
                self._tried.add(place)
                if await self._connect(place):
                    since_s = loop.time()
                    await self._lost.wait()
                    was_there = True
                    if loop.time() - since_s > BACKOFF_S_MAX:
                        backoff.reset()
                        self._poked.set()  # reconnect at once, to see if the peer has ended
                    break
                refused.append(self._refused)
            else:
                self._forget()  # stale when the peer is back; the algorithm resends
                # An exiting process may still accept connections, and then drop them.
                if was_there and refused and all(refused):
                    was_there = False
                    self._ended()
            with suppress(TimeoutError):
                async with asyncio.timeout(backoff.take()):
                    await self._poked.wait()

    async def _connect(self, place: Address) -> bool:
        """Try to connect to each address of ``place``. Returns True if the peer is there."""
        self._refused = False
        try:
            found = await resolved(place[0])
        except AddressError as error:
            self._count("peer_udp.host_unknown")
            if self._logged != str(error):
                self._logged = str(error)
                fields = {"voter": self._me, "peer": self._peer, "why": self._logged}
                log(logging.WARNING, "voter.peer.unknown", **fields)
            return False
        addresses = [(each, place[1]) for each in found]
        refused = []
        for address in sorted(addresses, key=lambda each: each != self._reached):
            if await self._connect_at(address):
                return True
            refused.append(self._refused)
        self._refused = all(refused)
        return False

    async def _connect_at(self, address: Address) -> bool:
        self._refused = False
        try:
            async with asyncio.timeout(CONNECT_S_MAX):
                await asyncio.get_running_loop().create_connection(
                    lambda: self, *address, ssl=self._credentials.client
                )
        except (OSError, TimeoutError) as error:
            self.close()  # at a timeout, uvloop may drop a finished handshake and tell nobody
            self.connection_lost(None)
            trouble = tls_trouble(error)
            self._refused = isinstance(error, ConnectionRefusedError)
            self._count("peer_tcp.tls_refused" if trouble else "peer_tcp.connect_failed")
            return False
        if self._holder is None:  # the wrong certificate, or already disconnected
            return False
        self._lost.clear()  # only now: the end of the previous attempt may have come late
        self._reached, self._logged = address, ""
        return True

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Check the certificate, then send the greeting and the queue."""
        self._transport = transport  # type: ignore[assignment]  # uvloop's has its own class
        try:
            holder = other_end(transport.get_extra_info("ssl_object"), self._credentials)
        except ConfigError:
            self._leave("peer_tcp.wrong_voter")
            return
        if why_not_voter(holder.grant, self._peer):
            self._leave("peer_tcp.wrong_voter")
            return
        if holder.serial in self._revoked:
            self._leave("peer_tcp.revoked")
            return
        self._holder = holder
        self._writable = True
        keep_alive(transport, PEER_GONE_S)
        if (sock := transport.get_extra_info("socket")) is not None:
            keep_socket_from_children(sock)  # so that the peer sees this process end
        self.greet()
        self._flush()

    def pause_writing(self) -> None:
        """Keep frames in the queue."""
        self._writable = False

    def resume_writing(self) -> None:
        """Send the queued frames."""
        self._writable = True
        self._flush()

    def data_received(self, data: bytes) -> None:
        """Ignore data: the peer sends none on this connection."""

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002
        """Wake :meth:`run`, which reconnects."""
        self._transport = self._holder = None
        self._writable = False
        self._lost.set()

    def close(self) -> None:
        """Abort the current connection, if there is one."""
        if self._transport is not None:
            self._transport.abort()


class Links:
    """All links of one voter: the outgoing links, and the server for incoming links. ``greeting``
    returns the first frame of an outgoing connection, given the certificate holder at the other
    end. ``on_ended`` is called with each voter whose process has exited.
    """

    def __init__(
        self,
        identity: Identity,
        seats: AddressBook,
        credentials: Credentials,
        count: Count,
        *,
        greeting: Callable[[Holder], bytes],
        on_frame: OnFrame,
        on_ended: Callable[[int], None],
        on_relay: OnRelay,
    ) -> None:
        self._identity = identity
        self._seats = seats
        self._credentials = credentials
        self._count = count
        self._greeting = greeting
        self._on_ended = on_ended
        self._links: dict[int, PeerLink] = {}
        self.outgoing: Final[Mapping[int, PeerLink]] = self._links
        """A live view of the outgoing links, by peer."""
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._server = _LinkServer(
            identity.cluster_id, credentials, count, self._poke, on_frame, on_relay
        )

    async def listen(self, host: str, port: int, key: str) -> None:
        """Start accepting links. Raises ``StartError`` naming ``key``, the port's key in the
        cluster file, if the port is in use.
        """
        await self._server.listen(host, port, key)

    def use_seats(self) -> None:
        """Open, close and move links to match the address book."""
        peers = self._seats.peers
        for peer in self._links.keys() - peers:
            self._tasks.pop(peer).cancel()
            self._links.pop(peer).close()
        for link in self._links.values():
            link.move()
        for peer in peers - self._links.keys():
            link = self._links[peer] = PeerLink(
                self._identity.sender,
                peer,
                self._credentials,
                partial(self._where, peer),
                self._greeting,
                partial(self._on_ended, peer),
                self._count,
            )
            link.revoke(self._server.revoked)
            self._tasks[peer] = asyncio.create_task(link.run())

    def _where(self, peer: int) -> tuple[Address, ...]:
        return tuple((seat.host, seat.peer_port) for seat in self._seats.where(peer))

    def _poke(self, peer: int) -> None:
        """Connect to ``peer``, if not connected, because ``peer`` has just connected to this
        voter.
        """
        link = self._links.get(peer)
        if link is not None:
            link.poke()

    def moved(self, peer: int) -> None:
        """Handle a new address of ``peer``: move the link, and forward the address to the other
        peers.
        """
        for voter, link in self._links.items():
            if voter == peer:
                link.move()
            else:
                link.greet()

    def greet(self) -> None:
        """Send the greeting again on every link."""
        for link in self._links.values():
            link.greet()

    def revoke(self, serials: frozenset[str]) -> None:
        """Set the revoked certificates, and close their links in both directions."""
        self._server.revoke(serials)
        for link in self._links.values():
            link.revoke(serials)

    def sweep(self) -> None:
        """Close overdue incoming links. Call this about once a second."""
        self._server.sweep()

    async def aclose(self) -> None:
        """Close all links and stop listening. Queued frames are dropped."""
        tasks = list(self._tasks.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for link in self._links.values():
            link.close()
        await self._server.aclose()


def _send_queue(transport: asyncio.Transport) -> tuple[int, int]:
    """The bytes that have not reached the peer's machine yet, and those that have."""
    sock = transport.get_extra_info("socket")
    if sock is None:
        return 0, 0
    try:
        waiting, acknowledged = send_queue(sock)
    except OSError, ValueError:  # the socket has just closed
        return 0, 0
    return transport.get_write_buffer_size() + waiting, acknowledged


def _unanswered(transport: asyncio.Transport) -> bool:
    """True if the kernel keeps retransmitting on this connection without an acknowledgement."""
    sock = transport.get_extra_info("socket")
    if sock is None or not IS_LINUX:  # the socket is closing, or the kernel does not tell
        return False
    try:
        info: bytes = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 8)
    except OSError, ValueError:  # the socket has just closed; uvloop raises ValueError
        return False
    return info[2] > RETRANSMITS_MAX  # tcpi_retransmits
