"""Caches the hash rings that are computed from a listener's state, for readers in any thread. It
also caches *plans*, which are changes to a ring that are carried out in steps.

Building a ring from scratch is expensive. So a reader takes the newest cached ring, updates it to
match the state that the reader is looking at, and stores the result with a single assignment.
Threads may be looking at different states, and may overwrite each other's results. That cannot
produce a wrong ring, because each result records which version of the ring it is for
(``ring_versions``).

The locks only avoid duplicate work: while one thread is building, the others wait for its result.
Reading a result that already matches the reader's state takes no lock.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Generator
from copy import copy
from typing import Final

from msgspec.structs import replace

from trex_paxos.core.maps import Map
from trex_paxos.core.metadata.commands import Change
from trex_paxos.core.metadata.members.routing import TableRouting
from trex_paxos.core.metadata.members.stamps import RingPast, Stamps
from trex_paxos.core.metadata.members.table import EMPTY_TABLE
from trex_paxos.core.metadata.nodes.layout import RingLayout
from trex_paxos.core.metadata.ordered import finished
from trex_paxos.core.metadata.plans import KeptPlans, Plan
from trex_paxos.core.metadata.rings import members_of, ring_name_of, settings_in
from trex_paxos.core.metadata.rings.ring import STEP_TOKENS, TOUCHED_SHARE, Ring, building
from trex_paxos.core.metadata.state import EMPTY, MetadataState
from trex_paxos.listeners.following.ring_turns import RingTurns
from trex_paxos.listeners.following.ring_versions import Version


class BuiltRings:
    """What the views of one replica share, so that a change costs less than a new ring."""

    def __init__(self) -> None:
        self._rings: dict[str, tuple[MetadataState, object, Ring]] = {}
        self._routings: dict[str, tuple[Version, TableRouting]] = {}
        self._stamps: dict[str, Stamps] = {}
        self._locks: dict[tuple[int, str, str], threading.RLock] = {}
        self._layouts: Final[dict[str, RingLayout]] = {}
        self._plans = KeptPlans()
        self.turns: Final = RingTurns()

    def inherit(self, parent: BuiltRings) -> None:
        """In a forked child: go on with what the ``parent`` has built."""
        self._rings, self._routings = parent._rings, parent._routings
        self._stamps, self._locks = parent._stamps, parent._locks

    def _lock(self, what: str, name: str) -> threading.RLock:
        """Each process has its own locks, because a fork may copy a lock while it is held. A signal
        handler may read while its thread builds, so they are reentrant."""
        return self._locks.setdefault((os.getpid(), what, name), threading.RLock())

    def ring(self, state: MetadataState, name: str, version: object) -> Ring:
        """The ring ``name``, which ``state`` must have; "" is the default ring."""
        if ring := self.known_ring(state, name, version):
            return ring
        with self._lock("ring", name):
            return finished(self.ring_steps(state, name, version))

    def known_ring(self, state: MetadataState, name: str, version: object) -> Ring | None:
        """As :meth:`ring`; None if that would take work."""
        if known := self._rings.get(name):
            before, known_version, ring = known
            if known_version is version or _fits(before, ring, state, name):
                return ring
        return None

    def ring_steps(
        self, state: MetadataState, name: str, version: object
    ) -> Generator[None, None, Ring]:
        """As :meth:`ring`, but takes no lock, and yields after each short step."""
        before, _, ring = self._rings.get(name, (None, None, None))
        if before is None or ring is None:
            ring = yield from _built(state, name)
        else:
            ring = yield from _updated(before, ring, state, name)
        self.keep(state, name, ring, version)
        return ring

    def owners_need_ring(self, state: MetadataState, name: str) -> bool:
        """True if owners are looked up in the ``Ring``, and not in the routing. A program that has
        built the ``Ring`` anyway would otherwise pay for each change twice."""
        return name in self._rings or settings_in(state, name).spread == "balanced"

    def routing(
        self, state: MetadataState, name: str, version: Version, *, for_owners: bool = False
    ) -> TableRouting:
        """The routing of the ring ``name``, which ``state`` must have. A search for owners cannot
        skip former members as cheaply as a pick, so ``for_owners`` removes their tokens."""
        if routing := self.known_routing(name, version, for_owners=for_owners):
            return routing
        with self._lock("routing", name):
            routing = self.known_routing(name, version, for_owners=for_owners)
            steps = self.routing_steps(state, name, version, for_owners=for_owners)
            return routing or finished(steps)

    def last_routing(self, name: str) -> tuple[Version, TableRouting] | None:
        """The routing of the ring ``name`` that was computed last, and the version that it is for;
        None if the ring has no routing."""
        return self._routings.get(name)

    def known_routing(
        self, name: str, version: Version, *, for_owners: bool = False
    ) -> TableRouting | None:
        """As :meth:`routing`; None if that would take work."""
        known = self._routings.get(name)
        if known is None or known[0] is not version:
            return None
        return None if for_owners and known[1].table.tokens.former else known[1]

    def routing_steps(
        self, state: MetadataState, name: str, version: Version, *, for_owners: bool = False
    ) -> Generator[None, None, TableRouting]:
        """As :meth:`routing`, but takes no lock, and yields after each short step."""
        table, changed = EMPTY_TABLE, None
        if known := self._routings.get(name):
            table, changed = known[1].table, version.members_changed(known[0])
        per_weight = settings_in(state, name).tokens_per_weight
        if changed is None:
            table = yield from table.with_only(members_of(state, name), per_weight)
        else:
            rows = {
                each: state.members.get(each) if ring_name_of(state.rings, each) == name else None
                for each in changed
            }
            table = yield from table.with_rows(rows, per_weight)
        if for_owners:
            table = yield from table.without_former()
        routing = TableRouting(table)
        self._routings[name] = version, routing
        return routing

    def stamps(self, name: str, routing: TableRouting, past: RingPast) -> Stamps:
        """The cache stamps of the ring ``name``."""
        known = self._stamps.get(name)
        if known and known.routing is routing and known.past == past:
            return known
        with self._lock("stamps", name):
            stamps = self._stamps[name] = Stamps(routing, past, self._stamps.get(name))
            return stamps

    def keep(self, state: MetadataState, name: str, ring: Ring, version: object = None) -> None:
        """Remember that ``ring`` is the ring ``name`` of ``state``."""
        # A ring that nobody reads again must not keep the old values of all keys in memory.
        only_members = replace(EMPTY, members=state.members, ids=state.ids, rings=state.rings)
        self._rings[name] = only_members, version, ring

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


def _built(state: MetadataState, name: str) -> Generator[None, None, Ring]:
    members = Map({member.id: member for member in members_of(state, name)})
    return (yield from building(settings_in(state, name), members))


def _updated(
    before: MetadataState, ring: Ring, state: MetadataState, name: str
) -> Generator[None, None, Ring]:
    """The ring ``name`` of ``state``, given that ``ring`` is the one of the state ``before``."""
    if ring.settings != settings_in(state, name):
        return (yield from _built(state, name))
    if _fits(before, ring, state, name):
        return ring
    changes = _changed_members(before, state, name)
    moved = sum(not ring.keeps_place(change.key, change.new) for change in changes)
    if moved > 1 + ring.members // TOUCHED_SHARE:
        return (yield from _built(state, name))
    step = STEP_TOKENS // ring.settings.tokens_per_weight
    for start in range(0, len(changes), step):
        ring = ring.with_changes(changes[start : start + step])
        yield
    return ring


def _changed_members(before: MetadataState, state: MetadataState, name: str) -> list[Change]:
    gone = {member.id: member for member in members_of(before, name)}
    changes = []
    for member in members_of(state, name):
        old = gone.pop(member.id, None)
        if old is not member:
            changes.append(Change("member", member.id, old, member))
    return changes + [Change("member", old.id, old, None) for old in gone.values()]
