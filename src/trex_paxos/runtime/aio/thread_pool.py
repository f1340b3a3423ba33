"""A thread pool that starts all its threads in advance, so that starting one cannot hang the loop.

A listener starts all its worker threads when it is opened. Any later thread would be started by the
event loop. If memory is short, for example because of a query, a new thread can die before it
signals that it has started, and ``threading.Thread.start`` would then block the loop forever.
"""

from __future__ import annotations

import asyncio
import os
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final, Generic, TypeVar, TypeVarTuple, cast

import anyio

from trex_paxos.runtime.aio.green_threads import SimpleQueue
from trex_paxos.runtime.system.portable import IS_LINUX

TELL_ATTEMPTS: Final = 400
TELL_AGAIN_S: Final = 0.05
LOWEST_PRIORITY: Final = 19

_R = TypeVar("_R")
_Args = TypeVarTuple("_Args")


class Workers:
    """A pool of ``count`` threads, started at once, that take jobs in order. They are daemon
    threads, so a job that cannot be interrupted does not delay the program's exit.

    Until :meth:`close`, exactly ``count`` threads take jobs: a retired thread has a replacement,
    and takes no more. So ``count`` end marks (None) in the queue end them all. With one thread that
    is never retired, jobs never overlap, and what only they use needs no lock.
    """

    def __init__(self, name: str, count: int = 1) -> None:
        self._jobs: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._count: Final = count
        self._closed = False
        self._retired: Final[set[threading.Thread]] = set()
        for number in range(1, count + 1):
            threading.Thread(target=self._work, name=f"{name}-{number}", daemon=True).start()

    def submit(self, job: Callable[[], None]) -> None:
        """Queue ``job``, which must not raise, for the next free thread. Any thread may call this.
        Raises ``RuntimeError`` after :meth:`close`."""
        if self._closed:
            raise RuntimeError("this thread pool is closed")
        self._jobs.put(job)

    async def run(
        self,
        function: Callable[[*_Args], _R],
        *args: *_Args,
        abandon_on_cancel: bool = False,
    ) -> _R:
        """Run ``function(*args)`` in the pool, and return the result or raise the exception.

        Needs asyncio. If cancelled, this method still waits for the call to end, unless
        ``abandon_on_cancel``.
        """
        job = Job(function, args)
        self.submit(job)
        # A thread cannot be interrupted. A cancelled caller that left at once could close what the
        # job is still using. So the cancellation is kept, and raised when the job has ended.
        cancelled: asyncio.CancelledError | None = None
        with anyio.CancelScope(shield=not abandon_on_cancel):
            while not job.done.is_set():
                try:
                    await job.done.wait()
                except asyncio.CancelledError as error:  # asyncio's cancel ignores the shield
                    if abandon_on_cancel:
                        raise
                    cancelled = error
        if cancelled is not None:
            try:
                raise cancelled
            finally:
                del cancelled  # see runtime/interpreter/failures.py
        return job.take()

    def retire(self, thread: threading.Thread) -> None:
        """Replace ``thread``, whose job takes too long, and give that thread the lowest priority.
        The thread ends after that job, because only root may raise a priority. Call this before the
        job returns, and not on the event loop. Raises ``RuntimeError`` if no thread can be
        started."""
        # First the replacement: if it cannot start, the old thread stays in the pool.
        threading.Thread(target=self._work, name=thread.name, daemon=True).start()
        self._retired.add(thread)
        assert thread.native_id is not None
        if IS_LINUX:  # elsewhere the id of a thread could be that of another process
            with suppress(OSError):
                os.setpriority(os.PRIO_PROCESS, thread.native_id, LOWEST_PRIORITY)

    def close(self) -> None:
        """Let the threads end once they have finished the jobs already submitted."""
        if self._closed:
            return
        self._closed = True
        for _ in range(self._count):
            self._jobs.put(None)

    def _work(self) -> None:
        thread = threading.current_thread()
        while thread not in self._retired and (job := self._jobs.get()) is not None:
            with suppress(MemoryError):  # not even enough memory to report the error
                job()
            del job  # free the job's memory now: the next job may be a long time away
        self._retired.discard(thread)


class Job(Generic[_R, *_Args]):
    """A call and the outcome. ``done`` is set in the event loop that created the job.

    The thread stores the outcome before it tells the loop, which reads it only after ``done``.
    """

    def __init__(self, function: Callable[[*_Args], _R], args: tuple[*_Args]) -> None:
        self.done: Final = asyncio.Event()
        self._result: _R | None = None
        self._error: BaseException | None = None
        self._function = function
        self._args = args
        self._loop = asyncio.get_running_loop()

    def __call__(self) -> None:
        """Make the call in this thread."""
        try:
            self._result = self._function(*self._args)
        except BaseException as error:  # noqa: BLE001 - raised again in the loop
            self.end(error)
            del self  # see runtime/interpreter/failures.py
        else:
            self.end(None)

    def end(self, error: BaseException | None) -> None:
        """Tell the loop that the call has returned, or has failed with ``error``."""
        self._error = error
        tell(self._loop, self.done.set)

    def take(self) -> _R:
        """Return the result or raise the exception. Call this only once, after ``done``."""
        if self._error is not None:
            try:
                raise self._error
            finally:
                self._error = None
        return cast("_R", self._result)


def tell(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> None:
    """Schedule ``callback`` on ``loop`` from another thread. After a ``MemoryError``, retry for
    about 20 s. Does nothing if the loop is closed."""
    for _ in range(TELL_ATTEMPTS):
        try:
            loop.call_soon_threadsafe(callback)
        except MemoryError:
            # A query may soon free its memory. Without the callback, a task would wait for ever.
            time.sleep(TELL_AGAIN_S)
        except RuntimeError:
            return
        else:
            return
