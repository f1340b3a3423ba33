"""What a worker tells the planner: how many partitions the worker can take, and which partitions
the worker has given up."""

from __future__ import annotations

import math
from collections.abc import Collection
from contextlib import suppress
from itertools import islice
from typing import Final

import anyio

from trex_paxos.client.base import BaseClient
from trex_paxos.client.driver.connection_state import now_ms
from trex_paxos.core.metadata.commands import Reason, TxnDone
from trex_paxos.core.metadata.partitions.layout import (
    Assigned,
    Failure,
    Health,
    Intake,
    Keys,
    Presence,
    Stored,
    health_in,
    intake_of,
    record_of,
    records_below,
)
from trex_paxos.core.request_errors import Rejected, TrexError
from trex_paxos.partitions.client.runs import Runs
from trex_paxos.partitions.client.waiting import Signal
from trex_paxos.partitions.core import deaths, steps, suspects
from trex_paxos.partitions.core.failures import Pace

LOOK_S: Final = 1.0
"""Seconds between two checks of the partitions' functions, while the worker has failures or limits
how many partitions it takes."""


async def read_health(client: BaseClient, keys: Keys) -> Health:
    """Read the health records of a group of workers: how many partitions each worker can take,
    which partitions fail, and which workers have died."""
    return health_in(keys, (await client.list(keys.health)).rows)


async def record_deaths(
    client: BaseClient, keys: Keys, health: Health, workers: Collection[str]
) -> bool:
    """Record in the group's keys which workers have died: those that ``health`` shows as not
    stopped cleanly, and that are missing from ``workers``. Returns True if any were recorded."""
    if not (dead := deaths.dead_among(health, workers)):
        return False
    records = [record_of(await client.get(keys.assigned + name), Assigned) for name in dead]
    partitions = [name for each in records if each for name in each.partitions + each.former]
    notice = deaths.noticing(keys, health, dead, partitions, now_ms())
    try:
        done = await client.execute(notice.step)
        assert isinstance(done, TxnDone)
    except Rejected as error:
        if error.reason != Reason.LEASE_NOT_FOUND:
            raise
        await client.delete(keys.deaths)  # the key was copied from elsewhere, without the timer
        return True
    if notice.timer:
        await client.renew((notice.timer,))
    return done.held


