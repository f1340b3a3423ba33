"""The keys of groups as their workers write them, for tests of those who read them."""

from __future__ import annotations

from msgspec.structs import replace

from trex_paxos.core.maps import Map
from trex_paxos.core.metadata.commands import ConfigEntry
from trex_paxos.core.metadata.ordered import Ordered
from trex_paxos.core.metadata.partitions.layout import (
    Assigned,
    Group,
    Mark,
    Owner,
    Planning,
    Presence,
    text_of,
)
from trex_paxos.core.metadata.state import EMPTY, MetadataState

CREATED_MS, ASSIGNED_MS, OWNED_MS = 1_000, 2_000, 3_000


def group(name: str, count: int = 0, names=(), **more) -> dict[str, str]:
    """The keys of a group without workers. ``more`` has further records."""
    records = {"group": Group(count, CREATED_MS), **more}
    return below(name, records | {f"names/{each}": Mark(CREATED_MS) for each in names})


def below(name: str, records: dict) -> dict[str, str]:
    return {f"partitions/{name}/{key}": text_of(record) for key, record in records.items()}


def assigned(name: str, worker: str, *partitions: str, is_away=False) -> dict[str, str]:
    """What is left of a worker that has died."""
    return below(name, {f"assigned/{worker}": Assigned(partitions, 1, 0, ASSIGNED_MS, is_away)})


def working(name: str, worker: str, *partitions: str, address="") -> dict[str, str]:
    """A worker that runs, plans, and owns ``partitions``."""
    records = {
        f"workers/{worker}": Presence(1, address, 1, 0, 30_000, CREATED_MS),
        "planner": Planning(worker, 1),
        **{f"owners/{each}": Owner(worker, address, OWNED_MS) for each in partitions},
    }
    return assigned(name, worker, *partitions) | below(name, records)


def entries(values: dict[str, str]) -> list[ConfigEntry]:
    return [ConfigEntry(key, value, 7) for key, value in sorted(values.items())]


def state_of(values: dict[str, str]) -> MetadataState:
    config = Map({each.key: each for each in entries(values)})
    return replace(EMPTY, config=config, keys=Ordered.of(sorted(values)))
