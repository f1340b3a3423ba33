"""A listener's stream receiver, which decodes datagrams and passes on what voters' signatures
prove.

Datagrams come from the group (``multicast``) or from an upstream node (``unicast``); ``mode``
chooses between them. Any input is handled: an invalid datagram is counted by reason and dropped.
The receiver also sends this listener's repair requests and reports. Catch-up is in ``catchup``,
serving other listeners in ``relay``, verification in ``trust``; ordering and state are in
``trex_core.stream.learner`` and ``listener``.

A listener that is up to date becomes *quiet*, and stops receiving the other listeners' reports and
the voters' details (``trex_core.stream.tip_schedule``). A *monitor*, such as a dashboard, never
becomes quiet.

:class:`Sockets` is the real implementation of the interfaces in ``network``.
"""

from __future__ import annotations

import asyncio
import logging
import os
import random
import secrets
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
from trex_paxos.core.stream.freshness import ListenerFreshness
from trex_paxos.core.stream.parts import PartJoiner, well_formed
from trex_paxos.core.stream.proof import tip_of
from trex_paxos.core.stream.roster import (
    REPORTS_PER_S_MAX,
    helper_address,
    helper_in,
    incoming,
    outgoing,
    sane,
)
from trex_paxos.core.stream.token_bucket import TokenBucket
from trex_paxos.core.wire.crypto import STREAM_SALT_BYTES, Sealer, StreamOpener
from trex_paxos.core.wire.frames import (
    Channel,
    FrameError,
    Identity,
    Reassembler,
    decode_stream,
    encode_body,
    is_from_voter,
)
from trex_paxos.core.wire.keys import EPOCH_MAX, KEY_BYTES, Key, KeyRing
from trex_paxos.core.wire.messages import (
    CHAIN_BYTES,
    LISTENER_REPORT_TAG,
    VOTER_ID_MAX,
    WORDS_BYTES,
    ListenerReport,
    RepairRequest,
    StreamBody,
    StreamPart,
    StreamRun,
    StreamTip,
    message_tag,
)
from trex_paxos.listeners.source.catchup import CatchupClient, CatchupConnection, values_good
from trex_paxos.listeners.source.echo import ReportEcho
from trex_paxos.listeners.source.key_fetcher import KeyFetcher
from trex_paxos.listeners.source.multicast import (
    CARRIED,
    REPAIR,
    STREAM,
    MulticastGroup,
    Port,
)
from trex_paxos.listeners.source.network import Heard
from trex_paxos.listeners.source.no_stream import why_no_listener
from trex_paxos.listeners.source.relay import FOLLOWERS_MAX, Relay, RepairSender, Revoked
from trex_paxos.listeners.source.trust import Trust
from trex_paxos.listeners.source.unicast import UnicastSubscriber
from trex_paxos.listeners.source.voter_set import Voters
from trex_paxos.runtime.aio.lazy_timers import run_due_timers
from trex_paxos.runtime.aio.waker import Waker
from trex_paxos.runtime.certificate_expiry import Expiry
from trex_paxos.runtime.credentials import Credentials
from trex_paxos.runtime.logs import log_event, spell_out
from trex_paxos.runtime.net.fanout import NAMED_MAX, Detail, Fanout
from trex_paxos.runtime.net.resolver import prefetch
from trex_paxos.runtime.portable import clock_ms

TURN_DATAGRAMS_MAX: Final = 128
"""Maximum datagrams read from one socket per turn of the loop, so that other tasks get to run."""
INBOX_DATAGRAMS_MAX: Final = 512
"""Maximum number of undecoded datagrams held; further datagrams wait in the kernel's buffer."""
CARRIED_MAX: Final = 4 * INBOX_DATAGRAMS_MAX
"""Replaces INBOX_DATAGRAMS_MAX while datagrams come by unicast or are forwarded to followers.
Further datagrams are still forwarded, but dropped here and fetched by catch-up."""
DETAILS_S: Final = 0.5
"""A monitor (a listener that wants every heartbeat) that has had no multicast from the leader for
this many seconds is missing the extra heartbeats on the repair port."""
REPORTS_HEARD_PER_S: Final = 4 * REPORTS_PER_S_MAX
"""Maximum listeners' reports accepted per second; further ones are dropped without decoding."""
ADDRESSES_MAX: Final = 1024
"""Maximum number of listeners' addresses kept; the least recently reported is dropped first."""
TIPS_TRIED_MAX: Final = 8
"""Maximum heartbeats whose signatures are verified per batch of datagrams, newest first, while no
signature covers some slots of the batch."""
REFRESH_S: Final = 1.0
"""Seconds between two checks for renewed credentials."""
LOG: Final = logging.getLogger("trex.listener")
_CERTIFICATE_LOG: Final = LOG.getChild("certificate")
_CERTIFICATE_LOG.addFilter(spell_out)  # the handlers of the user's program show no fields
DROP_VARIABLE: Final = "TREX_TEST_DROP_PERCENT"
SEED_VARIABLE: Final = "TREX_TEST_DROP_SEED"

