"""Cache stamps, which tell a member whether a value that it has cached for a key is still valid.

The value may be stale if the key's requests have gone to another member in the meantime. The
current state cannot show that, because it has no trace of a member that joined, took over the key
and left again. So each listener remembers the ring's recent changes, and computes a *stamp* from
them: a slot since which the key has always been routed to this member. The member keeps the stamp
with the value. If a later stamp is equal, the key was never routed elsewhere in between, even if
the two stamps come from different listeners.

The rules below use these words:

- The *memory* is the listener's record of changes. When it *ends*, the listener discards it and
  starts a new one.
- A *token* is a position on the ring, and a *former member* is one whose tokens have been removed.
- A key's *pick* is the member to which it is routed. That member *stands in* if it is a fallback
  for the key's first owner.
- A member is *suspect* if it is down only because its lease has expired or its health check is
  failing.

- CS1. A stamp is not before the oldest slot that is remembered. A snapshot, a new number of tokens
  and too many former members each end the memory.
- CS2. For a member that stands in or is suspect, the stamp is the last change of the ring, because
  that pick depends on the health of all members.
- CS3. Any other stamp is not before the member's own last change,
- CS4. nor before a token was last removed between the key and the member's token.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec
from msgspec.structs import replace

from trex_paxos.core.maps import Map
from trex_paxos.core.metadata.commands import Change, Member
from trex_paxos.core.metadata.members.change_kinds import kinds_of
from trex_paxos.core.metadata.members.routing import TableRouting
from trex_paxos.core.metadata.members.tokens import (
    NO_TOKENS,
    MemberTokens,
    has_same_tokens,
    token_count,
)
from trex_paxos.core.metadata.ordered import finished
from trex_paxos.core.metadata.rings.places import place_of
from trex_paxos.core.metadata.rings.ring import key_token
from trex_paxos.core.metadata.rings.specs import PREFIX, key_of, parts_of, ring_name_of, settings_in
from trex_paxos.core.metadata.state import MetadataState

FORMER_MEMBERS_MAX: Final = 1000
FORMER_TOKENS_MAX: Final = 200_000
"""How much of its former members a ring remembers (CS1)."""


class RingPast(msgspec.Struct, frozen=True):
    """What has happened in one ring after ``first_slot``. The last change was in ``last_slot``."""

    first_slot: int
    last_slot: int
    changed: Map[str, int] = Map()
    """The slot of each member's last change since its join, if that change could alter a pick."""
    former: Map[str, Member] = Map()
    """The rows whose tokens were removed, with the slot of the removal as ``updated_slot``."""
    former_tokens: int = 0

    def after(self, change: Change, slot: int, per_weight: int) -> RingPast:
        """The past with the ``change`` of a member."""
        old, new = change.old, change.new
        past = replace(self, last_slot=slot)
        if not isinstance(old, Member):
            return past
        changed = self.changed.set(old.id, slot)
        past = replace(past, changed=changed if new else changed.delete(old.id))
        keeps_tokens = isinstance(new, Member) and place_of(new) and has_same_tokens(old, new)
        if keeps_tokens or not place_of(old):
            return past
        name = f"{old.weight} {old.tokens} {old.id}"  # a member can have had several sets of tokens
        former = self.former.set(name, replace(old, attributes={}, updated_slot=slot))
        tokens = self.former_tokens + (0 if name in self.former else token_count(old, per_weight))
        if len(former) > FORMER_MEMBERS_MAX or tokens > FORMER_TOKENS_MAX:
            return RingPast(slot, slot)  # CS1
        return replace(past, former=former, former_tokens=tokens)


class Past(msgspec.Struct, frozen=True):
    """What has happened in all rings after ``first_slot``. Keeping it derives no tokens."""

    first_slot: int
    rings: Map[str, RingPast] = Map()

    def of(self, ring: str) -> RingPast:
        """The past of one ring."""
        return self.rings.get(ring) or RingPast(self.first_slot, self.first_slot)

    def after(self, state: MetadataState, changes: Iterable[Change]) -> Past:
        """The past with the ``changes`` of the one slot that has led to ``state``."""
        past, slot = self, state.slot
        has_new_prefix = has_members = False
        for change in changes:
            if change.kind == "member" and kinds_of(change.old, change.new):
                has_members = True
                ring = ring_name_of(state.rings, change.key)
                per_weight = settings_in(state, ring).tokens_per_weight
                after = past.of(ring).after(change, slot, per_weight)
                past = replace(past, rings=past.rings.set(ring, after))
            elif change.kind == "config" and change.key.endswith((PREFIX, "tokens_per_weight")):
                ring, part = parts_of(change.key) or ("", "")
                has_new_prefix |= part == PREFIX
                if part == PREFIX or change.key == key_of(ring, "tokens_per_weight"):
                    rings = past.rings.set(ring, RingPast(slot, slot))  # CS1
                    is_deleted = ring and ring not in state.rings
                    past = replace(past, rings=rings.delete(ring) if is_deleted else rings)
        # With a new prefix, ``state`` does not tell which ring a member has left.
        return Past(slot) if has_new_prefix and has_members else past


class Stamps:
    """The stamps of one ring at one slot. ``earlier`` stamps of any slot only save work."""

    def __init__(self, routing: TableRouting, past: RingPast, earlier: Stamps | None) -> None:
        self.routing: Final = routing
        self.past: Final = past
        known = earlier.removed if earlier else NO_TOKENS
        per_weight = routing.table.tokens.per_weight
        steps = known.covering(past.former, past.former, per_weight)
        self.removed: Final[MemberTokens] = finished(steps)

    def of(self, key: str | bytes, member: str) -> int | None:
        """The stamp of ``key`` at ``member``; None if that member is not the pick."""
        pick, past = self.routing.pick(key), self.past
        if pick is None or pick.id != member:
            return None
        if pick.stands_in or not pick.surely_serves:
            return past.last_slot  # CS2
        joined_slot = self.routing.table.placed[member].joined_slot
        own_slot = max(joined_slot, past.changed.get(member, 0))  # CS3
        return max(past.first_slot, own_slot, self._last_removal(key, member))

    def _last_removal(self, key: str | bytes, member: str) -> int:
        """The slot of CS4; 0 if there is none."""
        former, slot = self.past.former, 0
        if not former:
            return slot
        start, present = key_token(key), self.routing.table.tokens.index
        own_tokens = (token for token, name in present.clockwise(start) if name == member)
        distance = (next(own_tokens) - start) % 2**64
        for token, name in self.removed.index.clockwise(start):
            if (token - start) % 2**64 > distance:
                break
            if name in former:
                slot = max(slot, former[name].updated_slot)
        return slot
