"""Finds, adopts and terminates the descendants of this process, so that a command's processes can
be stopped when its lock is lost. Linux only.
"""

from __future__ import annotations

import ctypes
import os
import signal
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

STOPS: Final = frozenset({signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU})
"""The signals of job control that stop a process."""
POLL_S: Final = 0.05
"""Seconds between two checks whether the descendants have ended."""
_PR_SET_PDEATHSIG: Final = 1
_PR_SET_CHILD_SUBREAPER: Final = 36
_ARGUMENTS: Final = slice(45, 47)
"""The fields of :func:`_stat` that hold the start and end address of the command line."""
_libc: Final = ctypes.CDLL(None)


def adopt_orphans() -> None:
    """Become the subreaper: the new parent of each descendant whose parent ends. No descendant can
    then leave the process tree.
    """
    _libc.prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1))


def end_with_parent() -> None:
    """Ask the kernel for SIGTERM when the parent of this process ends."""
    _libc.prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGTERM))


def set_title(title: bytes) -> None:
    """Show ``title`` as the name and command line of this forked process. A signal that is sent to
    ``trex`` by name then reaches only the process that the caller started."""
    with suppress(OSError, ValueError):
        Path("/proc/self/comm").write_bytes(title)
        start, end = map(int, _stat(os.getpid())[_ARGUMENTS])
        if start:
            ctypes.memset(start, 0, end - start)
            ctypes.memmove(start, title, min(len(title), end - start - 1))


def inherited_files() -> list[int]:
    """The file descriptors that came from the caller. Python's own are not inheritable."""
    found = []
    for entry in Path("/proc/self/fd").iterdir():
        with suppress(OSError):  # the descriptor of this listing
            if os.get_inheritable(int(entry.name)):
                found.append(int(entry.name))
    return found


def drop_files(numbers: Collection[int]) -> None:
    """Replace these descriptors by /dev/null, so that this process keeps no pipe open."""
    null = os.open(os.devnull, os.O_RDWR)
    for number in numbers:
        os.dup2(null, number)
    os.close(null)


def _stat(pid: int) -> list[bytes]:
    """The fields of /proc/PID/stat after the name: state, parent, ... Empty if the process no
    longer exists.
    """
    try:
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return []


def is_stopped(pid: int) -> bool:
    """True if a signal has stopped the process."""
    return _stat(pid)[:1] == [b"T"]


class Census(NamedTuple):
    """The children and the session of each process, including processes that have ended but are not
    yet reaped.
    """

    children: dict[int, list[int]]
    sessions: dict[int, int]

    def below(self, roots: Collection[int], spared: Collection[int] = ()) -> list[int]:
        """The descendants of ``roots``, parents first, without ``spared`` and their descendants."""
        found, seen = list(roots), {*roots, *spared}
        for parent in found:  # the list grows meanwhile
            found.extend(pid for pid in self.children.get(parent, ()) if pid not in seen)
            seen.update(self.children.get(parent, ()))
        return found[len(roots) :]


def census() -> Census:
    """Read the children and the session of each process of the machine. The processes are read one
    after the other, so the result is no atomic snapshot."""
    found = Census({}, {})
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit() and (fields := _stat(pid := int(entry.name))):
            found.children.setdefault(int(fields[1]), []).append(pid)
            found.sessions[pid] = int(fields[3])
    return found


def descendants(spared: Collection[int] = ()) -> list[int]:
    """The descendants of this process, parents first, without ``spared`` and their descendants."""
    return census().below([os.getpid()], spared)


def send(pid: int, number: int) -> None:
    """Send a signal, unless the process has ended or belongs to another user."""
    with suppress(ProcessLookupError, PermissionError):
        os.kill(pid, number)


def terminate(pid: int) -> None:
    """Send SIGTERM. A stopped process is continued, so that the process can handle the signal."""
    send(pid, signal.SIGTERM)
    if is_stopped(pid):
        send(pid, signal.SIGCONT)


def end_descendants(
    kill_after_s: float, have_ended: Callable[[], bool], spared: Collection[int] = ()
) -> bool:
    """Send SIGTERM to all descendants, and SIGKILL after ``kill_after_s``, until ``have_ended``
    returns True. Returns True if SIGKILL was needed. The processes ``spared`` and their descendants
    get no signal.
    """
    kill_at_s = time.monotonic() + kill_after_s
    for pid in descendants(spared):
        terminate(pid)
    killed = False
    while not have_ended():
        if time.monotonic() >= kill_at_s:
            for pid in descendants(spared):
                killed = True
                send(pid, signal.SIGKILL)
        time.sleep(POLL_S)
    return killed
