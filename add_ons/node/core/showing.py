"""The notes that a node writes for operators.

The notes show that the node works, whom the node waits for, and whether the node was started in
another zone than the ring records. ``metadata.nodes.notes`` has the keys. Nothing else that a node
does waits for this part.
"""

from __future__ import annotations

from typing import Final

from trex_paxos.core.metadata.commands import ConfigDeleteRange, KeyPut, Member, Operation, Txn
from trex_paxos.core.metadata.nodes import copying, notes
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.node.core.actions import Action, LoadLabel, Outcome, Send, Sent, Wait
from trex_paxos.node.core.part import Part
from trex_paxos.node.core.process import NodeProcess
from trex_paxos.node.core.transfers import Transfers

LONG_MS: Final = 3000
"""A node shows operators whom it waits for only after waiting this long. So a usual return costs
the voters no write.
"""
LOOK_MS: Final = 1000
"""The interval at which a node with ranges to copy checks whom it waits for."""


class Showing(Part):
    """The background task that writes keys for operators: that the node works, whom its
    ``transfers`` wait for, and whether ``zone``, in which it was started, differs from the ring's
    record.

    With ``shows_copies_at_once``, a copy is shown from the start. A node over HTTP needs that,
    because this task does not run during that node's copy.
    """

    transfers: Transfers
    zone: str | None = None
    shows_copies_at_once: bool = False
    lease: int = 0
    asked: int = 0
    """The slot of the last request that this node prove that it works, for which the program was
    asked to read the disk's label.
    """
    checked: int = 0
    """The slot of the last request that this node prove that it works, after which the program has
    read the disk's label.
    """
    is_zone_shown: bool = False

    def _next(self, me: NodeProcess, view: NodeRing, now_ms: int) -> Action:
        row = me.row_in(view)
        if row is None or not me.is_working or me.is_stepping_down:
            return Wait()
        if self.lease != me.lease:
            self.lease, self.checked, self.is_zone_shown = me.lease, 0, False
        return self._answer(view, row) or self._show_zone(row) or self._show_wait(view, row, now_ms)

    def _answer(self, view: NodeRing, row: Member) -> Action | None:
        question = view.config.get(notes.asked_key(row.id))
        if question is None or not notes.answers_questions(view, row):
            return None
        key = notes.shown_key(row.id)
        shown = notes.slot_shown(view.config.get(key))
        if shown < self.checked <= question.slot:  # a newer question must not delay this answer
            return _send(KeyPut(key, str(self.checked), row.lease))
        if question.slot <= shown:
            return None
        self.asked = question.slot
        return LoadLabel()

    def _show_zone(self, row: Member) -> Send | None:
        step = None if self.is_zone_shown else notes.zone_step(row, self.zone)
        self.is_zone_shown = step is None  # a later move by an operator is no news
        return None if step is None else _send(step)

    def _show_wait(self, view: NodeRing, row: Member, now_ms: int) -> Action:
        wanted, shown = self.transfers.awaited, notes.wait_of(view, row)
        if wanted is None and shown is not None:
            key = notes.wait_key(row.id)
            return _send(ConfigDeleteRange(key, key + "\0"))
        is_long = abs(now_ms - self.transfers.awaited_since_ms) >= LONG_MS
        is_due = is_long or (self.shows_copies_at_once and self.transfers.is_copying)
        if wanted is not None and wanted != shown and is_due:
            return _send(notes.wait_step(row, wanted))
        is_busy = wanted is not None or copying.task_of(view, row.id) is not None
        return Wait(LOOK_MS if is_busy else None)

    def _done(self, me: NodeProcess, action: Action, outcome: Outcome, now_ms: int) -> None:  # noqa: ARG002
        if isinstance(action, LoadLabel) and isinstance(outcome, str):
            me.show_label(outcome, self.lease)
            self.checked = self.asked
        elif isinstance(action, Send) and isinstance(outcome, Sent):
            step = action.txn.then[0]
            self.is_zone_shown |= isinstance(step, KeyPut) and step.key == notes.zone_key(me.name)


def _send(operation: Operation) -> Send:
    return Send(Txn((), (operation,)))
