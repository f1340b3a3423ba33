"""Keeps the rings that a program has prepared up to date between its lookups.

A lookup first updates the ring's index with all changes since the previous lookup, which takes
milliseconds for each member that has joined. After hundreds of changes, that would stall the event
loop. So a task does this work in short turns. Lookups never depend on it for the right answer.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

import anyio

from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.listeners.following.built_rings import BuiltRings
from trex_paxos.listeners.following.ring_versions import RingVersions

BEHIND_TOKENS: Final = 2048
"""An index is updated once members with about this many tokens have changed."""
BEHIND_CHANGES: Final = 64
"""If members have few tokens, it is updated after this many changes."""


class PreparedRings:
    """Updates the indexes in ``built`` to the ``newest`` state, for the rings in ``names``."""

    def __init__(
        self, built: BuiltRings, newest: Callable[[], tuple[MetadataState, RingVersions]]
    ) -> None:
        self.names: Final[set[str]] = set()
        self._built = built
        self._newest = newest
        self._is_due = anyio.Event()

    def moved(self) -> None:
        """Call this when there is a new state."""
        if self.names and any(map(self._is_behind, self.names)):
            self._is_due.set()

    async def run(self) -> None:
        """Update the rings until cancelled."""
        while True:
            await self._is_due.wait()
            self._is_due = anyio.Event()
            for name in tuple(self.names):
                await self._built.turns.build((self, name), partial(self._steps_left, name))

    def _is_behind(self, name: str) -> bool:
        (state, versions), known = self._newest(), self._built.last_routing(name)
        if known is None or (name and name not in state.rings):
            return False
        version, routing = known
        changed = versions.of(name).members_changed(version)
        if changed is None or len(changed) >= BEHIND_CHANGES:
            return True
        return len(changed) * routing.table.tokens.per_weight >= BEHIND_TOKENS

    def _steps_left(self, name: str) -> Iterator[None] | None:
        return self._steps(name) if self._is_behind(name) else None

    def _steps(self, name: str) -> Iterator[None]:
        (state, versions), built = self._newest(), self._built
        start = built.last_routing(name)
        for _ in built.routing_steps(state, name, versions.of(name), for_owners=True):
            yield
            # A lookup has done the work. Storing an older index would make the next one repeat it.
            if built.last_routing(name) is not start:
                return
