"""The processes in which snapshots are captured and verified. All are forks.

A new interpreter would import whatever a deployment has put on the disk meanwhile, would run the
module of an embedding program again, and could not find a class of ``__main__`` or of a function.

A child holds none of the parent's descriptors, and only opens the program's files again. A child
ends when the parent closes the child's *lifeline*, a pipe without data. The kernel closes the
lifeline too, however the parent ends.
"""

from __future__ import annotations

import fcntl
import gc
import logging
import math
import os
import pickle
import posix  # gevent replaces os.waitpid
import re
import resource
import select
import signal
import socket
import stat
import struct
import sys
import threading
import time
import traceback
import warnings
import weakref
from collections import deque
from collections.abc import Callable, Collection, Generator
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context
from functools import cache, partial
from pathlib import Path
from types import ModuleType
from typing import Any, Final, Self, TypeVar

from trex_paxos.core.machine import CaptureAgain, StateUnwritable, message_of
from trex_paxos.runtime.aio.forks import (
    capture_until_s,
    is_forking_helper,
    keep_from_children,
    pass_to_children,
)
from trex_paxos.runtime.output.logs import log_event
from trex_paxos.runtime.system.portable import IS_LINUX
from trex_paxos.service.snapshots import forking, vitals
from trex_paxos.service.snapshots.confinement import confine, is_deployed

LIMIT_S = 60.0
"""A child that gives no answer for this long, plus LIMIT_S_PER_MIB, counts as hanging."""
LIMIT_S_PER_MIB = 1.0
"""The extra time for each MiB of this process's peak memory, which grows with the state."""
HANG_S = 2.0
"""A child that waits this long for a lock or a thread, and does no work, is taken to wait for a
thread that the fork lacks.
"""
UNFORKED_S = 15.0
"""The longest time that commands wait while the replica captures a state without a fork."""
SLOW_S = 10.0
"""A wait for a child that lasts longer is logged, once in the life of the process."""
RESERVE_BYTES: Final = 32 << 20
"""A verification leaves this much memory to the replica."""

_WAIT: Final = struct.pack("ll", 0, 5000)
"""A ``timeval``: how long a reader waits before yielding to the caller."""
_WATCH_S: Final = 0.05
"""How often a waiting parent checks the child and the free memory."""
_IDLE_TICKS: Final = 2
"""A wait that wakes up now and then uses this much CPU time within HANG_S."""
_START_MS: Final = 1000
_FORKS_MAX: Final = 4
"""The most forks that are tried for one child, if the forks do not start in time."""
_HEAD: Final = struct.Struct("?Q")
"""The header of a message: whether the message is pickled, and the size."""
_NO_SIGPIPE: Final = getattr(socket, "MSG_NOSIGNAL", 0)
_IGNORED: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGTSTP)
"""Signals that children ignore.

A terminal or systemd sends these to all processes, but a stopping voter still needs its children.
"""
_VOTERS_FILE: Final = re.compile(r"^\d{16}\b|\.journal\b")
"""The name of a segment of the journal, or of a snapshot."""
_MORE_MEMORY: Final = "Give this replica more memory"

_T = TypeVar("_T")
_is_worker = False


class TrialAborted(StateUnwritable):
    """A process that verifies a snapshot has failed. The state itself may be valid."""

    @classmethod
    def is_cause_of(cls, error: BaseException | None) -> bool:
        """True if ``error`` comes from such a failure, or from a lack of memory."""
        while error is not None and not isinstance(error, cls | MemoryError):
            error = error.__cause__
        return error is not None

    @classmethod
    def of(cls, error: BaseException) -> Self:
        """Wrap an ``error`` that says nothing about the state."""
        if isinstance(error, MemoryError):
            return cls(f"the verification of the snapshot ran out of memory. {_MORE_MEMORY}")
        if isinstance(error, OSError):
            return cls(
                f"no process could be started for the verification of the snapshot: {error}. "
                f"{_MORE_MEMORY}, or raise its limits of processes and open files"
            )
        return cls(
            f"the verification of the snapshot raised {type(error).__name__}: {message_of(error)}"
        )


class UnfitForFork(TrialAborted, CaptureAgain):
    """The user's code needs what a fork lacks or must not do. The message says what."""


