"""The sockets of a voter, but its clients': to other voters, to the stream, and from listeners.

Five paths, all non-blocking, none with an ``await`` per datagram:

========================  ===================================================================
voter -> voter, small     UDP on ``peer_port``, in at most PEER_DATAGRAMS_MAX datagrams, sealed
voter -> voter, large     a TLS connection per direction to ``peer_port``, always open: for
                          messages over PEER_UDP_BODY_BYTES_MAX bytes, for Fetch and Fetched, and
                          first of all for the secret that the datagrams are sealed with
voter -> listeners        multicast of one datagram at a time to ``stream.group:port``, sealed
listeners -> voters       repair requests and reports, multicast to ``stream.group:port + 1``,
                          sealed
voter <-> its archive     the same datagrams of both kinds, for who follows without multicast
========================  ===================================================================

``stream.mode`` says whether there is multicast: "auto" begins without it where a machine has none,
and tries again now and then.

A voter drops the datagrams of another until it has that one's secret, which is new at each start:
so nobody can use datagrams recorded earlier.  A message that cannot be sent now is dropped and
counted: the algorithm repeats itself.

Who the others are changes while it runs (``address_book``): links open and close, and what a disk
without a seat says is dropped.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import secrets
import socket
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from typing import Final

from trex_paxos.core.access import Holder, voter_of, why_not_voter
from trex_paxos.core.addresses import is_address
from trex_paxos.core.cluster import (
    ClusterConfig,
    ConfigError,
    StreamConfig,
    VoterEntry,
    address_mark,
)
from trex_paxos.core.credentials import Keys
from trex_paxos.core.paxos.state import Receive
from trex_paxos.core.stream.read_batching import ReadBatching
from trex_paxos.core.stream.roster import sane
from trex_paxos.core.wire.address_marks import Marks
from trex_paxos.core.wire.crypto import (
    KEY_BYTES,
    STREAM_SALT_BYTES,
    PeerOpener,
    Sealer,
    StreamOpener,
)
from trex_paxos.core.wire.frames import (
    DATAGRAM_BODY_BYTES_MAX,
    PEER_UDP_BODY_BYTES_MAX,
    Channel,
    Frame,
    FrameError,
    Identity,
    Reassembler,
    decode_link,
    decode_peer,
    decode_stream,
    encode_body,
    frame,
)
from trex_paxos.core.wire.messages import (
    LISTENER_REPORT_TAG,
    Accept,
    Catchup,
    ChainReport,
    Fetch,
    Fetched,
    Heartbeat,
    ListenerReport,
    PeerMessage,
    Poll,
    Prepare,
    RepairRequest,
    SealTold,
    message_tag,
)
from trex_paxos.runtime.credentials import Credentials, other_end, tls_trouble
from trex_paxos.runtime.net.keepalive import keep_alive
from trex_paxos.runtime.net.sockets import (
    ANY_INTERFACE,
    JOIN_AGAIN_S,
    AddressError,
    join,
    join_again,
    loopback_trouble,
    missing_interface,
    resolved,
    send_on,
    socket_for,
    stream_address,
)
from trex_paxos.voters.config import StartError
from trex_paxos.voters.logs import log
from trex_paxos.voters.net.address_book import AddressBook
from trex_paxos.voters.net.archive_channel import RENEWAL, ArchiveChannel, waiting
from trex_paxos.voters.net.frame_server import (
    Count,
    FrameConnection,
    FrameServer,
    NotYetStartError,
    bind_error,
    listening_socket,
)

LINK_QUEUE_BYTES_MAX: Final = 16 << 20
"""Maximum bytes queued for one peer's link; the oldest messages are dropped first."""
LINK_CONNECTIONS_MAX: Final = 64
"""Maximum number of accepted TCP connections on the peer port."""
CONNECT_S_MAX: Final = 2.0
BACKOFF_S_MIN: Final = 0.05
BACKOFF_S_MAX: Final = 1.0
PEER_GONE_S: Final = 10.0
"""Seconds without a TCP acknowledgement after which the link to a peer is reopened."""
RETRANSMITS_MAX: Final = 2
"""With more unacknowledged TCP retransmissions than this, the other end counts as gone. The third
comes after 1.4 s or later."""
SOCKET_BUFFER_BYTES: Final = 4 << 20
REPAIR_BUFFER_BYTES: Final = 64 << 10
"""Small, so that a flood of repair requests overflows the kernel's buffer instead of overloading
the loop."""
TO_ALL: Final = (Accept, Heartbeat, Poll, Prepare, ChainReport)
"""Messages that are the same for every voter. All others are sealed for one receiver, so an
attacker cannot replay them to another voter (to make it stop, for example)."""
_NOT_ALLOWED: Final = (errno.EADDRINUSE, errno.EACCES)
"""Errors that need an operator; they do not mean that the machine lacks multicast."""
RECEIVE_BYTES: Final = 2048
"""Larger than any datagram that a voter sends."""

