"""Applies committed slots without blocking the voter's main loop.

Applying a slot may take a few microseconds or, for the largest transaction, longer than the
interval between heartbeats. So the loop stops applying slots after SLICE_S seconds, and continues
in a later iteration. A command that may be slow is first computed in a thread. Meanwhile the voter
keeps voting, and its state stays as of the previous slot.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Final

from trex_paxos.core.chain import FixedRun
from trex_paxos.core.metadata.commands import Change
from trex_paxos.core.sessions import Delivered
from trex_paxos.core.wire.messages import WINDOW_BYTES_MAX, WINDOW_SLOTS_MAX, decode_values
from trex_paxos.runtime.aio.daemon_threads import DaemonExecutor
from trex_paxos.runtime.interpreter.collector import collector_paused
from trex_paxos.voters.server.replica import Replica

SLICE_S: Final = 0.015
"""After this many seconds of CPU time, the next slot waits for another turn."""
BACKLOG_SLOTS_MAX: Final = 8 * WINDOW_SLOTS_MAX
"""A voter with more slots than this to apply accepts no further values until the backlog
shrinks.
"""
BACKLOG_BYTES_MAX: Final = 8 * WINDOW_BYTES_MAX
"""A voter with more bytes of values than this to apply also accepts no further values."""

_Applied = tuple[int, bytes, Delivered | None]


class Applier:
    """The committed slots that ``replica`` has yet to apply. ``wake`` is called when :meth:`apply`
    can continue after a pause.
    """

    def __init__(self, replica: Replica, wake: Callable[[], None]) -> None:
        self.is_paused = False
        """True if :meth:`apply` left slots for later, and does nothing until ``wake`` is called."""
        self.runs: Final[deque[FixedRun]] = deque()
        """The runs that are not applied completely. Append new runs here."""
        self._replica = replica
        self._wake = wake
        self._loop = asyncio.get_running_loop()
        self._thread = DaemonExecutor("applier")
        """The thread for long commands. This is not the loop's own pool, which a program that
        embeds the voter may keep busy.
        """
        self._resumed = asyncio.Event()
        self._steps: Iterator[_Applied | Callable[[], None]] | None = None

    @property
    def is_full(self) -> bool:
        """True if the committed slots that wait to be applied exceed the limit on their number or
        bytes.
        """
        runs = self.runs
        return bool(runs) and (
            runs[-1].last - self._replica.applied > BACKLOG_SLOTS_MAX
            or sum(sum(map(len, run.values)) for run in runs) > BACKLOG_BYTES_MAX
        )

    def close(self) -> None:
        """Let the thread end."""
        self._thread.shutdown(wait=False)

    def clear(self) -> None:
        """Drop the backlog, because a snapshot replaces those slots."""
        self.runs.clear()
        self._steps = None

    def apply(self) -> Iterator[_Applied]:
        """Apply the slots that fit into one time slice, and yield (slot, encoded value, outcome)
        for each. Yields nothing while the applier pauses between slices or waits for its thread.
        """
        if self.is_paused:
            return
        until_s, busy_until_s = time.monotonic() + SLICE_S, time.thread_time() + SLICE_S
        while self.runs:
            self._steps = self._steps or self._steps_of(self.runs[0])
            for step in self._steps:
                if not isinstance(step, tuple):
                    self.is_paused = True
                    done = self._loop.run_in_executor(self._thread, _quietly, step)
                    done.add_done_callback(self._resume)
                    return
                yield step
                # The wall clock is the cheaper one to read.
                if time.monotonic() >= until_s and time.thread_time() >= busy_until_s:
                    self.is_paused = True
                    self._loop.call_soon(self._resume)
                    return
            self._steps = None
            self.runs.popleft()

    async def resumed(self, deadline_s: float) -> None:
        """Wait for the end of the current pause, for at most ``deadline_s`` seconds. Returns
        normally at the deadline too.
        """
        self._resumed.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout(deadline_s):
                await self._resumed.wait()

    def _steps_of(self, run: FixedRun) -> Iterator[_Applied | Callable[[], None]]:
        """Yield each slot of ``run`` once applied, and any work that a thread should do for the
        slot.
        """
        decoded = tuple(decode_values(run.values))
        slots, preparation = self._replica.apply(run, decoded), self._replica.preparation
        for slot, value in enumerate(decoded, run.first):
            if prepare := preparation(slot, value.command):
                yield partial(without_collections, prepare)
            yield next(slots)
            if prepare:
                del prepare  # the closure holds the state from before the slot
                if changes := self._replica.take_many_changes():
                    yield partial(_free, changes)

    def _resume(self, _done: object = None) -> None:
        self.is_paused = False
        self._resumed.set()
        self._wake()


def without_collections(work: Callable[[], None]) -> None:
    """Run ``work`` with the garbage collector off. A garbage collection stops all threads, and
    during the largest deletion would search the lists of all keys, for most of an election timeout.
    Those lists are freed when ``work`` ends.
    """
    with collector_paused():
        work()


def _free(changes: list[Change]) -> None:
    """Empty ``changes``, which hold the last references to deleted rows. This runs in a thread, and
    frees one change at a time, so that the voter's event loop gets the GIL in between.
    """
    while changes:
        changes.pop()


def _quietly(work: Callable[[], None]) -> None:
    with suppress(Exception):  # the loop then applies the slot itself, and gets the same exception
        work()
