"""The tokens of a ring's members, in a form that is small and fast to search.

A ``Ring`` needs about 140 bytes for a token, because it also places copies. Routing needs only the
token and its member, which take 16 bytes here. The first bits of a token name its *bucket*.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Generator, Iterable, Iterator
from itertools import takewhile
from typing import Final, TypeAlias

import msgspec

from trex_paxos.core.maps import Map
from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.ordered import finished
from trex_paxos.core.metadata.rings.ring import Ring, member_tokens

BUCKET_TOKENS: Final = 128
"""A new index has between half as many and this many tokens in its average bucket."""
Bucket: TypeAlias = tuple["array[int]", tuple[str, ...]]
"""Ascending tokens, and the name of each. Of equal tokens, the lower name is first."""


class TokenIndex(msgspec.Struct, frozen=True):
    """Named tokens, each in the bucket ``token >> shift``."""

    shift: int
    buckets: dict[int, Bucket]

    def buckets_after(self, at: int) -> Iterator[int]:
        """The numbers of all buckets, clockwise. ``at`` is the last."""
        yield from range(at + 1, 2**64 >> self.shift)
        yield from range(at + 1)

    def clockwise(self, start: int) -> Iterator[tuple[int, str]]:
        """Each token with its name, once around the ring from ``start``."""
        first = start >> self.shift
        tokens, names = self.buckets[first]
        place = bisect_left(tokens, start)
        yield from zip(tokens[place:], names[place:], strict=True)
        for at in takewhile(first.__ne__, self.buckets_after(first)):
            yield from zip(*self.buckets[at], strict=True)
        yield from zip(tokens[:place], names[:place], strict=True)


def _shift_for(tokens: int) -> int:
    return 64 - (tokens // BUCKET_TOKENS).bit_length()


def _bucket_of(entries: Iterable[tuple[int, str]]) -> Bucket:
    ordered = sorted(entries)
    return array("Q", [token for token, _ in ordered]), tuple([name for _, name in ordered])


def index_of(ring: Ring) -> TokenIndex:
    """The index of a ring that is built already. Each bucket is filled at its first use."""
    shift = _shift_for(ring.tokens)
    return TokenIndex(shift, _RingBuckets(ring, shift))


class _RingBuckets(dict[int, Bucket]):
    def __init__(self, ring: Ring, shift: int) -> None:
        self._entries = ring.entries
        self._shift = shift

    def __missing__(self, at: int) -> Bucket:
        above = self._entries.since((at << self._shift, "", None))
        inside = takewhile(lambda entry: entry[0] >> self._shift == at, above)
        return self.setdefault(at, _bucket_of(entry[:2] for entry in inside))


def token_count(member: Member, per_weight: int) -> int:
    """How many tokens ``member`` has, without deriving them."""
    return member.weight * per_weight if member.tokens is None else len(member.tokens)


def has_same_tokens(old: Member | None, new: Member) -> bool:
    """True if two rows of one member give the same tokens."""
    return old is not None and (old.weight, old.tokens) == (new.weight, new.tokens)


class MemberTokens(msgspec.Struct, frozen=True):
    """The ``index`` of the tokens of ``members``, by the names that they have in that map."""

    index: TokenIndex
    members: Map[str, Member]
    per_weight: int
    added: int
    """How many tokens have been put into the index."""

    def covering(
        self, members: Map[str, Member], changed: Iterable[str], per_weight: int
    ) -> Generator[None, None, MemberTokens]:
        """The tokens of ``members``, of which only the ``changed`` names may be new or different.

        The result may still have tokens of other names, which the reader skips. So a leave costs
        nothing, and neither does a return. Yields after each short step."""
        if members and per_weight != self.per_weight:
            return (yield from _built(members, per_weight))
        lacking = {
            name: members[name]
            for name in changed
            if name in members and not has_same_tokens(self.members.get(name), members[name])
        }
        if not lacking:
            return self
        added = self.added + sum(token_count(each, per_weight) for each in lacking.values())
        is_crowded = _shift_for(added // 2) < self.index.shift
        is_mostly_unused = len(self.members) > 2 * len(members)
        if is_crowded or is_mostly_unused or len(lacking) > 1 + len(members) // 4:
            return (yield from _built(members, per_weight))
        index = TokenIndex(self.index.shift, self.index.buckets.copy())
        for name, member in lacking.items():
            old = member_tokens(self.members[name], per_weight) if name in self.members else ()
            yield from _replace(index, name, set(old), set(member_tokens(member, per_weight)))
        return MemberTokens(index, self.members.update(lacking), per_weight, added)


def _replace(index: TokenIndex, name: str, old: set[int], new: set[int]) -> Iterator[None]:
    """Give ``name`` the ``new`` tokens. Other indexes share the buckets, so those are copied."""
    edits: dict[int, list[int]] = {}
    for token in old ^ new:
        edits.setdefault(token >> index.shift, []).append(token)
    for at, edited in edits.items():
        tokens, names = index.buckets[at][0][:], list(index.buckets[at][1])
        for token in edited:
            equal_tokens = bisect_left(tokens, token), bisect_right(tokens, token)
            place = bisect_left(names, name, *equal_tokens)
            if token in old:
                del tokens[place], names[place]
            else:
                tokens.insert(place, token)
                names.insert(place, name)
        index.buckets[at] = tokens, tuple(names)
        yield


def _built(members: Map[str, Member], per_weight: int) -> Generator[None, None, MemberTokens]:
    """Sorts one bucket at a time, so that building needs little more memory than the result."""
    count = sum(token_count(member, per_weight) for member in members.values())
    shift = _shift_for(count)
    numbers = range(2**64 >> shift)
    tokens = [array("Q") for _ in numbers]
    names: list[list[str]] = [[] for _ in numbers]
    for name, member in members.items():
        for token in member_tokens(member, per_weight):
            at = token >> shift
            tokens[at].append(token)
            names[at].append(name)
        yield
    buckets = {}
    for at in reversed(numbers):
        buckets[at] = _bucket_of(zip(tokens.pop(), names.pop(), strict=True))
        yield
    return MemberTokens(TokenIndex(shift, buckets), members, per_weight, count)


NO_TOKENS: Final = finished(_built(Map(), per_weight=0))
