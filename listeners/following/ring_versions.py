"""Which rings are the same in two views of a listener, without a look at their members."""

from __future__ import annotations

from collections.abc import Iterable

from trex_paxos.core.metadata.commands import Change
from trex_paxos.core.metadata.rings import changes_by_ring
from trex_paxos.core.metadata.state import MetadataState


class RingVersions:
    """The *version* of each ring: an object that is replaced when the ring's members or settings
    change. A slot would not do, because after a restore the same slot can have another state."""

    def __init__(self) -> None:
        self._first = object()
        self._changed: dict[str, object] = {}

    def of(self, ring: str) -> object:
        """The version of a ring; "" is the default ring."""
        return self._changed.get(ring, self._first)

    def after(self, state: MetadataState, changes: Iterable[Change]) -> RingVersions:
        """The versions with the ``changes`` that have led to ``state``."""
        changed = changes_by_ring(state.rings, changes)
        if not changed:
            return self
        after = RingVersions()
        after._first = self._first
        after._changed = self._changed | dict.fromkeys(changed, object())
        if len(after._changed) > 1 + len(state.rings):  # some rings were deleted
            after._changed = {name: after.of(name) for name in ("", *state.rings)}
        return after
