"""Runs a child process, restarts it whenever it exits, and makes it exit with its parent (the
*owner*).

The child receives its configuration as arguments, and prints ``ready`` once it is working. However
the owner exits, the child's standard input is closed, which makes the child exit too
(:func:`watch_owner`). The owner keeps working while the child is down.

In one of TRex's own programs, the child shares the owner's standard error. In any other program,
the child's log lines are passed to that program's ``logging``. The output of a child is also passed
to ``logging`` after a failed start, so that even the traceback of a failed import becomes a log
event whose repetitions are counted.
"""

from __future__ import annotations

import asyncio
import logging
import os
import queue
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

import anyio

from trex_paxos.core.pacing import Doubling
from trex_paxos.runtime.aio.forks import keep_from_children, pass_to_children
from trex_paxos.runtime.output.logs import LEVELS, log_event, log_line, logs_to_stderr
from trex_paxos.runtime.processes.executable import NoInterpreterError, python_executable

RESTART_S_MIN: Final = 0.5
RESTART_S_MAX: Final = 10.0
"""The first and the longest delay before a child is restarted, in seconds."""
END_S_MAX: Final = 2.0
"""Seconds that a child may take to exit after standard input is closed."""
TRACEBACK_BYTES_MAX: Final = 1 << 15
"""A longer traceback of a child is logged in several events."""


class Supervisor:
    """A supervised ``python -m`` process with ``arguments``; :meth:`run` keeps the process running.
    The events in ``logger`` have the prefix ``name`` and include ``fields``. The child inherits the
    file descriptors ``fds``. ``hear`` is called with each report of the child (:func:`reporter`),
    and with b"" when the child ends."""

    def __init__(
        self,
        arguments: Sequence[str],
        logger: logging.Logger,
        name: str,
        fields: Mapping[str, object],
        fds: Sequence[int] = (),
        hear: Callable[[bytes], None] | None = None,
    ) -> None:
        self._arguments = arguments
        self._logger = logger
        self._name = name
        self._fields = fields
        self._fds = fds
        self._hear = hear
        self._process: asyncio.subprocess.Process | None = None
        self._line = b""
        self._was_ready = True
        """False from the start of a child until that child is ready."""
        self.is_down = False
        """True if the child has ended or could not be started, and is not ready again yet."""

    def tell(self, line: bytes) -> None:
        """Write ``line`` to the child's standard input, now and first after each restart."""
        self._line = line
        self._write_line()

    def report(self, line: bytes) -> None:
        """Write ``line`` once to the child's standard input. Drop the line if no child runs, or
        earlier lines are still buffered: another will follow."""
        pipe = self._open_pipe()
        if pipe is not None and self.takes_reports:
            pipe.write(line)

    @property
    def takes_reports(self) -> bool:
        """True if :meth:`report` would not drop a line now."""
        pipe = self._open_pipe()
        return pipe is not None and not pipe.transport.get_write_buffer_size()

    def _write_line(self) -> None:
        if (pipe := self._open_pipe()) is not None:
            pipe.write(self._line)

    def _open_pipe(self) -> asyncio.StreamWriter | None:
        """The child's standard input, if open. The pipe may close before the child's exit is
        known."""
        pipe = self._process.stdin if self._process is not None else None
        return None if pipe is None or pipe.is_closing() else pipe

    async def run(self, newest: Callable[[], Sequence[str]] = tuple) -> None:
        """Run the child until cancelled, and try again whenever the child exits or cannot be
        started. ``newest`` gives further arguments at each start. In a program that has no Python
        interpreter, this only logs an error and waits."""
        pause = Doubling(RESTART_S_MIN, RESTART_S_MAX)
        loop = asyncio.get_running_loop()
        pass_to_children(self._fds)
        while True:
            started_s = loop.time()
            try:
                child = await self._start(newest())
            except NoInterpreterError as error:
                self.is_down = True
                self._log(logging.ERROR, "ended", why=f"the process cannot be started: {error}")
                await anyio.sleep_forever()
            except OSError as error:  # no memory, no free pid, or the interpreter is being replaced
                ending: dict[str, object] = {"why": f"the process cannot be started: {error}"}
            else:
                ending = {"code": await self._wait_for_exit(child)}
            self.is_down = True
            if loop.time() - started_s > RESTART_S_MAX:
                pause.reset()
            self._log(logging.WARNING, "ended", **ending, again_s=pause.current)
            await asyncio.sleep(pause.take())

    async def _start(self, more_arguments: Sequence[str]) -> asyncio.subprocess.Process:
        python = python_executable()
        embedded = not logs_to_stderr()
        is_relayed = embedded or not self._was_ready
        variables = {"TREX_LOG_LEVEL": self._level()} if embedded else {}
        if python != sys.executable:  # a server such as uWSGI has its own options for the path
            paths = (str(each) for each in sys.path if each not in ("", "."))
            variables["PYTHONPATH"] = os.pathsep.join(paths)
        return await asyncio.create_subprocess_exec(
            python,
            *("-P", "-m", *self._arguments, *more_arguments),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE if is_relayed else None,
            env={**os.environ, **variables} if variables else None,
            start_new_session=True,  # Ctrl-C is for the owner, which then ends the child
            pass_fds=self._fds,
        )

    async def _wait_for_exit(self, child: asyncio.subprocess.Process) -> int:
        """Exchange lines with ``child`` until the child exits, and return the exit code."""
        self._process = child
        self._was_ready = False
        _keep_input(child)
        relay = asyncio.create_task(self._relay(child.stderr))
        self._write_line()
        try:
            assert child.stdout is not None
            if (await child.stdout.readline()).strip() == b"ready":
                self.is_down = False
                self._was_ready = True
                self._log(logging.INFO, "ready", pid=child.pid)
            if self._hear is not None:
                async for line in child.stdout:
                    self._hear(line)
                self._hear(b"")
            return await child.wait()
        finally:
            self._process = None
            await asyncio.shield(_end(child, relay))

    def _level(self) -> str:
        """The lowest log level that is enabled for the supervisor's logger."""
        numbers = logging.getLevelNamesMapping()
        return next((each for each in LEVELS if self._logger.isEnabledFor(numbers[each])), "ERROR")

    async def _relay(self, output: asyncio.StreamReader | None) -> None:
        """Log each line of ``output``, until the end of the stream. A traceback is one event."""
        rest, held = b"", b""
        while output is not None and (data := await output.read(1 << 16)):
            *lines, rest = (rest + data).split(b"\n")
            for line in filter(None, lines):
                goes_on = line.startswith(b" " if held else b"Traceback (most recent call last)")
                if goes_on and len(held) < TRACEBACK_BYTES_MAX:
                    held += line + b"\n"
                else:
                    log_line(self._logger, held + line, self._fields)
                    held = b""
        if held or rest:
            log_line(self._logger, held + rest, self._fields)

    def _log(self, level: int, event: str, **fields: object) -> None:
        log_event(self._logger, level, f"{self._name}.{event}", {**self._fields, **fields})


