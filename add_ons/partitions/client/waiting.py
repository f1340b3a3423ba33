"""How the tasks of a worker wait: for a signal, for keys to change, and before a retry."""

from __future__ import annotations

import asyncio
import logging
import math
import random
from collections.abc import Callable, Mapping
from typing import Final, TypeVar

import anyio
from anyio.abc import TaskGroup

from trex_paxos.client.base import BaseClient
from trex_paxos.core.request_errors import TrexError

LOG: Final = logging.getLogger("trex.client.partitions")

RETRY_S: Final = 1.0
"""The longest pause, in seconds, after a request that the cluster has not carried out."""

T = TypeVar("T")
_random = random.SystemRandom()


async def pause(most_s: float = RETRY_S) -> None:
    """Sleep for a random time between half of ``most_s`` and ``most_s``, so that workers that
    failed together retry at different times."""
    await anyio.sleep(most_s * _random.uniform(0.5, 1.0))


async def despite_cancellation(work: asyncio.Future[T]) -> T:
    """Wait for the result of ``work``. A cancellation of the caller is raised only when ``work`` is
    done."""
    cancelled: asyncio.CancelledError | None = None
    with anyio.CancelScope(shield=True):
        while not work.done():
            try:
                await asyncio.wait([work])
            except asyncio.CancelledError as error:
                cancelled = error
    if cancelled is not None:
        raise cancelled from (None if work.cancelled() else work.exception())
    return work.result()


class Signal:
    """Wakes one task. A signal that comes while the task is busy ends the task's next wait."""

    def __init__(self) -> None:
        self._event = anyio.Event()

    def set(self) -> None:
        """Wake the task."""
        self._event.set()

    async def wait(self) -> None:
        """Wait for the next signal, or return at once for a signal that has come since the last
        wait."""
        await self._event.wait()
        self._event = anyio.Event()


class KeyWatches:
    """Waits for changes of many keys. ``on_change`` gets each key that may have changed, once."""

    def __init__(
        self, client: BaseClient, tasks: TaskGroup, on_change: Callable[[str], None]
    ) -> None:
        self._client = client
        self._tasks = tasks
        self._on_change = on_change
        self._scopes: dict[tuple[str, int], anyio.CancelScope] = {}

    def follow(self, slots: Mapping[str, int]) -> None:
        """Watch just the keys in ``slots``, and cancel all other watches. A watch fires once, when
        the key's version may differ from the given slot (0: absent). This method does not wait."""
        for watched in self._scopes.keys() - slots.items():
            self._scopes.pop(watched).cancel()
        for watched in slots.items():
            if watched not in self._scopes:
                self._scopes[watched] = anyio.CancelScope()
                self._tasks.start_soon(self._watch, *watched, self._scopes[watched])

    async def _watch(self, key: str, slot: int, scope: anyio.CancelScope) -> None:
        with scope:
            await changed(self._client, key, slot)
        if not scope.cancel_called:
            del self._scopes[key, slot]
            self._on_change(key)


async def changed(client: BaseClient, key: str, slot: int) -> None:
    """Wait until the slot of ``key`` may differ from ``slot``. If the request fails, returns after
    a pause, so the caller must read the key again."""
    try:
        await client.wait_changed(key, slot, deadline_s=math.inf)
    except TrexError:
        await pause()
