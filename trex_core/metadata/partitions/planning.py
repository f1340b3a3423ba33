"""The planner's work: the transactions that bring the ``assigned/`` keys up to date."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from trex_paxos.core.metadata.commands import (
    GRANTED,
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
from trex_paxos.core.metadata.partitions.assignment import assign
from trex_paxos.core.metadata.partitions.layout import Assigned, Keys, Presence, Stored, text_of

BATCH_WRITES: Final = 128
BATCH_BYTES: Final = 256 << 10
"""A transaction takes no further record beyond these. One record alone always fits."""


class Seen(NamedTuple):
    """What the planner has read of its group. The parts may be of different moments."""

    partitions: Sequence[str]
    workers: Mapping[str, Stored[Presence]]
    drained: Collection[str]
    assigned: Mapping[str, Stored[Assigned]]


class _Write(NamedTuple):
    """The new record of ``worker``; None deletes it."""

    worker: str
    record: Assigned | None


def planned(keys: Keys, seen: Seen, planner_slot: int, time_ms: int) -> list[Txn]:
    """The transactions that carry out the next assignment; none if the group is at rest. Each holds
    only while the planner's key has ``planner_slot``, and its workers are as ``seen``. After one
    that does not hold, the planner must read again."""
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
    """The records that must change. Those that lose partitions come first, so that a planner that
    dies halfway leaves partitions unassigned, which the next one gives out without a move."""
    old = {worker: stored.record for worker, stored in seen.assigned.items()}
    takers = _takers(seen)
    weights = {worker: record.weight for worker, record in takers.items()}
    away = [worker for worker, record in takers.items() if record.is_away]
    before = {worker: record.partitions for worker, record in old.items()}
    writes = [_Write(worker, None) for worker in sorted(old) if worker not in takers]
    for worker, partitions in assign(seen.partitions, weights, before, away).items():
        record = replace(takers[worker], partitions=partitions)
        known = old.get(worker)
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


def _takers(seen: Seen) -> dict[str, Assigned]:
    """The workers that get a share, each with its record as it should be, but for its partitions
    and its time."""
    takers = {}
    for worker, (record, _) in seen.assigned.items():
        if worker not in seen.workers and record.grace_ms:  # rule 5
            takers[worker] = replace(record, is_away=True)
    for worker, (presence, _) in seen.workers.items():
        if not presence.is_leaving:
            known = seen.assigned.get(worker)
            time_ms = known.record.time_ms if known else 0
            takers[worker] = Assigned((), presence.weight, presence.grace_ms, time_ms)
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
    """Holds unless ``worker`` has come, gone or left since. Otherwise a record could begin the
    grace time of a worker that runs, or keep partitions for one that has left for good."""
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
