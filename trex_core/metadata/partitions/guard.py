"""Rejects commands that would damage a group of workers by accident. This is the only check that
the voters make for such groups.

If the key that records a partition's owner is deleted while that worker's function is running, a
second worker takes the partition (rule W1 in ``partitions.core``). Commands that clear "all keys"
come from etcd's clients, for example, which know nothing about groups, so only the state machine
can reject them.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import accumulate
from typing import Final

from trex_paxos.core.metadata.commands import (
    Change,
    Command,
    ConfigCas,
    ConfigCompare,
    ConfigDelete,
    ConfigDeleteRange,
    ConfigEntry,
    Reason,
    Rejection,
    Txn,
    prefix_end,
)
from trex_paxos.core.metadata.kv.commands import KvDelete
from trex_paxos.core.metadata.partitions.layout import PREFIX, Group, Keys, group_of, record_of
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.core.unicode14 import Unicode14

DEPTH_MAX: Final = 1_000
"""JSON that is nested more deeply is not a group's record. The decoder's own limit depends on the
Python and on the size of the stack, so replicas would disagree."""
_STRING: Final = re.compile(rb'"(?:[^"\\]|\\.)*+"')
_STEPS: Final = dict(zip(b"[{]}", (1, 1, -1, -1), strict=True))


def is_group_key(key: str) -> bool:
    """True if ``key`` is where the record of a group of workers would be stored."""
    return bool(name := group_of(key)) and key == Keys(name).group


def check_changes(
    before: MetadataState, after: MetadataState, command: Command, changes: Iterable[Change]
) -> None:
    """Raise :class:`Rejection` if ``command``, which has made ``changes`` of keys, harms a group of
    workers: deletes a group that has workers, deletes named partitions by accident, or changes the
    key of a partition's owner without comparing the fencing token. The texts of the rejections are
    results in the log, so they never change."""
    owners = []
    for change in changes:
        entry = change.old
        if not isinstance(entry, ConfigEntry) or not (name := group_of(entry.key)):
            continue
        if entry.lease and entry.lease not in after.leases:
            continue  # the end of a lease cannot be refused
        folder = f"{PREFIX}{name}/"
        if change.new is None and entry.key == folder + "group":
            _check_deletion(before, command, entry)
        elif entry.lease and entry.key.startswith(folder + "owners/"):
            owners.append(entry)
    if owners:
        _check_releases(before, command, owners)


def _check_deletion(before: MetadataState, command: Command, entry: ConfigEntry) -> None:
    """Refuse to delete a group that has workers, or to delete a group of named partitions as a side
    effect of deleting other keys. A numbered group without workers holds nothing to lose."""
    if (group := _group_in(entry)) is None:
        return
    keys = Keys(group_of(entry.key))
    if _has_keys(before, keys.workers) or _has_keys(before, keys.owners):
        raise Rejection(
            Reason.INVALID,
            f"this would delete the group of partitions {keys.name!r}, whose workers run. "
            f"Leave out the keys below {keys.prefix}, or stop the workers first",
        )
    if group.names and not _aims_at_groups(command):
        raise Rejection(
            Reason.INVALID,
            f"this would also delete the group of partitions {keys.name!r}, with its names. "
            f"Leave out the keys below {keys.prefix}, or first run "
            f"`trex partitions delete {keys.name}`",
        )


def _check_releases(before: MetadataState, command: Command, owners: list[ConfigEntry]) -> None:
    """Refuse to change the key that names a partition's owner, except by a transaction that
    compares the grant's fencing token."""
    compares = command.compare if isinstance(command, Txn) else ()
    fences = {(each.key, each.slot) for each in compares if isinstance(each, ConfigCompare)}
    unfenced: dict[str, str] = {}  # the first key of each group, whose record is then read once
    for entry in owners:
        if (entry.key, entry.slot) not in fences:
            unfenced.setdefault(group_of(entry.key), entry.key)
    for name, key in unfenced.items():
        if _group_in(before.config.get(Keys(name).group)) is not None:
            raise Rejection(
                Reason.INVALID,
                f"a worker of the group of partitions {name!r} owns the key {Unicode14(key)!r}. To "
                "take partitions from a worker, use `trex partitions drain` or `end-hold`",
            )


def _group_in(entry: ConfigEntry | None) -> Group | None:
    if entry is None or (group := record_of(entry, Group)) is None:
        return None
    steps = filter(None, map(_STEPS.get, _STRING.sub(b"", entry.raw)))
    return group if max(accumulate(steps)) <= DEPTH_MAX else None


def _has_keys(state: MetadataState, prefix: str) -> bool:
    return state.keys.count(prefix, prefix_end(prefix), 0) > 0


def _aims_at_groups(command: Command) -> bool:
    """True if ``command`` names one key, or a range that begins among the keys of the groups of
    workers."""
    match command:
        case ConfigDelete() | ConfigCas():
            return True
        case KvDelete(key=start):
            return start.startswith(PREFIX.encode())
        case Txn(then=then, otherwise=otherwise):
            ranges = (each for each in (*then, *otherwise) if isinstance(each, ConfigDeleteRange))
            return any(each.start.startswith(PREFIX) for each in ranges)
        case _:
            return False
