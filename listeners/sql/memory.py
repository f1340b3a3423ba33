"""Memory limits for a process that runs untrusted queries."""

from __future__ import annotations

import ctypes
import os
import re
import resource
import sys
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

from trex_paxos.runtime.system.portable import IS_LINUX

ADDRESS_SPACE_MARGIN_BYTES: Final = 1 << 30
"""The default margin of :func:`contain_memory`, in bytes."""
CGROUP_BYTES_MIN: Final = 512 << 20
"""The smallest limit of a cgroup that :func:`contain_memory` keeps a process within, in bytes."""
_RESERVE_BYTES: Final = 48 << 20
"""The part of a cgroup's limit that is left for the program's code, the kernel and cached files."""
_LIMIT_FILES: Final = {
    "": ("sys/fs/cgroup", "memory.max"),
    "memory": ("sys/fs/cgroup/memory", "memory.limit_in_bytes"),
}
"""The folder and the file of a cgroup's limit by controller, for v2 and v1."""
_ALLOCATOR_SETTINGS: Final = "DUCKDB_JE_MALLOC_CONF"
_ARENAS_MAX_PARAMETER: Final = -8  # M_ARENA_MAX of <malloc.h>
_ARENAS_MAX: Final = 2
_limit: Final = {"base": 0, "more": 0}
"""The two parts of this process's limit, in bytes. Without a base there is no limit."""


def use_frugal_allocators() -> None:
    """Configure both allocators of this process to release address space, which
    :func:`contain_memory` requires. Call this before anything imports duckdb.

    DuckDB's allocator, jemalloc, keeps all memory that was ever mapped: after a few large queries
    no thread could be started, although hardly any memory was in use. The C library's allocator
    reserves 64 MiB for nearly every thread, which counts as mapped.
    """
    assert "duckdb" not in sys.modules, "too late: duckdb read its settings when it was imported"
    settings = (os.environ.get(_ALLOCATOR_SETTINGS), "retain:false")
    os.environ[_ALLOCATOR_SETTINGS] = ",".join(filter(None, settings))
    with suppress(AttributeError):  # another C library, which reserves nothing
        ctypes.CDLL(None).mallopt(_ARENAS_MAX_PARAMETER, _ARENAS_MAX)


def _mapped_bytes() -> int:
    """How much address space this process uses."""
    pages = int(Path("/proc/self/statm").read_text(encoding="ascii").split()[0])
    return pages * os.sysconf("SC_PAGE_SIZE")


@cache
def cgroup_limit(root: Path = Path("/")) -> int | None:
    """The lowest memory limit of the cgroups around this process, in bytes, as it was at the first
    call. None if Linux shows none. At this limit, Linux kills the process."""
    limits = []
    with suppress(OSError):
        for line in (root / "proc/self/cgroup").read_text(errors="replace").splitlines():
            _, controller, path = line.split(":", 2)
            if controller not in _LIMIT_FILES:
                continue
            top, name = _LIMIT_FILES[controller]
            # A container sees its own cgroup at the top, whatever the path says.
            group = Path(path.lstrip("/"))
            for each in (group, *group.parents):
                with suppress(OSError, ValueError):  # without a limit, v2 says "max"
                    limits.append(int((root / top / each / name).read_text()))
    return min((each for each in limits if each < 1 << 60), default=None)  # v1 says nearly 2^63


def _stay_within(limit_bytes: int) -> None:
    """Make allocations fail before this process holds ``limit_bytes``. This limits the writable
    mappings, which follow the memory in use more closely than the address space does."""
    status = Path("/proc/self/status").read_text(errors="replace")
    sizes = {name: int(kib) << 10 for name, kib in re.findall(r"(\w+):\s+(\d+) kB", status)}
    untouched_bytes = sizes["VmData"] - sizes.get("RssAnon", 0)  # mostly the stacks of threads
    bound = untouched_bytes + limit_bytes - _RESERVE_BYTES
    soft, hard = resource.getrlimit(resource.RLIMIT_DATA)
    if soft == resource.RLIM_INFINITY or bound < soft:
        resource.setrlimit(resource.RLIMIT_DATA, (bound, hard))


def contain_memory(margin_bytes: int = ADDRESS_SPACE_MARGIN_BYTES) -> int:
    """Limit this process's address space to what is mapped now plus ``margin_bytes``, so that a
    query that needs gigabytes for one value fails without harming anything else. Returns the limit,
    in bytes. Only Linux has such a limit; elsewhere this returns 0. In a cgroup with a limit of at
    least CGROUP_BYTES_MIN, allocations also fail before Linux would kill the process.

    This is for a dedicated listener process (``trex-listener``) that has called
    :func:`use_frugal_allocators`. An embedding program decides for itself. Without the limit, such
    a query may take all of the machine's memory, and cannot be interrupted meanwhile.
    """
    if not IS_LINUX:
        return 0
    if (limit_bytes := cgroup_limit()) is not None:
        _stay_within(max(limit_bytes, CGROUP_BYTES_MIN))  # with less, ordinary work would fail
    _limit["base"] = _mapped_bytes() + margin_bytes
    return _set_limit()


def allow_more(size_bytes: int) -> None:
    """Set the limit of :func:`contain_memory` to ``size_bytes`` above the original limit, for a
    large state or transaction. This replaces the amount of an earlier call. A process without that
    limit stays unlimited."""
    if size_bytes != _limit["more"]:
        _limit["more"] = size_bytes
        if _limit["base"]:
            _set_limit()


def _set_limit() -> int:
    bound = _limit["base"] + _limit["more"]
    _, hard = resource.getrlimit(resource.RLIMIT_AS)
    if hard != resource.RLIM_INFINITY:
        bound = min(bound, hard)
    resource.setrlimit(resource.RLIMIT_AS, (bound, hard))
    return bound
