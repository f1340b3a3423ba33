"""Classifies a change to a member as "joined", "left", "down", "up" or "changed", for programs that
watch a ring.

A member that leaves and rejoins is reported as "left" and then "joined". A *pick* is the choice of
the member that receives the requests for a key (see ``routing``).

- CK1. A leave and a return never cancel out, also within one slot.
- CK2. A member is "down" when it stops being up, for any reason, and "up" when it is up again.
- CK3. Any other change that can alter a pick is "changed".
"""

from __future__ import annotations

from typing import Literal, TypeAlias

from trex_paxos.core.metadata.commands import Member, Row
from trex_paxos.core.metadata.members.serving import is_suspect
from trex_paxos.core.metadata.rings.places import place_of

ChangeKind: TypeAlias = Literal["joined", "left", "down", "up", "changed", "missed"]


def kinds_of(old: Row | None, new: Row | None) -> tuple[ChangeKind, ...]:
    """What has happened to a member whose row was ``old`` and is ``new``. Empty if routing does not
    depend on the difference, and for other rows."""
    if not isinstance(old, Member):
        return ("joined",) if isinstance(new, Member) else ()
    if not isinstance(new, Member):
        return ("left",)
    if old.joined_slot != new.joined_slot:  # CK1
        return ("left", "joined")
    if (old.state == "up") != (new.state == "up"):  # CK2
        return ("up",) if new.state == "up" else ("down",)
    return () if _routed_by(old) == _routed_by(new) else ("changed",)  # CK3


def _routed_by(member: Member) -> object:
    return place_of(member), member.address, is_suspect(member)
