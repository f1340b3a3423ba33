"""Tracks the listeners that share one replica, and notifies them when it advances or stops."""

from __future__ import annotations

import asyncio
from typing import Final, Protocol


class ReplicaCallbacks(Protocol):
    """Callbacks from a replica to the listeners that share the replica."""

    def moved(self, *, plans_changed: bool) -> None:
        """Called after each pass of the replica's main loop, in which slots may have been applied.
        With ``plans_changed``, one of these slots concerns a planned change of a ring, or the nodes
        of a data store."""
        ...

    def ended(self, failure: Exception | None) -> None:
        """Called when the replica has stopped. ``failure`` is the cause, if the replica failed."""
        ...


class Sharing:
    """The receivers of a replica's callbacks, and the events that start and stop the replica."""

    def __init__(self) -> None:
        self.listeners: dict[ReplicaCallbacks, bool] = {}
        """All receivers of callbacks. The value is True if the receiver counts as a listener."""
        self.joined: Final = asyncio.Event()
        """Set when the first listener joins. The replica waits for this event, so that the first
        listener misses no change.
        """
        self.over: Final = asyncio.Event()
        """Set when the replica is to stop."""
        self.plans_changed = False
        """True if a slot of this turn concerns a plan, or the nodes of a store."""

    @property
    def count(self) -> int:
        """How many of the cluster's listeners share this replica; at least one."""
        return max(1, sum(self.listeners.values()))

    def moved(self) -> None:
        """Call ``moved`` of all receivers, because the replica may have applied slots."""
        plans_changed, self.plans_changed = self.plans_changed, False
        for listener in self.listeners:
            listener.moved(plans_changed=plans_changed)

    def ended(self, failure: Exception | None) -> None:
        """Tell all receivers that the replica has stopped. Receivers may leave meanwhile."""
        for listener in list(self.listeners):
            listener.ended(failure)
