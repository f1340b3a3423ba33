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
from trex_paxos.core.metadata.ordered import Ordered
from trex_paxos.core.metadata.rings.balanced import Entry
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


_Table: TypeAlias = tuple["array[int]", list[str]]
"""The tokens of one chunk of the ring, and the member of each token."""


class _Index:
    """A ring's tokens in a form that is fast to search. Routings share the index for as long as the
    tokens stay the same, so also when members go down or up."""

    def __init__(self, entries: Ordered[Entry]) -> None:
        self.entries: Final = entries
        self.ends: Final = [chunk[-1][0] for chunk in entries.chunks]
        self.tables: Final[list[_Table | None]] = [None] * len(self.ends)

    def table(self, at: int) -> _Table:
        """Compute and keep the table of the chunk ``at``."""
        tokens, names, _zones = zip(*self.entries.chunks[at], strict=True)
        table = self.tables[at] = array("Q", tokens), list(names)
        return table


class Routing:
    """Where the requests of one ring go at one slot. The answers never change, and any thread may
    ask."""

    # A change must not cost a pass over all tokens, and a pick must not walk past all stopped
    # members. So tables and stand-ins are computed for one chunk of tokens, at its first use.
    # Threads that race compute equal results.

    def __init__(
        self, ring: Ring, members: Iterable[Member], earlier: Routing | None = None
    ) -> None:
        serving = serving_among(members)
        self._entries: Final[Ordered[Entry]] = ring.entries
        self._as_owner: Final = _picks_of(serving.members, stands_in=False)
        self._as_stand_in: Final = _picks_of(serving.members, stands_in=True)
        self._up: Final = frozenset(member.id for member in serving.up)
        self._suspect: Final = self._as_owner.keys() - self._up
        if earlier is not None and earlier._entries is ring.entries:  # noqa: SLF001 - same class
            self._index: _Index = earlier._index  # noqa: SLF001 - same class
        else:
            self._index = _Index(ring.entries)
        self._stand_ins: Final[dict[int, list[Pick]]] = {}
        self._first_from: Final[dict[int, Pick]] = {}

    def pick(self, key: str | bytes) -> Pick | None:
        """The first member clockwise from ``key`` that serves; None if no member serves."""
        if not self._as_owner:
            return None
        token = key_token(key)
        index = self._index
        if token > index.ends[-1]:  # the ring wraps around
            token = 0
        at = bisect_left(index.ends, token)
        tokens, names = index.tables[at] or index.table(at)
        place = bisect_left(tokens, token)
        owner = self._as_owner.get(names[place])
        if owner is not None:
            return owner
        return (self._stand_ins.get(at) or self._find_stand_ins(at, names))[place]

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

    def _find_stand_ins(self, at: int, names: list[str]) -> list[Pick]:
        """The next member that serves, for each of the ``names`` of the chunk ``at`` (P1)."""
        stand_in = self._first_serving(at + 1)
        found = []
        for name in reversed(names):
            stand_in = self._as_stand_in.get(name, stand_in)
            found.append(stand_in)
        found.reverse()
        self._stand_ins[at] = found
        return found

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
