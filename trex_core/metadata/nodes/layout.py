"""Caches results that are slow to compute from a hash ring, such as the key ranges of each member.

The results depend on where the members are on the ring, not on their health. They must be computed
again when the ring gains or loses a member, when a member's zone, weight or tokens change, or when
the ring's settings change.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from functools import cache, cached_property
from math import comb
from operator import itemgetter
from typing import Final, TypeAlias

from trex_paxos.core.metadata.commands import Change, Member
from trex_paxos.core.metadata.nodes.asked_settings import changes_to
from trex_paxos.core.metadata.plans import Plan
from trex_paxos.core.metadata.rings.ring import (
    SPREAD_TOKENS_MAX,
    TOKEN_MAX,
    Move,
    Range,
    Ring,
    moves,
)

OUTCOMES_MAX: Final = 64
"""Maximum number of plans whose outcome is kept."""

Owners: TypeAlias = frozenset[str]
Kind: TypeAlias = tuple[str | None, bool]
"""A member's zone, and whether the member is current."""


class PlanOutcome:
    """What a plan of nodes does to the ring ``before``. Each part is computed on first use."""

    def __init__(self, before: Ring, plan: Plan) -> None:
        self._before = before
        self._changes = [Change("member", name, None, None) for name in plan.leavers]
        for place in plan.places:
            row = Member(place.id, None, place.zone, place.weight, "up", {}, place.tokens, 0, 0, 0)
            self._changes.append(Change("member", place.id, None, row))
        if plan.settings is not None:
            self._changes += changes_to(plan.settings)
        self._gains: dict[str, tuple[Range, ...]] = {}

    @cached_property
    def ring(self) -> Ring:
        """The ring after the plan."""
        return self._before.with_changes(self._changes)

    @cached_property
    def moves(self) -> tuple[Move, ...]:
        """The ranges that get other owners."""
        after, delta = self._before.updated(self._changes)
        return moves(self._before, after, delta.put)

    @cached_property
    def handovers(self) -> frozenset[tuple[Owners, Owners]]:
        """The different pairs of owners before and after, among :attr:`moves`."""
        return frozenset((frozenset(move.before), frozenset(move.after)) for move in self.moves)

    @cached_property
    def gainers(self) -> tuple[str, ...]:
        """The members that gain ranges, ascending."""
        return tuple(sorted({name for before, after in self.handovers for name in after - before}))

    def gains(self, member: str) -> tuple[Range, ...]:
        """The ranges that ``member`` gains, each with the present owners. This costs much less than
        :attr:`moves`."""
        if member not in self._gains:
            found = moves(self._before, self.ring, self.ring.ranges_of(member))
            self._gains[member] = tuple(
                Range(move.start, move.end, move.before)
                for move in found
                if member not in move.before
            )
        return self._gains[member]


class RingLayout:
    """A ``ring``, with a cache of what depends only on where the members are placed: the ranges of
    each member, and the outcomes of plans."""

    def __init__(self, ring: Ring) -> None:
        self.ring: Final = ring
        self._outcomes: dict[object, PlanOutcome] = {}
        self._owned: dict[str, list[Range]] = {}
        self._by_kinds: tuple[Mapping[str, Kind], dict[tuple[Kind, ...], int]] | None = None

    def outcome(self, plan: Plan) -> PlanOutcome:
        """What ``plan`` does to the ring."""
        key = plan.places, plan.leavers, plan.settings
        found = self._outcomes.get(key)
        if found is None:
            if len(self._outcomes) >= OUTCOMES_MAX:
                self._outcomes.clear()
            found = self._outcomes[key] = PlanOutcome(self.ring, plan)
        return found

    def ranges_of(self, member: str) -> list[Range]:
        """The ranges that ``member`` owns."""
        if member not in self._owned:
            self._owned[member] = self.ring.ranges_of(member)
        return self._owned[member]

    def shares_by_kinds(
        self, kind_of: Mapping[str, Kind], *, keeps_shares: bool
    ) -> dict[tuple[Kind, ...], int]:
        """How many tokens have owners of which kinds. A large ring has far fewer combinations of
        kinds than sets of owners. ``keeps_shares`` says that :attr:`shares` is needed anyway."""
        if (known := self._by_kinds) is not None and known[0] == kind_of:
            return known[1]
        ring = self.ring
        kinds = [(None, False), *set(kind_of.values()) - {(None, False)}]  # 0: unknown members
        numbers = {kind: at for at, kind in enumerate(kinds)}  # numbers are faster to hash
        by_name = defaultdict(int, {name: numbers[kind] for name, kind in kind_of.items()})
        number_of = by_name.__getitem__
        tokens: dict[tuple[int, ...], int] = defaultdict(int)
        if keeps_shares or comb(ring.members, ring.settings.replication_factor) < ring.tokens:
            for owners, count in self.shares.items():
                tokens[tuple(map(number_of, owners))] += count
        elif in_zones := _shares_in_distinct_zones(ring, kinds, number_of):
            tokens = in_zones
        else:  # almost every range has its own set of owners, so keeping them would save nothing
            for each in ring.ranges():
                tokens[tuple(map(number_of, each.replicas))] += each.end - each.start + 1
        found = {tuple(kinds[at] for at in key): count for key, count in tokens.items()}
        self._by_kinds = kind_of, found
        return found

    @cached_property
    def shares(self) -> dict[Owners, int]:
        """How many tokens each set of owners has. This visits every range."""
        tokens: Counter[Owners] = Counter()
        for each in self.ring.ranges():
            tokens[frozenset(each.replicas)] += each.end - each.start + 1
        return tokens


def _shares_in_distinct_zones(
    ring: Ring, kinds: Sequence[Kind], number_of: Callable[[str], int]
) -> dict[tuple[int, ...], int] | None:
    """A shortcut of :meth:`RingLayout.shares_by_kinds` for the usual ring, in which the owners of
    every range are in different zones; None for any other ring. The kinds of a range's owners then
    follow from those of the next range, so the owners themselves need not be found."""
    wanted, span = ring.settings.replication_factor, SPREAD_TOKENS_MAX // 2
    if ring.settings.spread != "zone" or len(kinds) ** wanted > ring.tokens:
        return None

    @cache
    def preceded(owners: tuple[int, ...], first: int) -> tuple[int, ...]:
        return (first, *(at for at in owners if kinds[at][0] != kinds[first][0]))[:wanted]

    entries = list(ring.entries)
    tokens: dict[tuple[int, ...], int] = defaultdict(int)
    owners, end = tuple(map(number_of, ring.replicas_at(0))), entries[0][0] + TOKEN_MAX + 1
    for at in reversed(range(0, len(entries), span)):
        some = entries[at : at + span]
        # The limit of each search for owners covers a whole span, so none gives up on a zone.
        zones = set(map(itemgetter(2), some + entries[: span - len(some)]))
        if len(zones) < wanted or None in zones:
            return None
        for token, name, _ in reversed(some):
            tokens[owners] += end - token
            owners, end = preceded(owners, number_of(name)), token
    return tokens
