"""The leader's lease clock, which decides when a lease has expired.

The module is pure: the caller passes in the time, and the heartbeat rounds that an accept quorum
has acknowledged. Rules (DESIGN §7):

1. The clock advances only when an accept quorum has acknowledged a *newer* heartbeat round. It then
   advances by the real time since the last advance, but by at most ADVANCE_HEARTBEATS_MAX heartbeat
   intervals. So a paused or disconnected leader extends leases, and never shortens one.
2. A new leader resets every lease to its full time once its own session is open. Opening that
   session voids every expiry of an earlier leader that is not fixed yet (``sessions.LEADER``).
   Until then the leader answers no renewal, because such an expiry could be recovered later and end
   a renewed lease.
3. A renewal counts from its arrival at the leader, which is after the client sent it. It is
   answered once a later heartbeat round is acknowledged, so a deposed leader renews nothing.
4. A lease whose expiry was proposed can no longer be renewed, unless the proposal is withdrawn
   (:meth:`LeaseClock.give_up`) before it was ever sent.

No wall clock is read, and nothing here is replicated. A lease ends only through the command that
the leader proposes.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Mapping
from typing import Final

ADVANCE_HEARTBEATS_MAX: Final = 2
"""Maximum number of heartbeat intervals that one advance may count. With 1, every slightly late
round would extend all leases, and on a busy machine a lock would pass on much too late."""
QUEUE_SLACK: Final = 1024
"""The queue may hold this many entries of ended leases, plus one for each live lease, before it is
rebuilt. Otherwise an ended lease would stay queued for its whole time to live."""


class LeaseClock:
    """The remaining times of all leases under one leadership. All times are in milliseconds, and
    ``heartbeat_ms`` is the heartbeat interval."""

    def __init__(self, heartbeat_ms: int, leases: Mapping[int, int], now_ms: int) -> None:
        """``leases`` maps each lease that exists to its time to live; all start full (rule 2)."""
        self._advance_ms_max = ADVANCE_HEARTBEATS_MAX * heartbeat_ms
        self._clock_ms = 0
        self._advanced_ms = now_ms
        self._round = 0
        self._ends: dict[int, int] = {}
        self._queue: list[tuple[int, int]] = []  # (end or earlier, lease)
        self._expiring: set[int] = set()
        self.reconcile(leases, now_ms)

    def reconcile(
        self, leases: Mapping[int, int], now_ms: int, changed: Iterable[int] | None = None
    ) -> None:
        """Update to the current set of leases. New ones get their full time; ended ones are
        dropped. Only ``changed`` are looked at, which must include all of both; None: all are."""
        for lease in {*self._ends, *leases} if changed is None else changed:
            if lease not in leases:
                self._ends.pop(lease, None)
                self._expiring.discard(lease)
            elif lease not in self._ends:
                self._set(lease, leases[lease], now_ms)
        if len(self._queue) > 2 * len(self._ends) + QUEUE_SLACK:
            alive = self._ends.items()
            self._queue = [(end, lease) for lease, end in alive if lease not in self._expiring]
            heapq.heapify(self._queue)

    def _set(self, lease: int, time_ms: int, now_ms: int) -> None:
        # The next advance also counts time before now, which must not be charged to this lease.
        end = self._clock_ms + self._passed_ms(now_ms) + time_ms
        if lease not in self._ends:
            heapq.heappush(self._queue, (end, lease))
        self._ends[lease] = end

    def advance(self, now_ms: int, acked_round: int) -> None:
        """Count the time up to ``now_ms`` if ``acked_round`` is newer than at the last advance
        (rule 1)."""
        if acked_round <= self._round:
            return
        self._round = acked_round
        self._clock_ms += self._passed_ms(now_ms)
        self._advanced_ms = now_ms

    def _passed_ms(self, now_ms: int) -> int:
        return max(0, min(now_ms - self._advanced_ms, self._advance_ms_max))

    def renew(
        self, leases: Iterable[int], times_ms: Mapping[int, int], now_ms: int
    ) -> tuple[int, ...]:
        """Reset ``leases`` to their full time to live, which ``times_ms`` gives for each lease.
        Returns those that are alive, without duplicates, in the order requested."""
        alive = []
        for lease in dict.fromkeys(leases):
            time_ms = times_ms.get(lease)
            if time_ms is not None and lease not in self._expiring:
                self._set(lease, time_ms, now_ms)
                alive.append(lease)
        return tuple(alive)

    def expire(self, count_max: int) -> tuple[int, ...]:
        """Return up to ``count_max`` leases that have run out and were not returned before,
        earliest first. From now on they count as proposed for expiry (rule 4)."""
        due: list[int] = []
        queue = self._queue
        while queue and queue[0][0] <= self._clock_ms and len(due) < count_max:
            queued, lease = heapq.heappop(queue)
            end = self._ends.get(lease)
            if end is None or lease in self._expiring:
                continue
            if end != queued:  # renewed since: requeue, so that each lease has only one entry
                heapq.heappush(queue, (end, lease))
                continue
            self._expiring.add(lease)
            due.append(lease)
        return tuple(due)

    def give_up(self, leases: Iterable[int]) -> None:
        """Take back ``leases``, whose expiry was certainly not proposed. They may be renewed, or
        expire later."""
        for lease in leases:
            if lease in self._expiring:
                self._expiring.discard(lease)
                heapq.heappush(self._queue, (self._ends[lease], lease))

    def remaining_ms(self, lease: int) -> int | None:
        """The time left by the lease clock; None for an unknown lease."""
        end = self._ends.get(lease)
        return None if end is None else end - self._clock_ms
