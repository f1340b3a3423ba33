"""The part that holds a node's lease and checks the disk. Each new lease begins a return.

An attempt catches up with the voters, reads the disk's label, grants a lease, and sends the *hold*:
the transaction that puts the node on that lease. A node that is held stores a new label if the disk
needs one, and then checks the label regularly. When the lease is lost, the next attempt begins.

``holding_states`` has the states, their diagram and the tables of transitions. This module chooses
the action for each state, and turns views and outcomes into events.
"""

from __future__ import annotations

import math
from typing import Final

from msgspec.structs import replace

from trex_paxos.core.metadata.commands import (
    Compare,
    ConfigPut,
    Member,
    MemberCompare,
    NodeHold,
    NodeUpdate,
    Operation,
    Reason,
    Txn,
)
from trex_paxos.core.metadata.nodes import faults
from trex_paxos.core.metadata.nodes.status import state_of_node, why_taken
from trex_paxos.core.metadata.nodes.view import NodeRing, holder_key, holder_text
from trex_paxos.node.core.actions import (
    Action,
    AskVoters,
    Failed,
    Grant,
    LoadLabel,
    Outcome,
    Refuse,
    SaveLabel,
    Send,
    Sent,
    Wait,
)
from trex_paxos.node.core.holding_states import (
    PHASES,
    STANDINGS,
    Event,
    Phase,
    Standing,
    after,
)
from trex_paxos.node.core.labels import (
    Label,
    UnknownDataError,
    is_outdated,
    labelled_disk,
)
from trex_paxos.node.core.part import Part, spread
from trex_paxos.node.core.process import DATA_GONE, OTHER_LABEL, NodeProcess

LABEL_MS: Final = 2000
"""The interval at which an idle node checks that the label (the text that identifies the disk) is
still stored with the data.
"""


