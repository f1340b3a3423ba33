"""Schedules the iterations (*turns*) of the voter's main loop, and records why each one runs."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable


class Interval:
    """Work that is done in the first turn after ``period_s`` seconds have passed."""

    def __init__(self, period_s: float) -> None:
        self._period_s = period_s
        self.next_s = 0.0

    def begins(self, now_s: float) -> bool:
        """True if the work is due at ``now_s``. If so, the next period starts then."""
        if now_s < self.next_s:
            return False
        self.next_s = now_s + self._period_s
        return True


class TurnScheduler:
    """Has the event loop call ``turn``, and keeps the reasons for the next turn.

    However many parts ask for a turn, only one turn is scheduled. So all that arrives meanwhile is
    handled as one batch.

    Between :meth:`tick` and :meth:`stop` there is exactly one timer, set for ``skipped`` ticks
    after ``_next_tick_s``. A skipped tick moves to ``_slept`` only when its time has come, and
    :meth:`take_slept` returns it once. So sleeping never makes the algorithm's time run fast.
    """

    def __init__(
        self,
        turn: Callable[[], None],
        count: Callable[[str], None],
        *,
        tick_s: float,
        report_s: float,
        checks_s: float,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._turn = turn
        self._count = count
        self._tick_s = tick_s
        self._next_tick_s = 0.0
        self._tick_timer: asyncio.TimerHandle | None = None
        self._on_tick = turn
        self.skipped = 0
        """The timer is set for this many ticks after the one at ``_next_tick_s`` (``rest``)."""
        self._slept = 0
        """Skipped ticks whose time has passed, and that the voter has yet to count."""
        self.is_scheduled = False
        self.is_for_votes = True
        """True if the only reasons for the next turn are messages from peers, a finished sync, or a
        tick that may defer all other work.
        """
        self.is_sync_done = False
        self.is_tick_due = False
        self.now_s = 0.0
        """When this turn began."""
        self.applied_s = 0.0
        """The time of the last turn that deferred nothing."""
        self.report = Interval(report_s)
        self.checks = Interval(checks_s)

    def schedule(self) -> None:
        """Ask for a whole turn (a pass of the voter's main loop), in which no work is deferred."""
        self.is_for_votes = False
        if not self.is_scheduled:
            self.is_scheduled = True
            self._loop.call_soon(self._turn)

    def start(self) -> None:
        """Count the ticks from now, and schedule the first turn."""
        self._next_tick_s = self._loop.time()
        self.schedule()

    def tick(self, on_next_tick: Callable[[], None]) -> float:
        """Note that a tick is due, and set a timer that calls ``on_next_tick`` at the next tick.
        Returns the event loop's current time, in seconds.
        """
        now_s, self._on_tick = self._loop.time(), on_next_tick
        # The timer was set behind all skipped ticks, so their time has come.
        self._pass(self.skipped)
        self._next_tick_s += self._tick_s
        if self._next_tick_s <= now_s:  # missed ticks are not made up for
            # A burst of ticks after a pause would run out the election timeout before any other
            # voter could be heard.
            self._next_tick_s = now_s + self._tick_s
            self._count("loop.late_tick")
        self._tick_timer = self._loop.call_at(self._next_tick_s, on_next_tick)
        self.is_tick_due = True
        return now_s

    def skip(self, ticks: int, until_s: float) -> None:
        """Have the timer leave out the next ``ticks`` ticks, but none after ``until_s``."""
        ticks = max(0, min(ticks, math.ceil((until_s - self._next_tick_s) / self._tick_s)))
        if self._next_tick_s <= self.now_s:
            ticks = 0  # or a process that was paused would make up for its missed ticks
        if ticks != self.skipped and self._tick_timer is not None:
            self.skipped = ticks
            self._tick_timer.cancel()
            at_s = self._next_tick_s + ticks * self._tick_s
            self._tick_timer = self._loop.call_at(at_s, self._on_tick)

    def take_slept(self) -> int:
        """How many skipped ticks have passed since the last call."""
        # Input has ended the sleep early, so only some of the skipped ticks have passed. The timer
        # need not move: `_pass` adds to `_next_tick_s` what it takes from `skipped`.
        if self.skipped and self.now_s >= self._next_tick_s:
            self._pass(min(self.skipped, 1 + int((self.now_s - self._next_tick_s) / self._tick_s)))
        slept, self._slept = self._slept, 0
        return slept

    def _pass(self, ticks: int) -> None:
        self._next_tick_s += ticks * self._tick_s
        self._slept += ticks
        self.skipped -= ticks

    def stop(self) -> None:
        """End the ticks."""
        if self._tick_timer is not None:
            self._tick_timer.cancel()
