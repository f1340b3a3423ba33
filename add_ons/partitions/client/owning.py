"""A worker on one lease takes the partitions that are assigned to that worker, and releases the
others."""

from __future__ import annotations

import logging
import math
from collections.abc import Collection, Iterable, Sequence
from itertools import islice
from typing import Final

import anyio
from anyio.abc import TaskGroup

from trex_paxos.client.base import BaseClient
from trex_paxos.client.driver.connection_state import now_ms
from trex_paxos.client.leases import HeldLease
from trex_paxos.core.metadata.commands import Txn, TxnDone
from trex_paxos.core.metadata.partitions.layout import Assigned, Keys, Owner, record_of
from trex_paxos.core.request_errors import Rejected, TrexError
from trex_paxos.partitions.client.runs import Runs
from trex_paxos.partitions.client.waiting import LOG, Signal, changed, pause
from trex_paxos.partitions.core import steps
from trex_paxos.runtime.output.logs import log_event

WAITS_MAX: Final = 4096
"""A worker waits for this many partitions at a time, since a leader limits such waits."""


class Owning:
    """Takes and releases the partitions of ``worker`` on ``lease``. The object is of no use after
    that lease is lost."""

    def __init__(
        self,
        client: BaseClient,
        keys: Keys,
        worker: str,
        address: str,
        lease: HeldLease,
        runs: Runs,
        *,
        has_names: bool,
    ) -> None:
        self._client = client
        self._keys = keys
        self._worker = worker
        self._address = address
        self._lease = lease
        self._runs = runs
        self._has_names = has_names
        self._assigned: Collection[str] = {}
        self._tokens: dict[str, int] = {}
        """The partitions whose owner keys are on the lease."""
        self._waiting: dict[str, anyio.CancelScope] = {}
        """The assigned partitions that the worker could not take, each with the scope that cancels
        the wait."""
        self._waits: Final = anyio.Semaphore(WAITS_MAX)
        self._due: dict[str, None] = {}
        """The partitions that may have to be taken or released."""
        self._wake = Signal()

    async def run(self) -> None:
        """Take and release partitions as they are assigned, until cancelled. Raises
        :class:`TrexError` if the worker no longer knows which partitions it owns: the lease must
        then be given up."""
        self._runs.observers.add(self._look_at)
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._follow_assignment)
                await self._take_and_release(tasks)
        finally:
            self._runs.observers.discard(self._look_at)

    def _look_at(self, name: str) -> None:
        self._due[name] = None
        self._wake.set()

    async def _follow_assignment(self) -> None:
        key = self._keys.assigned + self._worker
        while True:
            try:
                entry = await self._client.get(key)
            except TrexError:
                await pause()
                continue
            record = record_of(entry, Assigned)
            names = record.partitions if record else ()
            self._set_assigned(names, suspects=names[: record.suspects] if record else ())
            await changed(self._client, key, entry.slot if entry else 0)

    def _set_assigned(self, names: Iterable[str], suspects: Sequence[str]) -> None:
        before, self._assigned = self._assigned, dict.fromkeys(names)
        self._runs.assign(self._assigned, suspects)
        for name in [name for name in self._waiting if name not in self._assigned]:
            self._waiting.pop(name).cancel()
        for name in self._assigned:
            if name not in before:
                self._look_at(name)

    async def _take_and_release(self, tasks: TaskGroup) -> None:
        while True:
            names = list(islice(self._due, steps.BATCH))
            for name in names:
                del self._due[name]
            if not names:
                await self._wake.wait()
            # W1: a partition is released, or taken again, only when its function has ended.
            idle = [name for name in names if name not in self._runs.by_name]
            if ended := [name for name in idle if name in self._tokens]:
                await self._release(ended)
            if free := [name for name in idle if self._may_take(name)]:
                await self._take(free, tasks)

    def _may_take(self, name: str) -> bool:
        return self._is_wanted(name) and name not in self._tokens and name not in self._waiting

    def _is_wanted(self, name: str) -> bool:
        # An answer may come after the runs were stopped, and nothing would stop a later run.
        is_over = self._runs.is_closed or self._lease.lost.is_set()
        return name in self._assigned and not is_over

    async def _take(self, names: list[str], tasks: TaskGroup) -> None:
        owner = Owner(self._worker, self._address, now_ms())
        step = steps.taking(self._keys, names, owner, self._lease.id, self._has_names)
        done = await self._carry_out(step)
        obstacles = {}
        if done is not None and done.held:
            self._tokens |= dict.fromkeys(names, done.slot)
        elif done is not None:
            obstacles = steps.obstacles(self._keys, names, done.results)
        for name in names:
            if name in self._tokens and self._is_wanted(name):
                self._runs.start(name, self._tokens[name], self._lease)
            elif name in obstacles and self._is_wanted(name):
                self._waiting[name] = anyio.CancelScope()
                tasks.start_soon(self._wait, name, obstacles[name], self._waiting[name])
            else:
                self._look_at(name)

    async def _wait(self, name: str, obstacle: steps.Obstacle, scope: anyio.CancelScope) -> None:
        with scope:
            async with self._waits:
                await changed(self._client, obstacle.key, obstacle.slot)
        if not scope.cancel_called:
            del self._waiting[name]
            self._look_at(name)

    async def _release(self, names: list[str]) -> None:
        tokens = {name: self._tokens[name] for name in names}
        done = await self._carry_out(steps.releasing(self._keys, tokens))
        if done is not None:
            for name in names if done.held else steps.lost(tokens, done.results):
                del self._tokens[name]
        for name in names:
            if name in self._tokens:
                self._look_at(name)

    async def _carry_out(self, step: Txn) -> TxnDone | None:
        """Execute the transaction ``step``, and return the result; None if the step surely had no
        effect. The call has no deadline, because an unknown outcome costs the whole lease. The loss
        of that lease ends the wait."""
        try:
            done = await self._client.execute(step, deadline_s=math.inf)
        except TrexError as error:
            if not (error.retry_safe or isinstance(error, Rejected)):
                raise
            fields = {"group": self._keys.name, "worker": self._worker, "why": error}
            log_event(LOG, logging.WARNING, "client.worker.refused", fields)
            await pause()
            return None
        assert isinstance(done, TxnDone)
        return done
