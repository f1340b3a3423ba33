"""Decides which members of a ring *serve*, which means that requests may be routed to them.

Normally a member gets no requests if its lease has expired (it is *silent*) or its health check
fails (it is *failing*). But if that happens to at least two thirds of a ring, the fault is probably
not in the servers themselves, so they get requests anyway.

- SV1. A member that is up serves.
- SV2. If two thirds of a ring or more are *suspect* (silent or failing), those members serve too.
  The fault is then more likely in the way to the voters, or in something that all checks share.
  The limit is not a half, because the real loss of one of two zones must not count.
- SV3. Members that are stopped, drained or set down by hand count on neither side.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.marks import marks_of


class Serving(NamedTuple):
    """The members of one ring that are up, and those that are suspect."""

    up: tuple[Member, ...]
    suspect: tuple[Member, ...]

    @property
    def ignores_health(self) -> bool:
        """True if the suspect members serve (SV2)."""
        return ignores_health(up=len(self.up), suspect=len(self.suspect))

    @property
    def members(self) -> tuple[Member, ...]:
        """The members that get requests."""
        return self.up + self.suspect if self.ignores_health else self.up


def ignores_health(*, up: int, suspect: int) -> bool:
    """True if the suspect members of a ring with these numbers serve (SV2)."""
    return suspect > 0 and suspect >= 2 * up


def is_suspect(member: Member) -> bool:
    """True if ``member`` is down only because it is silent or failing (SV3)."""
    marks = marks_of(member) if member.state == "down" else None
    return marks is not None and not marks.set_state and marks.down in ("silent", "failing")


def serving_among(members: Iterable[Member]) -> Serving:
    """Sort the ``members`` of one ring by SV1 to SV3."""
    members = tuple(members)
    return Serving(
        up=tuple(member for member in members if member.state == "up"),
        suspect=tuple(filter(is_suspect, members)),
    )
