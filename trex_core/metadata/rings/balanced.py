"""Chooses a key's replicas when the ring's ``spread`` is "balanced", so that no zone holds more
copies than necessary.

Replicas are chosen by a *walk*, which visits the members clockwise from the key. A member without a
zone counts as its own zone. For a ring that needs ``want`` copies::

    cap      the smallest c with  sum(min(c, members of the zone)) >= want
    extra    want - sum(min(cap - 1, members of the zone))

So every zone that has enough members gets ``cap - 1`` copies, and ``extra`` zones get one more. The
walk takes each new member whose zone has fewer than ``cap - 1`` copies, or exactly ``cap - 1``
while an extra place is left. The replicas are in the order in which the walk meets them. For
example, 5 copies over three zones are 2 + 2 + 1. (Test vectors:
tests/core/metadata/test_balanced.py.)

The sets of members that these rules allow form a matroid, and the walk is the greedy algorithm of
that matroid. So removing an entry that a walk passes over does not change the walk's result. And if
a walk passes over an entry, so does every walk that starts earlier. ``Ring.add_around`` relies on
both facts.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final, Protocol, TypeAlias

from trex_paxos.core.metadata.ordered import Ordered

PLAIN_TOKENS: Final = 32
"""A search for replicas examines at least this many tokens one by one, before it considers jumping
straight to the members that it can still pick."""
MEMBER_COST: Final = 8
"""Searching the tokens of one member takes about as long as walking past this many entries."""
SORTED_PER_COST: Final = 64
"""A member's cost rises by one for each this many tokens, which must be sorted once. So only a
look-up that has walked far sorts many tokens."""

Entry: TypeAlias = tuple[int, str, str | None]
"""A token of a ring, with its member and that member's zone."""


class _Member(Protocol):
    """A member that owns ranges."""

    @property
    def entries(self) -> tuple[Entry, ...]: ...
    @property
    def zone(self) -> str | None: ...


def _cap_and_extra(want: int, members: int, zones: Mapping[str, int]) -> tuple[int, int]:
    """The most copies that one zone may hold when ``want`` copies are spread evenly (cap), and how
    many zones hold that many (extra). ``zones`` has the number of members in each zone. The other
    ``members`` have no zone."""
    if len(zones) >= want:  # there may be thousands of zones, so do not add them up
        return 1, want
    zoneless = members - sum(zones.values())
    cap, below = 1, 0
    while True:
        places = zoneless + sum(min(cap, size) for size in zones.values())
        if places >= want:
            return cap, want - below
        cap, below = cap + 1, places


class BalancedWalk:
    """Finds the replicas in one ring, which has at least ``want`` members, and at least one."""

    __slots__ = ("_entries", "_index", "_members", "_want", "cap", "extra")

    def __init__(
        self,
        entries: Ordered[Entry],
        members: Mapping[str, _Member],
        zones: Mapping[str, int],
        want: int,
    ) -> None:
        self._entries: Final = entries
        self._members: Final = members
        self._want: Final = want
        self._index: _ZoneIndex | None = None
        self.cap, self.extra = _cap_and_extra(want, len(members), zones)

    def replicas(self, at: int, index: int) -> tuple[str, ...]:
        """The replicas that a walk along the ring picks, starting at the token at position
        ``index`` of chunk ``at``."""
        chunks = self._entries.chunks
        cap, extra = self.cap, self.extra
        most = cap  # for any zone from here on
        chosen: list[str] = []
        copies: dict[str | None, int] = {}
        looked = 0
        while True:
            if at == len(chunks):
                at = 0
            ahead: Sequence[Entry] = chunks[at][index:]
            if looked >= PLAIN_TOKENS:
                full = {zone for zone, count in copies.items() if count >= most}
                ahead = self._jump(ahead[0], looked, chosen, full) or ahead
            for _, member, zone in ahead:
                count = copies.get(zone, 0)
                if count >= most or member in chosen:
                    continue
                chosen.append(member)
                if len(chosen) == self._want:
                    return tuple(chosen)
                if zone is not None:
                    copies[zone] = count + 1
                if count + 1 == cap:
                    extra -= 1
                    if not extra:
                        most = cap - 1
            looked += len(ahead)
            at += 1
            index = 0

    def _jump(
        self, here: Entry, looked: int, chosen: list[str], full: set[str | None]
    ) -> list[Entry] | None:
        """The rest of a walk that has reached ``here``: the next entry of each member that the walk
        can still take, in order. None while the jump would cost more than the walk has cost so far.
        The walk has passed ``looked`` entries and taken the members ``chosen``, and the zones in
        ``full`` can take no more copies."""
        if self._index is None:
            self._index = _ZoneIndex(self._members)
        if looked < self._index.cost(chosen, full):
            return None
        return self._index.next_entries(here, chosen, full)


class _ZoneIndex:
    """The members of each zone, and their sorted entries. Only a long walk needs this index."""

    def __init__(self, members: Mapping[str, _Member]) -> None:
        self._members: Final = members
        self._names: Final[dict[str | None, list[str]]] = {}
        self._costs: Final[Counter[str | None]] = Counter()
        self._sorted: Final[dict[str, list[Entry]]] = {}
        for name, member in members.items():
            zone = member.zone
            self._names.setdefault(zone, []).append(name)
            self._costs[zone] += _cost_of(member)
        self._total: Final = self._costs.total()

    def cost(self, chosen: list[str], full: set[str | None]) -> int:
        """The cost of :meth:`next_entries`, as a number of entries walked past."""
        cost = self._total - sum(self._costs[zone] for zone in full)
        for name in chosen:
            member = self._members[name]
            if member.zone not in full:
                cost -= _cost_of(member)
        return cost

    def next_entries(self, here: Entry, chosen: list[str], full: set[str | None]) -> list[Entry]:
        """The first entry from ``here`` on of each member that is neither ``chosen`` nor in a
        ``full`` zone, in the order of a walk."""
        found: list[Entry] = []
        for zone, names in self._names.items():
            if zone not in full:
                found += [self._next_entry(name, here) for name in names if name not in chosen]
        found.sort()
        wrapped = bisect_left(found, here)
        return found[wrapped:] + found[:wrapped]

    def _next_entry(self, name: str, here: Entry) -> Entry:
        entries = self._sorted.get(name)
        if entries is None:
            entries = self._sorted[name] = sorted(self._members[name].entries)
        return entries[bisect_left(entries, here) % len(entries)]


def _cost_of(member: _Member) -> int:
    return MEMBER_COST + len(member.entries) // SORTED_PER_COST
