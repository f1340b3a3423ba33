"""Context managers that may be entered in one asyncio task and exited in another.

A task group must be exited by the task that entered it. Notebooks, test fixtures and the start-up
hooks of web frameworks cannot guarantee that. So the group runs in a separate task.
"""

from __future__ import annotations

import asyncio
import functools
import os
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from contextvars import ContextVar
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Generic, NoReturn, ParamSpec, TypeVar

import anyio
import anyio.lowlevel

from trex_paxos.runtime.aio.wrong_with import AsyncOnly

P = ParamSpec("P")
T = TypeVar("T")

_tasks: Final[dict[asyncio.Task[None], BaseException | None]] = {}
"""The running tasks, each with the error that the task's ``async with`` block has raised. The event
loop holds only weak references to tasks."""
_block: Final[ContextVar[_InOwnTask[Any]]] = ContextVar("block")


def error_of_block() -> BaseException | None:
    """The exception that the ``async with`` block has raised, if any. Call this from a function of
    :func:`in_own_task`, after the ``yield``."""
    try:
        task = asyncio.current_task()
    except RuntimeError:  # no loop runs in a child that was forked inside the block
        return None
    return _tasks.get(task) if task else None


async def stop_block() -> None:
    """Cancel the ``async with`` block, and wait until it has ended. A failing function of
    :func:`in_own_task` calls this before it frees what the block relies on. A block in a thread
    cannot be cancelled, so it is only awaited."""
    await _block.get()._stop()  # noqa: SLF001 - same module


def is_open_in_this_loop(name: str) -> bool:
    """True if this thread's running event loop has an open block of the function ``name``."""
    try:
        return any(task in _tasks and task.get_name() == name for task in asyncio.all_tasks())
    except RuntimeError:  # this thread runs no loop
        return False


def named(name: str, block: AbstractAsyncContextManager[T]) -> AbstractAsyncContextManager[T]:
    """Make the errors of ``block``, from :func:`in_own_task`, refer to the public method ``name``
    instead of the internal function."""
    assert isinstance(block, _InOwnTask)
    block._opener = name  # noqa: SLF001 - same module
    return block


def in_own_task(
    function: Callable[P, AsyncIterator[T]],
) -> Callable[P, AbstractAsyncContextManager[T]]:
    """Like ``contextlib.asynccontextmanager``, but ``function`` runs in a separate asyncio task.

    The context manager is reusable after the block. The block may begin in one task and end in
    another. An exception from the block propagates unchanged, never in an exception group. When the
    block ends, normally or with an exception, ``function`` continues after the ``yield``. Only if
    the block is cancelled is ``function`` cancelled at the ``yield``.

    If ``function`` fails during the block, the task that entered the block is cancelled, and the
    failure is raised at the end of the block. That cancellation comes after the function's
    clean-up, unless the function calls :func:`stop_block`.
    """
    manager = asynccontextmanager(function)

    @functools.wraps(function)
    def open_(*args: P.args, **kwargs: P.kwargs) -> AbstractAsyncContextManager[T]:
        return _InOwnTask(functools.partial(manager, *args, **kwargs), function.__name__)

    return open_


