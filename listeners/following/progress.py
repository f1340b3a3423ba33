"""Tracks whether a listener is ready, how far it lags, and which tasks are waiting for a slot.

A listener is *ready* once it has every write that was acknowledged before it started.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable
from typing import Final

import anyio


class Readiness:
    """Tracks whether a listener has every write that was acknowledged before the listener started.
    A listener is not ready below ``least_slot``, so that a child process never shows an older state
    than its parent did."""

    def __init__(self, least_slot: int) -> None:
        self.least_slot: Final = least_slot
        self.slot: int | None = None
        """A slot that includes every write acknowledged before the start. Only a leader or a
        majority can name such a slot, because any other voter may lag."""
        self.asking: Final = anyio.CancelScope()
        """The cancel scope in which a majority is asked for :attr:`slot`. Cancelled once that slot
        is known.
        """
        self.event: Final = anyio.Event()

    def require(self, slot: int) -> None:
        """Note that ``slot`` includes every write acknowledged before the start. The lowest such
        slot is kept, because a lost leader's proposals may never be committed.
        """
        slot = max(slot, self.least_slot)
        self.slot = slot if self.slot is None else min(self.slot, slot)
        self.asking.cancel()

    def has_all_known(self, applied: int, tip: int) -> bool:
        """True if there is a state at ``applied``, and nobody is known to have a newer one."""
        return applied >= max(1, self.least_slot, tip)

    def reached(self, applied: int) -> bool:
        """Set :attr:`event` if the slot ``applied`` has reached the slot noted by :meth:`require`.
        Returns True if this call set the event."""
        if self.slot is None or applied < self.slot or self.event.is_set():
            return False
        self.event.set()
        return True


class Lateness:
    """How long a listener has been behind the tip (the newest slot known to be committed).

    Lateness is not the time since the listener was last at the tip: a listener that follows a busy
    stream closely may never be exactly there. Lateness is measured from the oldest tip that the
    listener has not reached, and so is 0 at the tip, and small while the listener keeps up.
    """

    def __init__(self) -> None:
        self._target = 0
        self._since_ms: int | None = None

    def moved(self, applied: int, tip: int, now_ms: Callable[[], int]) -> None:
        """Record that the listener has applied the slot ``applied``, and knows that the slot
        ``tip`` is committed."""
        if self._since_ms is not None and applied < self._target:
            return
        self._target = tip
        self._since_ms = now_ms() if applied < tip else None

    def ms(self, now_ms: int) -> int:
        """For how many milliseconds the listener has known of a committed slot that it has still
        not applied; 0 if the listener is not behind."""
        return 0 if self._since_ms is None else max(0, now_ms - self._since_ms)


class SlotWaiters:
    """Tasks that wait for a slot, ordered by slot."""

    def __init__(self) -> None:
        self._waiting: list[tuple[int, int, anyio.Event]] = []
        self._count = 0

    async def wait(self, slot: int) -> None:
        """Wait until :meth:`reached` is called with ``slot`` or a later slot, or until
        :meth:`release`."""
        self._count += 1
        event = anyio.Event()
        heapq.heappush(self._waiting, (slot, self._count, event))
        try:
            await event.wait()
        finally:
            if not event.is_set():  # the wait was cancelled
                self._waiting = [held for held in self._waiting if held[2] is not event]
                heapq.heapify(self._waiting)

    def reached(self, slot: int) -> None:
        """Wake the tasks that wait for ``slot`` or an earlier slot."""
        while self._waiting and self._waiting[0][0] <= slot:
            heapq.heappop(self._waiting)[2].set()

    def release(self) -> None:
        """Wake all waiting tasks."""
        for _, _, event in self._waiting:
            event.set()
        self._waiting = []
