"""The voters: one list of slots, the leases' timers, and requests whose outcome may be unknown."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import NamedTuple, TypeVar

from tests.add_ons.node.simulation.tasks import Signal, Tasks, sleep
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.nodes.view import KeptViews, NodeRing, concerns_nodes
from trex_paxos.core.metadata.plans import KeptPlans, Plan
from trex_paxos.core.metadata.rings import ring_of
from trex_paxos.core.metadata.rings.places import place_of
from trex_paxos.core.metadata.rings.ring import EMPTY_RING, Ring, settings_of
from trex_paxos.core.metadata.state import EMPTY, MetadataState
from trex_paxos.node.core.actions import AskApplied

CLUSTER = b"this cluster"
TTL_MS = 3000
PATIENCE_MS = 1000
"""How long a client waits for the voters."""
BEGAN_MS = 1_800_000_000_000
"""The time since 1970 at which each history begins."""

T = TypeVar("T")


class Slot(NamedTuple):
    """What a listener has after it has applied a slot."""

    state: MetadataState
    ring: Ring
    plans: tuple[Plan, ...]
    concerns_nodes: bool
    changes: tuple[c.Change, ...] = ()


class Voters:
    """They are away while they are among the paused owners of ``tasks``."""

    def __init__(self, tasks: Tasks) -> None:
        self.slots = [Slot(EMPTY, EMPTY_RING, (), concerns_nodes=False)]
        self.watchers: list[Callable[[], object]] = []
        """Each is called after each slot."""
        self.applied: Counter[int] = Counter()
        """The slot that the holder of each lease has applied."""
        self.unreachable: set[str] = set()
        """The processes whose requests do not arrive."""
        self._tasks = tasks
        self._machine = MetadataMachine()
        self._machine.slot_time_ms = lambda: BEGAN_MS + tasks.now_ms
        self._views, self._plans = KeptViews(), KeptPlans()
        self._ends_ms: dict[int, int] = {}
        self.view: NodeRing = self._views.of(EMPTY, "", EMPTY_RING, ())

    def commit(self, command: c.Command) -> c.Outcome:
        """Apply ``command`` in the next slot."""
        machine, ring, number = self._machine, self.slots[-1].ring, len(self.slots)
        result = c.decode_result(machine.apply(number, c.encode_command(command)))
        state, changes = machine.state, machine.changes
        has_moved = any(place_of(each.old) != place_of(each.new) for each in changes)
        if not ring.members or has_moved or ring.settings != settings_of(state.config):
            ring = ring_of(state)
        slot = Slot(state, ring, self._plans.of(state), any(map(concerns_nodes, changes)), changes)
        self.slots.append(slot)
        self.view = self._views.of(state, "", ring, slot.plans)
        if slot.concerns_nodes:
            self._tasks.note("slot", number, getattr(command, "then", command))
        for watcher in tuple(self.watchers):
            watcher()
        return result

    async def ask(self, name: str, point: str, work: Callable[[], T]) -> T:
        """Have the voters do ``work`` for the process ``name``. They may do it long after that has
        got a ``ConnectionError``, or has died."""
        tasks, results, answered = self._tasks, [], Signal(self._tasks)

        async def arrive() -> None:
            await tasks.lag(point, name)
            result = work()
            await tasks.lag("outcome", name)
            results.append(result)
            answered.set()

        if name not in self.unreachable:
            tasks.start(arrive(), self)
        await answered.wait(1 if tasks.has_mishap() else PATIENCE_MS)
        if not results:
            raise ConnectionError("the voters have not answered")
        return results[0]

    def behind(self, question: AskApplied) -> tuple[str, ...]:
        """The answer to ``question``. A node's successor may have reported in its place."""

        def has_applied(member: c.Member) -> bool:
            row = self.view.members.get(member.id)
            leases = (member.lease, row.lease) if row else (member.lease,)
            return any(self.applied[lease] >= question.slot for lease in leases if lease)

        return tuple(each.id for each in question.members if not has_applied(each))

    # --- leases -----------------------------------------------------------------------------

    def grant(self) -> int:
        lease = self.commit(c.LeaseGrant(TTL_MS)).slot
        self._ends_ms[lease] = self._tasks.now_ms + TTL_MS
        self._tasks.start(self._watch(lease), self)
        return lease

    def renew(self, lease: int) -> bool:
        if lease in self._ends_ms:
            self._ends_ms[lease] = self._tasks.now_ms + TTL_MS
        return lease in self._ends_ms

    def expire(self, lease: int) -> None:
        if self._ends_ms.pop(lease, None) is not None:
            self.commit(c.LeaseExpire(lease))

    async def _watch(self, lease: int) -> None:
        while (left_ms := self._ends_ms.get(lease, 0) - self._tasks.now_ms) > 0:
            await sleep(left_ms)
        self.expire(lease)

    # --- outages ----------------------------------------------------------------------------

    @property
    def are_away(self) -> bool:
        return self in self._tasks.paused

    def go_away(self) -> None:
        self._tasks.paused.add(self)

    def come_back(self) -> None:
        """A new leader gives each lease its whole time again."""
        for lease in self._ends_ms:
            self.renew(lease)
        self._tasks.resume(self)
