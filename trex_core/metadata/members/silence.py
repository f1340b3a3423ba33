"""Delays the removal of members when a whole ring loses its leases together.

A member with a grace period is *silent* if it is down only because the lease of its process has
ended. In a *total silence*, no member of the ring is up, and three or more are silent. The likely
cause is then the connection to the voters, and the members themselves are probably still working.

- Q1. In a total silence, the removal of a silent member waits, for up to DELAY_MS_MAX.
- Q2. If one of the silent members returns and so ends the silence, the others are *awaited*: they
  get FOLLOW_MS to return too.
- Q3. If anything else ends the silence, such as a new member, no removal waits any longer.

Every voter follows this as it applies the log, so a new leader knows who is awaited.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, Literal, TypeAlias

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.conditions import condition_of

SILENT_MIN: Final = 3
DELAY_MS_MAX: Final = 15 * 60_000
FOLLOW_MS: Final = 20_000

Standing: TypeAlias = Literal["up", "silent", "other", "gone"]


def is_silent(member: Member) -> bool:
    """True if ``member`` is down only because its holder's lease has ended."""
    return member.state == "down" and condition_of(member).why == "silent"


class RingSilence:
    """Which members of one ring are up, silent and awaited. It follows the changes, because a voter
    has no time to look at all members again."""

    def __init__(self) -> None:
        self._up: set[str] = set()
        self._silent: set[str] = set()
        self._returned: set[str] = set()
        """Members that were silent in this total silence. Their checks may have yet to pass."""
        self._awaited: set[str] = set()

    @property
    def _is_total(self) -> bool:
        return not self._up and len(self._silent) >= SILENT_MIN

    def spares(self, member_id: str) -> bool:
        """True if the member is silent in a total silence (Q1)."""
        return self._is_total and member_id in self._silent

    def awaits(self, member_id: str) -> bool:
        """True if the member has been silent since another has returned (Q2)."""
        return member_id in self._awaited

    def note(self, member_id: str, standing: Standing) -> Collection[str]:
        """Follow a change of a member. Returns the silent members if a total silence begins or
        ends with that change."""
        was_total = self._is_total
        if standing in ("silent", "gone"):
            self._returned.discard(member_id)
        elif self.spares(member_id):
            self._returned.add(member_id)
        self._count(member_id, standing)
        if self._is_total == was_total:
            return ()
        self._awaited = set(self._silent) if member_id in self._returned else set()  # Q2, Q3
        self._returned.clear()
        return sorted(self._silent)

    def _count(self, member_id: str, standing: Standing) -> None:
        if standing == "up":
            self._up.add(member_id)
        else:
            self._up.discard(member_id)
        if standing == "silent":
            self._silent.add(member_id)
        else:
            self._silent.discard(member_id)
            self._awaited.discard(member_id)
