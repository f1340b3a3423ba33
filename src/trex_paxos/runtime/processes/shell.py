"""Starts and kills the shell commands that TRex runs for users, such as health checks."""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Final

from trex_paxos.runtime.aio.disk_calls import ask_disk
from trex_paxos.runtime.system.open_files import original_file_limit

_OF_SYSTEMD: Final = frozenset({"NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"})
"""With these variables, a command would report to systemd as if it were this service."""


def start_shell(
    command: str, folder: Path | None, output: int, **variables: str
) -> subprocess.Popen[bytes]:
    """Start ``command`` in ``folder``, in a new session and without input. All that it prints goes
    to ``output``, and ``variables`` are added to its environment. Raises ``OSError``."""
    if folder is not None:  # `Popen` waits until the shell has entered the folder
        ask_disk(folder, folder.stat)
    inherited = {name: value for name, value in os.environ.items() if name not in _OF_SYSTEMD}
    if (limit := original_file_limit()) is not None:  # `preexec_fn` is unsafe with threads
        command = f"ulimit -S -n {limit}; exec /bin/sh -c {shlex.quote(command)}"
    # asyncio's own call, if cancelled during the start, would leave the shell's children alive.
    return subprocess.Popen(  # noqa: S602 - the user's own command
        command,
        shell=True,
        cwd=folder,
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=subprocess.STDOUT,
        env=inherited | variables,
        start_new_session=True,
    )


def kill_group(shell: subprocess.Popen[bytes]) -> None:
    """Kill ``shell`` and its process group."""
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(shell.pid, signal.SIGKILL)


def kill_session(shell: subprocess.Popen[bytes]) -> None:
    """Kill ``shell`` and what it has started, except a daemon that has a session of its own."""
    kill_group(shell)
    # Some programs, such as `timeout`, make their own process group. Only Linux's /proc lists them.
    with suppress(OSError):
        for pid in map(int, filter(str.isdecimal, os.listdir("/proc"))):  # noqa: PTH208 - quicker
            with suppress(ProcessLookupError, PermissionError):
                if os.getsid(pid) == shell.pid:
                    os.killpg(os.getpgid(pid), signal.SIGKILL)
