"""Keeps rendered files that share a command, such as the configuration files of one proxy, from
interfering with each other.

A rendered file may have two commands: ``check`` validates the new text before it replaces the file,
and ``then`` runs afterwards, for example to reload a proxy. Files share a command if its text is
identical. Below, a *write* renders, checks and replaces one file. A *run* is one execution of
``then``, and is followed by the file's configured pause.

A proxy reads all its files at each reload, and may ignore a reload that arrives during another. So
before each run, all files with the same ``then`` write their pending changes. None of them is
replaced during the run or its pause. A change therefore has to wait for only one run and one pause,
however many runs are queued. Every changed file still gets its own run, in its own directory and
with its own ``$TREX_FILE``.

Each file has two tasks in the same event loop:

- One task writes. It enters the ``writing`` block, uses ``checking`` and ``wait_to_replace`` inside
  it, and finally calls ``ask_to_run`` to queue a run.
- The other task executes ``then`` inside the ``running`` block, and calls ``pause`` before it
  leaves.

Writes wait for runs, and runs wait for writes, but they never deadlock:

- A run that has begun waits for no other file, but only for its own command and pause.
- A run that has not begun holds no lock while it waits for writes, and it waits for each write only
  until a deadline. A write that is in ``wait_to_replace`` has no deadline, but gets one as soon as
  no run is in progress.
- A write that holds the lock for its ``check`` waits only for a run that has already begun.
- A write that has not begun holds no lock. If it is due, the next run lets it go first (see
  ``call``), so it does not starve even if there is always a run in the queue.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager

import anyio

from trex_paxos.agent.render.options import FileOptions


class SharedCommand:
    """What the files with one text of a command know of each other.

    A change that can end a file's wait must be followed by :meth:`notify`.
    """

    def __init__(self) -> None:
        self.lock = asyncio.Lock()
        """Held during a check and its replacement, or a run and its pause. So the command never
        runs twice at once, even if it is one file's ``check`` and another's ``then``."""
        self.files: dict[Turns, Callable[[], bool]] = {}
        """The files that have it as their ``then``, each with its ``hurry``."""
        self.queue: list[Turns] = []
        """The files that wait for a run, oldest first, each at most once. A file whose run has
        failed joins at the end again, so it starves no other."""
        self.runner: Turns | None = None
        """The file whose run or pause is in progress. It holds ``lock``."""
        self.is_paused = False
        """True only while there is a ``runner``, and its command has ended."""
        self.changed = asyncio.Event()

    def notify(self) -> None:
        """Have all waiting files look again."""
        # `set` wakes all that wait now, and `clear` does not undo that. No file misses a change,
        # because it does not await between testing its condition and beginning to wait.
        self.changed.set()
        self.changed.clear()

    async def until(self, is_so: Callable[[], bool]) -> None:
        """Wait until ``is_so``."""
        while not is_so():
            await self.changed.wait()


class Turns:
    """The turns of one file. It shares ``commands`` with the other files of its event loop.

    - ``_is_writing``: the file is inside :meth:`writing`.
    - ``_is_called``: a run has asked for a write that has not begun yet. That one write may begin
      although runs are queued.
    - ``_has_hung``: the last write took its whole deadline. Runs then wait for this file only while
      it is being replaced, until one of its writes ends in time.
    """

    def __init__(self, options: FileOptions, commands: dict[str, SharedCommand]) -> None:
        # Files that lack a command have nothing in common, so each gets a private object.
        self._check, self._then = (
            commands.setdefault(text, SharedCommand()) if text else SharedCommand()
            for text in (options.check, options.then)
        )
        self._deadline_s = options.deadline_s
        self._is_writing = self._is_called = self._has_hung = False
        self.awaited_until_s = -math.inf
        """Until then, no run starts without this file's write."""

    @property
    def is_at_work(self) -> bool:
        """True while the file is written, or its run has not ended."""
        then = self._then
        is_running = then.runner is self and not then.is_paused
        return self._is_writing or self in then.queue or is_running

    @property
    def is_paused(self) -> bool:
        """True while the file can only wait for a pause, which may be that of another file."""
        return self._then.is_paused and not self._is_writing

    @contextmanager
    def joined(self, hurry: Callable[[], bool]) -> Iterator[None]:
        """Register this file with its ``then`` command. Before a shared run, ``hurry`` ends the
        file's debounce, and returns True if a write is due."""
        self._then.files[self] = hurry
        try:
            yield
        finally:
            del self._then.files[self]
            # A file that has left would stay at the head of the queue, and block all later runs.
            if self in self._then.queue:
                self._then.queue.remove(self)
            self._then.notify()

    @asynccontextmanager
    async def writing(self) -> AsyncIterator[None]:
        """A block that renders, checks and replaces the file."""
        then = self._then
        # Each write holds back the next run. If writes could begin freely while a run is queued,
        # steady changes could put that run off for ever.
        await then.until(lambda: self._is_called or not (then.queue or then.runner))
        self._is_writing, self._is_called, began_s = True, False, anyio.current_time()
        self._hold_runs(not self._has_hung)
        try:
            yield
        finally:
            self._is_writing = False
            self._has_hung = anyio.current_time() - began_s >= self._deadline_s
            # A call during this write is for changes that it may have missed. So the run also waits
            # for the next write.
            self._hold_runs(self._is_called and not self._has_hung)

    def _hold_runs(self, holds: bool) -> None:
        """A write that hangs delays the runs of other files only once, and for its deadline."""
        self.awaited_until_s = anyio.current_time() + self._deadline_s if holds else -math.inf
        self._then.notify()

    def checking(self) -> asyncio.Lock:
        """A block that checks and replaces the file, so that the next check sees the result."""
        return self._check.lock

    async def wait_to_replace(self) -> None:
        """Wait for a run that has not waited for this write. The next one will."""
        # No deadline, since it could pass during the present run. The next run could then begin
        # before this task wakes, and a slow file might never be replaced.
        self.awaited_until_s = math.inf
        await self._then.until(lambda: self._then.runner is None)
        # Even for a file that has hung: the proxy must not read its files while one is replaced.
        self._hold_runs(holds=True)

    def ask_to_run(self) -> None:
        """Get a place in the queue for :meth:`running`."""
        if self not in self._then.queue:
            self._then.queue.append(self)
            self._then.notify()

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """A block for ``then`` and its pause. It begins only after :meth:`ask_to_run`."""
        then = self._then
        # This file stays at the head of the queue until its run begins. That keeps out other runs,
        # and the writes that it has not called.
        await then.until(lambda: then.queue[:1] == [self] and then.runner is None)
        # Have the files write their pending changes first, so that the proxy reads a matching set.
        # A file that shares its command with no other has just been written.
        if len(then.files) > 1:
            for file, hurry in then.files.items():
                if hurry():
                    file.call()
        # Computed again after each change, since a write that begins or ends moves its deadline.
        while (end_s := max(each.awaited_until_s for each in then.files)) > anyio.current_time():
            with anyio.CancelScope(deadline=end_s):
                await then.changed.wait()
        async with then.lock:
            # Setting `runner` before taking the lock could deadlock: a check with the same text
            # holds the lock in `wait_to_replace`, and waits there until there is no runner.
            then.runner = then.queue.pop(0)
            try:
                yield
            finally:
                then.runner, then.is_paused = None, False
                then.notify()

    def call(self) -> None:
        """Let the file write once before the next run."""
        self._is_called = True
        # A write in progress keeps its deadline, or one that hangs would delay every run.
        if not self._is_writing:
            self._hold_runs(not self._has_hung)

    async def pause(self, seconds: float) -> None:
        """End the block of :meth:`running` with a pause."""
        self._then.is_paused = True
        await anyio.sleep(seconds)
