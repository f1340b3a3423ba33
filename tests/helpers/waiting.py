"""Waiting for a condition, with a deadline. A busy machine makes a test slower, but not fail."""

from __future__ import annotations

import asyncio
import ctypes
import os
import time
from collections.abc import Callable
from typing import TypeVar

import anyio

T = TypeVar("T")
SOON_S = 60.0
SYS_PIDFD_OPEN = 434


def until(
    look: Callable[[], T],
    within_s: float = SOON_S,
    *,
    every_s: float = 0.05,
    explain: Callable[[], object] = lambda: "",
) -> T:
    """The first true result of ``look``. At the deadline, it fails with the text of ``explain``."""
    ends_s = time.monotonic() + within_s
    while not (found := look()):
        assert time.monotonic() < ends_s, f"still false after {within_s:g} s. {explain()}"
        time.sleep(every_s)
    return found


async def until_async(
    look: Callable[[], T],
    within_s: float = SOON_S,
    *,
    every_s: float = 0.002,
    woken_by: asyncio.Event | None = None,
) -> T:
    """The first true result of ``look``. Raises ``TimeoutError`` at the deadline.

    With ``woken_by``, it looks again only when that event is set, and not ``every_s`` seconds.
    """
    with anyio.fail_after(within_s):
        while not (found := look()):
            if woken_by is None:
                await anyio.sleep(every_s)
            else:
                woken_by.clear()
                await woken_by.wait()
    return found


def handle_of(pid: int) -> int:
    """A descriptor that is readable once the process has ended. It is ``os.pidfd_open``, which some
    builds of Python lack. Raises ``ProcessLookupError``."""
    handle = ctypes.CDLL(None, use_errno=True).syscall(SYS_PIDFD_OPEN, pid, 0)
    if handle < 0:
        raise OSError(number := ctypes.get_errno(), os.strerror(number))
    return handle
