"""An event loop in a background thread, for programs that use threads instead of asyncio.

The thread never keeps a program alive: the thread's resources are closed when the interpreter
exits. A forked child does not have the thread. A call from the child fails at once, and leaves the
parent's connections and files untouched.
"""

from __future__ import annotations

import asyncio
import atexit
import importlib.util
import math
import os
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from concurrent.futures import Future, wait
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager, suppress
from functools import partial
from typing import Any, Final, Generic, TypeVar

import anyio

from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.request_errors import NoQuorum, OutcomeUnknown, Unavailable
from trex_paxos.runtime.aio.forks import why_not_here
from trex_paxos.runtime.aio.lazy_timers import SLACK_S, LazyTimer
from trex_paxos.runtime.aio.own_task import is_open_in_this_loop
from trex_paxos.runtime.interpreter.failures import raised_again

CALLS_S: Final = 1.0
"""Seconds that calls in progress get to finish after the resource that they use was closed."""
INTERRUPTED_S: Final = 0.5
"""An interrupted call gets this many seconds to end."""
CLEAN_UP_S: Final = 0.4
"""How much longer, in seconds, an interrupt is delayed while its block is being exited."""
SIGNAL_S: Final = 0.5
"""The interval at which a waiting thread wakes up, in seconds. A signal that arrives just before a
wait begins does not interrupt that wait."""
LONG_WAIT_S: Final = 5.0
"""The interval, in seconds, at which a waiting thread wakes up to notice signals after its first
wait of SIGNAL_S. This is longer, so that a program at rest seldom wakes."""
CLOSE_S: Final = 30.0
"""The longest that :meth:`LoopThread.close` waits for the thread."""
MAIN_ENDED_S: Final = 0.2
"""The least time between two checks whether the main thread has ended, in seconds."""

T_co = TypeVar("T_co", covariant=True)
R = TypeVar("R")
_Closable = TypeVar("_Closable", bound="Closable")


class LoopEndedError(RuntimeError, BaseTrexError):
    """The event loop is not running. ``begun`` is true if the call may have had an effect."""

    _cuts_block = False

    def __init__(self, message: str, *, begun: bool = False) -> None:
        super().__init__(message)
        self.begun = begun


class _ClosedError(Unavailable, LoopEndedError):
    """The object was closed before this call, or belongs to another process."""

    retry_safe = False


class _BrokenOffError(OutcomeUnknown, LoopEndedError):
    """The object was closed during this call."""


def _request_error(message: str, *, begun: bool = False) -> LoopEndedError:
    """The error for a caller. Its public base class says whether the call may have run."""
    error = _BrokenOffError(message, None) if begun else _ClosedError(message)
    error.begun = begun
    return error


def is_cut_by_close(error: BaseException | None) -> bool:
    """True if a block is being exited with ``error`` because the program has closed the loop, while
    a thread is still inside the block. False if the interpreter's exit has closed the loop."""
    return isinstance(error, LoopEndedError) and error._cuts_block  # noqa: SLF001 - same module


def _explain_blocked_voter(error: BaseException | None) -> None:
    """Extend the message of a timeout if the calling thread has blocked a voter's event loop. Such
    a call is not rejected beforehand, because it works while the other voters have a leader."""
    is_timeout = isinstance(error, Unavailable | NoQuorum | OutcomeUnknown | TimeoutError)
    if is_timeout and isinstance(error, BaseTrexError) and is_open_in_this_loop("open_voter"):
        message = (
            f"{error}. This blocking call has stalled the event loop that runs a voter. Use the "
            "async API in that loop, or make the call in another thread"
        )
        error.args = (message,)


class LoopStuckError(BaseTrexError):
    """A call has not ended in the time that its caller allowed."""


class Closable(ABC):
    """A blocking object that is closed at the end of a ``with`` statement."""

    # With `Self`, editors that use Jedi would complete only the methods of this base class.
    def __enter__(self: _Closable) -> _Closable:  # noqa: PYI019
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @abstractmethod
    def close(self) -> None:
        """Close this object. A second call does nothing."""


