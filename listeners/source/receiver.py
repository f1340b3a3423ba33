"""Where a listener's bytes come from: the multicast group, or whom it follows.

It drains datagrams, decodes them totally (what is not for us is counted by reason and dropped),
sends repair requests, reports, and the repairs that others ask of this listener.  Which way the
stream comes is decided in ``mode``, and whom to follow in ``unicast``.  Catch-up is in ``catchup``
and ``relay``, what to believe in ``trust``; order and state are in ``trex_core.stream.learner`` and
``listener``.

A listener needs no more of it than ``network`` says: :class:`Sockets` is the real one.

:class:`Source` uses ``add_reader`` of the running asyncio loop and a drain loop.  Measured with
600-byte datagrams, CPU per datagram, asyncio / uvloop: one at a time at 5,000/s 37 / 30 µs, with
``anyio.wait_readable`` 67 / 53 µs; under backlog 1.5 µs, either way.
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
"""Socket receive buffer asked for; the kernel may grant less (``net.core.rmem_max``)."""
TURN_DATAGRAMS_MAX: Final = 128
"""Most datagrams taken from one socket per turn of the loop, so that the loop stays fair."""
INBOX_DATAGRAMS_MAX: Final = 512
"""Most datagrams held undecoded; above it they wait in the kernel's buffer."""
CARRIED_MAX: Final = 4 * INBOX_DATAGRAMS_MAX
"""The same of those that come by unicast, or are carried on to others: above it they are lost here,
and caught up, but others get them."""
OTHERS_MAX: Final = 4
"""Most listeners that one is sent to for whom there is no room here."""
LED_MS: Final = 1_000
"""A voter that heard its leader so many milliseconds ago still has one."""
REPORTS_HEARD_PER_S: Final = 4 * REPORTS_PER_S_MAX
"""Most listeners' reports taken in one second; what a flood brings beyond is dropped unread."""
ADDRESSES_MAX: Final = 1024
"""Most listeners whose address is remembered; the one heard last is forgotten last."""
REPAIR_AGAIN_S: Final = 0.005
"""What a repair could not say at once for its cap is tried again after so long."""
TIPS_TRIED_MAX: Final = 8
"""Of the tips in one batch of datagrams so many are looked at, newest first, as long as something
there is unproven."""
REFRESH_S: Final = 1.0
"""Whether credentials were renewed is looked at so often, in seconds."""
LOG: Final = logging.getLogger("trex.listener")
DROP_VARIABLE: Final = "TREX_TEST_DROP_PERCENT"
SEED_VARIABLE: Final = "TREX_TEST_DROP_SEED"
_SO_RCVBUFFORCE: Final = 33
"""Linux: ``SO_RCVBUF`` beyond ``rmem_max`` for a process that may (CAP_NET_ADMIN)."""

_STREAM, _REPAIR, _CARRIED = range(3)
"""How a datagram came: to the stream's port, to that of repairs, or by unicast."""

Keep: TypeAlias = Callable[[bytes], bool]
"""Test seam: called with each stream datagram as received; False drops it, as the network may."""


def drop_from_environment(name: str) -> Keep | None:
    """The test seam for processes: ``TREX_TEST_DROP_PERCENT=5`` drops that share of the received
    stream datagrams, drawn from ``TREX_TEST_DROP_SEED`` (default 0) and the listener's name.

    For tests only; nothing is dropped without it. Raises :class:`ConfigError` when it is no number
    from 0 to 100.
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
    """The real network of ``cluster`` for listener ``name``; unfinished downloads lie in
    ``directory`` (None: where temporary files do). With ``helps`` it serves other listeners."""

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
        """Joins the group. Raises :class:`SourceError`."""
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
        """Connects when asked something."""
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
        """As :class:`trex_paxos.listeners.source.network.Remembering`."""
        return self.archives(counters, revoked, past=True)

    def conversation(self, counters: Counter[str], revoked: Revoked) -> CatchupConnection:
        """As :class:`trex_paxos.listeners.source.network.Asked`."""
        assert self._source is not None, "stream() comes first"
        trust = self._source.trust
        return CatchupConnection(
            self._cluster, self._credentials, counters, {}, revoked, lambda: trust.voters
        )

    def use(self, voters: Voters) -> None:
        """As :class:`Signed`."""
        assert self._source is not None, "stream() comes first"
        self._source.trust.use(voters)

    async def help(self, revoked: Revoked) -> None:
        """Serve others, if this listener helps, and follow others, until cancelled."""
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
    """Whether the numbers and values of a decoded message can be worked with at all."""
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
    """The newest second of a voter's life of which it told in heartbeats; their signatures."""

    boot: int
    second: int
    words: set[bytes]


