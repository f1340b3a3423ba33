"""Fork safety: keeping a child process away from its parent's connections.

A forked child shares its parent's sockets, and the event loop's list of watched sockets. If the
child reads, writes or closes one of them, the parent loses messages or the whole connection.
"""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from typing import Final

_here = os.getpid()
"""The cached id of this process. With a system call filter, each ``getpid`` costs a microsecond."""
_sockets: Final[dict[int, tuple[int, int]]] = {}
"""The descriptors passed to :func:`keep_from_children`, each with the identity of its file at that
time, because descriptor numbers are reused."""


def why_not_here(what: str, process: int) -> str:
    """Why ``what``, opened in ``process``, cannot be used in this process; "" if it can."""
    if process == _here:
        return ""
    return (
        f"This {what} was opened in process {process}. Process {_here} was forked from it and "
        f"cannot use it. Open a new {what} in this process, after the fork."
    )


def keep_from_children(descriptor: int) -> None:
    """In every process forked from now on, replace the socket ``descriptor`` with a closed
    connection. This process keeps using the socket."""
    _sockets[descriptor] = _file(descriptor)


def _file(descriptor: int) -> tuple[int, int]:
    status = os.fstat(descriptor)
    return (status.st_dev, status.st_ino)


def _begin_child() -> None:
    global _here  # noqa: PLW0603 - it belongs to the process
    _here = os.getpid()
    if not _sockets:
        return
    closed, other_end = socket.socketpair()
    other_end.close()
    with closed:
        for descriptor, file in _sockets.items():
            with suppress(OSError):  # it was closed
                if _file(descriptor) == file:
                    os.dup2(closed.fileno(), descriptor, inheritable=False)
    _sockets.clear()


os.register_at_fork(after_in_child=_begin_child)
