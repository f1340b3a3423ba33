"""The keys of groups of partitions, which files of keys must leave to the workers.

An owner key would be copied without the lease, and would block the partition for ever. Pruning an
owner key would let a second worker take the partition. Keys below ``partitions/`` that belong to no
group are ordinary keys.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from contextlib import suppress

from trex_paxos.client import Client
from trex_paxos.core.metadata.commands import ConfigEntry
from trex_paxos.core.metadata.partitions.layout import Group, Keys, group_of, record_of
from trex_paxos.core.request_errors import Unauthorized


def groups_among(entries: Iterable[ConfigEntry]) -> set[str]:
    """The names of the groups of workers whose defining key (``partitions/NAME/group``) is among
    ``entries``. Other keys below ``partitions/`` may belong to some other program."""
    return {
        name
        for entry in entries
        if (name := group_of(entry.key))
        and entry.key == Keys(name).group
        and record_of(entry, Group) is not None
    }


def is_live(key: str, groups: Collection[str]) -> bool:
    """True if ``key`` is *live*: it records what the workers of one of ``groups`` do now, such as
    who owns a partition."""
    if (name := group_of(key)) not in groups:
        return False
    keys = Keys(name)
    folders = keys.owners, keys.workers, keys.troubles, keys.assigned, keys.health
    return key in (keys.planner, keys.changed) or key.startswith(folders)


def is_of_group(key: str, groups: Collection[str]) -> bool:
    """True if ``key`` records what the workers of one of ``groups`` do now, or defines such a
    group: the number or names of the partitions, or the drained workers.
    """
    if (name := group_of(key)) not in groups:
        return False
    keys = Keys(name)
    return key == keys.group or key.startswith((keys.names, keys.drained)) or is_live(key, groups)


def named_by(keys: Iterable[str]) -> list[Keys]:
    """The groups of workers to which some of ``keys`` would belong, if those groups exist."""
    names = {name for key in keys if (name := group_of(key)) and is_of_group(key, (name,))}
    return [Keys(name) for name in sorted(names)]


async def readable(client: Client, keys: Iterable[str]) -> list[ConfigEntry]:
    """The entries of those ``keys`` that exist, and that ``client`` may read."""
    found = []
    for key in keys:
        with suppress(Unauthorized):
            if entry := await client.get(key):
                found.append(entry)
    return found
