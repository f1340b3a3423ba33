"""All that routing needs to know of one ring. An update costs as much as the change is large."""

from __future__ import annotations

from collections.abc import Generator, Iterable, Mapping
from typing import Final

import msgspec

from trex_paxos.core.maps import Map
from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.serving import is_suspect
from trex_paxos.core.metadata.members.tokens import NO_TOKENS, MemberTokens
from trex_paxos.core.metadata.rings.places import OWNING_STATES


class RoutingTable(msgspec.Struct, frozen=True):
    """The members that have a place in the ring, their tokens, and which are up or suspect."""

    placed: Map[str, Member]
    tokens: MemberTokens
    up: Map[str, Member]
    suspect: Map[str, Member]

    def with_rows(
        self, rows: Mapping[str, Member | None], per_weight: int
    ) -> Generator[None, None, RoutingTable]:
        """The table with new ``rows`` by id. None stands for a member that has left. Yields after
        each short step."""
        placed, up, suspect = self.placed, self.up, self.suspect
        for name, row in rows.items():
            placed = _with(placed, name, row if row and row.state in OWNING_STATES else None)
            up = _with(up, name, row if row and row.state == "up" else None)
            suspect = _with(suspect, name, row if row and is_suspect(row) else None)
            yield
        if len(up) == len(placed):  # usually so, and then one map will do
            up = placed
        tokens = yield from self.tokens.covering(placed, rows, per_weight)
        return RoutingTable(placed, tokens, up, suspect)

    def with_only(
        self, members: Iterable[Member], per_weight: int
    ) -> Generator[None, None, RoutingTable]:
        """The table of exactly ``members``, in steps. This looks at each of them."""
        rows: dict[str, Member | None] = dict.fromkeys(self.placed)
        for member in members:
            if self.placed.get(member.id) is member:
                del rows[member.id]
            else:
                rows[member.id] = member
        return (yield from self.with_rows(rows, per_weight))


def _with(members: Map[str, Member], name: str, row: Member | None) -> Map[str, Member]:
    if row is not None:
        return members.set(name, row)
    return members.delete(name) if name in members else members


EMPTY_TABLE: Final = RoutingTable(Map(), NO_TOKENS, Map(), Map())
