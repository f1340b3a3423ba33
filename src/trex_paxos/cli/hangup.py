"""Keeps long-running commands alive when they receive SIGHUP.

Operators and log rotation tools send SIGHUP to request a reload, but by default it kills the
process. systemd treats that as a clean exit, so it would not restart the command.

Some commands still exit on SIGHUP. ``trex dev``, the demo and the dashboard do, and so do
``trex watch`` and ``trex status --watch`` if they are running in a terminal.
"""

from __future__ import annotations

import errno
import os
import signal
import threading


def outlast_hangup() -> None:
    """From now on, neither SIGHUP nor a closed terminal ends this process."""
    if threading.current_thread() is threading.main_thread():
        signal.signal(signal.SIGHUP, lambda *_: drop_closed_terminal())


def outlast_hangup_without_terminal() -> None:
    """The same for a command that only prints. In a terminal, it must end with that terminal."""
    if not any(map(os.isatty, (0, 1, 2))):
        outlast_hangup()


def drop_closed_terminal() -> None:
    """Discard the output to a closed terminal, where each write would fail, also in a child."""
    for stream in (1, 2):
        try:
            os.get_terminal_size(stream)
        except OSError as error:
            if error.errno == errno.EIO:
                nowhere = os.open(os.devnull, os.O_WRONLY)
                os.dup2(nowhere, stream)
                os.close(nowhere)
