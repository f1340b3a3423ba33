"""Flow control and retransmission of a leader's Accept messages to one follower. ``sending`` lists
the rules.

This module also holds back *tips*, which announce the leader's last committed slot. A follower that
received a tip before the values would fetch them by catch-up, so they would cross a slow link twice
(rule S3).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from enum import Enum, auto
from typing import Final, TypeAlias

import msgspec

from trex_paxos.core.pacing import (
    ANSWERS_KEPT,
    SMALL_BYTES,
    STEADY_REPEATS,
    WINDOW_BYTES_MIN,
    Backoff,
    Window,
)
from trex_paxos.core.paxos.algorithm import clip
from trex_paxos.core.paxos.state import Config, Send
from trex_paxos.core.wire.messages import WINDOW_BYTES_MAX, Accept, Heartbeat, HeartbeatAck, Tip

IsSending: TypeAlias = Callable[[int], bool]
"""For a network in which small messages overtake large ones: a function that returns True while
large messages to a voter are being transmitted."""
QUEUE_TICKS: Final = 2
"""A round trip that is this much longer than the quickest shows a queue. One tick is rounding."""
HAND_OVER_SYNCS: Final = 4
"""A hand-over pauses reads for this many syncs in a row: one that is running, the successor's
promise, those of the others, and the first commit."""


class _Fate(Enum):
    """What the answers to later messages say about an Accept without a vote."""

    UNKNOWN = auto()
    HELD = auto()
    """The follower seems to have the values, and to wait for its disk."""
    MISSED = auto()


class _Open(msgspec.Struct, gc=False):
    """An Accept with ``size`` bytes, up to slot ``last``, that the follower has not answered."""

    accept: Accept
    last: int
    size: int
    first_tick: int
    """When the Accept was queued or, once it is sent, when its first copy was."""
    since_tick: int = 0
    """When the wait for the next copy began."""
    beat: int = 0
    """The newest heartbeat that may arrive before the Accept."""
    flying: int = 0
    """The bytes that count against the window."""
    repeats: int = 0
    fate: _Fate = _Fate.UNKNOWN


class Feed:
    """The Accepts for the follower ``voter``. Methods add the messages to send to ``out``, and
    ``fixed`` is the leader's last committed slot.

    ``_sent`` and then ``_queued`` hold the open Accepts in slot order. The window's ``flying`` is
    the sum of ``flying`` in ``_sent``. An Accept is forgotten only after its vote, or once the
    leader has committed it, because the algorithm never gives it out again.
    """

    def __init__(self, config: Config, voter: int, is_sending: IsSending | None) -> None:
        self._voter = voter
        self._is_sending = is_sending
        self._large_tick = -1
        """When a large Accept was last given out. The link may not have it before the next tick."""
        self._disk_ticks = config.election_ticks_min // 2
        """The extra wait for the vote on large values that have arrived (S2, S5)."""
        self._patience_ticks = 2 * config.election_ticks_max
        """The longest back-off, the time for which a committed Accept may stay queued (S4), and the
        time for which a slow vote is remembered."""
        self._backoff = Backoff(config.retry_ticks, self._patience_ticks)
        self._window = Window()
        self._sent: list[_Open] = []
        self._queued: deque[_Open] = deque()
        self._queued_bytes = 0
        self._beat = 0
        self._timed: tuple[int, int] | None = None
        """The heartbeat whose round trip is being measured, and when it was sent."""
        self._round_trips = deque([0], maxlen=ANSWERS_KEPT)
        """Recent such measurements. No loss can lengthen one, so the slowest shows a queue."""
        self._quickest_trip = self._patience_ticks
        self._owed: Heartbeat | None = None
        """The newest heartbeat, if the follower got it with an older tip."""
        self._quick_ticks = config.election_ticks_max // HAND_OVER_SYNCS
        """With votes as quick as this, a hand-over takes no longer than an election timeout."""
        self._awaited: _Open | None = None
        """The Accept whose vote is being timed. ``_sent`` cannot serve for that: it forgets an
        Accept once the other followers have committed it."""
        self.slow_until = 0
        """Before this tick, the follower counts as slow, because a vote was not quick (RS2)."""

    def room(self, tick: int) -> int:
        """The bytes that a new Accept should have at most."""
        return 0 if self._queued else self._window.batch(tick)

    def is_crowded(self) -> bool:
        """S7: true if many bytes are on their way, and heartbeats have lately waited in a queue."""
        if self._window.flying <= SMALL_BYTES:
            return False
        return max(self._round_trips) - self._quickest_trip >= QUEUE_TICKS

    # --- new messages -----------------------------------------------------------------------

    def add(self, accept: Accept, size: int, tick: int, out: list[Send]) -> None:
        """S1: send a new Accept with ``size`` bytes of values, or queue it."""
        entry = _Open(accept, accept.first + len(accept.values) - 1, size, tick)
        if self._awaited is None:
            self._awaited = entry
        # Half of the smallest window is always free to use, so a light load skips the bookkeeping.
        # But no Accept may overtake queued ones, since a follower commits in the order of slots.
        if self._queued or 2 * (self._window.flying + size) > WINDOW_BYTES_MIN:
            self._queued.append(entry)
            self._queued_bytes += size
            self._send_more(tick, out)
        else:  # most Accepts
            self._send(entry, tick, out)
            self._sent.append(entry)

    def beat(self, heartbeat: Heartbeat, tick: int, out: list[Send]) -> None:
        """S3: send a heartbeat, with a tip that the follower can reach."""
        self._beat, self._owed = heartbeat.beat, None
        # One heartbeat is timed until an answer comes. If each new one took its place, no round
        # trip longer than their interval would be measured.
        self._timed = self._timed or (heartbeat.beat, tick)
        tip = self._reachable(heartbeat.tip, tick)
        # The true tip follows as soon as it is reachable (`_send_more`). Otherwise the follower
        # would learn of those commits only with the next heartbeat.
        if tip is not heartbeat.tip:
            self._owed = heartbeat
            heartbeat = msgspec.structs.replace(heartbeat, tip=tip)
        out.append(Send(self._voter, heartbeat))

    def _reachable(self, tip: Tip, tick: int) -> Tip:
        """S3: ``tip``, or an older one if ``tip`` names slots that are still on their way."""
        # An Accept's own tip is from before its proposal, so it names only earlier slots.
        sent, queued = self._sent, self._queued
        if sent and sent[0].accept.first <= tip.fixed and self._is_busy(tick):
            return sent[0].accept.tip
        if queued and queued[0].accept.first <= tip.fixed:
            return queued[0].accept.tip
        return tip

    def _is_busy(self, tick: int) -> bool:
        """True if a small message would overtake large ones."""
        if self._is_sending is None:
            return False
        return self._large_tick == tick or self._is_sending(self._voter)

    def _send(self, entry: _Open, tick: int, out: list[Send]) -> None:
        # A repeat takes the place of the earlier copy in the window.
        self._window.flying += entry.size - entry.flying
        entry.flying, entry.since_tick, entry.beat = entry.size, tick, self._beat
        accept = entry.accept
        if entry.size > SMALL_BYTES:
            self._large_tick = tick
        elif self._window.flying > SMALL_BYTES:  # S3: a small one can overtake large ones
            tip = self._reachable(accept.tip, tick)
            if tip is not accept.tip:
                accept = msgspec.structs.replace(accept, tip=tip)
        out.append(Send(self._voter, accept))

    def _send_more(self, tick: int, out: list[Send]) -> None:
        while self._queued and (entry := self._take_queued(tick)):
            self._queued_bytes -= entry.size
            # The time in the queue says nothing about the link, and must not count as a round trip.
            entry.first_tick = tick
            self._send(entry, tick, out)
            self._sent.append(entry)
        owed = self._owed
        if owed is not None and self._reachable(owed.tip, tick) is owed.tip:  # S3
            self._owed = None
            out.append(Send(self._voter, owed))

    def _take_queued(self, tick: int) -> _Open | None:
        """S1: remove the first queued Accept, or as many of its values as fit the window."""
        entry, room = self._queued[0], self._window.room(tick)
        if entry.size <= room:
            return self._queued.popleft()
        # The run was sized for the quick followers. Sent whole, it would keep a slow one from
        # hearing heartbeats.
        ballot, first, values, tip = msgspec.structs.astuple(entry.accept)
        if not self._window.fits(tick, len(values[0])):
            return None
        head = clip(values, room)
        # One value is larger than the room. It cannot be split, and the link is nearly idle.
        if len(head) == len(values):
            return self._queued.popleft()
        size = sum(map(len, head))
        entry.accept = Accept(ballot, first + len(head), values[len(head) :], tip)
        entry.size -= size
        return _Open(Accept(ballot, first, head, tip), first + len(head) - 1, size, tick)

    # --- answers ----------------------------------------------------------------------------

    def on_vote(self, first: int, last: int, tick: int, out: list[Send]) -> None:
        """S2: take a vote. If its Accept was sent only once, earlier Accepts without a vote were
        missed, and later ones wait again."""
        # A vote for later slots counts too: an Accept that was given up (S4) never gets its own.
        if self._awaited is not None and last >= self._awaited.last:
            self._awaited = None
        kept: list[_Open] = []
        has_progress, arrived, ticks = False, 0, None
        for entry in self._sent:
            if not first <= entry.last <= last:
                # The follower works through the Accepts in order, and this one's turn is still to
                # come. A copy would only lengthen the queue.
                if has_progress:
                    entry.since_tick = tick
                kept.append(entry)
                continue
            # From the first copy, so that a round trip is never taken for shorter than it was.
            arrived, ticks = arrived + entry.flying, tick - entry.first_tick
            if entry.repeats:
                continue  # nothing says which copy this vote answers
            has_progress = True
            for earlier in kept:
                # A small Accept may overtake a large one, so its vote shows no loss of that.
                if entry.size > SMALL_BYTES or earlier.size <= SMALL_BYTES:
                    earlier.fate = _Fate.MISSED
        self._sent = kept
        if ticks is not None:  # of the newest Accept that the vote covers
            self._window.arrive(tick, arrived)
            self._window.measure(ticks)
            self._backoff.measure(ticks)
        if self._queued or self._owed:
            self._send_more(tick, out)

    def on_ack(self, ack: HeartbeatAck, fixed: int, tick: int, out: list[Send]) -> None:
        """S2: the follower has answered a heartbeat, so what was sent before is not on its way."""
        if self._timed is not None and ack.beat >= self._timed[0]:
            # If a later heartbeat is answered first, the time would include a loss.
            if ack.beat == self._timed[0]:
                self._round_trips.append(tick - self._timed[1])
                self._quickest_trip = min(self._quickest_trip, self._round_trips[-1])
            self._timed = None
        self._await_link(fixed, tick)
        for entry in self._sent:
            # The answer says nothing about an Accept that may have arrived after the heartbeat.
            if entry.beat >= ack.beat or entry.fate is not _Fate.UNKNOWN:
                continue
            # The later heartbeat has arrived, and the follower still lacks these slots.
            if entry.last > ack.last_accepted:
                entry.fate = _Fate.MISSED
                continue
            # The bytes have left the link, and a slow disk must not close the window. The entry
            # stays: `last_accepted` may hide a gap, or be from another leader's values.
            entry.fate = _Fate.HELD
            self._window.arrive(tick, entry.flying)
            entry.flying = 0
            # A copy of large values is costly, so the disk gets extra time. If only the vote was
            # lost, the follower repeats it meanwhile (S5).
            if entry.size > SMALL_BYTES:
                entry.since_tick = tick + self._disk_ticks
        self.on_fixed(ack.fixed, fixed, tick, out)

    def on_fixed(self, reported: int, fixed: int, tick: int, out: list[Send]) -> None:
        """S2: the follower has committed all slots up to ``reported``, so it needs none of them.
        But a restart may undo that, and the leader still needs votes for the slots above ``fixed``.
        """
        last = min(reported, fixed)
        while self._sent and self._sent[0].last <= last:
            self._window.arrive(tick, self._sent.pop(0).flying)
        self._drop_queued(last)
        self._send_more(tick, out)

    # --- time -------------------------------------------------------------------------------

    def tick(self, fixed: int, tick: int, out: list[Send]) -> None:
        """Repeat or give up what is overdue."""
        if self._awaited is not None and tick - self._awaited.first_tick > self._quick_ticks:
            self.slow_until = tick + self._patience_ticks
        self._await_link(fixed, tick)
        self._repeat(fixed, tick, out)
        if self._queued:
            is_late = tick - self._queued[0].first_tick > self._patience_ticks
            # S4: a slow or dead follower must not fill the leader's memory. It can fetch committed
            # slots by catch-up. The others stay queued, since a commit may need its vote.
            if is_late or self._queued_bytes > 2 * WINDOW_BYTES_MAX:  # S4
                self._drop_queued(fixed)
        self._send_more(tick, out)

    def _await_link(self, fixed: int, tick: int) -> None:
        """S2: while the link still carries earlier bytes, the wait does not begin. A small Accept
        goes by another path, so one that a commit needs does not wait for the link."""
        if not self._sent or not self._is_busy(tick):
            return
        for entry in self._sent:
            if entry.fate is _Fate.UNKNOWN and (entry.size > SMALL_BYTES or entry.last <= fixed):
                # The next heartbeat may still overtake the Accept, so its answer shows no loss.
                entry.since_tick, entry.beat = tick, self._beat + 1

    def _repeat(self, fixed: int, tick: int, out: list[Send]) -> None:
        kept: list[_Open] = []
        spare_bytes = SMALL_BYTES
        for entry in self._sent:
            is_needed = entry.last > fixed
            may_repeat = entry.fate is not _Fate.UNKNOWN
            # S2: a commit may wait for this vote, and a few small copies cost less than waiting for
            # a sign of loss. All entries share the allowance, so the copies jam no link.
            if is_needed and not may_repeat:
                spare_bytes -= entry.size
                may_repeat = spare_bytes >= 0 and entry.repeats <= STEADY_REPEATS
            if not may_repeat or not self._is_overdue(entry, tick):
                kept.append(entry)
            elif is_needed:  # S2
                entry.repeats += 1
                entry.fate = _Fate.UNKNOWN
                self._send(entry, tick, out)
                kept.append(entry)
            else:  # S4
                # The slots are committed without this follower, which can fetch them by catch-up.
                self._window.flying -= entry.flying
                # The follower has a gap, and its catch-up will bring the queued commits too.
                if entry.fate is _Fate.MISSED:
                    self._drop_queued(fixed)
        self._sent = kept

    def _is_overdue(self, entry: _Open, tick: int) -> bool:
        wait = self._backoff.wait(entry.repeats)
        # The back-off follows the quickest vote, which shows no queue. Without a known loss, the
        # Accept or its vote may still wait in one, and copies would keep the link jammed.
        if entry.fate is not _Fate.MISSED:
            wait = max(wait, min(2 * max(self._round_trips), self._patience_ticks))
        return tick - entry.since_tick >= wait

    def _drop_queued(self, last: int) -> None:
        while self._queued and self._queued[0].last <= last:
            self._queued_bytes -= self._queued.popleft().size
