"""Carries a voter's messages to and from the other voters, and is the voter's entry point to its
TLS links and to the stream.

Traffic takes five paths. All are non-blocking, and none needs an ``await`` for each datagram. The
code says *sealed* for encrypted and authenticated.

- Small messages between voters go by sealed UDP to ``peer_port``, each in at most
  PEER_DATAGRAMS_MAX datagrams.
- Other messages between voters go over TLS to ``peer_port`` (``links``). These are messages over
  PEER_UDP_BODY_BYTES_MAX bytes, a candidate's requests for values and their replies (``Fetch`` and
  ``Fetched``), and proposals (``Accept``) on a congested link. Before any of them, the connection
  carries the secret that seals the sender's datagrams.
- The stream goes to listeners by sealed multicast, one datagram at a time (``multicast``).
- Listeners' repair requests and reports arrive by sealed multicast (``multicast``).
- For listeners without multicast, both of those pass between the voter and its archive.

A voter drops another voter's datagrams until that voter's secret has arrived. The secret changes at
every startup, so datagrams that were recorded earlier are useless. A message that cannot be sent
immediately is dropped and counted, and the Paxos algorithm resends it.

The set of voters changes at run time (``address_book``). Messages are dropped if the sender's disk
has no seat, or if the sender runs a different state machine (``machine_check``).
"""

from __future__ import annotations

import asyncio
import logging
import secrets
import socket
from collections.abc import Callable
from contextlib import ExitStack
from typing import Final

from trex_paxos.core.access import Holder
from trex_paxos.core.cluster import ClusterConfig, VoterEntry
from trex_paxos.core.credentials import Keys
from trex_paxos.core.paxos.state import Receive
from trex_paxos.core.stream.read_batching import ReadBatching
from trex_paxos.core.wire.crypto import PeerOpener, Sealer
from trex_paxos.core.wire.frames import (
    PEER_UDP_BODY_BYTES_MAX,
    Channel,
    Frame,
    FrameError,
    Identity,
    Reassembler,
    decode_link,
    decode_peer,
    encode_body,
    frame,
)
from trex_paxos.core.wire.keys import KEY_BYTES
from trex_paxos.core.wire.messages import (
    Accept,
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
)
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.net.own_network import loopback_trouble
from trex_paxos.runtime.net.resolver import address_to_bind, resolved
from trex_paxos.runtime.net.sender_version import with_version
from trex_paxos.voters.config import StartError
from trex_paxos.voters.logs import log
from trex_paxos.voters.net.address_book import AddressBook
from trex_paxos.voters.net.archive_channel import ArchiveChannel
from trex_paxos.voters.net.frame_server import Count, bind_error, listening_socket
from trex_paxos.voters.net.links import Links
from trex_paxos.voters.net.multicast import (
    StreamSockets,
    open_group_if_possible,
    udp_socket,
)

TO_ALL: Final = (Accept, Heartbeat, Poll, Prepare, ChainReport)
"""Messages that are the same for every voter. All others are sealed for one receiver, so an
attacker cannot replay them to another voter (to make that voter stop, for example).
"""
RECEIVE_BYTES: Final = 2048
"""Larger than any datagram that a voter sends."""


def _peer_key(me: VoterEntry) -> str:
    return f"voters: peer_port of voter {me.id}"


async def _peer_socket(me: VoterEntry) -> socket.socket:
    """Return a UDP socket bound to the voter's peer port. Raises :class:`StartError` if the host
    cannot be resolved or the port cannot be bound.
    """
    with ExitStack() as opened:
        try:
            address = address_to_bind(await resolved(me.bind_host))
            sock = opened.enter_context(udp_socket(address))
            sock.bind((address, me.peer_port))
        except OSError as error:
            raise bind_error(error, me.bind_host, me.peer_port, _peer_key(me)) from error
        opened.pop_all()
    return sock


