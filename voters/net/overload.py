"""Records the requests and connections that a voter recently rejected or delayed due to overload.

It also identifies the client that caused most of them.
"""

from __future__ import annotations

import logging
import time
from collections import Counter, deque
from collections.abc import Callable
from typing import Final

from trex_paxos.core.monitoring.alarms import OVERLOAD_S, overload_advice, overload_words
from trex_paxos.core.wire.messages import Overload
from trex_paxos.voters.logs import log

PERIODS: Final = 6
"""OVERLOAD_S is divided into this many periods, which are forgotten one by one."""


class OverloadRecord:
    """The overload of ``voter`` in the last OVERLOAD_S seconds."""

    def __init__(self, voter: int, clock: Callable[[], float] = time.monotonic) -> None:
        self.latest: Overload | None = None
        """The summary as of the last :meth:`sum_up`; None if there was no overload."""
        self._voter = voter
        self._clock = clock
        self._periods: deque[tuple[float, Counter[tuple[str, str]]]] = deque([(clock(), Counter())])
        """When each period began, and that period's counts by kind and source."""
        self._logged_s = -float("inf")

    def note(self, kind: str, source: str) -> None:
        """Count one refusal or delay. ``kind`` is "reads", "writes", "requests" or "connections",
        and ``source`` is the name in the client's certificate.
        """
        self._periods[-1][1][kind, source] += 1

    def sum_up(self) -> None:
        """Update ``latest``, the summary of the last OVERLOAD_S seconds (None: no overload), and
        log the summary at most once in OVERLOAD_S. Call this about once a second.
        """
        now_s, periods = self._clock(), self._periods
        if now_s >= periods[-1][0] + OVERLOAD_S / PERIODS:
            periods.append((now_s, Counter()))
        while periods[0][0] < now_s - OVERLOAD_S:
            periods.popleft()
        counts: Counter[tuple[str, str]] = Counter()
        for _, each in periods:
            counts.update(each)
        if not counts:
            self.latest = None
            return
        (kind, source), _ = counts.most_common(1)[0]
        self.latest = Overload(counts.total(), kind, source)
        if now_s >= self._logged_s + OVERLOAD_S:
            self._logged_s = now_s
            log(
                logging.WARNING,
                "voter.clients.overloaded",
                voter=self._voter,
                why=f"Voter {self._voter} {overload_words(self.latest)}",
                advice=overload_advice(self.latest),
            )
