"""Timers for periodic housekeeping, which fire when the event loop is already awake.

Waking a sleeping process costs more than most of this work does. An idle listener is woken about
once a second by the leader's heartbeat (tip), and then calls :func:`run_due_timers`, so that all
its periodic work shares that one wake-up.
"""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import Callable
from typing import Final
from weakref import WeakKeyDictionary

SLACK_S: Final = 1.25
"""How late a lazy timer may fire, in seconds. This is longer than the pause between two heartbeats
of the leader, which wake a listener anyway."""
EARLY: Final = 0.75
"""The share of the interval after which :func:`sleep_about` may end."""


class LazyTimer:
    """Calls ``callback`` at the loop's first wake-up after ``after_s`` seconds, and at the latest
    after ``latest_s`` seconds. Create the timer on the running loop.

    Two things can fire it: :func:`run_due_timers`, and an ordinary timer of the loop at
    ``latest_s``. The first of them clears ``_callback``, so the callback runs at most once.
    """

    def __init__(self, after_s: float, latest_s: float, callback: Callable[[], object]) -> None:
        loop = asyncio.get_running_loop()
        self.earliest_s: Final = loop.time() + after_s
        self._callback: Callable[[], object] | None = callback
        self._handle: asyncio.TimerHandle | None = loop.call_later(latest_s, self._expire)
        timers = _timers.setdefault(loop, [])
        while timers and timers[0].is_over:  # else they pile up in a loop that has no listener
            heapq.heappop(timers)
        heapq.heappush(timers, self)

    def __lt__(self, other: LazyTimer) -> bool:
        return self.earliest_s < other.earliest_s

    @property
    def is_over(self) -> bool:
        """True if the timer has fired or was cancelled."""
        return self._callback is None

    def cancel(self) -> None:
        """Do not call the callback. The timer no longer refers to the loop."""
        if self._handle is not None:
            self._handle.cancel()
        # Both may refer to the loop. This timer stays in `_timers`, where such a reference would
        # keep the weak key alive, and with it a loop that has ended.
        self._handle = self._callback = None

    def fire(self) -> None:
        """Call the callback now, unless the timer has fired or was cancelled before."""
        callback = self._callback
        self.cancel()
        if callback is not None:
            callback()

    def _expire(self) -> None:
        self.fire()
        # The loop has had to wake for this timer, so the others share that wake-up.
        run_due_timers()


_timers: Final[WeakKeyDictionary[asyncio.AbstractEventLoop, list[LazyTimer]]] = WeakKeyDictionary()
"""For each loop, a heap of timers. A cancelled timer may stay in the heap until it is due."""


def run_due_timers() -> None:
    """Fire the running loop's lazy timers whose earliest time has passed."""
    loop = asyncio.get_running_loop()
    timers = _timers.get(loop)
    now_s = loop.time()
    while timers and timers[0].earliest_s <= now_s:
        heapq.heappop(timers).fire()


def call_about(interval_s: float, callback: Callable[[], object]) -> LazyTimer:
    """Call ``callback`` after about ``interval_s`` seconds: up to a quarter sooner or later. The
    returned timer can cancel the call."""
    return LazyTimer(EARLY * interval_s, (2 - EARLY) * interval_s, callback)


async def sleep_about(interval_s: float, over: asyncio.Event | None = None) -> None:
    """Sleep for about ``interval_s`` seconds, as :func:`call_about`, or until ``over`` is set."""
    await _sleep(EARLY * interval_s, (2 - EARLY) * interval_s, over)


async def sleep_at_least(pause_s: float, over: asyncio.Event | None = None) -> None:
    """Sleep for ``pause_s`` seconds, and then until the loop wakes for another reason. The sleep
    lasts at most SLACK_S or ``pause_s``, whichever is longer, and ends early when ``over`` is
    set."""
    await _sleep(pause_s, max(pause_s, SLACK_S), over)


async def _sleep(after_s: float, latest_s: float, over: asyncio.Event | None) -> None:
    woken = asyncio.Event()
    timer = LazyTimer(after_s, latest_s, woken.set)
    ending = None if over is None else asyncio.ensure_future(over.wait())
    if ending is not None:
        ending.add_done_callback(lambda _: woken.set())
    try:
        await woken.wait()
    finally:
        timer.cancel()
        if ending is not None:
            ending.cancel()
