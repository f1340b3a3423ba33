"""Describes and starts a *job*, which is a command that runs while a lock is held.

This module also defines the events that the process holding the lock reports to its parent.
"""

from __future__ import annotations

import enum
import errno
import os
import re
import shutil
import signal
import sys
import warnings
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

from trex_paxos.cli.wrapper.processes import STOPS, adopt_orphans, end_with_parent
from trex_paxos.health.fmt import visible
from trex_paxos.runtime.output.log_queue import is_queued

LOST: Final = 118
"""Exit code: the lock was lost while the command ran."""
NOT_EXECUTABLE: Final = 126
NOT_FOUND: Final = 127
SIGNALLED: Final = 128
"""The exit code of a command that a signal ended is this plus the number of the signal."""
TO_GROUP: Final = 0x80
"""Added to the number of a signal that is passed on to the process that runs the command, if the
whole process group has received the signal.
"""
_CHANGED: Final = STOPS | {signal.SIGCHLD}
"""The signals whose handling the process that holds the lock changes for itself."""
_FIRST_LINE_BYTES_MAX: Final = 256
"""Linux reads this many bytes of a script to find the interpreter."""


class Job(NamedTuple):
    """A command, the name of the lock to hold, and the options for ending the command."""

    name: str
    command: list[str]
    kill_after_s: float
    leave_background: bool


class JobEvent(enum.IntEnum):
    """The first byte of a message from the keeper (the process that holds the lock) to its parent,
    the process that the caller started. The rest is a number or text."""

    STARTED = 1
    """The command has started. The number is the process id."""
    STOPPED = 2
    """The command has stopped. The number is the signal that stopped the command."""
    NOTICE = 3
    """A line for standard error."""
    ENDED = 4
    """Everything is released. The number is the exit code, or minus the number of a signal."""
    LEFT = 5
    """The command has ended, and the number is the exit code. The process that holds the lock stays
    until the command's background processes have ended.
    """


class CallerSignals(NamedTuple):
    """The signals that the caller of ``trex`` has blocked and ignored."""

    blocked: Iterable[int]
    ignored: frozenset[int]

    def restore(self) -> None:
        """Restore the caller's signal handling in this process, which will become the command."""
        end_with_parent()
        signal.set_wakeup_fd(-1)
        for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python itself ignores these signals
            signal.signal(number, signal.SIG_DFL)
        for number in _CHANGED | {signal.SIGINT}:
            signal.signal(number, signal.SIG_IGN if number in self.ignored else signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, self.blocked)


def _fork() -> int:
    """Fork the child that becomes the command. ``posix_spawn`` cannot make the child wait, or set
    its parent-death signal.

    Python warns that the child of a process with threads could wait forever for a lock that another
    thread held. This child takes no lock: it makes a few system calls, and then executes or exits.
    """
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", ".* is multi-threaded", DeprecationWarning)
        return os.fork()


def start(command: list[str], variables: dict[str, str], signals: CallerSignals) -> int:
    """Start the command in this process group, leave that group, and return the command's process
    id. ``variables`` are added to the command's environment, and ``signals`` is the signal handling
    that the command inherits.

    The command runs only after this process has left the group. Otherwise a SIGKILL to the group
    could end this process too, and leave behind what the command has started in other groups.
    """
    environment = {**_caller_environment(), **variables}
    gate, opener = os.pipe()
    if pid := _fork():
        os.setsid()
        os.write(opener, b"\0")
        os.close(opener)
        os.close(gate)
        return pid
    with _exiting(command):
        os.close(opener)
        if os.read(gate, 1):
            signals.restore()
            _become(command, environment)
    raise AssertionError("the child has exited")


def start_apart(command: list[str], variables: dict[str, str], signals: CallerSignals) -> int:
    """Start the command in a new session and without input, and return the process id. The command
    is the subreaper of its descendants, so they all stay below the command while the command runs.
    ``variables`` and ``signals`` are as for :func:`start`.
    """
    environment = {**_caller_environment(), **variables}
    if not (pid := _fork()):
        with _exiting(command):
            os.setsid()
            adopt_orphans()
            os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
            signals.restore()
            _become(command, environment)
    return pid


@contextmanager
def _exiting(command: list[str]) -> Iterator[None]:
    """Wrap the code of the forked child that is to become the command. If the block ends without
    replacing the process, the child exits.
    """
    code = NOT_EXECUTABLE
    try:
        yield
    except OSError as error:
        code = not_started(command, error)
    finally:
        os._exit(code)


def not_started(command: list[str], error: OSError) -> int:
    """Say why the command cannot be started, and return the exit code for that."""
    say(f"{command[0]} cannot be started: {error.strerror}")
    return NOT_FOUND if isinstance(error, FileNotFoundError) else NOT_EXECUTABLE


def check_startable(command: list[str]) -> None:
    """Raise the ``OSError`` that starting ``command`` would raise, as far as that can be known in
    advance.
    """
    path = shutil.which(command[0])
    if path is None:
        exists = "/" in command[0] and os.access(command[0], os.F_OK)
        number = errno.EACCES if exists else errno.ENOENT
        raise OSError(number, os.strerror(number))
    first_line = b""
    with suppress(OSError), Path(path).open("rb") as file:  # a program need not be readable
        first_line = file.readline(_FIRST_LINE_BYTES_MAX)
    named = re.match(rb"#![ \t]*([^ \t\n\0]+)", first_line)
    if named and not os.access(named[1], os.X_OK):
        why = (
            f"its first line names {os.fsdecode(named[1])!r}, which is not an executable program "
            "on this machine"
        )
        raise OSError(errno.ENOENT, why)


def _become(command: list[str], environment: dict[str, str]) -> None:
    """Replace this process by the command, as ``env`` would."""
    if not command[0]:
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT))
    try:
        os.execvpe(command[0], command, environment)  # noqa: S606 - the user's own command
    except OSError as error:
        if error.errno != errno.ENOEXEC:
            raise
    script = shutil.which(command[0]) or command[0]  # the script has no #! line
    os.execve("/bin/sh", ["/bin/sh", script, *command[1:]], environment)  # noqa: S606


def say(text: str) -> None:
    """Write a line to standard error, which may be a closed pipe or terminal by now."""
    line = f"trex: {visible(text)}\n".encode(sys.stderr.encoding, "backslashreplace")
    with suppress(OSError):
        if is_queued():
            sys.stderr.buffer.write(line)
        else:  # a line that stays in Python's buffer would change the exit code
            os.write(2, line)


def _caller_environment() -> dict[str, str]:
    """The environment without the LC_CTYPE that Python sets for itself in the C locale."""
    found = {name: value for name, value in os.environ.items() if name != "LC_CTYPE"}
    for entry in Path("/proc/self/environ").read_bytes().split(b"\0"):
        if entry.startswith(b"LC_CTYPE="):
            found["LC_CTYPE"] = os.fsdecode(entry.partition(b"=")[2])
    return found