def _keep_input(child: asyncio.subprocess.Process) -> None:
    """Keep the child's standard input from the owner's forks: the pipe must close when the owner
    ends."""
    assert child.stdin is not None
    if not child.stdin.is_closing():
        end = child.stdin.get_extra_info("pipe") or child.stdin.get_extra_info("socket")  # uvloop
        keep_from_children(end.fileno())


async def _end(child: asyncio.subprocess.Process, relay: asyncio.Task[None]) -> None:
    """Close the child's standard input, and kill a child that does not end then. ``relay`` logs the
    child's last lines."""
    assert child.stdin is not None
    child.stdin.close()
    try:
        async with asyncio.timeout(END_S_MAX):
            await child.wait()
    except TimeoutError:
        with suppress(ProcessLookupError):
            child.kill()
        await child.wait()
    with suppress(OSError):  # also TimeoutError
        await asyncio.wait_for(relay, END_S_MAX)


# --- in the child -------------------------------------------------------------------------------


def watch_owner(stop: Callable[[], None], take: Callable[[bytes], None] | None = None) -> None:
    """Call ``take`` with each line that the owner writes, and ``stop`` when the owner has ended.
    Both are called in a thread, because standard input may be any kind of file."""

    def watch() -> None:
        rest = b""
        with suppress(OSError):
            while data := os.read(0, 1 << 16):
                *lines, rest = (rest + data).split(b"\n")
                if take is not None:
                    for line in lines:
                        take(line)
        stop()

    threading.Thread(target=watch, name="owner", daemon=True).start()


def reporter() -> Callable[[bytes], None]:
    """A function that writes a line of less than 64 KiB to the owner, after :func:`say_ready`. The
    function never waits, and drops the line if the owner does not read."""
    lines: queue.Queue[bytes] = queue.Queue(1)

    def write() -> None:
        with suppress(OSError):
            while line := lines.get():
                while line:
                    line = line[os.write(1, line) :]

    def report(line: bytes) -> None:
        with suppress(queue.Full):
            lines.put_nowait(line)

    threading.Thread(target=write, name="reports", daemon=True).start()
    return report


def say_ready() -> None:
    """Report to the owner that this process is ready."""
    with suppress(BrokenPipeError):  # the owner has ended, and so does standard input
        os.write(1, b"ready\n")