class _InOwnTask(AsyncOnly, AbstractAsyncContextManager[T], Generic[T]):
    """One block at a time. The *owner* is the task that has entered the block.

    - Only ``_task`` enters and exits the wrapped manager.
    - A failed entry and an exit both wait until ``_task`` has ended, even if they are cancelled. So
      no work outlives the block.
    - ``_leave`` is set once the block is ending. If ``_task`` ends before that, the block has lost
      its resource, and the owner is cancelled.
    - If the owner exits the block, that cancellation is taken back, and the failure is raised in
      its place. A cancellation from elsewhere that has ended the block is passed on.
    """

    def __init__(self, make: Callable[[], AbstractAsyncContextManager[T]], name: str) -> None:
        self._make = make
        self._next: AbstractAsyncContextManager[T] | None = make()  # wrong arguments raise here
        self._opener = name
        self._is_open = False

    if not TYPE_CHECKING:  # a type checker finds these mistakes by itself

        def __getattr__(self, attribute: str) -> NoReturn:
            raise AttributeError(
                f"{self._how()} The attribute {attribute!r} is not available until then."
            )

        def __await__(self) -> NoReturn:
            raise TypeError(self._how())

    async def __aenter__(self) -> T:
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError as error:
            raise RuntimeError(
                f"{self._opener}() needs asyncio, but a different event loop is running. If you "
                'use anyio.run, omit backend="trio".'
            ) from error
        if self._is_open:
            raise RuntimeError(
                f"this {self._opener}() is already in use. Call {self._opener}() again for each "
                "`async with` block"
            )
        self._is_open = True
        try:
            return await self._open(loop.create_future())
        except BaseException:
            self._is_open = False
            raise

    async def _open(self, opened: asyncio.Future[T]) -> T:
        # Not in `__init__`: a server may make the manager, fork, and enter it in each worker.
        self._process = os.getpid()
        self._leave = asyncio.Event()
        owner = asyncio.current_task()
        assert owner is not None
        # With this count, `_close` can tell our cancellation from those of others.
        self._owner, self._cancelling = owner, owner.cancelling()
        self._cancelled_owner = False
        self._scope = anyio.CancelScope()
        # A generator runs only once, so each further block needs a new manager.
        manager, self._next = self._next or self._make(), None
        self._task = asyncio.create_task(self._run(manager, opened), name=self._opener)
        _tasks[self._task] = None
        self._task.add_done_callback(_tasks.pop)
        try:
            # If opening fails, the task ends and `opened` is never set.
            await asyncio.wait((opened, self._task), return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            await self._cancel()
            raise
        if not opened.done():
            self._leave.set()
            raise self._failure() or RuntimeError("the context manager did not yield")
        # Only now, since a failure to open is raised above, and must not also cancel the owner.
        self._task.add_done_callback(self._ended)
        return opened.result()

    async def _run(
        self, manager: AbstractAsyncContextManager[T], opened: asyncio.Future[T]
    ) -> None:
        with _block.set(self), self._scope:
            async with manager as value:
                opened.set_result(value)
                await self._leave.wait()
                # A cancelled block sets `_leave` too, and anyio lets a finished wait return.
                await anyio.lowlevel.checkpoint_if_cancelled()

    def _ended(self, task: asyncio.Task[None]) -> None:
        """Called when the task has ended. Cancels the block if that is still running."""
        if not task.cancelled():  # as at the loop's shutdown, with no failure to report
            self._cancel_owner()

    def _cancel_owner(self) -> None:
        # If the owner has ended, the task that exits the block gets the failure.
        if not self._leave.is_set() and not self._owner.done():
            self._cancelled_owner = True
            self._owner.cancel()

    async def _stop(self) -> None:
        self._cancel_owner()
        await self._leave.wait()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if os.getpid() != self._process:
            return  # forked inside the block: only the parent may exit the block
        # This loop can neither wake nor await a task of another. One that has ended needs neither.
        if self._task.get_loop() is not asyncio.get_running_loop() and not self._task.done():
            raise RuntimeError(
                "This block was entered in another event loop, and must be exited there."
            )
        try:
            await self._close(error)
        finally:
            self._is_open = False

    async def _close(self, error: BaseException | None) -> None:
        # A task that has ended was removed, and nothing would remove it a second time.
        if self._task in _tasks:
            _tasks[self._task] = error
        self._leave.set()
        cancelled = isinstance(error, asyncio.CancelledError)
        # The owner was cancelled only to interrupt the block. Unless that is taken back, a
        # timeout or task group around the block would take the owner for cancelled from outside.
        if self._cancelled_owner and asyncio.current_task() is self._owner:
            if not cancelled:  # the block ended before the cancellation arrived
                # Receive it here, or it would hit some await after the block.
                with suppress(asyncio.CancelledError):
                    await asyncio.sleep(0)
            # If ours was the only cancellation, the failure is raised below in its place.
            if self._owner.uncancel() <= self._cancelling and cancelled:
                error = None
        if cancelled:
            await self._cancel()
        elif not self._task.done():
            try:
                # `await self._task` would pass a cancellation on as `Task.cancel`, which breaks
                # through the shields of the task's clean-up. `_cancel` uses the scope.
                await asyncio.wait((self._task,))
            except asyncio.CancelledError:
                await self._cancel()
                raise
        failure = self._failure()
        # The block's own exception goes first.
        if error is None and failure is not None:
            raise failure

    async def _cancel(self) -> None:
        """Cancel the separate task and wait for it to end, even if the calling task is cancelled
        again."""
        self._leave.set()
        self._scope.cancel()
        again: asyncio.CancelledError | None = None
        # A cancelled anyio scope around the caller would end each of these waits at once, which the
        # shield prevents. `Task.cancel` ignores the shield, so the wait is also repeated.
        with anyio.CancelScope(shield=True):
            while not self._task.done():
                try:
                    await asyncio.wait((self._task,))
                except asyncio.CancelledError as error:
                    again = error
        self._failure()  # retrieve the error, so that it is neither raised nor logged
        if again is not None:
            raise again

    def _failure(self) -> BaseException | None:
        if self._task.cancelled():
            return None
        failure = self._task.exception()
        # Each task group wraps the error once, and a caller's `except` would not match the wrapper.
        while isinstance(failure, BaseExceptionGroup) and len(failure.exceptions) == 1:
            failure = failure.exceptions[0]
        return failure