class HealthReporter:
    """Judges from ``runs`` (the calls of the program's function) how many partitions the worker
    ``name`` can take. Writes that limit, and the partitions that keep failing, to the group's keys.
    """

    def __init__(self, client: BaseClient, keys: Keys, name: str, runs: Runs) -> None:
        self._client = client
        self._keys = keys
        self._name = name
        self._runs = runs
        self._pace = Pace()
        self._joined_s = self._proven_at_s = 0.0
        self._until_s, self._until_ms = 0.0, 0
        """The end of the probation or the rest, by both clocks."""
        self._given_up: set[str] = set()
        self._was_broken = False
        self._recoveries = 0
        self._failures: dict[str, Stored[Failure]] = {}
        """The records of this worker's suspects, as last read or written."""
        self._must_read = False

    def is_proven(self) -> bool:
        """True if the worker's probation is over, or there was none. After a death in the group, a
        new worker takes no partitions from others during a probation (W11)."""
        return anyio.current_time() >= self._proven_at_s

    def begin_probation(self, probation_s: float) -> None:
        """Record that the worker has just joined, and must live for ``probation_s`` seconds before
        taking partitions from others."""
        self._joined_s = anyio.current_time()
        self._proven_at_s = self._joined_s + probation_s

    async def run(self, presence: Presence, news: Signal) -> None:
        """Keep writing the worker's health for the lease of ``presence``, until cancelled. ``news``
        is set whenever the state of a partition's function changes."""
        reported: Intake | None = intake_of(presence, None)
        while True:
            intake = self._judge(presence.lease)
            with suppress(TrexError):
                # The limit goes first. Otherwise the planner would replace what is given up.
                if intake != reported:
                    reported = None  # a write without an answer may still be applied
                    step = steps.reporting_intake(self._keys, self._name, intake, now_ms())
                    await self._client.execute(step)
                    reported = intake
                await self._report_failures(intake)
            await anyio.sleep(LOOK_S)
            is_well = intake.limit is None and not (self._runs.streaks or self._runs.suspects)
            if is_well and intake == reported and not (self._failures or self._was_broken):
                await news.wait()

    def _judge(self, lease: int) -> Intake:
        runs, now_s = self._runs, anyio.current_time()
        counted = {name: streak for name, streak in runs.streaks.items() if streak.counts}
        streaks = {name: streak for name, streak in counted.items() if name in runs.assigned}
        given_up = {name for name, streak in streaks.items() if streak.is_given_up}
        kept = len(runs.assigned) - len(given_up)
        if given_up - self._given_up:
            self._pace.gave_up(kept, now_s)
        self._given_up = given_up
        is_broken = 0 < len(streaks) == len(runs.assigned) and not self._has_only_a_suspect(lease)
        if is_broken:
            self._was_broken = True
        elif self._was_broken or self._pace.limit is not None:
            working = sum(run.works() for run in runs.by_name.values())
            self._pace.step(kept, working, now_s)
            if self._was_broken and working:
                self._was_broken = False
                self._recoveries += 1
        is_proven = self.is_proven()
        return Intake(
            lease=lease,
            limit=self._pace.limit if is_proven and not is_broken else 0,
            is_proven=is_proven,
            is_broken=is_broken,
            recoveries=self._recoveries,
            has_failed=self._pace.limit is not None,
            has_lived=not is_proven and now_s >= self._joined_s + deaths.YOUNG_S,
            until_ms=self._end_of_wait_ms(now_s),
        )

    def _end_of_wait_ms(self, now_s: float) -> int:
        """When the probation and the rest will both be over, by the wall clock; 0 if they are. The
        time is converted once, because each new value costs a write."""
        until_s = max(self._proven_at_s, self._pace.rests_until_s)
        if until_s != self._until_s:
            self._until_s, self._until_ms = until_s, now_ms() + round((until_s - now_s) * 1000)
        return self._until_ms if now_s < until_s else 0

    def _has_only_a_suspect(self, lease: int) -> bool:
        """True if the worker's only partition has failed elsewhere too, so that the failure says
        nothing about this worker. ``lease`` is this worker's lease, which tells its own failures
        from those of others."""
        attempts = (each for stored in self._failures.values() for each in stored.record.attempts)
        return len(self._runs.assigned) == 1 and any(other != lease for other, _ in attempts)

    async def _report_failures(self, intake: Intake) -> None:
        """Write a failure record for each partition that this worker has given up after repeated
        failures, and delete the records of the partitions that work again. ``intake`` is this
        worker's current report of how many partitions it can take."""
        runs = self._runs
        if self._must_read or any(name not in self._failures for name in runs.suspects):
            entries = await self._client.list(self._keys.failures)
            self._failures = records_below(self._keys.failures, entries, Failure)
            self._must_read = False
        known = self._failures = {n: s for n, s in self._failures.items() if n in runs.assigned}
        working = (name for name in known if name in runs.by_name and runs.by_name[name].works())
        changes: dict[str, Failure | None] = dict.fromkeys(working)
        for name in sorted(self._given_up & runs.streaks.keys()):
            before = known[name].record if name in known else None
            if not suspects.has_given_up(intake, before):
                changes[name] = suspects.with_attempt(before, intake)
        left = iter(changes.items())
        while not self._must_read and (batch := dict(islice(left, steps.BATCH))):
            await self._write_failures(batch)

    async def _write_failures(self, changes: dict[str, Failure | None]) -> None:
        self._must_read = True  # unless the step is known to have held
        step = steps.reporting_failures(self._keys, changes, self._failures, now_ms())
        done = await self._client.execute(step, deadline_s=math.inf)
        assert isinstance(done, TxnDone)
        if done.held:
            self._must_read = False
            for name, failure in changes.items():
                if failure is None:
                    del self._failures[name]
                else:
                    self._failures[name] = Stored(failure, done.slot)
