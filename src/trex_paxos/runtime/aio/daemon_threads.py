"""Blocking calls in daemon threads, which do not delay the program's exit.

An event loop and the interpreter both wait for the loop's executor threads when they end. A DNS
lookup can keep those threads busy for minutes. And once the main thread has ended, the executors of
the standard library refuse all work, although an embedded voter still runs.
"""

from __future__ import annotations

import _thread
import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import ParamSpec, TypeVar

from trex_paxos.runtime.aio.stop_iteration import call_for_future

P = ParamSpec("P")
T = TypeVar("T")


async def call_in_thread(call: Callable[[], T], *, awaits_start: bool = True) -> T:
    """Run ``call`` in a new daemon thread, and return the result or raise the exception. If the
    caller is cancelled, the thread is abandoned. Raises ``RuntimeError`` if the program is exiting.

    ``Thread.start`` blocks the event loop until the new thread runs, which takes long while many
    threads are busy. Without ``awaits_start``, a short-lived second thread does that waiting."""
    loop = asyncio.get_running_loop()
    answered: asyncio.Future[T] = loop.create_future()

    def settle(result: T | None, error: BaseException | None) -> None:
        # The caller was cancelled, and a cancelled future refuses a result.
        if answered.done():
            return
        if error is not None:
            answered.set_exception(error)
        else:
            answered.set_result(result)  # type: ignore[arg-type]  # there was no error

    def work() -> None:
        result, failure = None, None
        try:
            result = call_for_future(call)
        except BaseException as error:  # noqa: BLE001 - raised by the task that waits
            failure = error
        with suppress(RuntimeError):  # the loop has ended
            loop.call_soon_threadsafe(settle, result, failure)

    def start() -> None:
        try:
            thread.start()
        except RuntimeError as error:  # the system allows no further thread
            with suppress(RuntimeError):
                loop.call_soon_threadsafe(settle, None, error)

    thread = threading.Thread(target=work, name="trex-aside", daemon=True)
    if awaits_start:
        thread.start()
    else:
        _thread.start_new_thread(start, ())
    return await answered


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

        def work() -> None:
            try:
                future.set_result(call_for_future(fn, *args, **kwargs))
            except BaseException as error:  # noqa: BLE001 - raised by the task that waits
                future.set_exception(error)

        thread = threading.Thread(target=work, name=self._name, daemon=True)
        thread.start()
        # A new set, because `shutdown` may be iterating over the old one in another thread.
        self._busy = {thread, *filter(threading.Thread.is_alive, self._busy)}
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: ARG002
        """With ``wait``, wait for the calls in progress. No call is ever queued."""
        for thread in self._busy if wait else ():
            thread.join()
