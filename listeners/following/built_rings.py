"""The rings and plans that a replica's readers have computed, for any thread.

A reader takes the newest result, derives a result for its own state, and puts that back by one
assignment. Each result names its state, so a race cannot give a wrong ring. A lock only saves work:
while one thread builds, the others wait for its result. A result that fits needs no lock.
"""

from __future__ import annotations

import os
import threading
from copy import copy
from typing import Final

from msgspec.structs import replace

from trex_paxos.core.maps import Map
from trex_paxos.core.metadata.commands import Change, Member
from trex_paxos.core.metadata.members.routing import TableRouting
from trex_paxos.core.metadata.members.stamps import RingPast, Stamps
from trex_paxos.core.metadata.members.table import EMPTY_TABLE
from trex_paxos.core.metadata.nodes.layout import RingLayout
from trex_paxos.core.metadata.plans import KeptPlans, Plan
from trex_paxos.core.metadata.rings import members_of, ring_of, settings_in
from trex_paxos.core.metadata.rings.ring import TOUCHED_SHARE, Ring
from trex_paxos.core.metadata.state import EMPTY, MetadataState


class BuiltRings:
    """What the views of one replica share, so that a change costs less than a new ring."""

    def __init__(self) -> None:
        self._rings: dict[str, tuple[MetadataState, Ring]] = {}
        self._routings: dict[str, tuple[Map[str, Member], object, TableRouting]] = {}
        self._stamps: dict[str, Stamps] = {}
        self._locks: dict[tuple[int, str, str], threading.RLock] = {}
        self._layouts: Final[dict[str, RingLayout]] = {}
        self._plans = KeptPlans()

    def inherit(self, parent: BuiltRings) -> None:
        """In a forked child: go on with what the ``parent`` has built."""
        self._rings, self._routings = parent._rings, parent._routings
        self._stamps, self._locks = parent._stamps, parent._locks

    def _lock(self, what: str, name: str) -> threading.RLock:
        """Each process has its own locks, because a fork may copy a lock while it is held. A signal
        handler may read while its thread builds, so they are reentrant."""
        return self._locks.setdefault((os.getpid(), what, name), threading.RLock())

    def ring(self, state: MetadataState, name: str) -> Ring:
        """The ring ``name``, which ``state`` must have; "" is the default ring."""
        known = self._rings.get(name)
        if known is not None and _fits(*known, state, name):
            return known[1]
        with self._lock("ring", name):
            known = self._rings.get(name)
            ring = ring_of(state, name) if known is None else _updated(*known, state, name)
            self.keep(state, name, ring)
            return ring

    def routing(self, state: MetadataState, name: str) -> TableRouting:
        """The routing of the ring ``name``, which ``state`` must have."""
        per_weight = settings_in(state, name).tokens_per_weight
        layout = per_weight, state.rings.prefixes

        def fitting() -> TableRouting | None:
            members, known_layout, routing = self._routings.get(name, (None, None, None))
            return routing if members is state.members and known_layout == layout else None

        if routing := fitting():
            return routing
        with self._lock("routing", name):
            if routing := fitting():
                return routing
            known = self._routings.get(name)
            table = known[-1].table if known else EMPTY_TABLE
            routing = TableRouting(table.with_only(members_of(state, name), per_weight))
            self._routings[name] = state.members, layout, routing
            return routing

    def stamps(self, name: str, routing: TableRouting, past: RingPast) -> Stamps:
        """The cache stamps of the ring ``name``."""
        known = self._stamps.get(name)
        if known and known.routing is routing and known.past == past:
            return known
        with self._lock("stamps", name):
            stamps = self._stamps[name] = Stamps(routing, past, self._stamps.get(name))
            return stamps

    def keep(self, state: MetadataState, name: str, ring: Ring) -> None:
        """Remember that ``ring`` is the ring ``name`` of ``state``."""
        # A ring that nobody reads again must not keep the old values of all keys in memory.
        only_members = replace(EMPTY, members=state.members, ids=state.ids, rings=state.rings)
        self._rings[name] = only_members, ring

    def forget_deleted(self, state: MetadataState) -> None:
        """Free the rings that ``state`` no longer has."""
        names = {"", *state.rings}
        for results in (self._rings, self._routings, self._stamps, self._layouts):
            for name in results.copy().keys() - names:
                results.pop(name, None)
        for process, what, name in self._locks.copy():
            if name not in names:
                self._locks.pop((process, what, name), None)

    def after_plan(self, name: str, ring: Ring, plan: Plan) -> Ring:
        """What ``ring``, which is called ``name``, will be after a ``plan`` of nodes."""
        layout = self._layouts.get(name)
        if layout is None or not layout.ring.places_as(ring):
            layout = self._layouts[name] = RingLayout(ring)
        return layout.outcome(plan).ring

    def plans(self, state: MetadataState) -> tuple[Plan, ...]:
        """The changes of all rings that are under way in ``state``."""
        own = copy(self._plans)  # no other thread may see a cache that is half updated
        plans = own.of(state)
        self._plans = own
        return plans


def _fits(before: MetadataState, ring: Ring, state: MetadataState, name: str) -> bool:
    """True if ``ring``, of the state ``before``, is surely the ring ``name`` of ``state`` too."""
    has_same_members = before.members is state.members and before.rings is state.rings
    return has_same_members and ring.settings == settings_in(state, name)


def _updated(before: MetadataState, ring: Ring, state: MetadataState, name: str) -> Ring:
    """The ring ``name`` of ``state``, given that ``ring`` is the one of the state ``before``."""
    if ring.settings != settings_in(state, name):
        return ring_of(state, name)
    if _fits(before, ring, state, name):
        return ring
    changes = _changed_members(before, state, name)
    moved = sum(not ring.keeps_place(change.key, change.new) for change in changes)
    if moved > 1 + ring.members // TOUCHED_SHARE:
        return ring_of(state, name)
    return ring.with_changes(changes)


def _changed_members(before: MetadataState, state: MetadataState, name: str) -> list[Change]:
    gone = {member.id: member for member in members_of(before, name)}
    changes = []
    for member in members_of(state, name):
        old = gone.pop(member.id, None)
        if old is not member:
            changes.append(Change("member", member.id, old, member))
    return changes + [Change("member", old.id, old, None) for old in gone.values()]
