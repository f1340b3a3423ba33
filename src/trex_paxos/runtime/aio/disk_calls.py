"""Lets event-loop code that cannot await make short disk calls, even though the disk may hang.

The call runs in a thread, and the loop blocks on it for at most BRIEF_S (50 ms) or PATIENT_S (1 s),
as the caller chooses. On a healthy disk, this behaves like a plain synchronous call.

A call that hangs in the kernel cannot be cancelled. So once a wait has timed out, no further call
for that path starts until the first one has returned. However often the loop tries, a hung path
blocks it for at most PATIENT_S in total, and ties up one thread. A call that has timed out may
still take effect later.
"""

from __future__ import annotations

import _thread
import logging
import os
import signal
import time
from collections.abc import Callable
from functools import cache
from pathlib import Path
from queue import Empty
from typing import Any, Final, Generic, TypeVar, cast

from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.aio.green_threads import SimpleQueue, has_real_threads
from trex_paxos.runtime.output.logs import log_event

BRIEF_S: Final = 0.05
"""How long a loop waits for an answer that it can do without."""
PATIENT_S: Final = 1.0
"""How long a loop waits for an answer without which it must refuse a caller."""
STALL_S: Final = 4.0
"""A call that has not returned for this long is reported."""
IDLE_S: Final = 30.0
"""A thread without work ends after this time."""
SLICES: Final = 5
"""A wait has this many parts, so that a pause of the whole process uses up only one."""

LOG: Final = logging.getLogger("trex.disk")
T = TypeVar("T")
D = TypeVar("D")


class StalledError(OSError, ConfigError):
    """A disk has not answered in time. Code that handles an unreadable file handles this too."""


def why_stalled(path: Path) -> str:
    """The message for a ``path`` whose disk does not answer."""
    return f"the disk that holds {path} does not answer. Check that disk, or its mount"


class DiskCall(Generic[T]):
    """One call of ``function``, which begins at once in a thread that never delays the exit.

    ``_running`` is held from the creation until :meth:`end`. The outcome is stored before
    ``is_done`` is set, and never changes. So a thread that sees ``is_done`` needs no lock to read
    it.
    """

    def __init__(self, function: Callable[[], T]) -> None:
        self.is_done = False
        self.is_reported = False
        self._began_s = time.monotonic()
        self._function = function
        self._result: T | None = None
        self._error: BaseException | None = None
        self._running = _thread.allocate_lock()
        self._running.acquire()
        if not _threads().begin(self):
            # Without a thread, the call has no time limit. But a healthy disk still answers.
            self.run()
            self.end()

    @property
    def age_s(self) -> float:
        """Seconds since the call began."""
        return time.monotonic() - self._began_s

    def run(self) -> None:
        """Call the function in this thread, and keep the outcome."""
        try:
            self._result = self._function()
        except BaseException as error:  # noqa: BLE001 - raised by `result`
            self._error = error

    def end(self) -> None:
        """Wake those who wait."""
        self.is_done = True
        self._running.release()

    def wait(self, wait_s: float) -> bool:
        """Block for at most ``wait_s``. True if the call has returned."""
        for _ in range(SLICES if wait_s > 0 else 0):
            if self._running.acquire(timeout=wait_s / SLICES):
                # The lock is only a signal, for which another thread may be waiting too.
                self._running.release()
                break
        return self.is_done

    def result(self) -> T:
        """The result or the exception of a call that has returned."""
        if self._error is not None:
            raise self._error
        return cast("T", self._result)


