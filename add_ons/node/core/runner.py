"""Carrying out a ring's *plans* (changes such as adding or removing a node) step by step, and
waiting for nodes to apply a slot.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from trex_paxos.core.metadata.awaited import is_awaited
from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.nodes import steps
from trex_paxos.core.metadata.nodes.settings import remove_after_s_of
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.core.wire.messages import APPLIED_NAMES_MAX
from trex_paxos.node.core.actions import Action, AskApplied, Outcome, Send, Wait
from trex_paxos.node.core.part import PAUSE_MS_MIN, Part
from trex_paxos.node.core.process import NodeProcess

REMOVAL_MS: Final = 1000
"""The interval at which the runner checks deadlines: of a started plan, and of the nodes that are
down if the ring removes such nodes automatically.
"""


class Informed(msgspec.Struct, omit_defaults=True):
    """The nodes that are known to have applied ``slot``."""

    slot: int = 0
    names: set[str] = set()

    def question(self, slot: int, members: Iterable[Member], own: str) -> AskApplied | None:
        """The question to ask until all ``members`` have applied ``slot``; None if all have.

        The node ``own`` is known to have applied the slot, and so is each member whose lease is
        newer than the slot.
        """
        if slot != self.slot:
            self.slot, self.names = slot, set()
        unknown = {
            each.id: each
            for each in members
            if is_awaited(each)
            and each.lease < slot
            and each.id != own
            and each.id not in self.names
        }
        return AskApplied(slot, tuple(unknown.values())[:APPLIED_NAMES_MAX]) if unknown else None

    def take(self, question: AskApplied, behind: tuple[str, ...]) -> None:
        """Record which members in ``question`` have applied the slot: all but those ``behind``."""
        self.names |= {each.id for each in question.members}.difference(behind)


class Runner(Part):
    """The background task that carries out the steps of plans (changes of the ring), while this
    node is the one chosen for that: the ring's *runner*.

    With ``is_operator``, the task belongs to a client, and always takes the steps.
    """

    is_operator: bool = False
    informed: Informed = msgspec.field(default_factory=Informed)

    def _next(self, me: NodeProcess, view: NodeRing, now_ms: int) -> Action:
        if not self.is_operator and (me.row_in(view) is None or view.runner != me.name):
            return Wait()
        step = steps.next_step(view, now_ms)
        if step is None:
            removes = remove_after_s_of(view.config, view.name) is not None
            return Wait(REMOVAL_MS if removes or view.started is not None else None)
        return self.informed.question(step.after_slot, step.awaited, me.name) or Send(step.txn)

    def _done(self, me: NodeProcess, action: Action, outcome: Outcome, now_ms: int) -> None:  # noqa: ARG002
        if isinstance(action, AskApplied) and isinstance(outcome, tuple):
            self.informed.take(action, outcome)
            if outcome:
                self._pause(PAUSE_MS_MIN, now_ms)
