"""Implements ``Voter.until``, which lets a task wait for a condition without polling the voter."""

from __future__ import annotations

import asyncio
from collections.abc import Callable


class TurnWaiters:
    """Conditions that are tested after each turn, so that no task has to poll the voter."""

    def __init__(self) -> None:
        self.waiting: list[tuple[Callable[[], bool], asyncio.Future[None]]] = []

    def add(self, holds: Callable[[], bool]) -> asyncio.Future[None]:
        """A future that is done after the first turn at whose end ``holds()`` is true."""
        seen: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.waiting.append((holds, seen))
        return seen

    def wake(self) -> None:
        """Wake the tasks whose condition holds, and forget those that have given up."""
        waiting, self.waiting = self.waiting, []
        for holds, seen in waiting:
            if seen.done():
                continue
            if holds():
                seen.set_result(None)
            else:
                self.waiting.append((holds, seen))

    def fail(self, failure: Exception) -> None:
        """Raise ``failure`` in all waiting tasks."""
        for _, seen in self.waiting:
            if not seen.done():
                seen.set_exception(failure)