class _Threads:
    """The threads of one process. One is enough until a call hangs.

    Each thread has its own inbox, which is in ``_idle`` only while the thread has no call. So a
    call never queues behind one that hangs.

    :meth:`begin` may choose a thread just as that thread's idle time runs out. Both then try to
    take the inbox out of ``_idle``. ``list.pop`` and ``list.remove`` are atomic, so exactly one
    succeeds. If ``begin`` does, the thread stays for the call. If the thread does, it ends, and
    ``begin`` uses another. So no call is left in an inbox that no thread reads.
    """

    def __init__(self) -> None:
        self.overdue: dict[Path, DiskCall[Any]] = {}
        """For each path, the call whose wait has run out. It may have returned since: only the next
        call for that path removes it."""
        self._idle: list[SimpleQueue[DiskCall[Any]]] = []

    def begin(self, call: DiskCall[Any]) -> bool:
        """False if no thread can be had."""
        try:
            # The thread that has worked last, so that surplus threads reach IDLE_S and end.
            inbox = self._idle.pop()
        except IndexError:
            # A green thread runs in the caller's own thread, which a hung disk would stop too.
            if not has_real_threads():
                return False
            inbox = SimpleQueue()
            try:
                _thread.start_new_thread(self._work, (inbox,))  # `Thread.start` would wait
            except RuntimeError:
                return False
        inbox.put(call)
        return True

    def _work(self, inbox: SimpleQueue[DiskCall[Any]]) -> None:
        # This thread must not take a signal that the main thread has blocked.
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        while True:
            try:
                call = inbox.get(timeout=IDLE_S)
            except Empty:
                try:
                    return self._idle.remove(inbox)
                except ValueError:  # `begin` has just chosen this thread
                    continue
            call.run()
            self._idle.append(inbox)  # first, or the caller's next call would start a thread
            call.end()
            # An idle thread must not keep the function and its result alive.
            del call


@cache
def _threads_of(_process: int) -> _Threads:
    return _Threads()


def _threads() -> _Threads:
    return _threads_of(os.getpid())  # a fork has none of its parent's threads


def _begin(path: Path, function: Callable[[], T], wait_s: float) -> DiskCall[T] | None:
    """Call ``function``, and wait for it. None if an earlier call for ``path`` is in the way."""
    overdue = _threads().overdue
    if earlier := overdue.get(path):
        # The wait counts from the start of the earlier call. Otherwise each caller would block the
        # loop again for the same hung disk.
        if not earlier.wait(wait_s - earlier.age_s):
            if earlier.age_s >= STALL_S and not earlier.is_reported:
                earlier.is_reported = True
                log_event(LOG, logging.WARNING, "process.disk.stalled", {"why": why_stalled(path)})
            return None
        # The loops of two threads may get here for the same call. Only one of them logs.
        if overdue.pop(path, None) and earlier.is_reported:
            log_event(LOG, logging.INFO, "process.disk.resumed", {"path": str(path)})
    call = DiskCall(function)
    if not call.wait(wait_s):
        overdue[path] = call
    return call


def ask_disk(path: Path, function: Callable[[], T]) -> T:
    """What ``function``, which uses ``path``, gives now. Raises :class:`StalledError` after
    PATIENT_S. A late answer is never used. So read files of users or tokens with this: an old
    answer could admit a caller who has been removed since."""
    call = _begin(path, function, PATIENT_S)
    if call is None or not call.is_done:
        raise StalledError(why_stalled(path))
    return call.result()


def stalled_paths() -> list[Path]:
    """The paths for which a call has been hanging for more than PATIENT_S."""
    # A copy, because the loop of another thread may add a path meanwhile.
    calls = _threads().overdue.copy().items()
    return [path for path, call in calls if not call.is_done and call.age_s > PATIENT_S]


class DiskPoll(Generic[T]):
    """A call that is repeated for ``path``. An answer that comes too late is kept for the next
    time, so that a slow disk is still heard.

    Each answer is returned at most once, and never after a newer one. The loop blocks for BRIEF_S,
    or with ``is_patient`` for PATIENT_S.
    """

    def __init__(self, path: Path, *, is_patient: bool = False) -> None:
        self._path = path
        self._is_patient = is_patient
        self._late: DiskCall[T] | None = None
        """This poll's newest call, if its answer has not been returned yet."""

    def __call__(self, function: Callable[[], T], meanwhile: D) -> T | D:
        """The newest answer of ``function``; ``meanwhile`` if none has come since the last time."""
        late = self._late
        call = _begin(self._path, function, PATIENT_S if self._is_patient else BRIEF_S)
        if call is not None and call.is_done:
            self._late = None
            return call.result()
        # The new call has no answer yet, but the previous one has. Without this, a disk that is
        # always slower than the wait would never be heard.
        if late is not None and late.is_done:
            self._late = call
            return late.result()
        # If no call could begin, the earlier one is still worth waiting for.
        self._late = call or late
        return meanwhile
