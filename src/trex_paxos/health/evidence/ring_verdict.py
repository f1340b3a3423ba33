"""One sentence on each data store's ring, for the dashboard's first line and for ``trex status``.

Pure. Laying out a large ring takes seconds. So the layout is computed only if counting the nodes
does not show that every key has enough in-sync owners.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Literal, TypeAlias

import msgspec

from trex_paxos.core.metadata.commands import ConfigEntry, Member
from trex_paxos.core.metadata.nodes import health
from trex_paxos.core.metadata.nodes.layout import RingLayout
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.core.metadata.ordered import Ordered
from trex_paxos.core.metadata.rings.places import place_of
from trex_paxos.core.metadata.rings.ring import RingSettings, built
from trex_paxos.core.metadata.rings.specs import RingSpecs
from trex_paxos.health.evidence.ring_sentences import NOT_FORMED, percent
from trex_paxos.health.fmt import count, plural

RingState: TypeAlias = Literal["healthy", "degraded", "unwritable", "unreadable"]
""""unwritable" and "unreadable" mean that some keys cannot be written, or cannot be read."""


class RingVerdict(msgspec.Struct, frozen=True):
    """The health of a data store's ``ring`` ("": the default ring), and ``why`` in words."""

    ring: str
    state: RingState
    why: str = ""

    @property
    def stops_requests(self) -> bool:
        """True if some keys cannot be read or written."""
        return self.state in ("unwritable", "unreadable")


class RingJudge:
    """Judges the health of data stores' rings, and caches their layouts (who owns which range).

    Only one thread may use a judge at a time.
    """

    def __init__(self) -> None:
        self._layouts: dict[str, tuple[object, RingLayout]] = {}

    def verdict(
        self,
        name: str,
        specs: RingSpecs,
        settings: RingSettings,
        members: Sequence[Member],
        config: Mapping[str, ConfigEntry],
        *,
        only_counts: bool = False,
    ) -> RingVerdict:
        """The health of the data store's ring ``name``: whether all keys can be read and written.

        ``config`` has the reports of faulty nodes, and ``min_current`` (the in-sync copies that a
        write needs). With ``only_counts`` the owners of the ranges are not computed. That is quick,
        but the verdict may be "degraded" for a ring in a worse state.
        """
        by_id = {member.id: member for member in members}
        unplaced = RingLayout(built(settings, ()))
        view = NodeRing(name, specs, 0, unplaced, by_id, Ordered.of(by_id), config, ())
        owners = [member for member in members if place_of(member)]
        if not owners:
            return RingVerdict(name, "unreadable", NOT_FORMED)
        absent = sum(member.state != "up" for member in owners)
        failing = health.failing(view)
        reported = len(failing) + len(health.disputed(view))
        causes = _causes(len(owners), settings.replication_factor, absent, reported)
        fewest = min(settings.replication_factor, len(owners)) - absent - len(failing)
        if fewest >= view.min_current or only_counts:
            return RingVerdict(name, "degraded" if causes else "healthy", causes)
        view = msgspec.structs.replace(view, layout=self._layout(name, settings, owners))
        state, loss = _loss(view, failing)
        return RingVerdict(name, state, f"{loss} ({causes})" if loss else causes)

    def _layout(self, name: str, settings: RingSettings, owners: Sequence[Member]) -> RingLayout:
        places = settings, [place_of(member) for member in owners]
        if name not in self._layouts or self._layouts[name][0] != places:
            self._layouts[name] = places, RingLayout(built(settings, owners))
        return self._layouts[name][1]


def _causes(nodes: int, wanted: int, absent: int, failing: int) -> str:
    causes = []
    if nodes < wanted:
        causes.append(f"only {plural(nodes, 'node')} for {wanted} copies")
    if absent:
        causes.append(f"{count(absent)} of {plural(nodes, 'node')} not current")
    if failing:
        causes.append(f"{plural(failing, 'node')} reported")
    return ", ".join(causes)


def _loss(view: NodeRing, failing: Sequence[str]) -> tuple[RingState, str]:
    short = health.short_shares(view)
    if short.unreadable:
        words = f"{percent(short.unreadable)} of the keys cannot be read"
        if short.unwritable == short.unreadable:
            return "unreadable", f"{words} or written"
        return "unreadable", f"{words}, and {percent(short.unwritable)} cannot be written"
    if short.unwritable:
        return "unwritable", f"{percent(short.unwritable)} of the keys cannot be written"
    if failing and (share := health.short_shares(view, failing).unwritable):
        return "unwritable", f"writes of {percent(share)} of the keys need a node that fails"
    return "degraded", ""


class RingVerdicts(msgspec.Struct, frozen=True):
    """What a tool knows of the health of the data stores' rings.

    ``rings`` is None if nothing is known. ``unread`` says why some rings may be missing.
    ``has_failed`` is True if the voters did not answer.
    """

    rings: tuple[RingVerdict, ...] | None = ()
    unread: str = ""
    has_failed: bool = False

    @property
    def is_bad(self) -> bool:
        """True if some keys cannot be read or written, or if the voters did not answer."""
        return self.has_failed or any(each.stops_requests for each in self.rings or ())

    def as_json(self) -> list[dict[str, object]] | None:
        """One JSON object for each ring; None if the rings are not known."""
        if self.rings is None:
            return None
        return [msgspec.structs.asdict(each) for each in self.rings]
