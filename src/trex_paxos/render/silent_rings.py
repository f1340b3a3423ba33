"""Keeps a ring's members in a rendered file when all of them lose their leases together.

A member with a grace period is *silent* if it is down only because the lease of its process has
ended. When a whole ring is silent, it fails open, so its members still receive requests. The leader
then removes them one by one. If a proxy's file followed each removal, it would shrink to a single
member. It would also stay that way, because a file is normally not replaced when its member list
becomes empty. That one member would get all requests for as long as the outage lasted.

To prevent that, removed members stay in the list while all the members that receive requests are
silent, provided that there were at least SILENT_MIN such members. Removed members are remembered
only in memory, so a restart or a reload forgets them.
"""

from __future__ import annotations

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.serving import serving_among
from trex_paxos.core.metadata.members.silence import SILENT_MIN, is_silent


class SilentRings:
    """The silent members that each ring had when a template last read the ring."""

    def __init__(self) -> None:
        self._silent: dict[str, list[Member]] = {}

    def whole(self, ring: str, members: list[Member]) -> list[Member]:
        """The ``members`` of ``ring``, and those that were removed while only silent ones serve."""
        before = self._silent.pop(ring, [])
        serving = serving_among(members).members
        if not serving or not all(map(is_silent, serving)):
            return members
        present = {member.id for member in members}
        removed = [member for member in before if member.id not in present]
        if removed or len(serving) >= SILENT_MIN:
            self._silent[ring] = [*serving, *removed]
        return members + removed
