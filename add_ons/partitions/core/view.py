"""A group of workers as operators and routers see it: who owns what, and where a key belongs."""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import islice
from typing import Final, Literal, TypeAlias

import msgspec

from trex_paxos.core.metadata.commands import ConfigEntry
from trex_paxos.core.metadata.partitions.layout import (
    Assigned,
    Deaths,
    Group,
    Keys,
    Mark,
    Owner,
    Presence,
    Troubles,
    health_in,
    intake_of,
    numbered,
    record_of,
    records_below,
)
from trex_paxos.partitions.core.deaths import HIT, MISS, deadly
from trex_paxos.partitions.core.suspects import Tries, has_given_up

PartitionState: TypeAlias = Literal["owned", "moving", "kept", "unowned"]
WorkerState: TypeAlias = Literal["working", "probation", "leaving", "drained", "away", "gone"]

UNTOUCHED_LISTED: Final = 64
"""How many partitions that are neither owned nor assigned an overview of a group lists."""
DEADLY_MAX: Final = 8
"""The most suspected partitions that are named. With more, the deaths point to no single one."""


class Route(msgspec.Struct, frozen=True):
    """Where the work on a key is done. Without an owner, ``owner`` and ``address`` are None, and
    the fencing ``token`` is 0."""

    group: str
    partition: str
    owner: str | None
    address: str | None
    token: int


class PartitionInfo(msgspec.Struct, frozen=True):
    """One partition. ``state`` is "owned"; "moving" if the owner has been asked to stop; "kept" if
    the partition waits for a worker in the grace time; or "unowned". ``assigned`` is the worker
    that should own the partition.

    ``since_ms`` is the time since which the partition has had this owner, or none, in milliseconds
    since 1970. If all workers have died, nobody has recorded that time: then ``is_since_exact`` is
    false, and ``since_ms`` is the earliest possible time."""

    name: str
    state: PartitionState
    owner: str | None
    address: str | None
    token: int
    assigned: str | None
    since_ms: int
    is_since_exact: bool = True


class WorkerInfo(msgspec.Struct, frozen=True):
    """One worker. ``state`` is "working"; on "probation" after a death in the group; "leaving";
    "drained"; "away" during the grace time; or "gone" until another worker has noticed the absence.
    ``owns`` and ``assigned`` count partitions. After failures, the worker takes no partitions
    beyond ``limit``. The worker's probation, or its rest after failures, ends at ``until_ms``, in
    milliseconds since 1970 (None: neither goes on)."""

    name: str
    state: WorkerState
    is_running: bool
    address: str | None
    weight: int
    owns: int
    assigned: int
    troubles: Troubles
    limit: int | None = None
    until_ms: int | None = None


class GroupInfo(msgspec.Struct, frozen=True):
    """A group of workers. ``count`` is 0 if the partitions have names. A partition whose name was
    removed is listed until the owner has released it.

    ``unlisted`` counts further partitions, all "unowned", that TRex's own overviews leave out of
    ``partitions``. ``unlisted`` is 0 in the results of ``client.partitions``.

    The partitions in ``failing_everywhere`` have no worker left to try. ``deaths`` counts the
    workers that have died one after another in the last minutes; the last was ``last_dead``.
    The partitions in ``deadly`` were at several of those workers, so their work may be the
    cause."""

    name: str
    count: int
    partitions: tuple[PartitionInfo, ...]
    workers: tuple[WorkerInfo, ...]
    unlisted: int = 0
    failing_everywhere: tuple[str, ...] = ()
    deaths: int = 0
    last_dead: str | None = None
    deadly: tuple[str, ...] = ()

    @property
    def total(self) -> int:
        """The number of partitions, listed or not."""
        return len(self.partitions) + self.unlisted


