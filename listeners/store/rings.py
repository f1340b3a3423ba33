"""The rings in the store, and the statements that bring their tables up to date."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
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
        deltas = {}
        for name, some in changes_by_ring(state.rings, changes).items():
            if name in rings:
                rings[name], deltas[name] = rings[name].updated(some)
            else:
                rings[name] = ring_of(state, name)
                deltas[name] = RingDelta(tuple(rings[name].ranges()))
        return RingEdits(self, StoredRings(rings, _listed(state)), deltas)

    def statements(self) -> Iterator[Statement]:
        """Statements that fill the empty tables."""
        yield from inserts(RINGS, self.listed)
        yield from _range_inserts({name: ring.ranges() for name, ring in self.rings.items()})


NO_RINGS_STORED: Final = StoredRings({"": EMPTY_RING})
"""What a new store holds."""


class RingEdits(NamedTuple):
    """The step from ``before`` to ``after``. ``deltas`` has the ranges that differ, by ring."""

    before: StoredRings
    after: StoredRings
    deltas: Mapping[str, RingDelta]

    @property
    def ranges(self) -> int:
        """How many ranges are removed or written."""
        edited = sum(len(delta.removed) + len(delta.put) for delta in self.deltas.values())
        return edited + sum(self.before.rings[name].tokens + 1 for name in self._deleted())

    def statements(self) -> Iterator[Statement]:
        """Statements that change the tables from ``before`` to ``after``."""
        if self.before.listed != self.after.listed:
            yield Statement(RINGS.clear, ())
            yield from inserts(RINGS, self.after.listed)
        yield from deletes(NAMED_RANGES, self._deleted())
        for name, delta in self.deltas.items():
            yield from range_deletes(name, [*delta.removed, *(row.end for row in delta.put)])
        yield from _range_inserts({name: delta.put for name, delta in self.deltas.items()})

    def _deleted(self) -> list[str]:
        return [name for name in self.before.rings if name not in self.after.rings]


def _listed(state: MetadataState) -> tuple[bytes, ...]:
    if state.level < RINGS_LEVEL:
        return ()
    named = (settings_json(ring.name, ring.prefix, ring.settings) for ring in state.rings.values())
    return settings_json("default", "", settings_in(state)), *named


def _range_inserts(ranges: Mapping[str, Iterable[Range]]) -> Iterator[Statement]:
    yield from inserts(RING, map(ring_json, ranges.get("", ())))
    lines = (ring_json(row, name) for name, rows in ranges.items() if name for row in rows)
    yield from inserts(NAMED_RANGES, lines)
