"""Supervision of a child process: it is restarted when it exits, and ends with its owner.

The child gets its configuration as arguments, and prints ``ready`` once it works. However the owner
ends, the child's standard input is closed, and the child then exits (:func:`watch_owner`). The
owner keeps working while the child is down.
"""

from __future__ import annotations

import asyncio
import logging
import os
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from trex_paxos.runtime.logs import log_event

RESTART_S_MIN: Final = 0.5
RESTART_S_MAX: Final = 10.0
"""The first and the longest delay before a child is restarted, in seconds."""
END_S_MAX: Final = 2.0
"""Seconds that a child may take to exit after its standard input is closed."""


class Supervisor:
    """A supervised ``python -m`` process with ``arguments``; :meth:`run` keeps it running. Its
    events in ``logger`` have the prefix ``name`` and include ``fields``. The child inherits the
    file descriptors ``fds``."""

    def __init__(
        self,
        arguments: Sequence[str],
        logger: logging.Logger,
        name: str,
        fields: Mapping[str, object],
        fds: Sequence[int] = (),
    ) -> None:
        self._arguments = arguments
        self._logger = logger
        self._name = name
        self._fields = fields
        self._fds = fds
        self._process: asyncio.subprocess.Process | None = None
        self._line = b""

    def tell(self, line: bytes) -> None:
        """Write ``line`` to the child's standard input, now and first after each restart."""
        self._line = line
        self._write_line()

    def report(self, line: bytes) -> None:
        """Write ``line`` once. Drop it if earlier lines are still buffered: another will follow."""
        process = self._process
        pipe = process.stdin if process is not None and process.returncode is None else None
        if pipe is not None and not pipe.transport.get_write_buffer_size():
            pipe.write(line)

    def _write_line(self) -> None:
        process = self._process
        if process is not None and process.returncode is None and process.stdin is not None:
            process.stdin.write(self._line)

    async def run(self) -> None:
        """Run the child until cancelled, and restart it whenever it exits."""
        restart_s = RESTART_S_MIN
        loop = asyncio.get_running_loop()
        while True:
            started_s = loop.time()
            child = await asyncio.create_subprocess_exec(
                sys.executable,
                *("-P", "-m", *self._arguments),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                start_new_session=True,  # Ctrl-C is for the owner, which then ends the child
                pass_fds=self._fds,
            )
            self._process = child
            self._write_line()
            try:
                assert child.stdout is not None
                if (await child.stdout.readline()).strip() == b"ready":
                    self._log(logging.INFO, "ready", pid=child.pid)
                code = await child.wait()
            finally:
                self._process = None
                await asyncio.shield(_end(child))
            if loop.time() - started_s > RESTART_S_MAX:
                restart_s = RESTART_S_MIN
            self._log(logging.WARNING, "ended", code=code, again_s=restart_s)
            await asyncio.sleep(restart_s)
            restart_s = min(RESTART_S_MAX, 2 * restart_s)

    def _log(self, level: int, event: str, **fields: object) -> None:
        log_event(self._logger, level, f"{self._name}.{event}", {**self._fields, **fields})


async def _end(child: asyncio.subprocess.Process) -> None:
    """Close the standard input of the child, and kill it if it does not end then."""
    if child.returncode is not None:
        return
    assert child.stdin is not None
    child.stdin.close()
    try:
        async with asyncio.timeout(END_S_MAX):
            await child.wait()
    except TimeoutError:
        child.kill()
        await child.wait()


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


def say_ready() -> None:
    """Report to the owner that this process is ready."""
    with suppress(BrokenPipeError):  # the owner has ended, and so does standard input
        os.write(1, b"ready\n")
