"""Builds a hash ring for a request at one of the listener's ports, without blocking the event loop.

The build runs in short time slices, called *turns*, and other tasks run in between. A thread would
not help: while it was computing, the event loop would wait 5 ms for the GIL after each of its
system calls.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Hashable, Iterator
from typing import Final

import anyio
from anyio.lowlevel import checkpoint

TURN_S: Final = 0.0002
"""How long a build works before others run. DNS answers one datagram between two turns."""
ROUNDS_MAX: Final = 3
"""A ring may change while it is built. After this many rounds the reader does the rest at once, so
that a ring that never stops changing keeps nobody waiting."""


class RingTurns:
    """The builds that are under way in one event loop."""

    def __init__(self) -> None:
        self._ends: dict[Hashable, anyio.Event] = {}

    async def build(self, what: Hashable, steps_left: Callable[[], Iterator[None] | None]) -> None:
        """Work until ``steps_left`` returns None. Callers with an equal ``what`` share the work."""
        for _ in range(ROUNDS_MAX):
            if (steps := steps_left()) is None:
                return
            if end := self._ends.get(what):
                await end.wait()
                continue
            self._ends[what] = anyio.Event()
            try:
                await _in_turns(steps)
            finally:
                self._ends.pop(what).set()


async def _in_turns(steps: Iterator[None]) -> None:
    until_s = time.perf_counter() + TURN_S
    for _ in steps:
        if time.perf_counter() >= until_s:
            await checkpoint()
            until_s = time.perf_counter() + TURN_S
