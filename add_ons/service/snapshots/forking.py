"""A fork that starts none of the program's threads, and also works in a program that uses gRPC.

gRPC registers handlers that the C library calls at each fork. In the child, these handlers start
gRPC's threads again, which then use the program's connections, crash the child, or make the child's
next fork hang. A verification never uses gRPC, so this module forks without the C library's
handlers, but only if gRPC is loaded: malloc and NumPy's BLAS rely on their handlers.

Without the handlers, another thread may hold one of malloc's locks at the fork. Such a child hangs
before :func:`fork` returns in the child, so that the parent can notice the hang, and fork again.
"""

from __future__ import annotations

import ctypes
import os
import posix
import sys
import threading
from collections import deque
from collections.abc import Iterator
from contextvars import ContextVar
from functools import cache
from itertools import repeat, tee
from operator import call
from typing import Any, Final

_GRPC: Final = "grpc._cython.cygrpc"
_parent: Final[ContextVar[int | None]] = ContextVar("parent", default=None)
"""The parent's process id. Set only in the thread that is forking."""


class _MemoryCounts(ctypes.Structure):
    """glibc's ``struct mallinfo2``."""

    _fields_ = (("counts", ctypes.c_size_t * 10),)


def fork() -> int:
    """As ``os.fork``, which gevent replaces with a version that works only in the main thread.

    The program's handlers of a fork cannot start threads in the child, as exporters of metrics do.
    """
    start = threading.Thread.start

    def start_unless_in_child(thread: threading.Thread) -> None:
        if _parent.get() in (None, os.getpid()):
            start(thread)

    token = _parent.set(os.getpid())
    threading.Thread.start = start_unless_in_child  # type: ignore[method-assign, assignment]
    try:
        return _fork()
    finally:
        threading.Thread.start = start  # type: ignore[method-assign]
        _parent.reset(token)


def _fork() -> int:
    if _GRPC not in sys.modules:
        return posix.fork()
    library = ctypes.PyDLL(None, use_errno=True)  # calls through PyDLL keep the GIL
    bare_fork = getattr(library, "_Fork", None)  # in glibc since 2.34
    if bare_fork is None:
        return posix.fork()
    pid = _fork_by(bare_fork)
    if pid == 0:
        _take_locks_of_malloc()
    return pid


@cache
def _take_locks_of_malloc() -> None:
    """Take each lock of malloc once, so that a child with a stuck lock hangs now.

    The call reads all free blocks, so it is made only once: the parent of a later fork is a
    template process, in which no other thread works.
    """
    if count_memory := getattr(ctypes.PyDLL(None), "mallinfo2", None):
        count_memory.restype = _MemoryCounts
        count_memory()  # takes the lock of each arena


def _fork_by(bare_fork: Any) -> int:  # noqa: ANN401 - a function of C
    python = ctypes.PyDLL(None, handle=ctypes.pythonapi._handle)  # noqa: SLF001 - with its own types
    before = python.PyOS_BeforeFork
    in_child, in_parent = python.PyOS_AfterFork_Child, python.PyOS_AfterFork_Parent
    before.restype = in_child.restype = in_parent.restype = None
    # No line of Python may run between the three calls: the child could hand the GIL to a thread
    # that does not exist in the child. So iterators make the calls, and pick the last call by the
    # result of the fork.
    results, kept = tee(map(call, (before, bare_fork)))
    after = {None: bool, 0: in_child}  # nothing follows `before`, whose result is None
    following: Iterator[Any] = map(after.get, results, repeat(in_parent))
    deque(map(call, following), maxlen=0)
    pid: int = list(kept)[-1]
    if pid < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return pid
