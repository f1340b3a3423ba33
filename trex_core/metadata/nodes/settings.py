"""Reads the ring settings that control a data store's nodes, such as how many owners a write needs.
These settings do not affect where data is placed."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from trex_paxos.core.metadata.commands import ConfigEntry
from trex_paxos.core.metadata.rings.ring import RingSettings
from trex_paxos.core.metadata.rings.specs import key_of

REPORT_AFTER_MS_DEFAULT: Final = 2000


def min_current_of(config: Mapping[str, ConfigEntry], ring: str, settings: RingSettings) -> int:
    """The fewest current owners that a write needs. The default is a majority of the replicas, but
    1 of 2, since writes could not go on during a restart otherwise."""
    replicas = settings.replication_factor
    if entry := config.get(key_of(ring, "min_current")):
        return min(int(entry.value), replicas)
    return 1 if replicas == 2 else replicas // 2 + 1


def remove_after_s_of(config: Mapping[str, ConfigEntry], ring: str) -> int | None:
    """For how many seconds a node may be down before being removed from the ring; None: for
    ever."""
    entry = config.get(key_of(ring, "remove_after_s"))
    return None if entry is None else int(entry.value)


def report_after_ms_of(config: Mapping[str, ConfigEntry], ring: str) -> int:
    """For how many milliseconds an owner may fail to answer a write, after ``min_current`` others
    have answered. Then the writer reports that owner, which is taken out of the writes."""
    entry = config.get(key_of(ring, "report_after_ms"))
    return REPORT_AFTER_MS_DEFAULT if entry is None else int(entry.value)
