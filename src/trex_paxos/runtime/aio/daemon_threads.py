"""Blocking calls in daemon threads, which do not delay the program's exit.

An event loop and the interpreter both wait for the loop's executor threads when they end. A DNS
lookup can keep those threads busy for minutes.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

T = TypeVar("T")


async def call_aside(call: Callable[[], T]) -> T:
    """Run ``call`` in a new daemon thread, and return its result or raise its exception. If the
    caller is cancelled, the thread is abandoned. Raises ``RuntimeError`` if the program is
    exiting."""
    loop = asyncio.get_running_loop()
    answered: asyncio.Future[T] = loop.create_future()

    def settle(result: T | None, error: BaseException | None) -> None:
        if answered.done():
            return
        if error is not None:
            answered.set_exception(error)
        else:
            answered.set_result(result)  # type: ignore[arg-type]  # there was no error

    def work() -> None:
        result, failure = None, None
        try:
            result = call()
        except BaseException as error:  # noqa: BLE001 - raised by the task that waits
            failure = error
        with suppress(RuntimeError):  # the loop has ended
            loop.call_soon_threadsafe(settle, result, failure)

    threading.Thread(target=work, name="trex-aside", daemon=True).start()
    return await answered
