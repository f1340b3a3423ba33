"""A listener's stream receiver: it decodes datagrams and passes on what voters' signatures prove.

Datagrams come from the group (``multicast``) or from an upstream node (``unicast``); ``mode``
chooses between them. Any input is handled: an invalid datagram is counted by reason and dropped.
The receiver also sends this listener's repair requests and reports. Catch-up is in ``catchup``,
serving other listeners in ``relay``, verification in ``trust``; ordering and state are in
``trex_core.stream.learner`` and ``listener``.

:class:`Sockets` is the real implementation of the interfaces in ``network``.
"""

from __future__ import annotations

import asyncio
import logging
import os
import random
import secrets
import socket
from collections import Counter, deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias

from msgspec.structs import replace

from trex_paxos.core.addresses import with_port
from trex_paxos.core.chain import FixedRun
from trex_paxos.core.cluster import ClusterConfig, ConfigError
from trex_paxos.core.stream.proof import tip_of
from trex_paxos.core.stream.read_batching import ReadBatching
from trex_paxos.core.stream.repair_cache import Piece
from trex_paxos.core.stream.roster import (
    REPORTS_PER_S_MAX,
    helper_address,
    incoming,
    outgoing,
    sane,
)
from trex_paxos.core.stream.token_bucket import TokenBucket
from trex_paxos.core.wire.crypto import STREAM_SALT_BYTES, Sealer, StreamOpener
from trex_paxos.core.wire.frames import (
    HEADER_BYTES,
    Channel,
    FrameError,
    Identity,
    Reassembler,
    decode_stream,
    encode_body,
)
from trex_paxos.core.wire.messages import (
    CHAIN_BYTES,
    DATAGRAM_BYTES_MAX,
    LISTENER_REPORT_TAG,
    VOTER_ID_MAX,
    WORDS_BYTES,
    ListenerReport,
    RepairRequest,
    StreamMessage,
    StreamRun,
    StreamTip,
    message_tag,
)
from trex_paxos.listeners.source.catchup import CatchupClient, CatchupConnection, values_good
from trex_paxos.listeners.source.network import Heard, NotYetSourceError, SourceError
from trex_paxos.listeners.source.relay import FOLLOWERS_MAX, Relay, Revoked
from trex_paxos.listeners.source.trust import Trust
from trex_paxos.listeners.source.unicast import UnicastSubscriber
from trex_paxos.listeners.source.voter_set import Voters
from trex_paxos.runtime.aio.waker import Waker
from trex_paxos.runtime.credentials import Credentials
from trex_paxos.runtime.logs import log_event
from trex_paxos.runtime.net.fanout import Fanout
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

RECEIVE_BUFFER_BYTES: Final = 8 << 20
"""The requested socket receive buffer; the kernel may grant less (``net.core.rmem_max``)."""
TURN_DATAGRAMS_MAX: Final = 128
"""Maximum datagrams read from one socket per turn of the loop, so that other tasks get to run."""
INBOX_DATAGRAMS_MAX: Final = 512
"""Maximum number of undecoded datagrams held; further ones wait in the kernel's buffer."""
CARRIED_MAX: Final = 4 * INBOX_DATAGRAMS_MAX
"""The same limit while datagrams come by unicast or are forwarded to followers. Further ones are
still forwarded, but dropped here and fetched by catch-up."""
OTHERS_MAX: Final = 4
"""Maximum number of other relays suggested to a refused follower."""
LED_MS: Final = 1_000
"""A voter that has heard from its leader within this many milliseconds still has a leader."""
REPORTS_HEARD_PER_S: Final = 4 * REPORTS_PER_S_MAX
"""Maximum listeners' reports accepted per second; further ones are dropped without decoding."""
ADDRESSES_MAX: Final = 1024
"""Maximum number of listeners' addresses kept; the least recently reported is dropped first."""
REPAIR_AGAIN_S: Final = 0.005
"""Seconds after which repairs that hit the rate limit are continued."""
TIPS_TRIED_MAX: Final = 8
"""Maximum tips verified per batch of datagrams, newest first, while some of its runs are
unproven."""
REFRESH_S: Final = 1.0
"""Seconds between two checks for renewed credentials."""
LOG: Final = logging.getLogger("trex.listener")
DROP_VARIABLE: Final = "TREX_TEST_DROP_PERCENT"
SEED_VARIABLE: Final = "TREX_TEST_DROP_SEED"
_SO_RCVBUFFORCE: Final = 33
"""Linux: ``SO_RCVBUF`` beyond ``rmem_max`` for a process that may (CAP_NET_ADMIN)."""

