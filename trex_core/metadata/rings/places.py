"""Lets a transaction check that a ring's layout has not changed, by comparing a digest of its
members' *places*.

A member's place is everything that determines which ranges it owns: its id, zone, weight and
tokens.
"""

from __future__ import annotations

import hashlib
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from operator import attrgetter
from typing import Final

import msgspec

from trex_paxos.core.metadata.commands import Member, PlacesCompare, Row
from trex_paxos.core.metadata.rings.specs import RingSpecs, spans_of

OWNING_STATES: Final = ("up", "down")
"""The states of the members that own ranges."""


class RingPlace(msgspec.Struct, frozen=True, array_like=True):
    """All that decides which ranges the member ``id`` owns."""

    id: str
    zone: str | None
    weight: int
    tokens: tuple[int, ...] | None


def place_of(row: Row | None) -> RingPlace | None:
    """What decides the ranges of the member ``row`` (id, zone, weight and tokens); None for a
    member that owns no ranges, and for any other row."""
    if not isinstance(row, Member) or row.state not in OWNING_STATES:
        return None
    return RingPlace(row.id, row.zone, row.weight, row.tokens)


def digest_of(members: Iterable[Member]) -> bytes:
    """A hash of what decides the ranges of ``members``, which are in the order of their ids. A
    ``PlacesCompare`` checks this digest, which is a part of level 7."""
    digest = hashlib.blake2b(digest_size=16)
    for place in filter(None, map(place_of, members)):
        digest.update(msgspec.msgpack.encode(place))
    return digest.digest()


def places_unchanged(
    members: Sequence[Member], specs: RingSpecs, ring: str
) -> Iterator[PlacesCompare]:
    """The comparisons that the members of ``ring`` still have the same places as ``members``, which
    must be sorted by id."""
    for start, end in spans_of(specs, ring):
        first = bisect_left(members, start, key=attrgetter("id"))
        last = bisect_left(members, end, key=attrgetter("id")) if end else len(members)
        yield PlacesCompare(start, end, digest_of(members[first:last]))
