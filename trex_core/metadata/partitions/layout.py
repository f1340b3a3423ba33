"""The keys of a group, the JSON records in them, and their limits.

All keys of the group G begin with ``partitions/G/``::

    group          Group       what the partitions are
    names/P        Mark        in a group of names: the partition P exists
    workers/W      Presence    the worker W runs; on its lease
    troubles/W     Troubles    its functions that do not work as they should; on its lease
    drained/W      Mark        an operator keeps work away from it
    assigned/W     Assigned    what it should own; on a lease of its own during a grace time
    owners/P       Owner       who owns P; on the owner's lease. Its slot is the fencing token
    planner        Planning    the worker that writes ``assigned/``; on its lease
    changed        Mark        written by each step after which the planner must look again
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Annotated, Final, Generic, NamedTuple, TypeVar

import msgspec

from trex_paxos.core.metadata.commands import (
    LEASE_TTL_MS_MAX,
    NAME_BYTES_MAX,
    WEIGHT_MAX,
    ConfigEntry,
)

PREFIX: Final = "partitions/"
PARTITIONS_MAX: Final = 16_384
"""The most partitions of a group. One lease can hold the owner keys of all."""
WORKERS_MAX: Final = 1_000
NAMES_BYTES_MAX: Final = 960 << 10
"""The most bytes of all names of a group, by :func:`listed_bytes`. One value can list them all."""
GROUP_CHARS_MAX: Final = 128
_GROUP_NAME: Final = re.compile(rf"[A-Za-z0-9][A-Za-z0-9._-]{{0,{GROUP_CHARS_MAX - 1}}}")

_Weight = Annotated[int, msgspec.Meta(ge=1, le=WEIGHT_MAX)]
_GraceMs = Annotated[int, msgspec.Meta(ge=0, le=LEASE_TTL_MS_MAX)]
_TimeMs = Annotated[int, msgspec.Meta(ge=0, le=1 << 47)]
"""Milliseconds since 1970, by the writer's clock. Times are only shown, and decide nothing."""


class Group(msgspec.Struct, frozen=True):
    """A group. Its partitions are "0" to ``count - 1``. With a ``count`` of 0 they have names:
    ``names`` of them, with ``names_bytes`` together."""

    count: Annotated[int, msgspec.Meta(ge=0, le=PARTITIONS_MAX)]
    created_ms: _TimeMs
    names: int = 0
    names_bytes: int = 0


class Mark(msgspec.Struct, frozen=True):
    """The value of a key whose name says all but the time."""

    time_ms: _TimeMs


class Presence(msgspec.Struct, frozen=True):
    """A running worker. Its functions get ``stop_ms`` to end. One that ``is_leaving`` wants no
    partitions, now or later."""

    lease: int
    address: str
    weight: _Weight
    grace_ms: _GraceMs
    stop_ms: int
    since_ms: _TimeMs
    is_leaving: bool = False


class Troubles(msgspec.Struct, frozen=True):
    """A worker's functions that have lately raised (with the error), that were told to stop and
    have not, and that have returned by themselves. Each list may be only a part of its count."""

    failing: dict[str, str] = {}
    failing_count: int = 0
    overdue: tuple[str, ...] = ()
    overdue_count: int = 0
    returned: tuple[str, ...] = ()
    returned_count: int = 0


class Assigned(msgspec.Struct, frozen=True):
    """What a worker should own, in the order in which it got it. ``weight`` and ``grace_ms`` are
    copied from its presence, which ends with it.

    A worker that ``is_away`` is in its grace time, which began at ``time_ms``. The record is then
    on the lease ``timer``, which nobody renews (0: the lease that was granted in the record's
    slot). So the voters measure the time, whichever worker is the planner."""

    partitions: tuple[str, ...]
    weight: _Weight
    grace_ms: _GraceMs
    time_ms: _TimeMs
    is_away: bool = False
    timer: int = 0


class Planning(msgspec.Struct, frozen=True):
    """The planner of a group."""

    worker: str
    lease: int


class Owner(msgspec.Struct, frozen=True):
    """The owner of a partition."""

    worker: str
    address: str
    since_ms: _TimeMs


R = TypeVar("R")


class Stored(NamedTuple, Generic[R]):
    """A record, and the slot that wrote it."""

    record: R
    slot: int


class Keys:
    """The keys of ``group``. Those that end with a slash are followed by a name."""

    def __init__(self, group: str) -> None:
        self.name: Final = group
        self.prefix: Final = f"{PREFIX}{group}/"
        self.group: Final = self.prefix + "group"
        self.names: Final = self.prefix + "names/"
        self.workers: Final = self.prefix + "workers/"
        self.troubles: Final = self.prefix + "troubles/"
        self.drained: Final = self.prefix + "drained/"
        self.assigned: Final = self.prefix + "assigned/"
        self.owners: Final = self.prefix + "owners/"
        self.planner: Final = self.prefix + "planner"
        self.changed: Final = self.prefix + "changed"


def group_of(key: str) -> str:
    """The group that ``key`` would belong to; "" if there is none."""
    if not key.startswith(PREFIX):
        return ""
    name, slash, _ = key.removeprefix(PREFIX).partition("/")
    return name if slash and _GROUP_NAME.fullmatch(name) else ""


def text_of(record: msgspec.Struct) -> str:
    """``record`` as the value of its key."""
    return msgspec.json.encode(record).decode()


def record_of(entry: ConfigEntry | None, kind: type[R]) -> R | None:
    """The record in ``entry``; None if there is none. Any writer may have put anything there."""
    if entry is None:
        return None
    try:
        return msgspec.json.decode(entry.raw, type=kind)
    except (ValueError, RecursionError):
        return None


def records_below(
    prefix: str, entries: Iterable[ConfigEntry], kind: type[R]
) -> dict[str, Stored[R]]:
    """The records among ``entries`` whose keys begin with ``prefix``, by the rest of the key."""
    found = {}
    for entry in entries:
        if entry.key.startswith(prefix) and (record := record_of(entry, kind)) is not None:
            found[entry.key.removeprefix(prefix)] = Stored(record, entry.slot)
    return found


def numbered(count: int) -> tuple[str, ...]:
    """The partitions of a group with a count."""
    return tuple(map(str, range(count)))


def listed_bytes(name: str) -> int:
    """The bytes that ``name`` takes in a JSON list."""
    return len(msgspec.json.encode(name)) + 1


def why_no_group_name(name: str) -> str:
    """Why ``name`` cannot name a group; "" if it can."""
    if _GROUP_NAME.fullmatch(name):
        return ""
    return (
        f"{name!r:.150} cannot name a group. Use 1 to {GROUP_CHARS_MAX} ASCII letters, digits, "
        "'-', '_' and '.', and begin with a letter or digit"
    )


def why_no_name(name: str, what: str) -> str:
    """Why ``name`` cannot be ``what``, such as "the name of a worker"; "" if it can."""
    if name and name.isprintable() and len(name.encode()) <= NAME_BYTES_MAX:
        return ""
    return f"{name!r:.100} cannot be {what}. Use 1 to {NAME_BYTES_MAX} bytes of printable text"
