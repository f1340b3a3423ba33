"""The event ``lost`` of a lease or a lock, for which both tasks and threads can wait."""

from __future__ import annotations

import math
import os
import threading
from collections.abc import Callable
from typing import Any, Final

import anyio

from trex_paxos.client.driver.connection_state import clock_s

SLEPT_S: Final = 1.0
"""Longest wait between checks for expiry, in seconds. The clock of timers stops while the machine
sleeps, so a longer timer would notice an expiry late."""


class LostEvent:
    """An event that is set when a lease is lost."""

    def __init__(self, lost_at_s: Callable[[], float]) -> None:
        """Create it on the client's event loop. ``lost_at_s`` returns the time, by ``clock_s``, at
        which the lease is lost unless it is renewed."""
        self._lost_at_s = lost_at_s
        self._is_set = False
        self._for_tasks: Final = anyio.Event()
        self._for_threads: Final = threading.Event()
        self._loop_thread: Final = threading.current_thread()
        self._process: Final = os.getpid()

    def is_set(self) -> bool:
        """True if the lease is lost."""
        return self._is_set

    def set(self) -> None:
        """Record the loss, and wake all waiters. Call this only on the client's event loop."""
        self._is_set = True
        self._for_tasks.set()
        self._for_threads.set()

    def end_block(self) -> None:
        """Wake the waiting threads, which unlike tasks cannot be cancelled."""
        self._for_threads.set()

    def wait(self, timeout: float | None = None) -> Any:  # noqa: ANN401 - a coroutine or a bool
        """On the client's event loop, return a coroutine that waits for the loss.

        In any other thread, block until the lease is lost, its block ends, or ``timeout`` seconds
        have passed, and return :meth:`is_set`.
        """
        if threading.current_thread() is not self._loop_thread:
            return self._block(math.inf if timeout is None else clock_s() + timeout)
        if timeout is not None:
            raise TypeError(
                "lost.wait() takes a timeout only in a thread. On the client's event loop, await "
                "it inside asyncio.wait_for()"
            )
        return self._for_tasks.wait()

    def _block(self, until_s: float) -> bool:
        while not self._for_threads.is_set():
            now_s, lost_at_s = clock_s(), self._lost_at_s()
            # The event loop cannot report the loss if it is blocked, or is in the parent process.
            if now_s >= lost_at_s or os.getpid() != self._process:
                self._is_set = True
            if self._is_set or now_s >= until_s:
                break
            self._for_threads.wait(min(until_s - now_s, lost_at_s - now_s, SLEPT_S))
        return self._is_set
