"""The rule that a vote is sent only after the vote's records are on disk.

A vote promises that the voter will remember the vote. If the vote left first and the voter then
crashed, the voter could contradict the vote after the restart, and two values could be committed
for one slot.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from trex_paxos.core.paxos.algorithm import CHASE_PATIENCE_TICKS
from trex_paxos.core.paxos.state import FixedRecord, Record, Send, State
from trex_paxos.core.wire.messages import Accepted
from trex_paxos.voters.storage.journal import Journal

_NEVER_TICK: Final = 1 << 63
FIXED_HELD_TICKS: Final = CHASE_PATIENCE_TICKS
"""Maximum time that records of ``fixed`` (committed) slots are held back, so that they share the
sync of the next vote. A sync of their own would delay that vote. This is safe: a majority already
has the values on disk as accepted, and a voter that crashes meanwhile learns again that they are
committed. The limit exists because archives read these records from the journal, and must find them
when a voter that missed the slots asks. Other records wait one tick.
"""


class VoteGate:
    """Writes records to ``journal``, and passes each vote to ``send`` once the vote's records are
    synced.
    """

    def __init__(self, journal: Journal, send: Callable[[Send], None]) -> None:
        self._journal = journal
        self._send = send
        self.records: list[Record] = []
        """The records that the journal does not have yet."""
        self.votes: list[Send] = []
        """The votes whose sync has not begun."""
        self._held: deque[tuple[int, list[Send]]] = deque()
        """The votes whose sync has begun, by the number of the journal's batch."""
        self._due_tick = _NEVER_TICK
        """When to sync the appended records if no vote needs them earlier."""

    @property
    def oldest_batch(self) -> int:
        """The number of the oldest batch of journal records for whose sync votes wait; 0 if none
        do."""
        return self._held[0][0] if self._held else 0

    def hold(self, send: Send) -> None:
        """Hold a vote until the vote's records are synced. Votes for adjacent ranges of slots are
        merged."""
        message = send.message
        if self.votes and isinstance(message, Accepted):
            last = self.votes[-1]
            held = last.message
            if (
                last.to == send.to
                and isinstance(held, Accepted)
                and held.ballot == message.ballot
                and held.last + 1 == message.first
            ):
                merged = Accepted(held.ballot, held.first, message.last)
                self.votes[-1] = Send(send.to, merged)
                return
        self.votes.append(send)

    def hurry(self) -> None:
        """Make the next :meth:`write` sync, even if no vote waits."""
        self._due_tick = 0

    def write(self, state: State, *, may_wait: bool) -> None:
        """Append the records to the journal, and sync if a vote waits for them or they are due.
        With ``may_wait``, a fast disk is synced within this call. ``state`` is the state after the
        records. The votes are sent only once their records are synced.
        """
        if self.records:
            self._journal.append(self.records)
            if not self.votes:
                patient = all(isinstance(each, FixedRecord) for each in self.records)
                due = state.tick + (FIXED_HELD_TICKS if patient else 1)
                self._due_tick = min(self._due_tick, due)
            self.records = []
        if not self.votes and state.tick < self._due_tick:
            return
        batch = self._journal.submit(state, may_wait=may_wait)
        self._due_tick = _NEVER_TICK
        if self.votes:
            self._held.append((batch, self.votes))
            self.votes = []
            if batch <= self._journal.synced:
                self.release(batch)

    def release(self, synced: int) -> None:
        """Send the votes of all batches up to ``synced``, which are now on disk."""
        while self._held and self._held[0][0] <= synced:
            for send in self._held.popleft()[1]:
                self._send(send)

    def write_last(self, state: State) -> None:
        """Give the journal the last records of a voter that stops. No more votes are sent."""
        self._journal.append(self.records)
        self._journal.submit(state)
