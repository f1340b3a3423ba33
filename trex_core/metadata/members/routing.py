"""Picks the member that receives the requests for a key, and the members to try if that one fails.

The key is hashed to a position on the ring. The next member clockwise is the key's *first owner*,
but that member may be down, so the search continues to a member that *serves* (may receive
requests). Normally only members that are up serve. A *suspect* member is down only because its
lease has expired or its health check is failing, and it serves if at least two thirds of the ring
are suspect (see ``serving``).

- PK1. The *pick* is the first member clockwise from the key that serves. Zones and the number of
  copies play no part. So the keys of a member that is down go where they would go after its
  removal, and no other keys move.
- PK2. The next choices are the other members that are up, clockwise. Suspect members that serve
  come last, because the first try may have failed at one of them.
- PK3. A member *surely serves* if it is up. A member *stands in* if it is not the key's first
  owner.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping
from typing import Final

import msgspec

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.serving import ignores_health, serving_among
from trex_paxos.core.metadata.members.table import RoutingTable
from trex_paxos.core.metadata.members.tokens import TokenIndex, index_of
from trex_paxos.core.metadata.rings.ring import Ring, key_token


class Pick(msgspec.Struct, frozen=True, gc=False):
    """A member to send a request to, as chosen by ``pick``.

    - ``surely_serves``: false if the member is silent (its lease has expired) or failing (its
      health check fails). Such a member is picked only while at least two thirds of its ring are
      silent or failing. Members that are stopped, drained or set down by hand do not count towards
      that share.
    - ``stands_in``: true if this member is a fallback, and another member is the key's first owner.
    """

    id: str
    address: str | None
    zone: str | None
    surely_serves: bool
    stands_in: bool


class Routing:
    """The routing of one ring at one slot: which member gets the requests for each key.

    Its answers never change, and any thread may use it.
    """

    # A change must not cost a pass over all members or tokens, and a pick must not walk past all
    # stopped members. So answers are computed at their first use, and kept: for one owner, or else
    # for one bucket of tokens. Threads that race compute equal results.

    def __init__(
        self,
        ring: Ring,
        members: Iterable[Member],
        earlier: Routing | None = None,  # noqa: ARG002 - released
    ) -> None:
        serving = serving_among(members)
        up = {member.id: member for member in serving.up}
        suspect = {member.id: member for member in serving.suspect}
        self._begin(index_of(ring), ring.tokens_held, up, suspect)

    def _begin(
        self,
        index: TokenIndex,
        has_place: Callable[[str], object],
        up: Mapping[str, Member],
        suspect: Mapping[str, Member],
    ) -> None:
        self._index = index
        self._has_place = has_place
        self._up = up
        self._suspect = suspect if ignores_health(up=len(up), suspect=len(suspect)) else {}
        self._as_owner: dict[str, Pick] = {}
        self._as_stand_in: dict[str, Pick] = {}
        self._answers: dict[int, list[Pick | None]] = {}
        """By bucket: the pick at each token, and the one after the last token."""
        self._beyond: dict[int, Pick | None] = {}
        """Only the latter, which is all that a bucket needs while its members serve."""

    def pick(self, key: str | bytes) -> Pick | None:
        """The first member clockwise from ``key`` that serves; None if no member serves."""
        token, index = key_token(key), self._index
        at = token >> index.shift
        tokens, names = index.buckets[at]
        place = bisect_left(tokens, token)
        if at in self._answers:
            return self._answers[at][place]
        if place == len(names):
            return self._beyond.get(at) or self._beyond.setdefault(at, self._first_after(at))
        name = names[place]
        return self._as_owner.get(name) or self._owner(name) or self._answer_bucket(at)[place]

    def picks(self, key: str | bytes, count: int = 2) -> tuple[Pick, ...]:
        """Choose up to ``count`` members to try for ``key``, in order.

        The first is the result of :meth:`pick`. The rest are for retries, and among them, members
        that are up come first. Raises ``ValueError`` if ``count`` is below 1.
        """
        if count < 1:
            raise ValueError(f"count must be 1 or more, not {count}")
        first = self.pick(key)
        if first is None:
            return ()
        token = key_token(key)
        found = {first.id: first}
        for group in (self._up, self._suspect):  # PK2
            others = len(group) - (first.id in group)
            enough = min(count, len(found) + others)
            names = (name for _, name in self._index.clockwise(token) if name in group)
            while len(found) < enough:
                name = next(names)
                found.setdefault(name, _pick_of(group[name], stands_in=True))
        return tuple(found.values())

    def _owner(self, name: str) -> Pick | None:
        """The answer for a key whose first owner is ``name``, if that member serves."""
        member = self._up.get(name) or self._suspect.get(name)
        if member is None:
            return None
        return self._as_owner.setdefault(name, _pick_of(member, stands_in=False))

    def _standing_in(self, pick: Pick | None) -> Pick | None:
        if pick is None or pick.stands_in:
            return pick
        return self._as_stand_in.setdefault(pick.id, msgspec.structs.replace(pick, stands_in=True))

    def _answer_bucket(self, at: int) -> list[Pick | None]:
        """Compute and keep the answers of the bucket ``at`` (PK1)."""
        answer = self._first_after(at)
        answers = [answer]
        for name in reversed(self._index.buckets[at][1]):
            if owner := self._as_owner.get(name) or self._owner(name):
                answer = owner
            elif self._has_place(name):
                answer = self._standing_in(answer)
            answers.append(answer)
        return self._answers.setdefault(at, answers[::-1])

    def _first_after(self, at: int) -> Pick | None:
        """The answer for a key after the last token of the bucket ``at``."""
        if not self._up and not self._suspect:
            return None
        buckets = self._index.buckets_after(at)
        found, stands_in = None, False
        while found is None:  # ends within one round, because a member that serves has a token
            at = next(buckets)
            if at in self._answers:
                found = self._answers[at][0]
                break
            for name in self._index.buckets[at][1]:
                if found := self._owner(name):
                    break
                stands_in = stands_in or bool(self._has_place(name))
        return self._standing_in(found) if stands_in else found


class TableRouting(Routing):
    """The routing of a ``table``, which needs no ``Ring``."""

    def __init__(self, table: RoutingTable) -> None:
        self.table: Final = table
        self._begin(table.tokens.index, table.placed.__contains__, table.up, table.suspect)


def _pick_of(member: Member, *, stands_in: bool) -> Pick:
    """The answer that names ``member`` (PK3)."""
    return Pick(member.id, member.address, member.zone, member.state == "up", stands_in)
