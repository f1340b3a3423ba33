"""The planner's work: the transactions that bring the ``assigned/`` keys up to date, and the
transactions that clear away what is left of workers and partitions that are gone."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from trex_paxos.core.metadata.commands import (
    GRANTED,
    LEASE_TTL_MS_MAX,
    LEASE_TTL_MS_MIN,
    Compare,
    ConfigCompare,
    ConfigDelete,
    ConfigPut,
    KeyPut,
    LeaseGrant,
    Operation,
    Txn,
)
from trex_paxos.core.metadata.partitions.layout import (
    Assigned,
    Drain,
    Failure,
    Health,
    Intake,
    Keys,
    Presence,
    Stored,
    intake_of,
    text_of,
)
from trex_paxos.partitions.core import deaths, suspects
from trex_paxos.partitions.core.assignment import Assignment, assign, held_by
from trex_paxos.partitions.core.placing import Places

BATCH_WRITES: Final = 128
BATCH_BYTES: Final = 256 << 10
"""A transaction takes no further record beyond BATCH_WRITES records or BATCH_BYTES bytes. One
record alone always fits."""
DRAINED_MS: Final = LEASE_TTL_MS_MAX
"""The drain of a default name is forgotten when no worker has run under it for this time."""


class Seen(NamedTuple):
    """What the planner (the worker that assigns partitions) has read of its group. The parts may
    have been read at different moments."""

    partitions: Sequence[str]
    workers: Mapping[str, Stored[Presence]]
    drained: Mapping[str, Stored[Drain]]
    assigned: Mapping[str, Stored[Assigned]]
    health: Health = Health()


class _Write(NamedTuple):
    """The new record of ``worker``; None deletes the record."""

    worker: str
    record: Assigned | None


def planned(keys: Keys, seen: Seen, planner_slot: int, time_ms: int) -> list[Txn]:
    """The transactions that carry out the next assignment; none if the group is at rest. Each holds
    only while the planner's key has ``planner_slot``, and the affected workers are as ``seen``.
    After a transaction that does not hold, the planner must read again."""
    is_planner = ConfigCompare(keys.planner, slot=planner_slot)
    transactions = []
    for batch in _batches(_writes(seen, time_ms)):
        compares: list[Compare] = [is_planner]
        operations: list[Operation] = []
        for write in batch:
            compares += _as_seen(keys, seen, write.worker)
            operations += _operations(keys, write)
        transactions.append(Txn(tuple(compares), tuple(operations)))
    return transactions


def _writes(seen: Seen, time_ms: int) -> list[_Write]:
    """The records that must change. Records that lose partitions come first, so that a planner that
    dies halfway leaves partitions unassigned, which the next planner gives out without a move."""
    old = {worker: stored.record for worker, stored in seen.assigned.items()}
    takers = _takers(seen)
    before = {worker: record.partitions for worker, record in old.items()}
    writes = [_Write(worker, None) for worker in sorted(old) if worker not in takers]
    suspected, shared = _assignments(seen, takers, before)
    for worker, share in shared.items():
        # Suspects go first. Once they work, their worker then gives them away last (W8).
        partitions = suspected[worker] + share
        known = old.get(worker)
        record = replace(
            takers[worker],
            partitions=partitions,
            suspects=len(suspected[worker]),
            former=_former(known, partitions) if known else (),
        )
        if record == known:
            continue
        if known is not None and known.is_away and record.is_away:
            record = replace(record, timer=known.timer or seen.assigned[worker].slot)
        else:
            record = replace(record, time_ms=time_ms)
        writes.append(_Write(worker, record))

    def gains(write: _Write) -> bool:
        had = before.get(write.worker, ())
        return write.record is not None and not set(write.record.partitions).issubset(had)

    return sorted(writes, key=gains)


def _former(known: Assigned, partitions: Sequence[str]) -> tuple[str, ...]:
    """The partitions that were last taken from a worker, whose record was ``known`` and who is to
    have ``partitions``."""
    former = set(known.partitions).difference(partitions) or set(known.former)
    return tuple(sorted(former.difference(partitions)))[: deaths.TRAIL_MAX]


def _assignments(
    seen: Seen, takers: Mapping[str, Assigned], before: Mapping[str, Sequence[str]]
) -> tuple[Assignment, Assignment]:
    """Two assignments to the ``takers``: of the partitions that some worker has given up (the
    suspects), and of all other partitions. ``takers`` are the workers that get a share, and
    ``before`` has each worker's partitions so far."""
    weights = {worker: record.weight for worker, record in takers.items()}
    away = [worker for worker, record in takers.items() if record.is_away]
    intakes = {worker: _intake(seen, worker) for worker in takers if worker in seen.workers}
    failures = _failures(seen)
    held = held_by(frozenset(seen.partitions), takers, before)
    gone = (record for worker, (record, _) in seen.assigned.items() if worker not in seen.workers)
    newcomer_has_died = any(record.is_newcomer and record.partitions for record in gone)
    places = Places(len(seen.partitions), weights, intakes, newcomer_has_died=newcomer_has_died)
    places.loads = {worker: len(names) for worker, names in held.items()}
    free = set(seen.partitions).difference(*held.values())
    if intakes and (killer := deaths.to_isolate(seen.health.trail, free)):  # W12
        victim = places.with_least_to_lose()
        held[victim] += (killer,)
        places.loads[victim] += 1
    suspected = suspects.placed(failures, held, places)

    others = frozenset(seen.partitions).difference(*suspected.values())
    held = held_by(others, takers, held)
    held |= {worker: held[worker][:most] for worker, most in places.keeps.items()}  # W12
    limits = dict(places.most)
    for worker, intake in intakes.items():
        if intake.limit is not None:
            tried = (suspects.has_given_up(intake, failures[name]) for name in suspected[worker])
            limits[worker] = intake.limit - (len(suspected[worker]) - sum(tried))
    even = assign(others, weights, held, away, limits)

    places.loads = {worker: len(suspected[worker] + names) for worker, names in even.items()}
    rest = places.spread(sorted(others.difference(*even.values())))
    return suspected, {worker: (*names, *rest[worker]) for worker, names in even.items()}


