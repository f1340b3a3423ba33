"""``client.partitions``: workers, the partition names of a group, and what an operator does to a
group."""

from __future__ import annotations

import inspect
import logging
import math
import os
import socket
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from typing import Final

import anyio

from trex_paxos.client.base import BaseClient, revoke_within
from trex_paxos.client.driver.connection_state import now_ms
from trex_paxos.client.driver.driver import grant_held_by, known_grant
from trex_paxos.client.leases import LeaseKeeper
from trex_paxos.client.locks import TTL_MS
from trex_paxos.core.access import Grant, may_read, why_unreadable
from trex_paxos.core.metadata.commands import (
    LEASE_TTL_MS_MAX,
    WEIGHT_MAX,
    ConfigList,
    ConfigPage,
    Reason,
    TxnDone,
)
from trex_paxos.core.metadata.partitions import layout
from trex_paxos.core.metadata.partitions.layout import Drain, Keys, Presence, record_of
from trex_paxos.core.request_errors import Behind, NotGranted, Rejected, Unauthorized
from trex_paxos.partitions.client.partition import Partition
from trex_paxos.partitions.client.runs import Job, Runs
from trex_paxos.partitions.client.waiting import LOG, pause
from trex_paxos.partitions.client.worker import (
    Settings,
    Worker,
    announce_group,
    refusals,
    worker,
)
from trex_paxos.partitions.core import steps
from trex_paxos.partitions.core.view import GroupInfo, WorkerInfo, info_of
from trex_paxos.runtime.output.logs import log_event

STOP_S: Final = 30.0
"""Default seconds after which a function that has not stopped is reported."""
LOOK_S: Final = 0.2
"""Seconds between two checks of a worker that is being drained."""
CONFLICT_S: Final = 0.05
"""The longest pause, in seconds, after another client has changed the names at the same time."""
AFTER_ALL: Final = "\U0010ffff"


