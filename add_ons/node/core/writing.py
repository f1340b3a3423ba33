"""One write, which gets a version, goes to all live owners, and reports any owner that fails."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import product
from typing import Final, NamedTuple, TypeAlias

from msgspec import field

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.nodes import faults, words
from trex_paxos.core.metadata.nodes.settings import report_after_ms_of
from trex_paxos.core.metadata.nodes.status import state_of_node
from trex_paxos.core.metadata.nodes.view import NodeRing, named
from trex_paxos.node.core.calls import Abandon, Attempt, CallAction, Calls, Mark, Succeeded
from trex_paxos.node.core.stamps import Complaint, Kind
from trex_paxos.node.core.versions import is_ahead, version_after

TICK_MS: Final = 100
"""The interval of a write's steps while the write waits for an owner that may be failing."""
TICK_MS_MAX: Final = 500
"""The most that one interval between steps adds to a wait.

During a longer interval, the writer itself may have stood still.
"""
SLOWER: Final = 3
"""Before complaining of an owner, a write waits at least this many times as long as the other
owners took. So a data store that is slow everywhere reports nobody.
"""
PROBATION_SHARE: Final = 8
"""If an owner fails again soon after returning from a fault, a write complains after only
``report_after_ms`` divided by this number.
"""
NO_ANSWER: Final = "it does not answer"
COMPLAIN_MS: Final = 500
"""The interval at which a complaint is repeated."""


class Lag(NamedTuple):
    """For how long, until ``at_ms``, writes have waited for one node without an answer.

    The wait counts only while ``mark`` (numbers such as the node's lease) stays the same.
    """

    mark: Mark
    waited_ms: int
    at_ms: int


Lags: TypeAlias = dict[tuple[str, Kind, bool], Lag]
"""The waits that the writes of one process share, by node, kind of call, and whether enough other
owners have answered. So a node is also reported if each single write gives up earlier.
"""


