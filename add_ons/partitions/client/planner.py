"""The planner: the one worker of a group that reads the whole group, and assigns the partitions."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, TypeVar

import anyio

from trex_paxos.client.base import BaseClient, revoke_within
from trex_paxos.client.driver.connection_state import now_ms
from trex_paxos.core.metadata.commands import ConfigEntry, Txn, TxnDone
from trex_paxos.core.metadata.partitions.layout import (
    RULES,
    Assigned,
    Drain,
    Keys,
    Mark,
    Planning,
    Presence,
    Stored,
    numbered,
    record_of,
    records_below,
    text_of,
)
from trex_paxos.core.request_errors import Rejected, TrexError
from trex_paxos.partitions.client.health import read_health, record_deaths
from trex_paxos.partitions.client.waiting import LOG, KeyWatches, Signal, changed, pause
from trex_paxos.partitions.core import steps
from trex_paxos.partitions.core.planning import Seen, planned, tidying
from trex_paxos.runtime.output.logs import log_event

YIELD_S: Final = 1.0
"""Seconds for which a worker on probation (one that joined after a death in the group) leaves the
vacant role of planner to others. A planner that dies delays all changes until its lease ends."""
TAKE_OVER_S: Final = 10.0
"""Seconds after which a worker replaces a planner of an older version."""

R = TypeVar("R")


class Planner:
    """Makes ``worker`` the planner, on ``lease``, whenever the group has none. The planner is the
    one worker that assigns the partitions to all workers."""

    def __init__(
        self,
        client: BaseClient,
        keys: Keys,
        worker: str,
        lease: int,
        count: int,
        is_proven: Callable[[], bool],
    ) -> None:
        self._is_proven = is_proven
        self._client = client
        self._keys = keys
        self._own = Planning(worker, lease, RULES)
        self._worker = worker
        self._count = count
        self._names: Sequence[str] = ()
        self._names_slot = -1
        """The slot of the group's key before the names were last read."""

    async def run(self) -> None:
        """Wait until this worker can become the planner, and then assign the group's partitions.
        Runs until cancelled."""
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
            if not self._is_proven():
                await anyio.sleep(YIELD_S)
            await self._client.execute(steps.becoming_planner(self._keys, self._own))
        elif entry.value == text_of(self._own):
            await self._plan_while(entry)
        else:
            other = record_of(entry, Planning)
            is_older = other is None or other.rules < RULES
            with anyio.move_on_after(TAKE_OVER_S if is_older else math.inf) as waiting:
                await changed(self._client, entry.key, entry.slot)
            if waiting.cancelled_caught and self._is_proven():
                step = steps.becoming_planner(self._keys, self._own, entry.slot)
                await self._client.execute(step)

    async def _plan_while(self, own: ConfigEntry) -> None:
        """Assign the partitions again after each change in the group, for as long as the key that
        names the planner is still the entry ``own``."""
        wake, failure = Signal(), None
        async with anyio.create_task_group() as tasks:
            watches = KeyWatches(self._client, tasks, lambda _: wake.set())
            try:
                while await self._slot_of(own.key) == own.slot:
                    if (watched := await self._plan(own.slot)) is not None:
                        watches.follow(watched | {own.key: own.slot})
                        await wake.wait()
            except TrexError as error:  # the task group would wrap the error
                failure = error
            tasks.cancel_scope.cancel()
        if failure is not None:
            raise failure

    async def _plan(self, planner_slot: int) -> dict[str, int] | None:
        """Bring the assignment of partitions to workers up to date. If nothing had to be written,
        returns the keys whose change would outdate the assignment, with their slots. Otherwise
        returns None. ``planner_slot`` is the version of the key that names this worker as the
        planner."""
        keys = self._keys
        # This key is read first. So if a later read misses a change, the key has changed again.
        watched = {keys.changed: await self._slot_of(keys.changed)}
        health = await read_health(self._client, keys)
        seen = Seen(
            partitions=await self._read_partitions(),
            workers=await self._read(keys.workers, Presence),
            drained=await self._read(keys.drained, Drain),
            assigned=await self._read(keys.assigned, Assigned),
            health=health,
        )
        # The deaths go first, while the dead workers' partitions are known.
        with suppress(Rejected):  # a full quota of leases must not stop the planning
            if await record_deaths(self._client, keys, health, seen.workers):
                return None
        if transactions := planned(keys, seen, planner_slot, now_ms()):
            await self._carry_out(transactions)
            return None
        if transactions := tidying(keys, seen):
            if await self._carry_out(transactions):
                await self._end_timers(seen)
            return None
        # These keys go with a lease, and then nobody writes `changed`.
        watched |= {keys.workers + name: slot for name, (_, slot) in seen.workers.items()}
        for name, (record, slot) in seen.assigned.items():
            if record.is_away:
                watched[keys.assigned + name] = slot
        return watched

    async def _carry_out(self, transactions: Sequence[Txn]) -> bool:
        """Execute ``transactions`` up to the first transaction that does not hold. Returns True if
        all held."""
        for transaction in transactions:
            # No deadline: a plan that is applied after the next read would wake nobody.
            done = await self._client.execute(transaction, deadline_s=math.inf)
            assert isinstance(done, TxnDone)
            if not done.held:
                return False
        return True

    async def _end_timers(self, seen: Seen) -> None:
        """Revoke the timer of each drain that no longer expires. Each restart of a drained worker
        would otherwise leave a lease for a day."""
        for worker, (drain, slot) in seen.drained.items():
            if drain.is_timed and (worker in seen.workers or not drain.has_default_name):
                with suppress(Rejected):  # the timer has ended, or the mark is a forgery
                    await revoke_within(self._client, slot, (self._keys.drained + worker,))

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
