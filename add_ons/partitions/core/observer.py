"""Following groups of workers from one state to the next, for metrics and the dashboard."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby, takewhile
from typing import NamedTuple

from msgspec.structs import replace

from trex_paxos.core.metadata.commands import ConfigEntry
from trex_paxos.core.metadata.partitions.layout import PREFIX, group_of
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.partitions.core.view import GroupInfo, PartitionInfo, info_of


class _Known(NamedTuple):
    entries: list[ConfigEntry]
    info: GroupInfo


class GroupObserver:
    """Reads the groups of workers in one state after another. So the observer knows when a
    partition lost its owner, even if no worker was left to record that. Only one thread may use an
    observer at a time."""

    def __init__(self) -> None:
        self._known: dict[str, _Known] = {}

    def look(self, state: MetadataState, now_ms: int) -> tuple[GroupInfo, ...]:
        """Overviews of the groups of ``state``, by name. A group that has not changed is not
        decoded again."""
        before, self._known = self._known, {}
        for name, keys in groupby(_keys_in(state), group_of):
            entries = [state.config[key] for key in keys] if name else []
            known = before.get(name)
            if known is not None and known.entries == entries:
                self._known[name] = known
            elif (info := info_of(name, entries, is_overview=True)) is not None:
                timed = info if known is None else _timed(info, known.info, now_ms)
                self._known[name] = _Known(entries, timed)
        return tuple(self._known[name].info for name in sorted(self._known))


def may_have_groups(state: MetadataState) -> bool:
    """True if ``state`` has any key below ``partitions/``. This takes microseconds."""
    return any(_keys_in(state))


def _keys_in(state: MetadataState) -> Iterator[str]:
    return takewhile(lambda key: key.startswith(PREFIX), state.keys.since(PREFIX))


def _timed(info: GroupInfo, before: GroupInfo, now_ms: int) -> GroupInfo:
    """``info``, in which each partition without an owner has the time when that was first seen.
    ``before`` is the same group as last seen."""
    listed = {each.name: each for each in before.partitions}
    untouched = (each for each in before.partitions if not (each.owner or each.assigned))
    unlisted = min(untouched, key=lambda each: each.since_ms) if before.unlisted else None

    def timed(partition: PartitionInfo) -> PartitionInfo:
        if partition.owner is not None:
            return partition
        old = listed.get(partition.name, unlisted)
        if old is not None and old.owner is None:
            return replace(partition, since_ms=old.since_ms, is_since_exact=old.is_since_exact)
        return replace(partition, since_ms=now_ms, is_since_exact=True)

    return replace(info, partitions=tuple(map(timed, info.partitions)))
