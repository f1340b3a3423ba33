"""Defines how a group of workers is stored: its keys, the JSON records in them, and their limits.

A group divides its *partitions* of work among its *workers*. One worker, the *planner*, decides
which worker should own which partition. All keys of the group G begin with ``partitions/G/``. The
table gives the rest of each key, the type of its record, and its meaning. W is a worker and P is a
partition. A key that is "on" a lease is deleted when that lease ends::

    group          Group       which partitions the group has
    names/P        Mark        P exists (only in a group whose partitions have names)
    workers/W      Presence    W is running; on W's lease
    troubles/W     Troubles    W's functions that do not work as they should; on W's lease
    drained/W      Drain       an operator is keeping work away from W
    assigned/W     Assigned    what W should own; on a separate lease during a grace period
    owners/P       Owner       who owns P; on the owner's lease. The slot is the fencing token
    planner        Planning    the worker that writes ``assigned/``; on that worker's lease
    changed        Mark        written by each step that the planner must react to

    health/intakes/W   Intake    how many partitions W can take; on W's lease
    health/failures/P  Failure   the workers that have given up on P, until P works somewhere
    health/lives/W     Mark      W has joined, and has not stopped cleanly
    health/deaths      Deaths    how many workers have died recently; on a separate lease
    health/trail       Trail     the partitions that the dead workers had; on that same lease
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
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
RULES: Final = 12
"""The version of the workers' protocol: the number of the last rule, in this package's list, that
this program follows."""
_GROUP_NAME: Final = re.compile(rf"[A-Za-z0-9][A-Za-z0-9._-]{{0,{GROUP_CHARS_MAX - 1}}}")

_Weight = Annotated[int, msgspec.Meta(ge=1, le=WEIGHT_MAX)]
_GraceMs = Annotated[int, msgspec.Meta(ge=0, le=LEASE_TTL_MS_MAX)]
_Count = Annotated[int, msgspec.Meta(ge=0, le=1 << 47)]
_TimeMs = Annotated[int, msgspec.Meta(ge=0, le=1 << 47)]
"""Milliseconds since 1970, by the writer's clock. Times are only shown, and decide nothing."""


class Group(msgspec.Struct, frozen=True):
    """A group of workers, whose partitions are "0" to ``count - 1``. With a ``count`` of 0 the
    partitions have names: ``names`` is the number of names, and ``names_bytes`` is their total
    size."""

    count: Annotated[int, msgspec.Meta(ge=0, le=PARTITIONS_MAX)]
    created_ms: _TimeMs
    names: int = 0
    names_bytes: int = 0


class Mark(msgspec.Struct, frozen=True):
    """A value with only a time, for a key whose name says everything else."""

    time_ms: _TimeMs


class Drain(msgspec.Struct, frozen=True):
    """The record that an operator keeps work away from a worker. If that worker
    ``has_default_name`` and does not run, ``is_timed`` is true and the record expires: it is then
    on the lease that was granted in the record's slot, and which nobody renews."""

    time_ms: _TimeMs
    is_timed: bool = False
    has_default_name: bool = False


class Presence(msgspec.Struct, frozen=True):
    """A running worker. The worker's functions get ``stop_ms`` to end. If ``is_leaving`` is true,
    the worker wants no partitions, now or later. If ``is_newcomer`` is true, the worker has joined
    on probation, and at first takes no partitions from others. ``rules`` is the version of the
    workers' protocol that the worker follows. ``has_default_name`` is true if TRex has made the
    worker's name from the host and the process id."""

    lease: int
    address: str
    weight: _Weight
    grace_ms: _GraceMs
    stop_ms: int
    since_ms: _TimeMs
    is_leaving: bool = False
    is_newcomer: bool = False
    rules: int = 7
    has_default_name: bool = False


