"""The program's function: one run of the function for each partition that the worker owns."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from itertools import islice
from typing import Any, Final, NamedTuple

import anyio

from trex_paxos.client.driver.connection_state import now_ms
from trex_paxos.client.failure_note import error_text
from trex_paxos.client.leases import HeldLease
from trex_paxos.core.metadata.nodes.faults import shortened
from trex_paxos.core.metadata.partitions.layout import Keys, Troubles
from trex_paxos.partitions.client import pool_threads
from trex_paxos.partitions.client.partition import (
    AnyPartition,
    BlockingPartition,
    Partition,
    grant_of,
)
from trex_paxos.partitions.client.waiting import LOG
from trex_paxos.partitions.core import failures
from trex_paxos.partitions.core.failures import Streak
from trex_paxos.runtime.output.logs import log_event

LOOK_S: Final = 1.0
"""Seconds between two checks whether a function that has failed before now works."""
CANCEL_S: Final = 0.25
"""Seconds between two cancellations of a function whose lease can have ended."""
NAMED_MAX: Final = 20
"""A report names this many partitions of each kind of trouble."""
RETURNED: Final = "the function has returned without a sign of progress"
NO_PARTITION: Final = ""
"""What observers get in place of a name, for news of the whole worker."""


class Job(NamedTuple):
    """The program's function, with the arguments of :meth:`Partitions.worker` that concern the
    function."""

    work: Callable[[Any], Awaitable[object]]
    stop_s: float
    progress_s: float | None = None
    restart: bool = False
    in_threads: bool = False


class Run:
    """The calls of the program's function for one partition, from taking the partition to releasing
    it, in a task. The task is asyncio's own, because the task must be able to outlive the worker,
    and because asyncio cancels only once: a ``finally`` may await. ``streak`` has the failures
    since the function last worked."""

    def __init__(
        self,
        partition: AnyPartition,
        job: Job,
        streak: Streak | None,
        on_change: Callable[[Run], None],
    ) -> None:
        self.partition: Final = partition
        self.streak = streak
        self.is_overdue = False
        self.has_returned = False
        """True if the function has returned, and is not called again."""
        self.is_calling = False
        self._grant = grant_of(partition)
        self._job = job
        self._on_change = on_change
        self._began_s = 0.0
        self._ended_well = False
        """True if the last call has returned, and the return did not count as a failure."""
        self._timers: dict[str, asyncio.TimerHandle] = {}
        self.task: Final = asyncio.create_task(self._run(), name=repr(partition))
        self.task.add_done_callback(self._ended)

    @property
    def is_stopping(self) -> bool:
        """True if the function has been asked to stop."""
        return self.partition.stopping.is_set()

    def works(self) -> bool:
        """True if there is evidence that the partition's function works (W10): a call has ended
        well, gives signs of progress, or has lasted PROOF_S. With ``progress_s``, a call has only
        lasted until its last sign."""
        if self.is_stopping or not self.is_calling:
            return self._ended_well
        until_s = self._grant.clock() if self._job.progress_s is None else self._grant.sign_s
        # The first sign alone is no evidence: many loops give a sign before their first round.
        has_signs = self._grant.signs > 1
        return self._ended_well or has_signs or until_s - self._began_s >= failures.PROOF_S

    def stop(self) -> None:
        """Ask the partition's function to stop. If the function does not stop in time, report that
        to operators (W6)."""
        if "overdue" in self._timers or self.task.done():
            return
        self._set_timer("overdue", self._job.stop_s, self._became_overdue)
        self.partition.stopping.set()
        # W1: cancelling the wait for a thread would release the partition while the thread
        # runs.
        if not (self._job.in_threads and self.is_calling):
            self.task.cancel()

    def keep_cancelling(self, after_s: float) -> None:
        """From ``after_s`` on, cancel the function until it ends. Code can swallow a cancellation,
        and would work on beside the next owner."""

        def cancel() -> None:
            if self.is_calling:  # otherwise the task waits for threads
                self.task.cancel()
                self._set_timer("cancel", CANCEL_S, cancel)

        if not (self._job.in_threads or "cancel" in self._timers or self.task.done()):
            self._set_timer("cancel", max(after_s, CANCEL_S), cancel)

    async def _run(self) -> None:
        pool_threads.caller.set(self.partition.fence)
        try:
            await self._call_until_stopped()
        finally:
            await self._wait_for_threads(in_pools=True)

    async def _wait_for_threads(self, *, in_pools: bool) -> None:
        """Wait for the threads of ``run_in_thread``, and with ``in_pools`` for those that the
        function has left in a pool. Finding the latter means reading other threads' stacks."""
        while self._grant.threads:
            await asyncio.wait(self._grant.threads)
        if in_pools and not self._job.in_threads:
            await pool_threads.wait_for_threads(self.partition.fence)

    async def _call_until_stopped(self) -> None:
        # A blocked event loop may have cost the lease, and this task does not know yet.
        while self.partition.held and not self.partition.stopping.is_set():
            await self._call()
            if self.is_stopping:
                return
            if self.has_returned:
                # Keep the partition, which the worker would only get again.
                await anyio.sleep_forever()
            # Two calls of one grant have the same fencing token. A timeout around a pool's call
            # raises, and leaves the thread running.
            await self._wait_for_threads(in_pools=not self._ended_well)
            await anyio.sleep(self.streak.pause_s if self.streak else failures.PAUSE_S_MIN)

    async def _call(self) -> None:
        """Call the program's function once, and record whether the call failed or returned."""
        self._began_s = self._grant.sign_s = self._grant.clock()
        self._grant.signs, self.is_calling = 0, True
        self._look()
        try:
            await self._job.work(self.partition)
        except (Exception, SystemExit, asyncio.CancelledError) as error:
            if isinstance(error, asyncio.CancelledError) and self.task.cancelling():
                raise
            LOG.exception("client.partition.failed", extra={"trex_fields": self._fields()})
            self._failed(shortened(error_text(error)))
        else:
            self._returned()
        finally:
            self.is_calling = False

    def _returned(self) -> None:
        if self.is_stopping:
            return
        restart = self._job.restart
        then = "it is called again" if restart else "it is not called again"
        self._log(logging.INFO, "client.partition.returned", then)
        if restart and not (self._grant.signs or self._has_lasted()):
            self._failed(RETURNED)
        else:
            self._ended_well, self.has_returned = True, not restart
            self._set_streak(None)

    def _has_lasted(self) -> bool:
        """True if the current call shows that the function works, by signs of progress or by its
        duration. Forgets that an earlier call ended well."""
        self._ended_well = False
        return self.works()

    def _failed(self, error: str) -> None:
        if self.is_stopping:
            return
        now_s = self._grant.clock()
        before = None if self._has_lasted() else self.streak
        self._set_streak(failures.after_failure(before, error, now_s - self._began_s, now_s))

    def _look(self) -> None:
        """During a call: forget the earlier failures once the function evidently works, and stop a
        function that has given no sign of progress in time."""
        if not self.is_calling or self.is_stopping:
            return
        now_s, progress_s = self._grant.clock(), self._job.progress_s
        if progress_s is not None and now_s >= self._grant.sign_s + progress_s:  # W9
            stall = failures.after_stall(progress_s, now_s - self._began_s, now_s)
            self._log(logging.ERROR, "client.partition.stalled", stall.error)
            self._ended_well = False
            self._set_streak(stall)
            self.stop()
            return
        if self.streak and self.works():
            is_past = self._grant.signs > 1 or now_s >= self._began_s + self.streak.shown_s
            if is_past:
                self._set_streak(None)
        waits_s = [LOOK_S] if self.streak else []
        if progress_s is not None:
            waits_s.append(max(self._grant.sign_s + progress_s - now_s, 0.001))
        if waits_s:
            self._set_timer("look", min(waits_s), self._look)

    def _set_streak(self, streak: Streak | None) -> None:
        self.streak = streak and streak._replace(time_ms=now_ms())
        self._on_change(self)

    def _set_timer(self, purpose: str, after_s: float, action: Callable[[], None]) -> None:
        if purpose in self._timers:
            self._timers[purpose].cancel()
        self._timers[purpose] = self.task.get_loop().call_later(after_s, action)

    def _became_overdue(self) -> None:
        self.is_overdue = True
        why = f"the function was told to stop {self._job.stop_s:g} s ago, and still runs"
        self._log(logging.ERROR, "client.partition.overdue", why)
        self._on_change(self)

    def _ended(self, _: asyncio.Task[None]) -> None:
        self._grant.has_ended = True
        self.partition.stopping.set()
        for timer in self._timers.values():
            timer.cancel()

    def _fields(self) -> dict[str, object]:
        return {"group": self.partition.group, "partition": self.partition.name}

    def _log(self, level: int, event: str, why: str) -> None:
        log_event(LOG, level, event, self._fields() | {"why": why})


