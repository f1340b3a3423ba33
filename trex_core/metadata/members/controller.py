"""Schedules when the leader examines each member that has a health check or a grace period.
``control`` decides what the leader then writes.

Each new leader examines every such member once. After that, it examines a member when its row or
lease changes, when its ring enters or leaves a total silence (see ``silence``), when its grace
period or the delay of its removal runs out, and to retry a command that has had no effect. Members
in a steady state therefore cost nothing. The caller passes in the time.
"""

from __future__ import annotations

import heapq
from collections import OrderedDict
from collections.abc import Iterable
from typing import Final, NamedTuple

from msgspec.structs import replace

from trex_paxos.core.metadata.members.control import (
    absent_before_ms,
    first_accepted,
    is_in_grace,
    steps_for,
)
from trex_paxos.core.metadata.members.memory import MarkMemory
from trex_paxos.core.metadata.members.silence import DELAY_MS_MAX, FOLLOW_MS
from trex_paxos.core.metadata.state import MetadataState

LOOKS_PER_TURN: Final = 64
"""Maximum number of members that one call looks at, so that no heartbeat is delayed."""
RETRY_MS: Final = 1000
"""After this time, a member whose step has changed nothing is looked at again."""
ROUND_MS_MAX: Final = 1000
"""No more than this counts of the time between two heartbeat rounds. In a longer pause the cluster
had no working leader, and no holder could come back."""


class _Proposed(NamedTuple):
    updated_slot: int
    retry_ms: int


class MemberController:
    """The controller of one leadership, which begins at ``now_ms``. Like a lease, each grace time
    begins again with a new leader, unless it was over. So does each delay of a removal."""

    def __init__(self, memory: MarkMemory, now_ms: int) -> None:
        self.memory: Final = memory
        self._advanced_ms = now_ms
        self._led_ms = 0
        """For how long this leader has led. All times below are on this clock."""
        self._due = OrderedDict.fromkeys(sorted(memory.ids))
        self._absent_since_ms: dict[str, int] = {}
        self._awaited_since_ms: dict[str, int] = {}
        self._proposed: dict[str, _Proposed] = {}
        self._alarms_ms: dict[str, int] = {}
        self._queue: list[tuple[int, str]] = []
        """A heap of the alarms, and of outdated ones."""

    @property
    def has_work(self) -> bool:
        """True if :meth:`steps` has members to look at."""
        return bool(self._due)

    def changed(self, state: MetadataState, ids: Iterable[str]) -> None:
        """Take the ``ids`` that ``MarkMemory.note`` has returned for the slot of ``state``."""
        for member_id in ids:
            self._due[member_id] = None
            marks = self.memory.marks(member_id)
            if marks is None or not is_in_grace(state, marks):
                # At once, because a holder may have come and gone before the next look.
                self._absent_since_ms.pop(member_id, None)
            if not self.memory.silence_around(member_id).awaits(member_id):
                self._awaited_since_ms.pop(member_id, None)

    def advance(self, now_ms: int) -> None:
        """Count the time up to ``now_ms``, when a quorum has acknowledged a new heartbeat round."""
        self._led_ms += min(now_ms - self._advanced_ms, ROUND_MS_MAX)
        self._advanced_ms = now_ms
        while self._queue and self._queue[0][0] <= self._led_ms:
            at_ms, member_id = heapq.heappop(self._queue)
            if self._alarms_ms.get(member_id) == at_ms:
                self._due[member_id] = None

    def steps(
        self,
        state: MetadataState,
        time_ms: int,
        expiring: Iterable[int] = (),
        count_max: int = LOOKS_PER_TURN,
    ) -> list[bytes]:
        """Up to ``count_max`` encoded commands, to be proposed right behind the expiries of the
        leases ``expiring``. ``time_ms`` is the time of day."""
        for lease in expiring:
            if lease in state.leases:
                state = replace(state, leases=state.leases.delete(lease))
            for member_id in self.memory.held_by(lease):
                self._due[member_id] = None
                self._due.move_to_end(member_id, last=False)
        commands = []
        for _ in range(min(count_max, LOOKS_PER_TURN, len(self._due))):
            member_id, _ = self._due.popitem(last=False)
            if command := self._look_at(state, member_id, time_ms):
                commands.append(command)
        return commands

    def _look_at(self, state: MetadataState, member_id: str, time_ms: int) -> bytes | None:
        if self._is_step_on_its_way(state, member_id):
            return None
        self._proposed.pop(member_id, None)
        self._alarms_ms.pop(member_id, None)
        marks = self.memory.marks(member_id)
        if marks is None:
            return None
        member, now_ms = state.members[member_id], self._led_ms
        absent_ms = delay_ms = 0
        if is_in_grace(state, marks):
            since_ms = self._absent_since_ms.setdefault(member_id, now_ms - absent_before_ms(marks))
            absent_ms, due_ms = now_ms - since_ms, since_ms + marks.grace_ms
            delay_ms = self._delay_ms(member_id, due_ms)
            self._set_alarm(member_id, due_ms if now_ms < due_ms else due_ms + delay_ms)
        steps = steps_for(
            state, member, marks, absent_ms=absent_ms, delay_ms=delay_ms, time_ms=time_ms
        )
        if steps:
            self._set_alarm(member_id, now_ms + RETRY_MS)
        if command := first_accepted(state, steps):
            self._proposed[member_id] = _Proposed(member.updated_slot, now_ms + RETRY_MS)
        return command

    def _delay_ms(self, member_id: str, due_ms: int) -> int:
        """For how long a removal waits that is due at ``due_ms``, by the rules of ``silence``."""
        silence = self.memory.silence_around(member_id)
        if silence.spares(member_id):  # Q1
            return DELAY_MS_MAX
        if silence.awaits(member_id):  # Q2
            until_ms = self._awaited_since_ms.setdefault(member_id, self._led_ms) + FOLLOW_MS
            return min(max(0, until_ms - due_ms), DELAY_MS_MAX)
        return 0  # Q3

    def _is_step_on_its_way(self, state: MetadataState, member_id: str) -> bool:
        proposed, member = self._proposed.get(member_id), state.members.get(member_id)
        if proposed is None or member is None:
            return False
        return member.updated_slot == proposed.updated_slot and self._led_ms < proposed.retry_ms

    def _set_alarm(self, member_id: str, at_ms: int) -> None:
        self._alarms_ms[member_id] = at_ms
        heapq.heappush(self._queue, (at_ms, member_id))
        if len(self._queue) > 3 * len(self._alarms_ms):  # a crash loop must not fill the memory
            self._queue = sorted((when_ms, each) for each, when_ms in self._alarms_ms.items())
