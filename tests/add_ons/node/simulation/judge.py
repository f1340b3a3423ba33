"""What must never happen, whatever the faults.

After a write is acknowledged, no read returns "absent", nor a value that any node had stored before
that write began. The judge also looks at the disks of all current owners and sources, as if each
were read at each moment. Only an operator's consent excuses a loss.
"""

from __future__ import annotations

from itertools import count
from typing import NamedTuple

from tests.add_ons.node.simulation.disks import KEYS, Disk, Row
from tests.add_ons.node.simulation.tasks import Tasks
from tests.add_ons.node.simulation.voters import Voters
from trex_paxos.core.metadata.nodes.copying import accepts_loss
from trex_paxos.core.metadata.nodes.status import status_of
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.core.metadata.plans import Plan


class Promise(NamedTuple):
    """The write of ``row``, from the moment at which it ``began`` until it was ``acknowledged``."""

    began: int
    acknowledged: int
    row: Row


class Shown(NamedTuple):
    """A disk as a process has found it, when it had been wiped ``wipes`` times."""

    disk: Disk
    wipes: int


def _renaming(before: NodeRing, view: NodeRing) -> Plan | None:
    """The plan of ``before`` that has ended without having been started, if there is one."""
    gone = (plan for plan in before.plans if plan.member not in view.members)
    renamings = (plan for plan in gone if plan.successor and plan.step == "prepared")
    return next((plan for plan in renamings if plan.member in before.members), None)


