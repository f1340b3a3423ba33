"""For the fuzzer: a group with one damaged value is still planned and shown."""

from __future__ import annotations

from trex_paxos.core.metadata.commands import ConfigEntry, encode_command
from trex_paxos.core.metadata.partitions.layout import (
    Assigned,
    Group,
    Keys,
    Mark,
    Owner,
    Presence,
    Troubles,
    numbered,
    records_below,
    text_of,
)
from trex_paxos.partitions.core.planning import Seen, planned
from trex_paxos.partitions.core.view import info_of, route_of

KEYS = Keys("g")
VALUES = {
    KEYS.group: text_of(Group(3, 1)),
    KEYS.changed: text_of(Mark(1)),
    KEYS.workers + "a": text_of(Presence(1, "host:1", 1, 500, 500, 1)),
    KEYS.troubles + "a": text_of(Troubles({"0": "error"}, 1, ("1",), 1)),
    KEYS.assigned + "a": text_of(Assigned(("0", "1"), 1, 500, 1)),
    KEYS.assigned + "b": text_of(Assigned(("2",), 2, 500, 1, is_away=True, timer=1)),
    KEYS.owners + "0": text_of(Owner("a", "host:1", 1)),
}


def take_record(case):
    key, text = case
    values = VALUES | {key: text.encode(errors="replace").decode()}
    config = {key: ConfigEntry(key, value, 1) for key, value in values.items()}
    entries = list(config.values())
    info_of(KEYS.name, entries)
    route_of(config, KEYS.name, "key")
    workers = records_below(KEYS.workers, entries, Presence)
    assigned = records_below(KEYS.assigned, entries, Assigned)
    for transaction in planned(KEYS, Seen(numbered(3), workers, (), assigned), 1, 1):
        encode_command(transaction)
