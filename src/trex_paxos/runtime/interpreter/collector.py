"""Pauses Python's garbage collector during work that a collection would slow down.

The collector has one switch for the whole process. Pauses are therefore counted, so that one thread
cannot turn it back on while another thread still needs it off.
"""

from __future__ import annotations

import gc
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final


class _Pauses:
    """Counts the pauses, so that the end of one thread's pause does not end that of another."""

    def __init__(self) -> None:
        self._lock = threading.RLock()  # a finalizer may run inside the lock, and pause too
        self._count = 0
        self._was_enabled = False

    def begin(self) -> None:
        with self._lock:
            if not self._count:
                self._was_enabled = gc.isenabled()
                gc.disable()
            self._count += 1

    def end(self) -> None:
        with self._lock:
            self._count -= 1
            if not self._count and self._was_enabled:
                gc.enable()


_PAUSES: Final = _Pauses()


@contextmanager
def collector_paused() -> Iterator[None]:
    """During the block, no collection starts by itself in any thread. A collector that the program
    has turned off stays off."""
    _PAUSES.begin()
    try:
        yield
    finally:
        _PAUSES.end()