class Judge:
    def __init__(self, tasks: Tasks, voters: Voters) -> None:
        self.disks: list[Disk] = []
        """All that there are, also those that no node has now."""
        self.shown: dict[int, Shown] = {}
        """The disk with which a process has asked for each lease."""
        self.known: dict[str, Shown] = {}
        """The disk for which the log's row of each node stands."""
        self._tasks = tasks
        self._voters = voters
        self._view = voters.view
        self._moments = count(1)
        self._stored: dict[int, int] = {}
        """The moment at which a node first stored each value."""
        self._promises: dict[str, list[Promise]] = {key: [] for key in KEYS}
        self._complete: dict[str, list[str]] = {key: [] for key in KEYS}
        """The nodes that the log takes to have all writes of each key."""
        self._without_source = dict.fromkeys(KEYS, 0)
        """The last slot in which each key had no live source."""
        self._given_up = dict.fromkeys(KEYS, 0)
        """The last slot in which the sources of each key were given up."""
        voters.watchers.append(self._after_slot)

    def now(self) -> int:
        """A moment. Each is later than all before."""
        return next(self._moments)

    # --- values -----------------------------------------------------------------------------

    def stored(self, name: str, key: str, row: Row) -> None:
        self._tasks.note("stored", key, row, "at", name)
        self._stored.setdefault(row.value, self.now())

    def acknowledged(self, name: str, key: str, row: Row, began: int, slot: int) -> None:
        """``slot`` is that of the view in which the write has got its version. Nodes that were
        given up may still run, and serve those who have not heard of that either."""
        self._tasks.note("acknowledged", key, row, "by", name, "as of", slot)
        if slot < self._given_up[key]:
            self._tasks.note("written to nodes that were given up")
            return
        self._promises[key].append(Promise(began, self.now(), row))
        self.check_disks(key)

    def read(self, name: str, key: str, row: Row | None, began: int, slot: int) -> None:
        """The node ``name`` has answered a read, whose reader had the view of ``slot``."""
        self._tasks.note("read", key, row, "at", name, "as of", slot)
        assert row is None or row.value in self._stored, f"{name} has served foreign data"
        if slot < self._given_up[key] and name not in self._complete[key]:
            self._tasks.note("read from a node that was given up")
            return
        if broken := self._broken(key, row, began):
            raise AssertionError(f"a read of {key} at {name} returns {row} after {broken.row}")

    def check_disks(self, key: str) -> None:
        for name in self._complete[key]:
            disk, wipes = self.known[name]
            row = disk.rows.get(key)
            if disk.wipes == wipes and (broken := self._broken(key, row, self.now())):
                status = status_of(self._view.members[name])
                raise AssertionError(f"{name} ({status}) has {row} of {key} after {broken.row}")

    def _broken(self, key: str, row: Row | None, at: int) -> Promise | None:
        """The promise that a read breaks which begins ``at`` that moment, and returns ``row``."""
        stored = 0 if row is None else self._stored.get(row.value, 0)
        for promise in reversed(self._promises[key]):
            if promise.acknowledged < stored:
                break
            if promise.acknowledged < at and stored < promise.began:
                return promise
        return None

    # --- disks ------------------------------------------------------------------------------

    def touched(self, name: str, lease: int, disk: Disk, how: str) -> None:
        """The node ``name`` on ``lease`` has served, deleted or labelled what is on ``disk``."""
        assert name in (disk.node or name, disk.heir), f"{name} has {how} the data of {disk.node}"
        assert not 0 < disk.removed_slot < lease, f"{name} has {how} the data of a removed node"

    def labelled(self, name: str, lease: int, disk: Disk) -> None:
        self.touched(name, lease, disk, "labelled")
        row = self._view.members.get(name)
        if row is not None and row.lease == lease:
            disk.node, self.known[name] = name, Shown(disk, disk.wipes)

    def _take_disk(self, name: str, shown: Shown) -> None:
        self.known[name] = shown
        disk, plans = shown.disk, self._view.plans
        is_replaced = any((each.member, each.successor) == (disk.node, name) for each in plans)
        if disk.heir == name or is_replaced:
            disk.node, disk.heir, disk.removed_slot = name, disk.node, 0

    # --- slots ------------------------------------------------------------------------------

    def taken_out(self, before: NodeRing) -> None:
        """The last slot was a step because of a report, and ``before`` the view before it."""
        view = self._view
        for row in before.nodes:
            if row.state == "up" and not view.is_current(row.id):
                self._tasks.note("taken out", row.id)
                for each in view.layout.ranges_of(row.id):
                    left = [name for name in each.replicas if view.is_current(name)]
                    assert len(left) >= view.min_current, f"without {row.id}, only {left} are left"

    def _after_slot(self) -> None:
        before, view = self._view, self._voters.view
        self._view = view
        if not self._voters.slots[-1].concerns_nodes:
            return
        for row in view.nodes:
            if row.lease in self.shown:
                self._take_disk(row.id, self.shown.pop(row.lease))
        has_moved = view.layout is not before.layout and bool(before.nodes)
        if has_moved and (plan := _renaming(before, view)) is not None:
            self._after_renaming(before, plan)
        elif has_moved and (before.started or view.layout.ring.members):
            self._after_plan(before)
        for key in KEYS:
            owners = view.layout.ring.replicas(key)
            readers, sources = [row.id for row in view.readers(key)], view.sources(owners)
            self._complete[key] = sorted({*readers, *(row.id for row in sources)})
            if not owners:  # an operator has removed the last node
                self._promises[key], self._given_up[key] = [], view.slot
            for name in sorted(set(readers) - {row.id for row in before.readers(key)}):
                if self._may_lose(before, name, key, by_plan=has_moved):
                    self._excuse(key, self.known[name].disk.rows.get(key))
            if not any(row.lease for row in sources):
                self._without_source[key] = view.slot
            self.check_disks(key)

    def _after_plan(self, before: NodeRing) -> None:
        plan = before.started
        assert plan is not None, "the ring has changed without a plan"
        self._tasks.note(f"finished {plan.change}")
        if plan.others:
            self._tasks.note("several have left")
        if self._view.min_current > before.min_current:
            self._tasks.note("m has risen by a plan")
        if plan.is_automatic:
            self._tasks.note("removed by the ring")
        for name in before.layout.outcome(plan).gainers:
            if (status := status_of(before.members[name])) in ("down", "returning"):
                self._tasks.note(f"finished with a gainer that is {status}")
        self._remove_disks(plan)

    def _after_renaming(self, before: NodeRing, plan: Plan) -> None:
        self._tasks.note("renamed")
        for key in KEYS:
            owners = before.layout.ring.replicas(key)
            renamed = {plan.successor if name == plan.member else name for name in owners}
            assert set(self._view.layout.ring.replicas(key)) == renamed, f"{key} has moved"
        self._remove_disks(plan)

    def _remove_disks(self, plan: Plan) -> None:
        for disk in self.disks:
            if disk.node in plan.leavers and not disk.removed_slot:
                disk.removed_slot = self._view.slot

    def _may_lose(self, view: NodeRing, name: str, key: str, *, by_plan: bool) -> bool:
        """Whether an operator has let ``name`` go on without a source, and ``key`` had none."""
        node = view.members[name].node
        has_consent = accepts_loss(view, view.started) if by_plan else node.accepts_loss
        return has_consent and self._without_source[key] >= node.epoch

    def _excuse(self, key: str, kept: Row | None) -> None:
        """Forget the writes of ``key`` that are newer than what its new owner has ``kept``."""
        self._tasks.note("given up", key, kept)
        version = "" if kept is None else kept.version
        self._promises[key] = [each for each in self._promises[key] if each.row.version <= version]
        self._given_up[key] = self._view.slot
