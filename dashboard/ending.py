"""Makes sure that the dashboard exits when it receives a signal or loses its terminal.

Textual's event loop waits for a thread that writes to the terminal. If a write fails or blocks, the
loop hangs and cannot handle signals. Also, under ``su -c`` or ``setsid``, losing the terminal does
not send SIGHUP. So a separate thread watches for signals and for the loss of the terminal.
"""

from __future__ import annotations

import io
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any, Final

LOOK_S: Final = 0.25
"""Seconds between two checks of the terminal."""
RESTORE_S: Final = 3.0
"""Seconds allowed for writing the last output, which restores the terminal's settings."""
_STDERR: Final = 2


class _TerminalOutput(io.FileIO):
    """Standard error, on which Textual draws. What cannot be written is dropped."""

    writer = 0
    """The id of the thread that is writing now; 0 if no thread is writing."""

    def write(self, data: Any, /) -> int:  # noqa: ANN401 - any buffer
        self.writer = threading.get_ident()
        try:
            return super().write(data)
        except OSError:
            return len(data)
        finally:
            self.writer = 0


@contextmanager
def ending_with_terminal(end: Callable[[], object]) -> Iterator[None]:
    """In the block, call ``end`` at SIGTERM, at SIGHUP, or if the terminal is gone.

    ``end`` is called from another thread. Only the main thread may enter the block.
    """
    terminals = [descriptor for descriptor in (0, 1, _STDERR) if os.isatty(descriptor)]
    output = _TerminalOutput(_STDERR, "w", closefd=False)
    signals: list[int] = []  # no Event: a handler must not wait for a lock
    over = threading.Event()

    def watch() -> None:
        while not signals and all(map(os.isatty, terminals)):
            if over.wait(LOOK_S):
                return
        end()
        if over.wait(RESTORE_S):
            return
        _discard(_STDERR)
        if writer := output.writer:  # the interrupted write is retried, now to /dev/null
            with suppress(ProcessLookupError):
                signal.pthread_kill(writer, signal.SIGTERM)

    with ExitStack() as stack:
        for number in (signal.SIGTERM, signal.SIGHUP):
            before = signal.signal(number, lambda got, _: signals.append(got))
            stack.callback(signal.signal, number, before)
        stack.callback(setattr, sys, "__stderr__", sys.__stderr__)
        text = io.TextIOWrapper(io.BufferedWriter(output), sys.stderr.encoding, "backslashreplace")
        sys.__stderr__ = text  # type: ignore[misc]
        watcher = threading.Thread(target=watch, name="trex-terminal", daemon=True)
        watcher.start()
        stack.callback(watcher.join)
        stack.callback(over.set)
        yield


def _discard(descriptor: int) -> None:
    nowhere = os.open(os.devnull, os.O_WRONLY)
    os.dup2(nowhere, descriptor)
    os.close(nowhere)
