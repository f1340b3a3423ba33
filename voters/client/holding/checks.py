"""Runs the check of a member: a function, a URL, or a command."""

from __future__ import annotations

import asyncio
import concurrent.futures
import http.client
import inspect
import os
import signal
import socket
import ssl
import subprocess
import threading
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from typing import Final, TypeAlias
from urllib.parse import SplitResult, urlsplit

import anyio

from trex_paxos.voters.client.failure_note import error_text

Check: TypeAlias = str | Callable[[], object]

EVERY_S: Final = 1.0
"""Seconds from the start of one check to the start of the next."""
TIMEOUT_S: Final = 1.25
"""A check that takes longer has failed. So a hung program is down within 5 seconds."""
POLL_S: Final = 0.01
ERROR_BYTES_MAX: Final = 200
BODY_BYTES_MAX: Final = 64 << 10


class CheckFailedError(Exception):
    """The text is the whole reason."""


class Checker:
    """Runs ``check``, never twice at a time. Raises ``ValueError`` or ``TypeError`` if that is no
    check."""

    def __init__(self, check: Check) -> None:
        self._function = check_of_url(check) if isinstance(check, str) else check
        if not callable(self._function):
            raise TypeError(f"check must be a function or a URL, not {check!r:.100}")
        self._running: list[asyncio.Future[str] | asyncio.Future[object]] = []
        """The task of the last check, and the result of its thread."""

    async def error(self) -> str:
        """Check once. Returns why the check has failed, or "" if it has passed."""
        with anyio.move_on_after(TIMEOUT_S):
            await self._wait_idle()
            # A task of its own, because a function may ignore its cancellation.
            task = asyncio.create_task(self._call())
            self._running = [task]
            try:
                await asyncio.wait([task])
            finally:
                task.cancel()
            return "the check was cancelled" if task.cancelled() else _short(task.result())
        return f"the check has not ended within {TIMEOUT_S:g} s"

    async def close(self) -> None:
        """Give a cancelled check time to clean up. A thread cannot be cancelled, and is left."""
        if self._running:
            await asyncio.wait(self._running[:1], timeout=TIMEOUT_S)

    async def _wait_idle(self) -> None:
        """Wait until the last check has ended."""
        if self._running:
            await asyncio.wait(self._running)

    async def _call(self) -> str:
        try:
            if inspect.iscoroutinefunction(self._function):
                result = await self._function()
            else:
                outcome = _in_thread(self._function)
                self._running.append(outcome)
                result = await asyncio.shield(outcome)
                if inspect.isawaitable(result):
                    result = await result
            if isinstance(result, BaseException):
                return _why(result)
            return "" if result is None or result else f"the check returned {result!r}"
        except (Exception, SystemExit) as error:  # noqa: BLE001 - whatever the program raises
            return _why(error)


def _why(error: BaseException) -> str:
    return str(error) if isinstance(error, CheckFailedError) else error_text(error)


def _short(text: str) -> str:
    line = " ".join(text.split()).encode(errors="replace")[:ERROR_BYTES_MAX]
    return "".join(each if each.isprintable() else "?" for each in line.decode(errors="ignore"))


def _in_thread(function: Callable[[], object]) -> asyncio.Future[object]:
    """What ``function`` returns or raises. The thread is in no pool: a hung check must neither take
    a thread that the client needs, nor keep the program from ending."""
    outcome: concurrent.futures.Future[object] = concurrent.futures.Future()

    def run() -> None:
        try:
            outcome.set_result(function())
        except BaseException as error:  # noqa: BLE001 - whatever the program raises
            outcome.set_result(error)

    threading.Thread(target=run, name="trex-check", daemon=True).start()
    return asyncio.wrap_future(outcome)


def check_of_url(text: str) -> Callable[[], object]:
    """The function that checks the URL ``text``. Raises ``ValueError`` for any other text."""
    with suppress(ValueError):  # of a malformed host or port
        url = urlsplit(text)
        is_plain = text.isascii() and text.isprintable() and " " not in text
        if is_plain and url.hostname and url.port != 0 and url.username is None:
            if url.scheme == "tcp" and url.port and url.path in ("", "/"):
                return partial(_connect, url.hostname, url.port)
            if url.scheme == "http":
                return partial(_get, url, None)
            if url.scheme == "https":
                return partial(_get, url, ssl.create_default_context())
    raise ValueError(
        f"{text!r} cannot be checked. Give http://HOST:PORT/PATH, https://HOST:PORT/PATH or "
        "tcp://HOST:PORT, in ASCII, without spaces or a user's name"
    )


def _connect(host: str, port: int) -> None:
    with socket.create_connection((host, port), TIMEOUT_S) as connection, suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)  # a process forked just now has the socket too


def _get(url: SplitResult, tls: ssl.SSLContext | None) -> None:
    """Uses no proxy and follows no redirect: another server's answer says nothing of this one."""
    connection = (
        http.client.HTTPSConnection(url.netloc, timeout=TIMEOUT_S, context=tls)
        if tls
        else http.client.HTTPConnection(url.netloc, timeout=TIMEOUT_S)
    )
    target = (url.path or "/") + (f"?{url.query}" if url.query else "")
    with closing(connection):
        connection.request("GET", target, headers={"Connection": "close", "User-Agent": "trex"})
        with connection.getresponse() as response:
            if not http.client.OK <= response.status < http.client.MULTIPLE_CHOICES:
                raise CheckFailedError(f"HTTP status {response.status}")
            response.read(BODY_BYTES_MAX)  # a server may hang in the middle of its answer


async def run_command(command: str) -> None:
    """A check that passes if the shell's ``command`` ends with 0. No process of it stays behind.
    Its output is not kept, since every listener can read a member's error."""
    # asyncio's own call, if cancelled during the start, would leave the shell's children running.
    process = subprocess.Popen(  # noqa: ASYNC220, S602
        command,
        shell=True,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
    try:
        if code := await _exit_code(process):
            raise CheckFailedError(f"the command ended with {code}")
    finally:
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, signal.SIGKILL)
        await _exit_code(process)


async def _exit_code(process: subprocess.Popen[bytes]) -> int:
    while (code := process.poll()) is None:
        await anyio.sleep(POLL_S)
    return code