_STREAM, _REPAIR, _CARRIED = range(3)
"""How a datagram came: to the stream's port, to that of repairs, or by unicast."""

Keep: TypeAlias = Callable[[bytes], bool]
"""A test hook, called with each received stream datagram. False drops it, to simulate loss."""


def drop_from_environment(name: str) -> Keep | None:
    """The test hook for processes: ``TREX_TEST_DROP_PERCENT=5`` drops that share of the received
    stream datagrams, seeded by ``TREX_TEST_DROP_SEED`` (default 0) and the listener's name.

    For tests only; without the variable nothing is dropped. Raises :class:`ConfigError` if it is
    not a number from 0 to 100.
    """
    text = os.environ.get(DROP_VARIABLE, "")
    if not text:
        return None
    try:
        percent = float(text)
    except ValueError:
        percent = -1.0
    if not 0 <= percent <= 100:
        raise ConfigError(f"{DROP_VARIABLE} must be a number from 0 to 100, not {text!r}")
    return drop_share(percent / 100, f"{os.environ.get(SEED_VARIABLE, '0')}/{name}")


def drop_share(share: float, seed: str) -> Keep:
    """A filter that drops ``share`` (0..1) of all datagrams, reproducibly from ``seed``."""
    draw = random.Random(seed).random  # noqa: S311 - a test seam, not cryptography
    return lambda _data: draw() >= share


class Sockets:
    """The real network of ``cluster`` for the listener ``name``. Unfinished downloads are kept in
    ``directory`` (None: the system's temporary folder). With ``helps``, it serves other
    listeners."""

    def __init__(
        self,
        cluster: ClusterConfig,
        credentials: Credentials,
        name: str,
        directory: Path | None,
        keep: Keep | None,
        *,
        helps: bool,
    ) -> None:
        self._cluster = cluster
        self._credentials = credentials
        self._name = name
        self._directory = directory
        self._keep = keep
        self._helps = helps
        self._source: Source | None = None

    def stream(self, counters: Counter[str]) -> Source:
        """Open the stream and join the group. Raises :class:`SourceError`."""
        self._source = Source(
            self._cluster,
            self._credentials,
            counters,
            name=self._name,
            keep=self._keep,
            helps=self._helps,
        )
        return self._source

    def archives(
        self, counters: Counter[str], revoked: Revoked, *, past: bool = False
    ) -> CatchupClient:
        """Create a catch-up client. It connects on its first request."""
        assert self._source is not None, "stream() comes first"
        return CatchupClient(
            self._cluster,
            self._credentials,
            self._name,
            counters,
            self._directory,
            self._source.trust,
            addresses=self._source.addresses,
            revoked=revoked,
            past=past,
        )

    def past(self, counters: Counter[str], revoked: Revoked) -> CatchupClient:
        """See :class:`trex_paxos.listeners.source.network.Remembering`."""
        return self.archives(counters, revoked, past=True)

    def conversation(self, counters: Counter[str], revoked: Revoked) -> CatchupConnection:
        """See :class:`trex_paxos.listeners.source.network.Asked`."""
        assert self._source is not None, "stream() comes first"
        trust = self._source.trust
        return CatchupConnection(
            self._cluster, self._credentials, counters, {}, revoked, lambda: trust.voters
        )

    def use(self, voters: Voters) -> None:
        """See :class:`trex_paxos.listeners.source.network.Signed`."""
        assert self._source is not None, "stream() comes first"
        self._source.trust.use(voters)

    async def help(self, revoked: Revoked) -> None:
        """Run the unicast subscription and, if enabled, the relay, until cancelled."""
        assert self._source is not None, "stream() comes first"
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._source.follow(revoked))
            if self._source.relay is not None:
                tasks.create_task(self._source.relay.serve(revoked))


