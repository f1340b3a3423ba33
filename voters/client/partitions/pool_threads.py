"""The thread pools that a function may use: which threads the function has left running, and
whether a pool has a free thread.

Cancelling a call of ``asyncio.to_thread`` ends only the wait, and the thread goes on. The
function's partition must not be released meanwhile (rule 1: a partition has one owner). Python has
no call that lists such threads. But asyncio and anyio run each call in a copy of the caller's
context, and the stack of the thread shows that context.
"""

from __future__ import annotations

import asyncio
import functools
import logging
import sys
from collections.abc import Callable, Iterator
from contextvars import Context, ContextVar
from types import FrameType
from typing import Final

import anyio

from trex_paxos.runtime.aio.stop_iteration import call_in_pool
from trex_paxos.runtime.logs import log_event
from trex_paxos.voters.client.partitions.waiting import LOG

LOOK_S: Final = 0.01
"""Seconds between two checks of the threads."""
PROBE_S: Final = 10.0
"""Seconds between two probes of the pools."""
FULL_S: Final = 5.0
"""A pool that starts no call for this long is full."""
_POOLS: Final = ("concurrent.futures.thread", "anyio._backends._asyncio")

caller: Final[ContextVar[object]] = ContextVar("trex_partition")
"""A task sets this variable to mark the threads that the task and its children call."""
are_probed: Final[ContextVar[bool]] = ContextVar("trex_probes_pools", default=True)
"""A program that forks, and must not have threads, sets this variable to False."""


async def wait_for_threads(mark: object) -> None:
    """Wait until no thread of a pool runs a call that has ``mark`` as its :data:`caller`."""
    while id(mark) in marks_of_threads():
        await anyio.sleep(LOOK_S)


def marks_of_threads() -> set[int]:
    """The ``id`` of the :data:`caller` of each call that a pool is running."""
    return {id(context[caller]) for context in _contexts_of_threads() if caller in context}


async def probe(group: str, on_full: Callable[[bool], None]) -> None:
    """Probe the thread pools of asyncio and anyio repeatedly, and tell ``on_full`` whether calls
    have to wait. Warn once if the threads of a pool cannot be seen. ``group`` names the group of
    workers in that warning."""
    has_warned = False
    while are_probed.get():
        trial = asyncio.create_task(_is_own_thread_seen())
        try:
            while not (await asyncio.wait([trial], timeout=FULL_S))[0]:
                on_full(True)
        finally:
            trial.cancel()
        on_full(False)
        if not (trial.result() or has_warned):
            has_warned = True
            why = (
                "TRex cannot see the threads of asyncio.to_thread or anyio.to_thread here. A "
                "tracer may wrap their calls, or the library is newer than TRex. Such a thread may "
                "work on beside the next owner. Use partition.run_in_thread for blocking calls"
            )
            fields: dict[str, object] = {"group": group, "why": why}
            log_event(LOG, logging.WARNING, "client.worker.threads_unseen", fields)
        await anyio.sleep(PROBE_S)


async def _is_own_thread_seen() -> bool:
    """Make a call in asyncio's pool, and also in anyio's pool if the program is using that pool.
    Returns False if the thread of such a call cannot be seen."""
    mark = object()
    caller.set(mark)
    is_anyio_in_use = anyio.to_thread.current_default_thread_limiter().borrowed_tokens > 0
    try:
        if is_anyio_in_use and id(mark) not in await anyio.to_thread.run_sync(marks_of_threads):
            return False
        return id(mark) in await call_in_pool(marks_of_threads)
    except RuntimeError:  # the pool is shut down, so no function can use the pool
        return True


def _contexts_of_threads() -> Iterator[Context]:
    for innermost in sys._current_frames().values():  # noqa: SLF001 - documented
        frame: FrameType | None = innermost
        while frame is not None:
            # Any function of a pool's module may make the call: their names change with versions.
            if frame.f_globals.get("__name__") in _POOLS:
                yield from _contexts_in(frame)
            frame = frame.f_back


def _contexts_in(frame: FrameType) -> Iterator[Context]:
    """Yield the ``contextvars`` context of the call that a thread pool makes in ``frame``; nothing
    if the frame has none."""
    names = frame.f_locals
    if isinstance(context := names.get("context"), Context):  # anyio's
        yield context
    item = names.get("self")
    task = getattr(item, "task", None)  # from Python 3.14: the function and its arguments
    call = task[0] if isinstance(task, tuple) else getattr(item, "fn", None)
    if isinstance(call, functools.partial):
        context = getattr(call.func, "__self__", None)
        if isinstance(context, Context):
            yield context
