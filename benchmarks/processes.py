"""Other processes on Linux: their CPU time and memory, and on which processor they run."""

from __future__ import annotations

import ctypes
import os
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from trex_paxos.dashboard.local import LocalCluster

START_S = 60.0
_ALL = sorted(os.sched_getaffinity(0))
FIRST, OTHERS = _ALL[:1], _ALL[1:] or _ALL
"""Processors: one for the servers, and the rest for what would run on other machines."""
_ENDED = (FileNotFoundError, ProcessLookupError)
"""The errors about a thread or a child that has ended since it was listed."""


def of_threads(pid: int, name: str) -> list[str]:
    """The file ``name`` in ``/proc`` of each thread of a process."""
    texts = []
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(*_ENDED):
            texts.append((thread / name).read_text())
    return texts


def tree(pid: int) -> list[int]:
    """A process and its children."""
    found = [pid]
    for child in " ".join(of_threads(pid, "children")).split():
        with suppress(*_ENDED):
            found += tree(int(child))
    return found


def cpu_s(pids: Iterable[int]) -> float:
    """CPU time that these processes have used, in seconds."""
    used, clock = 0.0, ctypes.c_int()
    for pid in pids:
        if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
            raise OSError(error, os.strerror(error))
        used += time.clock_gettime(clock.value)
    return used


def memory_mib(pids: Iterable[int], servers: int = 1) -> float:
    """Mean resident memory of ``servers`` servers that have these processes. The processes of a
    server map the same libraries, so those count once."""
    texts = [Path(f"/proc/{pid}/status").read_text() for pid in pids]
    whole, files = (
        [int(text.partition(name)[2].split()[0]) for text in texts]
        for name in ("VmRSS:", "RssFile:")
    )
    return (sum(whole) - sum(sorted(files)[:-servers])) / servers / 1024


def resident_mib(pid: int, *, at_peak: bool = False) -> float:
    """The resident memory of a process: now, or the most since its start."""
    text = Path(f"/proc/{pid}/status").read_text()
    return int(text.partition("VmHWM:" if at_peak else "VmRSS:")[2].split()[0]) / 1024


def own_mib(pid: int) -> float:
    """The memory that a process shares with no other, such as a fork's copies of pages."""
    text = Path(f"/proc/{pid}/smaps_rollup").read_text()
    return int(text.partition("Private_Dirty:")[2].split()[0]) / 1024


def place(pid: int, processors: Sequence[int]) -> None:
    """Have all threads of a process run there."""
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(*_ENDED):
            os.sched_setaffinity(int(thread.name), processors)


def set_voters_apart(cluster: LocalCluster) -> list[int]:
    """Give the voting processes the first processor, and their archives the others. Returns the
    process ids of the archives."""
    archives = []
    for voter in cluster.voter_ids:
        child = cluster.voter(voter)
        archives.append(
            int(child.wait_for_line(r'"voter.archive.ready".*"pid": (\d+)', START_S)[1])
        )
        place(child.pid, FIRST)
        place(archives[-1], OTHERS)
    return archives
