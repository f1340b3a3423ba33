"""Implements ``wait_changed``: wakes the callers that are waiting for the engine to apply a new
slot."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from trex_paxos.core.engine.engine import Engine

WAITER_PAUSE_S: Final = 0.002
"""After waiters were woken, the next wake-up waits this long for each of them but one. A crowd that
woke at every commit would take the engine's thread from the commits."""
SLOT_PAUSE_S: Final = 0.01
"""But it waits at most this long for each slot since the last look, so that a crowd learns quickly
of changes that are rare."""
PAUSE_S_MAX: Final = 0.2


class Changes:
    """Wakes those who wait for ``engine`` to apply a slot.

    A look at the waiters is scheduled whenever one of them may be done: when it arrives, after
    the applied slot has risen, and at each tick for the deadlines. At most one look is scheduled.
    """

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._loop = asyncio.get_running_loop()
        self._waiters: dict[asyncio.Future[int], tuple[int, float]] = {}
        """Each with its slot, and the time of its deadline."""
        self._is_scheduled = False
        self._seen = 0
        """The applied slot at the last look."""
        self._pause_until_s = 0.0

    async def wait(self, slot: int, deadline_s: float) -> int:
        """The applied slot once that is above ``slot``, or ``slot`` after ``deadline_s``."""
        # A slot that has passed takes the same way. Under load, a thread always comes with one.
        waiter: asyncio.Future[int] = self._loop.create_future()
        self._waiters[waiter] = slot, self._loop.time() + deadline_s
        self.look_soon()
        try:
            return await waiter
        finally:
            del self._waiters[waiter]

    def after_work(self) -> None:
        """Call this when the engine may have applied slots, or installed a snapshot."""
        if self._waiters and self._engine.applied > self._seen:
            self.look_soon()

    def look_soon(self) -> None:
        """Schedule a look at the waiters."""
        if self._waiters and not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_at(self._pause_until_s, self._look)

    def end(self, new_error: Callable[[], BaseException]) -> None:
        """Let each waiter raise a ``new_error()``."""
        for waiter in self._waiters:
            if not waiter.done():
                waiter.set_exception(new_error())

    def _look(self) -> None:
        self._is_scheduled = False
        applied = self._engine.applied
        now_s, woken = self._loop.time(), 0
        for waiter, (slot, until_s) in self._waiters.items():
            if (applied > slot or until_s <= now_s) and not waiter.done():
                waiter.set_result(max(applied, slot))
                woken += 1
        pause_s = min(WAITER_PAUSE_S * (woken - 1), SLOT_PAUSE_S * (applied - self._seen))
        self._pause_until_s = now_s + min(pause_s, PAUSE_S_MAX)
        self._seen = applied
