"""Runs a member's health check, which is a function, a URL or a command."""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Callable
from functools import partial
from typing import Final, TypeAlias

import anyio

from trex_paxos.client.failure_note import error_text
from trex_paxos.client.holding.health import Outcome, Result
from trex_paxos.client.holding.probes import CheckFailedError, Command, Url
from trex_paxos.runtime.aio.green_threads import has_real_threads
from trex_paxos.runtime.aio.thread_pool import Workers, tell

Check: TypeAlias = str | Callable[[], object]

CLEAN_UP_S: Final = 1.25
ERROR_BYTES_MAX: Final = 200


class Checker:
    """Runs the ``check`` of the member at ``address``, never twice at a time. Raises ``ValueError``
    or ``TypeError`` if that is no check."""

    def __init__(self, check: Check, timeout_s: float, address: str | None = None) -> None:
        self.timeout_s = timeout_s
        self.unclear_type = ""
        """The type of the function's last result that was neither a boolean nor None."""
        self._function = Url(check, timeout_s, address) if isinstance(check, str) else check
        if not callable(self._function):
            raise TypeError(f"check must be a function or a URL, not {check!r:.100}")
        self._running: list[asyncio.Future[Result] | asyncio.Future[object]] = []
        """The task of the last check, and the result of its thread."""
        self._thread: Workers | None = None

    async def result(self) -> Result:
        """Check once."""
        result = await self._call_in_time()
        output = self._function.output if isinstance(self._function, Url | Command) else b""
        text = output.decode(errors="replace")
        return Result(result.outcome, _short(result.error), _line(text))

    async def _call_in_time(self) -> Result:
        with anyio.move_on_after(self.timeout_s):
            await self._wait_idle()
            # A task of its own, because a function may ignore its cancellation.
            task = asyncio.create_task(self._call())
            self._running = [task]
            try:
                await asyncio.wait([task])
            finally:
                task.cancel()
            if task.cancelled():
                return Result(Outcome.ERROR, "the check was cancelled")
            return task.result()
        return Result(Outcome.ERROR, f"the check has not ended within {self.timeout_s:g} s")

    async def close(self) -> None:
        """Give a cancelled check time to clean up. A thread ends only when its check returns."""
        if self._thread:
            self._thread.close()
            self._thread = None
        if self._running:
            await asyncio.wait(self._running[:1], timeout=CLEAN_UP_S)

    async def _wait_idle(self) -> None:
        """Wait until the last check has ended."""
        if not all(each.done() for each in self._running):
            await asyncio.wait(self._running)

    async def _call(self) -> Result:
        try:
            if isinstance(self._function, Command) or inspect.iscoroutinefunction(self._function):
                result: object = await self._function()
            else:
                outcome = self._call_in_thread()
                self._running.append(outcome)
                result = await asyncio.shield(outcome)
                if inspect.isawaitable(result):
                    result = await result
            if isinstance(result, Result):
                return result
            if isinstance(result, BaseException):
                return _failure(result)
            if not isinstance(result, bool | None):
                self.unclear_type = type(result).__name__
            if result is None or result:
                return Result(Outcome.PASSED)
            return Result(Outcome.NO, f"the check returned {result!r}")
        except (Exception, SystemExit) as error:  # noqa: BLE001 - whatever the program raises
            return _failure(error)

    def _call_in_thread(self) -> asyncio.Future[object]:
        """What the function returns, or the result for what it raises. The thread is not shared: a
        hung check must neither take a thread that the client needs, nor delay the program's exit.
        """
        loop = asyncio.get_running_loop()
        outcome: asyncio.Future[object] = loop.create_future()

        def run() -> None:
            try:
                result = self._function()
            except BaseException as error:  # noqa: BLE001 - whatever the program raises
                result = _failure(error)  # the error itself would hold the answer in a cycle
            tell(loop, partial(outcome.set_result, result))

        # Starting a thread is expensive. But a program's function gets a new one each time,
        # because its libraries may keep a dead connection for as long as the thread lives.
        if isinstance(self._function, Url) and has_real_threads():
            self._thread = self._thread or Workers("trex-check")
            self._thread.submit(run)
        else:
            threading.Thread(target=run, name="trex-check", daemon=True).start()
        return outcome


def _failure(error: BaseException) -> Result:
    if isinstance(error, CheckFailedError):
        return Result(error.outcome, str(error))
    return Result(Outcome.ERROR, error_text(error))


def _short(text: str) -> str:
    start = " ".join(text.split()).encode(errors="replace")[:ERROR_BYTES_MAX]
    return _line(start.decode(errors="ignore"))


def _line(text: str) -> str:
    return "".join(each if each.isprintable() else "?" for each in " ".join(text.split()))
