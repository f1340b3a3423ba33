"""Blocking calls that no program waits for when it ends.

The threads of an event loop's executor are waited for at the end of the loop and of the program. A
name service can keep them busy for minutes.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

T = TypeVar("T")


async def call_aside(call: Callable[[], T]) -> T:
    """What ``call`` returns or raises, in a thread of its own. Whoever stops waiting for it leaves
    it behind. Raises ``RuntimeError`` if the program is ending."""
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
