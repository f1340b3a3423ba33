"""The machine of one node: its process, and the parts of its background work."""

from __future__ import annotations

from typing import Final

from trex_paxos.core.metadata.commands import NodeHold
from trex_paxos.core.metadata.nodes import copying, faults
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.core.node.fitness import Fitness
from trex_paxos.core.node.holding import Holding
from trex_paxos.core.node.part import Part
from trex_paxos.core.node.process import NodeProcess
from trex_paxos.core.node.reporting import Reporting
from trex_paxos.core.node.runner import Runner
from trex_paxos.core.node.transfers import Transfers


class NodeMachine:
    """The process ``me`` as the node of ``hold``, on leases of ``ttl_ms``. If its program
    ``deletes``, it is told what belongs to other nodes.

    Any thread may call ``next`` of :attr:`reporting` and :attr:`runner`, which can take seconds in
    a large ring. That of the other parts changes ``me``, and is quick after :meth:`prepare`."""

    def __init__(self, me: NodeProcess, hold: NodeHold, ttl_ms: int, *, deletes: bool) -> None:
        self.me: Final = me
        self.holding: Final = Holding(hold)
        self.fitness: Final = Fitness(ttl_ms)
        self.transfers: Final = Transfers(deletes)
        self.reporting: Final = Reporting()
        self.runner: Final = Runner()

    @property
    def parts(self) -> tuple[Part, ...]:
        """All parts."""
        return self.holding, self.fitness, self.transfers, self.reporting, self.runner

    def preparation(self, view: NodeRing) -> object:
        """All that :meth:`prepare` depends on. While this is equal, it need not be repeated."""
        row = self.me.row_in(view)
        plan_slot = 0 if view.started is None else view.started.slot
        return view.layout, plan_slot, row and row.state, self._needs_own_ranges(view)

    def prepare(self, view: NodeRing) -> None:
        """Let the layout of ``view`` compute and keep the ranges that the parts will ask for. That
        takes up to a second, and any thread may do it."""
        name = self.me.name
        if (row := view.members.get(name)) is not None and row.node and row.lease:
            copying.task_of(view, name)
        if self._needs_own_ranges(view):
            view.layout.ranges_of(name)

    def _needs_own_ranges(self, view: NodeRing) -> bool:
        return self.transfers.deletes or faults.fault_key(self.me.name) in view.config
