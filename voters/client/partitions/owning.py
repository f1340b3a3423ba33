"""A worker on one lease takes the partitions that are assigned to it, and releases the others."""

from __future__ import annotations

import logging
import math
from collections.abc import Collection, Iterable
from itertools import islice
from typing import TYPE_CHECKING, Final

import anyio
from anyio.abc import TaskGroup

from trex_paxos.core.metadata.commands import Txn, TxnDone
from trex_paxos.core.metadata.partitions import steps
from trex_paxos.core.metadata.partitions.layout import Assigned, Keys, Owner, record_of
from trex_paxos.runtime.logs import log_event
from trex_paxos.voters.client.leases import HeldLease
from trex_paxos.voters.client.partitions.runs import Runs
from trex_paxos.voters.client.partitions.waiting import LOG, KeyWatches, Signal, changed, pause
from trex_paxos.voters.client.plan_steps import now_ms
from trex_paxos.voters.driver.errors import Rejected, TrexError

if TYPE_CHECKING:
    from trex_paxos.voters.client.api import Client

WATCHED_MAX: Final = 4096
"""A worker waits for this many partitions at a time, since a leader limits such waits."""


class Owning:
    """What ``worker`` owns on ``lease``. It is of no use after that lease is lost."""

    def __init__(
        self,
        client: Client,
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
        self._obstacles: dict[str, steps.Obstacle] = {}
        """The assigned partitions that it could not take."""
        self._changed_keys: set[str] = set()
        self._wake = Signal()

    async def run(self) -> None:
        """Follow the assignment until cancelled. Raises :class:`TrexError` if it no longer knows
        what it owns: the lease must then be given up."""
        self._runs.observers.add(self._wake.set)
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._follow_assignment)
                await self._take_and_release(tasks)
        finally:
            self._runs.observers.discard(self._wake.set)

    async def _follow_assignment(self) -> None:
        key = self._keys.assigned + self._worker
        while True:
            try:
                entry = await self._client.get(key)
            except TrexError:
                await pause()
                continue
            record = record_of(entry, Assigned)
            self._assigned = dict.fromkeys(record.partitions if record else ())
            self._runs.stop(name for name in self._runs.by_name if name not in self._assigned)
            self._wake.set()
            await changed(self._client, key, entry.slot if entry else 0)

    async def _take_and_release(self, tasks: TaskGroup) -> None:
        watches = KeyWatches(self._client, tasks, self._key_changed)
        while True:
            self._drop_obstacles()
            # Rule 1: a partition is released only when its function has ended.
            ended = _batch(name for name in self._tokens if name not in self._runs.by_name)
            if ended:
                await self._release(ended)
            free = _batch(name for name in self._assigned if self._may_take(name))
            if free:
                await self._take(free)
            if not ended and not free:
                watches.follow(dict(islice(self._obstacles.values(), WATCHED_MAX)))
                await self._wake.wait()

    def _key_changed(self, key: str) -> None:
        self._changed_keys.add(key)
        self._wake.set()

    def _drop_obstacles(self) -> None:
        self._obstacles = {
            name: obstacle
            for name, obstacle in self._obstacles.items()
            if name in self._assigned and obstacle.key not in self._changed_keys
        }
        self._changed_keys.clear()

    def _may_take(self, name: str) -> bool:
        # A run that is left from an earlier lease must end first (rule 1).
        is_known = name in self._tokens or name in self._obstacles or name in self._runs.by_name
        return not is_known and not self._runs.is_closed

    async def _take(self, names: list[str]) -> None:
        owner = Owner(self._worker, self._address, now_ms())
        step = steps.taking(self._keys, names, owner, self._lease.id, self._has_names)
        done = await self._carry_out(step)
        if done is None:
            return
        if not done.held:
            self._obstacles |= steps.obstacles(self._keys, names, done.results)
            return
        for name in names:
            self._tokens[name] = done.slot
            if name in self._assigned and not self._runs.is_closed:
                self._runs.start(name, done.slot, self._lease)

    async def _release(self, names: list[str]) -> None:
        tokens = {name: self._tokens[name] for name in names}
        done = await self._carry_out(steps.releasing(self._keys, tokens))
        if done is not None:
            for name in names if done.held else steps.lost(tokens, done.results):
                del self._tokens[name]

    async def _carry_out(self, step: Txn) -> TxnDone | None:
        """The result of ``step``; None if it surely had no effect. It has no deadline, because an
        unknown outcome costs the whole lease. The loss of that lease ends the wait."""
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


def _batch(names: Iterable[str]) -> list[str]:
    return list(islice(names, steps.BATCH))