class Runs:
    """The running functions of one worker: at most one :class:`Run` for each partition, whatever
    lease it began on."""

    def __init__(self, keys: Keys, job: Job) -> None:
        self.job: Final = job
        self.by_name: Final[dict[str, Run]] = {}
        self.streaks: Final[dict[str, Streak]] = {}
        """The failures that stand. A stall or a lost lease ends a run, but not the streak."""
        self.assigned: Collection[str] = ()
        self.suspects: Sequence[str] = ()
        """The assigned partitions that some worker has given up."""
        self.is_closed = False
        self.observers: Final[set[Callable[[str], None]]] = set()
        """Callbacks that get the partition of each run that has ended, or whose trouble has
        changed."""
        self._troubled: dict[str, Run] = {}
        self._are_pools_full = False
        self._keys = keys

    def assign(self, names: Collection[str], suspects: Sequence[str]) -> None:
        """Record that the partitions ``names`` are now assigned to this worker, and ask the
        functions of all other partitions to stop. ``suspects`` are the partitions with a record of
        failures."""
        self.assigned, self.suspects = names, suspects
        self.stop(name for name in self.by_name if name not in names)
        for name in self.streaks.keys() - self.by_name.keys():
            if name not in names:
                del self.streaks[name]
        self._tell(NO_PARTITION)

    def start(self, name: str, token: int, lease: HeldLease) -> None:
        """Start the program's function for the partition ``name``, which has just been granted on
        ``lease`` with the fencing token ``token``."""
        assert name not in self.by_name, f"partition {name!r} has a run already"
        partition: AnyPartition
        if self.job.in_threads:
            partition = BlockingPartition(self._keys, name, token, lease, threading.Event())
        else:
            partition = Partition(self._keys, name, token, lease, asyncio.Event())
        grant_of(partition).clock = asyncio.get_running_loop().time
        run = self.by_name[name] = Run(partition, self.job, self.streaks.get(name), self._changed)
        run.task.add_done_callback(lambda _: self._ended(name))

    def stop(self, names: Iterable[str] | None = None) -> None:
        """Ask the functions of the partitions ``names`` (None: all) to stop."""
        for name in self.by_name if names is None else names:
            self.by_name[name].stop()

    def close(self) -> None:
        """Ask the functions of all partitions to stop. The worker takes no further partition."""
        self.is_closed = True
        self.stop()

    def pools_are_full(self, are_full: bool) -> None:
        """Record whether a call in a pool of threads has to wait."""
        if are_full != self._are_pools_full:
            self._are_pools_full = are_full
            self._tell(NO_PARTITION)

    def troubles(self) -> Troubles:
        """The partitions whose function fails, stalls, has returned or does not stop, for the
        report to operators (W6)."""
        runs = self._troubled.items()
        failing = ((name, streak.error) for name, streak in self.streaks.items())
        stalled = [name for name, streak in self.streaks.items() if streak.is_stall]
        overdue = [name for name, run in runs if run.is_overdue]
        returned = [name for name, run in runs if run.has_returned]
        first = next(iter(self.streaks.values()), None)
        return Troubles(
            failing=dict(islice(failing, NAMED_MAX)),
            failing_count=len(self.streaks),
            overdue=tuple(overdue[:NAMED_MAX]),
            overdue_count=len(overdue),
            returned=tuple(returned[:NAMED_MAX]),
            returned_count=len(returned),
            stalled=tuple(stalled[:NAMED_MAX]),
            stalled_count=len(stalled),
            without_thread_count=int(self._are_pools_full),
            failed_ms=first.time_ms if first else 0,
            failed_after_ms=round(first.lasted_s * 1000) if first else 0,
        )

    def _ended(self, name: str) -> None:
        del self.by_name[name]
        self._troubled.pop(name, None)
        if name not in self.assigned:
            self.streaks.pop(name, None)
        self._tell(name)

    def _changed(self, run: Run) -> None:
        name = run.partition.name
        self._troubled[name] = run
        if run.streak is None:
            self.streaks.pop(name, None)
        else:
            self.streaks[name] = run.streak
        self._tell(name)

    def _tell(self, name: str) -> None:
        for observer in self.observers:
            observer(name)
