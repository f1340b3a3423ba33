"""The leader's lease clock, which decides when a lease has expired.

A lease should not expire because the leader was paused or cut off, and so could not be reached for
a renewal. The clock is therefore driven by *heartbeat rounds*: the leader sends a heartbeat to the
other voters, and the round is complete when a majority (an *accept quorum*) has acknowledged it. A
lease's *holder* is the client that renews it.

The module does no I/O: the caller passes in the time and the acknowledged rounds. The rules are
(see also docs/internals/protocol.md, "Leases"):

- LC1. The clock advances only when an accept quorum has acknowledged a *newer* heartbeat round. The
  clock then counts the real time since the last advance. But a long round may have been a pause, in
  which no holder could renew. So for each lease a round counts no more than the longest earlier
  round since the lease's renewal, and no more than half of the lease's time to live. The longest
  pause is thus left out, while the many long rounds of a busy leader count.
- LC2. A new leader resets every lease to the full time once the leader's own session is open.
  Opening that session voids every expiry of an earlier leader that is not committed yet
  (``sessions.LEADER``). Until then the leader answers no renewal, because such an expiry could be
  recovered later and end a renewed lease.
- LC3. A renewal counts from the arrival at the leader, which is later than the client's sending.
  The renewal is answered once a later heartbeat round is acknowledged, so a deposed leader renews
  nothing.
- LC4. A lease whose expiry was proposed can no longer be renewed, unless the proposal is withdrawn
  (:meth:`LeaseClock.give_up`) before ever being sent.
- LC5. A lease ends only when the leader has read all that arrived within the lease's time, because
  a renewal may wait behind other work (:meth:`LeaseClock.expire`, :meth:`LeaseClock.postpone`).

No wall clock is read, and nothing here is replicated. A lease ends only through the command that
the leader proposes.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

SHORT_ROUND_HEARTBEATS: Final = 2
"""A heartbeat round of up to this many intervals is no pause, and always counts in full against the
leases."""
LATE_FACTOR: Final = 1.5
LATE_MS: Final = 1000
"""A lease counts as late after lasting LATE_FACTOR times the time to live, plus this, without a
renewal.
"""
LATE_RENEWAL_SHARE: Final = 2 / 3
"""A renewal is late after this part of the time to live, in which its holder should have renewed
twice."""
QUEUE_SLACK: Final = 1024
"""The queue may hold this many entries of ended leases, plus one for each live lease, before being
rebuilt. Otherwise an ended lease would stay queued for the whole time to live.
"""


@dataclass(slots=True)
class _Term:
    """The timing of one lease since the last renewal."""

    time_ms: int
    renewed_ms: int
    end_ms: int
    """When the lease runs out, if all time from the last advance on counts."""
    longest_round_ms: int
    """The longest round since the renewal, which limits what a later round counts (LC1)."""
    is_late: bool = False
    """True once this term was counted as late. That count is only for monitoring."""


class LeaseClock:
    """The remaining times of all leases under one leadership. All times are in milliseconds, and
    ``heartbeat_ms`` is the heartbeat interval.

    Invariants:

    - ``_expiring`` is a subset of ``_terms``. A lease leaves both when its end is applied.
    - Each other lease of ``_terms`` has an entry in the heap ``_queue``. A renewal leaves that
      entry alone, so that it costs no work on the heap. :meth:`expire` corrects the entries that
      are too early, and drops those of ended leases.
    """

    def __init__(self, heartbeat_ms: int, leases: Mapping[int, int], now_ms: int) -> None:
        """``leases`` maps each lease that exists to its time to live; a new leader gives each lease
        the full time (LC2)."""
        self._short_round_ms = SHORT_ROUND_HEARTBEATS * heartbeat_ms
        self._advanced_ms = now_ms
        self._round = 0
        self._uncounted_ms = 0
        self._uncounted_until_ms = now_ms
        self._late = 0
        self._terms: dict[int, _Term] = {}
        self._queue: list[tuple[int, int]] = []  # (end or earlier, lease)
        self._expiring: set[int] = set()
        self._renewed_late: set[int] = set()
        """The leases whose last renewal was late."""
        self.reconcile(leases, now_ms)

    def reconcile(
        self, leases: Mapping[int, int], now_ms: int, changed: Iterable[int] | None = None
    ) -> None:
        """Update to ``leases``, which maps each current lease to its time to live. New leases get
        their full time, and ended leases are dropped. Only the leases in ``changed`` are looked at,
        so ``changed`` must include every new and every ended lease. With None, all leases are
        looked at.
        """
        for lease in {*self._terms, *leases} if changed is None else changed:
            if lease not in leases:
                self._terms.pop(lease, None)
                self._expiring.discard(lease)
                self._renewed_late.discard(lease)
            # Only a new lease gets its full time. For a known one, that would be a renewal.
            elif lease not in self._terms:
                self._set(lease, leases[lease], now_ms)
        if len(self._queue) > 2 * len(self._terms) + QUEUE_SLACK:
            self._queue = [
                (term.end_ms, lease)
                for lease, term in self._terms.items()
                if lease not in self._expiring
            ]
            heapq.heapify(self._queue)

    def _set(self, lease: int, time_ms: int, now_ms: int) -> None:
        end_ms = now_ms + time_ms
        if lease not in self._terms:
            heapq.heappush(self._queue, (end_ms, lease))
        self._terms[lease] = _Term(time_ms, now_ms, end_ms, self._short_round_ms)

    def needs_round(self, now_ms: int) -> bool:
        """True if there are leases, and the next heartbeat round is overdue."""
        return bool(self._terms) and now_ms - self._advanced_ms > self._short_round_ms

    def advance(self, now_ms: int, acked_round: int) -> None:
        """Count the time up to ``now_ms`` against the leases, but only if ``acked_round``, the
        newest heartbeat round that a quorum has acknowledged, is newer than at the last advance
        (LC1)."""
        if acked_round <= self._round:
            return
        self._round = acked_round
        began_ms, self._advanced_ms = self._advanced_ms, now_ms
        # `end_ms` assumes that all time counts, so an ordinary round need not visit the leases.
        if now_ms - began_ms <= self._short_round_ms:
            return
        uncounted_ms = 0
        for term in self._terms.values():
            if term.end_ms <= began_ms:
                continue  # the lease had run out before this round
            # LC1. A lease that was renewed during the round has seen only the rest of it.
            round_ms = now_ms - max(began_ms, term.renewed_ms)
            # Without this limit, a second long pause could use up a lease's whole time.
            share_ms = max(self._short_round_ms, term.time_ms // 2)
            counts_ms = min(term.longest_round_ms, share_ms)
            if round_ms > counts_ms:
                term.longest_round_ms = max(term.longest_round_ms, round_ms)
                term.end_ms += round_ms - counts_ms
                uncounted_ms = max(uncounted_ms, round_ms - counts_ms)
                self._note_if_late(term, term.end_ms)
        self._note_uncounted(now_ms - uncounted_ms)

    def renew(
        self, leases: Iterable[int], times_ms: Mapping[int, int], now_ms: int
    ) -> tuple[int, ...]:
        """Reset ``leases`` to their full time to live, which ``times_ms`` gives for each lease.
        Returns the leases that are alive, without duplicates, in the order requested.
        """
        alive = []
        for lease in dict.fromkeys(leases):
            time_ms = times_ms.get(lease)
            if time_ms is not None and lease not in self._expiring:
                self._set(lease, time_ms, now_ms)
                alive.append(lease)
        return tuple(alive)

    def is_newly_late(self, leases: Iterable[int], now_ms: int) -> bool:
        """Note that a renewal of ``leases`` arrives, before :meth:`renew`. True if it is late for a
        lease whose previous renewal was on time. A program that is always late is no sign that the
        fleet is in trouble (FL7)."""
        is_late = False
        for lease in leases:
            if (term := self._terms.get(lease)) is None:
                continue
            if now_ms - term.renewed_ms <= LATE_RENEWAL_SHARE * term.time_ms:
                self._renewed_late.discard(lease)
            elif lease not in self._renewed_late:
                self._renewed_late.add(lease)
                is_late = True
        return is_late

    def expire(self, count_max: int, read_ms: int) -> tuple[int, ...]:
        """Return up to ``count_max`` leases that have run out and were not returned before,
        earliest first. From now on they cannot be renewed (LC4). Only leases that had run out by
        ``read_ms`` count, because a renewal that arrived later may still be unread (LC5)."""
        due: list[int] = []
        queue = self._queue
        # The time since the last advance may yet turn out to be a pause (LC1).
        until_ms = min(self._advanced_ms, read_ms)
        while queue and queue[0][0] <= until_ms and len(due) < count_max:
            queued, lease = heapq.heappop(queue)
            term = self._terms.get(lease)
            if term is None or lease in self._expiring:
                continue
            if term.end_ms != queued:  # the end has moved: requeue, keeping one entry per lease
                heapq.heappush(queue, (term.end_ms, lease))
                continue
            self._expiring.add(lease)
            self._note_if_late(term, self._advanced_ms)
            due.append(lease)
        return tuple(due)

    def postpone(self, lease: int) -> None:
        """Take back ``lease``, which :meth:`expire` has just returned, until the next heartbeat
        round. A renewal of the lease may be waiting (LC5).
        """
        term = self._terms[lease]
        self._note_uncounted(term.end_ms)
        # Just beyond the clock, so that `expire` returns it again only after the next advance.
        term.end_ms = self._advanced_ms + 1
        self.give_up((lease,))

    def give_up(self, leases: Iterable[int]) -> None:
        """Take back ``leases``, whose expiry was certainly not proposed. They may be renewed, or
        expire later."""
        for lease in leases:
            if lease in self._expiring:
                self._expiring.discard(lease)
                heapq.heappush(self._queue, (self._terms[lease].end_ms, lease))

    @property
    def first_end_ms(self) -> float:
        """A time before which no lease runs out."""
        return self._queue[0][0] if self._queue else math.inf

    def remaining_ms(self, lease: int) -> int | None:
        """The time left by the lease clock; None for an unknown lease."""
        term = self._terms.get(lease)
        return None if term is None else term.end_ms - self._advanced_ms

    def _note_uncounted(self, since_ms: int) -> None:
        """Record that the time from ``since_ms`` to the last advance did not count for some lease.
        Time that several leases have gained is recorded once."""
        if since_ms < self._advanced_ms:
            self._uncounted_ms += self._advanced_ms - max(since_ms, self._uncounted_until_ms)
            self._uncounted_until_ms = self._advanced_ms

    def _note_if_late(self, term: _Term, end_ms: int) -> None:
        if not term.is_late and end_ms - term.renewed_ms > LATE_FACTOR * term.time_ms + LATE_MS:
            term.is_late = True
            self._late += 1

    def take_delays(self) -> tuple[int, int]:
        """Since the last call: the time that was not counted, and how many leases became late."""
        delays = self._uncounted_ms, self._late
        self._uncounted_ms = self._late = 0
        return delays
