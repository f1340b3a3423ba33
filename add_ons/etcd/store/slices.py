"""Long work in slices, so that renewals, small calls and the watchers are served in between.

All calls together work for about TURN_S in one turn of the event loop. The other slices wait, and
their connections take turns. So a connection gains nothing by sending many calls at once.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Generator
from contextlib import AsyncExitStack
from time import perf_counter
from typing import Any, Final, TypeAlias, TypeVar
from weakref import WeakValueDictionary

from trex_paxos.etcd.rpc import RpcCaller
from trex_paxos.etcd.store.errors import timed_out

SLICE_ROWS: Final = 2048
"""About this many keys or events are handled in one slice: a few milliseconds."""
TURN_S: Final = 0.003
"""No further slice begins in a turn of the event loop whose slices have taken this many seconds."""
LONG_AT_ONCE: Final = 3
"""Maximum number of calls that are past their first slice, each on a different connection. The
limit bounds their memory."""

T = TypeVar("T")
Sliced: TypeAlias = Generator[None, None, T]
"""Work that yields after each slice."""


class Slicer:
    """Runs the long work of all calls in slices of a few milliseconds, so that the event loop stays
    responsive. A slice runs at once if the loop's current iteration has time left, and else
    waits."""

    def __init__(self, wait_s: float) -> None:
        self._wait_s = wait_s
        self._places = asyncio.Semaphore(LONG_AT_ONCE)
        self._long: WeakValueDictionary[object, asyncio.Lock] = WeakValueDictionary()
        """A lock for each connection, held by the connection's one call that has a place or is next
        to get a place."""
        self._waiting: dict[object, deque[tuple[Callable[[], Any], asyncio.Future[Any]]]] = {}
        """The slices by connection. The first connection is next."""
        self._left_s = TURN_S
        self._is_turn_open = False

    async def step(self, caller: RpcCaller, work: Callable[[], T]) -> T:
        """Run the short function ``work``, and return its result. If this iteration of the event
        loop has no time left, first wait for the turn of the caller's connection."""
        if self._left_s > 0:
            return self._timed(work)
        done: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(caller.connection, deque()).append((work, done))
        return await done

    async def run(self, caller: RpcCaller, begin: Callable[[], Sliced[T]]) -> T:
        """Run the generator that ``begin`` makes, one step at a time between other calls, and
        return its result. ``begin`` may be called twice. Only LONG_AT_ONCE calls, one for each
        connection, may go beyond their first step: a call that waits too long for that raises
        "request timed out"."""
        work = begin()

        def advance() -> tuple[T] | None:
            try:
                return next(work)
            except StopIteration as end:
                return (end.value,)

        if result := await self.step(caller, advance):
            return result[0]
        own = self._long.setdefault(caller.connection, asyncio.Lock())
        if own.locked() or self._places.locked():
            work = begin()  # any number of calls may wait, so they must not keep their first slice
        async with AsyncExitStack() as held:
            held.callback(work.close)
            try:
                async with asyncio.timeout(self._wait_s):
                    await held.enter_async_context(own)
                    await held.enter_async_context(self._places)
            except TimeoutError:
                raise timed_out() from None
            while not result:
                await asyncio.sleep(0)
                result = await self.step(caller, advance)
            return result[0]

    def _timed(self, work: Callable[[], T]) -> T:
        if not self._is_turn_open:
            self._is_turn_open = True
            asyncio.get_running_loop().call_soon(self._next_turn)
        began_s = perf_counter()
        try:
            return work()
        finally:
            self._left_s -= perf_counter() - began_s

    def _next_turn(self) -> None:
        self._is_turn_open, self._left_s = False, TURN_S
        while self._waiting and self._left_s > 0:
            connection = next(iter(self._waiting))
            slices = self._waiting.pop(connection)
            work, done = slices.popleft()
            if slices:
                self._waiting[connection] = slices
            if not done.cancelled():
                try:
                    done.set_result(self._timed(work))
                except Exception as error:  # noqa: BLE001 - its call raises it
                    done.set_exception(error)
