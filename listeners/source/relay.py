"""Lets a listener act as a *relay*, which serves other listeners in place of the voters.

A relay offers three things:

- Catch-up. It serves the log entries that it has cached in memory, over TLS, to any client whose
  certificate allows it to receive the stream. Each response ends at a *tip* (a slot and the log's
  hash at that slot) that a voter has signed, so clients do not have to trust the relay. Every
  request gets a response. For older entries or a snapshot, the response is "ask another node",
  because the voters have that data.
- Repairs. It resends slots by multicast to listeners that have missed them.
- The stream. It forwards the stream by unicast, as it was received, to other listeners, which are
  called its *followers* (``runtime.net.fanout``).

Limits keep the cost low. A relay serves at most CONNECTIONS_MAX connections, each with one request
at a time, and at most FOLLOWERS_MAX followers in addition. It starts at most HANDSHAKES_PER_S
handshakes a second, and all responses together are limited to BYTES_PER_S. Multicast repairs have a
separate rate limit, in the repair cache.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections import Counter
from collections.abc import Callable
from typing import Final

from trex_paxos.core.access import Holder
from trex_paxos.core.addresses import with_port
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.stream.parts import held_parts
from trex_paxos.core.stream.repair_cache import PartPiece, Piece
from trex_paxos.core.wire.crypto import Sealer
from trex_paxos.core.wire.frames import (
    HEADER_BYTES,
    Channel,
    FrameError,
    Identity,
    encode_body,
    frame,
)
from trex_paxos.core.wire.messages import (
    RUN_BYTES_MAX,
    RUN_SLOTS_MAX,
    AskOther,
    CatchupEntries,
    CatchupMessage,
    CatchupRequest,
    Follow,
    RepairRequest,
    SnapshotRequest,
)
from trex_paxos.listeners.source.trust import Trust
from trex_paxos.runtime.aio.lazy_timers import sleep_about
from trex_paxos.runtime.net.acceptor import HandshakeLimits, TlsAcceptor
from trex_paxos.runtime.net.catchup_requests import request_reader
from trex_paxos.runtime.net.catchup_server import CatchupPeer, serve_connection
from trex_paxos.runtime.net.fanout import Fanout
from trex_paxos.runtime.net.own_network import JOIN_AGAIN_S, START_WAIT_S, own_address
from trex_paxos.runtime.net.progress import timeout_unless_sending
from trex_paxos.runtime.net.sockets import server_socket
from trex_paxos.runtime.output.logs import log_event

CONNECTIONS_MAX: Final = 8
"""Maximum number of clients served at a time; further ones are referred elsewhere. Connections
without a valid certificate or a permitted role do not count. Their number is bounded by HANDSHAKE_S
and DENIED_S times HANDSHAKES_PER_S."""
FOLLOWERS_MAX: Final = 8
"""Maximum number of followers."""
CONNECTIONS_WAITING_MAX: Final = 64
"""The listen backlog."""
HANDSHAKES_PER_S: Final = 50
"""Maximum TLS handshakes started per second."""
IDLE_S: Final = 10.0
"""Seconds within which the next request must arrive."""
DENIED_S: Final = 1.0
"""Replaces IDLE_S for a client that is not permitted. Such a client's request is answered with a
refusal.
"""
WRITE_S: Final = 10.0
"""Seconds within which the client must read an answer, or make progress with it."""
BYTES_PER_S: Final = 16 << 20
"""Maximum bytes per second of all answers together."""
ANSWER_S: Final = 0.002
"""Minimum seconds between two answers, because building an answer takes CPU time."""
REPAIR_AGAIN_S: Final = 0.005
"""Seconds after which repairs that hit the rate limit are continued."""
LOG: Final = logging.getLogger("trex.listener")

Revoked = Callable[[], frozenset[str]]
"""A callback that returns the serials of revoked certificates."""


def answer_to(message: CatchupMessage, trust: Trust) -> CatchupMessage:
    """The listener's answer to the catch-up request ``message``: entries from the cache in
    ``trust``, or ``AskOther`` if the listener cannot serve the request. Raises :class:`FrameError`
    if ``message`` is not a request."""
    match message:
        case SnapshotRequest():
            return AskOther(0, "listeners do not serve snapshots: ask a voter")
        case CatchupRequest(first=first):
            pass
        case _:
            raise FrameError("body")
    cache, tip = trust.cache, trust.proof.newest
    if tip is None or not cache.chain:
        return AskOther(0, "this listener has no data yet")
    first = max(1, first)
    # The client has all that is known to be committed. An empty answer with the tip says so.
    if first > tip.slot:
        return CatchupEntries(first, tip.chain, (), tip, tip)
    # A tip can arrive before its slots, so this listener may know of slots that it lacks.
    if first > cache.last:
        return AskOther(0, f"this listener has only reached slot {cache.last}")
    if first < cache.first:
        return AskOther(0, f"this listener has no slots before {cache.first}")
    bytes_max = min(max(1, message.bytes_max), RUN_BYTES_MAX)
    # The client can verify only entries that end at a signed tip, and a listener cannot sign one.
    end = trust.proof.tip_within(first, cache.last_within(first, RUN_SLOTS_MAX, bytes_max))
    piece = cache.run(first, end.slot) if end is not None else None
    if end is None or piece is None:
        return AskOther(0, f"this listener has no signed tip for slot {first}")
    return CatchupEntries(first, piece.chain_before, piece.values, end, tip)


def _helped(holder: Holder, revoked: Revoked) -> bool:
    return holder.grant.has_stream and holder.serial not in revoked()


class Relay:
    """A listener's catch-up server, which serves the slots cached in ``trust`` and the stream of
    ``fanout``, on an ephemeral port at the present address of the stream's interface.

    One port accepts at a time, and ``address`` names the newest. ``_served`` holds only sessions
    that were permitted when they began, so clients without rights cannot use up the places.
    """

    def __init__(
        self,
        cluster: ClusterConfig,
        trust: Trust,
        counters: Counter[str],
        fanout: Fanout,
        moved: Callable[[str], None],
    ) -> None:
        """Bind a free TCP port now or, if that fails, later. ``fanout`` forwards the stream to
        followers. ``moved`` is called with each new :attr:`address`."""
        self.address = ""
        """The address that this listener announces in its reports; "" until there is a port."""
        self._cluster = cluster
        self._moved = moved
        self._cluster_id = cluster.cluster_id_bytes
        self._identity = Identity(self._cluster_id)
        self._trust = trust
        self._fanout = fanout
        self._counters = counters
        self._pace = asyncio.Lock()
        """Held while an answer waits out its share of the rate, so the limit holds for all sessions
        together."""
        self._served: set[CatchupPeer] = set()
        """Sessions that count against CONNECTIONS_MAX."""
        self._revoked: Revoked = frozenset
        self._socket: socket.socket | None = None
        self._host = ""
        self._trouble = ""
        """Why the last attempt to bind has failed. Attempts repeat, so only a new reason is
        logged."""
        self._closed = False
        self._bind_if_moved(START_WAIT_S)

    def _bind_if_moved(self, wait_s: float) -> bool:
        """Open a new port if this machine has a new address. Returns True if so; the caller then
        closes the old port. A machine without a network keeps its port for the network's return."""
        try:
            host = own_address(self._cluster, wait_s)
            if host == self._host or self._closed:
                return False
            self._socket = server_socket(host, 0, CONNECTIONS_WAITING_MAX)
        except OSError as error:  # the listener works without a relay
            why = error.strerror or str(error)
            if why != self._trouble:
                log_event(LOG, logging.WARNING, "listener.relay.unavailable", {"why": why})
            self._trouble = why
            return False
        # connections inherit this option
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._host, self._trouble = host, ""
        self.address = with_port(*self._socket.getsockname()[:2])
        self._moved(self.address)
        return True

    async def _until_moved(self) -> None:
        while not self._bind_if_moved(wait_s=0):
            await sleep_about(JOIN_AGAIN_S)
        log_event(LOG, logging.INFO, "listener.relay.opened", {"address": self.address})

    def close(self) -> None:
        """Close the port. Idempotent."""
        self._closed = True
        if self._socket is not None:
            self._socket.close()

    async def serve(self, revoked: Revoked) -> None:
        """Serve until cancelled; then the port is closed."""
        self._revoked = revoked
        gate = self._trust.gate

        def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            tasks.create_task(
                serve_connection(self, self._cluster_id, gate, reader, writer, graceful=False)
            )

        def protocol() -> asyncio.StreamReaderProtocol:
            return asyncio.StreamReaderProtocol(request_reader(), connected)

        # The constructor could not bind, as on a machine whose network is not up yet.
        while self._socket is None:
            await self._until_moved()
        limits = HandshakeLimits(HANDSHAKES_PER_S)
        # The group outlives each port, so a new address cancels no session's task.
        async with asyncio.TaskGroup() as tasks:
            while True:
                port = TlsAcceptor(self._socket, protocol, gate.server, limits, self.count)
                try:
                    await self._until_moved()
                finally:
                    await port.aclose()

    # --- CatchupService ---------------------------------------------------------------------

    async def admit(self, session: CatchupPeer) -> bool:
        """Register a session, and return True. If the relay is full, send a refusal and return
        False. A client that is not permitted is refused at the first request."""
        if _helped(session.holder, self._revoked):
            # A session that is refused below is added too. `release` removes it when it ends.
            self._served.add(session)
            if len(self._served) > CONNECTIONS_MAX:
                self.count("too_many")
                why = "this listener is busy: ask another"
                # The refusal names other relays, so that the client knows where to ask.
                relays = self._fanout.relays(has_rules=session.holder.is_outside)
                await self._send(session.writer, AskOther(0, why, relays))
                return False
        return True

    def request_timeout_s(self, session: CatchupPeer) -> float:
        """Seconds within which the session's next request must arrive."""
        return IDLE_S if _helped(session.holder, self._revoked) else DENIED_S

    async def answer(self, session: CatchupPeer, request: CatchupMessage) -> bool:
        """Answer a request, or serve a follower until the follower leaves. Returns True if the
        connection stays open for another request; False after a follower has left, or after
        refusing a client that is not permitted."""
        writer, holder, revoked = session.writer, session.holder, self._revoked
        # At each request, since a certificate may be revoked while its connection is open.
        if not _helped(holder, revoked):
            self.count("denied")
            why = holder.refusal or f"role {holder.grant.role} may not use catch-up"
            await self._send(writer, AskOther(0, why))
            return False
        if isinstance(request, Follow):
            self._served.discard(session)  # followers have their own limit
            await self._fanout.serve(
                session.reader, writer, request, lambda: _helped(holder, revoked)
            )
            return False
        answer = answer_to(request, self._trust)
        self.count("answers")
        if isinstance(answer, CatchupEntries):
            self._counters["relay_slots"] += len(answer.values)
        await self._send(writer, answer)
        return True

    def release(self, session: CatchupPeer) -> None:
        """Forget a session that has ended."""
        self._served.discard(session)

    def count(self, name: str) -> None:
        """Count an event, under the counter name that the relay uses."""
        name = name.replace("garbage.", "dropped_").replace("tls_unfinished", "tls_refused")
        self._counters[f"relay_{name}"] += 1

    def io_failed(self, error: OSError) -> None:  # noqa: ARG002
        """Count the connection as broken: a relay reads no files."""
        self.count("broken")

    async def _send(self, writer: asyncio.StreamWriter, answer: CatchupMessage) -> None:
        data = frame(self._identity, Channel.CATCHUP, encode_body(answer))
        # The write is outside the lock, so that a client that reads slowly delays no other.
        async with self._pace:
            await asyncio.sleep(len(data) / BYTES_PER_S + ANSWER_S)
        # The connection may have ended during that wait.
        if writer.is_closing():
            raise ConnectionResetError
        writer.write(data)
        async with timeout_unless_sending(writer.transport, WRITE_S):
            await writer.drain()


