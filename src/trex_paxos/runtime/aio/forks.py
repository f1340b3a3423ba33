"""Fork safety: keeping a child process away from the parent's connections.

A forked child shares the parent's sockets, and the event loop's list of watched sockets. If the
child reads, writes or closes one of them, the parent loses messages or the whole connection. If the
child merely outlives the parent, ports stay bound, locks stay held, and peers do not see the parent
end.
"""

from __future__ import annotations

import math
import os
import select
import socket
import weakref
from collections.abc import Callable, Collection
from contextlib import suppress
from contextvars import ContextVar
from typing import Final, Protocol


class Numbered(Protocol):
    """A socket, or an event loop's stand-in for one."""

    def fileno(self) -> int:
        """The socket's descriptor; -1 once the socket is closed."""
        ...


_sockets: Final[dict[int, tuple[int, int]]] = {}
"""The descriptors passed to :func:`keep_from_children`, each with the identity of the file that was
open then, because descriptor numbers are reused."""
_owners: Final[dict[int, Callable[[], Numbered | None]]] = {}
"""The objects behind the network sockets in ``_sockets``. macOS gives every TCP or UDP socket the
inode 0, so there only the object knows whether the descriptor still belongs to that socket."""
_passed: Final[ContextVar[Collection[int]]] = ContextVar("passed", default=())
_NOTICE_BYTES_MAX: Final = 4096


def why_not_here(what: str, process: int) -> str:
    """Why ``what``, such as "client", cannot be used here: this process is a fork of the process
    that opened it, whose id is ``process``. Returns "" in that process itself."""
    here = os.getpid()  # never cached: a server such as uWSGI forks without Python's hooks
    if process == here:
        return ""
    return (
        f"This {what} was opened in process {process}. Process {here} was forked from it and "
        f"cannot use it. Open a new {what} in this process, after the fork."
    )


capture_until_s: Final[ContextVar[float]] = ContextVar("capture_until_s", default=math.inf)
"""The time, by ``time.monotonic``, at which a stopping voter gives up the last snapshot. A state
that cannot be captured in a fork blocks the event loop, so no timer of the voter could end that
wait."""


is_forking_helper: Final[ContextVar[bool]] = ContextVar("is_forking_helper", default=False)
"""True while TRex forks a process for its own work, and in that process. The program does not go on
there, so its background threads must not be started again."""


def keep_from_children(descriptor: int) -> None:
    """In every process forked from now on, replace ``descriptor``, a pipe, Unix socket or locked
    file, with a closed connection. This process keeps using the descriptor."""
    with suppress(OSError):  # the descriptor was closed a moment ago
        _sockets[descriptor] = _file(descriptor)


def keep_socket_from_children(sock: Numbered) -> None:
    """Like :func:`keep_from_children`, for a network socket, until the socket is closed."""
    descriptor = sock.fileno()
    if isinstance(sock, socket.socket):
        _owners[descriptor] = weakref.ref(sock)  # so that a socket that is dropped gets closed
    else:
        # A stand-in may have no other owner, so a weak reference could die while the socket is
        # open.
        _owners[descriptor] = lambda: sock
    keep_from_children(descriptor)


def pass_to_children(descriptors: Collection[int]) -> None:
    """Exempt ``descriptors`` from :func:`keep_from_children` in the processes that the current task
    starts. uvloop starts a program with an ordinary fork."""
    _passed.set(descriptors)


class EndNotice:
    """Tells this process and forked children that something in this process has ended, and why. The
    end of this process, however that happens, also counts as such an end. The notice can be read
    any number of times.

    Only this process holds the sending end of the socket pair. So if it is killed, the kernel
    closes that end, and readers see the end of the stream. All processes share the receiving end,
    so a reader only peeks: taking the bytes would hide the reason from the others.
    """

    def __init__(self) -> None:
        self._process: Final = os.getpid()
        self._sender, self._receiver = socket.socketpair()
        keep_from_children(self._sender.fileno())
        # Not at exit, when other exit handlers and daemon threads may still read the notice.
        weakref.finalize(self, self._receiver.close).atexit = False

    def send(self, why: str) -> None:
        """Report the end; ``why`` is "" for an end without a failure. Only the first call
        counts."""
        # A zero byte stands for "", because no bytes at all mean that the process has died. A
        # second call finds the socket closed.
        with self._sender, suppress(OSError):
            self._sender.send(why.encode(errors="replace")[:_NOTICE_BYTES_MAX] or b"\0")

    def read(self, timeout_s: float | None = 0) -> str | None:
        """The reason for the end ("" for an end without a failure); None if no end is reported
        within ``timeout_s`` seconds (None: no limit)."""
        poll = select.poll()
        poll.register(self._receiver, select.POLLIN)
        # `poll` takes milliseconds as a C int, and would wait for ever at a negative number.
        if not poll.poll(None if timeout_s is None else min(max(0, timeout_s) * 1000, 2**31 - 1)):
            return None
        why = self._receiver.recv(_NOTICE_BYTES_MAX, socket.MSG_PEEK).decode(errors="replace")
        return why.strip("\0") if why else f"its process {self._process} has exited"


def _file(descriptor: int) -> tuple[int, int]:
    status = os.fstat(descriptor)
    return (status.st_dev, status.st_ino)


def _is_still_ours(descriptor: int, file: tuple[int, int]) -> bool:
    """False if the number now belongs to another file, which the child must keep. Closing a
    descriptor does not remove it from ``_sockets``."""
    if _file(descriptor) != file:
        return False
    _, inode = file
    # An inode of 0 identifies nothing (macOS), so then the socket's object must be asked.
    if inode or descriptor not in _owners:
        return True
    owner = _owners[descriptor]()
    return owner is not None and owner.fileno() == descriptor


def _begin_child() -> None:
    """Replace the parent's descriptors with a dead connection.

    Closing them would free their numbers, which the inherited objects still hold. Such an object
    could then write to, or close, a file that the child has opened under the same number.
    """
    if not _sockets:
        return
    closed, other_end = socket.socketpair()
    other_end.close()
    with closed:
        for descriptor, file in _sockets.items():
            with suppress(OSError):  # the descriptor was closed
                if _is_still_ours(descriptor, file) and descriptor not in _passed.get():
                    os.dup2(closed.fileno(), descriptor, inheritable=False)
    _sockets.clear()
    _owners.clear()


os.register_at_fork(after_in_child=_begin_child)