def _intake(seen: Seen, worker: str) -> Intake:
    return intake_of(seen.workers[worker].record, seen.health.intakes.get(worker))


def _failures(seen: Seen) -> dict[str, Failure]:
    """The failure records of the partitions that exist."""
    names = set(seen.partitions) if seen.health.failures else set()
    return {name: stored.record for name, stored in seen.health.failures.items() if name in names}


def _takers(seen: Seen) -> dict[str, Assigned]:
    """The workers that get a share, each with the record that the worker should have. The
    partitions and the time are still to be updated."""
    takers = {}
    for worker, (record, _) in seen.assigned.items():
        if worker not in seen.workers and record.grace_ms:  # W5
            takers[worker] = replace(record, is_away=True)
    for worker, (presence, _) in seen.workers.items():
        if not presence.is_leaving:
            known = seen.assigned.get(worker)
            time_ms = known.record.time_ms if known else 0
            # W11: a grace time would keep a share for a crash loop for ever.
            is_newcomer = not _intake(seen, worker).is_proven
            takers[worker] = Assigned(
                partitions=(),
                weight=presence.weight,
                grace_ms=0 if is_newcomer else presence.grace_ms,
                time_ms=time_ms,
                is_newcomer=is_newcomer,
            )
    return {worker: record for worker, record in takers.items() if worker not in seen.drained}


def _begins_grace(write: _Write) -> bool:
    return write.record is not None and write.record.is_away and not write.record.timer


def _batches(writes: Sequence[_Write]) -> Iterator[list[_Write]]:
    """``writes`` in their order, in lists that each fit into a transaction."""
    batch: list[_Write] = []
    size = 0
    for write in writes:
        own_size = len(text_of(write.record).encode()) if write.record else 0
        is_full = len(batch) == BATCH_WRITES or size + own_size > BATCH_BYTES
        # A transaction can grant only one lease.
        if batch and (is_full or _begins_grace(batch[-1])):
            yield batch
            batch, size = [], 0
        batch.append(write)
        size += own_size
    if batch:
        yield batch


def _as_seen(keys: Keys, seen: Seen, worker: str) -> list[Compare]:
    """The comparisons that ``worker`` has not come, gone or left since ``seen``. Otherwise a record
    could begin the grace time of a worker that runs, or keep partitions for a worker that has left
    for good."""
    presence, assigned = seen.workers.get(worker), seen.assigned.get(worker)
    compares: list[Compare] = [
        ConfigCompare(keys.workers + worker, slot=presence.slot if presence else 0)
    ]
    if assigned is not None:
        compares.append(ConfigCompare(keys.assigned + worker, slot=assigned.slot))
    return compares


def _operations(keys: Keys, write: _Write) -> list[Operation]:
    key, record = keys.assigned + write.worker, write.record
    if record is None:
        return [ConfigDelete(key)]
    if _begins_grace(write):
        timer = LeaseGrant(max(record.grace_ms, LEASE_TTL_MS_MIN))
        return [timer, KeyPut(key, text_of(record), GRANTED)]
    if record.is_away:
        return [KeyPut(key, text_of(record), record.timer)]
    return [ConfigPut(key, text_of(record))]


def tidying(keys: Keys, seen: Seen) -> list[Txn]:
    """The transactions that delete needless records of failures, and that let the drain of a
    default name expire while no worker runs under that name. Nobody would undo such a drain."""
    transactions = []
    if needless := sorted(seen.health.failures.keys() - _failures(seen).keys())[:BATCH_WRITES]:
        slots = {keys.failures + name: seen.health.failures[name].slot for name in needless}
        compares = tuple(ConfigCompare(key, slot=slot) for key, slot in slots.items())
        transactions.append(Txn(compares, tuple(map(ConfigDelete, slots))))
    for worker, (drain, slot) in seen.drained.items():
        must_expire = drain.has_default_name and worker not in seen.workers
        if drain.is_timed == must_expire:
            continue
        key, value = keys.drained + worker, text_of(replace(drain, is_timed=must_expire))
        operations: tuple[Operation, ...] = (ConfigPut(key, value),)
        if must_expire:
            operations = LeaseGrant(DRAINED_MS), KeyPut(key, value, GRANTED)
        transactions.append(Txn((ConfigCompare(key, slot=slot),), operations))
    return transactions
