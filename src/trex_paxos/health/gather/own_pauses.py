"""Keeps ``trex status`` and ``trex doctor`` from blaming a voter when the tool itself was paused.

If the tool is suspended, short of CPU time or blocked, a request could time out although the voter
is fine. So the requests run on an event loop whose clock leaves out such pauses.

To make sure that every timeout still expires, the clock does count a tenth of each pause, up to a
limit (see ``counted_ms``). On a busy machine, a timeout may therefore take ten times as long.
"""

from __future__ import annotations

import asyncio
import selectors
import time
from collections.abc import Awaitable, Callable
from typing import Final

import anyio
from msgspec.structs import replace

from trex_paxos.health.evidence.evidence import Evidence
from trex_paxos.health.evidence.heard import PAUSE_SHARE, PAUSED_MS, counted_ms

STEP_S: Final = 0.05
"""The longest wait, and the longest piece of work, between two readings of the clock."""


class Stopwatch(selectors.DefaultSelector):
    """A loop's selector, which tells the time of waiting and of working from that of pauses."""

    def __init__(self) -> None:
        super().__init__()
        self.now_s = self._read_s = time.monotonic()
        self._worked_s = time.process_time()
        self.paused_s = 0.0
        self.long_pauses = 0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Wait for sockets, in short steps: a pause shows only in that a wait ends late."""
        wait_s = STEP_S if timeout is None else min(timeout, STEP_S)
        self.read()
        ready = super().select(wait_s)
        self.read(wait_s)
        return ready

    def read(self, waited_s: float = 0.0) -> float:
        """The time. Since the last reading, the loop has meant to wait for up to ``waited_s``."""
        read_s, worked_s = time.monotonic(), time.process_time()
        passed_s = read_s - self._read_s
        ran_s = min(passed_s, waited_s + min(worked_s - self._worked_s, STEP_S))
        self._read_s, self._worked_s = read_s, worked_s
        paused_s = passed_s - ran_s
        self.paused_s += paused_s
        self.long_pauses += paused_s * 1000 > PAUSED_MS
        self.now_s += ran_s + counted_ms(paused_s * 1000) / 1000
        return self.now_s


class _Loop(asyncio.SelectorEventLoop):
    def __init__(self) -> None:
        self.stopwatch = Stopwatch()
        super().__init__(self.stopwatch)

    def time(self) -> float:
        return self.stopwatch.read()


def run[T](main: Callable[[], Awaitable[T]]) -> T:
    """As ``anyio.run``, on a loop whose clock leaves out the pauses of this process."""
    return anyio.run(main, backend_options={"loop_factory": _Loop})


def paused() -> tuple[float, int]:
    """The seconds of all pauses so far, and the number of long ones. Zero outside :func:`run`."""
    loop = asyncio.get_running_loop()
    if not isinstance(loop, _Loop):
        return 0.0, 0
    loop.stopwatch.read()
    return loop.stopwatch.paused_s, loop.stopwatch.long_pauses


async def sample(gather: Callable[[], Awaitable[Evidence]]) -> Evidence:
    """The evidence of ``gather``, with a note of the pauses that have disturbed it.

    A long pause makes answers old, and voters hang up. So the evidence is then gathered once more.
    """
    for _ in range(2):
        began_s, (before_s, long_before) = time.monotonic(), paused()
        evidence = await gather()
        after_s, long_after = paused()
        if long_after == long_before:
            break
    paused_s = after_s - before_s
    ran_s = time.monotonic() - began_s - paused_s
    if long_after == long_before and paused_s <= max(ran_s, PAUSED_MS / 1000):
        return evidence
    is_starved = paused_s > PAUSE_SHARE * ran_s
    return replace(evidence, paused_ms=int(paused_s * 1000), is_starved=is_starved)
