"""Running an ``async def`` that never waits as a plain function.

One replica applies commands on an event loop, and another in a thread without one. So that both get
the same result, the method runs in no task, and sees a stand-in loop that refuses all work.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final, NoReturn


class _WouldWait(BaseException):
    """Raised where a method waits.

    Like a cancellation, this exception passes ``except Exception``, so that a loop of retries ends.
    """


class _RefusingLoop:
    """The stand-in for the running loop while a method runs.

    With no running loop at all, ``asyncio.get_event_loop`` would still find the voter's loop.
    """

    def __getattr__(self, name: str) -> Callable[..., NoReturn]:
        if name.startswith("_"):  # copy and pickle look for such names
            raise AttributeError(name)
        return _refuse


def _refuse(*args: object, **_kwargs: object) -> NoReturn:
    for each in args:
        if inspect.iscoroutine(each):
            each.close()  # else Python warns that the coroutine was never awaited
    raise _WouldWait


_LOOP: Final[Any] = _RefusingLoop()
"""All calls share one loop object, because an asyncio lock that was once contended refuses any
other loop from then on.
"""


def as_plain(title: str, function: Callable[..., Any]) -> Callable[..., Any]:
    """The method ``title`` as a plain function.

    Returns ``function`` itself, unless ``function`` is async or decorates an async function. If the
    method waits, the call raises ``RuntimeError``.
    """
    if not any(map(inspect.iscoroutinefunction, (function, inspect.unwrap(function)))):
        return function

    @functools.wraps(function)
    def plain(*args: object, **kwargs: object) -> object:
        try:
            with _apart_from_the_loop():
                value = function(*args, **kwargs)
                return _result_of(value) if inspect.isawaitable(value) else value
        except _WouldWait as error:
            raise RuntimeError(
                f"{title} tried to wait or to use the event loop, and was stopped there. A replica "
                "runs each method to its end at once. Sleep, start tasks and do I/O in the caller, "
                "and pass the outcome as an argument"
            ).with_traceback(error.__traceback__) from None

    return plain


def _result_of(awaitable: Awaitable[object]) -> object:
    steps = awaitable.__await__()
    try:
        next(steps)
        while True:  # a `finally` may wait again
            steps.throw(_WouldWait())
    except StopIteration as end:
        return end.value


@contextmanager
def _apart_from_the_loop() -> Iterator[None]:
    """Hide this thread's loop and task, through asyncio's functions for authors of event loops."""
    loop: Any = asyncio._get_running_loop()  # noqa: SLF001
    task = loop and asyncio.current_task(loop)
    hooks = sys.get_asyncgen_hooks()
    if task:  # the task belongs to the thread, and is seen with any loop
        asyncio._leave_task(loop, task)  # noqa: SLF001
    asyncio._set_running_loop(_LOOP)  # noqa: SLF001
    sys.set_asyncgen_hooks(None, None)  # the loop's hooks would close an unfinished generator later
    try:
        yield
    finally:
        sys.set_asyncgen_hooks(*hooks)
        asyncio._set_running_loop(loop)  # noqa: SLF001
        if task:
            asyncio._enter_task(loop, task)  # noqa: SLF001