class Holding(Part):
    """The background task that gets a lease for a node, and a new lease whenever that one is lost.

    ``hold`` is the template of the operation that puts the node on a lease; its own ``lease`` is
    not used. ``hold.has_data`` is False if the disk was put back from a copy.
    """

    hold: NodeHold
    phase: Phase = Phase.NEW
    standing: Standing = Standing.STARTING
    lease: int = 0
    """The lease that the node is on, or that the process is trying to put the node on; 0: none."""
    own_leases: tuple[int, ...] = ()
    """The leases of this process that the node may be on."""
    predecessor: Member | None = None
    """The node's member record while the node is on the lease of another process.

    This process waits until that lease ends.
    """
    began_ms: int = 0
    """When the process began to wait for the next lease."""
    label: str | None = None
    """The text that identifies the disk, as read in this attempt to get a lease; None: not read."""
    sent: NodeHold | None = None
    """The operation last sent to put the node on a lease."""
    labelled_ms: int = 0
    """When the process last read the label, the text that identifies the disk."""
    held_slot: int = 0
    """The slot that has put the node on :attr:`lease`."""
    new_label: str = ""
    """The label (the text that identifies the disk) that the process has tried to store last."""

    @property
    def is_held(self) -> bool:
        """True if the log has put the node on :attr:`lease`."""
        return self.phase in (Phase.HELD, Phase.MAY_LABEL)

    @property
    def has_started(self) -> bool:
        """True if the start is over: this process has held the node's lease at some time, or has
        found that a fault or an operator keeps the node out of the writes.
        """
        return self.standing is not Standing.STARTING

    @property
    def has_joined(self) -> bool:
        """True if the log has put the node on a lease of this process at least once."""
        return self.standing is Standing.JOINED

    def _change_phase(self, event: Event) -> None:
        self.phase = after(PHASES, self.phase, event)

    def _next(self, me: NodeProcess, view: NodeRing, now_ms: int) -> Action:
        if self.is_held and (view.slot < self.held_slot or me.row_in(view) is not None):
            return self._tend_label(me, view, now_ms)
        if self.is_held or self.phase is Phase.NEW:
            self._begin_attempt(me, Event.LEASE_LOST if self.is_held else Event.STARTED)
            self.began_ms = now_ms
        action = self._attempt(me, view, now_ms)
        if isinstance(action, Refuse):
            self.label = None  # an operator may put the right disk back
        if self.phase is Phase.TRYING and isinstance(action, Wait):
            self._change_phase(Event.WAIT_BEGAN)
        elif self.phase is Phase.WAITING and not isinstance(action, Wait):
            self._change_phase(Event.WAIT_ENDED)
            self.label = None  # if reading the label fails, the old one must not count
        return action

    def _begin_attempt(self, me: NodeProcess, event: Event) -> None:
        self._change_phase(event)
        self.lease, self.label = 0, None
        me.lease, me.label, me.is_stepping_down, me.stuck_ms = 0, "", False, 0

    def _tend_label(self, me: NodeProcess, view: NodeRing, now_ms: int) -> Action:
        # Writers may see the lease before this node's view does, so the label does not wait.
        if not me.fault and not me.label:
            return self._label_disk(me, view)
        if view.slot < self.held_slot:
            return Wait(slot=self.held_slot)
        if me.fault:
            return Wait()
        since_ms = now_ms - self.labelled_ms
        return Wait(LABEL_MS - since_ms) if 0 <= since_ms < LABEL_MS else LoadLabel()

    def _label_disk(self, me: NodeProcess, view: NodeRing) -> Action:
        """The next action in storing a new label (the text that identifies the disk): first read
        the old label again, and then save the new one.

        Taking a lease may last long, and another disk may have been mounted meanwhile.
        """
        assert self.sent is not None
        if self.phase is Phase.HELD:
            return LoadLabel()
        self._change_phase(Event.SAVE_BEGAN)
        label = Label(me.cluster.hex(), view.name, me.name, self.sent.disk, self.held_slot)
        self.new_label = label.text
        return SaveLabel(label.text)

    # --- taking a lease ---------------------------------------------------------------------

    def _attempt(self, me: NodeProcess, view: NodeRing, now_ms: int) -> Action:
        own = view.members.get(me.name)
        if me.is_removed or me.is_deleting:  # a deletion could erase writes of the new epoch
            return Wait()
        if self.phase is Phase.CATCHING_UP:
            return AskVoters()
        if own is None and self._was_removed(me, view):
            me.is_removed = True
            return Wait()
        if own is not None and own.node is None:
            return Refuse(Reason.EXISTS, why_taken(own))
        if self.label is None:
            return LoadLabel()
        try:
            disk = self._known_disk(me, view)
        except UnknownDataError as error:
            return Refuse(Reason.INVALID, str(error))
        is_taken = own is not None and own.lease not in (0, *self.own_leases)
        self.predecessor = own if is_taken else None
        if self.predecessor is not None:
            return Wait(why=why_taken(self.predecessor))
        if (wait := self._wait_after_fault(me, view, now_ms)) is not None:
            self.standing = after(STANDINGS, self.standing, Event.FAULT_FOUND)
            return wait
        # The label is read again only now, because each outcome would end the wait.
        if self.phase is Phase.WAITING:
            return LoadLabel()
        if not self.lease:
            return Grant()
        return self._put_on_lease(me, view, disk)

    def _was_removed(self, me: NodeProcess, view: NodeRing) -> bool:
        """True if a plan has removed the node, which is not a member in ``view``.

        False if the node was only joining.
        """
        return self.has_joined and not view.disk_of(me.name)

    def _known_disk(self, me: NodeProcess, view: NodeRing) -> str | None:
        """The id of the disk that has the node's data; None if the node has no data.

        Raises :class:`UnknownDataError` for data that the ring does not know, which must never be
        served, copied or deleted (ST15).
        """
        disk = labelled_disk(view, me.cluster, me.name, self.label) if self.label else None
        return disk if self.hold.has_data and not me.has_lost_data else None

    def _wait_after_fault(self, me: NodeProcess, view: NodeRing, now_ms: int) -> Wait | None:
        """The wait before a node that was taken out of the writes (ST14) may take a lease again;
        None if there is no fault, or the pause is over.
        """
        fault = faults.fault_of(view, me.name)
        if fault is None:
            return None
        if fault.is_held:
            return Wait(why=faults.in_words(me.name, fault))
        began_ms = self.began_ms = min(self.began_ms, now_ms)  # the clock may have been set back
        if not self.has_joined:  # an earlier process has begun the pause
            own = view.members.get(me.name)
            began_ms = min(began_ms, max(fault.time_ms, state_of_node(own).since_ms if own else 0))
        pause_ms = spread(faults.pause_ms(view, me.name, fault), me.salt)
        left_ms = began_ms + pause_ms - now_ms
        if left_ms <= 0:
            return None
        again = f"It tries again within {math.ceil(pause_ms / 1000)} s"
        return Wait(left_ms, why=f"{faults.in_words(me.name, fault)}. {again}")

    def _put_on_lease(self, me: NodeProcess, view: NodeRing, disk: str | None) -> Send:
        own = view.members.get(me.name)
        if disk is None:
            # After a pause, this id shows a process that another process has been the node.
            new_disk = f"{me.salt}-{self.lease}"
            hold = replace(self.hold, lease=self.lease, has_data=False, disk=new_disk)
            self.hold = replace(self.hold, has_data=False)
        else:
            hold = replace(self.hold, lease=self.lease, has_data=True, disk=disk)
            if self.label and not is_outdated(view, me.name, self.label):
                me.label = self.label
        if self.has_joined and own is not None:  # the attributes in the log may be newer
            hold = replace(hold, attributes=None)
        self.sent = hold
        me.lease, me.fault, me.has_lost_data = self.lease, "", False
        return Send(hold_step(view, hold), "client.member.joined")

    def _done(self, me: NodeProcess, action: Action, outcome: Outcome, now_ms: int) -> None:
        if isinstance(action, Send):
            self._after_hold(me, outcome, now_ms)
        elif isinstance(outcome, Failed):
            return
        elif isinstance(action, AskVoters):
            self._change_phase(Event.CAUGHT_UP)
        elif isinstance(action, Grant):
            assert isinstance(outcome, int)
            self.lease, self.own_leases = outcome, (*self.own_leases, outcome)
        elif isinstance(action, SaveLabel):
            me.label = action.text
            self.hold = replace(self.hold, has_data=True)
        else:
            assert isinstance(outcome, str)
            self._take_label(me, outcome, now_ms)

    def _take_label(self, me: NodeProcess, text: str, now_ms: int) -> None:
        if self.is_held and not me.label:
            assert self.sent is not None
            is_same = text in (self.label, self.new_label)
            is_expected = is_same if text else not self.sent.has_data
            if is_expected:
                self._change_phase(Event.DISK_CONFIRMED)
            else:
                me.give_up(OTHER_LABEL if text else DATA_GONE)
        self.label, self.labelled_ms = text, now_ms
        me.show_label(text, self.lease)

    def _after_hold(self, me: NodeProcess, outcome: Outcome, now_ms: int) -> None:
        assert self.sent is not None
        if not isinstance(outcome, Sent) or not outcome.held:
            if isinstance(outcome, Sent):
                self._back_off(me, now_ms)
            self._begin_attempt(me, Event.HOLD_FAILED)
            return
        self._change_phase(Event.HOLD_APPLIED)
        self.standing = after(STANDINGS, self.standing, Event.HOLD_APPLIED)
        self.own_leases = (self.lease,)
        self.held_slot, self.needs_slot = outcome.slot, 0


def hold_step(view: NodeRing, hold: NodeHold) -> Txn:
    """The transaction that puts a node on a lease, and takes the node off any lease in ``view``.

    ``hold`` names the node and the new lease. The transaction does nothing if the node's record or
    fault report has changed since ``view``. It also writes the key that tells other nodes that
    this one sends stamps.
    """
    own = view.members.get(hold.id)
    compare: list[Compare] = [faults.unchanged(view, hold.id)]
    then: list[Operation] = [hold]
    if own is None:
        compare.append(MemberCompare(hold.id, exists=False))
    else:
        compare.append(MemberCompare(hold.id, slot=own.updated_slot))
        if own.lease:
            then.insert(0, NodeUpdate(hold.id, "down"))
    then.append(ConfigPut(holder_key(hold.id), holder_text(hold.lease, hold.disk)))
    return Txn(tuple(compare), tuple(then))
