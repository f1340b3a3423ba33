"""How one task of an event loop waits until something happens or a time has come."""

from __future__ import annotations

import asyncio


class Waker:
    """Lets one task wait, and others end its wait. What came too early ends the next one."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self.woken = False
        """Whether the next wait ends at once."""
        self._waiter: asyncio.Future[None] | None = None

    def wake(self) -> None:
        """End the current or the next :meth:`wait`."""
        self.woken = True
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def wait(self, until_s: float | None, *, is_ready: bool = False) -> None:
        """Wait for :meth:`wake`, or until the loop's clock shows ``until_s``. If there is work
        already, only give way for one turn of the loop."""
        if self.woken or is_ready:
            await asyncio.sleep(0)
        else:
            self._waiter = self._loop.create_future()
            timer = None if until_s is None else self._loop.call_at(until_s, self.wake)
            try:
                await self._waiter
            finally:
                self._waiter = None
                if timer is not None:
                    timer.cancel()
        self.woken = False
