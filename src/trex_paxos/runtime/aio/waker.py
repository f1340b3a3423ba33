"""Lets an asyncio task sleep until other code has work for it, or until a deadline passes.

:class:`Waker` is like an ``asyncio.Event`` that has only one waiter, and that is cleared
automatically after each wait.
"""

from __future__ import annotations

import asyncio


class Waker:
    """A signal that one task waits for and others set. If the signal is set while no task waits,
    the next wait ends at once.

    Wake-ups are not counted: several of them end one wait. So after each wait, the task must look
    at all its sources of work. Use this only in the loop's thread.
    """

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self.woken = False
        """True if the next wait ends at once."""
        self._waiter: asyncio.Future[None] | None = None
        self._timer: asyncio.TimerHandle | None = None

    def wake(self) -> None:
        """End the current or the next :meth:`wait`."""
        self.woken = True
        # The future is done already if the task was woken or cancelled, but has not run yet.
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def postpone(self, until_s: float) -> None:
        """Replace the deadline of the current :meth:`wait`, if that wait has a deadline."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = self._loop.call_at(until_s, self.wake)

    async def wait(self, until_s: float | None, *, is_ready: bool = False) -> None:
        """Wait for :meth:`wake`, or until ``until_s`` on the loop's clock. If already woken or
        ``is_ready``, only yield for one iteration of the loop."""
        if self.woken or is_ready:
            # Otherwise a task that always has work would starve the loop's sockets and timers.
            await asyncio.sleep(0)
        else:
            self._waiter = self._loop.create_future()
            self._timer = None if until_s is None else self._loop.call_at(until_s, self.wake)
            try:
                await self._waiter
            finally:
                self._waiter = None
                if self._timer is not None:
                    self._timer.cancel()
                    self._timer = None
        # Only now: the work that the caller does next covers every wake-up until here.
        self.woken = False