Keep: TypeAlias = Callable[[bytes], bool]
"""A test hook, called with each received stream datagram. Returning False drops the datagram, to
simulate loss.
"""


def drop_from_environment(name: str) -> Keep | None:
    """The test hook for processes: ``TREX_TEST_DROP_PERCENT=5`` drops that share of the received
    stream datagrams, seeded by ``TREX_TEST_DROP_SEED`` (default 0) and the listener's name.

    For tests only; without the variable nothing is dropped. Raises :class:`ConfigError` if the
    percentage is not a number from 0 to 100.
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
    ``directory`` (None: in memory). With ``helps``, the listener serves other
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
        self.credentials = credentials
        self._name = name
        self._directory = directory
        self._keep = keep
        self._helps = helps
        self._source: Source | None = None

    def stream(self, counters: Counter[str]) -> Source:
        """Open the stream and join the multicast group. Raises :class:`SourceError` if the group
        cannot be joined and ``[stream] mode`` is "multicast"."""
        self._source = Source(
            self._cluster,
            self.credentials,
            counters,
            name=self._name,
            keep=self._keep,
            helps=self._helps,
        )
        return self._source

    def archives(
        self, counters: Counter[str], revoked: Revoked, *, past: bool = False
    ) -> CatchupClient:
        """Create a catch-up client, which connects at the first request. With ``past``, its
        requests are for history, and have the lowest priority."""
        assert self._source is not None, "stream() comes first"
        return CatchupClient(
            self._cluster,
            self.credentials,
            self._name,
            counters,
            self._directory,
            self._source.trust,
            addresses=self._source.addresses,
            revoked=revoked,
            past=past,
        )

    def past(self, counters: Counter[str], revoked: Revoked) -> CatchupClient:
        """Create a catch-up client for history, whose requests have the lowest priority. See
        :class:`trex_paxos.listeners.source.network.Remembering`."""
        return self.archives(counters, revoked, past=True)

    def conversation(self, counters: Counter[str], revoked: Revoked) -> CatchupConnection:
        """Create a separate connection to voters. See
        :class:`trex_paxos.listeners.source.network.Asked`."""
        assert self._source is not None, "stream() comes first"
        trust = self._source.trust
        return CatchupConnection(
            self._cluster, self.credentials, counters, {}, revoked, lambda: trust.voters
        )

    def use(self, voters: Voters) -> None:
        """Receive from, ask and trust ``voters`` from the next slot on. See
        :class:`trex_paxos.listeners.source.network.Signed`."""
        assert self._source is not None, "stream() comes first"
        self._source.trust.use(voters)
        prefetch(seat.host for seat in voters.seats if seat.host)

    async def help(self, revoked: Revoked) -> None:
        """Fetch keys, and run the unicast subscription and any relay, until cancelled."""
        assert self._source is not None, "stream() comes first"
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._source.keys.run(revoked))
            tasks.create_task(self._source.follow(revoked))
            if self._source.relay is not None:
                tasks.create_task(self._source.relay.serve(revoked))


def _can_relay(credentials: Credentials) -> bool:
    """False, and a line in the log, if the listener's certificate is only for clients."""
    certificate = credentials.holder.certificate
    if certificate is None or certificate.is_for_servers:
        return True
    why = (
        "this listener relays the stream to no other, because its certificate is only for clients. "
        "A large fleet without multicast needs relays: add the extended key usage serverAuth"
    )
    log_event(LOG, logging.WARNING, "listener.relay.unavailable", {"why": why})
    return False


