"""Publishes a voter's stream to listeners.

The stream carries committed slots, tips and repairs. A *tip* is the stream's heartbeat, with the
newest committed slot and the log's hash at that slot. A *repair* resends slots that a listener has
missed.

Consecutive committed slots are packed into datagrams, each of which includes the log's hash from
just before its first slot. A value that is too large for one datagram is sent in parts
(``stream.parts``). If it is too large even for that, or if the stream is far behind, the value is
left out. Listeners then learn from the next tip that its slot exists.

Recently committed slots stay in a ``RepairCache``, so repairs need no disk access. To take a repair
request, the voter's loop only has to read one datagram and note which slots it asks for. Repairs
are limited to a number of bytes per second, and newly committed slots do not count against that
limit.

:class:`Publisher` builds the datagrams, and uses no sockets and no clock: ``send`` takes an encoded
datagram body, and callers pass in the time. :class:`StreamScheduler` connects the publisher to the
voter's sockets and event loop.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from msgspec.msgpack import encode
from msgspec.structs import replace

from trex_paxos.core.chain import FixedRun
from trex_paxos.core.levels import QUIET_LEVEL
from trex_paxos.core.monitoring.vitals import EtcdState
from trex_paxos.core.paxos.state import Config, Follower, Leader, State, voters_now
from trex_paxos.core.stream.listener_faults import Fault, faults_of
from trex_paxos.core.stream.parts import held_parts
from trex_paxos.core.stream.repair_cache import REPAIR_RANGES_MAX, PartPiece, Piece, RepairCache
from trex_paxos.core.stream.roster import (
    DIGEST_BYTES,
    NODE_REPORTS_PER_S,
    REPORTS_PER_S_MAX,
    Roster,
)
from trex_paxos.core.stream.tip_schedule import Standing, TipSchedule
from trex_paxos.core.stream.token_bucket import TokenBucket
from trex_paxos.core.wire.address_marks import marked
from trex_paxos.core.wire.crypto import SIGNATURE_BYTES, Signer
from trex_paxos.core.wire.frames import DATAGRAM_BODY_BYTES_MAX, HEADER_BYTES, encode_body
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    WINDOW_SLOTS_MAX,
    WORDS_BYTES,
    Ballot,
    ListenerDigest,
    RepairRequest,
    SignedTip,
    StreamTip,
    VoterDigest,
)
from trex_paxos.runtime.net.fanout import Detail
from trex_paxos.voters.net.peers import Transport
from trex_paxos.voters.server.leadership import Leadership
from trex_paxos.voters.server.listener_waits import ListenerWaits
from trex_paxos.voters.server.status import StatusReporter, wall_ms

RECENT_BYTES_MAX: Final = 32 << 20
"""Maximum bytes of committed values kept for repair."""
RECENT_SLOTS_MAX: Final = 4096
"""Maximum number of committed slots kept for repair. A listener that lacks half as many uses
catch-up.
"""
BACKLOG_SLOTS_MAX: Final = WINDOW_SLOTS_MAX
"""A burst continues while more slots than this wait to be sent. The slots wait in the repair cache,
and would be evicted if slots were committed faster than bursts send them.
"""
BACKLOG_BYTES_MAX: Final = 4 << 20
"""A value that needs parts is left out if more bytes than this, or BACKLOG_SLOTS_MAX slots, wait
behind the value. Catch-up carries such amounts faster, and outside the voting loop.
"""
EARLY_SLOTS_MAX: Final = WINDOW_SLOTS_MAX
"""A repair request may wait for slots that are at most this far ahead of this voter."""
EARLY_S_MAX: Final = 0.1
"""A repair request waits at most this many seconds. By then the listener has asked another node."""
SIGNATURES_MAX: Final = 8
"""Maximum number of cached signatures of one tip (a committed slot and the log's hash there). The
ballot can change while no slot is committed.
"""
REPAIRS_PER_TURN: Final = 16
"""Maximum number of datagrams from listeners that are read in one turn."""
REPORTS_PER_TURN: Final = 8
"""Maximum number of reports among the datagrams read in one turn. Repair requests have priority."""
REPORTS_HEARD_PER_S: Final = 4 * REPORTS_PER_S_MAX + NODE_REPORTS_PER_S
"""Maximum number of listeners' reports processed in one second. Further reports are dropped."""
NAMED_MAX: Final = 16
"""Maximum number of listeners that a status names for one kind of trouble."""
ELECTION_TRANSITIONS: Final = 3
"""The number of role changes of a voter that wins an election: polling, standing and leading."""
LISTENER_ROW_BYTES: Final = 160
"""The space in a tip (the stream's heartbeat) for a usual listener's report. Older role changes are
dropped to keep this space.
"""
_TIP_BYTES_MAX: Final = DATAGRAM_BODY_BYTES_MAX + len(encode(ListenerDigest()))
"""The space for a tip and a digest of the listeners, which replaces the tip's empty one."""
QUIET_TICKS: Final = 2
"""After this many ticks without new slots the leader sends an extra tip (the stream's heartbeat),
so that a listener soon notices if the last datagram was lost."""
PUMP_AGAIN_S: Final = 0.001
"""Delay before sending continues after a full burst, or after repairs reached their rate limit."""


def _shortened(digest: VoterDigest, free_bytes: int, row_bytes: int) -> VoterDigest | None:
    """The voter's short status ``digest`` without the least important part, if the stream's
    heartbeat has too few ``free_bytes``. None if nothing needs to be dropped, or nothing can be."""
    if free_bytes < row_bytes and len(digest.transitions) > ELECTION_TRANSITIONS:
        return replace(digest, transitions=digest.transitions[1:])
    if free_bytes >= 0:
        return None
    if digest.service:
        return replace(digest, service=None)
    if digest.transitions:
        return replace(digest, transitions=digest.transitions[1:])
    if digest.ending_certificates:
        return replace(digest, ending_certificates=())
    if digest.member_troubles:
        return replace(digest, member_troubles=digest.member_troubles[:-1] or None)
    if digest.overload:
        return replace(digest, overload=None)
    if digest.used:
        return replace(digest, used=())
    return replace(digest, agreed=None) if digest.agreed else None


class Publisher:
    """Builds, signs and sends the stream datagrams of one voter. ``repair_bytes_per_s`` limits
    repairs. ``burst_datagrams`` limits the datagrams of new slots in one call of :meth:`pump`."""

    def __init__(
        self,
        send: Callable[[bytes], None],
        count: Callable[[str], None],
        repair_bytes_per_s: int,
        burst_datagrams: int,
        signer: Signer,
        voter: int,
    ) -> None:
        self._signer = signer
        self._marked = marked(signer.mark) if signer.mark else None
        self._voter = voter
        self._signed = (-1, b"")
        self._signatures: dict[Ballot, bytes] = {}
        """Signatures of the last signed tip, by ballot. Heartbeats also need the leader's
        ballot."""
        self._send = send
        self._count = count
        self._burst_datagrams = burst_datagrams
        self._cache = RepairCache(
            count, repair_bytes_per_s, slots_max=RECENT_SLOTS_MAX, bytes_max=RECENT_BYTES_MAX
        )
        self._queue: deque[tuple[int, int]] = deque()
        """Slot ranges that wait to be sent. Adjacent ranges are merged."""
        self._part: PartPiece | None = None
        """The next part of the value that is being sent. This part is sent before the queue."""
        self._left_out = 0
        """The newest slot that was left out of the stream."""
        self._early: dict[RepairRequest, float] = {}
        """Requests for slots that are not committed here yet, each with a deadline."""
        self._ballot = NO_BALLOT
        self.announce = False
        """True if the tip should be multicast now: a value was left out of the stream, or was sent
        in many parts.
        """

    # --- committed slots --------------------------------------------------------------------

    def reset(self, fixed: int, chain: bytes) -> None:
        """Start after slot ``fixed``: at boot, or after a snapshot was installed. ``chain`` is the
        log's running hash at that slot. All cached and queued slots are dropped.
        """
        self._cache.reset(fixed, chain)
        self._queue.clear()
        self._part = None
        self._early.clear()

    def fixed(self, run: FixedRun, ballot: Ballot, leading: bool) -> None:
        """Cache a newly ``fixed`` (committed) run of slots. A leader also queues the run for the
        stream."""
        self._cache.add(run)
        self._ballot = ballot
        if self._early:
            early, self._early = self._early, {}
            for request, until_s in () if leading else early.items():
                self._request(request, until_s)
        if leading:
            # pump() splits and signs all runs of one turn together, after the replies are sent.
            first = run.first
            if self._queue and self._queue[-1][1] + 1 == first:
                first, _ = self._queue.pop()
            self._queue.append((first, run.last))

    def _datagram(self, piece: Piece | PartPiece, tip_slot: int, *, repair: bool) -> bytes:
        """Encode the datagram for ``piece`` (some slots, or a part of a large value), with the
        log's signed hash at ``tip_slot``. ``repair`` marks the datagram as an answer to a repair
        request.
        """
        ballot = self._marked or self._ballot
        signature = self._tip_signature(ballot, tip_slot)
        tip = SignedTip(tip_slot, self._signed[1], ballot, self._voter, signature)
        return encode_body(piece.message(tip, repair=repair))

    def _tip_signature(self, ballot: Ballot, slot: int) -> bytes:
        """This voter's signature of the committed ``slot`` and the log's hash there. The signature
        is computed once for all datagrams of a burst.
        """
        tip = (slot, self._cache.chain_at(slot))
        if tip != self._signed or len(self._signatures) > SIGNATURES_MAX:
            self._signed = tip
            self._signatures.clear()
        signature = self._signatures.get(ballot)
        if signature is None:
            signature = self._signatures[ballot] = self._signer.tip(ballot, *tip)
        return signature

    # --- sending ----------------------------------------------------------------------------

    @property
    def tip_slot(self) -> int:
        """The slot that the stream's heartbeat would now announce as the newest committed slot."""
        if self._part is not None and self._part.slot >= self._cache.first:
            return self._part.slot - 1  # else listeners would request parts that are yet to come
        return self._cache.last

    def tip(
        self,
        ballot: Ballot,
        leading: bool,
        digest: VoterDigest,
        listeners: Callable[[int], ListenerDigest] | None = None,
        row_bytes: int = LISTENER_ROW_BYTES,
    ) -> None:
        """Multicast the tip, the stream's heartbeat, in one datagram. ``listeners(bytes_max)``
        fills the space that ``digest`` leaves. ``digest``, the voter's short status, is shortened
        if necessary, and its older role changes give way to a report of ``row_bytes``.
        """
        self.announce = False
        mark = self._signer.mark
        last = self.tip_slot
        digest = replace(digest, left_out=self._left_out)
        if mark:
            signature = self._tip_signature(marked(mark), last)
            digest = replace(digest, mark=mark, tip_signature=signature)
        tip = StreamTip(
            ballot,
            leading,
            last,
            self._cache.chain_at(last),
            digest,
            self._voter,
            self._tip_signature(ballot, last),
            bytes(SIGNATURE_BYTES),
        )
        body = encode_body(tip)
        size_max = _TIP_BYTES_MAX - DIGEST_BYTES
        while (shorter := _shortened(digest, size_max - len(body), row_bytes)) is not None:
            digest = shorter
            body = encode_body(replace(tip, digest=digest))
        if listeners is not None:
            left = _TIP_BYTES_MAX - len(body)
            digest = replace(digest, listeners=listeners(left))
            body = encode_body(replace(tip, digest=digest))
        signed = body[:-WORDS_BYTES]
        body_signature = self._signer.words(signed)
        body = b"".join((signed, body[-WORDS_BYTES:-SIGNATURE_BYTES], body_signature))
        self._send(Detail(body) if digest.is_detail else body)

    def request(self, request: RepairRequest, now_s: float) -> None:
        """Queue a repair request addressed to this voter for :meth:`pump`. Listeners can learn of a
        commit before followers do, so a request may have to wait for the requested slots.
        """
        self._request(request, now_s + EARLY_S_MAX)

    def _request(self, request: RepairRequest, until_s: float) -> None:
        tip = self._cache.last
        early = replace(request, listener="", first=max(request.first, tip + 1))
        may_wait = early.first <= request.last <= tip + EARLY_SLOTS_MAX
        if request.first <= tip or not may_wait:
            self._cache.request(request.first, request.last, held_parts(request))
        if not may_wait:
            return
        if early in self._early:
            self._count("repair.repeated")
        elif len(self._early) >= REPAIR_RANGES_MAX:
            self._count("repair.queue_full")
        else:
            self._early[early] = until_s

    def expire(self, now_s: float) -> None:
        """Drop the repair requests that have waited too long for their slots."""
        for early in [early for early, until_s in self._early.items() if now_s >= until_s]:
            del self._early[early]
            self._count("repair.not_held")

    @property
    def awaits_slots(self) -> bool:
        """True if a repair request waits for slots that :meth:`fixed` has not received yet."""
        return bool(self._early)

    @property
    def waiting(self) -> bool:
        """True if :meth:`pump` has something to send."""
        return bool(self._queue) or self._part is not None or self._cache.waiting

    def pump(self, now_s: float) -> bool:
        """Send a burst of new slots, then repairs up to their rate limit. Returns True if there is
        more to send later."""
        for _ in range(self._burst_datagrams):
            if not self._queue and self._part is None:
                break
            self._send_next()
        while self._queue and self._cache.last - self._queue[0][0] >= BACKLOG_SLOTS_MAX:
            self._send_next()
        self._cache.repair(now_s, self._repair)
        return self.waiting

    def _send_next(self) -> None:
        """Send the next datagram of new slots."""
        if self._part is not None:
            self._send_part(self._part)
            return
        cache = self._cache
        first, last = self._queue.popleft()
        if first < cache.first:  # already evicted from the cache
            self._leave_out(min(last, cache.first - 1), "stream.skipped")
        piece = cache.cut(max(first, cache.first), last)
        if piece is None:
            return
        if piece.after <= last:
            self._queue.appendleft((piece.after, last))
        slot = piece.first
        if piece.values:
            self._send(self._datagram(piece, cache.last, repair=False))
        elif cache.last - slot >= BACKLOG_SLOTS_MAX or cache.bytes_after(slot) > BACKLOG_BYTES_MAX:
            self._leave_out(slot, "stream.skipped")
        elif (part := cache.part(slot, 0)) is not None:
            self._send_part(part)
        else:
            self._leave_out(slot, "stream.too_large")

    def _send_part(self, part: PartPiece) -> None:
        """Send one datagram of a large value, with the log's signed hash at the value's own slot.
        So listeners can verify the value without the slots that still wait behind that value.
        """
        self._part = None
        if part.slot < self._cache.first:
            self._leave_out(part.slot, "stream.skipped")
            return
        self._send(self._datagram(part, part.slot, repair=False))
        self._part = self._cache.part(part.slot, part.index + 1)
        # Values of about 1 kB are common, and a tip for each would slow their commits.
        if self._part is None and not self._queue and part.split.count > 2:
            self.announce = True

    def _leave_out(self, slot: int, counter: str) -> None:
        """Ask listeners at once to fetch ``slot`` by catch-up, and increment the counter named
        ``counter``.
        """
        self._count(counter)
        self._left_out = slot
        self.announce = True

    def _repair(self, piece: Piece | PartPiece) -> int:
        if isinstance(piece, Piece) and not piece.values:
            return 0
        body = self._datagram(piece, self._cache.last, repair=True)
        self._send(body)
        return HEADER_BYTES + len(body)


class StreamScheduler:
    """Runs a :class:`Publisher` from the voter's loop: reads the listeners' repair requests and
    reports, and decides when to send. ``wake`` schedules another turn of the loop.
    """

    def __init__(
        self,
        config: Config,
        publisher: Publisher,
        transport: Transport,
        roster: Roster,
        listener_waits: ListenerWaits,
        report: StatusReporter,
        wake: Callable[[], None],
    ) -> None:
        self.streamed_tick: int | None = None
        """The tick at which the leader last queued slots for the stream. The voter sets this
        attribute, and sending a tip clears it.
        """
        self._config = config
        self._publisher = publisher
        self._transport = transport
        self._roster = roster
        self._listener_waits = listener_waits
        self._report = report
        self._wake = wake
        self._loop = asyncio.get_running_loop()
        self._pump_timer: asyncio.TimerHandle | None = None
        self._tips = TipSchedule()
        self._reports = TokenBucket(REPORTS_HEARD_PER_S, REPORTS_HEARD_PER_S)
        self._may_have_fault = False
        self._judged_level = 0
        """The feature level at which the listeners' faults were last collected."""
        self._silent_agents = 0
        self._may_differ = False
        """True if a listener in the roster may differ from the voters."""
        self._may_have_down_port = False
        """True if a listener in the roster may have a port whose process is down."""

    def publish(
        self, state: State, leadership: Leadership | None, now_s: float, level: int
    ) -> None:
        """Do the stream's part of one turn: read from listeners, send slots and repairs, and send a
        tip (the stream's heartbeat) if one is due. ``level`` is the cluster's feature level."""
        publisher = self._publisher
        if self._transport.repairs_ready:
            self._read_listeners(state, now_s)
        if publisher.waiting and publisher.pump(now_s) and self._pump_timer is None:
            self._pump_timer = self._loop.call_later(PUMP_AGAIN_S, self._pump_again)
        streamed_tick = self.streamed_tick
        has_burst_ended = streamed_tick is not None and state.tick - streamed_tick >= QUIET_TICKS
        if publisher.announce or has_burst_ended:
            self._tips.hurry()
        if now_s * 1000 >= self._tips.due_ms:
            self._send_tip(state, leadership, now_s, level)

    @property
    def tip_due_s(self) -> float:
        """When the next tip is due."""
        return self._tips.due_ms / 1000

    def _send_tip(
        self, state: State, leadership: Leadership | None, now_s: float, level: int
    ) -> None:
        self.streamed_tick = None
        now_ms = int(now_s * 1000)
        leading = isinstance(state.role, Leader)
        leader = state.leader if isinstance(state.role, Leader | Follower) else NO_BALLOT
        standing = Standing(leading, leader, self._publisher.tip_slot)
        is_detail = not self._tips.take(now_ms, standing, is_quiet=level >= QUIET_LEVEL)
        commit_us = leadership.commit_figures_us if leadership is not None else (0, 0)
        digest = self._report.digest(state, now_s, commit_us)
        self._publisher.tip(
            state.leader,
            leading,
            replace(digest, pause_ms=self._tips.pause_ms, is_detail=is_detail),
            lambda bytes_max: self._listeners(now_ms, bytes_max, is_detail=is_detail),
            max(LISTENER_ROW_BYTES, self._roster.problem_row_bytes),
        )

    def _listeners(self, now_ms: int, bytes_max: int, *, is_detail: bool) -> ListenerDigest:
        digest = self._roster.digest(now_ms, bytes_max, is_detail=is_detail)
        return replace(digest, with_problem=digest.with_problem + self._silent_agents)

    def note_differing(self, now_s: float) -> None:
        """Put into the status the names of the running listeners whose results or state differ from
        the voters'.
        """
        if not self._may_differ:
            return
        differing = self._roster.differing(int(now_s * 1000))
        self._report.differing_listeners = tuple(differing[:NAMED_MAX])
        self._may_differ = bool(differing)

    def note_faults(self, now_s: float, level: int, *, hears_all: bool) -> None:
        """Put the listeners' faults into the status. ``level`` is the cluster's feature level.
        Without ``hears_all``, a listener may seem silent only because this voter was cut off."""
        self._may_have_fault |= self._roster.has_silent
        if not self._may_have_fault and level == self._judged_level:
            return
        faults = self._roster.faults(level, int(now_s * 1000), NAMED_MAX)
        if not hears_all:
            faults = tuple(each for each in faults if each.fault != Fault.SILENT_AGENT)
        self._silent_agents = sum(each.total for each in faults if each.fault == Fault.SILENT_AGENT)
        self._report.listener_faults = faults
        self._may_have_fault = bool(faults)
        self._judged_level = level

    def note_down_ports(self, now_s: float) -> None:
        """Put into the status the names of the running listeners with a port whose process is
        down.
        """
        if not self._may_have_down_port:
            return
        down = self._roster.ports_in_state(EtcdState.SILENT, int(now_s * 1000))
        self._report.down_ports = tuple(down[:NAMED_MAX])
        self._may_have_down_port = bool(down)

    def role_changed(self) -> None:
        """Send the stream's next heartbeat early, so that listeners learn of the change soon."""
        self._tips.role_changed()

    def close(self) -> None:
        """Cancel the timer."""
        if self._pump_timer is not None:
            self._pump_timer.cancel()

    def _read_listeners(self, state: State, now_s: float) -> None:
        """Read the listeners' repair requests and reports."""
        has_followers = isinstance(state.role, Leader) and len(voters_now(self._config, state)) > 1
        requests, reports = self._transport.drain_repairs(
            REPAIRS_PER_TURN, min(REPORTS_PER_TURN, int(self._reports.refill(now_s)))
        )
        for request in requests:
            if has_followers:  # spare the leader: the listener asks another voter next
                self._report.count("repair.left_to_others")
            else:
                self._publisher.request(request, now_s)
        self._reports.spend(len(reports))
        for report in reports:
            self._listener_waits.heard(report)
            self._may_have_fault |= any(faults_of(report, self._judged_level, is_silent=False))
            self._may_differ |= report.differs_since > 0
            self._may_have_down_port |= EtcdState.SILENT in (report.etcd, report.http)
            self._report.certificates.listener_reported(report, wall_ms())
            if not self._roster.heard(report, int(now_s * 1000)):
                self._report.count("report.listeners_max")

    def _pump_again(self) -> None:
        self._pump_timer = None
        self._wake()
