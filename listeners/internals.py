"""What TRex's own ports, tools and metrics need of a listener, beyond its public class."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from trex_paxos.listeners.changes import Window
    from trex_paxos.listeners.replica import ListenerReplica
    from trex_paxos.listeners.reports import Reports
    from trex_paxos.listeners.sql.queries import ReadLevel


@dataclass(frozen=True, slots=True)
class Internals:
    """The parts of one listener. ``listener.internals_of`` returns them."""

    replica: ListenerReplica
    reports: Reports
    window: Window

    def has_slot(self) -> bool:
        """True if the listener has caught up, or its program knows which slot it has reached."""
        return self.window.has_given_slot or self.replica.view.confirmed

    def sql_needs_slot(self, read: ReadLevel, at_least: int | None) -> bool:
        """True if such a query would see empty or half-filled tables, unless :meth:`has_slot`."""
        began_empty = self.replica.storage is not None and not self.replica.loaded_slot
        return began_empty and read == "local" and not at_least
