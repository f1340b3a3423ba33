"""The machine of one node: the state of the process, and the parts of the background work."""

from __future__ import annotations

from typing import Final

from trex_paxos.core.metadata.commands import NodeHold
from trex_paxos.core.metadata.nodes import copying, faults, notes, words
from trex_paxos.core.metadata.nodes.view import NodeRing, holder_key
from trex_paxos.core.metadata.plans import fetched_key
from trex_paxos.node.core.asking import Asking
from trex_paxos.node.core.fitness import Fitness
from trex_paxos.node.core.holding import Holding
from trex_paxos.node.core.lapsing import Lapsing
from trex_paxos.node.core.part import Part
from trex_paxos.node.core.process import NodeProcess
from trex_paxos.node.core.reporting import Reporting
from trex_paxos.node.core.runner import Runner
from trex_paxos.node.core.showing import Showing
from trex_paxos.node.core.transfers import Transfers


class NodeMachine:
    """The state machine of a node: the state ``me`` of the process, and the *parts*, which are the
    node's background tasks.

    ``hold`` describes the node, and ``ttl_ms`` is the time to live of its leases. With ``deletes``,
    the program is asked to delete the ranges that belong to other nodes.

    Any thread may call ``next`` of :attr:`reporting` and :attr:`runner`, which can take seconds in
    a large ring. ``next`` of the other parts changes ``me``, and is quick after :meth:`prepare`.
    """

    def __init__(self, me: NodeProcess, hold: NodeHold, ttl_ms: int, *, deletes: bool) -> None:
        self.me: Final = me
        self.holding: Final = Holding(hold)
        self.fitness: Final = Fitness(ttl_ms)
        self.transfers: Final = Transfers(deletes)
        self.reporting: Final = Reporting()
        self.lapsing: Final = Lapsing()
        self.runner: Final = Runner()
        self.showing: Final = Showing(self.transfers, hold.zone)
        self.asking: Final = Asking(ttl_ms)

    @property
    def parts(self) -> tuple[Part, ...]:
        """The state machines of all the node's background tasks."""
        return (
            self.holding,
            self.fitness,
            self.transfers,
            self.reporting,
            self.lapsing,
            self.runner,
            self.showing,
            self.asking,
        )

    def is_woken(self, before: NodeRing, view: NodeRing) -> bool:
        """True if the node's waiting background tasks must look at ``view``, which follows
        ``before``.

        In a large ring, most changes concern other nodes, and an idle node can ignore them.
        """
        return not self._is_at_rest(view) or self._own(view) != self._own(before)

    def _is_at_rest(self, view: NodeRing) -> bool:
        """True if nothing that the node's background tasks may be waiting for depends on other
        nodes.
        """
        me = self.me
        if me.row_in(view) is None or view.runner == me.name:
            return False
        if faults.fault_key(me.name) in view.config:  # a reported node waits until it can be spared
            return False
        if self.transfers.progress.task != (0, 0):  # a copy may be waiting for a source
            return False
        # A deletion waits for returns, but also for the end of a plan.
        return not self.transfers.deletes or me.tidied is view.layout or view.started is not None

    def _own(self, view: NodeRing) -> object:
        """All that the background tasks of an idle node read of ``view``, as a value to compare
        with that of another view.
        """
        name = self.me.name
        keys = [holder_key(name), faults.fault_key(name), notes.asked_key(name)]
        keys += map(words.word_key, (name, *self.me.accused))
        if view.started is not None:
            keys.append(fetched_key(view.started, name))
        entries = [view.config.get(key) for key in keys]
        return view.layout, view.plans, view.members.get(name), entries

    def preparation(self, view: NodeRing) -> object:
        """All that :meth:`prepare` depends on.

        While this value stays equal, :meth:`prepare` need not be called again.
        """
        row = self.me.row_in(view)
        plan_slot = 0 if view.started is None else view.started.slot
        return view.layout, plan_slot, row and row.state, self._needs_own_ranges(view)

    def prepare(self, view: NodeRing) -> bool:
        """Let the layout of ``view`` compute and cache the token ranges that the node's background
        tasks will ask for.

        The work takes up to a second, and may run in any thread. Returns True if the running plan
        (a change of the ring) takes ranges from this node, and so waits until the node has reported
        its applied slot (ST9).
        """
        name = self.me.name
        if (row := view.members.get(name)) is not None and row.node and row.lease:
            copying.task_of(view, name)
        if self._needs_own_ranges(view):
            view.layout.ranges_of(name)
        return view.loses_ranges(name)

    def _needs_own_ranges(self, view: NodeRing) -> bool:
        return self.transfers.deletes or faults.fault_key(self.me.name) in view.config
