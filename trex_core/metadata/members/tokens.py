"""A compact index of the tokens of a ring's members, for fast lookups.

A ``Ring`` keeps several objects for each token. A lookup needs only the token and its member, which
take 16 bytes here. Tokens are grouped into *buckets* by their leading bits.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Collection, Generator, Iterable, Iterator, Mapping
from itertools import islice, takewhile
from typing import Final, TypeAlias

import msgspec

from trex_paxos.core.maps import Map
from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.ordered import finished
from trex_paxos.core.metadata.rings.ring import Ring, member_tokens

BUCKET_TOKENS: Final = 128
"""A new index has between half as many and this many tokens in its average bucket."""
STEP_BUCKETS: Final = 16
"""One step of a change edits this many buckets."""
EDIT_COST: Final = 2
"""Adding or removing a token costs about as much as this many tokens of a new index."""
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
    size: int
    """How many tokens the index has."""
    former: Map[str, Member] = Map()
    """The ``members`` that have left, but whose tokens are still in the index."""

    def covering(
        self, members: Map[str, Member], changed: Iterable[str], per_weight: int
    ) -> Generator[None, None, MemberTokens]:
        """The tokens of ``members``, of which only the ``changed`` names may be new or different.

        The result may still have tokens of other names, which the reader skips. So a leave costs
        nothing, and neither does a return. Each new member displaces a former one, so replacing
        members does not grow the index. Yields after each short step."""
        if members and per_weight != self.per_weight:
            return (yield from _built(members, per_weight))
        lacking, former = {}, self.former
        for name in changed:
            old, new = self.members.get(name), members.get(name)
            if new is not None:
                former = former.delete(name) if name in former else former
                if not has_same_tokens(old, new):
                    lacking[name] = new
            elif old is not None:
                former = former.set(name, old)
        tokens = MemberTokens(self.index, self.members, self.per_weight, self.size, former)
        if not lacking:
            return tokens
        if len(self.members) > 2 * len(members):  # a reader would skip most tokens
            return (yield from _built(members, per_weight))
        return (yield from tokens.edited(members, lacking, list(islice(former, len(lacking)))))

    def edited(
        self, members: Map[str, Member], new: Mapping[str, Member], dropped: Collection[str]
    ) -> Generator[None, None, MemberTokens]:
        """The tokens of ``members``: these tokens with the ``new`` rows, and without the former
        members that are ``dropped``. Yields after each short step."""
        per_weight, kept, former = self.per_weight, self.members.update(new), self.former
        old = {name: self.members[name] for name in (*new, *dropped) if name in self.members}
        removed = sum(token_count(member, per_weight) for member in old.values())
        added = sum(token_count(member, per_weight) for member in new.values())
        size = self.size + added - removed
        if EDIT_COST * (added + removed) > size:
            return (yield from _built(members, per_weight))
        for name in dropped:
            kept, former = kept.delete(name), former.delete(name)
        index = yield from _replaced(self.index, old, new, per_weight)
        if not _shift_for(4 * size) <= index.shift <= _shift_for(size // 2):
            index = yield from _resized(index, _shift_for(size))
        return MemberTokens(index, kept, per_weight, size, former)


def _replaced(
    index: TokenIndex, old: Mapping[str, Member], new: Mapping[str, Member], per_weight: int
) -> Generator[None, None, TokenIndex]:
    """``index`` with the tokens of the ``new`` rows in place of those of the ``old`` rows. Other
    indexes share the buckets, so each edited bucket is copied."""
    edits: dict[int, list[tuple[int, str, bool]]] = {}
    for name in old.keys() | new.keys():
        had = set(member_tokens(old[name], per_weight) if name in old else ())
        has = set(member_tokens(new[name], per_weight) if name in new else ())
        for token in had ^ has:
            edits.setdefault(token >> index.shift, []).append((token, name, token in has))
        yield
    buckets = index.buckets.copy()
    while edits:
        at, edited = edits.popitem()
        tokens, names = buckets[at][0][:], list(buckets[at][1])
        for token, name, is_added in edited:
            place = bisect_left(tokens, token)
            while place < len(names) and tokens[place] == token and names[place] < name:
                place += 1
            if is_added:
                tokens.insert(place, token)
                names.insert(place, name)
            else:
                del tokens[place], names[place]
        buckets[at] = tokens, tuple(names)
        if len(edits) % STEP_BUCKETS == 0:
            yield
    return TokenIndex(index.shift, buckets)


def _resized(index: TokenIndex, shift: int) -> Generator[None, None, TokenIndex]:
    """``index`` with its buckets split or merged. That derives and sorts no token."""
    buckets = {}
    for at in range(2**64 >> shift):
        first, last = at << shift, ((at + 1) << shift) - 1
        tokens = array("Q")
        names: list[str] = []
        for old in range(first >> index.shift, (last >> index.shift) + 1):
            old_tokens, old_names = index.buckets[old]
            inside = slice(bisect_left(old_tokens, first), bisect_right(old_tokens, last))
            tokens += old_tokens[inside]
            names += old_names[inside]
        buckets[at] = tokens, tuple(names)
        yield
    return TokenIndex(shift, buckets)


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
