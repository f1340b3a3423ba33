"""Converts ``StopIteration`` to ``RuntimeError`` in calls whose result goes into an asyncio future.

A function can raise ``StopIteration`` by accident, by calling ``next`` on an empty iterator. A
future converts that exception itself, but its message blames generators instead of the function.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")


def call_for_future(function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
    """Call ``function``. A ``StopIteration`` becomes a ``RuntimeError``, as in a coroutine."""
    try:
        return function(*args, **kwargs)
    except StopIteration as error:
        raise RuntimeError(f"The function raised {error!r}") from error


async def call_in_pool(function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
    """Like ``asyncio.to_thread``, but a ``StopIteration`` from ``function`` becomes a
    ``RuntimeError``."""
    return await asyncio.to_thread(call_for_future, function, *args, **kwargs)
