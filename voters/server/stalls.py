"""Detects stalls, by measuring how long a voter has been waiting for a commit, for its own disk,
and for the votes of other voters.

A follower can look healthy even though the leader's proposals are not reaching it. Heartbeats are
small and need no disk, so they may still get through. The follower does not even fall behind,
because it fetches the slots once the other voters have committed them.

To detect such a follower, the leader keeps the largest proposal that the follower has not answered,
and resends it until there is a response. Resending is safe, because any network may duplicate a
message. If the follower has committed those slots in the meantime, it rejects the proposal, which
also shows that the proposal arrived.

Time is counted in this voter's timer ticks, so that a pause of its own process is not blamed on
another voter.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from trex_paxos.core.monitoring.vitals import STALL_MS
from trex_paxos.core.pacing import Backoff
from trex_paxos.core.paxos.state import Leader, State
from trex_paxos.core.wire.messages import (
    Accept,
    Accepted,
    MissingVote,
    PeerMessage,
    Refused,
    Waits,
)
from trex_paxos.voters.server.disk_stalls import DiskStalls

REPEAT_MS: Final = STALL_MS // 5
"""The first wait before a proposal is repeated. A few lost packets must not look like a stall."""
ANSWERS_MS: Final = 500
"""A follower counts as answering heartbeats if the last answer came within this time."""


@dataclass(slots=True)
class _Unanswered:
    """A proposal, and the ticks for which the receiver has answered only heartbeats."""

    accept: Accept
    size_bytes: int
    ticks: int = 0
    repeats: int = 0
    repeated_at: int = 0
    """The value of ``ticks`` at the last repeat."""


class _Standstill:
    """Counts the ticks for which the same thing has been waited for."""

    def __init__(self) -> None:
        self.ticks = 0
        self.awaited = 0

    def tick(self, awaited: int) -> None:
        """Count one more tick of waiting for ``awaited``, the number of a slot or a batch. The
        count starts again if that number has changed or is 0: nothing is waited for.
        """
        is_same = awaited != 0 and awaited == self.awaited
        self.ticks = self.ticks + 1 if is_same else 0
        self.awaited = awaited


class StallWatch:
    """Measures the :class:`Waits` of ``voter``, whose ticks last ``tick_ms``."""

    def __init__(self, tick_ms: int, voter: int = 0) -> None:
        self.tick_ms: Final = tick_ms
        self.syncs: Final = Counter[int]()
        """For each voter, a number that rises whenever its disk is seen to work: at each vote of
        another voter, and at each tick at which this voter's own writes are done or move on."""
        self._voter = voter
        self._disk = DiskStalls(voter, tick_ms)
        self._backoff = Backoff(max(1, REPEAT_MS // tick_ms), max(1, STALL_MS // tick_ms))
        self._commit = _Standstill()
        self._sync = _Standstill()
        self._unanswered: dict[int, _Unanswered] = {}

    def sent(self, to: int, accept: Accept) -> None:
        """Record that ``accept`` was sent to voter ``to``."""
        size_bytes = sum(map(len, accept.values))
        kept = self._unanswered.get(to)
        if kept is None or kept.accept.ballot != accept.ballot:
            self._unanswered[to] = _Unanswered(accept, size_bytes)
        elif size_bytes > kept.size_bytes:
            kept.accept, kept.size_bytes = accept, size_bytes

    def heard(self, sender: int, message: PeerMessage) -> None:
        """Stop waiting for the vote of voter ``sender``, if ``message`` shows that the voter has
        accepted or committed the proposal that is being watched.
        """
        if type(message) is Accepted:
            self.syncs[sender] += 1
        kept = self._unanswered.get(sender)
        if kept is None:
            return
        accept = kept.accept
        last = accept.first + len(accept.values) - 1
        has_voted = type(message) is Accepted and message.first <= last <= message.last
        has_fixed = type(message) is Refused and message.fixed >= accept.first
        if has_voted or has_fixed:
            del self._unanswered[sender]

    def tick(
        self, state: State, batch: int, is_sending: Callable[[int], bool]
    ) -> list[tuple[int, Accept]]:
        """Count a tick. ``batch`` is the oldest batch of the journal that is not synced (0:
        none). ``is_sending`` says whether a link is still at work, which is no stall. Returns the
        proposals to send again, each with the receiver.
        """
        role = state.role
        if state.has_room and (batch == 0 or 0 < self._sync.awaited < batch):
            self.syncs[self._voter] += 1
        self._sync.tick(batch)
        self._disk.tick(self._sync.ticks * self.tick_ms)
        if not isinstance(role, Leader):
            self._commit.tick(0)
            self._unanswered.clear()
            return []
        self._commit.tick(role.flights[0].first if role.flights else 0)
        # A voter that is down, cut off or without free space is reported for that reason instead.
        able = {
            ack.voter
            for ack in role.acks
            if ack.has_room and (state.tick - ack.tick) * self.tick_ms <= ANSWERS_MS
        }
        repeats = []
        for voter, kept in self._unanswered.items():
            if voter not in able or kept.accept.ballot != role.ballot:
                kept.ticks = kept.repeats = kept.repeated_at = 0
            elif not is_sending(voter) and self._count_tick(kept):
                repeats.append((voter, kept.accept))
        return repeats

    def _count_tick(self, kept: _Unanswered) -> bool:
        """Count a tick without an answer. Returns True if the proposal is to be repeated now."""
        kept.ticks += 1
        if kept.ticks - kept.repeated_at < self._backoff.wait(kept.repeats):
            return False
        kept.repeats, kept.repeated_at = kept.repeats + 1, kept.ticks
        return True

    @property
    def waits(self) -> Waits:
        """What this voter waits for now."""
        tick_ms = self.tick_ms
        missing = tuple(
            MissingVote(voter, kept.ticks * tick_ms, kept.size_bytes)
            for voter, kept in sorted(self._unanswered.items())
            if kept.ticks * tick_ms > STALL_MS
        )
        commit_ms, sync_ms = self._commit.ticks * tick_ms, self._sync.ticks * tick_ms
        return Waits(commit_ms, sync_ms, missing, self._disk.longest_ms)
