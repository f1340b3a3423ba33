"""The planner: the one worker of a group that reads all of it, and assigns its partitions."""

from __future__ import annotations

import logging
import math
from collections.abc import Sequence
from typing import TypeVar

import anyio

from trex_paxos.core.metadata.commands import ConfigEntry, TxnDone
from trex_paxos.core.metadata.partitions import steps
from trex_paxos.core.metadata.partitions.layout import (
    Assigned,
    Keys,
    Mark,
    Planning,
    Presence,
    Stored,
    numbered,
    records_below,
    text_of,
)
from trex_paxos.core.metadata.partitions.planning import Seen, planned
from trex_paxos.runtime.logs import log_event
from trex_paxos.voters.client.base import BaseClient
from trex_paxos.voters.client.partitions.waiting import LOG, KeyWatches, Signal, changed, pause
from trex_paxos.voters.driver.connection_state import now_ms
from trex_paxos.voters.driver.errors import TrexError

R = TypeVar("R")


class Planner:
    """Makes ``worker`` the planner, on ``lease``, whenever its group has none."""

    def __init__(self, client: BaseClient, keys: Keys, worker: str, lease: int, count: int) -> None:
        self._client = client
        self._keys = keys
        self._own = Planning(worker, lease)
        self._worker = worker
        self._count = count
        self._names: Sequence[str] = ()
        self._names_slot = -1
        """The slot of the group's key before the names were last read."""

    async def run(self) -> None:
        """Stand by, and plan, until cancelled."""
        while True:
            try:
                await self._stand_by()
            except TrexError as error:
                fields = {"group": self._keys.name, "worker": self._worker, "why": error}
                log_event(LOG, logging.WARNING, "client.planner.failed", fields)
                await pause()

    async def _stand_by(self) -> None:
        entry = await self._client.get(self._keys.planner)
        if entry is None:
            await self._client.execute(steps.becoming_planner(self._keys, self._own))
        elif entry.value == text_of(self._own):
            await self._plan_while(entry)
        else:
            await changed(self._client, entry.key, entry.slot)

    async def _plan_while(self, own: ConfigEntry) -> None:
        """Plan after each change, until the planner's key is no longer ``own``."""
        wake, failure = Signal(), None
        async with anyio.create_task_group() as tasks:
            watches = KeyWatches(self._client, tasks, lambda _: wake.set())
            try:
                while await self._slot_of(own.key) == own.slot:
                    if (watched := await self._plan(own.slot)) is not None:
                        watches.follow(watched | {own.key: own.slot})
                        await wake.wait()
            except TrexError as error:  # the task group would wrap it
                failure = error
            tasks.cancel_scope.cancel()
        if failure is not None:
            raise failure

    async def _plan(self, planner_slot: int) -> dict[str, int] | None:
        """Bring the assignment up to date. If it was so already, returns the keys whose change
        would outdate it, with their slots."""
        keys = self._keys
        # It is read first, so that it has changed again if a later read has missed something.
        watched = {keys.changed: await self._slot_of(keys.changed)}
        seen = Seen(
            partitions=await self._read_partitions(),
            workers=await self._read(keys.workers, Presence),
            drained=await self._read(keys.drained, Mark),
            assigned=await self._read(keys.assigned, Assigned),
        )
        transactions = planned(keys, seen, planner_slot, now_ms())
        for transaction in transactions:
            # No deadline: a plan that is applied after the next read would wake nobody.
            done = await self._client.execute(transaction, deadline_s=math.inf)
            assert isinstance(done, TxnDone)
            if not done.held:
                break
        if transactions:
            return None
        # These keys go with a lease, and then nobody writes `changed`.
        watched |= {keys.workers + name: slot for name, (_, slot) in seen.workers.items()}
        for name, (record, slot) in seen.assigned.items():
            if record.is_away:
                watched[keys.assigned + name] = slot
        return watched

    async def _read_partitions(self) -> Sequence[str]:
        if self._count:
            return numbered(self._count)
        if (slot := await self._slot_of(self._keys.group)) != self._names_slot:
            self._names = tuple(await self._read(self._keys.names, Mark))
            self._names_slot = slot
        return self._names

    async def _read(self, prefix: str, kind: type[R]) -> dict[str, Stored[R]]:
        return records_below(prefix, await self._client.list(prefix), kind)

    async def _slot_of(self, key: str) -> int:
        entry = await self._client.get(key)
        return 0 if entry is None else entry.slot
