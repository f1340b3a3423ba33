"""Timing utilities for the driver: its intervals, the deadlines of calls, and one-shot events."""

from __future__ import annotations

import asyncio
import math
from random import Random
from typing import Final, NamedTuple

import msgspec

OUTAGE_PAUSE_S: Final = 1.0
"""The longest pause before a retry, which is reached after about 6 s of failures."""
OUTAGE_GROWTH: Final = 1.1


def loop_time() -> float:
    """The time of the running event loop, in seconds."""
    return asyncio.get_running_loop().time()


class Span(NamedTuple):
    """When a call began, and its deadline, by the loop's clock."""

    began: float = 0.0
    ends: float = math.inf


class Pacing(msgspec.Struct, frozen=True):
    """The intervals of one driver, in seconds. The constants in ``driver`` explain their values."""

    silence_s: float
    """A voter counts as lost if an answer is due and the voter sends nothing for this time."""
    look_s: float
    """The time between status requests while the driver is in use."""
    look_idle_s: float
    """The time between status requests while the driver is unused."""
    pause_s_min: float
    """The first pause before a retry."""
    pause_s_max: float
    """Pauses grow quickly up to this length, and stay near it for as long as an election takes."""
    random: Random

    def jittered(self, pause_s: float) -> float:
        """A random time between ``pause_s / 2`` and ``pause_s``, so that clients do not retry
        together.
        """
        return pause_s * self.random.uniform(0.5, 1.0)

    def grown(self, pause_s: float, factor: float = 2.0) -> float:
        """The pause after ``pause_s``: ``factor`` times as long up to ``pause_s_max``, and then
        slowly longer, so that the load falls in an outage."""
        if pause_s < self.pause_s_max:
            return min(self.pause_s_max, pause_s * factor)
        return min(OUTAGE_PAUSE_S, pause_s * OUTAGE_GROWTH)


class Deadlines:
    """One timer for the deadlines of many futures. Few futures reach their deadline, and a timer
    for each would be a tenth of the client's cost of a write."""

    def __init__(self) -> None:
        self.ends: Final[dict[asyncio.Future[None], float]] = {}
        """The deadline of each future, by the loop's clock. The caller of :meth:`future` removes
        the entry when the future is done."""
        self._due = math.inf
        self._timer: asyncio.TimerHandle | None = None

    def future(self, ends: float) -> asyncio.Future[None]:
        """A new future that is done at ``ends`` at the latest."""
        future: asyncio.Future[None] = asyncio.Future()
        self.ends[future] = ends
        if ends < self._due:
            self._wake_at(ends)
        return future

    def close(self) -> None:
        """Cancel the timer."""
        self._wake_at(math.inf)

    def _wake_at(self, due: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._due = due
        self._timer = None
        if due < math.inf:
            self._timer = asyncio.get_running_loop().call_at(due, self._expire)

    def _expire(self) -> None:
        now = max(self._due, asyncio.get_running_loop().time())  # a timer may be a little early
        for future, ends in self.ends.items():
            if ends <= now and not future.done():
                future.set_result(None)
        self._wake_at(min((ends for ends in self.ends.values() if ends > now), default=math.inf))


class OneShot(msgspec.Struct, eq=False):
    """A one-shot event. Any number of tasks may wait, each with a separate deadline.

    An anyio event inside a timeout does the same, but costs as much as everything else that the
    client does for a write.
    """

    _happened: bool = False
    _waiting: list[asyncio.Future[None]] = []

    def set(self) -> None:
        """Set the event, and wake all waiters."""
        self._happened = True
        for future in self._waiting:
            if not future.done():
                future.set_result(None)

    def is_set(self) -> bool:
        """True if the event is set."""
        return self._happened

    async def wait(self, deadlines: Deadlines, ends: float) -> None:
        """Wait until the event is set, or the loop's clock reaches ``ends``. Both cases return
        normally, so check :meth:`is_set`. ``deadlines`` is the shared timer that ends the wait."""
        if self._happened:
            return
        future = deadlines.future(ends)
        self._waiting.append(future)
        try:
            await future
        finally:
            del deadlines.ends[future]
            self._waiting.remove(future)
