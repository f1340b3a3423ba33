"""What Linux says of the memory that is left, and of a process that waits."""

from __future__ import annotations

import math
import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

ROOT = Path("/")
SEES_WAITS: Final = os.path.exists("/proc/self/wchan")  # noqa: PTH110 - never raises

_CGROUPS: Final = {
    "": ("sys/fs/cgroup", "memory.max", "memory.current", ""),
    "memory": ("sys/fs/cgroup/memory", "memory.limit_in_bytes", "memory.usage_in_bytes", "total_"),
}
"""The cgroup paths by controller, for v2 and v1.

Each entry has the folder, the files of the limit and of the usage, and the prefix of the counts in
``memory.stat``.
"""
_NO_LIMIT: Final = 1 << 60


def memory_left() -> float:
    """The bytes that this process can still get, from the machine and from each enclosing cgroup.

    Infinite if the system does not say.
    """
    left = [math.inf]
    with suppress(OSError):
        available = re.findall(r"MemAvailable: *(\d+)", (ROOT / "proc/meminfo").read_text())
        left += [int(kib) << 10 for kib in available]
        for line in (ROOT / "proc/self/cgroup").read_text().splitlines():
            _, controller, path = line.split(":", 2)
            if controller in _CGROUPS:
                # A container sees its own cgroup at the top, whatever the path says.
                group = Path(path.lstrip("/"))
                left += [_left_in(each, controller) for each in (group, *group.parents)]
    return min(left)


def _left_in(group: Path, controller: str) -> float:
    top, limit_file, use_file, prefix = _CGROUPS[controller]
    folder = ROOT / top / group
    with suppress(OSError, ValueError):  # without a limit, v2 says "max"
        if (limit := int((folder / limit_file).read_text())) < _NO_LIMIT:
            # The use includes cached files, such as the journal, which Linux drops when needed.
            counts = (folder / "memory.stat").read_text()
            cached = re.findall(rf"(?m)^{prefix}(?:in)?active_file (\d+)", counts)
            return limit - int((folder / use_file).read_text()) + sum(map(int, cached))
    return math.inf


def ticks_while_waiting(pid: int) -> float:
    """The CPU time of process ``pid`` in ticks, if the process waits for a lock or a thread.

    Infinite if the process does anything else, such as sleeping or reading.
    """
    with suppress(OSError):
        if "futex" in Path(f"/proc/{pid}/wchan").read_text():
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            return int(fields[11]) + int(fields[12])
    return math.inf