Address = tuple[str, int]


def udp_socket(address: str = ANY_INTERFACE) -> socket.socket:
    """A non-blocking UDP socket with large buffers, for binding or sending to ``address``."""
    sock = socket_for(address)
    sock.setblocking(False)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, SOCKET_BUFFER_BYTES)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SOCKET_BUFFER_BYTES)
    return sock


def multicast_sender(stream: StreamConfig, address: str = "") -> socket.socket:
    """A socket that multicasts with the stream's TTL, on the interface that has ``address``."""
    sock = udp_socket(stream.group)
    try:
        send_on(sock, stream, address or stream.interface)
    except OSError:
        sock.close()
        raise
    return sock


def multicast_receiver(
    stream: StreamConfig, port: int, buffer_bytes: int, address: str = ""
) -> socket.socket:
    """A socket that receives only the group's datagrams. Other processes may bind the same port."""
    sock = udp_socket(stream.group)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, buffer_bytes)
        sock.bind((stream.group, port))
        join(sock, stream.group, address or stream.interface)
    except OSError:
        sock.close()
        raise
    return sock


def _peer_key(me: VoterEntry) -> str:
    return f"voters: peer_port of voter {me.id}"


async def _peer_socket(me: VoterEntry) -> socket.socket:
    """Bind the voter's UDP peer port. Raises :class:`StartError`."""
    with ExitStack() as opened:
        try:
            address = await resolved(me.bind_host)
            sock = opened.enter_context(udp_socket(address))
            sock.bind((address, me.peer_port))
        except OSError as error:
            raise bind_error(error, me.bind_host, me.peer_port, _peer_key(me)) from error
        opened.pop_all()
    return sock


_Group = tuple[socket.socket, socket.socket, str]
"""The socket that sends to the stream's group, the socket that receives from listeners, and the
address of their interface."""


async def _open_group(cluster: ClusterConfig) -> _Group:
    """Open the group's sockets. Raises :class:`StartError`, or :class:`NotYetStartError` if this
    machine lacks the interface or, in mode "auto", multicast."""
    stream = cluster.stream
    with ExitStack() as opened:
        try:
            address = await asyncio.to_thread(stream_address, cluster)
            sender = opened.enter_context(multicast_sender(stream, address))
            repairs = multicast_receiver(stream, stream.repair_port, REPAIR_BUFFER_BYTES, address)
        except OSError as error:
            missing = missing_interface(cluster, error)
            if missing is not None:
                raise NotYetStartError(str(missing)) from error
            why = (
                f"The multicast group {stream.group}, port {stream.repair_port} (stream.port + 1), "
                f"cannot be used on interface {stream.interface}: {error.strerror or error}"
            )
            if stream.mode == "auto" and error.errno not in _NOT_ALLOWED:
                raise NotYetStartError(why) from error
            raise StartError(f"{why}. Check [stream] in the cluster file") from error
        opened.pop_all()
    return sender, repairs, address


