"""Buffers standard output and standard error, so that a slow reader never blocks the process.

``sys.stdout`` and ``sys.stderr`` themselves are replaced, so log lines, a service's ``print`` calls
and a final error message all stay in order. A background thread does the writes that may block. The
file descriptors stay in blocking mode, because other processes share that setting.
"""

from __future__ import annotations

import io
import os
import select
import signal
import stat
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, TextIO

QUEUE_BYTES_MAX: Final = 4 << 20
"""Beyond this, the oldest lines are dropped. The newest may say why the process ends."""
WAIT_S: Final = 2.0
"""Seconds that a process waits for its queues before it ends."""


class _Queue:
    """The lines for ``descriptor``, and the thread that writes them. ``notice`` gets the number of
    dropped lines, and returns the text that takes their place."""

    def __init__(self, descriptor: int, notice: Callable[[int], str]) -> None:
        self.is_closed = False
        self._descriptor = descriptor
        self._notice = notice
        self._changed = threading.Condition()  # reentrant, since a signal handler may log
        self._waiting: deque[bytes] = deque()
        self._waiting_bytes = 0
        self._writing = b""
        self._dropped = 0
        # The thread inherits this mask. It must not take a signal that the main thread has blocked.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        try:
            threading.Thread(target=self._run, name="log", daemon=True).start()
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        _queues.append(self)

    def put(self, lines: bytes) -> None:
        with self._changed:
            while self._waiting and self._waiting_bytes + len(lines) > QUEUE_BYTES_MAX:
                self._dropped += self._take().count(b"\n")
            self._waiting.append(lines)
            self._waiting_bytes += len(lines)
            self._changed.notify_all()
        if self._waiting_bytes > select.PIPE_BUF:
            time.sleep(0)  # gives the thread the interpreter's lock, or a burst would outrun it

    def wait(self, until_s: float) -> int:
        """Wait until all is written, or until ``until_s``. Returns the number of lines left."""
        with self._changed:
            left_s = until_s - time.monotonic()
            self._changed.wait_for(lambda: not (self._waiting or self._writing), left_s)
            return self._dropped + b"".join((self._writing, *self._waiting)).count(b"\n")

    def _take(self) -> bytes:
        lines = self._waiting.popleft()
        self._waiting_bytes -= len(lines)
        return lines

    def _run(self) -> None:
        while True:
            with self._changed:
                self._writing = b""
                self._changed.notify_all()
                self._changed.wait_for(lambda: self._waiting)
                lines = self._take()
                # A pipe does not mix a write of up to PIPE_BUF bytes with those of other processes.
                while self._waiting and len(lines) + len(self._waiting[0]) <= select.PIPE_BUF:
                    lines += self._take()
                self._writing = lines
                dropped, self._dropped = self._dropped, 0
            try:
                if dropped:
                    _write(self._descriptor, self._notice(dropped).encode())
                    dropped = 0
                _write(self._descriptor, lines)
            except OSError as error:  # a full disk may have space again for the next line
                if self._descriptor == 1 and isinstance(error, BrokenPipeError):
                    continue  # the reader wants no more, as `head` does
                with self._changed:
                    self._dropped += dropped + lines.count(b"\n")


def _write(descriptor: int, data: bytes) -> None:
    while data:
        try:
            data = data[os.write(descriptor, data) :]
        except BlockingIOError:  # another process has made the descriptor non-blocking
            select.select([], [descriptor], [])


class _QueuedFile(io.FileIO):
    """The file of ``stream``, with writes that go to ``queue``. ``text`` replaces ``stream``."""

    def __init__(self, stream: TextIO, queue: _Queue) -> None:
        super().__init__(stream.fileno(), "w", closefd=False)
        stream.flush()
        self._queue = queue
        self.text = io.TextIOWrapper(self, stream.encoding, stream.errors, line_buffering=True)

    def write(self, data: Any) -> int:  # noqa: ANN401 - any buffer
        lines = bytes(data)
        if self._queue not in _queues:  # a fork lacks the thread, and may end by os._exit
            _write(self.fileno(), lines)
        elif not self._queue.is_closed:
            self._queue.put(lines)
        elif select.select([], [self], [], 0)[1]:  # Python is ending, and stops the thread
            with suppress(OSError):
                _write(self.fileno(), lines)
        return len(lines)


_queues: Final[list[_Queue]] = []
os.register_at_fork(after_in_child=_queues.clear)


def queue_output(notice: Callable[[int], str]) -> None:
    """Put queues before ``sys.stdout`` and ``sys.stderr``, unless they are replaced already.
    ``notice`` gives the line for standard error that reports a number of dropped lines."""
    stdout, stderr = sys.__stdout__, sys.__stderr__
    if stderr is None or stderr is not sys.stderr:
        return

    def notice_on_stderr(dropped: int) -> str:
        errors.put(notice(dropped).encode())
        return ""

    with suppress(RuntimeError):  # no thread is to be had
        errors = _Queue(2, notice)
        sys.stderr = _QueuedFile(stderr, errors).text
        if stdout is not None and stdout is sys.stdout:
            is_one_file = os.path.sameopenfile(1, 2)  # then one queue keeps the order of both
            if is_one_file or _has_reader(1):
                output = errors if is_one_file else _Queue(1, notice_on_stderr)
                sys.stdout = _QueuedFile(stdout, output).text


def _has_reader(descriptor: int) -> bool:
    """False for a file. A command whose result does not fit on the disk must learn that."""
    mode = os.fstat(descriptor).st_mode
    return stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode) or os.isatty(descriptor)


def is_queued() -> bool:
    """True if :func:`queue_output` has made queues in this process."""
    return bool(_queues)


def wait_for_output(*, is_exit: bool = False) -> int:
    """Wait up to WAIT_S for the queues, and return the number of lines that are not written. After
    ``is_exit``, a line is written at once or not at all."""
    until_s, left = time.monotonic() + WAIT_S, 0
    for queue in reversed(_queues):  # that of standard output may add a notice to the other
        left += queue.wait(until_s)
        queue.is_closed = is_exit
    return left
