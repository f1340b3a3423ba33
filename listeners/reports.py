"""A listener's periodic reports of its position to the voters and the other listeners."""

from __future__ import annotations

import asyncio
import random

from trex_paxos.core.metadata.commands import LEVEL
from trex_paxos.core.stream.roster import Reporter
from trex_paxos.core.wire.messages import ListenerReport
from trex_paxos.listeners.replica import ListenerReplica
from trex_paxos.runtime.process import product_version


class Reports:
    """The sender of the reports of listener ``name``, whose replica is ``follower``."""

    def __init__(self, name: str, follower: ListenerReplica) -> None:
        self._name = name
        self._follower = follower
        self._loop = asyncio.get_running_loop()
        self._draw = random.random
        self._started_ms = follower.now_ms()
        self._reporter = Reporter(self._started_ms)
        self._reported = False
        """Whether a report has been sent."""
        self._timer: asyncio.TimerHandle | None = None
        if follower.reports:
            self._schedule()

    @property
    def uptime_s(self) -> int:
        """Seconds since the listener started."""
        return (self._follower.now_ms() - self._started_ms) // 1000

    def _schedule(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        # Add half a millisecond, so that the clock has surely reached the requested one.
        at_s = (self._reporter.next_ms + 0.5) / 1000
        self._timer = self._loop.call_at(at_s, self._report_if_due)

    def soon(self) -> None:
        """Send the next report early. The client that drives a plan of the ring waits until all
        listeners have applied each step."""
        if self._timer is not None:
            follower = self._follower
            self._reporter.soon(follower.now_ms(), follower.listeners_known(), self._draw())
            self._schedule()

    def _report_if_due(self) -> None:
        follower = self._follower
        if self._reporter.due(follower.now_ms(), follower.listeners_known(), self._draw()):
            self._report()
        self._schedule()

    def end(self) -> None:
        """Stop reporting. Unless the replica failed, send a last report that this listener is
        leaving."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._reported and self._follower.failure is None:
            self._report(leaving=True)

    def _report(self, *, leaving: bool = False) -> None:
        follower = self._follower
        counters, kept, keeper = follower.counters, follower.kept, follower.keeper
        now_ms = follower.now_ms()
        follower.source.report(
            ListenerReport(
                name=self._name,
                instance=follower.source.instance,
                applied=kept.applied,
                stored=-1 if keeper is None else keeper.writer.stored,
                tip=kept.tip,
                behind_ms=follower.lateness.ms(now_ms),
                ready=follower.ready.is_set(),
                gaps=counters["gap_opened"],
                repairs=counters["repair_requested"],
                catchups=counters["catchups"],
                resets=counters["resets"],
                uptime_s=self.uptime_s,
                version=product_version(),
                leaving=leaving,
                helps=follower.source.helps,
                level_known=LEVEL,
            )
        )
        self._reported = True
