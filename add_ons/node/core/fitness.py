"""When a node takes itself out of the writes (ST14): if writers have reported it as failing, if
the process gives up its lease, or if its listener no longer follows the log.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from trex_paxos.core.metadata.commands import ConfigDelete, Member, Txn
from trex_paxos.core.metadata.nodes import faults, words
from trex_paxos.core.metadata.nodes.settings import report_after_ms_of
from trex_paxos.core.metadata.nodes.status import state_of_node, status_of
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.node.core.actions import Action, Outcome, ReadRing, Send, Sent, Wait
from trex_paxos.node.core.lapsing import LOOK_MS
from trex_paxos.node.core.part import Part
from trex_paxos.node.core.process import NodeProcess

STUCK_MS_MIN: Final = 5000
"""A view is stuck after one lease time without the stream, but never sooner than this."""
STUCK: Final = "its listener does not follow the log, although it reaches the voters"
STALL_TIMES: Final = 5
"""A reported node that is the source of a copy gets this many times ``report_after_ms`` to end the
copy.
"""
_EVENT: Final = "node.stepped.down"


class Fitness(Part):
    """The background task that takes a failing node out of the writes. Once the node has returned
    and worked for long enough, the task deletes the report of the fault.

    ``ttl_ms`` is the time to live of the node's leases.
    """

    ttl_ms: int
    unsettled: Txn | None = None
    """A step-down transaction with an unknown outcome.

    Only sending the same transaction again can settle the outcome.
    """
    unsettled_lease: int = 0
    settled_slot: int = 0
    """A slot after which none of this part's earlier transactions can take effect any more."""
    watched: tuple[int, int] = (0, 0)
    """The slot of the fault report against this node, and the time since which this task has
    watched that report.
    """
    read: NodeRing | None = None
    """The ring as just read from the voters."""

    def next(self, me: NodeProcess, view: NodeRing, now_ms: int) -> Action:
        """The action to carry out now. Unlike :meth:`Part.next`, a node whose listener is stuck
        does not wait until ``view`` shows the last transaction.
        """
        if self._is_stuck(me):
            self.needs_slot = 0  # a stuck view would never reach that slot
        return super().next(me, view, now_ms)

    def _is_stuck(self, me: NodeProcess) -> bool:
        return me.stuck_ms >= max(self.ttl_ms, STUCK_MS_MIN)

    def _next(self, me: NodeProcess, view: NodeRing, now_ms: int) -> Action:
        read, self.read = self.read, None
        if self.unsettled is not None and self.unsettled_lease == me.lease:
            return Send(self.unsettled, _EVENT)
        if not me.lease:
            return Wait()
        if self._is_stuck(me):
            return ReadRing() if read is None else self._while_stuck(me, read, now_ms)
        row = self._live_row(me, view)
        if row is None:
            return Wait(slot=self.settled_slot if view.slot < self.settled_slot else 0)
        if me.fault:
            return self._give_up(me, view, row, now_ms)
        fault = faults.fault_of(view, me.name)
        if fault is None:
            return Wait()
        if fault.is_held:
            return self._obey(me, view, row, fault) if faults.can_be_spared(view, row) else Wait()
        if fault.lease == me.lease:
            return self._while_reported(me, view, row, fault, now_ms)
        return self._outlive(view, row, fault, now_ms)

    def _while_reported(
        self, me: NodeProcess, view: NodeRing, row: Member, fault: faults.Fault, now_ms: int
    ) -> Action:
        """The next action of this node, whose member record is ``row``, while ``fault`` reports the
        node as failing. The node steps down from the writes only for a fault that still lasts.

        Each step down causes copies, and a copy may stall the source node, which must not step down
        in turn.
        """
        if fault.why == STUCK:  # the view was stuck, and follows the log again
            return Send(_deleting(view, row))
        if me.stored >= fault.slot:
            return _lapse(view, row, replace(fault, credit=words.CREDIT))
        is_new = self.watched[0] != fault.slot
        stood_ms = self._watch(fault.slot, now_ms)
        is_giving = bool(me.giving) and faults.has_copies(view)
        may_stall = is_giving and stood_ms < STALL_TIMES * report_after_ms_of(
            view.config, view.name
        )
        if may_stall or not faults.can_be_spared(view, row):
            return Wait(LOOK_MS)
        if is_new or is_giving:
            return self._obey(me, view, row, fault)
        return _lapse(view, row, fault)  # a writer reports a lasting fault again

    def _obey(self, me: NodeProcess, view: NodeRing, row: Member, fault: faults.Fault) -> Send:
        return self._step_down(me, faults.taking_out(view, row), faults.in_words(me.name, fault))

    def _watch(self, slot: int, now_ms: int) -> int:
        """The milliseconds since this task first saw the fault report of ``slot``.

        A new ``slot`` starts the count at 0.
        """
        if self.watched[0] != slot or now_ms < self.watched[1]:
            self.watched = slot, now_ms
        return now_ms - self.watched[1]

    def _live_row(self, me: NodeProcess, view: NodeRing) -> Member | None:
        """The node's member record, if ``view`` shows that the node has not stepped down; otherwise
        None. With a record, ``me.is_stepping_down`` is cleared.
        """
        row = me.row_in(view) if view.slot >= self.settled_slot else None
        if row is not None:
            me.is_stepping_down = False
        return row

    def _while_stuck(self, me: NodeProcess, view: NodeRing, now_ms: int) -> Action:
        """The next action of a node whose listener is stuck, and so no longer follows the log. The
        node steps down from the writes if it can be spared, and otherwise reports itself as
        failing.

        If all listeners are stuck, the store must still serve. So a node that is needed stays.
        """
        row = self._live_row(me, view)
        if row is None:
            return self._look_again(now_ms)
        if me.fault:
            return self._give_up(me, view, row, now_ms)
        report = faults.report_on(view, row, me.name, STUCK, now_ms)
        if faults.can_be_spared(view, row):
            return self._step_down(me, faults.taking_out(view, row, report), STUCK)
        known = faults.fault_of(view, me.name)
        if known is None or known.lease != me.lease:
            return Send(faults.reporting(view, row, report))
        return self._look_again(now_ms)

    def _look_again(self, now_ms: int) -> Wait:
        self._pause(STUCK_MS_MIN, now_ms)
        return Wait(STUCK_MS_MIN)

    def _give_up(self, me: NodeProcess, view: NodeRing, row: Member, now_ms: int) -> Send:
        report = faults.report_on(view, row, me.name, me.fault, now_ms)
        return self._step_down(me, faults.giving_up(view, row, report), me.fault)

    def _step_down(self, me: NodeProcess, txn: Txn, why: str) -> Send:
        me.is_stepping_down = True  # set first: after the step, writes go on without this node
        self.unsettled, self.unsettled_lease = txn, me.lease
        return Send(txn, _EVENT, why)

    def _outlive(self, view: NodeRing, row: Member, fault: faults.Fault, now_ms: int) -> Action:
        """The action that deletes the report of ``fault``, once the node has had all its data for
        long enough without a new report. Until then, a wait.
        """
        if status_of(row) != "current":
            return Wait()
        slot = max(fault.slot, state_of_node(row).since_slot)
        left_ms = faults.PROBATION_MS - self._watch(slot, now_ms)
        return Wait(left_ms) if left_ms > 0 else Send(_deleting(view, row))

    def _done(self, me: NodeProcess, action: Action, outcome: Outcome, now_ms: int) -> None:
        if isinstance(outcome, NodeRing):
            self.read = outcome
            if me.row_in(outcome) is None:
                me.down_slot = outcome.slot
        elif isinstance(outcome, Sent):
            self.unsettled, self.settled_slot = None, outcome.slot
            if not outcome.held:
                self._back_off(me, now_ms)
            elif isinstance(action, Send) and action.event == _EVENT:
                me.down_slot = outcome.slot


def _deleting(view: NodeRing, row: Member) -> Txn:
    return Txn((faults.unchanged(view, row.id),), (ConfigDelete(faults.fault_key(row.id)),))


def _lapse(view: NodeRing, row: Member, report: faults.Fault) -> Send:
    """The action that replaces the fault ``report`` against the node ``row`` by a *word*: a
    complaint that is only shown, and takes no node out of the writes.

    So a fault that comes and goes stays visible to operators.
    """
    deleting, showing = _deleting(view, row), words.showing(view, row, report, row.lease)
    return Send(Txn(deleting.compare, (*deleting.then, *showing.then)))
