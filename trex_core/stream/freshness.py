"""Measures the *age* of a copy of the log, which bounds how stale it is. Voters, archives and
listeners all measure it in the same way.

An age of 2 s means that the copy has every slot that was committed more than 2 s ago. The age is
measured from the newest *confirmation*, which is the knowledge that no slot above a certain slot
had been committed by a certain time. The leader gets confirmations from the replies to its
heartbeats, and each node passes its age on with its newest slot.

In the rules below, a *source* is a node from which a listener gets slots, and a *feed* is a
connection on which it receives the stream. A *poll* asks a voter directly for its newest slot and
that slot's age.

- A1. The leader is confirmed as of when it *sent* a heartbeat that a majority has answered. No
  other leader can have committed a slot before then (``voters.server.voter_age``).
- A2. A confirmation counts only once the copy has reached the confirmed slot.
- A3. A message is dated as early as it may have been sent. So the time that a message has waited
  for a suspended process, or in a slow relay, counts.
- A4. A source that has no recent confirmation is *stale*, and counts as silent.
- A5. A listener leaves a stale feed once a poll shows that another voter does better. While no
  voter has a majority, all listeners keep their feeds, so nobody has to find a new one afterwards.

Only durations pass between machines, so their clocks need not agree.

This module is pure: the caller passes in the time, in milliseconds on a clock that keeps running
while the machine is suspended.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from trex_paxos.core.cluster import TimingConfig
from trex_paxos.core.stream.proof import ANCHORS_MAX
from trex_paxos.core.wire.messages import StreamTip, VoterDigest

NEVER: Final = -1
"""The age of a copy that has not been confirmed since its process started."""
STALE_MS: Final = 3_000
"""A source without a confirmation for this long is stale. This is longer than a usual election,
and than the loss of one heartbeat of a quiet stream."""
OLD_MS: Final = 10_000
"""A listener whose copy is older than this is not healthy."""
LED_MS: Final = 1_000
"""A voter that has heard from its leader within this time still has a leader."""
WAITING_MAX: Final = 64
"""Maximum number of confirmations that wait for their slots."""
BACKLOG_MS: Final = 200
"""A process that has hung reads the waiting datagrams within this much running time."""
DRIFT: Final = 0.001
"""The share by which the clocks of two machines may run apart."""


class Confirmation(NamedTuple):
    """The fact that no slot above ``slot`` was committed before ``at_ms``."""

    slot: int
    at_ms: int


class Freshness:
    """The age of one copy of the log. Any thread may call :meth:`age_ms`."""

    def __init__(self) -> None:
        self.confirmed: Confirmation | None = None
        """The newest confirmation whose slot the copy has reached."""
        self._slot = 0
        self._waiting: list[Confirmation] = []

    def age_ms(self, now_ms: int) -> int:
        """The age of the copy, or NEVER."""
        confirmed = self.confirmed
        return NEVER if confirmed is None else max(0, now_ms - confirmed.at_ms)

    def confirm(self, slot: int, at_ms: int) -> None:
        """Record that no slot above ``slot`` was committed before ``at_ms``."""
        if self.confirmed is not None and at_ms <= self.confirmed.at_ms:
            return
        if slot <= self._slot:  # A2
            self.confirmed = Confirmation(slot, at_ms)
            return
        if len(self._waiting) >= WAITING_MAX:
            del self._waiting[1::2]  # thinning them out can only make the age higher
        self._waiting.append(Confirmation(slot, at_ms))

    def reached(self, slot: int) -> None:
        """Record that the copy has all slots up to ``slot``."""
        self._slot = slot
        waiting, self._waiting = self._waiting, []
        for each in waiting:
            self.confirm(each.slot, each.at_ms)


def age_in(tip: StreamTip) -> int:
    """The age of the slot in a voter's heartbeat when the heartbeat was sent, or NEVER."""
    return NEVER if tip.digest.age_ms is None else tip.digest.age_ms


class _TipDates:
    """Estimates when the heartbeats of one voter were sent (A3). A heartbeat that was sent 1 s
    after the previous one, but is read 30 s after it, has waited somewhere for 29 s.

    The first heartbeats may all have waited, and nothing shows for how long. So they are dated at
    ``started_ms``, when the listener started.
    """

    def __init__(self, started_ms: int) -> None:
        self.boot = 0
        self._started_ms = started_ms
        self._first_read_ms = started_ms
        self._seemed_late = False
        self._clock_ms = 0
        """The voter's clock in the previous heartbeat."""
        self._sent_ms: float | None = None
        """When the previous heartbeat was sent, by the local clock."""

    def sent_ms(self, digest: VoterDigest, now_ms: int) -> int:
        """When the heartbeat with ``digest`` was sent, by the local clock."""
        passed_ms = digest.clock_ms - self._clock_ms
        has_rebooted = digest.boot > self.boot and passed_ms < 0
        if self._sent_ms is None or has_rebooted or not digest.clock_ms:
            self._sent_ms = self._first_read_ms = now_ms
        else:
            self._sent_ms = min(now_ms, self._sent_ms + passed_ms * (1 + DRIFT))
        self.boot, self._clock_ms = digest.boot, digest.clock_ms
        self._seemed_late = now_ms - self._sent_ms > BACKLOG_MS
        if digest.clock_ms and now_ms - self._first_read_ms < BACKLOG_MS:
            return self._started_ms
        return int(self._sent_ms)

    def forget(self) -> None:
        """Take the next heartbeat for the first one, if the previous one seemed to be late."""
        if self._seemed_late:
            self._sent_ms = None


