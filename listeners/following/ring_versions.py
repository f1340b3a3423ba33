"""Finds which members of a ring changed between two of a listener's states.

Comparing all members would be slow. So each ring has a *version* object, which is replaced whenever
the ring changes, and lists the members that changed most recently. If two versions are close
enough, that list shows which members may differ between them.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from trex_paxos.core.metadata.commands import Change
from trex_paxos.core.metadata.rings import changes_by_ring
from trex_paxos.core.metadata.state import MetadataState

RECENT_MAX: Final = 512
"""A version remembers this many changes. A reader that is further behind compares all members."""


class Version(msgspec.Struct, frozen=True, eq=False):
    """A ring after ``count`` changes of members. Only versions of one ``origin`` are comparable."""

    origin: object = msgspec.field(default_factory=object)
    count: int = 0
    recent: tuple[str, ...] = ()
    """The member of each of the last changes."""

    def after(self, changes: Sequence[Change]) -> Version:
        """The version with ``changes`` of this ring."""
        names = tuple([change.key for change in changes if change.kind == "member"])
        if len(names) < len(changes):  # the ring may have been deleted and created again
            return Version()
        return Version(self.origin, self.count + len(names), (self.recent + names)[-RECENT_MAX:])

    def members_changed(self, other: Version) -> tuple[str, ...] | None:
        """The members in which an older or newer version may differ; None if that is not known."""
        recent = self.recent if self.count > other.count else other.recent
        distance = abs(self.count - other.count)
        if self.origin is not other.origin or distance > len(recent):
            return None
        return recent[len(recent) - distance :]


class RingVersions:
    """The *version* of each ring: an object that is replaced when the ring's members or settings
    change. A slot would not do, because after a restore the same slot can have another state."""

    def __init__(self) -> None:
        self._first = Version()
        self._changed: dict[str, Version] = {}

    def of(self, ring: str) -> Version:
        """The version of a ring; "" is the default ring."""
        return self._changed.get(ring, self._first)

    def after(self, state: MetadataState, changes: Iterable[Change]) -> RingVersions:
        """The versions with the ``changes`` that have led to ``state``."""
        changed = changes_by_ring(state.rings, changes)
        if not changed:
            return self
        after = RingVersions()
        after._first = self._first
        after._changed = self._changed | {
            name: self.of(name).after(some) for name, some in changed.items()
        }
        if len(after._changed) > 1 + len(state.rings):  # some rings were deleted
            after._changed = {name: after.of(name) for name in ("", *state.rings)}
        return after