def check_memory(needed_bytes: int = 0) -> None:
    """Raise :class:`TrialAborted` unless a verification can take ``needed_bytes`` more.

    If Linux had to kill a fork, Kubernetes would end the replica too.
    """
    if (left := vitals.memory_left()) < (needed := needed_bytes + RESERVE_BYTES):
        raise TrialAborted(
            "the verification of the snapshot does not fit into memory: it needs at least "
            f"{needed >> 20} MiB more, and {max(0, left) / (1 << 20):.0f} MiB are left. "
            f"{_MORE_MEMORY}"
        )


@cache
def _log_slow_trial() -> None:
    logger = logging.getLogger("trex.service.trial")
    why = (
        f"The verification of a snapshot has given no answer for {SLOW_S:g} s, and is ended after "
        f"{_limit_s():.0f} s. Unless the state is large, __init__, restore or a copy hook waits"
    )
    log_event(logger, logging.WARNING, "service.trial.slow", {"why": why})


def _ended() -> TrialAborted:
    return TrialAborted(
        "a process of the snapshot's verification ended without an answer. It was killed, as for "
        "lack of memory, or code of the class crashed it. The kernel's log says which"
    )


def _limit_s() -> float:
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss  # macOS counts bytes
    return LIMIT_S + LIMIT_S_PER_MIB * peak / (1 << 20 if sys.platform == "darwin" else 1 << 10)


class Channel:
    """One end of the connection between two processes. Its methods raise :class:`TrialAborted`."""

    def __init__(self, end: socket.socket) -> None:
        self.socket: Final = end
        self.waited_s = 0.0
        """How long this end has waited for messages: about the other end's working time."""
        # The kernel does the waiting, and not the socket object. The object may have the program's
        # default timeout, and one of gevent can wait only in the thread that has made it.
        end.setblocking(False)
        os.set_blocking(end.fileno(), True)

    def send(self, message: object) -> None:
        """Send anything that can be pickled.

        If the message is a ``StateUnwritable``, the receiver raises it.
        """
        data = message if type(message) is bytes else pickle.dumps(message)
        try:
            self.socket.sendall(_HEAD.pack(data is not message, len(data)), _NO_SIGPIPE)
            if data:
                self.socket.sendall(data, _NO_SIGPIPE)
        except OSError:
            raise _ended() from None

    def receiving(self) -> Generator[bytes, None, Any]:
        """Return the next message, and yield empty chunks while waiting."""
        is_pickled, size = _HEAD.unpack((yield from self._reading(_HEAD.size)))
        data = yield from self._reading(size)
        message = pickle.loads(data) if is_pickled else data  # noqa: S301 - from a fork of ours
        if isinstance(message, StateUnwritable):
            raise message
        return message

    def receive(self) -> Any:  # noqa: ANN401
        """Wait for the next message, and return it.

        A message that is a ``StateUnwritable`` is raised.
        """
        steps = self.receiving()
        while True:
            try:
                next(steps)
            except StopIteration as end:
                return end.value

    def _reading(self, size: int) -> Generator[bytes, None, bytes]:
        parts, before_s = [], self.waited_s
        while size:
            began_s = time.monotonic()
            try:
                parts.append(self.socket.recv(size, socket.MSG_WAITALL))
            except BlockingIOError:
                self.waited_s += time.monotonic() - began_s
                self._watch(self.waited_s - before_s)
                yield b""
                continue
            except OSError:
                raise _ended() from None
            if not parts[-1]:
                raise _ended()
            size -= len(parts[-1])
        if len(parts) > 1:
            yield b""  # joining copies a large message once more, so pause first
        return b"".join(parts)

    def _watch(self, waited_s: float) -> None:
        """Called again and again while a message has not come for ``waited_s``."""


