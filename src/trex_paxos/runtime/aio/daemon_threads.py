"""Blocking calls in daemon threads, which do not delay the program's exit.

An event loop and the interpreter both wait for the loop's executor threads when they end. A DNS
lookup can keep those threads busy for minutes. And once the main thread has ended, the executors of
the standard library refuse all work, although an embedded voter still runs.
"""

from __future__ import annotations

import _thread
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import ParamSpec, TypeVar

from trex_paxos.runtime.aio.thread_pool import Job

P = ParamSpec("P")
T = TypeVar("T")


async def call_in_thread(call: Callable[[], T], *, awaits_start: bool = True) -> T:
    """Run ``call`` in a new daemon thread, and return the result or raise the exception. If the
    caller is cancelled, the thread is abandoned. Raises ``RuntimeError`` if the program is exiting.

    ``Thread.start`` blocks the event loop until the new thread runs, which takes long while many
    threads are busy. Without ``awaits_start``, a short-lived second thread does that waiting."""
    job = Job(call, ())

    def start() -> None:
        try:
            thread.start()
        except RuntimeError as error:  # the system allows no further thread
            job.end(error)

    thread = threading.Thread(target=job, name="trex-aside", daemon=True)
    if awaits_start:
        thread.start()
    else:
        _thread.start_new_thread(start, ())
    await job.done.wait()
    return job.take()


class DaemonExecutor(ThreadPoolExecutor):
    """An executor that runs each call in a new daemon thread, also while the program exits. The
    base class is ``ThreadPoolExecutor`` because an event loop accepts no other type as the default
    executor."""

    def __init__(self, name: str) -> None:
        super().__init__()
        self._name = name
        self._busy: set[threading.Thread] = set()

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Start the call at once in a new daemon thread, and return the future of its result."""
        future: Future[T] = Future()
        # From now on the future cannot be cancelled, so the thread can always set its result.
        future.set_running_or_notify_cancel()

        def work(future: Future[T]) -> None:
            try:
                future.set_result(fn(*args, **kwargs))
            except BaseException as error:  # noqa: BLE001 - raised by the task that waits
                future.set_exception(error)
                del future  # see runtime/interpreter/failures.py

        thread = threading.Thread(target=work, args=(future,), name=self._name, daemon=True)
        thread.start()
        # A new set, because `shutdown` may be iterating over the old one in another thread.
        self._busy = {thread, *filter(threading.Thread.is_alive, self._busy)}
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: ARG002
        """With ``wait``, wait for the calls in progress. No call is ever queued."""
        for thread in self._busy if wait else ():
            thread.join()
