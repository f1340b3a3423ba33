"""Finds the threads that a cancelled function has left behind.

Cancelling a call of ``asyncio.to_thread`` ends only the wait, and the thread goes on. Its
partition must not be released meanwhile (rule 1). Python has no call that lists such threads. But
asyncio and anyio run each in a copy of the caller's context, and the stack of the thread shows it.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Iterator
from contextvars import Context, ContextVar
from types import FrameType
from typing import Final

import anyio

LOOK_S: Final = 0.01
"""Seconds between two looks at the threads."""
_POOLS: Final = ("concurrent.futures.thread", "anyio._backends._asyncio")

caller: Final[ContextVar[object]] = ContextVar("trex_partition")
"""Set in a task, it marks the threads that this task and its children call."""


async def wait_for_threads(mark: object) -> None:
    """Wait until no thread of a pool runs a call that has ``mark`` as its :data:`caller`."""
    while any(context.get(caller) is mark for context in _contexts_of_threads()):
        await anyio.sleep(LOOK_S)


def _contexts_of_threads() -> Iterator[Context]:
    for innermost in sys._current_frames().values():  # noqa: SLF001 - documented
        frame: FrameType | None = innermost
        while frame is not None:
            if frame.f_code.co_name == "run" and frame.f_globals.get("__name__") in _POOLS:
                yield from _contexts_in(frame)
            frame = frame.f_back


def _contexts_in(frame: FrameType) -> Iterator[Context]:
    """The context of the call that a pool makes in ``frame``."""
    names = frame.f_locals
    if isinstance(context := names.get("context"), Context):  # anyio's
        yield context
    item = names.get("self")
    call = getattr(item, "fn", None) or getattr(item, "task", (None,))[0]  # the latter from 3.14
    if isinstance(call, functools.partial):
        context = getattr(call.func, "__self__", None)
        if isinstance(context, Context):
            yield context