class Troubles(msgspec.Struct, frozen=True):
    """A worker's functions that have lately raised (``failing``, with the error), that were asked
    to stop and have not (``overdue``), and that have ``returned`` by themselves. A list may have
    fewer items than the matching count. ``stalled`` functions have missed their sign of progress,
    and are among the failing too. ``without_thread_count`` is above 0 while a pool of the worker's
    threads is full.

    The first of the ``failing`` functions last failed at ``failed_ms``, in milliseconds since 1970
    (0: unknown), in a call that had lasted ``failed_after_ms``."""

    failing: dict[str, str] = {}
    failing_count: int = 0
    overdue: tuple[str, ...] = ()
    overdue_count: int = 0
    returned: tuple[str, ...] = ()
    returned_count: int = 0
    stalled: tuple[str, ...] = ()
    stalled_count: int = 0
    without_thread_count: int = 0
    failed_ms: _TimeMs = 0
    failed_after_ms: _Count = 0


class Intake(msgspec.Struct, frozen=True):
    """How much the worker on ``lease`` can take: no partitions beyond ``limit`` (None: a full
    share). A limit never takes partitions away. ``is_broken`` is true while all of the worker's
    partitions fail, and ``recoveries`` counts how often the worker has recovered from that.

    On probation, the limit is 0. Such a worker can still be given partitions that would else be
    idle, unless the worker ``has_failed``. The worker ``has_lived`` once it is older than a quick
    crash loop's processes get. The probation, or the rest after failures, ends at ``until_ms`` (0:
    neither goes on)."""

    lease: int
    limit: _Count | None = None
    is_proven: bool = True
    is_broken: bool = False
    recoveries: int = 0
    has_failed: bool = False
    has_lived: bool = False
    until_ms: _TimeMs = 0

    @property
    def is_well(self) -> bool:
        """True if the worker is not known to fail, whether or not it is on probation."""
        return self.limit is None or not (self.is_proven or self.is_broken or self.has_failed)

    @property
    def attempt(self) -> tuple[int, int]:
        """The pair (lease, recoveries) that identifies this worker in a partition's
        :class:`Failure`. A restart or a recovery changes the pair, so the worker then tries the
        given-up partitions again."""
        return self.lease, self.recoveries


class Failure(msgspec.Struct, frozen=True):
    """The record of a failing partition. ``attempts`` identifies the workers that have given the
    partition up. ``lasted_ms`` is 0."""

    attempts: tuple[tuple[int, int], ...]
    lasted_ms: _Count = 0


class Deaths(msgspec.Struct, frozen=True):
    """How many workers have died lately, and the last ``worker`` of them. A death counts only if
    that worker joined after the count last rose. The record is on the lease ``timer`` (0: the lease
    that was granted in the record's slot)."""

    count: Annotated[int, msgspec.Meta(ge=1, le=1 << 47)]
    worker: str
    time_ms: _TimeMs
    timer: _Count = 0


class Trail(msgspec.Struct, frozen=True):
    """How strongly the last ``deaths`` point to each partition, as ``scores`` by name."""

    scores: dict[str, _Count] = {}
    deaths: _Count = 0


class Assigned(msgspec.Struct, frozen=True):
    """The partitions that a worker should own, in the order in which they were assigned. ``weight``
    and ``grace_ms`` are copied from the worker's presence, which ends with the worker.

    If ``is_away`` is true, the worker is in the grace time, which began at ``time_ms``. The record
    is then on the lease ``timer``, which nobody renews (0: the lease that was granted in the
    record's slot). So the voters measure the time, whichever worker is the planner.

    The first ``suspects`` of the partitions have a :class:`Failure`. ``is_newcomer`` is true while
    the worker is on probation. ``former`` are the partitions that were last taken from the worker:
    if the worker had died by then, the worker has died with them."""

    partitions: tuple[str, ...]
    weight: _Weight
    grace_ms: _GraceMs
    time_ms: _TimeMs
    is_away: bool = False
    timer: int = 0
    suspects: _Count = 0
    is_newcomer: bool = False
    former: tuple[str, ...] = ()


class Planning(msgspec.Struct, frozen=True):
    """The worker that assigns the partitions of a group (the planner). ``rules`` is the version of
    the workers' protocol that this worker follows."""

    worker: str
    lease: int
    rules: int = 7


