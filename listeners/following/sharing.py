"""The listeners that share one replica."""

from __future__ import annotations

import asyncio
from typing import Final, Protocol


class ReplicaCallbacks(Protocol):
    """Callbacks from a replica to the listeners that share it."""

    def moved(self, *, plans_changed: bool) -> None:
        """Called after each turn, in which slots may have been applied. With
        ``plans_changed``, one of them concerns a plan, or the nodes of a store."""
        ...

    def ended(self, failure: Exception | None) -> None:
        """Called when the replica has stopped. ``failure`` is the cause, if it failed."""
        ...


class Sharing:
    """Who gets a replica's callbacks, and whether anybody needs the replica."""

    def __init__(self) -> None:
        self.listeners: dict[ReplicaCallbacks, bool] = {}
        """All who get callbacks, and whether each counts as a listener."""
        self.joined: Final = asyncio.Event()
        """Set by the first listener. The replica waits for it, so that it misses no change."""
        self.over: Final = asyncio.Event()
        """Set when the replica is to stop."""
        self.plans_changed = False
        """Whether a slot of this turn concerns a plan, or the nodes of a store."""

    @property
    def count(self) -> int:
        """How many of the cluster's listeners are here; at least one."""
        return max(1, sum(self.listeners.values()))

    def moved(self) -> None:
        """Tell all that a turn has ended."""
        plans_changed, self.plans_changed = self.plans_changed, False
        for listener in self.listeners:
            listener.moved(plans_changed=plans_changed)

    def ended(self, failure: Exception | None) -> None:
        """Tell all that the replica has stopped. The list may change meanwhile."""
        for listener in list(self.listeners):
            listener.ended(failure)