class RepairSender:
    """Answers repair requests from the slots cached in ``trust``. ``multicast`` sends a datagram to
    the stream's port.

    Only slots up to ``streamed`` are queued. The queue is in the cache, and ``_next`` is the one
    scheduled call that works on it, or None. So more requests make no more timers.
    """

    def __init__(self, trust: Trust, sealer: Sealer, multicast: Callable[[bytes], None]) -> None:
        self._trust = trust
        self._sealer = sealer
        self._multicast = multicast
        self._loop = asyncio.get_running_loop()
        self._next: asyncio.Handle | None = None
        self._closed = False
        self.streamed = 0
        """The newest slot that the stream has brought or announced under the key with which this
        listener encrypts. Later slots may have come by catch-up, after a rotation that this
        listener has missed. Sending those under the old key would show them to a thief."""

    def streamed_up_to(self, slot: int) -> None:
        """Raise :attr:`streamed`. A voter's signature must prove ``slot``."""
        self.streamed = max(self.streamed, slot)

    def request(self, wanted: RepairRequest) -> None:
        """Queue a request that is addressed to this listener."""
        # Later slots must not be sent under a key that may have been replaced (see `streamed`).
        if wanted.first > self.streamed:
            return
        self._trust.cache.request(wanted.first, min(wanted.last, self.streamed), held_parts(wanted))
        if self._next is None and not self._closed:
            self._next = self._loop.call_soon(self._repair)

    def close(self) -> None:
        """Send no more repairs. Idempotent."""
        self._closed = True
        if self._next is not None:
            self._next.cancel()

    def _repair(self) -> None:
        """Resend the requested slots, as fast as the rate limit allows."""
        self._next = None
        cache = self._trust.cache
        cache.repair(self._loop.time(), self._resend)
        if cache.waiting:
            self._next = self._loop.call_later(REPAIR_AGAIN_S, self._repair)

    def _resend(self, piece: Piece | PartPiece) -> int:
        tip = self._trust.proof.newest
        # Each repair carries a signed tip. A piece is empty if its value is too large for a
        # datagram.
        if tip is None or (isinstance(piece, Piece) and not piece.values):
            return 0
        body = encode_body(piece.message(tip, repair=True))
        (data,) = self._sealer.datagrams(body)
        self._multicast(data)
        return HEADER_BYTES + len(body)
