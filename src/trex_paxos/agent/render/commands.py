"""Runs a rendered file's shell commands, and copies their output to the log.

``check`` validates the new text before it replaces the file. ``then`` runs afterwards, for example
to reload a proxy.
"""

from __future__ import annotations

import os
import select
import subprocess
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from queue import SimpleQueue
from typing import Final, Literal

import anyio

from trex_paxos.agent.render.options import FileOptions, RenderError
from trex_paxos.runtime.processes.shell import kill_session, start_shell

POLL_S: Final = 0.01
LAST_CHANCE_S: Final = 0.5
STANDARD_ERROR: Final = 2
PIPE_BYTES_MAX: Final = 1 << 20
LOGGED_BYTES_MAX: Final = 1 << 20
CUT_OFF: Final = (
    f"\ntrex: the command printed more than {LOGGED_BYTES_MAX >> 20} MiB, so the rest of its "
    "output is not logged. To keep all of it, redirect it to a file\n"
).encode()
END_BYTES: Final = 500
OUTPUT_ENDS: Final = ". The output ends with: "
_LOGGING: Final = threading.Lock()
"""A log that hangs holds only one thread. The others drop their output."""


async def run_command(options: FileOptions, key: Literal["check", "then"], file: Path) -> None:
    """Run that command of ``options`` for ``file``, if there is one, until the deadline. Raises
    ``OSError``, and :class:`RenderError` with the end of the output, which may hold secrets."""
    if not (command := getattr(options, key)):
        return
    await anyio.lowlevel.checkpoint()  # after a cancellation, start nothing
    output = _Output()
    try:
        process = start_shell(command, options.folder, output.inlet, TREX_FILE=str(file))
        code = await _exit_code(process, options.deadline_s)
    finally:
        await output.close()
    if code == 0:
        return
    why = f"--{key} exited with code {code}. Its output is in the log (standard error)"
    if code is None:
        why = f"--{key} was killed after {options.deadline_s:g} s. For more time, raise --deadline"
    end = output.end()
    raise RenderError(options.spell(why) + (OUTPUT_ENDS + end if end else ""))


async def _exit_code(process: subprocess.Popen[bytes], deadline_s: float) -> int | None:
    """None if the process had to be killed."""

    def is_running() -> bool:
        return process.poll() is None

    try:
        await _wait_while(is_running, deadline_s)
    except anyio.get_cancelled_exc_class():
        # A `then` that is killed must run again, so a quick one may end first.
        await _wait_while(is_running, LAST_CHANCE_S, shield=True)
        if process.poll() != 0:
            raise
    finally:
        if (code := process.poll()) is None:
            kill_session(process)
            await _wait_while(is_running, 1, shield=True)
    return code


async def _wait_while(is_so: Callable[[], bool], seconds: float, *, shield: bool = False) -> None:
    with anyio.move_on_after(seconds, shield=shield):
        while is_so():
            await anyio.sleep(POLL_S)


class _Output:
    """Copies the start of what is written to ``inlet`` to the log, and keeps the end of it. One
    thread reads and another logs, so that a slow log does not block the command."""

    def __init__(self) -> None:
        self._outlet, self.inlet = os.pipe()
        self._end = b""
        self._is_closed = False
        self._room = LOGGED_BYTES_MAX
        self._unlogged: SimpleQueue[bytes] = SimpleQueue()
        """An empty item ends the output."""
        self._threads = [
            threading.Thread(target=job, daemon=True) for job in (self._copy, self._log)
        ]
        for thread in self._threads:
            thread.start()

    def end(self) -> str:
        """The end of the output, as one line that is safe for a terminal."""
        text = self._end.decode(errors="replace")
        return " ".join("".join(each if each.isprintable() else " " for each in text).split())

    async def close(self) -> None:
        """The command has ended."""
        os.close(self.inlet)
        self._is_closed = True
        await _wait_while(lambda: any(each.is_alive() for each in self._threads), 2, shield=True)

    def _keep(self, data: bytes) -> None:
        self._end = (self._end + data)[-END_BYTES:]
        if self._room >= 0:
            self._unlogged.put(data if len(data) <= self._room else data[: self._room] + CUT_OFF)
            self._room -= len(data)

    def _log(self) -> None:
        while data := self._unlogged.get():
            if _LOGGING.acquire(timeout=1):
                with suppress(OSError):
                    while data:
                        data = data[os.write(STANDARD_ERROR, data) :]
                _LOGGING.release()

    def _copy(self) -> None:
        try:
            self._read()
        finally:
            self._unlogged.put(b"")

    def _read(self) -> None:
        with suppress(OSError), os.fdopen(self._outlet, "rb", buffering=0) as pipe:
            poll = select.poll()
            poll.register(pipe, select.POLLIN)
            last_reads = 2  # one for what the command has left in the pipe, and one for the end
            while last_reads:
                last_reads -= self._is_closed
                if poll.poll(1000 * POLL_S):
                    if not (data := pipe.read(PIPE_BYTES_MAX)):
                        return
                    self._keep(data)
            # A daemon of the command has the pipe, and may outlive this process. So does `cat`.
            subprocess.call(
                ["/bin/sh", "-c", "exec 3<&0; command -p cat <&3 &"],
                stdin=pipe,
                stdout=STANDARD_ERROR,
                cwd="/",
                start_new_session=True,
            )