def partition_of(key: str | bytes, count: int) -> int:
    """The partition of ``key`` among ``count`` partitions. The formula never changes: the first 4
    bytes of the SHA-256 hash of the key (text in UTF-8), as a big-endian number, modulo
    ``count``."""
    if count < 1:
        raise ValueError(f"count must be 1 or more, not {count}. In a group of names, use the name")
    # Not the ring's hash: DuckDB and several languages have no BLAKE2b.
    data = key.encode() if isinstance(key, str) else key
    return int.from_bytes(hashlib.sha256(data).digest()[:4], "big") % count


def route_of(config: Mapping[str, ConfigEntry], group: str, key: str | bytes) -> Route | None:
    """The partition of ``key`` in the ``group`` of workers, with the partition's owner, according
    to ``config``. If the group's partitions have names, ``key`` is the name. None if there is no
    such group or name."""
    keys = Keys(group)
    record = record_of(config.get(keys.group), Group)
    if record is None:
        return None
    if record.count:
        partition = str(partition_of(key, record.count))
    else:
        partition = key if isinstance(key, str) else key.decode(errors="surrogateescape")
        if keys.names + partition not in config:
            return None
    entry = config.get(keys.owners + partition)
    owner = record_of(entry, Owner)
    if entry is None or owner is None:
        return Route(group, partition, None, None, 0)
    return Route(group, partition, owner.worker, owner.address or None, entry.slot)


def why_no_route(config: Mapping[str, ConfigEntry], group: str, key: str | bytes) -> str:
    """Why :func:`route_of` has returned None, and what to do."""
    if record_of(config.get(Keys(group).group), Group) is None:
        return (
            f"there is no group {group!r:.150}. Its first worker creates it. `trex partitions` "
            "lists the groups"
        )
    return (
        f"the group {group!r} has no partition {key!r:.300}. Its partitions have names, so the key "
        "must be one of them. `trex partitions add` adds a name"
    )


def info_of(
    group: str, entries: Sequence[ConfigEntry], *, is_overview: bool = False
) -> GroupInfo | None:
    """The group of workers whose keys are ``entries``; None if they are not a group. One small key
    can make a group of thousands of partitions. An overview lists only a few of the partitions that
    no key names, and so costs only as much as the keys do."""
    keys = Keys(group)
    by_key = {entry.key: entry for entry in entries}
    record = record_of(by_key.get(keys.group), Group)
    if record is None:
        return None
    changed = record_of(by_key.get(keys.changed), Mark)
    reading = _Reading(keys, record, entries, changed.time_ms if changed else record.created_ms)
    names = reading.overview_names() if is_overview else reading.partition_names()
    partitions = tuple(map(reading.partition, names))
    owned = Counter(each.owner for each in partitions)
    workers = tuple(reading.worker(name, owned[name]) for name in reading.worker_names())
    deaths = record_of(by_key.get(keys.deaths), Deaths)
    return GroupInfo(
        name=group,
        count=record.count,
        partitions=partitions,
        workers=workers,
        unlisted=max(0, record.count - len(names)),
        failing_everywhere=reading.failing_everywhere(),
        deaths=deaths.count if deaths else 0,
        last_dead=deaths.worker if deaths else None,
        deadly=reading.deadly(),
    )


