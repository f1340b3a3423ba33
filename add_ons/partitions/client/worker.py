"""The life of a worker: joining the group, joining again after each lost lease, and leaving at the
end."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager, suppress
from typing import Final, NamedTuple

import anyio

from trex_paxos.client.base import BaseClient
from trex_paxos.client.crowd_waits import OverdueLease
from trex_paxos.client.driver.connection_state import clock_s, now_ms
from trex_paxos.client.leases import DRIFT, EXPIRY_S, HeldLease, LeaseKeeper
from trex_paxos.core.levels import PARTITIONS_LEVEL
from trex_paxos.core.metadata.commands import ConfigEntry, Reason, Rejection, TxnDone
from trex_paxos.core.metadata.partitions.layout import (
    RULES,
    Assigned,
    Deaths,
    Keys,
    Presence,
    Troubles,
    record_of,
    text_of,
)
from trex_paxos.core.request_errors import Behind, Fenced, Rejected, TrexError
from trex_paxos.partitions.client import pool_threads
from trex_paxos.partitions.client.health import HealthReporter, read_health, record_deaths
from trex_paxos.partitions.client.owning import Owning
from trex_paxos.partitions.client.planner import Planner
from trex_paxos.partitions.client.runs import Runs
from trex_paxos.partitions.client.waiting import LOG, Signal, changed, pause
from trex_paxos.partitions.core import deaths, steps
from trex_paxos.runtime.aio.own_task import error_of_block, in_own_task
from trex_paxos.runtime.output.logs import log_event

LEAVE_S: Final = 5.0
"""Seconds that a worker's last requests may take. After that, the lease is left to expire."""
NOTICE_S: Final = 1.0
"""A worker that takes more seconds than this to leave logs why, so that nobody presses Ctrl-C
again."""
REPORT_S: Final = 1.0
"""A worker writes its troubles at most once in this many seconds."""
JOIN_TRIES: Final = 20


class Settings(NamedTuple):
    """The checked arguments of :meth:`Partitions.worker`. A ``partitions`` of 0 means that the
    group has named partitions."""

    keys: Keys
    name: str
    partitions: int
    address: str
    weight: int
    grace_ms: int
    ttl_ms: int
    has_default_name: bool
    may_switch_faster: bool


class Worker:
    """A running worker of ``group``, called ``name``. Any thread may use this object. ``error`` is
    the reason why the worker is not in the group now, or None."""

    def __init__(self, settings: Settings, runs: Runs) -> None:
        self.group: Final = settings.keys.name
        self.name: Final = settings.name
        self.error: TrexError | None = None
        self._runs = runs
        self._lease: HeldLease | None = None
        self._leaves_for_good = not settings.grace_ms

    @property
    def joined(self) -> bool:
        """True if the worker is in the group now, which means that the worker surely holds its
        lease."""
        lease = self._lease
        return lease is not None and lease.held

    @property
    def partitions(self) -> dict[str, int]:
        """The fencing token of each partition that the worker surely owns, and whose function has
        not been asked to stop."""
        return {
            name: run.partition.token
            for name, run in self._runs.by_name.copy().items()
            if run.partition.held and not run.is_stopping
        }

    def leave_for_good(self) -> None:
        """Have the end of the block give this worker's partitions to others, without a grace
        time."""
        self._leaves_for_good = True


@contextmanager
def refusals() -> Iterator[None]:
    """A context manager that turns a ``Rejection``, which the core raises when it refuses to build
    a transaction, into the client's :class:`Rejected`."""
    try:
        yield
    except Rejection as rejection:
        raise Rejected(rejection.result.reason, rejection.result.detail) from None


def announce_group(group: str) -> None:
    """Log that ``group`` was created, because a typing mistake creates a group too."""
    why = f"it did not exist. If the name is wrong, run `trex partitions delete {group}`"
    log_event(LOG, logging.WARNING, "client.group.created", {"group": group, "why": why})


