"""One read: it asks one current owner, and has the answer confirmed unless that owner is sure."""

from __future__ import annotations

from collections.abc import Sequence

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.nodes import faults
from trex_paxos.core.metadata.nodes.settings import report_after_ms_of
from trex_paxos.core.metadata.nodes.status import state_of_node
from trex_paxos.core.metadata.nodes.view import NodeRing, named
from trex_paxos.core.node.calls import CallAction, Calls, Succeeded


class Read(Calls):
    """Call :meth:`step`, carry out its actions, give their outcomes, and repeat. One that
    ``confirms`` trusts no owner's lease, and so no clock."""

    confirms: bool = False
    began_ms: int | None = None
    asks_all: bool = False

    def step(self, view: NodeRing, now_ms: int) -> list[CallAction]:
        """The next actions."""
        for attempt in self.owners.values():
            if attempt.is_answered and attempt.is_sure and not self.confirms:  # rule 3
                return [Succeeded((), attempt.id)]
        if self.began_ms is None:
            self.began_ms = now_ms
        readers = self._in_order(view)
        others = [each for each in view.writers(self.key) if each not in readers]
        members = [*readers, *filter(view.carries_stamps, others if self.carries_stamps else ())]
        # An answer counts as a value only from an owner that is current from before it until now.
        marks = {
            each.id: (each.lease, state_of_node(each).epoch, int(each in readers))
            for each in members
        }
        actions = self._align(marks)
        if not readers:
            return self._waiting(view, actions, "", now_ms, self.ends_ms)
        if not self.carries_stamps:
            actions += self._ask_in_turn(view, readers, now_ms)
            return self._waiting(view, actions, "", now_ms, self.ends_ms)
        return self._with_stamps(view, readers, members, actions, now_ms)

    def _in_order(self, view: NodeRing) -> list[Member]:
        """The current owners: the sender first, and those that were reported last."""
        return sorted(
            view.readers(self.key),
            key=lambda each: (faults.fault_key(each.id) in view.config, each.id != self.sender),
        )

    def _ask_in_turn(
        self, view: NodeRing, readers: Sequence[Member], now_ms: int
    ) -> list[CallAction]:
        if any(each.is_running for each in self.owners.values()):
            return []
        due = [each for each in readers if self._is_due(self.owners[each.id], now_ms)]
        if not due:
            return []
        member = min(due, key=lambda each: self.owners[each.id].failures)
        return [self._call(view, member, "read", now_ms)]

    def _with_stamps(
        self,
        view: NodeRing,
        readers: Sequence[Member],
        members: Sequence[Member],
        actions: list[CallAction],
        now_ms: int,
    ) -> list[CallAction]:
        assert self.began_ms is not None
        late_ms = self.began_ms + report_after_ms_of(view.config, view.name)
        attempts = self.owners.values()
        is_held_up = now_ms >= late_ms or any(each.failures for each in attempts)
        if self.confirms or is_held_up or any(each.is_answered for each in attempts):
            self.asks_all = True
        asked = members if self.asks_all else readers[:1]
        due = [each for each in asked if self._is_due(self.owners[each.id], now_ms)]
        actions += [self._call(view, each, "read", now_ms) for each in due]
        answered = [each for each in readers if self.owners[each.id].is_answered]
        if not answered:
            return self._waiting(view, actions, "", now_ms, late_ms)
        unable = self._why_owners_cannot_confirm(view)
        why = "" if self.voters.is_answered else unable or self._why_unconfirmed(members)
        why = why or self._why_behind(view)
        if not why:
            return [*actions, Succeeded((), self.owners[answered[0].id].id)]
        if unable or is_held_up:
            actions += self._ask_voters(now_ms)
        why = f"{answered[0].id} has answered, but nobody has confirmed that: {why}"
        return self._waiting(view, actions, why, now_ms, late_ms)

    def _why_owners_cannot_confirm(self, view: NodeRing) -> str:
        """Rule 11. With fewer current owners, a newer view may have none in common with these."""
        if not all(map(view.carries_stamps, view.writers(self.key))):
            return "an owner carries no stamps, and the voters have not answered"
        return view.why_too_few(self.key)

    def _why_unconfirmed(self, members: Sequence[Member]) -> str:
        missing = self._unanswered(members)
        return f"an answer is missing from {named(missing)}" if missing else ""
