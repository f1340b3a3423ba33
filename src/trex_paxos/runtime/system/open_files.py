"""The soft limit on open files.

The usual limit of 1,024 is lower than the number of connections that TRex's ports allow. A process
that has used it up cannot write its journal or run a health check. Users' commands must not inherit
a higher limit, because a program that calls ``select`` fails with a descriptor above 1,023.
"""

from __future__ import annotations

import resource
from contextlib import suppress

from trex_paxos.runtime.system.portable import raise_limit

_original: int | None = None


def raise_file_limit() -> None:
    """Raise the limit as far as allowed. Each program of TRex that accepts connections calls this.
    A library must not, because the limit belongs to the user's program."""
    global _original  # noqa: PLW0603 - as the limit, it belongs to the whole process
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    with suppress(ValueError):  # the hard limit is above what the kernel allows by now
        raise_limit(resource.RLIMIT_NOFILE)
    if _original is None and resource.getrlimit(resource.RLIMIT_NOFILE) != before:
        _original = before[0]


def original_file_limit() -> int | None:
    """The limit that this process started with; None if it has not been raised."""
    return _original


def restore_file_limit() -> None:
    """Call this just before an ``exec``, or the next program takes the raised limit for the
    original."""
    if _original is not None:
        _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        with suppress(ValueError):  # an operator has lowered the hard limit meanwhile
            resource.setrlimit(resource.RLIMIT_NOFILE, (_original, hard))