# --- multicast ------------------------------------------------------------------------------


def _group_socket(group: str, port: int) -> socket.socket:
    """A socket bound to ``group`` at ``port``. Raises ``OSError``."""
    opened = socket_for(group)
    try:
        opened.setblocking(False)
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            opened.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, RECEIVE_BUFFER_BYTES)
        except OSError:
            opened.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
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


def _sane(message: StreamMessage) -> bool:
    """Whether the numbers and values of a decoded message are valid."""
    match message:
        case StreamRun():
            return (
                message.first >= 1
                and len(message.values) > 0
                and len(message.chain_before) == len(message.tip_chain) == CHAIN_BYTES
                and message.tip_slot >= message.first + len(message.values) - 1
                and values_good(message.values)
            )
        case StreamTip():
            return message.tip_slot >= 0 and len(message.tip_chain) == CHAIN_BYTES
        case RepairRequest():
            return 1 <= message.first <= message.last
        case ListenerReport():
            return sane(message)


class _Newest(NamedTuple):
    """The latest boot and second of uptime in a voter's heartbeats, and the signatures of that
    second's heartbeats."""

    boot: int
    second: int
    words: set[bytes]


_NEVER: Final = _Newest(-1, -1, set())


class Source:
    """A listener's stream: it turns datagrams from multicast or unicast into verified messages.

    Use it from one task of an asyncio loop: ``await wait(...)``, then ``take()``. Run
    :meth:`follow` in another task. ``counters`` counts ``datagrams`` (received on the stream's
    port), ``carried`` (received by unicast), ``dropped_<reason>``, ``repairs_sent``,
    ``reports_sent``, and for serving other listeners ``repair.*``, ``follower.*`` and ``relay_*``.
    """

    def __init__(
        self,
        cluster: ClusterConfig,
        credentials: Credentials,
        counters: Counter[str],
        *,
        name: str = "",
        keep: Keep | None = None,
        helps: bool = False,
    ) -> None:
        """Raises :class:`SourceError` if the group cannot be joined and ``[stream] mode`` is
        "multicast". In mode "auto", joining is retried periodically."""
        self.counters = counters
        self.trust = Trust(cluster, credentials, counters)
        self.addresses: dict[int, tuple[str, int]] = {}
        """The catch-up addresses that listeners have reported, by instance."""
        self.relay: Relay | None = None
        self._cluster_id = cluster.cluster_id_bytes
        self._stream_address = (cluster.stream.group, cluster.stream.port)
        self._repair_address = (cluster.stream.group, cluster.stream.repair_port)
        self._keep = keep
        self._reassembler = Reassembler()
        self._inbox: deque[tuple[int, bytes]] = deque()
        """Undecoded datagrams, each with its origin."""
        # The random incarnation identifies our own datagrams, which the group loops back to us.
        self.instance = VOTER_ID_MAX + 1 + secrets.randbelow((1 << 63) - VOTER_ID_MAX - 1)
        self._identity = Identity(self._cluster_id, incarnation=self.instance)
        ring = credentials.keys.stream
        if ring is None:
            raise ConfigError(f"{credentials.folder}: keys.toml holds no stream key")
        salt = secrets.token_bytes(STREAM_SALT_BYTES)
        marks = self.trust.marks
        self._sealer = Sealer(Channel.STREAM, self._identity, ring.first, salt, marks)
        self._opener = StreamOpener(self._cluster_id, ring, marks)
        self._believed: deque[Heard] = deque()
        self._newest: dict[int, _Newest] = {}
        self._credentials = credentials
        self._reports = TokenBucket(REPORTS_HEARD_PER_S, REPORTS_HEARD_PER_S)
        self._waker = Waker()
        self._reading = False
        self._closed = False
        self._loop = asyncio.get_running_loop()
        self._refresh_s = 0.0
        self._stream_silence = ReadBatching()
        self._repair_silence = ReadBatching()
        self._cluster = cluster
        self._fanout = Fanout(
            self._identity,
            self._count,
            followers_max=FOLLOWERS_MAX,
            path=lambda: self._following.path,
            up=self._send_up,
            others=self._other_relays,
            changed=self._resume,
        )
        self._following = UnicastSubscriber(
            cluster,
            credentials,
            name,
            self.instance,
            lambda: self.trust.voters,
            self._take_carried,
            self._fanout.moved,
        )
        self._stream: socket.socket | None = None
        self._repair: socket.socket | None = None
        self._interface = ANY_INTERFACE
        self._taken = self._unsent = 0
        """Datagrams of the stream, and errors of sending, at the last look of
        :meth:`_stay_joined`."""
        self._joining: asyncio.Future[None] | None = None
        self._trouble = ""
        self._watch: asyncio.Handle | None = None
        self._pump: asyncio.Handle | None = None
        if cluster.stream.mode != "unicast":
            self._join()
        if helps:
            try:
                self.relay = Relay(
                    cluster, credentials, self.trust, counters, self._own_address(), self._fanout
                )
            except OSError as error:  # following is what matters
                fields = {"trex_fields": {"why": error.strerror or str(error)}}
                LOG.warning("listener.relay.unavailable", extra=fields)
        self._resume()

    def _join(self) -> None:
        """Open the sockets and join the group."""
        stream = self._cluster.stream
        try:
            self._stream = _group_socket(stream.group, stream.port)
            self._repair = _group_socket(stream.group, stream.repair_port)
            address = stream_address(self._cluster)
            for sock in (self._stream, self._repair):
                join(sock, stream.group, address)
                send_on(sock, stream, address)
            self._interface = address
        except OSError as error:
            trouble = _cannot_join(self._cluster, error)
            if stream.mode == "multicast":
                self._close_group()
                raise trouble from error
            self._following.joined = False
            self._trouble = str(trouble)
            log_event(LOG, logging.WARNING, "listener.stream.unavailable", {"why": self._trouble})
        self._watch = self._loop.call_later(JOIN_AGAIN_S, self._stay_joined)

    @property
    def _group(self) -> tuple[tuple[socket.socket, int], ...]:
        """The sockets of the group, if there are any, and what comes there."""
        if self._stream is None or self._repair is None:
            return ()
        return (self._stream, _STREAM), (self._repair, _REPAIR)

    def _own_address(self) -> str:
        """The address at which others reach this listener: that of the stream's interface or, if
        there is none, of the route to the voters."""
        if self._group and self._following.joined:
            return self._interface
        try:
            return stream_address(self._cluster)
        except AddressError:
            return way_to_voters(self._cluster)

    @property
    def helps(self) -> str:
        """The ``address:port`` at which this listener serves catch-up; "" if it does not."""
        return self.relay.address if self.relay is not None else ""

    @property
    def way(self) -> str:
        """How the stream reaches this listener now, and why, as text for users."""
        return self._following.way

    # -- receiving --

    def _resume(self) -> None:
        if not self._reading and not self._closed:
            self._reading = True
            for sock, origin in self._group:
                self._loop.add_reader(sock.fileno(), self._drain, sock, origin)

    def _pause(self) -> None:
        """Stop reading: datagrams wait in the kernel's buffer, and are lost when it is full."""
        if self._reading:
            self._reading = False
            for sock, _ in self._group:
                self._loop.remove_reader(sock.fileno())

    def close(self) -> None:
        """Leave the group and the upstream node, and close the sockets. Idempotent."""
        self._closed = True
        if self._watch is not None:
            self._watch.cancel()
        self._pause()
        self._following.leave()
        if self._pump is not None:
            self._pump.cancel()
        if self.relay is not None:
            self.relay.close()
        self._close_group()

    def _close_group(self) -> None:
        for sock in (self._stream, self._repair):
            if sock is not None:
                sock.close()

    def _stay_joined(self) -> None:
        """Join the group again whenever nothing came on the stream for a while, or nothing can be
        sent: the interface may have been made again, or have another address."""
        taken, unsent = self.counters["datagrams"], self.counters["send_errors"]
        lost = taken == self._taken or unsent != self._unsent
        if lost and (self._joining is None or self._joining.done()):
            # In a thread: "auto" may have to wait for the name service.
            self._joining = self._loop.run_in_executor(None, self._join_again)
        self._taken, self._unsent = taken, unsent
        self._watch = self._loop.call_later(JOIN_AGAIN_S, self._stay_joined)

    def _join_again(self) -> None:
        group, why = self._cluster.stream.group, ""
        try:
            address = stream_address(self._cluster)
            joined = False
            for sock, _ in self._group:
                joined |= join_again(sock, group, self._interface, address)
                send_on(sock, self._cluster.stream, address)
            if joined:
                self._interface = address
                self._following.joined = True
                log_event(LOG, logging.INFO, "listener.stream.joined", {"interface": address})
        except OSError as error:
            why = str(missing_interface(self._cluster, error) or error)
            if why != self._trouble and not self._closed:
                log_event(LOG, logging.WARNING, "listener.stream.unavailable", {"why": why})
        self._trouble = why

    def _drain(self, readable: socket.socket, origin: int) -> None:
        silence = self._repair_silence if origin == _REPAIR else self._stream_silence
        followed = self._fanout.followers > 0  # they get it, however far this listener is behind
        most = TURN_DATAGRAMS_MAX
        if not followed:
            most = min(most, INBOX_DATAGRAMS_MAX - len(self._inbox))
        came = []
        taken = 0
        try:
            for _ in range(silence.limit(self._loop.time(), most)):
                # One byte more than allowed, so that an oversized datagram fails its length check.
                data = readable.recv(DATAGRAM_BYTES_MAX + 1)
                taken += 1
                if origin == _STREAM:
                    self.counters["datagrams"] += 1
                    if not self._is_kept(data):
                        continue
                came.append(data)
        except (BlockingIOError, InterruptedError):
            pass
        except OSError:
            self.counters["receive_errors"] += 1
        silence.taken(taken)
        if followed and origin == _STREAM and self._following.feed is None:
            self._fanout.carry(self._sealed(came), own=False)
        self._hold(origin, came)
        if len(self._inbox) >= INBOX_DATAGRAMS_MAX and not followed:
            self._pause()

    def _take_carried(self, datagrams: Sequence[bytes]) -> bool:
        """Queue datagrams that came by unicast. Returns whether all earlier ones had been taken."""
        taken = not self._inbox
        self.counters["carried"] += len(datagrams)
        if self._fanout.followers:
            self._fanout.carry(self._sealed(datagrams), own=False)
        self._hold(_CARRIED, [data for data in datagrams if self._is_kept(data)])
        return taken

    def _is_kept(self, data: bytes) -> bool:
        """Apply the test hook."""
        if self._keep is None or self._keep(data):
            return True
        self.counters["dropped_by_test"] += 1
        return False

    def _hold(self, origin: int, datagrams: Sequence[bytes]) -> None:
        """Queue datagrams until they are taken. Any excess is dropped, and fetched later by
        catch-up."""
        inbox = self._inbox
        for data in datagrams:
            if len(inbox) >= CARRIED_MAX:
                self.counters["dropped_inbox_full"] += 1
                continue
            inbox.append((origin, data))
        if inbox:
            self.wake()

    def _sealed(self, datagrams: Sequence[bytes]) -> list[bytes]:
        """The datagrams that are sealed with the stream key; no others are forwarded."""
        good = []
        for data in datagrams:
            with suppress(FrameError):
                self._opener.open(data)
                good.append(data)
        return good

    def _report_too_many(self, body: bytes) -> bool:
        """Whether ``body`` is a report that exceeds the rate limit."""
        is_report = message_tag(body[:4]) == LISTENER_REPORT_TAG
        return is_report and not self._reports.take(1, self._loop.time())

    def _refresh(self) -> None:
        """Load rotated keys and a renewed certificate."""
        self._refresh_s = self._loop.time() + REFRESH_S
        try:
            if not self._credentials.refresh():
                return
        except ConfigError as error:
            fields = {"trex_fields": {"why": str(error)}}
            LOG.error("listener.credentials.refused", extra=fields)  # noqa: TRY400 - says it all
            return
        ring = self._credentials.keys.stream
        if ring is not None:
            self._opener.use(ring)
            self._sealer.use(ring.first)
        self.trust.use(self.trust.voters)  # keys.toml may name other voters
        LOG.info("listener.credentials.read")

    async def follow(self, revoked: Revoked) -> None:
        """Receive the stream by unicast whenever multicast does not arrive, until cancelled."""
        if self._cluster.stream.mode != "multicast":
            await self._following.run(revoked)

    def wake(self) -> None:
        """End the current or the next :meth:`wait`."""
        self._waker.wake()

    async def wait(self, until_s: float | None) -> None:
        """Wait until something is received, :meth:`wake` is called, or the loop's clock reaches
        ``until_s``. If something is left to take, only yield for one turn of the loop."""
        if self._loop.time() >= self._refresh_s:
            self._refresh()
        if not self._reading and len(self._inbox) < INBOX_DATAGRAMS_MAX // 2:
            self._resume()
        await self._waker.wait(until_s, is_ready=bool(self._inbox or self._believed))

    def take(self) -> Heard | None:
        """The next decoded and checked message; None if there is none now. Fixed slots are proven
        by a voter's signature. Raises ``ContradictionError``."""
        if not self._believed and self._inbox:
            self._take_inbox()
        return self._believed.popleft() if self._believed else None

    def done(self, slot: int) -> None:
        """Record that everything up to ``slot`` was delivered."""
        self.trust.proof.done(slot)

    def begin(self, slot: int, chain: bytes) -> None:
        """Record that the listener already has everything up to ``slot``."""
        self.trust.proof.begin(slot, chain)

    def delivered(self, run: FixedRun) -> None:
        """Record that ``run`` was delivered."""
        self.trust.delivered(run)

    def _take_inbox(self) -> None:
        """Open and decode all queued datagrams, and make what they prove available to
        :meth:`take`."""
        inbox, believed = self._inbox, self._believed
        runs: list[tuple[int, StreamRun]] = []
        proven: list[tuple[int, StreamRun]] = []
        tips: list[Heard] = []
        anchors: list[tuple[int, bytes]] = []
        while inbox:
            origin, data = inbox.popleft()
            try:
                heard = self._decode(data, origin)
            except FrameError as error:
                self._count(f"dropped_{error.reason}")
                continue
            if heard is None:
                continue
            sender, message = heard
            if isinstance(message, StreamRun):
                runs.append((sender, message))
            elif isinstance(message, StreamTip):
                tips.append(heard)
                anchors.append((message.tip_slot, message.tip_chain))
            else:
                believed.append(heard)
        proof = self.trust.proof
        drawn: bool | None = None  # a single run gets one draw, like any other
        if len(runs) == 1 and not anchors:
            drawn = self.trust.may_verify()
            alone = proof.alone(*runs[0]) if drawn else None
            if alone is not None:
                believed.extend(alone)
                return
        if runs or anchors:
            proven += proof.proven(runs, anchors)
        # The newest tip proves the runs before it, back to the first lost one. The newest tip
        # before that loss proves earlier runs, and so on. If there are too many tips to try, pick
        # at random: a forger would claim the highest slots.
        if len(runs) > TIPS_TRIED_MAX:
            random.shuffle(runs)
        else:
            runs.sort(key=lambda each: each[1].tip_slot, reverse=True)
        unproven = (
            run
            for _, run in runs
            if proof.waits(run) and (self.trust.may_verify() if drawn is None else drawn)
        )
        for run in islice(unproven, TIPS_TRIED_MAX):
            if proof.tip(tip_of(run)):
                tip = (run.tip_slot, run.tip_chain)
                proven += proof.proven([], [tip])
        proven.sort(key=lambda each: each[1].first)  # in order, so that no gap looks larger
        believed.extend(proven)
        believed.extend(tips)

    def _count(self, name: str) -> None:
        self.counters[name] += 1

    def _decode(self, data: bytes, origin: int) -> Heard | None:
        whole = self._opener.open(data)
        is_repair = origin == _REPAIR
        if whole.sender == 0 and whole.incarnation == self.instance:
            return None
        if is_repair and self._report_too_many(whole.body):
            raise FrameError("report_flood")
        body = self._reassembler.add(whole)
        if body is None:
            return None
        message = decode_stream(body)
        from_listener = isinstance(message, RepairRequest | ListenerReport)
        if from_listener is not is_repair or not _sane(message):
            raise FrameError("body")
        again = isinstance(message, StreamRun) and message.repair
        if not is_repair and whole.sender == 0 and not again:
            raise FrameError("sender")  # listeners may only retransmit
        if whole.sender and whole.sender not in self.trust.voters.ids:
            # A voter not known here yet is treated like a listener: its runs need proof by others.
            if not isinstance(message, StreamRun):
                raise FrameError("sender")
            return 0, replace(message, repair=True)
        match message:
            case StreamTip():
                if not self._is_new_heartbeat(whole.sender, message, body, origin):
                    return None
            case ListenerReport():
                message = incoming(message)
                self._note_address(message)
            case RepairRequest(responder=responder) if responder == self.instance:
                self._repair_later(message)
            case _:
                pass
        return whole.sender, message

    def _note_address(self, report: ListenerReport) -> None:
        """Record the catch-up address in ``report``, or forget the listener's old one."""
        self.addresses.pop(report.instance, None)
        address = helper_address(report.helps)
        if address is not None and not report.leaving:
            self.addresses[report.instance] = address
            if len(self.addresses) > ADDRESSES_MAX:
                del self.addresses[next(iter(self.addresses))]

    def _is_new_heartbeat(self, sender: int, message: StreamTip, body: bytes, origin: int) -> bool:
        """Whether a heartbeat is new; it may arrive by both multicast and unicast. Also records
        that the way by which it came works."""
        digest = message.digest
        newest = self._newest.get(sender, _NEVER)
        again = digest.boot == newest.boot and message.words in newest.words
        twice = again and self._following.feed is not None
        if not twice:
            self._verify_heartbeat(sender, message, body)
        if origin == _STREAM:
            led = 0 <= digest.quorum_age_ms < LED_MS
            self._following.heard(leader=message.leading or not led)
        elif not twice:
            self._following.fed()
        return not twice

    def _verify_heartbeat(self, sender: int, message: StreamTip, body: bytes) -> None:
        """Verify the signature over a whole heartbeat, and reject replays: a duplicate, or one from
        an earlier second. Replays must neither hide a silent stream nor cost a signature check
        each. A heartbeat from an earlier boot is passed on, because a disk may have been rolled
        back, but counts against the limit for forgeries."""
        boot, second = message.digest.boot, message.digest.uptime_s
        newest = self._newest.get(sender, _NEVER)
        if boot == newest.boot and (second < newest.second or message.words in newest.words):
            raise FrameError("replay")
        if not self.trust.may_verify():
            raise FrameError("signature_flood")
        signed = body[:-WORDS_BYTES]
        if message.signer != sender or not self.trust.words(sender, signed, message.words):
            raise FrameError("signature")
        if not self.trust.proof.tip(tip_of(message)):
            raise FrameError("signature")
        if boot < newest.boot:
            self.trust.spend()
        elif (boot, second) > (newest.boot, newest.second):
            self._newest[sender] = _Newest(boot, second, {message.words})
        else:
            newest.words.add(message.words)

    # -- sending --

    def request(self, wanted: RepairRequest) -> None:
        """Multicast a repair request. Best effort: send errors are counted. Does nothing in unicast
        mode, where only a slow node loses datagrams; catch-up fetches those."""
        if self._following.feed is None:
            self._send(wanted, "repairs_sent")

    def report(self, report: ListenerReport) -> None:
        """Send a report to voters and other listeners. Best effort: send errors are counted."""
        self._send(outgoing(report), "reports_sent")

    def _send(self, message: RepairRequest | ListenerReport, counter: str) -> None:
        (data,) = self._sealer.datagrams(encode_body(message))
        feed = self._following.feed
        if feed is not None:
            feed.send((data,))
            self.counters[counter] += 1
        else:
            self._multicast(data, self._repair_address, counter)

    def _multicast(self, data: bytes, address: tuple[str, int], counter: str) -> None:
        if self._stream is None or not self._following.joined:
            return
        try:
            self._stream.sendto(data, address)
            self.counters[counter] += 1
        except OSError:
            self.counters["send_errors"] += 1

    def _send_up(self, datagrams: Sequence[bytes], _own: bool) -> None:
        """Forward followers' datagrams to the voters, and receive them here too."""
        datagrams = self._sealed(datagrams)
        feed = self._following.feed
        if feed is not None:
            feed.send(datagrams)
            self._hold(_REPAIR, datagrams)
            return
        for data in datagrams:  # the group sends it back to us
            self._multicast(data, self._repair_address, "reports_passed_on")

    # -- helping others --

    def _other_relays(self) -> tuple[str, ...]:
        """Addresses of some listeners that may accept a follower."""
        known = list(self.addresses.values())
        drawn = random.sample(known, min(OTHERS_MAX, len(known)))
        return tuple(with_port(*place) for place in drawn)

    def _repair_later(self, wanted: RepairRequest) -> None:
        """Somebody asks this listener to repair."""
        if self.relay is None:
            return
        self.trust.cache.request(wanted.first, wanted.last)
        if self._pump is None:
            self._pump = self._loop.call_soon(self._repair_now)

    def _repair_now(self) -> None:
        """Say again what was asked for, as fast as the cap allows."""
        self._pump = None
        if self._closed:
            return
        shelf = self.trust.cache
        shelf.repair(self._loop.time(), self._tell)
        if shelf.waiting:
            self._pump = self._loop.call_later(REPAIR_AGAIN_S, self._repair_now)

    def _tell(self, piece: Piece) -> int:
        tip = self.trust.proof.newest
        if tip is None or not piece.values:
            return 0
        run = StreamRun(
            tip.ballot, piece.first, piece.chain_before, piece.values,
            tip.slot, tip.chain, True, tip.voter, tip.signature,
        )  # fmt: skip
        body = encode_body(run)
        (data,) = self._sealer.datagrams(body)
        self._multicast(data, self._stream_address, "repairs_told")
        return HEADER_BYTES + len(body)
