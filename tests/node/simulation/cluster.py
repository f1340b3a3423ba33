"""The voters' log, the nodes' disks, and the claim that no acknowledged write is lost."""

from __future__ import annotations

import random
from collections import Counter, defaultdict
from collections.abc import Collection
from dataclasses import dataclass, field

from tests.node.simulation.tasks import Tasks, until
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.awaited import is_awaited
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.nodes.copying import accepts_loss
from trex_paxos.core.metadata.nodes.status import status_of
from trex_paxos.core.metadata.nodes.view import KeptViews, NodeRing
from trex_paxos.core.metadata.places import place_of
from trex_paxos.core.metadata.plans import KeptPlans
from trex_paxos.core.metadata.ring import EMPTY_RING
from trex_paxos.core.metadata.rings import ring_of
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.voters.driver.errors import Rejected

KEYS = tuple(f"key-{number}" for number in range(8))
SLOT_MS = 100


@dataclass
class Disk:
    """The numbers of the writes of each key. A store keeps only the newest, which would hide the
    loss of an older one. It ``is_blank`` until the log knows that it has lost its data."""

    writes: defaultdict[str, set[int]] = field(default_factory=lambda: defaultdict(set))
    is_blank: bool = True


class Cluster:
    """All that outlasts a process. It also stands in for each node's client."""

    def __init__(self, seed: int) -> None:
        self.chance = random.Random(seed)
        self.tasks = Tasks(self.chance)
        self.disks: defaultdict[str, Disk] = defaultdict(Disk)
        self.running: dict[str, object] = {}
        """The process that answers at the address of each node."""
        self.reported: Counter[int] = Counter()
        """The slot that the holder of each lease has applied."""
        self.acknowledged: dict[str, set[int]] = {key: set() for key in KEYS}
        self.seen: Counter[str] = Counter()
        """How often each case has occurred."""
        self.runs_plans = True
        """Whether the runner among the nodes takes the steps of plans."""
        self.story: list[str] = []
        self._machine = MetadataMachine()
        self._machine.slot_time_ms = lambda: self.now_ms
        self._kept_views, self._kept_plans = KeptViews(), KeptPlans()
        self.views = [self._kept_views.of(EMPTY, "", EMPTY_RING, ())]
        """The view after each slot."""
        self._complete: list[tuple[str, str]] = []
        """Each key with each node that the log takes to have all its writes."""

    @property
    def view(self) -> NodeRing:
        return self.views[-1]

    @property
    def now_ms(self) -> int:
        return SLOT_MS * len(self.views)

    def note(self, case: str, *details: object) -> None:
        self.seen[case] += 1
        self.story.append(" ".join(map(str, (f"{self.view.slot}:", case, *details))))

    # --- the voters -------------------------------------------------------------------------

    def commit(self, command: c.Command) -> c.Outcome:
        """Apply ``command`` in the next slot."""
        machine, before = self._machine, self.view
        result = c.decode_result(machine.apply(len(self.views), c.encode_command(command)))
        state, ring = machine.state, before.layout.ring
        is_placed = any(place_of(each.old) != place_of(each.new) for each in machine.changes)
        if is_placed or not ring.members:
            ring = ring_of(state)
        self.views.append(self._kept_views.of(state, "", ring, self._kept_plans.of(state)))
        if machine.changes:
            self.note("slot", getattr(command, "then", command))
            self._after_change(before, self.view)
        return result

    async def execute(self, command: c.Command) -> c.Outcome:
        """Send ``command``. It arrives at some time, also if its sender has died by then."""
        results = []

        async def arrive() -> None:
            results.append(self.commit(command))

        self.tasks.start(arrive())
        await until(lambda: results)
        if isinstance(results[0], c.RejectedResult):
            raise Rejected(results[0].reason, results[0].detail)
        return results[0]

    async def txn(self, compare: Collection[c.Compare], then: Collection[c.Operation]) -> c.Outcome:
        return await self.execute(c.Txn(tuple(compare), tuple(then)))

    async def wait_applied(
        self, slot: int, ring: str = "", only: Collection[str] | None = None
    ) -> None:
        """Wait until each live node has applied ``slot``, or is no longer on its lease."""
        assert ring == self.view.name
        live = [each for each in self.view.nodes if is_awaited(each)]
        rows = [each for each in live if only is None or each.id in only]

        def is_behind(row: c.Member) -> bool:
            if self.reported[row.lease] >= slot:
                return False
            now = self.view.members.get(row.id)
            return now is not None and now.lease == row.lease

        await until(lambda: not any(map(is_behind, rows)))

    # --- what must hold ---------------------------------------------------------------------

    def check(self) -> None:
        """Every current owner and every source has each acknowledged write, unless it has lost its
        disk and the log cannot know that yet."""
        for key, name in self._complete:
            disk = self.disks[name]
            lacking = self.acknowledged[key] - disk.writes[key]
            if lacking and not disk.is_blank:
                status = status_of(self.view.members[name])
                raise AssertionError(f"{name} ({status}) lacks the writes {lacking} of {key}")

    def _after_change(self, before: NodeRing, view: NodeRing) -> None:
        self._complete = []
        for key in KEYS:
            names = {row.id for row in view.readers(key)}
            names.update(row.id for row in view.sources(view.layout.ring.replicas(key)))
            self._complete += [(key, name) for name in sorted(names)]
        has_moved = view.layout is not before.layout and view.layout.ring.members > 0
        if has_moved:
            assert before.started is not None, "the ring has changed without a plan"
            self._note_finished(before)
        for key in KEYS:
            for row in view.readers(key):
                is_new = row.id not in [each.id for each in before.readers(key)]
                if is_new and _may_lose(before, row.id, by_plan=has_moved):
                    self.acknowledged[key] &= self.disks[row.id].writes[key]

    def _note_finished(self, before: NodeRing) -> None:
        plan = before.started
        self.note(f"finished {plan.change}")
        if plan.is_automatic:
            self.note("removed by the ring")
        for name in before.layout.outcome(plan).gainers:
            if (status := status_of(before.members[name])) in ("down", "returning"):
                self.note(f"finished with a gainer that is {status}")


def _may_lose(view: NodeRing, name: str, *, by_plan: bool) -> bool:
    """Whether an operator has agreed that ``name`` becomes a current owner without all writes."""
    if by_plan:
        return accepts_loss(view, view.started)
    return view.members[name].node.accepts_loss
