"""Keeps a proxy's rendered file from shrinking to a single member when all the members of a ring
lose their leases together.

A member with a grace period is *silent* if it is down only because its process's lease has ended.
When a whole ring is silent, the ring *fails open*: its members still receive requests. But the
leader then removes them one by one. If the file followed each removal, it would end up with only
the last member, because a file is normally not replaced when its member list becomes empty. That
member would get all requests for as long as the outage lasted.

So once at least SILENT_MIN members are receiving requests and all of them are silent, any that the
leader removes stay in the file's list. This lasts while only silent members are receiving requests.
The removed members are remembered only in memory, so a restart or a reload forgets them.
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
