"""Small jobs on a disk that a voter or its archive does often, and can do without."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final

from trex_paxos.runtime.aio.thread_pool import Workers

WAIT_S: Final = 0.1
"""Seconds for which the caller waits for a job."""


class Errands:
    """Runs one job at a time in a thread, which starts with the first job. On a healthy disk, that
    is like a plain call. A disk that hangs costs the caller WAIT_S, once."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._thread: Workers | None = None
        self._busy = threading.Lock()
        self._error: Exception | None = None

    def run(self, job: Callable[[], object]) -> None:
        """Run ``job``, unless the previous one still runs. Raises the exception of the job, or of
        an earlier one that has ended late."""
        if self._busy.acquire(blocking=False):
            self._thread = self._thread or Workers(self._name)
            self._thread.submit(lambda: self._work(job))
            self.wait(WAIT_S)
        if (error := self._error) is not None:
            self._error = None
            raise error

    def wait(self, limit_s: float) -> bool:
        """Return True as soon as no job runs, or False after ``limit_s`` seconds."""
        is_idle = self._busy.acquire(timeout=limit_s)
        if is_idle:
            self._busy.release()
        return is_idle

    def close(self) -> None:
        """Let the thread end after its job."""
        if self._thread is not None:
            self._thread.close()
            self._thread = None

    def _work(self, job: Callable[[], object]) -> None:
        try:
            job()
        except Exception as error:  # noqa: BLE001 - raised by `run`
            self._error = error
        finally:
            self._busy.release()
