"""Background tasks: work that goes on when the call that began the work is cancelled."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar

from trex_paxos.etcd.rpc import RpcError
from trex_paxos.etcd.store.errors import LOG

T = TypeVar("T")


class BackgroundTasks:
    """The tasks of an endpoint that belong to no call. They end with :meth:`aclose`."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()
        self._closed = False

    def __len__(self) -> int:
        return len(self._tasks)

    def start(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run ``work`` in a new task, and return the task. After :meth:`aclose`, the task is
        cancelled at once. A call that needs the result awaits the task through
        ``asyncio.shield``."""
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        if self._closed:
            task.cancel()
        return task

    def _ended(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and not isinstance(task.exception(), RpcError | None):
            LOG.error("etcd.chore.failed", exc_info=task.exception())

    async def aclose(self) -> None:
        """Cancel all tasks, and wait until they have ended."""
        self._closed = True
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
