"""Long work in slices, so that other calls and the watchers are served in between."""

from __future__ import annotations

import asyncio
from collections.abc import Generator
from typing import Final, TypeAlias, TypeVar

from trex_paxos.listeners.etcd.store.errors import timed_out

SLICE_ROWS: Final = 2048
"""About this many keys or events are handled in one slice: a few milliseconds."""
LONG_AT_ONCE: Final = 3
"""Maximum number of calls that are past their first slice. It bounds their memory."""

T = TypeVar("T")
Sliced: TypeAlias = Generator[None, None, T]
"""Work that yields after each slice."""


class Slicer:
    """Runs sliced work. Work that ends in its first slice never waits."""

    def __init__(self, wait_s: float) -> None:
        self._wait_s = wait_s
        self._places = asyncio.Semaphore(LONG_AT_ONCE)

    async def run(self, work: Sliced[T]) -> T:
        """The result of ``work``. Raises "request timed out" if it gets no place in time."""
        try:
            next(work)
            try:
                async with asyncio.timeout(self._wait_s):
                    await self._places.acquire()
            except TimeoutError:
                raise timed_out() from None
            try:
                while True:
                    await asyncio.sleep(0)
                    next(work)
            finally:
                self._places.release()
        except StopIteration as end:
            result: T = end.value
            return result
        finally:
            work.close()