class LoopThread(Generic[T_co]):
    """A background event loop that holds the context manager ``opener()`` open.

    ``value`` is the result of entering the context manager; the constructor raises if entering
    fails. Any thread may use this object. ``what`` names the resource in messages. ``loop`` is a
    new event loop to use. ``ended`` makes the :class:`LoopEndedError` that callers get, from the
    same arguments. By default that is also an ``Unavailable``, or an ``OutcomeUnknown`` if the call
    had begun. ``on_interrupt`` is called if the wait of :meth:`close` is interrupted.

    No caller is left waiting for a loop that has ended, although there is no lock. A caller adds
    its future to ``_calls``, and then reads ``_ended``. The ending thread sets ``_ended``, and then
    fails all of ``_calls``. However these steps interleave, one side sees what the other has
    written.

    The end has three marks, and none is ever taken back:

    - ``_ended``: new calls are refused. The resource may still be closing.
    - ``_over``: the loop has ended, every call has its outcome, and ``_failure`` is final.
    - ``_closed``: :meth:`close` has nothing left to wait for or to raise.

    Only the loop's thread touches ``_tasks`` and ``_entered``.
    """

    def __init__(
        self,
        what: str,
        opener: Callable[[], AbstractAsyncContextManager[T_co]],
        loop: asyncio.AbstractEventLoop | None = None,
        ended: Callable[..., LoopEndedError] = _request_error,
        on_interrupt: Callable[[], None] = lambda: None,
    ) -> None:
        self._what = what
        self._error = ended
        self._on_interrupt = on_interrupt
        self._process = os.getpid()
        self._stop = asyncio.Event()
        self._ended = self._closed = self._is_at_exit = False
        self._over = threading.Event()
        self._failure: BaseException | None = None
        self._calls: set[Future[Any]] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        """The tasks of the calls in progress. The loop itself holds only weak references."""
        self._entered: list[tuple[AbstractAsyncContextManager[Any], object]] = []
        """The context managers that :meth:`within` has entered and not yet exited, each with the
        owner that it keeps alive."""
        self._loop = loop or new_loop()
        opened: Future[T_co] = Future()
        # As one of the calls, the wait below gets the exception if opening fails.
        self._calls.add(opened)
        # The thread's frames keep `self` and all open resources alive. In a forked child they do so
        # forever, so no finalizer runs there and disturbs the parent.
        self._thread = threading.Thread(
            target=self._work, args=(opener, opened), name=f"trex-{what}", daemon=True
        )
        self._thread.start()
        atexit.register(self.close)
        try:
            self.value: Final = opened.result()
        except BaseException:  # also Ctrl-C: then the thread ends as soon as it has opened
            # A failure to open is raised here, so `close` must not raise it again at exit. But it
            # must wait for a thread that is still opening.
            self._closed = opened.done()
            self.stop()
            raise

    @property
    def inherited(self) -> bool:
        """True if this process is a fork of the process that created the loop."""
        return os.getpid() != self._process

    @property
    def running(self) -> bool:
        """True if the loop's thread is alive."""
        return self._thread.is_alive()

    @property
    def is_closing(self) -> bool:
        """True from the beginning of a close in this process on, unless the loop has failed."""
        return self._ended and self._failure is None and not self.inherited

    def check(self) -> None:
        """Raise :class:`LoopEndedError` if called in a forked child."""
        if why := why_not_here(self._what, self._process):
            raise self._error(why)

    def _check_open(self) -> None:
        """Raise the exception that ended the loop, or :class:`LoopEndedError` if it was closed."""
        if self._ended:
            if self._failure is not None:
                raise raised_again(self._failure)
            raise self._error(f"This {self._what} is closed. Open a new one.")

    def run(self, work: Callable[[], Awaitable[R]], limit_s: float = math.inf) -> R:
        """Run ``work`` on the loop and wait for the result. Raises the exception of ``work``, the
        exception that ended the loop, or :class:`LoopEndedError` if the loop is closed or this
        process is a fork. Raises ``RuntimeError`` if called from the loop's own thread.
        Interrupting the wait cancels the work, and so does :class:`LoopStuckError` after
        ``limit_s`` seconds."""
        self.check()
        if threading.current_thread() is self._thread:
            raise RuntimeError(
                "This call would deadlock, because it was made from the event loop of the "
                f"{self._what}. Await the asynchronous method there."
            )
        call: Future[R] = Future()
        tasks: list[asyncio.Task[None]] = []
        # The future's own wait ends with TimeoutError, which a signal handler may raise too.
        pending = threading.Lock()
        pending.acquire()
        call.add_done_callback(lambda _: pending.release())
        self._calls.add(call)  # first: either this sees the end, or the end sees the call
        try:
            self._check_open()
            try:
                with suppress(RuntimeError):  # the loop has just ended, and so will the call
                    self._loop.call_soon_threadsafe(
                        lambda each: tasks.append(self._begin(each, work)), call
                    )
                wait_s = SIGNAL_S
                while not call.done():
                    if limit_s <= 0:
                        raise LoopStuckError
                    pending.acquire(timeout=min(wait_s, limit_s))
                    limit_s -= wait_s
                    wait_s = LONG_WAIT_S
            except BaseException as interrupt:
                # Callbacks run in order, so the task exists before this cancels it. The
                # cancelled work may add a note, such as that its command was sent and may be
                # applied. The caller sees only the interrupt, so that gets the notes.
                with suppress(RuntimeError, TimeoutError):
                    self._loop.call_soon_threadsafe(lambda: [task.cancel() for task in tasks])
                    for note in getattr(call.exception(INTERRUPTED_S), "__notes__", ()):
                        interrupt.add_note(note)
                raise
        finally:
            self._calls.discard(call)
        # The loop cancels the remaining tasks when it ends. A caller in a thread expects no
        # CancelledError, which `except Exception` would not even catch.
        if (error := call.exception()) is not None:
            if isinstance(error, asyncio.CancelledError):
                raise self._broken_off()
            _explain_blocked_voter(error)
        try:
            return call.result()
        finally:
            del call, error  # see runtime/interpreter/failures.py

    def _begin(self, call: Future[R], work: Callable[[], Awaitable[R]]) -> asyncio.Task[None]:
        task = asyncio.ensure_future(_settle(call, work))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def clean_up(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run ``work`` for an interrupted caller, and ignore its errors. After CLEAN_UP_S, return
        and let the work continue in the background."""
        if self.inherited:
            return
        call: Future[None] = Future()
        with suppress(RuntimeError):  # the loop has ended, and has exited all blocks
            self._loop.call_soon_threadsafe(self._begin, call, work)
            wait((call,), CLEAN_UP_S)

    def within(
        self,
        manager: AbstractAsyncContextManager[R],
        cut_short: Callable[[], Exception] | None = None,
        *,
        owner: object = None,
    ) -> AbstractContextManager[R]:
        """A blocking context manager that enters and exits ``manager`` on the loop. If the loop
        ends during the block, ``manager`` is exited with :class:`LoopEndedError`, and the end of
        the block raises ``cut_short()``, if that is given. ``owner`` is the object whose garbage
        collection would stop the loop. It is kept alive until the block has ended."""
        return _Within(self, manager, cut_short, owner)

    async def enter(self, manager: AbstractAsyncContextManager[R], owner: object = None) -> R:
        """Enter ``manager``, which is exited at the latest when the loop ends. Keep ``owner`` alive
        until then."""
        entered = await manager.__aenter__()
        self._entered.append((manager, owner))
        return entered

    async def leave(
        self, manager: AbstractAsyncContextManager[Any], error: BaseException | None
    ) -> None:
        """Exit ``manager``, unless the loop's shutdown has already done so. ``error`` is the
        exception that ended the block, if any."""
        if entry := next((each for each in self._entered if each[0] is manager), None):
            # Before the await, so that the caller and the shutdown cannot both exit it.
            self._entered.remove(entry)
            kind, traceback = (type(error), error.__traceback__) if error else (None, None)
            await manager.__aexit__(kind, error, traceback)

    def wait(self, timeout_s: float | None = None) -> bool:
        """Wait until the loop has ended, and return True if that happened within ``timeout_s``
        seconds. Raises the exception that ended the loop, and :class:`LoopEndedError` in a forked
        child."""
        self.check()
        until_s = math.inf if timeout_s is None else time.monotonic() + timeout_s
        # In short waits, so that a signal such as Ctrl-C is noticed (see SIGNAL_S).
        while not self._over.wait(min(SIGNAL_S, until_s - time.monotonic())):
            if time.monotonic() >= until_s:
                return False
        if self._failure is not None:
            raise raised_again(self._failure)
        return True

    def stop(self) -> None:
        """Begin to close, without waiting for the end."""
        # A child shares the loop's wake-up descriptor with its parent, and must not write to it.
        if not self.inherited:
            if not self._ended:
                # Exit handlers run in the main thread, after it has been marked as ended.
                main = threading.main_thread()
                self._is_at_exit = threading.current_thread() is main and not main.is_alive()
            self._ended = True
            with suppress(RuntimeError):  # the loop has ended
                self._loop.call_soon_threadsafe(self._stop.set)

    def close(self) -> None:
        """Close the resources and end the thread. If an exception ended the loop, raise that
        exception, once. Does nothing if already closed, or in a forked child."""
        if self.inherited or self._closed:
            return
        self.stop()
        # A thread cannot join itself. The loop will end after the caller has returned to it.
        if threading.current_thread() is self._thread:
            return
        try:
            self._thread.join(CLOSE_S)
        except BaseException:  # such as Ctrl-C, or a second SIGTERM
            if not self._over.is_set():
                self._on_interrupt()
            raise
        self._closed = True
        if self._failure is not None:
            raise self._failure

    def _work(
        self, opener: Callable[[], AbstractAsyncContextManager[T_co]], opened: Future[T_co]
    ) -> None:
        try:
            with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
                runner.run(self._serve(opener, opened))
        except BaseException as error:  # noqa: BLE001 - raised again by `run` or `close`
            self._failure = error
        # After `_failure`, so that a refused caller gets the cause. Before `_calls` is read, so
        # that a call that is missing there is refused.
        self._ended = True
        for call in tuple(self._calls):
            if not call.done():
                call.set_exception(self._failure or self._broken_off())
        # The registration would keep this object alive until the program exits.
        atexit.unregister(self.close)
        self._over.set()

    def _broken_off(self) -> LoopEndedError:
        return self._error(
            f"The {self._what} was closed during this call. The call may still have taken effect.",
            begun=True,
        )

    async def _serve(
        self, opener: Callable[[], AbstractAsyncContextManager[T_co]], opened: Future[T_co]
    ) -> None:
        try:
            async with opener() as value:
                opened.set_result(value)
                await self._stop.wait()
                # Innermost first, and while the resource is open: a lock, for example, needs its
                # client to be released.
                for manager, _ in reversed(self._entered.copy()):
                    error = self._broken_off()
                    error._cuts_block = not self._is_at_exit  # noqa: SLF001 - same module
                    with suppress(Exception):  # no caller is left to receive the exception
                        await self.leave(manager, error)
        finally:
            # The calls in progress get a moment to end with their own result or error, which says
            # more than the cancellation that follows.
            if self._tasks:
                await asyncio.wait(tuple(self._tasks), timeout=CALLS_S)


@contextmanager
def at_end_of_main(callback: Callable[[], object]) -> Iterator[None]:
    """A block in which the running loop calls ``callback`` soon after the main thread has ended.

    This polls, because ``atexit`` is too late: Python runs those handlers only after all threads
    that are not daemons have ended, and such a thread may be waiting for this callback.
    """
    timer: LazyTimer

    def check() -> None:
        nonlocal timer
        if threading.main_thread().is_alive():
            timer = LazyTimer(MAIN_ENDED_S, SLACK_S, check)
        else:
            callback()

    timer = LazyTimer(MAIN_ENDED_S, SLACK_S, check)
    try:
        yield
    finally:
        timer.cancel()


async def next_while_main_runs(items: AsyncIterator[R]) -> R | None:
    """The next item; None at the end, and once the main thread has ended. So a thread that waits
    for items does not keep the program alive."""
    if threading.main_thread().is_alive():
        with anyio.CancelScope() as scope, at_end_of_main(scope.cancel):
            return await anext(items, None)
    return None


async def _settle(call: Future[R], work: Callable[[], Awaitable[R]]) -> None:
    """Store the result or exception of ``work`` in ``call``. No exception may end the loop."""
    try:
        result = await work()
    except BaseException as error:  # noqa: BLE001 - raised by the thread that waits
        call.set_exception(error)
        del call  # see runtime/interpreter/failures.py
    else:
        call.set_result(result)


def new_loop() -> asyncio.AbstractEventLoop:
    """A new event loop: uvloop's, if that is installed."""
    if loop_options()["use_uvloop"]:
        import uvloop

        return uvloop.new_event_loop()
    return asyncio.new_event_loop()


class _Within(AbstractContextManager[R], Generic[R]):
    """A signal handler can raise just after the loop has entered the manager, or just before the
    loop begins to exit it. The manager is then exited anyway. Otherwise a lock, for example, would
    be renewed until its client is closed."""

    def __init__(
        self,
        thread: LoopThread[Any],
        manager: AbstractAsyncContextManager[R],
        cut_short: Callable[[], Exception] | None,
        owner: object,
    ) -> None:
        self._thread = thread
        self._owner = owner
        self._cut_short = cut_short
        self._manager = manager

    def __enter__(self) -> R:
        # Each thread sets its own variable before it reads the other's. So at least one of them
        # sees that the manager must be exited.
        has_entered = False
        interrupt: BaseException | None = None

        async def enter() -> R:
            nonlocal has_entered
            value = await self._thread.enter(self._manager, self._owner)
            has_entered = True
            if interrupt is not None:
                await self._thread.leave(self._manager, interrupt)
            return value

        try:
            return self._thread.run(enter)
        except BaseException as error:
            interrupt = error
            if has_entered:
                self._thread.clean_up(partial(self._thread.leave, self._manager, error))
            raise

    def __exit__(self, _: object, error: BaseException | None, _traceback: object) -> None:
        has_begun = False

        async def leave() -> None:
            nonlocal has_begun
            has_begun = True
            await self._thread.leave(self._manager, error)

        try:
            self._thread.run(leave)
        except LoopEndedError as ended:
            # The shutdown has exited the manager, so the block may have run on without its lock,
            # for example. That is not so if this exit had begun, or in a fork, whose parent still
            # holds the manager. And the block's own exception must not be hidden.
            if self._cut_short and error is None and not (ended.begun or self._thread.inherited):
                raise self._cut_short() from ended
        except BaseException:
            if not has_begun:
                self._thread.clean_up(leave)
            raise


def loop_options() -> dict[str, bool]:
    """The options of anyio's asyncio backend: use uvloop if installed."""
    return {"use_uvloop": importlib.util.find_spec("uvloop") is not None}