class Partitions:
    """Shares the partitions of a group among the group's workers. Get an instance from
    :attr:`Client.partitions`."""

    def __init__(self, client: BaseClient, keeper: LeaseKeeper) -> None:
        self._client = client
        self._keeper = keeper

    def worker(
        self,
        group: str,
        work: Callable[[Partition], Awaitable[object]],
        *,
        count: int | None = None,
        name: str | None = None,
        address: str = "",
        weight: int = 1,
        grace_s: float = 0,
        stop_s: float = STOP_S,
        ttl_ms: int = TTL_MS,
        progress_s: float | None = None,
        restart: bool = False,
        may_switch_faster: bool = True,
    ) -> AbstractAsyncContextManager[Worker]:
        """Be a worker of ``group`` for the block, and run ``work`` in a task for each partition
        that the worker owns. The partitions are "0" to ``count - 1``, or else the names from
        :meth:`add`.

        The task is cancelled when the partition moves, and before the lease can have ended. The
        partition is released when the task has ended. ``work`` is started again after an exception,
        and with ``restart`` also after a return. A function is reported if it takes over ``stop_s``
        to stop. With ``progress_s``, ``work`` must call ``partition.alive()`` within each such
        time, or is stopped. A partition that keeps failing or stalls is tried at another worker.

        Shares follow ``weight``. Routers send to ``address``. The partitions of a dead worker move
        after ``ttl_ms``, and the partitions of a dead or stopped worker wait another ``grace_s``
        for a worker of the same ``name`` (default: host and process id). After a lost lease the
        worker joins again.

        If many computing threads delay a renewal of the lease, the worker lowers
        ``sys.setswitchinterval`` to 1 ms for that renewal, unless ``may_switch_faster`` is False.

        The end of the block waits for all functions while the lease lasts, and raises Behind if a
        function never stops. Raises Rejected with the reason invalid (the group has another
        ``count``), exists (the name is taken), quota, or level (the feature level is too low).
        """
        check_callable(work)
        named = inspect.unwrap(work)
        is_plain = inspect.isroutine(named) and not inspect.iscoroutinefunction(named)
        if is_plain and not inspect.iscoroutinefunction(work) and named.__name__ != "<lambda>":
            raise TypeError(
                f"{named.__name__} is no `async def`, and would block the event loop. For a "
                "function that runs in a thread, use connect_blocking()"
            )
        job = Job(work, stop_s, progress_s, restart)
        settings = checked_settings(
            self._client,
            self._keeper,
            group,
            job,
            count=count,
            name=name,
            address=address,
            weight=weight,
            grace_s=grace_s,
            ttl_ms=ttl_ms,
            may_switch_faster=may_switch_faster,
        )
        return worker(self._client, self._keeper, settings, Runs(settings.keys, job))

    async def add(
        self, group: str, names: str | Iterable[str], *, deadline_s: float | None = None
    ) -> int:
        """Add one partition or several to a group of names, which is created if necessary. Returns
        how many were new. The call is safe to repeat. Raises Rejected with the reason invalid (the
        group has a count) or quota."""
        keys, unique = _keys_of(group), _checked_names(names)
        _warn_of_spaces(keys, unique)
        return await self._rename(keys, unique, True, deadline_s)

    async def remove(
        self, group: str, names: str | Iterable[str], *, deadline_s: float | None = None
    ) -> int:
        """Remove one partition or several from a group of names. Their functions are asked to stop
        soon after. Returns how many of the partitions existed. Raises Rejected with the reason
        not_found (no such group) or invalid."""
        return await self._rename(_keys_of(group), _checked_names(names), False, deadline_s)

    async def delete(self, group: str, *, deadline_s: float | None = None) -> None:
        """Delete ``group`` with all its names. Raises Rejected with the reason not_found, or
        invalid if a worker runs."""
        await _read_group(self._client, group, deadline_s, is_overview=True)
        done = await self._client.execute(steps.deleting(Keys(group)), deadline_s=deadline_s)
        assert isinstance(done, TxnDone)
        if not done.held:
            raise Rejected(
                Reason.INVALID,
                f"the group {group!r} has workers. Stop them first: `trex partitions show {group}` "
                "lists them. A worker that was killed counts until its lease has ended",
            )

    async def info(self, group: str, *, deadline_s: float | None = None) -> GroupInfo:
        """The partitions and workers of ``group``. Raises Rejected with the reason not_found for an
        unknown group."""
        return await _read_group(self._client, group, deadline_s, is_overview=False)

    async def list(self, *, deadline_s: float | None = None) -> tuple[GroupInfo, ...]:
        """All groups of workers that this client may read, sorted by name."""
        return await read_groups(self._client, deadline_s, is_overview=False)

    async def drain(self, group: str, name: str, *, deadline_s: float | None = None) -> None:
        """Move all partitions away from the worker ``name``, and wait until the worker has released
        them. The worker gets no partitions until :meth:`undrain`, also after a restart. Only a
        default name is forgotten, when no worker has run under that name for a day. Raises Behind
        at the deadline (None: no limit); the worker stays drained. Raises Rejected with the reason
        not_found for an unknown group or worker."""
        ends_s = anyio.current_time() + (math.inf if deadline_s is None else deadline_s)
        await self._mark(group, name)
        if owns := await self._wait_for(group, name, ends_s, lambda found: found.owns):
            raise Behind(
                f"worker {name!r} still owns {owns} partitions, and stays drained. If it hangs, "
                "`trex partitions end-hold` takes them from it",
                (name,),
            )

    async def undrain(self, group: str, name: str, *, deadline_s: float | None = None) -> bool:
        """Give the worker ``name`` its share again. Returns True if the worker was drained. Raises
        Rejected with the reason not_found for an unknown group or worker."""
        _worker_in(await self.info(group, deadline_s=deadline_s), name)
        step = steps.draining(Keys(group), name, drain=None, time_ms=now_ms())
        done = await self._client.execute(step, deadline_s=deadline_s)
        return isinstance(done, TxnDone) and done.held

    async def end_hold(self, group: str, name: str) -> int:
        """Take all partitions from the worker ``name``, which hangs. The worker is drained first,
        and the functions get their ``stop_s``. Then the worker's lease is ended. Functions that
        still run are then kept from writing only by their fencing tokens. Returns the number of
        partitions that the worker still owned. Raises Rejected with the reason not_found, or denied
        if the worker's record names a lease that holds anything outside the group."""
        presence = await self._mark(group, name)
        if presence is None:
            return 0
        ends_s = anyio.current_time() + presence.stop_ms / 1000
        await self._wait_for(
            group, name, ends_s, lambda found: max(0, found.owns - found.troubles.overdue_count)
        )
        owns = _worker_in(await self.info(group), name).owns
        with suppress(Rejected):  # an operator's act is no death, which would cause a probation
            await self._client.delete(Keys(group).lives + name)
        # Also without partitions, the lease holds the name, and perhaps the role of the planner.
        await self._end_lease(Keys(group), name, presence.lease)
        return owns

    async def _end_lease(self, keys: Keys, name: str, lease: int) -> None:
        """Revoke the lease that the record of the worker ``name`` names. Raises Rejected if that
        lease holds anything outside the group of workers, because any writer of the group can name
        any lease in a record."""
        try:
            await revoke_within(self._client, lease, (keys.prefix,))
        except Rejected as error:
            if error.reason != Reason.LEASE_NOT_FOUND:  # else the lease has ended meanwhile
                raise Rejected(
                    error.reason,
                    f"the key {keys.workers + name!r} names a lease that holds more than this "
                    "group's keys, so no worker has written that key. Nothing was revoked. Check "
                    "who writes there",
                ) from error

    async def _mark(self, group: str, name: str) -> Presence | None:
        """Record the drain of the worker ``name``. Returns the worker's record; None if the worker
        does not run."""
        _worker_in(await self.info(group), name)
        presence = record_of(await self._client.get(Keys(group).workers + name), Presence)
        drain = Drain(now_ms(), has_default_name=bool(presence and presence.has_default_name))
        await self._client.execute(steps.draining(Keys(group), name, drain, now_ms()))
        return presence

    async def _wait_for(
        self, group: str, name: str, ends_s: float, left: Callable[[WorkerInfo], int]
    ) -> int:
        """Wait until the function ``left``, which counts partitions, returns 0 for the worker
        ``name``, or until the time ``ends_s``. Returns the last value of ``left``."""
        while True:
            count = left(_worker_in(await self.info(group), name))
            if not count or anyio.current_time() >= ends_s:
                return count
            await anyio.sleep(min(LOOK_S, ends_s - anyio.current_time()))

    async def _rename(
        self, keys: Keys, names: Sequence[str], is_adding: bool, deadline_s: float | None
    ) -> int:
        """Add the partitions ``names`` to a group, or remove them. Returns how many were added or
        removed. The deadline limits the time without progress: NotGranted is raised if other
        clients keep changing the names for that long."""
        client, changed = self._client, 0
        _check_readable(await known_grant(client.driver), keys)
        patience_s = client.driver.deadline_s if deadline_s is None else deadline_s
        ends_s = anyio.current_time() + patience_s
        while anyio.current_time() < ends_s:
            entry = await client.get(keys.group, deadline_s=deadline_s)
            if entry is None and not is_adding:
                raise _no_group(keys.name)
            there = await self._present(keys, names, deadline_s)
            todo = [name for name in names if (name in there) != is_adding]
            with refusals():
                group = steps.checked_group(keys, entry, 0, now_ms())
                steps.resized(group, todo if is_adding else (), ())  # refuse all, not a part
            if not todo:
                return changed
            for start in range(0, len(todo), steps.BATCH):
                some = todo[start : start + steps.BATCH]
                added, removed = (some, ()) if is_adding else ((), some)
                with refusals():
                    step = steps.naming(keys, entry, added, removed, now_ms())
                done = await client.execute(step, deadline_s=deadline_s)
                assert isinstance(done, TxnDone)
                if not done.held:
                    break
                if entry is None:
                    announce_group(keys.name)
                entry, changed = steps.group_after(done.results), changed + len(some)
                ends_s = anyio.current_time() + patience_s
            else:
                return changed
            await pause(CONFLICT_S)
        raise NotGranted(f"other clients keep changing the names of {keys.name!r}. Try again")

    async def _present(
        self, keys: Keys, names: Sequence[str], deadline_s: float | None
    ) -> set[str]:
        """The partition names among ``names`` that exist in the group. The result may have other
        names of the group too."""
        client = self._client
        if len(names) == 1:
            entry = await client.get(keys.names + names[0], deadline_s=deadline_s)
            return set() if entry is None else {names[0]}
        entries = await client.list(keys.names, deadline_s=deadline_s)
        return {entry.key.removeprefix(keys.names) for entry in entries}


