"""Keeps a ring's members in a rendered file when all of them lose their leases together.

A member with a grace period is *silent* if it is down only because the lease of its process has
ended. The leader removes silent members one by one, and a file is normally not replaced when its
member list becomes empty. A file that followed each removal would therefore send all requests to
the last member for as long as the outage lasted. To prevent that, removed members stay in the list
while only silent members are serving, provided that there were at least SILENT_MIN of those. They
are remembered only in memory, so a restart or a reload forgets them.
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
