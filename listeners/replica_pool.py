"""Lets listeners on the same event loop share one *replica*, the object that receives slots and
applies them, so that this work is done only once.

Each replica runs in its own task, until the last of its listeners is closed.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Final
from weakref import WeakKeyDictionary

import anyio

from trex_paxos.listeners.replica import ListenerReplica


class _SharedReplica:
    """A replica, its task, and the names of its listeners."""

    def __init__(self, opened: AbstractAsyncContextManager[ListenerReplica]) -> None:
        self.names: list[str] = []
        self.follower: asyncio.Future[ListenerReplica] = asyncio.get_running_loop().create_future()
        self._task = asyncio.create_task(self._run(opened))

    async def _run(self, opened: AbstractAsyncContextManager[ListenerReplica]) -> None:
        try:
            async with opened as follower:
                self.follower.set_result(follower)
                await follower.run()
        except BaseException as error:
            if self.follower.done():
                raise
            self.follower.set_exception(error)

    @property
    def goes_on(self) -> bool:
        """True if another listener can still use this replica."""
        if not self.follower.done():
            return True
        return self.follower.exception() is None and not self.follower.result().has_ended

    async def end(self) -> None:
        """Stop the replica. Raises any error of the replica's task."""
        if self.follower.done() and self.follower.exception() is None:
            self.follower.result().stop()
        else:
            self._task.cancel()
        await asyncio.wait([self._task])
        if not self._task.cancelled():
            self._task.result()


_running: Final[
    WeakKeyDictionary[asyncio.AbstractEventLoop, dict[object, list[_SharedReplica]]]
] = WeakKeyDictionary()
"""The replicas of each event loop, by the key that listeners must have in common to share a
replica.
"""


@asynccontextmanager
async def following(
    key: object, name: str, opened: Callable[[], AbstractAsyncContextManager[ListenerReplica]]
) -> AsyncIterator[ListenerReplica]:
    """The replica for the listener ``name``: the replica of other listeners with the same ``key``,
    or a new replica from ``opened``, whose errors are raised. A ``key`` of None is never shared,
    and two listeners with the same name never share."""
    here = _running.setdefault(asyncio.get_running_loop(), {})
    shared = here.setdefault(key, []) if key is not None else []
    running = next((each for each in shared if each.goes_on and name not in each.names), None)
    if running is None:
        running = _SharedReplica(opened())
        shared.append(running)
    running.names.append(name)
    try:
        yield await asyncio.shield(running.follower)
    finally:
        running.names.remove(name)
        if not running.names:
            shared.remove(running)
            if not shared:
                here.pop(key, None)
            with anyio.CancelScope(shield=True):
                await running.end()
