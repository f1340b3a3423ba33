"""Keeps hash rings up to date for the data store add-on, without blocking the event loop.

The rings are used by the storage nodes that run on this listener, and by *gateways*, which are
programs that use the data store without being a node.

A large ring takes seconds to build, so the work is done in small steps. Until it is finished, the
listener does not apply, publish or report any further slot. Its nodes keep answering from the
previous state, as they would on any listener that is behind, and their leases are still renewed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import (
    contextmanager,
    suppress,
)
from typing import Final

from anyio.lowlevel import checkpoint

from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.nodes.view import KeptViews, NodeRing, concerns_nodes
from trex_paxos.core.metadata.plans import FETCHED_PREFIX, PLAN_PREFIX, KeptPlans, Plan, probe_key
from trex_paxos.core.metadata.rings import ring_name_of
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.listeners.changes import Reset, SlotChanges
from trex_paxos.listeners.following.built_rings import BuiltRings
from trex_paxos.runtime.aio.daemon_threads import call_in_thread

STEPS_MAX: Final = 3
"""Steps of work on a ring between two turns of the event loop. A small change takes two."""
PROBE_SUFFIX: Final = probe_key("").removeprefix(FETCHED_PREFIX)


class UsedRings:
    """The rings of a replica that are in use. ``machine`` returns the replica's state machine, and
    ``view_of`` makes the view of a ring.
    """

    def __init__(
        self, machine: Callable[[], MetadataMachine], view_of: Callable[[str], NodeRing]
    ) -> None:
        self._machine = machine
        self._view_of = view_of
        self._users: Counter[str] = Counter()
        self._futures: dict[str, object] = {}
        """By ring: the last outcome of a plan whose ring has been computed."""

    @contextmanager
    def using(self, name: str) -> Iterator[None]:
        """A block during which the ring ``name`` is brought up to date before each new slot is
        shown to the replica's users."""
        self._users[name] += 1
        try:
            yield
        finally:
            self._users -= Counter((name,))
            if name not in self._users:
                self._futures.pop(name, None)

    def are_ready(self) -> bool:
        """Do a little of the work of updating the rings in use. Returns True if no slow computation
        is left for any of them."""
        return all(self._step(name) and self._lacking_future(name) is None for name in self._users)

    async def make_ready(self) -> None:
        """Work on the rings in use until :meth:`are_ready` returns True."""
        while not self.are_ready():
            for name in tuple(self._users):
                await self.build(name)

    async def build(self, name: str) -> None:
        """Bring the ring ``name`` up to date, and compute the ring that will result from a change
        under way. Other tasks run meanwhile."""
        while True:
            if not self._step(name):
                await checkpoint()
            elif (view := self._lacking_future(name)) is not None:
                await self._compute_future(view)
            else:
                return

    def _step(self, name: str) -> bool:
        """Do up to STEPS_MAX steps of work on the ring ``name``. Returns True if the ring is up to
        date, or was deleted.
        """
        machine = self._machine()
        kept = machine.kept_rings.named(machine.state, name)
        if kept is None:
            return True
        for _ in range(STEPS_MAX):
            if not kept.is_current:
                kept.step(machine.state)
        return kept.is_current

    def _lacking_future(self, name: str) -> NodeRing | None:
        """The view of the up-to-date ring ``name``, if a plan (a change of the ring in steps) has
        started and the resulting ring is not computed yet; otherwise None. The first write through
        the view would have to compute that ring."""
        if name and name not in self._machine().state.rings:
            return None
        view = self._view_of(name)
        if view.started is None:
            self._futures.pop(name, None)
            return None
        return None if self._futures.get(name) is view.layout.outcome(view.started) else view

    async def _compute_future(self, view: NodeRing) -> None:
        assert view.started is not None
        outcome = view.layout.outcome(view.started)
        with suppress(Exception):  # the view's user gets the error. The listener must go on
            await call_in_thread(lambda: outcome.ring)
        self._futures[view.name] = outcome


class NodeViews:
    """The plans and nodes of a replica's state. ``machine`` returns the replica's state machine,
    and ``state`` the state that any thread may read."""

    def __init__(
        self,
        machine: Callable[[], MetadataMachine],
        state: Callable[[], MetadataState],
        built: BuiltRings,
    ) -> None:
        self._machine = machine
        self._state = state
        self._built = built
        self._plans = KeptPlans()
        self._views = KeptViews()
        self._views.jump(state())
        self.used_rings: Final = UsedRings(machine, self.node_ring)
        self.planned_slot = 0
        """The last slot that may have changed a plan."""
        self.probed_slot = 0
        """The last slot that may have written a probe, which asks nodes to show that they run."""

    def follow(self, state: MetadataState, step: SlotChanges | Reset) -> bool:
        """Note the ``step`` that has led to ``state``, before other threads can read that state.
        Returns True if the step concerns a plan, or the nodes of a store."""
        if isinstance(step, Reset):
            self._views.jump(state)
            if has_nodes := bool(state.nodes or self._state().nodes):
                self.planned_slot = self.probed_slot = state.slot
            return has_nodes
        changes = list(filter(concerns_nodes, step.changes))
        if not changes:
            return False
        self._views.follow(state, changes)
        for change in changes:
            if change.key.startswith(PLAN_PREFIX):
                self.planned_slot = state.slot
            elif change.new is not None and change.key.endswith(PROBE_SUFFIX):
                self.probed_slot = state.slot
        has_member = any(change.kind == "member" for change in changes)
        return self.planned_slot == state.slot or has_member or bool(state.nodes)

    def node_ring(self, name: str) -> NodeRing:
        """A ring with its nodes and their plans. Raises ``KeyError`` for an unknown name."""
        state, machine = self._state(), self._machine()
        ring = machine.ring_named(name)
        self._built.keep(machine.state, name, ring)  # readers need not build a second copy
        return self._views.of(state, name, ring, self.plans)

    @property
    def plans(self) -> tuple[Plan, ...]:
        """The changes of all rings that are under way."""
        return self._plans.of(self._state())

    def has_nodes_without_stamps(self, member: str) -> bool:
        """True if the ring of ``member`` has live nodes whose programs send no stamps (the version
        of the sender's view of the ring) with their requests and answers."""
        return self._views.has_nodes_without_stamps(ring_name_of(self._state().rings, member))