class _Membership:
    """Keeps one worker in its group."""

    def __init__(
        self, client: BaseClient, keeper: LeaseKeeper, settings: Settings, runs: Runs
    ) -> None:
        self.worker: Final = Worker(settings, runs)
        self.has_joined: Final = anyio.Event()
        self.must_leave: Final = anyio.Event()
        self.has_crashed = False
        """True if the worker leaves because of an error in the program."""
        self._client = client
        self._keeper = keeper
        self._health = HealthReporter(client, settings.keys, settings.name, runs)
        self._settings = settings
        self._keys = settings.keys
        self._runs = runs
        self._presence: Presence | None = None
        """The worker's record while the worker is in the group; else None."""
        self._leases: dict[int, list[str]] = {}
        """The worker's leases that may still exist. A lost lease maps to the partitions that ran on
        that lease."""
        self._news = Signal()
        """Set when a run or the lease has changed."""

    async def run(self) -> None:
        """Work until ``must_leave``. Raises if the first join fails, or a function never stops."""
        # Nothing may cancel the renewals and releases while functions still clean up.
        with anyio.CancelScope(shield=True):
            try:
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(self._stay)
                    if not self._runs.job.in_threads:
                        group = self._keys.name
                        tasks.start_soon(pool_threads.probe, group, self._runs.pools_are_full)
                    await self.must_leave.wait()
                    await self._wind_down()
                    tasks.cancel_scope.cancel()
            finally:
                self._runs.close()
                await self._revoke_leases()
        if stuck := tuple(self._runs.by_name):
            raise Behind(
                f"worker {self.worker.name!r} has lost its lease, and {len(stuck)} of its "
                f"functions have not stopped, such as that of partition {stuck[0]!r}. Other "
                "workers may own those partitions now. End this process",
                stuck,
            )

    # --- on one lease after another -------------------------------------------------------------

    async def _stay(self) -> None:
        while not self.must_leave.is_set():
            try:
                await self._be_member()
            except TrexError as error:
                if not self.has_joined.is_set():
                    raise
                if type(error) is not type(self.worker.error):
                    self._log(logging.WARNING, "client.worker.waiting", why=error)
                self.worker.error = error
                await pause()

    async def _be_member(self) -> None:
        """Join on a new lease, and work until that lease is lost."""
        client, ttl_ms = self._client, self._settings.ttl_ms
        await self._check_cluster()
        await self._wait_for_name()
        sent_s = clock_s()
        lease_id = (await client.grant(ttl_ms)).slot
        self._leases[lease_id] = []
        async with self._keeper.keep(lease_id, ttl_ms, sent_s) as lease:
            lease.may_switch_faster = self._settings.may_switch_faster
            probation_s = await self._probation_s()
            presence, slot = await self._join(lease_id, is_newcomer=probation_s > 0)
            self._health.begin_probation(probation_s)
            if probation_s:
                why = f"a worker of the group has died lately, so its share waits {probation_s:g} s"
                self._log(logging.INFO, "client.worker.probation", why=why)
            self._presence, self.worker._lease, self.worker.error = presence, lease, None  # noqa: SLF001
            is_first = not self.has_joined.is_set()
            self._log(logging.INFO if is_first else logging.WARNING, "client.worker.joined")
            self.has_joined.set()
            try:
                await self._work_on(lease, presence, slot)
            finally:
                self._leases[lease_id] = list(self._runs.by_name)
                self._presence = None
                self._news.set()
        why = "its lease has ended, or was not renewed in time"
        self.worker.error = Fenced("its client was closed" if self._keeper.is_closed else why)
        self._log(logging.WARNING, "client.worker.lost", why=self.worker.error)

    async def _work_on(self, lease: HeldLease, presence: Presence, presence_slot: int) -> None:
        name, count = self._settings.name, self._settings.partitions
        planner = Planner(self._client, self._keys, name, lease.id, count, self._health.is_proven)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._own, lease)
            tasks.start_soon(planner.run)
            tasks.start_soon(self._watch_presence, lease, presence_slot)
            tasks.start_soon(self._report_troubles, lease)
            tasks.start_soon(self._report_health, presence)
            tasks.start_soon(self._revoke_lost_leases, lease)
            try:
                await lease.lost.wait()
            finally:
                self._runs.stop()  # W1: the voters end the lease only later
                late_s = max(0.0, clock_s() - lease.sure_until_s)
                for run in self._runs.by_name.values():
                    run.keep_cancelling(after_s=lease.ttl_ms / 1000 * DRIFT - late_s)
            tasks.cancel_scope.cancel()

    async def _own(self, lease: HeldLease) -> None:
        name, address = self._settings.name, self._settings.address
        has_names = not self._settings.partitions
        owning = Owning(
            self._client, self._keys, name, address, lease, self._runs, has_names=has_names
        )
        try:
            await owning.run()
        except* TrexError as errors:
            self._log(logging.WARNING, "client.worker.failed", why=errors.exceptions[0])
            self._keeper.lose(lease)

    async def _watch_presence(self, lease: HeldLease, slot: int) -> None:
        """Give up ``lease`` as soon as the group no longer has this worker on that lease. ``slot``
        is the last known version of the worker's record."""
        key = self._keys.workers + self._settings.name
        while True:
            await changed(self._client, key, slot)
            with suppress(TrexError):
                entry = await self._client.get(key)
                if entry is None or _lease_in(entry) != lease.id:
                    self._keeper.lose(lease)
                    return
                slot = entry.slot

    async def _report_troubles(self, lease: HeldLease) -> None:
        key = self._keys.troubles + self._settings.name
        reported: Troubles | None = Troubles()
        with self._observing() as signal:
            while True:
                troubles = self._runs.troubles()
                if troubles == reported:
                    await signal.wait()
                    continue
                reported = None  # a write without an answer may still be applied
                with suppress(TrexError):
                    await self._client.put(key, text_of(troubles), lease=lease.id)
                    reported = troubles
                await anyio.sleep(REPORT_S)

    async def _report_health(self, presence: Presence) -> None:
        with self._observing() as signal:
            await self._health.run(presence, signal)

    async def _revoke_lost_leases(self, lease: HeldLease) -> None:
        """Revoke the worker's leases other than the current ``lease``, each once its functions have
        stopped. After an outage, a new leader would give those leases their whole time to live
        again."""
        with self._observing() as signal:
            for lost in [each for each in self._leases if each != lease.id]:
                while self._is_in_use(lost):
                    await signal.wait()
                await self._revoke(lost, None)

    def _is_in_use(self, lease: int) -> bool:
        """True if a function that began before the end of ``lease`` still runs. Its partition must
        not get another owner yet (W1)."""
        runs = self._runs.by_name
        return any(name in runs and runs[name].is_stopping for name in self._leases[lease])

    async def _revoke(self, lease: int, deadline_s: float | None) -> None:
        with suppress(TrexError):  # then the lease has ended, or will expire
            await self._client.revoke(lease, deadline_s=deadline_s)
        del self._leases[lease]

    # --- joining --------------------------------------------------------------------------------

    async def _check_cluster(self) -> None:
        """Before any wait or write, raise Rejected if the feature level is too low, or if the group
        does not match the settings."""
        driver = self._client.driver
        # This read connects to the leader, which reports the level. So no other voter is asked.
        group = await self._client.get(self._keys.group)
        await driver._reach_level(PARTITIONS_LEVEL, "be a worker", driver.deadline_s)  # noqa: SLF001
        with refusals():
            steps.checked_group(self._keys, group, self._settings.partitions, now_ms())

    async def _wait_for_name(self) -> None:
        """Wait until no other process has the worker's name. A dead process keeps the name until
        its lease ends. Raises Rejected if a process keeps the name longer."""
        client, key = self._client, self._keys.workers + self._settings.name
        while (entry := await client.get(key)) and _lease_in(entry) not in self._leases:
            lease = await client.lease_info(_lease_in(entry))
            connections = client.driver.connections
            patience_s = (lease.ttl_ms / 1000 if lease else 0) + EXPIRY_S
            why = "another process has this name. If it has died, its lease ends soon"
            self._log(logging.WARNING, "client.worker.waiting", why=why)
            slot = await client.wait_changed(key, entry.slot, deadline_s=patience_s)
            overdue, held = OverdueLease(client.driver), _lease_in(entry)
            while slot == entry.slot and (further_s := await overdue.further_wait_s(held)):
                slot = await client.wait_changed(key, entry.slot, deadline_s=further_s)
            # A new leader gives each lease the whole time to live.
            if slot == entry.slot and connections == client.driver.connections:
                raise self._name_taken()

    async def _probation_s(self) -> float:
        """How many seconds this worker must live before taking partitions from others. Such a
        probation follows a death in the group (W11); otherwise the result is 0."""
        client, keys, name = self._client, self._keys, self._settings.name
        health = await read_health(client, keys)
        if not (health.lives or health.deaths):
            return 0.0
        workers = {each.key.removeprefix(keys.workers) for each in await client.list(keys.workers)}
        await record_deaths(client, keys, health, workers)
        is_back_in_time = name in workers and self._health.is_proven()  # as after an election
        if is_back_in_time or not workers - {name}:
            return 0.0
        return deaths.probation_s(record_of(await client.get(keys.deaths), Deaths))

    async def _join(self, lease: int, *, is_newcomer: bool) -> tuple[Presence, int]:
        """Join on ``lease``. Returns the worker's record, and the slot of that record.
        ``is_newcomer`` marks a worker that may not take partitions from others yet. Raises Rejected
        with the reason exists if another process has the name, or if JOIN_TRIES tries all meet a
        conflict."""
        client, keys, settings = self._client, self._keys, self._settings
        presence = Presence(
            lease=lease,
            address=settings.address,
            weight=settings.weight,
            grace_ms=settings.grace_ms,
            stop_ms=round(self._runs.job.stop_s * 1000),
            since_ms=now_ms(),
            is_newcomer=is_newcomer,
            rules=RULES,
            has_default_name=settings.has_default_name,
        )
        assigned = await client.get(keys.assigned + settings.name) if is_newcomer else None
        for _ in range(JOIN_TRIES):
            group, workers = await client.get(keys.group), (await client.list(keys.workers)).rows
            same_name = (each for each in workers if each.key == keys.workers + settings.name)
            if any(_lease_in(each) not in self._leases for each in same_name):
                break
            with refusals():
                step = steps.joining(
                    keys,
                    settings.name,
                    presence,
                    settings.partitions,
                    group,
                    workers,
                    record_of(assigned, Assigned),
                )
            done = await client.execute(step)
            assert isinstance(done, TxnDone)
            if done.held:
                if group is None:
                    announce_group(keys.name)
                return presence, done.slot
        raise self._name_taken()

    def _name_taken(self) -> Rejected:
        return Rejected(
            Reason.EXISTS,
            f"another process runs as worker {self._settings.name!r} of the group "
            f"{self._keys.name!r}. Give each worker a name of its own",
        )

    # --- leaving --------------------------------------------------------------------------------

    async def _wind_down(self) -> None:
        """Stop all functions. A function that does not stop keeps its partition while the lease
        lasts (W1: one owner at a time), and is reported to operators (W6)."""
        self._runs.close()
        if (presence := self._presence) is not None:
            is_for_good = self.worker._leaves_for_good  # noqa: SLF001 - not for the program
            step = steps.leaving(
                self._keys,
                self._settings.name,
                presence,
                is_for_good,
                now_ms(),
                has_crashed=self.has_crashed,
            )
            with suppress(TrexError):
                await self._client.execute(step, deadline_s=LEAVE_S)
        with anyio.move_on_after(NOTICE_S) as scope:
            await self._wait_for_runs()
        if scope.cancelled_caught:
            why = (
                f"{len(self._runs.by_name)} functions still run. If this program is interrupted "
                "now, they may go on beside the next owner"
            )
            self._log(logging.WARNING, "client.worker.stopping", why=why)
            await self._wait_for_runs()

    async def _wait_for_runs(self) -> None:
        runs = self._runs.by_name.values()
        with self._observing(self._news):
            while any(run.partition.held or not run.is_overdue for run in runs):
                await self._news.wait()

    async def _revoke_leases(self) -> None:
        with anyio.move_on_after(LEAVE_S):
            for lease in reversed(list(self._leases)):
                if not self._is_in_use(lease):
                    await self._revoke(lease, LEAVE_S)

    @contextmanager
    def _observing(self, signal: Signal | None = None) -> Iterator[Signal]:
        """Yield ``signal``, or else a new signal. During the block, the signal is set whenever the
        state of a partition's function changes."""
        signal = signal or Signal()

        def observer(_partition: str) -> None:
            signal.set()

        self._runs.observers.add(observer)
        try:
            yield signal
        finally:
            self._runs.observers.discard(observer)

    def _log(self, level: int, event: str, **fields: object) -> None:
        names = {"group": self._keys.name, "worker": self._settings.name}
        log_event(LOG, level, event, names | fields)


def _lease_in(entry: ConfigEntry) -> int:
    presence = record_of(entry, Presence)
    return 0 if presence is None else presence.lease


@in_own_task
async def worker(
    client: BaseClient, keeper: LeaseKeeper, settings: Settings, runs: Runs
) -> AsyncIterator[Worker]:
    """See :meth:`Partitions.worker`."""
    membership = _Membership(client, keeper, settings, runs)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(membership.run)
        try:
            await membership.has_joined.wait()
            yield membership.worker
        finally:
            error = error_of_block()
            is_failure = isinstance(error, SystemExit) and bool(error.code)
            membership.has_crashed = is_failure or isinstance(error, Exception)
            membership.must_leave.set()