class ListenerFreshness(Freshness):
    """The age of a listener's copy, and which of the listener's sources confirm that copy."""

    def __init__(self, timing: TimingConfig, now_ms: int) -> None:
        super().__init__()
        # A follower's age includes up to two intervals of the heartbeats between voters.
        self._stale_ms = STALE_MS + 2 * timing.heartbeat_ticks * timing.tick_ms
        self._started_ms = now_ms
        self._dates: dict[tuple[int, int], _TipDates] = {}
        self._stream_ms = self._poll_ms = now_ms
        """The time of the newest confirmation by the stream, and by a poll. These count before
        their slots are reached: a listener that is catching up needs no other source."""
        self._feed_ms = self._multicast_ms = now_ms
        """When the feed was opened, and when the leader's multicast last arrived."""
        self.polled_voter = 0
        """The voter whose answer to a poll was the last to confirm the copy; 0: none."""
        self._first_slot = 0
        """A log that ends below this slot cannot be compared with the copy."""
        self.is_ahead = False
        """True if the last voter that was not stale has too short a log to confirm the copy."""

    def begin(self, slot: int) -> None:
        """Record that the copy begins at ``slot``, with the state of a store or a snapshot."""
        self._first_slot = slot

    def _confirm_by_tip(self, slot: int, age_ms: int, at_ms: int) -> None:
        """Confirm the copy with a voter's newest slot. A follower's tip often lags behind the copy,
        and still counts. But a log that ends before the copy began, or before the oldest hash that
        ``Proof`` keeps, may be a different log, for example after all voters were formatted again.
        """
        if slot <= self._slot - ANCHORS_MAX and age_ms <= self._stale_ms:
            # Each tip of a different log displaces one more hash, so that log must reach the copy.
            self._first_slot = self._slot
        is_ahead = slot < max(self._first_slot, self._slot - ANCHORS_MAX + 1)
        if age_ms <= self._stale_ms:  # a voter that is cut off has a short log too
            self.is_ahead = is_ahead
        if not is_ahead:
            self.confirm(slot, at_ms)

    def hear_tip(self, voter: int, tip: StreamTip, now_ms: int) -> int:
        """Take a verified heartbeat of ``voter``. Returns the present age of its slot, or NEVER."""
        digest = tip.digest
        dates = self._dates.setdefault((voter, digest.incarnation), _TipDates(self._started_ms))
        if digest.incarnation and digest.boot < dates.boot:
            return NEVER  # a replay
        sent_ms, age_ms = dates.sent_ms(digest, now_ms), age_in(tip)
        if age_ms < 0:
            return NEVER
        at_ms = sent_ms - age_ms
        self._confirm_by_tip(tip.tip_slot, age_ms, at_ms)
        self._stream_ms = max(self._stream_ms, at_ms)
        return now_ms - at_ms

    def hear_answer(self, voter: int, slot: int, age_ms: int | None, asked_ms: int) -> bool:
        """Take the answer of ``voter`` to a poll that was sent at ``asked_ms``: the voter's newest
        slot and its age. Returns True if the voter is stale (A4).

        An answer without an age, as from an archive that has just started, confirms nothing. The
        result of a read barrier is passed with 0 for both ``voter`` and ``age_ms``.
        """
        if age_ms is None or age_ms < 0:
            return True
        at_ms = asked_ms - age_ms  # A3
        self._confirm_by_tip(slot, age_ms, at_ms)
        if age_ms > self._stale_ms:
            return True
        self._poll_ms, self.polled_voter = max(self._poll_ms, at_ms), voter
        if self.is_stream_stale(at_ms):
            # If a voter's clock has stood still, all its later heartbeats would seem to be late.
            for dates in self._dates.values():
                dates.forget()
        return False

    def is_recent(self, now_ms: int) -> bool:
        """True if the copy is as new as a working source keeps it."""
        return 0 <= self.age_ms(now_ms) <= self._stale_ms

    def unconfirmed_ms(self, now_ms: int) -> int:
        """The age of the copy, or the time since the start if the age is NEVER."""
        age_ms = self.age_ms(now_ms)
        return now_ms - self._started_ms if age_ms == NEVER else age_ms

    def is_stream_stale(self, now_ms: int) -> bool:
        """True if the stream has brought no recent confirmation (A4)."""
        return now_ms - self._stream_ms > self._stale_ms

    def has_source(self, now_ms: int) -> bool:
        """True if the stream or a poll has brought a recent confirmation, reached or not."""
        return now_ms - max(self._stream_ms, self._poll_ms) <= self._stale_ms

    def feed_opened(self, now_ms: int) -> None:
        """Record that the stream comes from another node now, which needs time to prove itself."""
        self._feed_ms = now_ms

    @property
    def must_leave_feed(self) -> bool:
        """True if the feed was stale at a time when a majority existed (A5)."""
        return self._poll_ms - max(self._stream_ms, self._feed_ms) > self._stale_ms

    def multicast_counts(self, tip: StreamTip, now_ms: int) -> bool:
        """Take a heartbeat that came by multicast. Returns True if the listener should stay with
        multicast for it: the sender leads, or nobody is known to lead (A5)."""
        if tip.leading:
            self._multicast_ms = now_ms
            return True
        has_leader = 0 <= tip.digest.quorum_age_ms < LED_MS
        confirmed_ms = max(self._stream_ms, self._poll_ms)
        return not has_leader and confirmed_ms - self._multicast_ms <= self._stale_ms
