"""The routing table of one ring: its members, their tokens and their health. The cost of an update
is proportional to the size of the change."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Generator, Iterable, Mapping
from typing import Final

import msgspec

from trex_paxos.core.maps import Map
from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.serving import is_suspect
from trex_paxos.core.metadata.members.tokens import NO_TOKENS, MemberTokens
from trex_paxos.core.metadata.rings.places import OWNING_STATES
from trex_paxos.core.metadata.rings.ring import counted


class RoutingTable(msgspec.Struct, frozen=True):
    """The members that have a place in the ring, their tokens, and which are up or suspect."""

    placed: Map[str, Member]
    tokens: MemberTokens
    up: Map[str, Member]
    suspect: Map[str, Member]
    zones: Map[str, int]
    """The number of ``placed`` members in each zone."""

    def with_rows(
        self, rows: Mapping[str, Member | None], per_weight: int
    ) -> Generator[None, None, RoutingTable]:
        """The table with new ``rows`` by id. None stands for a member that has left. Yields after
        each short step."""
        placed, up, suspect, zones = self.placed, self.up, self.suspect, self.zones
        gained: defaultdict[str | None, int] = defaultdict(int)
        for name, row in rows.items():
            new = row if row and row.state in OWNING_STATES else None
            if old := placed.get(name):
                gained[old.zone] -= 1
            if new:
                gained[new.zone] += 1
            placed, before = _with(placed, name, new), placed
            new_up = new if new and new.state == "up" else None
            up = placed if up is before and new_up is new else _with(up, name, new_up)
            suspect = _with(suspect, name, row if row and is_suspect(row) else None)
            yield
        for zone, count in gained.items():
            zones = counted(zones, zone, count)
        if len(up) == len(placed):  # usually so, and then one map will do
            up = placed
        tokens = yield from self.tokens.covering(placed, rows, per_weight)
        return RoutingTable(placed, tokens, up, suspect, zones)

    def without_former(self) -> Generator[None, None, RoutingTable]:
        """The table without the tokens of members that have left, in steps."""
        if not self.tokens.former:
            return self
        tokens = yield from self.tokens.edited(self.placed, {}, self.tokens.former)
        return msgspec.structs.replace(self, tokens=tokens)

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


EMPTY_TABLE: Final = RoutingTable(Map(), NO_TOKENS, Map(), Map(), Map())
