"""Reports slow disk syncs: logs a warning, and shows the longest recent one in the voter's status.

A latency percentile would miss a disk that stalls occasionally, because each stall is only one sync
among thousands. Time is counted in ticks, so that a pause of the voter's process is not blamed on
its disk.
"""

from __future__ import annotations

import logging
from collections import deque
from typing import Final

from trex_paxos.core.monitoring.alarms import DISK_STALL_ADVICE
from trex_paxos.core.monitoring.vitals import LONG_SYNC_KEPT_MS
from trex_paxos.core.monitoring.waits import LONG_SYNC_MS
from trex_paxos.core.pacing import Backoff
from trex_paxos.voters.logs import log

QUIET_MS: Final = 10_000
"""The least time between two lines in the log. It grows while the stalls go on."""


class DiskStalls:
    """The recent long syncs of ``voter``, whose ticks last ``tick_ms``."""

    def __init__(self, voter: int, tick_ms: int) -> None:
        self._voter = voter
        self._tick_ms = tick_ms
        self._now_ms = 0
        self._recent: deque[tuple[int, int]] = deque()
        """When each long sync was last seen waiting, and for how long it had waited."""
        self._backoff = Backoff(QUIET_MS, LONG_SYNC_KEPT_MS)
        self._lines = 0
        self._quiet_until_ms = 0

    @property
    def longest_ms(self) -> int:
        """The longest recent sync, which may still be running; 0 if none was long."""
        return max((took_ms for _, took_ms in self._recent), default=0)

    def tick(self, wait_ms: int) -> None:
        """Count a tick, at which the running sync has taken ``wait_ms``."""
        self._now_ms += self._tick_ms
        recent = self._recent
        if wait_ms > LONG_SYNC_MS:
            if wait_ms - self._tick_ms > LONG_SYNC_MS:
                recent.pop()  # the same sync, a tick ago
            recent.append((self._now_ms, wait_ms))
            if self._now_ms >= self._quiet_until_ms:
                self._log(wait_ms)
        if recent and recent[0][0] < self._now_ms - LONG_SYNC_KEPT_MS:
            recent.popleft()
            if not recent:
                self._lines = 0

    def _log(self, wait_ms: int) -> None:
        self._quiet_until_ms = self._now_ms + self._backoff.wait(self._lines)
        self._lines += 1
        log(
            logging.WARNING,
            "voter.disk.stalled",
            voter=self._voter,
            wait_ms=wait_ms,
            recent_stalls=len(self._recent),
            longest_ms=self.longest_ms,
            advice=DISK_STALL_ADVICE,
        )
