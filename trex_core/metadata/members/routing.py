"""Which member gets the request for a key. ``serving`` says which members serve.

- P1. The *pick* is the first member clockwise from the key that serves. Zones and the number of
  copies play no part. So the keys of a member that is down go where they would go after its
  removal, and no other keys move.
- P2. The next choices are the other members that are up, clockwise. Suspect members that serve
  come last, because the first try may have failed at one of them.
- P3. A member *surely serves* if it is up. A member *stands in* if it is not the key's first owner.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Container, Iterable, Iterator
from itertools import chain
from typing import Final, TypeAlias

import msgspec

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.serving import serving_among
from trex_paxos.core.metadata.rings.ring import Ring, key_token


class Pick(msgspec.Struct, frozen=True, gc=False):
    """A member to send a request to.

    ``surely_serves`` is false for a silent or failing member, which gets requests only while two
    thirds of its ring are so. ``stands_in`` is true if another member is the key's first owner."""

    id: str
    address: str | None
    zone: str | None
    surely_serves: bool
    stands_in: bool


_Table: TypeAlias = tuple["array[int]", list[Pick]]
"""The tokens of one chunk of the ring, and the pick for each token."""


class Routing:
    """Where the requests of one ring go at one slot. The answers never change, and any thread may
    ask."""

    # A change must not cost a pass over all tokens, and a pick must not walk past all stopped
    # members. So the picks are computed for one chunk of tokens at a time, at its first use.
    # Threads that race compute equal tables.

    def __init__(self, ring: Ring, members: Iterable[Member]) -> None:
        serving = serving_among(members)
        self._entries: Final = ring.entries
        self._as_owner: Final = _picks_of(serving.members, stands_in=False)
        self._as_stand_in: Final = _picks_of(serving.members, stands_in=True)
        self._up: Final = frozenset(member.id for member in serving.up)
        self._suspect: Final = self._as_owner.keys() - self._up
        self._ends: Final = [chunk[-1][0] for chunk in ring.entries.chunks]
        self._tables: Final[list[_Table | None]] = [None] * (len(self._ends) + 1)
        self._first_from: Final[dict[int, Pick]] = {}

    def pick(self, key: str | bytes) -> Pick | None:
        """The first member clockwise from ``key`` that serves; None if no member serves."""
        if not self._as_owner:
            return None
        token = key_token(key)
        at = bisect_left(self._ends, token)
        tokens, picks = self._tables[at] or self._table(at)
        return picks[bisect_left(tokens, token)]

    def picks(self, key: str | bytes, count: int = 2) -> tuple[Pick, ...]:
        """Up to ``count`` members: :meth:`pick`, and then the choices for a retry. Among those,
        members that surely serve come first. Raises ``ValueError`` if ``count`` is below 1."""
        if count < 1:
            raise ValueError(f"count must be 1 or more, not {count}")
        first = self.pick(key)
        if first is None:
            return ()
        token = key_token(key)
        found = {first.id: first}
        for group in (self._up, self._suspect):  # P2
            others = len(group) - (first.id in group)
            enough = min(count, len(found) + others)
            clockwise = self._clockwise(token, group)
            while len(found) < enough:
                name = next(clockwise)
                found.setdefault(name, self._as_stand_in[name])
        return tuple(found.values())

    def _clockwise(self, token: int, group: Container[str]) -> Iterator[str]:
        """The member of each token of ``group``, clockwise from ``token``."""
        above = self._entries.since((token, "", None))
        entries = chain(above, chain.from_iterable(self._entries.chunks))
        return (name for _, name, _ in entries if name in group)

    def _table(self, at: int) -> _Table:
        """Compute and keep the picks of the chunk ``at`` (P1)."""
        chunks = self._entries.chunks
        if at == len(chunks):  # keys above the last token belong to the first token
            _, first_picks = self._tables[0] or self._table(0)
            table = array("Q"), first_picks[:1]
        else:
            stand_in = self._first_serving(at + 1)
            picks = []
            for _, name, _ in reversed(chunks[at]):
                picks.append(self._as_owner.get(name, stand_in))
                stand_in = self._as_stand_in.get(name, stand_in)
            table = array("Q", [token for token, _, _ in chunks[at]]), picks[::-1]
        self._tables[at] = table
        return table

    def _first_serving(self, at: int) -> Pick:
        """The first member that serves, clockwise from the start of the chunk ``at``."""
        chunks, stand_ins = self._entries.chunks, self._as_stand_in
        passed, found = [], None
        while found is None:  # ends within one round, because a member that serves has a token
            at %= len(chunks)
            serving = (stand_ins[name] for _, name, _ in chunks[at] if name in stand_ins)
            found = self._first_from.get(at) or next(serving, None)
            passed.append(at)
            at += 1
        self._first_from.update(dict.fromkeys(passed, found))
        return found


def _picks_of(members: Iterable[Member], *, stands_in: bool) -> dict[str, Pick]:
    """The answer that names each of ``members``, by id (P3)."""
    return {
        member.id: Pick(member.id, member.address, member.zone, member.state == "up", stands_in)
        for member in members
    }


def routing_after(before: Routing, ring: Ring, members: Iterable[Member]) -> Routing:
    """The routing of ``ring`` and its ``members``. If no answer differs, the result is ``before``,
    which has its tables already."""
    after = Routing(ring, members)
    has_same_tokens = before._entries is ring.entries  # noqa: SLF001 - of this module
    has_same_members = before._as_owner == after._as_owner  # noqa: SLF001 - of this module
    return before if has_same_tokens and has_same_members else after