def _sane(message: StreamBody) -> bool:
    """True if the numbers and values of a decoded message are valid."""
    match message:
        case StreamRun():
            return (
                message.first >= 1
                and len(message.values) > 0
                and len(message.chain_before) == len(message.tip_chain) == CHAIN_BYTES
                and message.tip_slot >= message.first + len(message.values) - 1
                and values_good(message.values)
            )
        case StreamPart():
            return (
                1 <= message.slot <= message.tip_slot
                and len(message.chain_before) == len(message.tip_chain) == CHAIN_BYTES
                and well_formed(message)
            )
        case StreamTip():
            return message.tip_slot >= 0 and len(message.tip_chain) == CHAIN_BYTES
        case RepairRequest():
            return 1 <= message.first <= message.last
        case ListenerReport():
            return sane(message)


def _belongs_to(origin: int, message: StreamBody) -> bool:
    """True if ``message`` may arrive from ``origin``: STREAM (the stream's port), REPAIR (the
    repair port) or CARRIED (a unicast connection)."""
    match message:
        case RepairRequest():
            return True
        case ListenerReport():
            return origin == REPAIR
        case StreamTip() if message.digest.is_detail:
            return origin != STREAM
        case _:
            return origin != REPAIR


class _Newest(NamedTuple):
    """The latest boot and second of uptime in the heartbeats of one disk, and the signatures of
    that second's heartbeats."""

    boot: int
    second: int
    words: set[bytes]


_NEVER: Final = _Newest(-1, -1, set())


