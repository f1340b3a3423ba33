"""The part that copies the ranges that a node lacks, and deletes ranges of other nodes.

Both tasks are in one part, so a copy never begins before a deletion has ended. A deletion also
waits for the copies that were given up, and are still running.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable

import msgspec

from trex_paxos.core.metadata.commands import ConfigDeleteRange, KeyPut, Member, NodeUpdate, Txn
from trex_paxos.core.metadata.nodes import copying
from trex_paxos.core.metadata.nodes.copying import CopyTask
from trex_paxos.core.metadata.nodes.notes import WaitNote
from trex_paxos.core.metadata.nodes.ranges import TokenRanges
from trex_paxos.core.metadata.nodes.status import state_of_node
from trex_paxos.core.metadata.nodes.view import NAMES_SHOWN, NodeRing, named
from trex_paxos.core.metadata.plans import probe_key
from trex_paxos.node.core.actions import (
    Action,
    AskApplied,
    Copied,
    Copy,
    Delete,
    Failed,
    LoadLabel,
    Outcome,
    Pairs,
    Send,
    Sent,
    SourceCopy,
    Wait,
)
from trex_paxos.node.core.part import PAUSE_MS_MIN, Part
from trex_paxos.node.core.process import NodeProcess
from trex_paxos.node.core.runner import Informed
from trex_paxos.node.core.stamps import StampedRequest, StampError, answer_in, request_text


class Progress(msgspec.Struct, omit_defaults=True):
    """How far a node has come with copying the ranges that it lacks.

    ``task`` identifies the work (``CopyTask.ticket``). When that value changes, copying starts
    again.
    """

    task: tuple[int, int] = (0, 0)
    informed: Informed = msgspec.field(default_factory=Informed)
    """The nodes that have applied the slot at which the copying node began its epoch, and so send
    that node all later writes.
    """
    made: tuple[SourceCopy, ...] = ()
    """Finished copies whose requests carried no stamp, so that the answer does not prove which
    process gave it.

    Such a copy counts once the source is known to have outlived it.
    """
    probe_slot: int = 0
    """The slot of the probe, a key written after the copies in ``made`` ended; 0 if the probe is
    not written yet, or is deleted again.
    """
    outlived: Informed = msgspec.field(default_factory=Informed)
    have: Pairs = ()
    """The ranges whose copies count as complete."""
    failures: dict[str, int] = {}
    """How many copies from each source have failed."""


class Transfers(Part):
    """The background task that copies ranges, reports finished copies to the voters, and deletes
    ranges.

    The program is asked to delete only with ``deletes``. The task also remembers whom the node
    waits for, which ``showing`` reports to operators.
    """

    deletes: bool = True
    lease: int = 0
    progress: Progress = msgspec.field(default_factory=Progress)
    plan_slot: int = 0
    """The slot of the plan (a change of the ring) for which the node is about to copy."""
    requests: int = 0
    deleted: bytes = b""
    """A digest of the ranges deleted last; empty if the node may have got writes for them since."""
    is_label_checked: bool = False
    error: str = ""
    """Why the last copy or deletion has failed; "" if there was no failure."""
    awaited: WaitNote | None = None
    """The nodes that this node waits for, and why."""
    awaited_since_ms: int = 0
    is_copying: bool = False
    """True if :attr:`awaited` is about a copy."""

    def next(self, me: NodeProcess, view: NodeRing, now_ms: int) -> Action:
        """The action to carry out now, as in :meth:`Part.next`. Also keeps :attr:`awaited`, what
        the node is waiting for, up to date.
        """
        action = super().next(me, view, now_ms)
        is_pause = isinstance(action, Wait) and bool(action.ms)
        if isinstance(action, Copy):
            sources = tuple(each.source for each in action.copies)
            self._await(f"Copying from {named(sources)}", sources, now_ms)
            self.is_copying = True
        elif not is_pause and (self.is_copying or not isinstance(action, AskApplied)):
            self.awaited, self.is_copying = None, False
        return action

    def _await(self, why: str, members: tuple[str, ...], now_ms: int) -> None:
        note = WaitNote(why, members[:NAMES_SHOWN])
        if note != self.awaited:
            self.awaited, self.awaited_since_ms = note, now_ms

    def wants(self, me: NodeProcess, view: NodeRing, copy: SourceCopy) -> bool:
        """True if ``copy``, of the last action, is still worth beginning or waiting for: both nodes
        are still on their leases, and the return or the change of the ring that needs the copy is
        still under way.
        """
        row, source = me.row_in(view), view.members.get(copy.source)
        if row is None or source is None or source.lease != copy.lease:
            return False
        epoch, plan_slot = self.progress.task
        is_plan_on = view.started is not None and view.started.slot == plan_slot
        return state_of_node(row).epoch == epoch and (not plan_slot or is_plan_on)

    def _next(self, me: NodeProcess, view: NodeRing, now_ms: int) -> Action:  # noqa: ARG002
        is_label_checked, self.is_label_checked = self.is_label_checked, False
        if me.row_in(view) is None or not me.is_working:
            return Wait()
        if view.started is not None or self.lease != me.lease:
            # A cancelled plan leaves writes behind, and the node may have missed such a plan.
            self.lease, self.deleted, me.tidied, me.layout = me.lease, b"", None, None
        task = copying.task_of(view, me.name)
        if task is None:
            self.progress = Progress()
            action = self._delete(me, view, is_label_checked=is_label_checked)
            if isinstance(action, Wait):
                self.error = ""
            return action
        if task.ticket != self.progress.task:
            if task.plan is not None:
                # The node may have deleted these very ranges, with writes that are still under way.
                self.plan_slot = task.plan.slot
                return Send(copying.new_epoch(task.member))
            self.progress = Progress(task.ticket)
        return self._prove(me, view) or self._copy(
            me, view, task, is_label_checked=is_label_checked
        )

    # --- copying ----------------------------------------------------------------------------

    def _copy(
        self, me: NodeProcess, view: NodeRing, task: CopyTask, *, is_label_checked: bool
    ) -> Action:
        progress = self.progress
        have = TokenRanges(progress.have)
        copies, obstacle = copying.copies_of(view, task, have, progress.failures)
        sources = [view.members[name] for name in copies]
        awaited = view.without_stamps  # ST4
        if question := progress.informed.question(task.ticket[0], awaited, me.name):
            return question
        if copies:
            return Copy(tuple(self._request(me, view, each, copies[each.id]) for each in sources))
        if obstacle is not None:
            return Wait(why=obstacle.why)
        if not is_label_checked:
            return LoadLabel()  # if the copies are lost, the sources must not delete the data
        self.error = ""
        return Send(copying.report_of(task), "node.ranges.copied")

    def _request(
        self, me: NodeProcess, view: NodeRing, source: Member, ranges: TokenRanges
    ) -> SourceCopy:
        stamp = ""
        if view.carries_stamps(source):
            self.requests += 1
            request_id = f"{me.salt}{self.requests}"
            request = StampedRequest("copy", source.id, source.lease, view.stamp, request_id)
            stamp = request_text(request, me.cluster)
        return SourceCopy(source.id, source.lease, tuple(ranges), stamp)

    def _prove(self, me: NodeProcess, view: NodeRing) -> Action | None:
        """Count finished copies as complete once their sources are known to have outlived them.
        Returns the next action of that check; None when the check is over.

        This is for copies whose answers do not identify the process. Without the check, a process
        that was just started with an empty disk could have answered at a source's address. A source
        with a listener proves that it still runs by applying a key that is written after the copy.
        Any other source has compared the lease in the request.
        """
        progress, key = self.progress, probe_key(me.name)
        made = _of_live(view, progress.made)
        sources = [view.members[each.source] for each in made]
        if progress.probe_slot:
            question = progress.outlived.question(progress.probe_slot, sources, me.name)
            # The view after this step shows whether a successor has applied the probe.
            return question or Send(Txn((), (ConfigDeleteRange(key, key + "\0"),)))
        is_probed = progress.outlived.slot > 0
        if not is_probed and any(state_of_node(each).listens for each in sources):
            return Send(Txn((), (KeyPut(key, "", me.lease),)))
        progress.have += tuple(pair for each in made for pair in each.ranges)
        progress.made, progress.outlived = (), Informed()
        return None

    def _take_copies(self, copies: Iterable[SourceCopy], outcome: Copied) -> str:
        """Record the ``outcome`` of ``copies``. Returns the first error; "" if there is none."""
        progress, errors = self.progress, dict(outcome.errors)
        for copy in copies:
            if copy.source not in outcome.answers:
                continue
            if not copy.stamp:
                progress.made += (copy,)
                continue
            try:
                answer_in(outcome.answers[copy.source], copy.stamp)
            except StampError as error:
                errors[copy.source] = f"{copy.source}: {error}"
            else:
                progress.have += copy.ranges
        for source in errors:
            progress.failures[source] = progress.failures.get(source, 0) + 1
        return next(iter(errors.values()), "")

    # --- deleting ---------------------------------------------------------------------------

    def _delete(self, me: NodeProcess, view: NodeRing, *, is_label_checked: bool) -> Action:
        if not self.deletes or me.tidied is view.layout or me.copies:
            return Wait()
        if me.layout is None or me.layout[0] is not view.layout:
            me.layout = view.layout, view.slot
        ranges = copying.deletable(view, me.name, me.layout[1])
        if ranges is None:
            return Wait()
        if not ranges or _digest_of(ranges) == self.deleted:
            me.tidied, self.deleted = view.layout, _digest_of(ranges)
            return Wait()
        if not is_label_checked:  # ST15
            return LoadLabel()
        me.deletions += 1
        me.is_deleting = True
        return Delete(ranges)

    # --- outcomes ---------------------------------------------------------------------------

    def _done(self, me: NodeProcess, action: Action, outcome: Outcome, now_ms: int) -> None:
        if isinstance(action, Delete):
            me.is_deleting = False
        if isinstance(outcome, Failed):
            self.error = outcome.why
        elif isinstance(action, Copy) and isinstance(outcome, Copied):
            self.error = self._take_copies(action.copies, outcome)
            if self.error:
                self._back_off(me, now_ms)
        elif isinstance(action, Send) and isinstance(outcome, Sent):
            self._after_step(action.txn, outcome)
        elif isinstance(action, AskApplied) and isinstance(outcome, tuple):
            progress = self.progress
            informed = progress.outlived if progress.probe_slot else progress.informed
            informed.take(action, outcome)
            if outcome:
                self._pause(PAUSE_MS_MIN, now_ms)
                why = (
                    f"Waiting for {named(outcome)} to apply slot {action.slot}. A node that is "
                    "paused or cut off is waited for until its lease ends"
                )
                self._await(why, outcome, now_ms)
        elif isinstance(action, Delete):
            self.deleted = _digest_of(action.ranges)
        else:
            assert isinstance(outcome, str)
            me.show_label(outcome, self.lease)
            self.is_label_checked = True

    def _after_step(self, txn: Txn, sent: Sent) -> None:
        step = txn.then[0]
        if not txn.compare:  # the probe was written, or deleted again
            self.progress.probe_slot = sent.slot if isinstance(step, KeyPut) else 0
        elif sent.held and isinstance(step, NodeUpdate) and step.event == "new_epoch":
            self.progress = Progress((sent.slot, self.plan_slot))


def _of_live(view: NodeRing, copies: Iterable[SourceCopy]) -> list[SourceCopy]:
    """The ``copies`` whose sources are still on the same lease."""
    rows = ((each, view.members.get(each.source)) for each in copies)
    return [each for each, row in rows if row is not None and row.lease == each.lease]


def _digest_of(ranges: TokenRanges) -> bytes:
    return hashlib.blake2b(msgspec.msgpack.encode(list(ranges)), digest_size=16).digest()
