"""Memory limits for a process that runs untrusted queries."""

from __future__ import annotations

import ctypes
import os
import resource
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from trex_paxos.runtime.portable import IS_LINUX

ADDRESS_SPACE_MARGIN_BYTES: Final = 1 << 30
"""The default margin of :func:`contain_memory`, in bytes."""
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


def contain_memory(margin_bytes: int = ADDRESS_SPACE_MARGIN_BYTES) -> int:
    """Limit this process's address space to what is mapped now plus ``margin_bytes``, so that a
    query that needs gigabytes for one value fails without harming anything else. Returns the limit,
    in bytes. Only Linux has such a limit; elsewhere this returns 0.

    This is for a dedicated listener process (``trex-listener``) that has called
    :func:`use_frugal_allocators`. An embedding program decides for itself. Without the limit, such
    a query may take all of the machine's memory, and cannot be interrupted meanwhile.
    """
    if not IS_LINUX:
        return 0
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
