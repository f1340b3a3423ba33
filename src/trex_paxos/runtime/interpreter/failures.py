"""Keeps stored exceptions from holding memory.

An exception holds the local variables of all frames in its traceback. If one of them leads back to
the exception, only the garbage collector can free that cycle. The collector counts objects and not
bytes, so a cycle with a large buffer acts like a leak. Code that stores an exception must therefore
drop either its own reference to it, or the frames.
"""

from __future__ import annotations

from asyncio import CancelledError
from collections import deque
from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Final, TypeVar, TypeVarTuple

FRAMES_MAX: Final = 12
_E = TypeVar("_E", bound=BaseException)
_Args = TypeVarTuple("_Args")


def raised_again(failure: _E) -> _E:
    """``failure`` with only the innermost frames of its traceback, which show the cause. Each
    ``raise`` adds frames, so the traceback would otherwise grow with every call."""
    innermost: deque[TracebackType] = deque(maxlen=FRAMES_MAX)
    entry = failure.__traceback__
    while entry is not None:
        innermost.append(entry)
        entry = entry.tb_next
    return failure.with_traceback(innermost[0] if innermost else None)


def drop_frames(failure: BaseException) -> None:
    """Remove the traceback of ``failure``, and those of the exceptions before it."""
    each: BaseException | None = failure
    while each is not None:
        each = each.with_traceback(None).__context__


async def freed_if_cancelled(work: Callable[[*_Args], Awaitable[None]], *args: *_Args) -> None:
    """Await ``work(*args)``. Use this in a task of an anyio task group if the task handles large
    buffers, because the group leaves each task's cancellation in a reference cycle."""
    try:
        await work(*args)
    except CancelledError as cancelled:
        drop_frames(cancelled)
        raise
