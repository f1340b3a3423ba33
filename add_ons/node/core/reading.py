"""One read from a data store. The read asks an up-to-date owner, and has the answer confirmed
unless that owner can rely on its lease.
"""

from __future__ import annotations

from collections.abc import Sequence

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.nodes import faults
from trex_paxos.core.metadata.nodes.status import state_of_node
from trex_paxos.core.metadata.nodes.view import NodeRing, named
from trex_paxos.node.core.calls import CallAction, Calls, Succeeded
from trex_paxos.node.core.read_pace import ReadPace


class Read(Calls):
    """The state machine of one read.

    Call :meth:`step`, carry out the actions, report their outcomes, and repeat. With ``confirms``,
    the read trusts no owner's lease, and so no clock.
    """

    confirms: bool = False
    began_ms: int | None = None
    asks_all: bool = False

    def step(self, view: NodeRing, now_ms: int, pace: ReadPace) -> list[CallAction]:
        """The next actions of the read. The last one is a ``Sleep``, ``Succeeded`` or ``TimedOut``.

        ``pace`` records how fast the owners answer. All reads of a process share one ``pace``.
        """
        for owner, attempt in self.owners.items():
            if attempt.is_answered and attempt.is_sure and not self.confirms:  # ST3
                return [self._result(owner, pace)]
        if self.began_ms is None:
            self.began_ms = now_ms
        readers = self._in_order(view, now_ms, pace)
        others = [each for each in view.writers(self.key) if each not in readers]
        members = [*readers, *filter(view.carries_stamps, others)]
        # An answer counts as a value only if the owner has been current from before the call until
        # now.
        marks = {
            each.id: (each.lease, state_of_node(each).epoch, int(each in readers))
            for each in members
        }
        actions = self._align(marks)
        if not readers:
            return self._waiting(view, actions, "", now_ms, self.ends_ms)
        patience_ms = pace.patience_ms(self.ends_ms - self.began_ms, len(readers))
        pace.note_silences(self.owners, patience_ms, now_ms)
        has_outcome = any(each.is_answered or each.failures for each in self.owners.values())
        self.asks_all |= self.confirms or has_outcome
        if not self.asks_all:
            actions += self._ask_in_turn(view, readers, now_ms, patience_ms)
            return self._waiting(view, actions, "", now_ms, self._next_turn_ms(patience_ms))
        late_ms = self.began_ms + patience_ms
        return self._ask_all(view, readers, members, actions, now_ms, late_ms, pace)

    def _result(self, owner: str, pace: ReadPace) -> Succeeded:
        pace.note_result(owner, self.owners[owner].took_ms)
        return Succeeded((), self.owners[owner].id)

    def _in_order(self, view: NodeRing, now_ms: int, pace: ReadPace) -> list[Member]:
        """The current owners in the order of asking: the sender first, reported or silent owners
        last.
        """

        def rank(owner: Member) -> tuple[bool, bool, bool]:
            is_reported = faults.fault_key(owner.id) in view.config
            return pace.was_silent(owner.id, now_ms), is_reported, owner.id != self.sender

        return sorted(view.readers(self.key), key=rank)

    def _next_turn_ms(self, patience_ms: int) -> int:
        """When all running calls will have lasted ``patience_ms``; 0 if no call runs."""
        running = [each for each in self.owners.values() if each.is_running]
        return max((each.called_ms + patience_ms for each in running), default=0)

    def _ask_in_turn(
        self, view: NodeRing, readers: Sequence[Member], now_ms: int, patience_ms: int
    ) -> list[CallAction]:
        """The call to the next of ``readers``, the current owners (ST17). Empty if no owner is
        due, or a running call has not lasted ``patience_ms`` yet.

        Earlier calls run on, and the first answer counts.
        """
        due = [each for each in readers if self._is_due(self.owners[each.id], now_ms)]
        if not due or now_ms < self._next_turn_ms(patience_ms):
            return []
        member = min(due, key=lambda each: self.owners[each.id].failures)
        return [self._call(view, member, "read", now_ms)]

    def _ask_all(
        self,
        view: NodeRing,
        readers: Sequence[Member],
        members: Sequence[Member],
        actions: list[CallAction],
        now_ms: int,
        late_ms: int,
        pace: ReadPace,
    ) -> list[CallAction]:
        """The next actions of a read whose answer must be confirmed: all live owners must answer,
        and none may know a newer view of the ring (ST11).

        ``members`` are the owners to ask, and ``readers`` those whose answer may be returned. The
        result begins with ``actions``. From ``late_ms`` on, the voters may confirm in place of a
        silent owner.
        """
        is_held_up = now_ms >= late_ms or any(each.failures for each in self.owners.values())
        due = [each for each in members if self._is_due(self.owners[each.id], now_ms)]
        actions += [self._call(view, each, "read", now_ms) for each in due]
        answered = [each for each in readers if self.owners[each.id].is_answered]
        if not answered:
            return self._waiting(view, actions, "", now_ms, late_ms)
        unable = self._why_owners_cannot_confirm(view)
        why = "" if self.voters.is_answered else unable or self._why_unconfirmed(members)
        why = why or self._why_behind(view)
        if not why:
            return [*actions, self._result(answered[0].id, pace)]
        if unable or is_held_up:
            actions += self._ask_voters(now_ms)
        why = f"{answered[0].id} has answered, but nobody has confirmed that: {why}"
        return self._waiting(view, actions, why, now_ms, late_ms)

    def _why_owners_cannot_confirm(self, view: NodeRing) -> str:
        """Why answers from all owners would not prove that ``view`` is new enough for a read
        (ST11); "" if they would.

        With too few current owners, a newer view may have no owner in common with this view.
        """
        if not all(map(view.carries_stamps, view.writers(self.key))):
            return "an owner carries no stamps, and the voters have not answered"
        return view.why_too_few(self.key)

    def _why_unconfirmed(self, members: Sequence[Member]) -> str:
        missing = self._unanswered(members)
        return f"an answer is missing from {named(missing)}" if missing else ""