async def _group_of(cluster: ClusterConfig) -> tuple[_Group | None, str]:
    """Open the group's sockets, or return None and the reason if the voter may start without them.
    Raises :class:`StartError` if it may not."""
    if cluster.stream.mode == "unicast":
        return None, ""
    try:
        return await _open_group(cluster), ""
    except NotYetStartError as error:
        if cluster.stream.mode == "multicast":
            raise
        return None, str(error)


async def check_sockets(cluster: ClusterConfig, voter: int) -> None:
    """Check that a voter's sockets can be opened, and close them again. Raises :class:`StartError`
    as :meth:`Transport.open` does."""
    me = cluster.voter(voter)
    (await _peer_socket(me)).close()
    group, _ = await _group_of(cluster)
    if group is not None:
        group[0].close()
        group[1].close()
    for port, key in (
        (me.peer_port, _peer_key(me)),
        (me.client_port, f"voters: client_port of voter {me.id}"),
    ):
        listening_socket(me.bind_host, port, key).close()


class _Inbound(FrameConnection):
    """An incoming link from a peer."""

    server: _LinkServer
    incarnation = 0
    """The incarnation of the peer's disk; 0 until its first frame."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        if self.open:
            self.server.connected(voter_of(self.holder.grant))

    def on_frames(self, frames: list[Frame]) -> None:
        for whole in frames:
            if whole.sender != voter_of(self.holder.grant):
                raise FrameError("sender")
            self.incarnation = whole.incarnation
            self.server.deliver(self, whole)
            self.known = True


class _LinkServer(FrameServer):
    def __init__(
        self, owner: Transport, cluster_id: bytes, credentials: Credentials, count: Count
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
        self._owner = owner

    def connection(self) -> FrameConnection:
        return _Inbound(self)

    def why_denied(self, holder: Holder) -> str:
        return super().why_denied(holder) or ("" if voter_of(holder.grant) else "no voter")

    def connected(self, voter: int) -> None:
        self._owner.poke(voter)

    def deliver(self, link: _Inbound, whole: Frame) -> None:
        if whole.parts != 1:
            raise FrameError("part")
        if self._owner.deliver_tcp(whole, whole.body, link.holder.serial):
            for other in [each for each in self.connections if each is not link]:
                assert isinstance(other, _Inbound)
                run = (voter_of(other.holder.grant), other.incarnation)
                if run == (whole.sender, whole.incarnation):
                    other.close("earlier_run")


class _PeerLink(asyncio.Protocol):
    """The outgoing TLS link to one peer: a bounded queue and the current connection, if any.
    ``where`` returns the addresses to try, best first. Each connection starts with the frame that
    ``greeting`` returns for the certificate holder at the other end. ``ended`` is called when the
    peer's process has exited: a connection was lost, and all its addresses refuse new ones."""

    def __init__(
        self,
        me: int,
        peer: int,
        cluster_id: bytes,
        credentials: Credentials,
        where: Callable[[], tuple[Address, ...]],
        greeting: Callable[[Holder], bytes],
        ended: Callable[[], None],
        count: Count,
    ) -> None:
        self._ended = ended
        self._refused = False
        """Whether the last connection attempt was refused."""
        self._greeting = greeting
        self._holder: Holder | None = None
        """The certificate holder at the other end; None without an accepted connection."""
        self._revoked: frozenset[str] = frozenset()
        self._me = me
        self._peer = peer
        self._cluster_id = cluster_id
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

    def send(self, data: bytes) -> None:
        self._queue.append(data)
        self._queued_bytes += len(data)
        while self._queued_bytes > LINK_QUEUE_BYTES_MAX:
            self._queued_bytes -= len(self._queue.popleft())
            self._count("peer_tcp.queue_full")
        self._flush()

    def greet(self) -> None:
        """Send the greeting again, ahead of the queue."""
        if self._transport is not None and self._holder is not None:
            self._transport.write(self._greeting(self._holder))

    def revoke(self, serials: frozenset[str]) -> None:
        """Send nothing to a peer with one of these certificates, and close the connection to it."""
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
        """The address for datagrams: where the peer was last reached, or else its best known
        address. None while that is an unresolved host name."""
        if self._reached is not None:
            return self._reached
        best = next(iter(self._where()), None)
        return best if best is not None and is_address(best[0]) else None

    def move(self) -> None:
        """Reconnect if the peer's best address is now one that has not been tried."""
        if not set(self._where()[:1]) <= self._tried:
            self.close()
            self._poked.set()

    def _flush(self) -> None:
        while self._queue and self._writable and self._transport is not None:
            data = self._queue.popleft()
            self._queued_bytes -= len(data)
            self._transport.write(data)

    def _forget(self) -> None:
        self._queue.clear()
        self._queued_bytes = 0

    async def run(self) -> None:
        """Keep the link connected until cancelled."""
        loop = asyncio.get_running_loop()
        backoff_s = BACKOFF_S_MIN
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
                        backoff_s = BACKOFF_S_MIN
                        self._poked.set()  # at once: has the peer ended?
                    break
                refused.append(self._refused)
            else:
                self._forget()  # stale when the peer is back; the algorithm resends
                # An exiting process may still accept connections, and then drop them.
                if was_there and refused and all(refused):
                    was_there = False
                    self._ended()
            with suppress(TimeoutError):
                async with asyncio.timeout(backoff_s):
                    await self._poked.wait()
            backoff_s = min(BACKOFF_S_MAX, 2 * backoff_s)

    async def _connect(self, place: Address) -> bool:
        """Try to connect to ``place``. Returns whether the peer is there."""
        self._refused = False
        try:
            address = (await resolved(place[0]), place[1])
            self._lost.clear()
            async with asyncio.timeout(CONNECT_S_MAX):
                await asyncio.get_running_loop().create_connection(
                    lambda: self, *address, ssl=self._credentials.client
                )
        except AddressError as error:
            self._count("peer_udp.host_unknown")
            if self._logged != str(error):
                self._logged = str(error)
                fields = {"voter": self._me, "peer": self._peer, "why": self._logged}
                log(logging.WARNING, "voter.peer.unknown", **fields)
            return False
        except (OSError, TimeoutError) as error:
            trouble = tls_trouble(error)
            self._refused = isinstance(error, ConnectionRefusedError)
            self._count("peer_tcp.tls_refused" if trouble else "peer_tcp.connect_failed")
            return False
        if self._holder is None:  # the wrong certificate, or already disconnected
            return False
        self._reached, self._logged = address, ""
        return True

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport  # type: ignore[assignment]  # uvloop's has its own class
        try:
            holder = other_end(transport.get_extra_info("ssl_object"), self._cluster_id)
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
        self.greet()
        self._flush()

    def pause_writing(self) -> None:
        self._writable = False

    def resume_writing(self) -> None:
        self._writable = True
        self._flush()

    def data_received(self, data: bytes) -> None:
        """Ignore data: the peer sends none on this connection."""

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002
        self._transport = self._holder = None
        self._writable = False
        self._lost.set()

    def close(self) -> None:
        if self._transport is not None:
            self._transport.abort()


