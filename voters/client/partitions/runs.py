"""The program's function: one run of it for each partition that the worker owns."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Awaitable, Callable, Iterable
from itertools import islice
from typing import Any, Final, Generic, TypeAlias, TypeVar

import anyio

from trex_paxos.core.metadata.commands import ConfigCompare
from trex_paxos.core.metadata.nodes.faults import shortened
from trex_paxos.core.metadata.partitions import steps
from trex_paxos.core.metadata.partitions.layout import Keys, Troubles
from trex_paxos.runtime.logs import log_event
from trex_paxos.voters.client.failure_note import error_text
from trex_paxos.voters.client.leases import HeldLease
from trex_paxos.voters.client.partitions import pool_threads
from trex_paxos.voters.client.partitions.waiting import LOG
from trex_paxos.voters.driver.errors import Fenced

PAUSE_S_MIN: Final = 0.1
"""Seconds before a function that has raised is started again. Each further pause is twice as
long."""
PAUSE_S_MAX: Final = 30.0
RECOVERED_S: Final = 10.0
"""A function that has run for this many seconds no longer counts as failing."""
NAMED_MAX: Final = 20
"""A report names this many partitions of each kind of trouble."""

E = TypeVar("E", asyncio.Event, threading.Event)


class BasePartition(Generic[E]):
    """What :class:`Partition` and :class:`BlockingPartition` have in common."""

    def __init__(self, keys: Keys, name: str, token: int, lease: HeldLease, stopping: E) -> None:
        self.group: Final = keys.name
        self.name: Final = name
        self.token: Final = token
        self.fence: Final[ConfigCompare] = steps.fence(keys, name, token)
        self.stopping: E = stopping
        self._lease = lease
        self._has_ended = False

    def __repr__(self) -> str:
        return f"<partition {self.name!r} of {self.group!r}, token {self.token}>"

    @property
    def held(self) -> bool:
        """Whether this worker surely owns it now. It still does while the function cleans up,
        unless its lease is lost."""
        return self._lease.held and not self._has_ended

    def ensure(self) -> int:
        """The fencing token, if :attr:`held`. Raises :class:`Fenced`."""
        if not self.held:
            raise Fenced(
                f"partition {self.name!r} of {self.group!r} may belong to another worker now: it "
                "was released, or the lease has ended or was not renewed in time. Stop the work"
            )
        return self.token


class Partition(BasePartition[asyncio.Event]):
    """A partition that this worker owns, as its async function gets it.

    ``name`` is its name in ``group``, or its number as text. ``token`` is the fencing token of this
    grant, and is larger than that of every earlier one. ``fence`` is a comparison for
    ``client.txn`` that holds only during this grant. When the function must stop, the event
    ``stopping`` is set and its task is cancelled, once."""


class BlockingPartition(BasePartition[threading.Event]):
    """As :class:`Partition`, for a function in a thread. A thread is not interrupted: the function
    must return soon after ``stopping``, a ``threading.Event``, is set."""


AnyPartition: TypeAlias = Partition | BlockingPartition
Work: TypeAlias = Callable[[Any], Awaitable[object]]


class Run:
    """The calls of ``work`` for one grant, in a task. The task is asyncio's own, because it must be
    able to outlive the worker, and because asyncio cancels only once: a ``finally`` may await."""

    def __init__(
        self, partition: AnyPartition, work: Work, stop_s: float, on_change: Callable[[Run], None]
    ) -> None:
        self.partition: Final = partition
        self.failure = ""
        """What the function has lately raised."""
        self.is_overdue = False
        self.has_returned = False
        self._work = work
        self._stop_s = stop_s
        self._on_change = on_change
        self._is_calling = False
        self._stop_timer: asyncio.TimerHandle | None = None
        self.task: Final = asyncio.create_task(self._run(), name=repr(partition))
        self.task.add_done_callback(self._ended)

    @property
    def is_stopping(self) -> bool:
        """Whether it has been told to stop."""
        return self.partition.stopping.is_set()

    def stop(self) -> None:
        """Tell the function to stop, and report it if it has not in time (rule 6)."""
        if self._stop_timer is not None or self.task.done():
            return
        self._stop_timer = self.task.get_loop().call_later(self._stop_s, self._became_overdue)
        self.partition.stopping.set()
        # Rule 1: cancelling the wait for a thread would release the partition while that runs.
        if isinstance(self.partition, Partition) or not self._is_calling:
            self.task.cancel()

    async def _run(self) -> None:
        pool_threads.caller.set(self.partition.fence)
        try:
            await self._call_until_stopped()
        finally:
            await self._wait_for_threads()

    async def _wait_for_threads(self) -> None:
        if isinstance(self.partition, Partition):
            await pool_threads.wait_for_threads(self.partition.fence)

    async def _call_until_stopped(self) -> None:
        pause_s = PAUSE_S_MIN
        # A blocked event loop may have cost the lease, and nobody has told this task yet.
        while self.partition.held and not self.partition.stopping.is_set():
            began_s = anyio.current_time()
            error = await self._call()
            if self.is_stopping:
                return
            if error is None:
                self.has_returned = True
                self._set_failure("")
                self._log(logging.INFO, "client.partition.returned", "it is not called again")
                await anyio.sleep_forever()  # it keeps the partition, which it would only get again
                return
            if anyio.current_time() - began_s >= RECOVERED_S:
                pause_s = PAUSE_S_MIN
            self._set_failure(shortened(error_text(error)))
            await self._wait_for_threads()  # no token could tell two calls of one grant apart
            await anyio.sleep(pause_s)
            pause_s = min(2 * pause_s, PAUSE_S_MAX)

    async def _call(self) -> BaseException | None:
        """Call the function. Logs and returns what it raises."""
        recovery = None
        if self.failure:
            recovery = self.task.get_loop().call_later(RECOVERED_S, self._set_failure, "")
        self._is_calling = True
        try:
            await self._work(self.partition)
        except (Exception, SystemExit, asyncio.CancelledError) as error:
            if isinstance(error, asyncio.CancelledError) and self.task.cancelling():
                raise
            LOG.exception("client.partition.failed", extra={"trex_fields": self._fields()})
            return error
        finally:
            self._is_calling = False
            if recovery is not None:
                recovery.cancel()
        return None

    def _set_failure(self, text: str) -> None:
        self.failure = text
        self._on_change(self)

    def _became_overdue(self) -> None:
        self.is_overdue = True
        why = f"the function was told to stop {self._stop_s:g} s ago, and still runs"
        self._log(logging.ERROR, "client.partition.overdue", why)
        self._on_change(self)

    def _ended(self, _: asyncio.Task[None]) -> None:
        self.partition._has_ended = True  # noqa: SLF001 - not for the program
        self.partition.stopping.set()
        if self._stop_timer is not None:
            self._stop_timer.cancel()

    def _fields(self) -> dict[str, object]:
        return {"group": self.partition.group, "partition": self.partition.name}

    def _log(self, level: int, event: str, why: str) -> None:
        log_event(LOG, level, event, self._fields() | {"why": why})


class Runs:
    """The runs of one worker, at most one for each partition, whatever lease they began on."""

    def __init__(self, keys: Keys, work: Work, stop_s: float, *, in_threads: bool) -> None:
        self.by_name: Final[dict[str, Run]] = {}
        self.is_closed = False
        self.observers: Final[set[Callable[[str], None]]] = set()
        """They get the partition of each run that has ended, or whose trouble has changed."""
        self._troubled: dict[str, Run] = {}
        self._keys = keys
        self._work = work
        self._stop_s = stop_s
        self._in_threads = in_threads

    def start(self, name: str, token: int, lease: HeldLease) -> None:
        """Begin to work on a partition that has just been granted."""
        assert name not in self.by_name, f"partition {name!r} has a run already"
        partition: AnyPartition
        if self._in_threads:
            partition = BlockingPartition(self._keys, name, token, lease, threading.Event())
        else:
            partition = Partition(self._keys, name, token, lease, asyncio.Event())
        run = self.by_name[name] = Run(partition, self._work, self._stop_s, self._changed)
        run.task.add_done_callback(lambda _: self._ended(name))

    def stop(self, names: Iterable[str] | None = None) -> None:
        """Tell the runs of ``names`` (None: all) to stop."""
        for name in self.by_name if names is None else names:
            self.by_name[name].stop()

    def close(self) -> None:
        """Tell all runs to stop. The worker takes no further partition."""
        self.is_closed = True
        self.stop()

    def troubles(self) -> Troubles:
        """What an operator should know of the runs (rule 6)."""
        runs = self._troubled.items()
        failing = {name: run.failure for name, run in runs if run.failure}
        overdue = [name for name, run in runs if run.is_overdue]
        returned = [name for name, run in runs if run.has_returned]
        return Troubles(
            failing=dict(islice(failing.items(), NAMED_MAX)),
            failing_count=len(failing),
            overdue=tuple(overdue[:NAMED_MAX]),
            overdue_count=len(overdue),
            returned=tuple(returned[:NAMED_MAX]),
            returned_count=len(returned),
        )

    def _ended(self, name: str) -> None:
        del self.by_name[name]
        self._troubled.pop(name, None)
        self._tell(name)

    def _changed(self, run: Run) -> None:
        self._troubled[run.partition.name] = run
        self._tell(run.partition.name)

    def _tell(self, name: str) -> None:
        for observer in self.observers:
            observer(name)