_NEVER: Final = _Newest(-1, -1, set())


class Source:
    """The listener's two multicast sockets, whom it follows without them, and its wake-up.

    Use it from one task of an asyncio loop: ``await wait(...)``, then ``take()``; :meth:`follow`
    runs beside it.  ``counters`` counts ``datagrams`` (received on the stream's port), ``carried``
    (by unicast), ``dropped_<reason>``, ``repairs_sent``, ``reports_sent``, and of helping others
    ``repair.*``, ``follower.*`` and ``relay_*``.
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
        "multicast"; else it is tried again and again."""
        self.counters = counters
        self.trust = Trust(cluster, credentials, counters)
        self.addresses: dict[int, tuple[str, int]] = {}
        """Where listeners serve catch-up, by instance: what reports say."""
        self.relay: Relay | None = None
        self._cluster_id = cluster.cluster_id_bytes
        self._stream_address = (cluster.stream.group, cluster.stream.port)
        self._repair_address = (cluster.stream.group, cluster.stream.repair_port)
        self._keep = keep
        self._reassembler = Reassembler()
        self._inbox: deque[tuple[int, bytes]] = deque()
        """How it came (_STREAM, ...), and the datagram."""
        # The random incarnation marks what we say ourselves, which the group sends back to us.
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
        self._reports_left = REPORTS_HEARD_PER_S
        self._reports_second = 0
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
            others=self._others,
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
        """Where others reach this listener: the address of the stream's interface, or where there
        is none, of the one that leads to the voters."""
        if self._group and self._following.joined:
            return self._interface
        try:
            return stream_address(self._cluster)
        except AddressError:
            return way_to_voters(self._cluster)

    @property
    def helps(self) -> str:
        """The ``address:port`` where it serves catch-up to others; "" if it does not."""
        return self.relay.address if self.relay is not None else ""

    @property
    def way(self) -> str:
        """How the stream reaches this listener now, and why so; for people."""
        return self._following.way

    # -- receiving --

    def _resume(self) -> None:
        if not self._reading and not self._closed:
            self._reading = True
            for sock, door in self._group:
                self._loop.add_reader(sock.fileno(), self._drain, sock, door)

    def _pause(self) -> None:
        """Stop reading: datagrams wait in the kernel's buffer, and are lost when it is full."""
        if self._reading:
            self._reading = False
            for sock, _ in self._group:
                self._loop.remove_reader(sock.fileno())

    def close(self) -> None:
        """Leave the group and whom it follows, and close the sockets. Again: does nothing."""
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

    def _drain(self, readable: socket.socket, door: int) -> None:
        silence = self._repair_silence if door == _REPAIR else self._stream_silence
        followed = self._fanout.followers > 0  # they get it, however far this listener is behind
        most = TURN_DATAGRAMS_MAX
        if not followed:
            most = min(most, INBOX_DATAGRAMS_MAX - len(self._inbox))
        came = []
        taken = 0
        try:
            for _ in range(silence.room(self._loop.time(), most)):
                # One byte more than allowed, so that an oversized datagram fails its length check.
                data = readable.recv(DATAGRAM_BYTES_MAX + 1)
                taken += 1
                if door == _STREAM:
                    self.counters["datagrams"] += 1
                    if not self._is_kept(data):
                        continue
                came.append(data)
        except (BlockingIOError, InterruptedError):
            pass
        except OSError:
            self.counters["receive_errors"] += 1
        silence.taken(taken)
        if followed and door == _STREAM and self._following.feed is None:
            self._fanout.carry(self._sealed(came), own=False)
        self._hold(door, came)
        if len(self._inbox) >= INBOX_DATAGRAMS_MAX and not followed:
            self._pause()

    def _take_carried(self, datagrams: Sequence[bytes]) -> bool:
        """These came by unicast. Whether all that came before was taken."""
        taken = not self._inbox
        self.counters["carried"] += len(datagrams)
        if self._fanout.followers:
            self._fanout.carry(self._sealed(datagrams), own=False)
        self._hold(_CARRIED, [data for data in datagrams if self._is_kept(data)])
        return taken

    def _is_kept(self, data: bytes) -> bool:
        """What the test seam says."""
        if self._keep is None or self._keep(data):
            return True
        self.counters["dropped_by_test"] += 1
        return False

    def _hold(self, door: int, datagrams: Sequence[bytes]) -> None:
        """Keep them until they are taken. What is too much is lost, and caught up later."""
        inbox = self._inbox
        for data in datagrams:
            if len(inbox) >= CARRIED_MAX:
                self.counters["dropped_inbox_full"] += 1
                continue
            inbox.append((door, data))
        if inbox:
            self.wake()

    def _sealed(self, datagrams: Sequence[bytes]) -> list[bytes]:
        """Those that holders of the stream key sealed: others are not passed on."""
        good = []
        for data in datagrams:
            with suppress(FrameError):
                self._opener.open(data)
                good.append(data)
        return good

    def _report_too_many(self, body: bytes) -> bool:
        """Whether this is one report more than is taken in a second."""
        if message_tag(body[:4]) != LISTENER_REPORT_TAG:
            return False
        second = int(self._loop.time())
        if second != self._reports_second:
            self._reports_second, self._reports_left = second, REPORTS_HEARD_PER_S
        self._reports_left -= 1
        return self._reports_left < 0

    def _refresh(self) -> None:
        """Take up keys that were rotated and a certificate that was renewed."""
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
        """Follow somebody while multicast does not arrive, until cancelled."""
        if self._cluster.stream.mode != "multicast":
            await self._following.run(revoked)

    def wake(self) -> None:
        """End the current or the next :meth:`wait`."""
        self._waker.wake()

    async def wait(self, until_s: float | None) -> None:
        """Wait until something was received, :meth:`wake` was called, or the loop's clock shows
        ``until_s``. When something is left to take it gives way for one turn of the loop only."""
        if self._loop.time() >= self._refresh_s:
            self._refresh()
        if not self._reading and len(self._inbox) < INBOX_DATAGRAMS_MAX // 2:
            self._resume()
        await self._waker.wait(until_s, is_ready=bool(self._inbox or self._believed))

    def take(self) -> Heard | None:
        """The next message, decoded and checked; None when there is none now. What is said of fixed
        slots is proven by a voter's signature. Raises ``ContradictionError``."""
        if not self._believed and self._inbox:
            self._take_inbox()
        return self._believed.popleft() if self._believed else None

    def done(self, slot: int) -> None:
        """Everything up to ``slot`` was delivered."""
        self.trust.proof.done(slot)

    def begin(self, slot: int, chain: bytes) -> None:
        """All up to ``slot`` is held already."""
        self.trust.proof.begin(slot, chain)

    def delivered(self, run: FixedRun) -> None:
        """``run`` was delivered."""
        self.trust.delivered(run)

    def _take_inbox(self) -> None:
        """Open and decode all that came, and let what is proven by it be taken."""
        inbox, believed = self._inbox, self._believed
        runs: list[tuple[int, StreamRun]] = []
        proven: list[tuple[int, StreamRun]] = []
        tips: list[Heard] = []
        anchors: list[tuple[int, bytes]] = []
        while inbox:
            door, data = inbox.popleft()
            try:
                heard = self._decode(data, door)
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
        drawn: bool | None = None  # of a run alone, which is drawn once as any other
        if len(runs) == 1 and not anchors:
            drawn = self.trust.may_verify()
            alone = proof.alone(*runs[0]) if drawn else None
            if alone is not None:
                believed.extend(alone)
                return
        if runs or anchors:
            proven += proof.proven(runs, anchors)
        # The newest tip proves all runs before it, up to the first that was lost; the newest
        # before that proves what is before, and so on. Where there is more than is looked at, it
        # is drawn: a forger would claim the highest.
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
        proven.sort(key=lambda each: each[1].first)  # a hole is to be seen as it is, not larger
        believed.extend(proven)
        believed.extend(tips)

    def _count(self, name: str) -> None:
        self.counters[name] += 1

    def _decode(self, data: bytes, door: int) -> Heard | None:
        whole = self._opener.open(data)
        is_repair = door == _REPAIR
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
            raise FrameError("sender")  # a listener tells again, and that is all
        if whole.sender and whole.sender not in self.trust.voters.ids:
            # Who was elected meanwhile is worth what others prove of it, as a listener is.
            if not isinstance(message, StreamRun):
                raise FrameError("sender")
            return 0, replace(message, repair=True)
        match message:
            case StreamTip():
                if not self._is_news(whole.sender, message, body, door):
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
        """Where that listener helps, if it does."""
        self.addresses.pop(report.instance, None)
        address = helper_address(report.helps)
        if address is not None and not report.leaving:
            self.addresses[report.instance] = address
            if len(self.addresses) > ADDRESSES_MAX:
                del self.addresses[next(iter(self.addresses))]

    def _is_news(self, sender: int, message: StreamTip, body: bytes, door: int) -> bool:
        """Whether to take a heartbeat, which may come by multicast and by unicast too. It tells
        whether multicast brings what the leader says."""
        digest = message.digest
        newest = self._newest.get(sender, _NEVER)
        again = digest.boot == newest.boot and message.words in newest.words
        twice = again and self._following.feed is not None
        if not twice:
            self._check_words(sender, message, body)
        if door == _STREAM:
            led = 0 <= digest.quorum_age_ms < LED_MS
            self._following.heard(leader=message.leading or not led)
        elif not twice:
            self._following.fed()
        return not twice

    def _check_words(self, sender: int, message: StreamTip, body: bytes) -> None:
        """A heartbeat says much of its voter, all of it signed. None is taken twice, or after one
        of a later second: recorded ones must neither hide that the stream fell silent, nor cost a
        look at their signatures each time. One of an earlier boot is told on, for it may be that a
        disk was rolled back, but no more of them than of forgeries."""
        boot, second = message.digest.boot, message.digest.uptime_s
        newest = self._newest.get(sender, _NEVER)
        if boot == newest.boot and (second < newest.second or message.words in newest.words):
            raise FrameError("replay")
        if not self.trust.may_verify():
            raise FrameError("signature_flood")
        said = body[:-WORDS_BYTES]
        if message.signer != sender or not self.trust.words(sender, said, message.words):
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
        """Multicast a repair request. Best effort: what the network refuses is counted. By unicast
        nothing is lost but what somebody was too slow for: that comes by catch-up."""
        if self._following.feed is None:
            self._say(wanted, "repairs_sent")

    def report(self, report: ListenerReport) -> None:
        """Report to voters and others. Best effort: what the network refuses is counted."""
        self._say(outgoing(report), "reports_sent")

    def _say(self, message: RepairRequest | ListenerReport, counter: str) -> None:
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
        """What followers say to voters goes on, and is heard here too."""
        datagrams = self._sealed(datagrams)
        feed = self._following.feed
        if feed is not None:
            feed.send(datagrams)
            self._hold(_REPAIR, datagrams)
            return
        for data in datagrams:  # the group sends it back to us
            self._multicast(data, self._repair_address, "reports_passed_on")

    # -- helping others --

    def _others(self) -> tuple[str, ...]:
        """Some listeners that may have room for a follower."""
        known = list(self.addresses.values())
        drawn = random.sample(known, min(OTHERS_MAX, len(known)))
        return tuple(with_port(*place) for place in drawn)

    def _repair_later(self, wanted: RepairRequest) -> None:
        """Somebody asks this listener to repair."""
        if self.relay is None:
            return
        self.trust.shelf.request(wanted.first, wanted.last)
        if self._pump is None:
            self._pump = self._loop.call_soon(self._repair_now)

    def _repair_now(self) -> None:
        """Say again what was asked for, as fast as the cap allows."""
        self._pump = None
        if self._closed:
            return
        shelf = self.trust.shelf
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