class Source:
    """A listener's stream, which turns datagrams from multicast or unicast into verified messages.

    Use a source from one task of an asyncio loop: ``await wait(...)``, then ``take()``. Run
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
        """``keep`` is a filter with which tests drop datagrams. With ``helps``, this listener
        serves other listeners. Raises :class:`SourceError` if the group cannot be joined and
        ``[stream] mode`` is "multicast". In mode "auto", joining is retried periodically."""
        self.counters = counters
        self.trust = Trust(cluster, credentials, counters)
        self.freshness: Final = ListenerFreshness(cluster.timing, clock_ms())
        """The listener's age, by which the way of the stream is chosen. The listener updates it."""
        self.addresses: dict[int, tuple[str, int]] = {}
        """The catch-up addresses that listeners have reported, by instance."""
        self.relay: Relay | None = None
        self.is_monitor = False
        """True if the listener always needs reports and details. The listener sets this."""
        self.is_settled = False
        """True if the listener can do without reports and details now. The listener sets this."""
        self.is_quiet = False
        """True if reports and details are left out now."""
        self._has_details = False
        """True if the leader sends details, so that other listeners may be quiet."""
        self._leader_s = 0.0
        """When the leader's last tip came by multicast."""
        self._cluster_id = cluster.cluster_id_bytes
        self._keep = keep
        self._reassembler = Reassembler()
        self._joiner = PartJoiner(self._count)
        self._inbox: deque[tuple[int, bytes]] = deque()
        """Undecoded datagrams, each with its origin."""
        # The random incarnation identifies our own datagrams, which the group loops back to us.
        self.instance = VOTER_ID_MAX + 1 + secrets.randbelow((1 << 63) - VOTER_ID_MAX - 1)
        self._echo = ReportEcho(self.instance)
        self._identity = Identity(self._cluster_id, incarnation=self.instance)
        ring = credentials.keys.stream
        if ring is None and not credentials.grant.has_stream:
            raise ConfigError(why_no_listener(credentials))
        # Until the voters give the key, this one decrypts nothing, and nothing is sent.
        ring = ring or KeyRing((Key(EPOCH_MAX, secrets.token_bytes(KEY_BYTES)),))
        self._epoch, self._has_one_key = ring.first.epoch, len(ring.keys) == 1
        self.keys: Final = KeyFetcher(credentials, self.trust, self._use_keys)
        salt = secrets.token_bytes(STREAM_SALT_BYTES)
        marks = self.trust.marks
        self._sealer = Sealer(Channel.STREAM, self._identity, ring.first, salt, marks)
        self._opener = StreamOpener(self._cluster_id, ring, marks)
        self._believed: deque[Heard] = deque()
        self._newest: dict[tuple[int, int], _Newest] = {}
        """The newest heartbeats of each disk. The key is (voter, incarnation), because a new disk
        counts boots from 1 again.
        """
        self._credentials = credentials
        self._reports = TokenBucket(REPORTS_HEARD_PER_S, REPORTS_HEARD_PER_S)
        self._waker = Waker()
        self._loop = asyncio.get_running_loop()
        self._refresh_s = 0.0
        self._expiry = Expiry(_CERTIFICATE_LOG, {"name": name}, part="listener")
        self._has_unicast = cluster.stream.mode != "multicast"
        prefetch(voter.host for voter in cluster.voters)
        self._group = MulticastGroup(cluster, counters, self._drain)
        self._fanout = Fanout(
            self._identity,
            self._count,
            followers_max=FOLLOWERS_MAX,
            path=lambda: self._following.path,
            up=self._send_up,
            others=self._other_relays,
            changed=self._followers_changed,
        )
        self._following = UnicastSubscriber(
            cluster,
            credentials,
            name,
            self.instance,
            lambda: self.trust.voters,
            self._take_carried,
            self._fanout.moved,
            lambda: self._group.joined,
            self.freshness,
            self.trust.gate,
        )
        self._repairs = RepairSender(
            self.trust, self._sealer, lambda data: self._group.send(data, STREAM, "repairs_told")
        )
        if helps and _can_relay(credentials):
            moved = self._following.relay_at
            self.relay = Relay(cluster, self.trust, counters, self._fanout, moved)
        self._group.resume()

    @property
    def helps(self) -> str:
        """The ``address:port`` at which this listener serves catch-up; "" if the listener serves
        none that all listeners can accept.
        """
        if self.relay is None or self._credentials.holder.is_outside:
            return ""
        return self.relay.address

    @property
    def way(self) -> str:
        """How the stream reaches this listener now, and why, as text for users."""
        if why := self.keys.trouble:
            return f"catch-up only: {why}"
        return self._following.way

    def upstream(self) -> int:
        """The voter or listener that this listener follows by unicast; 0 if there is none. The
        address of an upstream listener is recorded, so that this upstream can be asked for
        catch-up."""
        feed, place = self._following.feed, self._following.place
        if feed is None or place.voter:
            return 0 if feed is None else place.voter
        if not feed.path or feed.path[0] <= VOTER_ID_MAX:
            return 0  # a listener must not pass for a voter
        self._keep_address(feed.path[0], (place.host, place.port))
        return feed.path[0]

    # -- receiving --

    def close(self) -> None:
        """Leave the multicast group and the upstream node, and close the sockets. Idempotent."""
        self._following.leave()
        self._repairs.close()
        if self.relay is not None:
            self.relay.close()
        self._group.close()

    def _followers_changed(self) -> None:
        self._group.resume()
        self._choose_quiet()

    def _choose_quiet(self) -> None:
        """Stop receiving the other listeners' reports and the voters' extra heartbeats, or receive
        them again if this listener, or one that it forwards the stream to, needs them."""
        feed = self._following.feed
        self.is_quiet = (
            self._has_details
            and self.is_settled
            and not self.is_monitor
            and not (feed is None and self._echo.awaits_first)
            and self._fanout.is_quiet
        )
        self._group.set_quiet(self.is_quiet)
        if feed is not None:
            feed.set_quiet(self.is_quiet)

    def _drain(self, port: Port) -> None:
        if port.origin == REPAIR and self._has_details and self._group.stream is not None:
            # Read the stream's port first: a tip that a later detail overtakes counts as a replay.
            self._drain(self._group.stream)
        # followers get everything, even if this listener lags
        followed = self._fanout.followers > 0
        most = TURN_DATAGRAMS_MAX
        if not followed:
            most = min(most, INBOX_DATAGRAMS_MAX - len(self._inbox))
        came = port.read(self._loop.time(), most)
        is_stream = port.origin == STREAM
        if self._keep is not None:
            came = [
                each
                for each in came
                if not (is_stream or is_from_voter(each)) or self._is_kept(each)
            ]
        if followed and self._following.feed is None:
            passed = came if is_stream else [Detail(data) for data in came if is_from_voter(data)]
            self._fanout.carry(self._sealed(passed), own=False)
        self._hold(port.origin, came)
        if len(self._inbox) >= INBOX_DATAGRAMS_MAX and not followed:
            self._group.pause()

    def _take_carried(self, datagrams: Sequence[bytes]) -> bool:
        """Queue datagrams that came by unicast, and forward them to this listener's followers.
        Returns True if all earlier datagrams had been taken."""
        taken = not self._inbox
        self.counters["carried"] += len(datagrams)
        if self._fanout.followers:
            self._fanout.carry(self._sealed(datagrams), own=False)
        self._hold(CARRIED, [data for data in datagrams if self._is_kept(data)])
        return taken

    def _is_kept(self, data: bytes) -> bool:
        """False if the test hook that simulates loss drops the datagram ``data``."""
        if self._keep is None or self._keep(data):
            return True
        self.counters["dropped_by_test"] += 1
        return False

    def _hold(self, origin: int, datagrams: Sequence[bytes]) -> None:
        """Queue datagrams, with their ``origin`` (which port, or unicast), until they are taken.
        Those beyond CARRIED_MAX are dropped, and fetched later by catch-up."""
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
        """True if ``body`` is a report that exceeds the rate limit."""
        is_report = message_tag(body[:4]) == LISTENER_REPORT_TAG
        return is_report and not self._reports.take(1, self._loop.time())

    def _refresh(self) -> None:
        """Load rotated keys and a renewed certificate."""
        self._refresh_s = self._loop.time() + REFRESH_S
        has_changed = self._credentials.reload(LOG, "listener")
        self._expiry.look(self._credentials)
        if has_changed:
            self._use_keys()

    def _use_keys(self) -> None:
        ring = self._credentials.keys.stream
        if ring is not None:
            self._opener.use(ring)
            self._sealer.use(ring.first)
            self._epoch, self._has_one_key = ring.first.epoch, len(ring.keys) == 1
            self.keys.has_stream_key.set()
        self.trust.use(self.trust.voters)  # the keys may name other voters

    async def follow(self, revoked: Revoked) -> None:
        """Receive the stream by unicast whenever multicast does not work, until cancelled."""
        if self._has_unicast:
            await self.keys.has_stream_key.wait()
            await self._following.run(revoked)

    def wake(self) -> None:
        """End the current or the next :meth:`wait`."""
        self._waker.wake()

    async def wait(self, until_s: float | None) -> None:
        """Wait until something is received, :meth:`wake` is called, or the loop's clock reaches
        ``until_s``. If something is left to take, only yield for one turn of the loop."""
        if self._loop.time() >= self._refresh_s:
            self._refresh()
        if not self._group.reading and len(self._inbox) < INBOX_DATAGRAMS_MAX // 2:
            self._group.resume()
        self._choose_quiet()
        run_due_timers()
        await self._waker.wait(until_s, is_ready=bool(self._inbox or self._believed))

    def take(self) -> Heard | None:
        """The next decoded and checked message; None if there is none now. Committed slots are
        proven by a voter's signature. Raises ``ContradictionError`` if voters have signed
        conflicting logs."""
        if not self._believed and self._inbox:
            self._take_inbox()
            self._note_streamed()
        return self._believed.popleft() if self._believed else None

    def _note_streamed(self) -> None:
        """Allow repairs of the slots that have just come by the stream, if there is only one key
        under which they can have come."""
        if self._has_one_key:
            for _, message in self._believed:
                if type(message) is StreamRun:
                    self._repairs.streamed_up_to(message.first + len(message.values) - 1)

    def done(self, slot: int) -> None:
        """Record that everything up to ``slot`` was delivered."""
        self.trust.proof.done(slot)
        self._joiner.done(slot)

    def begin(self, slot: int, chain: bytes) -> None:
        """Record that the listener already has everything up to ``slot``, where the log's running
        hash is ``chain``."""
        self.trust.proof.begin(slot, chain)

    def delivered(self, run: FixedRun) -> None:
        """Record that the consecutive slots of ``run`` were delivered."""
        self.trust.delivered(run)

    def _take_inbox(self) -> None:
        """Decode all queued datagrams, and check the voters' signatures. The messages that pass
        become available to :meth:`take`."""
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
                if error.reason in ("epoch", "tag") and is_from_voter(data):
                    self.keys.undecrypted()
                continue
            if heard is None:
                continue
            sender, message = heard
            if isinstance(message, StreamRun):
                runs.append((sender, message))
            elif isinstance(message, StreamPart):
                runs += self._joined(sender, message)
            elif isinstance(message, StreamTip):
                tips.append((sender, message))
                anchors.append((message.tip_slot, message.tip_chain))
            elif not isinstance(message, RepairRequest) or self._joiner.is_served_by(message):
                believed.append((sender, message))
        proof = self.trust.proof
        drawn: bool | None = None  # a single run gets one random draw, like any other
        if len(runs) == 1 and not anchors:
            drawn = self.trust.may_verify()
            alone = proof.alone(*runs[0]) if drawn else None
            if alone is not None:
                believed.extend(alone)
                return
        if runs or anchors:
            proven += proof.proven(runs, anchors)
        # The newest tip proves the earlier runs, back to the nearest lost run. The newest tip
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

    def _joined(self, sender: int, part: StreamPart) -> list[tuple[int, StreamRun]]:
        """Add ``part``, one datagram's share of a large value. Returns the runs of slots that are
        now complete, whose signatures are not verified yet."""
        runs = self._joiner.add(sender, part)
        if runs and not values_good(runs[0][1].values):
            self._count("dropped_body")
            return []
        return runs

    def _count(self, name: str) -> None:
        self.counters[name] += 1

    def _decode(self, data: bytes, origin: int) -> tuple[int, StreamBody] | None:
        whole = self._opener.open(data)
        is_repair = origin == REPAIR
        if whole.sender == 0 and whole.incarnation == self.instance:
            return None
        if is_repair and self._report_too_many(whole.body):
            raise FrameError("report_flood")
        body = self._reassembler.add(whole)
        if body is None:
            return None
        message = decode_stream(body)
        if not (_belongs_to(origin, message) and _sane(message)):
            raise FrameError("body")
        from_listener = isinstance(message, RepairRequest | ListenerReport)
        again = isinstance(message, StreamRun | StreamPart) and message.repair
        if whole.sender == 0 and not (from_listener or again):
            raise FrameError("sender")  # listeners may only retransmit
        if whole.sender and whole.sender not in self.trust.voters.ids:
            # A voter not known here yet is treated like a listener: other voters must prove its
            # runs.
            if not isinstance(message, StreamRun | StreamPart):
                raise FrameError("sender")
            return 0, replace(message, repair=True)
        match message:
            case StreamTip():
                if not self._is_new_heartbeat(whole.sender, message, body, origin):
                    return None
                if whole.epoch == self._epoch:
                    self._repairs.streamed_up_to(message.tip_slot)
            case ListenerReport():
                message = incoming(message)
                self._note_address(message)
            case RepairRequest(responder=responder) if responder == self.instance:
                if self.relay is not None:
                    self._repairs.request(message)
            case _:
                pass
        return whole.sender, message

    def _note_address(self, report: ListenerReport) -> None:
        """Record the catch-up address in ``report``, or forget the listener's old address."""
        self.addresses.pop(report.instance, None)
        address = helper_address(report.helps)
        if address is not None and not report.leaving:
            self._keep_address(report.instance, address)

    def _keep_address(self, instance: int, address: tuple[str, int]) -> None:
        self.addresses[instance] = address
        if len(self.addresses) > ADDRESSES_MAX:
            del self.addresses[next(iter(self.addresses))]

    def _is_new_heartbeat(self, sender: int, message: StreamTip, body: bytes, origin: int) -> bool:
        """True if a heartbeat is new. The same heartbeat may arrive by both multicast and unicast.
        Also records that the path by which the heartbeat came works. ``body`` is the encoded
        ``message``. Raises :class:`FrameError` for a replay, or if the signature is not verified.
        """
        digest = message.digest
        newest = self._newest.get((sender, digest.incarnation), _NEVER)
        again = digest.boot == newest.boot and message.words in newest.words
        twice = again and self._following.feed is not None
        if digest.is_detail and digest.boot == newest.boot and digest.uptime_s < newest.second:
            return False  # details come to another port, so a later tip may overtake them
        if not twice:
            self._verify_heartbeat(sender, message, body)
        if message.leading and not twice:
            self._hear_leader(message)
            if digest.boot >= newest.boot:  # a replay must not bring an old key back
                self.keys.heard(sender, digest.stream_epochs, digest.listeners.known)
        if origin != CARRIED:
            self._note_multicast(message)
        elif not twice or self._following.has_multicast:  # multicast is usually the faster way
            self._following.fed()
        return not twice

    def _hear_leader(self, tip: StreamTip) -> None:
        """Record what the leader's heartbeat ``tip`` says of the stream and of the listeners."""
        digest = tip.digest
        self._has_details = digest.pause_ms > 0
        self._following.expect_pause(digest.pause_ms / 1000)
        self._following.crowd = digest.listeners.known
        if self._echo.is_missing(tip, self._loop.time()) and self._following.feed is None:
            self._following.unheard()
        if (helper := self.helper_in(tip)) is not None:
            self._note_address(helper)

    def helper_in(self, tip: StreamTip) -> ListenerReport | None:
        """The report, repeated in the leader's heartbeat ``tip``, of another listener that can
        serve catch-up. None if there is none, or if this listener receives the others' reports
        directly."""
        if not (self.is_quiet and tip.leading):
            return None
        return helper_in(tip.digest.listeners, self.instance, turn=tip.digest.uptime_s)

    def _note_multicast(self, tip: StreamTip) -> None:
        """Record that multicast works, because the heartbeat ``tip`` came that way. A firewall may
        close just one of the two ports. So an extra heartbeat on the repair port proves nothing
        alone, and a listener that wants every heartbeat needs both ports."""
        digest, lacks_details = tip.digest, False
        if tip.leading:
            before_s, self._leader_s = self._leader_s, self._loop.time()
            is_slow = digest.pause_ms / 1000 > DETAILS_S
            lacks_details = self.is_monitor and is_slow and self._leader_s - before_s > DETAILS_S
        if not (digest.is_detail or lacks_details):
            self._following.heard(leader=self.freshness.multicast_counts(tip, clock_ms()))

    def _verify_heartbeat(self, sender: int, message: StreamTip, body: bytes) -> None:
        """Verify the signature over a whole heartbeat, encoded in ``body``. Raises
        :class:`FrameError` if the signature is wrong, if too many forgeries have come to check it,
        and for a replay: a duplicate, or a heartbeat from an earlier second. Replays must neither
        hide a silent stream nor cost a signature check each. A heartbeat from an earlier boot is
        passed on, because a disk may have been rolled back, but counts against the limit for
        forgeries."""
        boot, second = message.digest.boot, message.digest.uptime_s
        disk = (sender, message.digest.incarnation)
        newest = self._newest.get(disk, _NEVER)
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
            self._newest[disk] = _Newest(boot, second, {message.words})
        else:
            newest.words.add(message.words)

    # -- sending --

    def request(self, wanted: RepairRequest) -> None:
        """Multicast a repair request. Best effort: send errors are counted. Does nothing in unicast
        mode, where only a slow node loses datagrams; catch-up fetches those."""
        if self._following.feed is None:
            self._send(self._joiner.narrowed(wanted), "repairs_sent")

    def report(self, report: ListenerReport) -> None:
        """Send a report to voters and other listeners. Best effort: send errors are counted."""
        if self._following.feed is None and self.keys.has_stream_key.is_set():
            self._echo.sent(self._loop.time())
        self._send(outgoing(report), "reports_sent")

    def _send(self, message: RepairRequest | ListenerReport, counter: str) -> None:
        if not self.keys.has_stream_key.is_set():
            return
        (data,) = self._sealer.datagrams(encode_body(message))
        feed = self._following.feed
        if feed is not None:
            feed.send((data,))
            self.counters[counter] += 1
            return
        self._group.send(data, REPAIR, counter)
        if isinstance(message, RepairRequest) and self._has_details:
            self._group.send(data, STREAM, "repairs_sent_to_quiet")

    def _send_up(self, datagrams: Sequence[bytes], _own: bool) -> None:
        """Forward followers' datagrams to the voters, and receive them here too."""
        datagrams = self._sealed(datagrams)
        feed = self._following.feed
        if feed is not None:
            feed.send(datagrams)
            self._hold(REPAIR, datagrams)
            return
        for data in datagrams:  # the group loops each datagram back to us
            self._group.send(data, REPAIR, "reports_passed_on")

    # -- helping others --

    def _other_relays(self) -> list[str]:
        """Addresses of some listeners that may accept a follower."""
        known = list(self.addresses.values())
        return [with_port(*place) for place in random.sample(known, min(NAMED_MAX, len(known)))]
