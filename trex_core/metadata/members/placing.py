"""Finds the owners of a key in the routing table's token index, which avoids building a full
``Ring``.

``rings.ring`` defines the placement rule. This module duplicates its clockwise walk for the
``spread`` settings "zone" and "none", because one loop that handled both token layouts would slow
down every lookup. A property-based test compares the two implementations.
"""

from __future__ import annotations

from bisect import bisect_left

from trex_paxos.core.metadata.members.table import RoutingTable
from trex_paxos.core.metadata.members.tokens import token_count
from trex_paxos.core.metadata.rings.ring import (
    SPREAD_TOKENS_MAX,
    RingSettings,
    key_token,
    member_tokens,
    wanted,
)


class Placing:
    """The owners of keys in a ``table`` that :meth:`RoutingTable.without_former` has returned."""

    def __init__(self, table: RoutingTable, settings: RingSettings) -> None:
        self._tokens, self._placed = table.tokens, table.placed
        self._want, self._want_zones = wanted(settings, len(table.placed), table.zones)

    def replicas(self, key: str | bytes) -> tuple[str, ...]:
        """As :meth:`Ring.replicas`."""
        want, want_zones, placed = self._want, self._want_zones, self._placed
        if not want:
            return ()
        token, index = key_token(key), self._tokens.index
        at = token >> index.shift
        tokens, names = index.buckets[at]
        start, looked = bisect_left(tokens, token), 0
        chosen: list[str] = []
        fill: list[str] = []
        zones: list[str | None] = []
        while True:
            for place in range(start, len(names)):
                name = names[place]
                looked += 1
                if name not in chosen and name not in fill:
                    zone = placed[name].zone if want_zones else None
                    if zone is None or zone not in zones:
                        chosen.append(name)
                        zones.append(zone)
                    else:
                        fill.append(name)
                if len(chosen) + len(fill) >= want and (
                    len(chosen) >= want_zones or looked >= SPREAD_TOKENS_MAX
                ):
                    return tuple((chosen + fill)[:want])
            at, start = (at + 1) % len(index.buckets), 0
            names = index.buckets[at][1]
            if looked >= SPREAD_TOKENS_MAX:
                names = self._rare(token, looked, chosen + fill) or names

    def _rare(self, start: int, looked: int, seen: list[str]) -> tuple[str, ...]:
        """The members that a walk has not ``seen``, clockwise from ``start``; empty if walking on
        is cheaper. Otherwise, finding a light member would pass all tokens of the heavy ones."""
        placed, per_weight = self._placed, self._tokens.per_weight
        if looked <= self._tokens.size - sum(token_count(placed[n], per_weight) for n in seen):
            return ()
        distances = sorted(
            (min([(token - start) % 2**64 for token in member_tokens(member, per_weight)]), name)
            for name, member in placed.items()
            if name not in seen
        )
        return tuple(name for _, name in distances)
