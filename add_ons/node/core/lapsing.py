"""Ending a *word*: one writer's complaint, which is shown but takes no node out (ST14).

A word ends when the accused node stores writes, or when no writer repeats the word.
"""

from __future__ import annotations

from typing import Final

from msgspec import field
from msgspec.structs import replace

from trex_paxos.core.metadata.nodes import words
from trex_paxos.core.metadata.nodes.settings import report_after_ms_of
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.node.core.actions import Action, Send, Wait
from trex_paxos.node.core.part import Part
from trex_paxos.node.core.process import NodeProcess

LOOK_MS: Final = 200
"""The interval at which an accused node checks whether it has stored a write."""
QUIET_TIMES: Final = 3
"""An unconfirmed complaint against a node that does store writes is deleted after this many times
``report_after_ms``.
"""
UNANSWERED_TIMES: Final = 30
"""An unconfirmed complaint against a node that has not shown that it stores writes is deleted after
this many times ``report_after_ms``.
"""


class Lapsing(Part):
    """The background task that ends *words*: complaints of a single writer against a node, which
    are only shown to operators.

    The task notes in a word against its own node that the node has stored a write since, and
    deletes words that nobody repeats: those against its own node, and those that it has passed on.
    """

    watched: dict[str, tuple[int, int]] = field(default_factory=dict)
    """For each node with an unconfirmed complaint against it: the slot of that complaint, and when
    this task first saw it.
    """

    def _next(self, me: NodeProcess, view: NodeRing, now_ms: int) -> Action:
        row = me.row_in(view)
        names = [name for name in sorted({me.name, *me.accused}) if words.slot_of(view, name)]
        if row is None or not names:
            return Wait()
        own = words.word_of(view, me.name)
        if own is not None and own.credit < words.CREDIT and me.stored >= own.slot:
            return Send(words.showing(view, row, replace(own, credit=words.CREDIT), me.lease))
        for name in names:
            if self._has_lapsed(view, name, now_ms):
                return Send(words.forgetting(view, name))
        return Wait(LOOK_MS)

    def _has_lapsed(self, view: NodeRing, name: str, now_ms: int) -> bool:
        word = words.word_of(view, name)
        if word is None:  # the word is about an earlier lease
            return True
        slot, since_ms = self.watched.get(name, (0, 0))
        if slot != word.slot or now_ms < since_ms:
            since_ms = now_ms
        self.watched[name] = word.slot, since_ms
        times = QUIET_TIMES if word.credit == words.CREDIT else UNANSWERED_TIMES
        return now_ms - since_ms >= times * report_after_ms_of(view.config, view.name)
