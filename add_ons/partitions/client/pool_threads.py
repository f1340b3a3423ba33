"""The thread pools that a function may use: which threads the function has left running, and
whether a pool has a free thread.

Cancelling a call of ``asyncio.to_thread`` ends only the wait, and the thread goes on. The
function's partition must not be released meanwhile (W1: a partition has one owner). Python has
no call that lists such threads. But asyncio and anyio run each call in a copy of the caller's
context, and the stack of the thread shows that context.
"""

from __future__ import annotations

import asyncio
import functools
import logging
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from contextvars import Context, ContextVar
from types import FrameType
from typing import Final

import anyio

from trex_paxos.partitions.client.waiting import LOG
from trex_paxos.runtime.output.logs import log_event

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
    found = [dict(frame.f_locals) for frame in _frames_of_pools()]
    contexts = (context for names in found for context in _contexts_in(names))
    return {id(context[caller]) for context in contexts if caller in context}


async def probe(group: str, on_full: Callable[[bool], None]) -> None:
    """Probe the thread pools of asyncio and anyio repeatedly, and tell ``on_full`` whether calls
    have to wait. The first probe warns if the threads of a pool cannot be seen. ``group`` names the
    group of workers in that warning."""
    is_first = True
    while are_probed.get():
        trial = asyncio.create_task(_check_threads_are_seen(group) if is_first else _free_threads())
        try:
            while not (await asyncio.wait([trial], timeout=FULL_S))[0]:
                on_full(True)
        finally:
            trial.cancel()
        on_full(False)
        with suppress(RuntimeError):  # the pool is shut down, so no function can use the pool
            trial.result()
        is_first = False
        await anyio.sleep(PROBE_S)


async def _free_threads() -> None:
    """Wait until each pool has had a free thread."""
    async with anyio.to_thread.current_default_thread_limiter():
        pass
    await asyncio.to_thread(threading.get_ident)


async def _check_threads_are_seen(group: str) -> None:
    if not (await _is_seen(anyio.to_thread.run_sync) and await _is_seen(asyncio.to_thread)):
        why = (
            "TRex cannot see the threads of asyncio.to_thread or anyio.to_thread here. A "
            "tracer may wrap their calls, or the library is newer than TRex. Such a thread may "
            "work on beside the next owner. Use partition.run_in_thread for blocking calls"
        )
        fields: dict[str, object] = {"group": group, "why": why}
        log_event(LOG, logging.WARNING, "client.worker.threads_unseen", fields)


async def _is_seen(run_in_pool: Callable[[Callable[[], set[int]]], Awaitable[set[int]]]) -> bool:
    """Whether a thread of that pool can see itself."""
    # Each pool gets its own mark, since a thread still shows one just after its call has ended.
    mark = object()
    caller.set(mark)
    return id(mark) in await run_in_pool(marks_of_threads)


def _frames_of_pools() -> Iterator[FrameType]:
    for innermost in sys._current_frames().values():  # noqa: SLF001 - documented
        frame: FrameType | None = innermost
        while frame is not None:
            # Any function of a pool's module may make the call: their names change with versions.
            if frame.f_globals.get("__name__") in _POOLS:
                yield frame
            frame = frame.f_back


def _contexts_in(names: dict[str, object]) -> Iterator[Context]:
    """Yield the ``contextvars`` context of the call that a thread pool makes in a frame with the
    variables ``names``; nothing if the frame has none."""
    if isinstance(context := names.get("context"), Context):  # anyio's
        yield context
    item = names.get("self")
    task = getattr(item, "task", None)  # the function and its arguments
    call = task[0] if isinstance(task, tuple) else None
    if isinstance(call, functools.partial):
        context = getattr(call.func, "__self__", None)
        if isinstance(context, Context):
            yield context
