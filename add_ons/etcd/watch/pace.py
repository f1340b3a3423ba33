"""A budget of work for each turn of the event loop, which any number of tasks share."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final

STEPS_PER_TURN: Final = 4096
"""The steps of work in one iteration of the event loop. A step is about a microsecond."""


class TurnBudget:
    """Limits the work of all tasks together to about STEPS_PER_TURN steps (of about a microsecond)
    in each iteration of the event loop. Tasks are served in the order in which they ask."""

    def __init__(self) -> None:
        self._left = STEPS_PER_TURN
        self._is_refilling = False
        self._waiting: deque[tuple[int, asyncio.Future[None]]] = deque()

    def allows(self, steps: int) -> bool:
        """Take ``steps`` from the budget of this iteration of the event loop, and return True. If
        the budget is used up, return False: then wait with :meth:`take`."""
        if self._left <= 0:
            return False
        self._left -= steps
        if not self._is_refilling:
            self._is_refilling = True
            asyncio.get_running_loop().call_soon(self._refill)
        return True

    async def take(self, steps: int) -> None:
        """Wait until an iteration of the event loop has budget left, and take ``steps``."""
        if not self.allows(steps):
            allowed = asyncio.get_running_loop().create_future()
            self._waiting.append((steps, allowed))
            await allowed

    def _refill(self) -> None:
        self._left = STEPS_PER_TURN
        while self._waiting and self._left > 0:
            steps, allowed = self._waiting.popleft()
            if not allowed.done():
                allowed.set_result(None)
                self._left -= steps
        self._is_refilling = self._left < STEPS_PER_TURN
        if self._is_refilling:
            asyncio.get_running_loop().call_soon(self._refill)