class _DefaultName(str):
    """A worker's name that no user has chosen, and that will probably never return."""

    __slots__ = ()


def default_name() -> str:
    """The name of a worker in this process, if the user gives none."""
    return _DefaultName(f"{socket.gethostname()}-{os.getpid()}")


def checked_settings(
    client: BaseClient,
    keeper: LeaseKeeper,
    group: str,
    job: Job,
    *,
    count: int | None,
    name: str | None,
    address: str,
    weight: int,
    grace_s: float,
    ttl_ms: int,
    may_switch_faster: bool,
) -> Settings:
    """Check and collect the arguments of :meth:`Partitions.worker`. Raises ``TypeError`` or
    ``ValueError`` for an invalid argument, and :class:`Unauthorized` if the client may not read the
    group."""
    keys = _keys_of(group)
    if count is not None:
        _check_range("count", count, (int,), 1, layout.PARTITIONS_MAX)
    _check_range("weight", weight, (int,), 1, WEIGHT_MAX)
    _check_range("grace_s", grace_s, (int, float), 0, LEASE_TTL_MS_MAX // 1000)
    _check_range("stop_s", job.stop_s, (int, float), 0, LEASE_TTL_MS_MAX // 1000)
    if job.progress_s is not None:
        _check_range("progress_s", job.progress_s, (int, float), 0.1, LEASE_TTL_MS_MAX // 1000)
    _check_range("ttl_ms", ttl_ms, (int,), 1, LEASE_TTL_MS_MAX)
    keeper.check_renewable(ttl_ms)
    if name is None and grace_s:
        raise ValueError(
            "a grace time keeps partitions for a worker of the same name, and the default name "
            "changes at each start. Give the worker a name"
        )
    if name is None:
        name = default_name()
    _check_name(name, "the name of a worker")
    _warn_of_spaces(keys, [name])
    if address != "":
        _check_name(address, "an address")
    _check_readable(grant_held_by(client.driver), keys)
    return Settings(
        keys=keys,
        name=name[:],  # a plain str
        partitions=count or 0,
        address=address,
        weight=weight,
        grace_ms=math.ceil(grace_s * 1000),
        ttl_ms=ttl_ms,
        has_default_name=isinstance(name, _DefaultName),
        may_switch_faster=may_switch_faster,
    )


def _check_range(name: str, value: float, kinds: tuple[type, ...], least: float, most: int) -> None:
    if type(value) not in kinds:
        raise TypeError(f"{name} must be {kinds[-1].__name__}, not {value!r:.100}")
    if not least <= value <= most:
        raise ValueError(f"{name} must be {least} to {most}, not {value}")


def _check_name(name: str, what: str) -> None:
    if not isinstance(name, str):
        raise TypeError(f"{what} must be str, not {name!r:.100}")
    if why := layout.why_no_name(name, what):
        raise ValueError(why)


def _warn_of_spaces(keys: Keys, names: Sequence[str]) -> None:
    if spaced := [name for name in names if name != name.strip()]:
        why = f"the name {spaced[0]!r} begins or ends with a space, and is taken as it is"
        log_event(LOG, logging.WARNING, "client.name.spaces", {"group": keys.name, "why": why})


def check_callable(work: object) -> None:
    """Raise ``TypeError`` unless ``work`` can be the function of a worker."""
    if not callable(work):
        raise TypeError(f"work must be a function that takes a partition, not {work!r:.100}")


def _checked_names(names: str | Iterable[str]) -> Sequence[str]:
    unique = tuple(dict.fromkeys((names,) if isinstance(names, str) else names))
    for name in unique:
        _check_name(name, "the name of a partition")
    return unique


def _keys_of(group: str) -> Keys:
    if not isinstance(group, str):
        raise TypeError(f"group must be str, not {group!r:.100}")
    if why := layout.why_no_group_name(group):
        raise ValueError(why)
    return Keys(group)


def _check_readable(grant: Grant, keys: Keys) -> None:
    """Raise Unauthorized if ``grant`` may not read the group. A list leaves out what the client
    may not read, so the group would only seem empty."""
    if not may_read(grant, keys.prefix):
        raise Unauthorized(why_unreadable(grant, f"the group in {keys.prefix!r}"))


def _no_group(group: str) -> Rejected:
    return Rejected(Reason.NOT_FOUND, f"there is no group {group!r}. `trex partitions` lists them")


async def _read_group(
    client: BaseClient, group: str, deadline_s: float | None, *, is_overview: bool
) -> GroupInfo:
    keys = _keys_of(group)
    _check_readable(await known_grant(client.driver), keys)
    entries = (await client.list(keys.prefix, deadline_s=deadline_s)).rows
    found = info_of(group, entries, is_overview=is_overview)
    if found is None:
        raise _no_group(group)
    return found


async def read_groups(
    client: BaseClient, deadline_s: float | None = None, *, is_overview: bool
) -> tuple[GroupInfo, ...]:
    """All groups of workers that ``client`` may read, sorted by name. With ``is_overview``, each
    group lists only a few of the partitions that no key names."""
    groups, after = [], ""
    while True:
        page, _ = await client._ask(ConfigList(layout.PREFIX, after), deadline_s)  # noqa: SLF001
        assert isinstance(page, ConfigPage)
        names = dict.fromkeys(layout.group_of(entry.key) for entry in page.entries)
        for name in filter(None, names):
            with suppress(Rejected, Unauthorized):  # the keys of some other program
                groups.append(await _read_group(client, name, deadline_s, is_overview=is_overview))
        if not page.more:
            return tuple(sorted(groups, key=lambda each: each.name))
        after = page.entries[-1].key
        if last := layout.group_of(after):
            after = max(after, Keys(last).prefix + AFTER_ALL)


def _worker_in(group: GroupInfo, name: str) -> WorkerInfo:
    for each in group.workers:
        if each.name == name:
            return each
    raise Rejected(
        Reason.NOT_FOUND,
        f"the group {group.name!r} has no worker {name!r:.300}. `trex partitions show "
        f"{group.name}` lists its workers",
    )
