"""The rings and plans that a replica's readers have computed, for any thread, without a lock.

A reader takes the newest result, derives a result for its own state, and puts that back by one
assignment. Each result names its state. So a race between readers can cost work, but cannot give a
wrong ring.
"""

from __future__ import annotations

from copy import copy
from typing import Final

from msgspec.structs import replace

from trex_paxos.core.maps import Map
from trex_paxos.core.metadata.commands import Change, Member
from trex_paxos.core.metadata.members.routing import Routing
from trex_paxos.core.metadata.nodes.layout import RingLayout
from trex_paxos.core.metadata.plans import KeptPlans, Plan
from trex_paxos.core.metadata.rings import members_of, ring_of, settings_in
from trex_paxos.core.metadata.rings.ring import TOUCHED_SHARE, Ring
from trex_paxos.core.metadata.state import EMPTY, MetadataState


class BuiltRings:
    """What the views of one replica share, so that a change costs less than a new ring."""

    def __init__(self) -> None:
        self._rings: Final[dict[str, tuple[MetadataState, Ring]]] = {}
        self._layouts: Final[dict[str, RingLayout]] = {}
        self._routings: Final[dict[str, tuple[Map[str, Member], Ring, Routing]]] = {}
        self._plans = KeptPlans()

    def ring(self, state: MetadataState, name: str) -> Ring:
        """The ring ``name``, which ``state`` must have; "" is the default ring."""
        known = self._rings.get(name)
        ring = ring_of(state, name) if known is None else _updated(*known, state, name)
        self.keep(state, name, ring)
        return ring

    def routing(self, state: MetadataState, name: str) -> Routing:
        """The routing of the ring ``name``, which ``state`` must have."""
        ring = self.ring(state, name)
        known = self._routings.get(name)
        if known is None:
            routing = Routing(ring, members_of(state, name))
        else:
            old_members, old_ring, routing = known
            if old_members is not state.members or old_ring is not ring:
                routing = Routing(ring, members_of(state, name), earlier=routing)
        self._routings[name] = state.members, ring, routing
        return routing

    def keep(self, state: MetadataState, name: str, ring: Ring) -> None:
        """Remember that ``ring`` is the ring ``name`` of ``state``."""
        # A ring that nobody reads again must not keep the old values of all keys in memory.
        only_members = replace(EMPTY, members=state.members, ids=state.ids, rings=state.rings)
        self._rings[name] = only_members, ring

    def forget_deleted(self, state: MetadataState) -> None:
        """Free the rings that ``state`` no longer has."""
        for name in self._rings.copy():
            if name and name not in state.rings:
                self._rings.pop(name, None)
                self._routings.pop(name, None)
                self._layouts.pop(name, None)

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


def _updated(before: MetadataState, ring: Ring, state: MetadataState, name: str) -> Ring:
    """The ring ``name`` of ``state``, given that ``ring`` is the one of the state ``before``."""
    if ring.settings != settings_in(state, name):
        return ring_of(state, name)
    if before.members is state.members and before.rings is state.rings:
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