class Owner(msgspec.Struct, frozen=True):
    """The owner of a partition."""

    worker: str
    address: str
    since_ms: _TimeMs


R = TypeVar("R")


class Stored(NamedTuple, Generic[R]):
    """A record, and the slot that wrote the record."""

    record: R
    slot: int


class Keys:
    """The keys of ``group``. Each attribute that ends with a slash is a prefix, to be followed by a
    name."""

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
        self.health: Final = self.prefix + "health/"
        self.intakes: Final = self.health + "intakes/"
        self.failures: Final = self.health + "failures/"
        self.lives: Final = self.health + "lives/"
        self.deaths: Final = self.health + "deaths"
        self.trail: Final = self.health + "trail"


class Health(NamedTuple):
    """A group's records below ``health/``: how much each worker can take, the failing partitions,
    the workers that have not stopped cleanly, and the recent deaths."""

    intakes: Mapping[str, Stored[Intake]] = frozendict()
    failures: Mapping[str, Stored[Failure]] = frozendict()
    lives: Mapping[str, Stored[Mark]] = frozendict()
    deaths: ConfigEntry | None = None
    trail: Trail = Trail()


def group_of(key: str) -> str:
    """The group of workers that ``key`` would belong to; "" if there is none."""
    if not key.startswith(PREFIX):
        return ""
    name, slash, _ = key.removeprefix(PREFIX).partition("/")
    return name if slash and _GROUP_NAME.fullmatch(name) else ""


def text_of(record: msgspec.Struct) -> str:
    """``record`` as JSON, to be stored in a key."""
    return msgspec.json.encode(record).decode()


def record_of(entry: ConfigEntry | None, kind: type[R]) -> R | None:
    """The JSON in ``entry``, decoded as ``kind``; None if there is no entry, or the value is not
    such a record. Any writer may have put anything there."""
    if entry is None:
        return None
    try:
        return msgspec.json.decode(entry.raw, type=kind)
    except ValueError, RecursionError:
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


def health_in(keys: Keys, entries: Sequence[ConfigEntry]) -> Health:
    """The records below ``health/`` among ``entries``."""
    by_key = {entry.key: entry for entry in entries}
    return Health(
        intakes=records_below(keys.intakes, entries, Intake),
        failures=records_below(keys.failures, entries, Failure),
        lives=records_below(keys.lives, entries, Mark),
        deaths=by_key.get(keys.deaths),
        trail=record_of(by_key.get(keys.trail), Trail) or Trail(),
    )


def intake_of(presence: Presence, stored: Stored[Intake] | None) -> Intake:
    """How many partitions the worker with ``presence`` can take. ``stored`` is ignored if it
    belongs to a former worker with the same name. A worker that has joined on probation can take
    none until it reports otherwise (W11)."""
    if stored is not None and stored.record.lease == presence.lease:
        return stored.record
    if presence.is_newcomer:
        return Intake(presence.lease, limit=0, is_proven=False)
    return Intake(presence.lease)


def numbered(count: int) -> tuple[str, ...]:
    """The names "0" to ``count - 1`` of the partitions of a numbered group."""
    return tuple(map(str, range(count)))


def listed_bytes(name: str) -> int:
    """The bytes that ``name`` takes in a JSON list."""
    return len(msgspec.json.encode(name)) + 1


def why_no_group_name(name: str) -> str:
    """Why ``name`` cannot name a group; "" if the name is valid."""
    if _GROUP_NAME.fullmatch(name):
        return ""
    return (
        f"{name!r:.150} cannot name a group. Use 1 to {GROUP_CHARS_MAX} ASCII letters, digits, "
        "'-', '_' and '.', and begin with a letter or digit"
    )


def why_no_name(name: str, what: str) -> str:
    """Why ``name`` cannot be ``what``, such as "the name of a worker"; "" if the name is valid."""
    if name and name.isprintable() and len(name.encode()) <= NAME_BYTES_MAX:
        return ""
    return f"{name!r:.100} cannot be {what}. Use 1 to {NAME_BYTES_MAX} bytes of printable text"
