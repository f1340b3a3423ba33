"""The one check that the voters make for groups of workers: no deletion of a group by accident.

A command that clears "all keys" also deletes the owner keys, and a second worker then takes each
partition (rule 1). Such commands come from older versions and from etcd's clients, which know
nothing of groups. So only the state machine can refuse them.
"""

from __future__ import annotations

from collections.abc import Iterable

from trex_paxos.core.metadata.commands import (
    Change,
    Command,
    ConfigCas,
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


def is_group_key(key: str) -> bool:
    """Whether ``key`` is where the record of a group would be stored."""
    return bool(name := group_of(key)) and key == Keys(name).group


def check_deletions(before: MetadataState, command: Command, changes: Iterable[Change]) -> None:
    """Raise :class:`Rejection` if ``command`` deletes a group that has workers, or deletes a group
    of names among other keys. A numbered group without workers holds nothing to lose."""
    for change in changes:
        entry = change.old
        if change.new is not None or not isinstance(entry, ConfigEntry):
            continue
        # The end of a lease cannot be refused. Workers never put a group's record on one.
        if entry.lease or not is_group_key(entry.key):
            continue
        if (group := record_of(entry, Group)) is None:
            continue
        keys = Keys(group_of(entry.key))
        # These texts are results in the log, so they never change.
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


def _has_keys(state: MetadataState, prefix: str) -> bool:
    return state.keys.count(prefix, prefix_end(prefix), 0) > 0


def _aims_at_groups(command: Command) -> bool:
    """Whether ``command`` names one key, or a range that begins among the keys of groups."""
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