async def check_sockets(cluster: ClusterConfig, voter: int) -> None:
    """Check that a voter's sockets can be opened, and close them again. Raises :class:`StartError`
    as :meth:`Transport.bind` does."""
    me = cluster.voter(voter)
    (await _peer_socket(me)).close()
    group, _ = await open_group_if_possible(cluster)
    if group is not None:
        group[0].close()
        group[1].close()
    for port, key in (
        (me.peer_port, _peer_key(me)),
        (me.client_port, f"voters: client_port of voter {me.id}"),
    ):
        listening_socket(me.bind_host, port, key).close()


class Transport:
    """All sockets of a voter except the sockets for clients. Call :meth:`bind` first.

    ``on_messages`` is called when there are peer messages to drain, and ``on_input`` for anything
    else. ``on_ended`` is called with each voter whose process has exited.
    """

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
        self._on_messages = on_messages
        self._identity = identity
        self._cluster = cluster
        self._seats = seats
        self._count = count
        self._on_input = on_input
        self._loop = asyncio.get_running_loop()
        self._me = cluster.voter(identity.sender)
        self._inbox: list[Receive] = []
        self._udp_ready = False
        self._udp_batching = ReadBatching(0.0)  # votes arrive singly, even in bursts
        self.repairs_ready = False
        """True if :meth:`drain_repairs` may have something to return."""
        self._reassembler = Reassembler()
        keys = credentials.keys
        if keys.voter is None or keys.stream is None:
            raise StartError(f"{credentials.folder}: keys.toml holds no voter key")
        self._keys = keys
        self._secret = secrets.token_bytes(KEY_BYTES)
        self._secret_sent_to: set[str] = set()
        """Serials of the certificates whose holders were sent the secret."""
        self._shared_revoked: tuple[str, ...] = ()
        self.revoked_by_peers: Final[set[str]] = set()
        """The revoked serials that other voters have passed on with :meth:`share_revoked`."""
        self._voter_key = keys.voter.first
        self._sealer = Sealer(Channel.PEER, identity, keys.voter.first, self._secret)
        self._opener = PeerOpener(identity.cluster_id, keys.voter)
        self._last_message: PeerMessage | None = None
        self._last_sent_to: set[int] = set()
        self._last_datagrams: list[bytes] | None = None
        self._last_frame = b""
        self._harmless = frame(identity, Channel.PEER, encode_body(Poll(0, 0)))
        self._opened = ExitStack()
        """Closes the UDP socket."""
        self._tls = Links(
            identity,
            seats,
            credentials,
            count,
            greeting=self._greeting,
            on_frame=self._on_frame,
            on_ended=self._ended,
            on_relay=self._on_relay,
        )
        self._takes_relays: dict[int, bool] = {}
        self.take_relay: Callable[[int, asyncio.Transport], None] = lambda _, outer: outer.abort()
        """Called with a voter, and the connection on which that voter relays a client."""
        self._on_ended = on_ended
        seats.machine.on_settled = self._tls.greet
        self._links = self._tls.outgoing
        self._stream = StreamSockets(identity, cluster, keys.stream, count, self._on_repairs)
        self.publish: Final = self._stream.publish
        """:meth:`StreamSockets.publish`, bound directly because every commit calls it."""

    async def bind(self) -> None:
        """Bind all sockets. Raises :class:`StartError` naming the port and the port's key in the
        cluster file, or :class:`NotYetStartError` if a host name, an address or an interface is
        missing now.
        """
        try:
            await self._open()
        except BaseException:
            await self.aclose()
            raise

    async def _open(self) -> None:
        me = self._me
        self._udp = await _peer_socket(me)
        self._opened.callback(self._udp.close)
        await self._stream.open()
        if trouble := await asyncio.to_thread(loopback_trouble, self._cluster, me.id):
            log(logging.WARNING, "voter.host.loopback", voter=me.id, why=trouble)
        # Nothing suspends from here on, so peers' messages are handled only after the return.
        await self._tls.listen(me.bind_host, me.peer_port, _peer_key(me))
        self._loop.add_reader(self._udp, self._on_udp)
        self._opened.callback(self._loop.remove_reader, self._udp)
        self.use_seats()
        self._stream.start()

    def use_pair(self, pair: ArchiveChannel) -> None:
        """From now on, also exchange the stream's datagrams with the archive process, over
        ``pair``. The channel is closed with the transport.
        """
        self._stream.use_pair(pair)

    def _ended(self, voter: int) -> None:
        self._seats.machine.forget(voter)
        self._on_ended(voter)

    def _on_relay(self, whole: Frame, outer: asyncio.Transport) -> None:
        if not self._seats.has(whole.sender, whole.incarnation):
            raise FrameError("sender")
        self.take_relay(whole.sender, outer)

    def relay_address(self, voter: int) -> tuple[str, int] | None:
        """Where to carry a client of ``voter``; None if that voter takes no relays, or has no
        link."""
        link = self._links.get(voter)
        return link.connected_address if link and self._takes_relays.get(voter) else None

    def _on_udp(self) -> None:
        self._udp_ready = True
        self._on_messages()

    def _on_repairs(self) -> None:
        self.repairs_ready = True
        self._on_input()

    def use_seats(self) -> None:
        """Open, close and move links after the voters or their addresses have changed."""
        self._tls.use_seats()

    # --- keys -------------------------------------------------------------------------------

    def _greeting(self, holder: Holder) -> bytes:
        """The first frame on each link: the secret that seals this voter's datagrams, and the
        voter's identity, address, state machine and feature level."""
        self._secret_sent_to.add(holder.serial)
        me, level = self._seats.me, self._seats.levels.get(self._me.id, 0)
        told = SealTold(
            self._voter_key.epoch,
            self._secret,
            self._sealer.counter,
            me,
            level,
            self._seats.others,
            machine=self._seats.machine.name,
            is_settled=self._seats.machine.is_settled,
            revoked=self._shared_revoked,
            service_level_known=self._seats.service_levels.get(self._me.id, 0),
            interface=tuple(self._seats.interface),
            takes_relays=True,
        )
        return frame(self._identity, Channel.PEER, encode_body(with_version(told)))

    def use(self, keys: Keys) -> None:
        """Switch to ``keys``: open datagrams with any of them, and seal with the first key of each
        kind. A new voter key is used for sealing only from the next call on, so that peers learn of
        the key first. Call this about once a second.
        """
        self._sealer.use(self._voter_key)
        if keys is self._keys or keys.voter is None or keys.stream is None:
            return
        self._keys = keys
        self._opener.use(keys.voter)
        self._stream.use(keys.stream)
        if keys.voter.first != self._voter_key:
            self._voter_key = keys.voter.first
            self._tls.greet()

    def revoke(self, serials: frozenset[str]) -> None:
        """Set the revoked certificates: reject everything from their holders, and replace the
        secret if a revoked holder knows the secret. Call this whenever the list changes.
        """
        self._tls.revoke(serials)
        self._opener.revoke(serials)
        if self._secret_sent_to & serials:
            self._secret_sent_to.clear()
            self._secret = secrets.token_bytes(KEY_BYTES)
            self._sealer.use(self._voter_key, self._secret)
            self._last_message = None
            self._tls.greet()

    def share_revoked(self, serials: frozenset[str]) -> None:
        """Pass a list of revoked certificates to the other voters, now and on each new link."""
        self._shared_revoked = tuple(sorted(serials))
        self._tls.greet()

    # --- between voters ---------------------------------------------------------------------

    def send(self, to: int, message: PeerMessage, *, by_tcp: bool = False) -> None:
        """Send ``message`` to voter ``to``. A message sent to several peers in a row is encoded
        once. Never waits, and may lose the message: a message that cannot be sent is counted and
        dropped. With ``by_tcp``, even a small message takes the path of large ones.
        """
        is_for_all = type(message) in TO_ALL
        # A retry needs new datagrams. A voter that has got the old ones drops them as a replay.
        if not is_for_all or message is not self._last_message or to in self._last_sent_to:
            self._encode(message, 0 if is_for_all else to)
        self._last_sent_to.add(to)
        link = self._links.get(to)
        if link is None:
            self._count("peer.no_seat")
            return
        if self._last_datagrams is None:
            link.send(self._last_frame)
            return
        if by_tcp:
            link.send(frame(self._identity, Channel.PEER, encode_body(message)))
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

    def is_sending(self, to: int) -> bool:
        """True while large messages to voter ``to`` are being transmitted."""
        link = self._links.get(to)
        return link is not None and link.is_sending()

    def still_links(self) -> list[int]:
        """The voters whose link has stood still since the last call."""
        return sorted(voter for voter, link in self._links.items() if link.stands_still())

    def tick(self) -> None:
        """Nudge the links that stand still. Call this at each tick."""
        for link in self._links.values():
            link.nudge(self._harmless)

    def _encode(self, message: PeerMessage, receiver: int) -> None:
        body = encode_body(message)
        self._last_message = message
        self._last_sent_to.clear()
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
                    heard.append(_received(part, decode_peer(body)))
            except FrameError as error:
                self._count(f"peer_udp.dropped.{error.reason}")
        self._udp_batching.taken(taken)
        return heard

    def _on_frame(self, whole: Frame, serial: str) -> bool:
        """Handle a frame from a link whose certificate is ``serial``. Returns True if the frame
        shows that the sender has restarted, so that the sender's older links must be closed. Raises
        :class:`FrameError` if the frame is not a peer's message.
        """
        if not self._seats.has(whole.sender, whole.incarnation):
            raise FrameError("sender")
        message, machine = decode_link(whole.body), self._seats.machine
        if isinstance(message, SealTold):
            machine.hear(whole.sender, whole.incarnation, message)
        if machine.ignores(whole.sender, whole.incarnation):
            # Without the peer's secret, the peer's datagrams are dropped too. A closed link would
            # only reconnect.
            self._count("peer.other_machine")
            return False
        if isinstance(message, SealTold):
            who = Identity(self._identity.cluster_id, whole.sender, whole.incarnation, whole.boot)
            try:
                ended = self._opener.told(
                    who, message.epoch, message.secret, message.counter, serial
                )
            except FrameError as error:
                if error.reason == "replay":
                    # The sender's disk may have been rolled back. The core notifies any sender with
                    # an earlier boot number, so pass the core an empty Poll. That is harmless
                    # otherwise.
                    self._inbox.append(_received(whole, Poll(0, 0)))
                    self._on_input()
                raise
            self._takes_relays[who.sender] = message.takes_relays
            self._seats.levels[who.sender] = message.level_known
            self._seats.service_levels[who.sender] = message.service_level_known
            self._seats.lacking.pop(who.sender, None)
            if lacking := self._seats.interface.difference(message.interface):
                self._seats.lacking[who.sender] = lacking
            self.revoked_by_peers.update(message.revoked)
            seat = message.seat
            if seat is not None and (seat.id, seat.incarnation) == (who.sender, who.incarnation):
                self._seats.pass_on(message.others)
                if self._seats.hear(seat):
                    self._tls.moved(who.sender)
            self._on_input()
            return ended
        self._inbox.append(_received(whole, message))
        if len(self._inbox) == 1:  # one callback for all frames that arrive meanwhile
            self._loop.call_soon(self._on_messages)
        return False

    # --- the stream -------------------------------------------------------------------------

    def drain_repairs(
        self, datagrams_max: int, reports_max: int
    ) -> tuple[list[RepairRequest], list[ListenerReport]]:
        """Return the listeners' repair requests to this voter, and up to ``reports_max`` of their
        reports, from at most ``datagrams_max`` datagrams. Further reports are dropped.
        """
        self.repairs_ready = False
        return self._stream.drain(datagrams_max, reports_max)

    # --- the rest ---------------------------------------------------------------------------

    def sweep(self) -> None:
        """Close overdue connections. Call this about once a second."""
        self._tls.sweep()

    async def aclose(self) -> None:
        """Close all sockets. Messages queued on links are dropped."""
        await self._tls.aclose()
        await self._stream.aclose()
        self._opened.close()


def _received(part: Frame, message: PeerMessage) -> Receive:
    return Receive(part.sender, part.incarnation, part.boot, message)