class Transport:
    """All sockets of a voter except those for clients. Create it with :meth:`open`."""

    def __init__(
        self,
        identity: Identity,
        cluster: ClusterConfig,
        seats: AddressBook,
        credentials: Credentials,
        count: Count,
        on_input: Callable[[], None],
        on_ended: Callable[[int], None],
        on_messages: Callable[[], None],
    ) -> None:
        self._on_ended = on_ended
        self._on_messages = on_messages
        self._identity = identity
        self._cluster = cluster
        self._seats = seats
        self._credentials = credentials
        self._count = count
        self._on_input = on_input
        self._loop = asyncio.get_running_loop()
        self._me = cluster.voter(identity.sender)
        self._inbox: list[Receive] = []
        self._udp_ready = False
        self._udp_batching = ReadBatching(0.0)  # votes arrive singly, even in bursts
        self.repairs_ready = False
        """Whether :meth:`drain_repairs` may have something to return."""
        self._reassembler = Reassembler()
        keys = credentials.keys
        if keys.voter is None or keys.stream is None:
            raise StartError(f"{credentials.folder}: keys.toml holds no voter key")
        self._keys = keys
        self._secret = secrets.token_bytes(KEY_BYTES)
        self._secret_sent_to: set[str] = set()
        """Serials of the certificates whose holders were sent the secret."""
        self._voter_key = keys.voter.first
        self._sealer = Sealer(Channel.PEER, identity, keys.voter.first, self._secret)
        self._opener = PeerOpener(identity.cluster_id, keys.voter)
        salt = secrets.token_bytes(STREAM_SALT_BYTES)
        marks = Marks(address_mark(cluster))
        self._stream_sealer = Sealer(Channel.STREAM, identity, keys.stream.first, salt, marks)
        self._stream_opener = StreamOpener(identity.cluster_id, keys.stream, marks)
        self._stream_address = (cluster.stream.group, cluster.stream.port)
        self._last_message: PeerMessage | None = None
        self._last_receiver = 0
        self._last_datagrams: list[bytes] | None = None
        self._last_frame = b""
        self._revoked: frozenset[str] = frozenset()
        self._links: dict[int, _PeerLink] = {}
        self._running: dict[int, asyncio.Task[None]] = {}
        """Of each link."""
        self._tasks: list[asyncio.Task[None]] = []
        self._opened = ExitStack()
        """Closes the datagram sockets."""
        self._multicast: socket.socket | None = None
        self._repairs: socket.socket | None = None
        self._interface = ""
        self._pair: ArchiveChannel | None = None
        self._repairs_taken = 0
        """Datagrams that came to the repair port."""
        self._send_failed = False
        """Whether the stream's interface refused a datagram."""
        self._server = _LinkServer(self, identity.cluster_id, credentials, count)

    @classmethod
    async def open(
        cls,
        identity: Identity,
        cluster: ClusterConfig,
        seats: AddressBook,
        credentials: Credentials,
        count: Count,
        on_input: Callable[[], None],
        on_ended: Callable[[int], None] = lambda _voter: None,
        on_messages: Callable[[], None] | None = None,
    ) -> Transport:
        """Bind all sockets. ``on_input`` is called whenever there is something to drain; for peer
        messages, ``on_messages`` is called instead, if given. ``on_ended`` is called with each
        voter whose process has exited. Raises :class:`StartError` naming the port and its key in
        the cluster file, or :class:`NotYetStartError` if a host name, an address or an interface is
        missing now."""
        on_messages = on_messages or on_input
        self = cls(identity, cluster, seats, credentials, count, on_input, on_ended, on_messages)
        try:
            await self._open()
        except BaseException:
            await self.aclose()
            raise
        return self

    async def _open(self) -> None:
        loop, me = self._loop, self._me
        self._udp = await _peer_socket(me)
        self._opened.callback(self._udp.close)
        group, why = await _group_of(self._cluster)
        if group is not None:
            self._use_group(group)
        if trouble := await asyncio.to_thread(loopback_trouble, self._cluster, me.id):
            log(logging.WARNING, "voter.host.loopback", voter=me.id, why=trouble)
        # Nothing suspends from here on, so no callback runs before the caller is ready.
        await self._server.listen(me.bind_host, me.peer_port, _peer_key(me))
        self._add_reader(self._udp, self._on_udp)
        self.use_seats()
        if self._cluster.stream.mode != "unicast":
            self._tasks.append(loop.create_task(self._stay_joined(why)))

    def _add_reader(self, sock: socket.socket, ready: Callable[[], None]) -> None:
        self._loop.add_reader(sock, ready)
        self._opened.callback(self._loop.remove_reader, sock)

    def _use_group(self, group: _Group) -> None:
        self._multicast, self._repairs, self._interface = group
        for sock in group[:2]:
            self._opened.callback(sock.close)
        self._add_reader(self._repairs, self._on_repairs)

    def use_pair(self, pair: ArchiveChannel) -> None:
        """From now on, pass stream datagrams to the archive process, and receive those of its
        followers. The channel is closed with these sockets."""
        self._pair = pair
        self._opened.callback(pair.close)
        self._add_reader(pair.socket, self._on_repairs)

    def _on_udp(self) -> None:
        self._udp_ready = True
        self._on_messages()

    def _on_repairs(self) -> None:
        self.repairs_ready = True
        self._on_input()

    # --- links ------------------------------------------------------------------------------

    def use_seats(self) -> None:
        """Who votes has changed, or where a voter is reached: open and close links."""
        peers = self._seats.peers
        for peer in self._links.keys() - peers:
            self._running.pop(peer).cancel()
            self._links.pop(peer).close()
        for link in self._links.values():
            link.move()
        for peer in peers - self._links.keys():
            link = self._links[peer] = _PeerLink(
                self._me.id,
                peer,
                self._identity.cluster_id,
                self._credentials,
                lambda peer=peer: self._where(peer),  # type: ignore[misc]
                self._greeting,
                lambda peer=peer: self._on_ended(peer),  # type: ignore[misc]
                self._count,
            )
            link.revoke(self._revoked)
            self._running[peer] = self._loop.create_task(link.run())

    def _where(self, peer: int) -> tuple[Address, ...]:
        return tuple((seat.host, seat.peer_port) for seat in self._seats.where(peer))

    # --- keys -------------------------------------------------------------------------------

    def _greeting(self, holder: Holder) -> bytes:
        """The first frame on each link: this voter's secret, seat and feature level."""
        self._secret_sent_to.add(holder.serial)
        me, level = self._seats.me, self._seats.levels.get(self._me.id, 0)
        told = SealTold(
            self._voter_key.epoch, self._secret, self._sealer.counter, me, level, self._seats.others
        )
        return frame(self._identity, Channel.PEER, encode_body(told))

    def use(self, keys: Keys) -> None:
        """Switch to ``keys``: open datagrams with any of them, and seal with the first ones. A new
        voter key is used for sealing only from the next call on, so that peers learn of it first.
        Call this about once a second."""
        self._sealer.use(self._voter_key)
        if keys is self._keys or keys.voter is None or keys.stream is None:
            return
        self._keys = keys
        self._opener.use(keys.voter)
        self._stream_sealer.use(keys.stream.first)
        self._stream_opener.use(keys.stream)
        if keys.voter.first != self._voter_key:
            self._voter_key = keys.voter.first
            for link in self._links.values():
                link.greet()

    def revoke(self, serials: frozenset[str]) -> None:
        """Set the revoked certificates: reject everything from their holders, and replace the
        secret if one of them knows it. Call this whenever the list changes."""
        self._revoked = serials
        self._server.revoke(serials)
        self._opener.revoke(serials)
        for link in self._links.values():
            link.revoke(serials)
        if self._secret_sent_to & serials:
            self._secret_sent_to.clear()
            self._secret = secrets.token_bytes(KEY_BYTES)
            self._sealer.use(self._voter_key, self._secret)
            self._last_message = None
            for link in self._links.values():
                link.greet()

    def poke(self, voter: int) -> None:
        """Voter ``voter`` just connected to us: connect to it too, if we are not connected."""
        link = self._links.get(voter)
        if link is not None:
            link.poke()

    # --- between voters ---------------------------------------------------------------------

    def send(self, to: int, message: PeerMessage) -> None:
        """Send ``message`` to voter ``to``. A message sent to several peers in a row is encoded
        once."""
        if message is not self._last_message or self._last_receiver not in (0, to):
            self._encode(message, 0 if type(message) in TO_ALL else to)
        link = self._links.get(to)
        if link is None:
            self._count("peer.no_seat")
            return
        if self._last_datagrams is None:
            link.send(self._last_frame)
            return
        address = link.address
        if address is None:
            self._count("peer_udp.host_unknown")
            return
        try:
            for datagram in self._last_datagrams:
                self._udp.sendto(datagram, address)
        except BlockingIOError:
            self._count("peer_udp.send_buffer_full")
        except OSError:
            self._count("peer_udp.send_failed")

    def _encode(self, message: PeerMessage, receiver: int) -> None:
        body = encode_body(message)
        self._last_message = message
        self._last_receiver = receiver
        if len(body) > PEER_UDP_BODY_BYTES_MAX or type(message) in (Fetch, Fetched):
            self._last_datagrams = None
            self._last_frame = frame(self._identity, Channel.PEER, body)
        else:
            self._last_datagrams = self._sealer.datagrams(body, receiver)

    def drain(self, datagrams_max: int) -> list[Receive]:
        """Return the peer messages received since the last call: all from TCP, and those in at most
        ``datagrams_max`` datagrams. Anything else is counted and dropped."""
        heard = self._inbox
        self._inbox = []
        if not self._udp_ready:
            return heard
        self._udp_ready = False
        receive = self._udp.recv
        taken = 0
        for _ in range(self._udp_batching.limit(self._loop.time(), datagrams_max)):
            try:
                data = receive(RECEIVE_BYTES)
            except BlockingIOError:
                break
            except OSError:
                self._count("peer_udp.receive_failed")
                break
            taken += 1
            try:
                part = self._opener.open(data)
                if not self._seats.has(part.sender, part.incarnation):
                    raise FrameError("sender")
                if part.receiver not in (0, self._me.id):
                    raise FrameError("receiver")
                body = self._reassembler.add(part)
                if body is not None:
                    heard.append(self._received(part, decode_peer(body)))
            except FrameError as error:
                self._count(f"peer_udp.dropped.{error.reason}")
        self._udp_batching.taken(taken)
        return heard

    def deliver_tcp(self, whole: Frame, body: bytes, serial: str) -> bool:
        """Handle a frame from a link whose certificate is ``serial``. Returns whether it shows that
        the sender has restarted, so that its older links must be closed. Raises :class:`FrameError`
        if it is not a peer's message."""
        if not self._seats.has(whole.sender, whole.incarnation):
            raise FrameError("sender")
        message = decode_link(body)
        if isinstance(message, SealTold):
            who = Identity(self._identity.cluster_id, whole.sender, whole.incarnation, whole.boot)
            try:
                ended = self._opener.told(
                    who, message.epoch, message.secret, message.counter, serial
                )
            except FrameError as error:
                if error.reason == "replay":
                    # The sender's disk may have been rolled back. The core notifies any sender with
                    # an earlier boot number, so pass it an empty Poll. That is harmless otherwise.
                    self._inbox.append(self._received(whole, Poll(0, 0)))
                    self._on_input()
                raise
            self._seats.levels[who.sender] = message.level_known
            seat = message.seat
            if seat is not None and (seat.id, seat.incarnation) == (who.sender, who.incarnation):
                self._seats.pass_on(message.others)
                if self._seats.hear(seat):
                    for voter, link in self._links.items():
                        if voter == who.sender:
                            link.move()
                        else:
                            link.greet()
            self._on_input()
            return ended
        self._inbox.append(self._received(whole, message))
        if len(self._inbox) == 1:  # one callback for all frames that arrive meanwhile
            self._loop.call_soon(self._on_messages)
        return False

    def _received(self, part: Frame, message: PeerMessage) -> Receive:
        if type(message) is Catchup:
            raise FrameError("body")
        return Receive(part.sender, part.incarnation, part.boot, message)

    # --- the stream -------------------------------------------------------------------------

    def publish(self, body: bytes) -> None:
        """Send one encoded stream message of at most DATAGRAM_BODY_BYTES_MAX bytes to the multicast
        group, and to the archive if it has followers."""
        assert len(body) <= DATAGRAM_BODY_BYTES_MAX, "the stream's unit is the datagram"
        (data,) = self._stream_sealer.datagrams(body)
        if self._pair is not None and self._pair.followed(self._loop.time()):
            try:
                self._pair.socket.send(data)
            except OSError:
                self._count("stream.archive_behind")
        if self._multicast is None:
            return
        try:
            self._multicast.sendto(data, self._stream_address)
        except BlockingIOError:
            self._count("stream.send_buffer_full")
        except OSError:
            self._count("stream.send_failed")
            self._send_failed = True

    def drain_repairs(
        self, datagrams_max: int, reports_max: int
    ) -> tuple[list[RepairRequest], list[ListenerReport]]:
        """Return the repair requests addressed to this voter, and the listeners' reports. Reads at
        most ``datagrams_max`` datagrams. Reports beyond ``reports_max`` are dropped without
        decoding."""
        wanted: list[RepairRequest] = []
        reports: list[ListenerReport] = []
        self.repairs_ready = False
        for data in self._from_listeners(datagrams_max):
            is_report = False
            try:
                body = self._stream_opener.open(data).body
                is_report = message_tag(body[:4]) == LISTENER_REPORT_TAG
                if is_report and reports_max <= 0:
                    self._count("report.too_many")
                    continue
                reports_max -= is_report
                message = decode_stream(body)
                if isinstance(message, RepairRequest):
                    if message.responder == self._me.id:
                        wanted.append(message)
                elif isinstance(message, ListenerReport) and sane(message):
                    reports.append(message)
                else:
                    raise FrameError("body")
            except FrameError as error:
                self._count(f"{'report' if is_report else 'repair'}.dropped.{error.reason}")
        return wanted, reports

    def _from_listeners(self, datagrams_max: int) -> Iterator[bytes]:
        """Datagrams from the group and from the archive's followers; each source may use half the
        limit."""
        pair = self._pair
        try:
            if self._repairs is not None:
                for data in waiting(self._repairs, datagrams_max // 2):
                    self._repairs_taken += 1
                    yield data
            if pair is not None:
                for data in waiting(pair.socket, datagrams_max // 2):
                    if data == RENEWAL:
                        pair.renewed(self._loop.time())
                    else:
                        yield data
        except OSError:
            self._count("repair.receive_failed")

    # --- the rest ---------------------------------------------------------------------------

    def sweep(self) -> None:
        """Close overdue connections. Call this about once a second."""
        self._server.sweep()

    async def _stay_joined(self, why: str) -> None:
        """Rejoin the group whenever the repair port has been silent for a while or sending fails:
        the interface may have been recreated or have a new address. ``why`` is the reason why the
        first join failed; "" if it succeeded."""
        logged = ""
        while True:
            if why and why != logged:
                log(logging.WARNING, "voter.stream.unavailable", voter=self._me.id, why=why)
            logged = why
            taken = self._repairs_taken
            await asyncio.sleep(JOIN_AGAIN_S)
            if taken != self._repairs_taken and not self._send_failed:
                continue
            self._send_failed = False
            why = await self._join_again()

    async def _join_again(self) -> str:
        """Rejoin the group. Returns why that failed, or ""."""
        stream, before = self._cluster.stream, self._interface
        try:
            if self._multicast is None or self._repairs is None:
                self._use_group(await _open_group(self._cluster))
            else:
                address = await asyncio.to_thread(stream_address, self._cluster)
                send_on(self._multicast, stream, address)
                if not join_again(self._repairs, stream.group, before, address):
                    return ""
                self._interface = address
        except OSError as error:
            return str(missing_interface(self._cluster, error) or error)
        except StartError as error:
            return str(error)
        log(logging.INFO, "voter.stream.joined", voter=self._me.id, interface=self._interface)
        return ""

    async def aclose(self) -> None:
        """Close all sockets. Messages queued on links are dropped."""
        tasks = [*self._tasks, *self._running.values()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for link in self._links.values():
            link.close()
        await self._server.aclose()
        self._opened.close()


def _unanswered(transport: asyncio.Transport) -> bool:
    """Whether the kernel keeps retransmitting on this connection without an acknowledgement."""
    sock = transport.get_extra_info("socket")
    if sock is None:  # it is being closed
        return False
    try:
        info: bytes = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 8)
    except OSError:  # it was closed a moment ago
        return False
    return info[2] > RETRANSMITS_MAX  # tcpi_retransmits
