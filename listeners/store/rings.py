"""Builds the SQL statements that keep the store's tables of hash rings up to date."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from trex_paxos.core.levels import RINGS_LEVEL
from trex_paxos.core.metadata.commands import Change
from trex_paxos.core.metadata.rings import changes_by_ring, ring_of, settings_in
from trex_paxos.core.metadata.rings.ring import EMPTY_RING, Range, Ring, RingDelta
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.listeners.store.schema import (
    NAMED_RANGES,
    RING,
    RINGS,
    Statement,
    deletes,
    inserts,
    range_deletes,
    ring_json,
    settings_json,
)

REWRITE_MEMBERS_MIN: Final = 32
REWRITE_SHARE: Final = 4
"""If more than REWRITE_MEMBERS_MIN members and more than one in REWRITE_SHARE change their places
in one transaction, replacing all rows of the ring is cheaper than finding those that differ."""


class StoredRings(NamedTuple):
    """The ``rings`` of a state by name, and the lines of the table ``rings`` (``listed``)."""

    rings: Mapping[str, Ring]
    listed: tuple[bytes, ...] = ()

    @classmethod
    def of(cls, state: MetadataState) -> StoredRings:
        """Build all rings of ``state``."""
        return cls({name: ring_of(state, name) for name in ("", *state.rings)}, _listed(state))

    def after(self, changes: Iterable[Change], state: MetadataState) -> RingEdits:
        """What ``changes``, which led to ``state``, do to the rings. The cost depends on the ranges
        that they change, not on the size of the rings."""
        rings = {name: ring for name, ring in self.rings.items() if not name or name in state.rings}
        deltas, rewritten = {}, []
        for name, some in changes_by_ring(state.rings, changes).items():
            if name in rings and not _moves_many(rings[name], some):
                rings[name], deltas[name] = rings[name].updated(some)
            else:
                ring = rings.get(name)
                rings[name] = ring_of(state, name) if ring is None else ring.with_changes(some)
                rewritten.append(name)
        return RingEdits(self, StoredRings(rings, _listed(state)), deltas, rewritten)

    def statements(self) -> Iterator[Statement]:
        """Statements that fill the empty tables."""
        yield from inserts(RINGS, self.listed)
        yield from _range_inserts({name: ring.ranges() for name, ring in self.rings.items()})


NO_RINGS_STORED: Final = StoredRings({"": EMPTY_RING})
"""What a new store holds."""


class RingEdits(NamedTuple):
    """The step from ``before`` to ``after``. ``deltas`` has the ranges that differ, by ring.
    All ranges of the rings in ``rewritten`` are written."""

    before: StoredRings
    after: StoredRings
    deltas: Mapping[str, RingDelta]
    rewritten: Sequence[str]

    @property
    def ranges(self) -> int:
        """About how many stored ranges are removed or replaced."""
        edited = sum(len(delta.removed) + len(delta.put) for delta in self.deltas.values())
        return edited + sum(self.before.rings[name].tokens + 1 for name in self._deleted())

    def statements(self) -> Iterator[Statement]:
        """Statements that change the tables from ``before`` to ``after``."""
        if self.before.listed != self.after.listed:
            yield Statement(RINGS.clear, ())
            yield from inserts(RINGS, self.after.listed)
        yield from deletes(NAMED_RANGES, [name for name in self._deleted() if name])
        if "" in self.rewritten:
            yield Statement(RING.clear, ())
        yield from _range_inserts(
            {name: self.after.rings[name].ranges() for name in self.rewritten}
        )
        for name, delta in self.deltas.items():
            yield from range_deletes(name, [*delta.removed, *(row.end for row in delta.put)])
        yield from _range_inserts({name: delta.put for name, delta in self.deltas.items()})

    def _deleted(self) -> list[str]:
        """The rings whose stored ranges are all removed."""
        kept = self.after.rings.keys() - self.rewritten
        return [name for name in self.before.rings if name not in kept]


def _moves_many(ring: Ring, changes: Iterable[Change]) -> bool:
    newest = {change.key: change.new for change in changes if change.kind == "member"}
    moved = sum(not ring.keeps_place(name, row) for name, row in newest.items())
    return moved > max(REWRITE_MEMBERS_MIN, ring.members / REWRITE_SHARE)


def _listed(state: MetadataState) -> tuple[bytes, ...]:
    if state.level < RINGS_LEVEL:
        return ()
    named = (settings_json(ring.name, ring.prefix, ring.settings) for ring in state.rings.values())
    return settings_json("default", "", settings_in(state)), *named


def _range_inserts(ranges: Mapping[str, Iterable[Range]]) -> Iterator[Statement]:
    yield from inserts(RING, map(ring_json, ranges.get("", ())))
    lines = (ring_json(row, name) for name, rows in ranges.items() if name for row in rows)
    yield from inserts(NAMED_RANGES, lines)
