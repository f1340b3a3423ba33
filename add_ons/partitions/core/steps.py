"""The transactions of a worker and of an operator. The planner's transactions are in
``planning``."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from trex_paxos.core.metadata.commands import (
    Compare,
    ConfigCompare,
    ConfigDelete,
    ConfigDeleteRange,
    ConfigEntry,
    ConfigGet,
    ConfigPut,
    ConfigRangeCompare,
    KeyPut,
    Operation,
    OperationResult,
    Reason,
    Rejection,
    Txn,
    prefix_end,
)
from trex_paxos.core.metadata.partitions import layout
from trex_paxos.core.metadata.partitions.layout import (
    Assigned,
    Drain,
    Failure,
    Group,
    Intake,
    Keys,
    Mark,
    Owner,
    Planning,
    Presence,
    Stored,
    listed_bytes,
    record_of,
    text_of,
)

BATCH: Final = 256
"""The most partitions in one step. Even with the longest names, the step fits into a command."""


class Obstacle(NamedTuple):
    """A partition cannot be taken while ``key`` has ``slot`` (0: is absent)."""

    key: str
    slot: int


def _changed(keys: Keys, time_ms: int) -> ConfigPut:
    return ConfigPut(keys.changed, text_of(Mark(time_ms)))


def _delete_if_there(key: str) -> ConfigDeleteRange:
    return ConfigDeleteRange(key, key + "\0")


def _slot_of(entry: ConfigEntry | None) -> int:
    return 0 if entry is None else entry.slot


# --- the group ----------------------------------------------------------------------------------


def checked_group(keys: Keys, entry: ConfigEntry | None, count: int, time_ms: int) -> Group:
    """The group of workers in ``entry``, or a new group. Raises :class:`Rejection` unless the group
    has ``count`` partitions (0: the partitions have names)."""
    if entry is None:
        return Group(count, time_ms)
    group = record_of(entry, Group)
    if group is None:
        why = f"the key {keys.group} holds something else than a group. Choose another name"
        raise Rejection(Reason.INVALID, why)
    if group.count != count:
        raise Rejection(
            Reason.INVALID,
            f"the group {keys.name!r} has {_kind(group.count)}, not {_kind(count)}. All its users "
            "must agree, since a key's partition depends on it. To change it, stop all its workers "
            f"and run `trex partitions delete {keys.name}`",
        )
    return group


def _kind(count: int) -> str:
    return f"{count} numbered partitions" if count else "partitions with names"


def naming(
    keys: Keys,
    entry: ConfigEntry | None,
    added: Collection[str],
    removed: Collection[str],
    time_ms: int,
) -> Txn:
    """The transaction that adds and removes up to BATCH named partitions, if the group is still
    ``entry``. The ``added`` names must be absent, and the ``removed`` names present. Raises
    :class:`Rejection` if ``entry`` is not a group of named partitions, or the names would exceed
    the limits."""
    group = resized(checked_group(keys, entry, 0, time_ms), added, removed)
    operations: list[Operation] = [ConfigPut(keys.group, text_of(group)), _changed(keys, time_ms)]
    operations += [ConfigPut(keys.names + name, text_of(Mark(time_ms))) for name in added]
    operations += [ConfigDelete(keys.names + name) for name in removed]
    operations.append(ConfigGet(keys.group))
    return Txn((ConfigCompare(keys.group, slot=_slot_of(entry)),), tuple(operations))


def group_after(results: Sequence[OperationResult]) -> ConfigEntry:
    """The new entry of a group of workers, from the results of a successful transaction that added
    or removed partitions (:func:`naming`)."""
    entry = results[-1]
    assert isinstance(entry, ConfigEntry)
    return entry


def resized(group: Group, added: Collection[str], removed: Collection[str]) -> Group:
    """``group`` with the new totals of names and bytes. Raises :class:`Rejection` beyond the
    limits."""
    names = group.names + len(added) - len(removed)
    size = group.names_bytes + sum(map(listed_bytes, added)) - sum(map(listed_bytes, removed))
    if added and (names > layout.PARTITIONS_MAX or size > layout.NAMES_BYTES_MAX):
        raise Rejection(
            Reason.QUOTA,
            f"the group would have {names} names of {size} bytes together. The limits are "
            f"{layout.PARTITIONS_MAX} and {layout.NAMES_BYTES_MAX}. Use several groups, or a "
            "number of partitions",
        )
    return replace(group, names=names, names_bytes=size)


# --- a worker -----------------------------------------------------------------------------------


def joining(
    keys: Keys,
    worker: str,
    presence: Presence,
    count: int,
    group: ConfigEntry | None,
    workers: Sequence[ConfigEntry],
    assigned: Assigned | None = None,
) -> Txn:
    """The transaction by which ``worker`` joins, and creates the group if there is none. ``group``
    and ``workers`` are the entries that the worker has read. An entry of ``worker`` among them must
    be from the same worker's earlier lease. A worker that joins on probation also passes what is
    ``assigned`` to that name. Raises :class:`Rejection` if the group is full, or does not have
    ``count`` partitions (0: the partitions have names)."""
    key, time_ms = keys.workers + worker, presence.since_ms
    record = checked_group(keys, group, count, time_ms)
    own = next((entry for entry in workers if entry.key == key), None)
    if own is None and len(workers) >= layout.WORKERS_MAX:
        why = f"the group {keys.name!r} has {layout.WORKERS_MAX} workers, which is the limit"
        raise Rejection(Reason.QUOTA, why)
    # Names change the group's key all the time, but never the group's count.
    is_same_group = ConfigCompare(keys.group, exists=True)
    if group is None or count:
        is_same_group = ConfigCompare(keys.group, slot=_slot_of(group))
    operations: list[Operation] = [
        KeyPut(key, text_of(presence), presence.lease),
        ConfigPut(keys.lives + worker, text_of(Mark(time_ms))),
        _delete_if_there(keys.troubles + worker),
        _changed(keys, time_ms),
    ]
    # W11: a successor that is quicker than the planner must not inherit a dead worker's share.
    if own is None and assigned is not None and not assigned.grace_ms:
        operations.append(_delete_if_there(keys.assigned + worker))
    if group is None:
        operations.append(ConfigPut(keys.group, text_of(record)))
    return Txn((is_same_group, ConfigCompare(key, slot=_slot_of(own))), tuple(operations))


def leaving(
    keys: Keys,
    worker: str,
    presence: Presence,
    is_for_good: bool,
    time_ms: int,
    *,
    has_crashed: bool = False,
) -> Txn:
    """The step by which ``worker`` announces a stop. If the stop is for good, the planner gives the
    partitions to others while the worker's functions still clean up (W5). A stop because the
    program ``has_crashed`` counts as a death (W11)."""
    key = keys.workers + worker
    operations: list[Operation] = [_changed(keys, time_ms)]
    if not has_crashed:
        operations.append(_delete_if_there(keys.lives + worker))
    if is_for_good:
        operations += [
            KeyPut(key, text_of(replace(presence, is_leaving=True)), presence.lease),
            _delete_if_there(keys.assigned + worker),
        ]
    return Txn((ConfigCompare(key, value=text_of(presence)),), tuple(operations))


def becoming_planner(keys: Keys, planning: Planning, replaced_slot: int = 0) -> Txn:
    """The transaction by which a worker becomes the planner, which assigns the group's partitions:
    if there is none, or in place of the planner whose key has ``replaced_slot``."""
    put = KeyPut(keys.planner, text_of(planning), planning.lease)
    return Txn((ConfigCompare(keys.planner, slot=replaced_slot),), (put,))


def reporting_intake(keys: Keys, worker: str, intake: Intake, time_ms: int) -> Txn:
    """The transaction by which ``worker`` reports how many partitions it can take, to the worker
    that assigns them."""
    put = KeyPut(keys.intakes + worker, text_of(intake), intake.lease)
    return Txn((), (put, _changed(keys, time_ms)))


def reporting_failures(
    keys: Keys,
    changes: Mapping[str, Failure | None],
    known: Mapping[str, Stored[Failure]],
    time_ms: int,
) -> Txn:
    """The transaction that writes the failure records of up to BATCH partitions (None: deletes the
    record), if the records are still as ``known``."""
    compares: list[Compare] = []
    operations: list[Operation] = [_changed(keys, time_ms)]
    for name, failure in changes.items():
        key = keys.failures + name
        if name in known:
            compares.append(ConfigCompare(key, slot=known[name].slot))
        operations.append(ConfigPut(key, text_of(failure)) if failure else ConfigDelete(key))
    return Txn(tuple(compares), tuple(operations))


def taking(keys: Keys, partitions: Sequence[str], owner: Owner, lease: int, has_names: bool) -> Txn:
    """The transaction that takes up to BATCH ``partitions``, all or none. The transaction's slot is
    their fencing token (W2). If the transaction does not hold, pass the results to
    :func:`obstacles`. With ``has_names``, for a group of named partitions, each name must also
    still exist."""
    owner_keys = [keys.owners + partition for partition in partitions]
    # A record may be older than the removal of a name.
    name_keys = [keys.names + partition for partition in partitions if has_names]
    compares: list[Compare] = [ConfigCompare(key, exists=False) for key in owner_keys]  # W1
    compares += [ConfigCompare(key, exists=True) for key in name_keys]
    value = text_of(owner)
    puts = tuple(KeyPut(key, value, lease) for key in owner_keys)
    return Txn(tuple(compares), puts, tuple(map(ConfigGet, owner_keys + name_keys)))


def obstacles(
    keys: Keys, partitions: Sequence[str], results: Sequence[OperationResult]
) -> dict[str, Obstacle]:
    """From the ``results`` of a failed :func:`taking`: the ``partitions`` that could not be taken,
    each with the key that was in the way."""
    found = {}
    owners, names = results[: len(partitions)], results[len(partitions) :]
    for partition, entry in zip(partitions, owners, strict=True):
        if isinstance(entry, ConfigEntry):
            found[partition] = Obstacle(entry.key, entry.slot)
    for partition, entry in zip(partitions, names, strict=False):
        if entry is None:
            found[partition] = Obstacle(keys.names + partition, 0)
    return found


def fence(keys: Keys, partition: str, token: int) -> ConfigCompare:
    """A comparison that holds while ``partition`` is still owned under the fencing token ``token``
    (W2)."""
    return ConfigCompare(keys.owners + partition, slot=token)


def releasing(keys: Keys, tokens: Mapping[str, int]) -> Txn:
    """The transaction that releases up to BATCH partitions, all or none. ``tokens`` has their
    fencing tokens, so a later owner's grant is never ended (W1). If the transaction does not
    hold, pass the results to :func:`lost`."""
    owner_keys = [keys.owners + partition for partition in tokens]
    compares = tuple(fence(keys, partition, token) for partition, token in tokens.items())
    return Txn(compares, tuple(map(ConfigDelete, owner_keys)), tuple(map(ConfigGet, owner_keys)))


def lost(tokens: Mapping[str, int], results: Sequence[OperationResult]) -> list[str]:
    """From the ``results`` of a failed :func:`releasing`: the partitions that are no longer owned
    under their fencing token in ``tokens``."""
    return [
        partition
        for (partition, token), entry in zip(tokens.items(), results, strict=True)
        if not isinstance(entry, ConfigEntry) or entry.slot != token
    ]


# --- an operator --------------------------------------------------------------------------------


def deleting(keys: Keys) -> Txn:
    """The transaction that deletes a group of workers, unless the group has a worker or an
    owner."""
    folders = keys.workers, keys.owners
    compares = tuple(ConfigRangeCompare(each, prefix_end(each), exists=False) for each in folders)
    return Txn(compares, (ConfigDeleteRange(keys.prefix, prefix_end(keys.prefix)),))


def draining(keys: Keys, worker: str, drain: Drain | None, time_ms: int) -> Txn:
    """The transaction that keeps all work away from ``worker`` by the record ``drain``, or else
    ends the drain. The transaction does not hold if the worker is in that state already."""
    key = keys.drained + worker
    mark = ConfigPut(key, text_of(drain)) if drain else ConfigDelete(key)
    return Txn((ConfigCompare(key, exists=drain is None),), (mark, _changed(keys, time_ms)))