class Child(Channel):
    """The parent's end of the channel to a child process.

    The child ends when this object is closed or dropped. ``start`` gets the child's end and the
    lifeline, and returns the child's process id if the child is a direct child of this process.
    """

    def __init__(self, start: Callable[[int, int], int | None]) -> None:
        self._pids: list[int] = []
        try:
            ours, theirs = socket.socketpair()
            with theirs:
                super().__init__(ours)
                self.close = weakref.finalize(self, _end, ours, held := [], self._pids, os.getpid())
                lifeline, kept = os.pipe()
                held.append(kept)
                try:
                    keep_from_children(ours.fileno())
                    keep_from_children(kept)
                    self._pids += filter(None, [start(theirs.fileno(), lifeline)])
                    # Until the child has started, the child holds this process's ports and locks.
                    poll = select.poll()
                    poll.register(ours, select.POLLIN)
                    self._is_late = not poll.poll(_START_MS)
                finally:
                    os.close(lifeline)
            ours.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, _WAIT)
        except OSError as error:
            raise TrialAborted.of(error) from None
        self._pid = 0
        """The child's process id, which is the child's first message."""
        self._watched_s = self._worked_s = 0.0
        self._ticks = math.inf

    @classmethod
    def forked(cls, work: Callable[[Channel], None], keep: Collection[int] = ()) -> Self:
        """A fork of this process, which runs ``work``. The fork keeps the descriptors ``keep``."""
        start = partial(_fork, work, keep)
        # A fork hangs on a lock that another thread held at that moment. Only now can a new fork
        # replace a hanging one, since the caller's state has not changed yet.
        for _ in range(_FORKS_MAX - 1):
            child = cls(start)
            if not child._is_late:
                return child
            child.close()
        return cls(start)

    @property
    def is_running(self) -> bool:
        """True if the child is running, and is a direct child of this process."""
        return any(map(_is_running, self._pids))

    def receiving(self) -> Generator[bytes, None, Any]:
        """As :meth:`Channel.receiving`, but first wait for the child to start."""
        yield from self._starting()
        return (yield from super().receiving())

    def _starting(self) -> Generator[bytes]:
        self._pid = self._pid or (yield from super().receiving())

    def _watch(self, waited_s: float) -> None:
        if self.waited_s < self._watched_s + _WATCH_S:
            return
        self._watched_s = self.waited_s
        check_memory()
        if waited_s > SLOW_S:
            _log_slow_trial()
        ticks = vitals.ticks_while_waiting(self._pid)
        if not math.isfinite(self._ticks) or ticks > self._ticks + _IDLE_TICKS:
            self._ticks, self._worked_s = ticks, self.waited_s
        is_late = waited_s > _limit_s()
        if self.waited_s > self._worked_s + HANG_S or (is_late and not vitals.SEES_WAITS):
            raise UnfitForFork(
                "code of the class waits for a thread that a fork lacks, as of polars or a pool"
            )
        if is_late:
            raise TrialAborted(
                f"the verification of the snapshot gave no answer for {waited_s:.0f} s, and was "
                "ended. Check whether __init__, restore or a copy hook waits for something"
            )


def _is_running(pid: int) -> bool:
    try:
        return posix.waitpid(pid, os.WNOHANG) == (0, 0)
    except ChildProcessError:  # the program reaps all children, or ignores SIGCHLD
        return False


def _end(end: socket.socket, descriptors: list[int], pids: list[int], parent: int) -> None:
    end.close()
    for each in descriptors:
        os.close(each)
    for pid in filter(_is_running, pids if os.getpid() == parent else ()):
        with suppress(ProcessLookupError, ChildProcessError):
            os.kill(pid, signal.SIGKILL)
            posix.waitpid(pid, 0)


def _fork(work: Callable[[Channel], None], keep: Collection[int], end: int, lifeline: int) -> int:
    def fork() -> int:
        pass_to_children(kept := (end, lifeline, *keep))
        is_forking_helper.set(True)
        if pid := forking.fork():
            return pid
        try:
            gc.disable()  # else the finalisers of the parent's garbage would run here too
            _leave_parent(kept)
            signal.pthread_sigmask(signal.SIG_SETMASK, ())
            _hold(lifeline)
            channel = Channel(socket.socket(fileno=end))
            channel.send(os.getpid())
            _answering(channel, partial(work, channel))
        finally:
            os._exit(0)

    # Python warns that another thread may hold a lock. The limit of time covers that.
    warnings.filterwarnings("ignore", ".*multi-threaded", DeprecationWarning, forking.__name__)
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, _IGNORED)
    try:
        return Context().run(fork)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _leave_parent(keep: Collection[int]) -> None:
    sys.setprofile(None)
    logging.disable(sys.maxsize)  # a handler may rotate its file, or send the record
    signal.set_wakeup_fd(-1)
    for number in _IGNORED:
        signal.signal(number, signal.SIG_IGN)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    # The descriptors are replaced, not closed, because the parent's objects still have the numbers.
    nothing = os.open(os.devnull, os.O_RDWR)
    for descriptor in map(int, os.listdir("/proc/self/fd" if IS_LINUX else "/dev/fd")):  # noqa: PTH208
        if descriptor not in keep and not _has_reopened(descriptor):
            os.dup2(nothing, descriptor)
    # Which form a deep state gets must not depend on the depth of the call that has forked.
    sys.setrecursionlimit(1000 + sum(1 for _ in traceback.walk_stack(sys._getframe())))  # noqa: SLF001