class _Reading:
    """The decoded keys of one group."""

    def __init__(
        self, keys: Keys, group: Group, entries: Sequence[ConfigEntry], changed_ms: int
    ) -> None:
        self._count = group.count
        self._changed_ms = changed_ms
        self._names = records_below(keys.names, entries, Mark)
        self._workers = records_below(keys.workers, entries, Presence)
        self._troubles = records_below(keys.troubles, entries, Troubles)
        self._drained = records_below(keys.drained, entries, Mark)
        self._assigned = records_below(keys.assigned, entries, Assigned)
        self._owners = records_below(keys.owners, entries, Owner)
        health = health_in(keys, entries)
        self._failures, self._trail = health.failures, health.trail
        self._intakes = {
            name: intake_of(presence, health.intakes.get(name))
            for name, (presence, _) in self._workers.items()
            if name not in self._drained and not presence.is_leaving
        }
        self._assigned_to = {
            partition: worker
            for worker, stored in self._assigned.items()
            for partition in stored.record.partitions
        }
        self._has_unnoticed_death = any(
            worker not in self._workers and not stored.record.is_away
            for worker, stored in self._assigned.items()
        )

    def partition_names(self) -> Sequence[str]:
        return numbered(self._count) if self._count else sorted({*self._names, *self._owners})

    def overview_names(self) -> Sequence[str]:
        touched = self._owners.keys() | self._assigned_to.keys()
        if len(touched) + UNTOUCHED_LISTED >= self._count:
            return self.partition_names()
        untouched = (name for name in map(str, range(self._count)) if name not in touched)
        names = [*filter(self._is_numbered, touched), *islice(untouched, UNTOUCHED_LISTED)]
        return sorted(names, key=int)

    def _is_numbered(self, name: str) -> bool:
        """True if ``name``, which any writer may have stored, is one of the numbered partitions."""
        is_number = name.isdecimal() and len(name) <= len(str(self._count))
        return is_number and name == str(int(name)) and int(name) < self._count

    def failing_everywhere(self) -> tuple[str, ...]:
        tries = Tries(self._intakes)
        return tuple(
            name
            for name, (failure, _) in sorted(self._failures.items())
            if has_given_up(self._intakes.get(self._assigned_to.get(name, "")), failure)
            and not any(tries.left_for(failure))
        )

    def deadly(self) -> tuple[str, ...]:
        """The partitions with about the highest score. Two that kill take turns in the lead."""
        scores = self._trail.scores
        least = max(scores.values(), default=0) - HIT - MISS
        names = tuple(name for name in deadly(self._trail) if scores[name] >= least)
        return names if len(names) <= DEADLY_MAX else ()

    def worker_names(self) -> list[str]:
        return sorted({*self._workers, *self._assigned, *self._drained})

    def partition(self, name: str) -> PartitionInfo:
        assigned = self._assigned_to.get(name)
        if name in self._owners:
            owner, token = self._owners[name]
            state: PartitionState = "owned" if owner.worker == assigned else "moving"
            address = owner.address or None
            return PartitionInfo(
                name, state, owner.worker, address, token, assigned, owner.since_ms
            )
        if assigned is None:
            # The last worker has left, or nobody has worked on the partition yet. Or a grace time
            # has ended after the last worker died.
            is_exact = not self._has_unnoticed_death
            return PartitionInfo(name, "unowned", None, None, 0, None, self._changed_ms, is_exact)
        record = self._assigned[assigned].record
        is_running = assigned in self._workers
        state = "kept" if record.is_away and not is_running else "unowned"
        is_exact = record.is_away or is_running
        return PartitionInfo(name, state, None, None, 0, assigned, record.time_ms, is_exact)

    def worker(self, name: str, owns: int) -> WorkerInfo:
        presence = self._workers[name].record if name in self._workers else None
        assigned = self._assigned[name].record if name in self._assigned else None
        weighed = presence or assigned
        return WorkerInfo(
            name=name,
            state=self._state_of(name, presence, assigned),
            is_running=presence is not None,
            address=(presence.address or None) if presence else None,
            weight=weighed.weight if weighed else 0,
            owns=owns,
            assigned=len(assigned.partitions) if assigned else 0,
            troubles=self._troubles[name].record if name in self._troubles else Troubles(),
            limit=self._intakes[name].limit if name in self._intakes else None,
            until_ms=(self._intakes[name].until_ms or None) if name in self._intakes else None,
        )

    def _state_of(
        self, name: str, presence: Presence | None, assigned: Assigned | None
    ) -> WorkerState:
        if name in self._drained:
            return "drained"
        if name in self._intakes:
            return "working" if self._intakes[name].is_proven else "probation"
        if presence is not None:
            return "leaving"
        return "away" if assigned is not None and assigned.is_away else "gone"