class Write(Calls):
    """The state machine of one write.

    Call :meth:`step`, carry out the actions, report their outcomes, and repeat.
    """

    watched_ms: int | None = None
    """The time of the last step, if some owner was suspected by then."""
    waits: dict[str, Mark] = field(default_factory=dict)
    """For each suspected owner, what must stay the same for the wait so far to count."""
    complained_ms: int | None = None
    ahead: str = ""
    """The stored version from a newer view that has made this write ask all owners again."""

    @property
    def _kind(self) -> Kind:
        return "write" if self.version else "version"

    def step(self, view: NodeRing, now_ms: int, lags: Lags) -> list[CallAction]:
        """The next actions of the write. The last one is a ``Sleep``, ``Succeeded`` or
        ``TimedOut``.

        ``lags`` has the waits for failing nodes, which all writes of a process share.
        """
        members = view.writers(self.key)
        actions = self._align(self._marks(view, members))
        why = view.why_too_few(self.key)
        asks_voters = not all(map(view.carries_stamps, members))
        if not why:
            actions += self._calls(view, members, now_ms)
        actions += self._complaints(view, members, now_ms, lags)
        why = why or self._why_missing(members) or self._why_behind(view)
        if not why and asks_voters and not self.voters.is_answered:
            actions += self._ask_voters(now_ms)
            why = "the voters have not answered"
        if why:
            wake_ms = self.ends_ms if self.watched_ms is None else now_ms + TICK_MS
            return self._waiting(view, actions, why, now_ms, wake_ms)
        if self._kind == "write":
            return [*actions, Succeeded(members)]
        self._take_version(view)
        self.owners = {}
        return actions + self.step(view, now_ms, lags)

    def _take_version(self, view: NodeRing) -> None:
        """Choose the write's version, unless all owners must be asked again.

        Versions and answers each have a *stamp*: the slot of the newest change of the nodes that
        their author knew. A stored version can be newer than every stamp heard, because a copy may
        have brought the version to an owner that has not heard of that stamp. The source of the
        copy knows the stamp, and reports it when asked again. Only if no owner reports the stamp
        has the data outlived the voters, whose log has then started again.
        """
        stored = [each.version for each in self.owners.values()]
        stamp, newest = max(view.stamp, self.heard), max(stored)
        if is_ahead(newest, stamp) and newest != self.ahead:
            self.ahead = newest
        else:
            self.version = version_after(stored, stamp, self.id)

    def _marks(self, view: NodeRing, members: Sequence[Member]) -> dict[str, Mark]:
        """For each owner, the numbers that must stay the same for the owner's answer to count.

        An owner with a new lease or epoch (the slot at which it last began a return or a copy) may
        have lost the write, and so needs the write again (ST2). To choose a version, all owners
        must have been asked under the same owners and the same change of the ring (ST13). Each
        owner then knows a slot that stops any writer who would leave out one of the other owners.
        """
        epochs = {each.id: (each.lease, state_of_node(each).epoch) for each in members}
        if self._kind == "write":
            return dict(epochs)
        plan_slot = 0 if view.started is None else view.started.slot
        whole = (plan_slot, *(number for epoch in epochs.values() for number in epoch))
        return dict.fromkeys(epochs, whole)

    def _calls(self, view: NodeRing, members: Sequence[Member], now_ms: int) -> list[CallAction]:
        due = [each for each in members if self._is_due(self.owners[each.id], now_ms)]
        actions: list[CallAction] = [self._call(view, each, self._kind, now_ms) for each in due]
        if due:  # the voters count only if they are asked after the last answer
            if self.voters.is_running:
                actions.append(Abandon(self.voters.id))
            self.voters = Attempt()
        return actions

    def _why_missing(self, members: Sequence[Member]) -> str:
        missing = self._unanswered(members)
        if not missing:
            return ""
        if self._kind == "write":
            return f"it is not at {named(missing)}"
        return f"it was not sent, for lack of an answer from {named(missing)}"

    # --- owners that fail (ST14) ------------------------------------------------------------

    def _complaints(
        self, view: NodeRing, members: Sequence[Member], now_ms: int, lags: Lags
    ) -> list[CallAction]:
        """The calls that carry complaints about the owners that do not answer to the owners that
        do.

        If enough owners have answered, that proves that the fault is not the writer's own. Without
        that proof, a complaint is only shown to operators.
        """
        answered = [each for each in members if self.owners[each.id].is_answered]
        for each, is_proven in product(answered, (False, True)):
            lags.pop((each.id, self._kind, is_proven), None)
        # While nobody has answered, silence may only mean that the store is slow everywhere.
        suspects = [
            each
            for each in members
            if not self.owners[each.id].is_answered and (answered or self.owners[each.id].error)
        ]
        if not suspects or view.why_too_few(self.key):
            self.watched_ms = None
            return []
        witnesses = [each for each in answered if view.is_current(each.id)]
        is_proven = len(witnesses) >= view.min_current
        if not is_proven:  # an owner that fails writes may still take a complaint
            witnesses = answered or [suspects[now_ms // COMPLAIN_MS % len(suspects)]]
        passed_ms = 0 if self.watched_ms is None else _counted_ms(now_ms - self.watched_ms)
        self.watched_ms = now_ms
        others_ms = max(self.owners[each.id].took_ms for each in witnesses)
        failing = [
            each
            for each in suspects
            if self._waited_ms(view, each, passed_ms, now_ms, lags, is_proven=is_proven)
            >= max(self._patience_ms(view, each, is_proven=is_proven), SLOWER * others_ms)
        ]
        is_repeated = self.complained_ms is not None and now_ms < self.complained_ms + COMPLAIN_MS
        if not failing or is_repeated:
            return []
        self.complained_ms = now_ms
        return [
            self._request(
                view, witness, "version", self._complaint(view, each, is_proven=is_proven)
            )
            for each in failing
            if not _is_settled(view, each)
            for witness in witnesses
            if view.carries_stamps(witness)
        ]

    def _word_slot(self, view: NodeRing, member: Member, *, is_proven: bool) -> int | None:
        """The value of ``Complaint.word_slot`` for a complaint about ``member``.

        None if the complaint counts in full: enough other owners have answered (``is_proven``), and
        the writer is a node. Otherwise the slot of the last unconfirmed complaint about ``member``,
        or 0.
        """
        is_word = not is_proven or self.sender not in view.members
        return words.slot_of(view, member.id) if is_word else None

    def _waited_ms(
        self,
        view: NodeRing,
        member: Member,
        passed_ms: int,
        now_ms: int,
        lags: Lags,
        *,
        is_proven: bool,
    ) -> int:
        """Add ``passed_ms`` to the time that this write has waited for an answer from ``member``.

        Returns the wait of this write, or the shared wait of all writes of the process if that is
        longer. ``lags`` holds the shared waits, apart for each value of ``is_proven``: whether
        enough other owners have answered. The count begins again whenever the log's report or
        complaint against ``member`` changes. So each complaint shows that the fault has lasted
        since that change.
        """
        report_slot = faults.unchanged(view, member.id).slot or 0
        word_slot = self._word_slot(view, member, is_proven=is_proven) or 0
        mark = member.lease, report_slot, word_slot, int(is_proven)
        attempt, shared_ms = self.owners[member.id], 0
        attempt.waited_ms += passed_ms
        if self.waits.get(member.id) != mark:
            self.waits[member.id], attempt.waited_ms, self.complained_ms = mark, 0, None
        lag = lags.get((member.id, self._kind, is_proven))
        if lag is not None and lag.mark == mark:
            gap_ms = now_ms - lag.at_ms
            if gap_ms <= report_after_ms_of(view.config, view.name):
                shared_ms = lag.waited_ms + _counted_ms(gap_ms)
        lags[member.id, self._kind, is_proven] = Lag(mark, shared_ms, now_ms)
        return max(attempt.waited_ms, shared_ms)

    def _patience_ms(self, view: NodeRing, member: Member, *, is_proven: bool) -> int:
        """How long a write waits for ``member`` before complaining. ``is_proven`` is True if enough
        other owners have answered to show that the fault is not the writer's own.

        A node that has just returned from a fault gets less time if it fails again. But such a node
        that is only slow may be busy copying. So the node gets the whole ``report_after_ms``,
        unless the earlier report was for slowness too. Once the node's pauses before a return are
        at their longest, the node gets the whole time again: otherwise a store that always stalls
        while copying could never return.
        """
        patience_ms = report_after_ms_of(view.config, view.name)
        word = words.word_of(view, member.id)
        if not is_proven:  # a writer with proof must get its turn before the word is repeated
            return patience_ms if word is None else 2 * patience_ms
        if word is not None and word.credit:
            return patience_ms
        fault = faults.fault_of(view, member.id)
        if fault is None or not faults.is_on_probation(view, member):
            return patience_ms
        hangs_again = fault.why == NO_ANSWER and fault.times < len(faults.PAUSES_MS)
        if hangs_again or self.owners[member.id].failures:
            return patience_ms // PROBATION_SHARE
        return patience_ms

    def _complaint(self, view: NodeRing, member: Member, *, is_proven: bool) -> Complaint:
        return Complaint(
            node=member.id,
            lease=member.lease if is_proven else 0,
            by=self.sender,
            why=faults.shortened(self.owners[member.id].error or NO_ANSWER),
            word_slot=self._word_slot(view, member, is_proven=is_proven),
            lone_lease=0 if is_proven else member.lease,
        )


def _counted_ms(passed_ms: int) -> int:
    return min(max(passed_ms, 0), TICK_MS_MAX)


def _is_settled(view: NodeRing, member: Member) -> bool:
    """True if further complaints are useless: ``member`` is already reported as failing, and only
    that node itself or the end of its lease can take the node out of the writes.
    """
    fault = faults.fault_of(view, member.id)
    is_reported = fault is not None and fault.lease == member.lease
    return is_reported and faults.may_rely_on_lease(view, member)