def _has_reopened(descriptor: int) -> bool:
    """Reopen a file that ``__init__`` may read, so that the child has a separate offset and locks.

    Returns True if the file was reopened under the same ``descriptor``. Returns False if that
    fails, for anything but a regular file, for logs and write-only files, and for a voter's files,
    whose space must be free once the voter deletes them.
    """
    try:
        flags = fcntl.fcntl(descriptor, fcntl.F_GETFL) & (os.O_ACCMODE | os.O_APPEND)
        is_file = stat.S_ISREG(os.fstat(descriptor).st_mode)
        if descriptor <= 2 or not is_file or flags not in (os.O_RDONLY, os.O_RDWR):
            return False
        if sys.platform == "darwin":
            found = fcntl.fcntl(descriptor, fcntl.F_GETPATH, bytes(1024))
            path = Path(os.fsdecode(found.rstrip(b"\0")))
        else:
            path = Path(f"/proc/self/fd/{descriptor}")
        if _VOTERS_FILE.search(path.resolve().name):
            return False
        new = os.open(path, flags)
        os.lseek(new, os.lseek(descriptor, 0, os.SEEK_CUR), os.SEEK_SET)
        os.dup2(new, descriptor)
        os.close(new)
    except OSError:
        return False
    return True


def _hold(lifeline: int) -> None:
    """End this process when the other end of ``lifeline`` is closed."""

    def watch() -> None:
        os.read(lifeline, 1)
        os._exit(0)

    if IS_LINUX:  # the kernel's signal also ends native code that keeps the GIL
        fcntl.fcntl(lifeline, fcntl.F_SETOWN, os.getpid())
        fcntl.fcntl(lifeline, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(lifeline, fcntl.F_SETFL, os.O_ASYNC)
    threading.Thread(target=watch, daemon=True).start()


def _answering(channel: Channel, work: Callable[[], object]) -> None:
    """Run ``work``, and send any exception to the parent."""
    try:
        work()
    except StateUnwritable as error:
        is_memory = TrialAborted.is_cause_of(error) and not isinstance(error, TrialAborted)
        channel.send(TrialAborted.of(MemoryError()) if is_memory else error)
    except BaseException as error:  # noqa: BLE001 - whatever the user's code raises
        channel.send(TrialAborted.of(error))


def _confine(channel: Channel, since_s: float) -> None:
    """Make this process exit before it changes a file or imports newly deployed code.

    Code is new if it was deployed after ``since_s``. The reason is sent on ``channel`` first. An
    exception would not do, because the user's code could catch the exception.
    """

    def end(error: TrialAborted) -> None:
        with suppress(TrialAborted):
            channel.send(error)
        os._exit(0)

    confine(
        since_s,
        on_write=lambda file: end(UnfitForFork(f"code of the class changes the file {file}")),
        on_import=lambda file: end(
            TrialAborted(
                f"the verification of the snapshot would import {file}, which has changed since "
                "this replica started. Restart the replica"
            )
        ),
    )


class Worker(Child):
    """A process that runs functions on request, forked from a :class:`Template`.

    So it has the replica's code, and its variables are as they were before any command.
    """

    def call(self, function: Callable[..., _T], *args: object) -> _T:
        """Run ``function(subject, *args)`` in the worker's process, and return the result.

        The subject is the object that the :class:`Template` was given. Everything else is pickled.
        If the call fails, the worker is closed and ``StateUnwritable`` is raised.
        """
        try:
            deque(self._starting(), 0)  # sending to a worker that never starts would block
            self.send((function, args))
            result: _T = self.receive()
        except StateUnwritable:  # a failed restore may have changed variables of modules
            self.close()
            raise
        return result


class Unforked:
    """A stand-in for a child, when this process does the work itself.

    Queues the work's messages.
    """

    waited_s = 0.0

    def __init__(self) -> None:
        self._messages: deque[object] = deque()
        self.send: Final = self._messages.append
        self.close: Final = self._messages.clear

    def receiving(self) -> Generator[bytes, None, Any]:
        """Returns the next message."""
        yield b""
        return self._messages.popleft()


class Template:
    """An idle fork of this process, made before any command.

    So the template has exactly the running code, and the variables of classes and modules are as at
    a start. The template's workers get ``subject``.
    """

    def __init__(self, subject: object) -> None:
        self._subject = subject
        self._began_s, self._modules = time.time(), set(sys.modules)
        self._unforked: threading.Thread | None = None
        self.unfit: list[str] = []
        """Why each of the replica's latest consecutive forks could not capture the state."""
        self._child: Child | None = None
        with suppress(TrialAborted):  # each snapshot tries again, and reports a failure
            self.process()

    def process(self) -> Child:
        """The template's process, which is forked again if it has ended or has another parent."""
        if (child := self._child) is None or not child.is_running:
            child = self._child = Child.forked(partial(_fork_workers, self._subject, self._began_s))
        return child

    def fork_replica(self, work: Callable[[Child, Channel], None]) -> Child:
        """Fork this process, with its current state, to run ``work``. Returns the child.

        ``work`` gets a process that can fork workers, and the channel to the parent. It runs only
        after a first message arrives, so that queued snapshots do not work at the same time.
        """
        process = self.process()

        def when_asked(channel: Channel) -> None:
            channel.receive()
            # Only the replica has the running code of such a module, so this fork makes a template.
            template = self.process() if self._lacks_replaced_module() else process
            _confine(channel, self._began_s)
            work(template, channel)

        return Child.forked(when_asked, [process.socket.fileno()])

    def run_unforked(self, work: Callable[[], object]) -> None:
        """Do ``work`` in a thread of this process, and wait for at most UNFORKED_S.

        Raises what ``work`` raises. Raises :class:`TrialAborted` if the time runs out, in which
        case the thread goes on, or if the thread of an earlier call is still running.
        """
        result: Future[object] = Future()

        def run() -> None:
            try:
                result.set_result(work())
            except BaseException as error:  # noqa: BLE001 - whatever the user's code raises
                result.set_exception(error)

        limit_s = max(0.0, min(UNFORKED_S, capture_until_s.get() - time.monotonic()))
        if self._unforked is None or not self._unforked.is_alive():
            self._unforked = threading.Thread(target=run, name="trex-capture", daemon=True)
            self._unforked.start()
            self._unforked.join(limit_s)
        if not result.done():
            raise TrialAborted(
                f"the state cannot be captured in a fork, and without one that took more than "
                f"{limit_s:.0f} s. Check whether a copy hook waits for something, or give the "
                "class its own `snapshot` and `restore`"
            )
        result.result()

    def _lacks_replaced_module(self) -> bool:
        """True if a module was imported after the template's start, and the file has changed."""
        late = (sys.modules[name] for name in sys.modules.keys() - self._modules)
        files = [each.__dict__.get("__file__") for each in late if type(each) is ModuleType]
        return any(is_deployed(each, self._began_s) for each in files if isinstance(each, str))


def worker_of(template: Child) -> Worker:
    """Ask ``template``, an idle fork from before any command, to fork a new worker process.

    A fork that has kept the template's socket may call this too.
    """

    def start(end: int, lifeline: int) -> None:
        socket.send_fds(template.socket, [b"."], [end, lifeline])

    return Worker(start)


def _fork_workers(subject: object, since_s: float, channel: Channel) -> None:
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the kernel reaps the workers
    while descriptors := socket.recv_fds(channel.socket, 1, 2)[1]:
        end, lifeline = descriptors
        with socket.socket(fileno=end) as theirs:
            try:
                _fork(partial(_serve, subject, since_s), (), end, lifeline)
            except OSError as error:
                with suppress(TrialAborted):
                    Channel(theirs).send(TrialAborted.of(error))
        os.close(lifeline)


def is_in_worker() -> bool:
    """True if this process is a :class:`Worker`, a fork whose objects are only copies."""
    return _is_worker


def _serve(subject: object, since_s: float, channel: Channel) -> None:
    global _is_worker  # noqa: PLW0603 - the flag belongs to the process
    _is_worker = True
    _confine(channel, since_s)
    # The lifeline or an error ends this loop. If the worker went on after half a message, the
    # sender would block.
    while True:
        function, args = channel.receive()
        channel.send(function(subject, *args))
