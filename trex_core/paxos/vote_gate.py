"""Holds back a voter's votes until the records behind them are on disk (rule R5 in ``algorithm``).

A voter must remember every vote that it has sent. If it sent a vote before storing it and then
crashed, it could contradict that vote after the restart, and two values could be committed in one
slot. The voter, the engine and the simulator therefore all run the algorithm through
:class:`VoteGate`, which steps it, checks the invariants, and releases votes once they are stored.

The amount of data that is waiting for the disk is bounded. Above the bound, the voter has a
*backlog*, and takes no new values until the disk has caught up. It drops no record, and still
answers heartbeats:

- BL1. An Accept is dropped before the step. This is safe: any network may lose a message.
- BL2. A catch-up begins only when the backlog has ended.
- BL3. The shell of a leader proposes no commands.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from typing import Final

from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.paxos.algorithm import CHASE_PATIENCE_TICKS, step
from trex_paxos.core.paxos.feed import IsSending
from trex_paxos.core.paxos.invariants import check_step
from trex_paxos.core.paxos.sending import Sender
from trex_paxos.core.paxos.state import (
    AcceptRecord,
    Catchup,
    Config,
    Effects,
    Event,
    FixedRecord,
    Follower,
    LearnedRecord,
    PromiseRecord,
    Receive,
    Record,
    Send,
    State,
    Tick,
)
from trex_paxos.core.wire.messages import NO_BALLOT, VOTES, Accept, Accepted

_NEVER_TICK: Final = 1 << 63
FIXED_HELD_TICKS: Final = CHASE_PATIENCE_TICKS
"""Maximum time that records of ``fixed`` (committed) slots are held back, so that they share the
sync of the next vote. A sync of their own would delay that vote. This is safe: a majority already
has the values on disk as accepted, and a voter that crashes meanwhile learns again that they are
committed. The limit exists because archives read these records from the journal, and must find them
when a voter that missed the slots asks. Other records wait one tick.
"""
PROMISE_SYNCS: Final = 3
"""R12: how many times its own sync a voter waits for the promises of others. One of their syncs may
be running when the Prepare arrives, then comes that of the promise, and the third is a margin."""
PROMISE_TIMEOUTS_MAX: Final = 60
"""The limit of that wait, in election timeouts. A stalled disk says little about others."""
UNSYNCED_BYTES_MAX: Final = 32 << 20
"""A voter has a backlog while more than this waits for its disk."""
ITEM_BYTES: Final = 256
"""The memory of a record or a vote, without the values."""
VALUE_BYTES: Final = 48
"""The memory of a value, without its content."""


class HaltedError(BaseTrexError):
    """The algorithm requires this voter to stop permanently (``State.halted``)."""


def _is_late_vote(state: State, event: Receive) -> bool:
    """True for a vote for committed slots, from a sender that was admitted before. The algorithm
    does nothing with it, and half of all votes are such."""
    vote, sender = event.message, (event.sender, event.incarnation, event.boot)
    return type(vote) is Accepted and vote.last <= state.fixed and sender in state.boots


class VoteGate:
    """The state of one voter's algorithm, with the records and votes that wait for the disk.
    ``is_sending`` is for the :class:`Sender`, which all other messages pass. A shell that
    has a bound of its own passes None as ``unsynced_bytes_max``.

    ``state`` is ahead of the disk. A vote passes from ``votes`` to ``_held``, under the number of a
    write that covers all records before it, and only :meth:`release` gives it out. The numbers in
    ``_held`` never fall, so votes leave in order.
    """

    def __init__(
        self,
        config: Config,
        state: State,
        is_sending: IsSending | None = None,
        unsynced_bytes_max: int | None = UNSYNCED_BYTES_MAX,
    ) -> None:
        self.config = config
        self.state = state
        self.sender: Final = Sender(config, is_sending)
        self.records: list[Record] = []
        """The records whose write has not begun."""
        self.votes: list[Send] = []
        """The votes whose write has not begun."""
        self.has_backlog = False
        """True while too much waits for the disk (BL1 to BL3)."""
        self._unsynced_bytes_max = math.inf if unsynced_bytes_max is None else unsynced_bytes_max
        self._made_bytes = self._synced_bytes = 0
        """The size of all records and votes so far, and of those whose write is durable."""
        self._held: deque[tuple[int, list[Send], int]] = deque()
        """The writes that have begun: the number, the votes, and ``_made_bytes`` at that time."""
        self._catchups: tuple[Catchup, ...] = ()
        """The newest catch-up that waits for the end of a backlog."""
        self._due_tick = _NEVER_TICK
        """When to write the records if no vote needs them earlier."""
        self._sync_ticks = 0
        """For how long the newest votes or test have waited for the disk, without a leader."""
        self._patient_tick = 0
        """The last tick of R12's wait."""
        self._test_tick = 0
        """When the next test of the disk is due, during that wait."""
        self._testing_since = 0
        """When the unfinished test began; 0 if there is none."""

    def step(self, event: Event) -> Effects:
        """Run ``event`` through the algorithm, and return the effects that may be carried out at
        once. Records and votes stay here, for :meth:`write` and :meth:`release`.

        Raises ``InvariantViolation`` if the step breaks a rule of the protocol, and
        :class:`HaltedError` if this voter must stop. Such a step has no effect.
        """
        before = self.state
        # The step is saved, but the sender still needs the vote, to open that follower's window.
        if type(event) is Receive and _is_late_vote(before, event):
            return Effects(sends=tuple(self.sender.pace(before, event, [])))
        if type(event) is Tick and self._awaits_promises():
            event = Tick(event.is_busy, awaits_promises=True)
        if self.has_backlog and type(event) is Receive and type(event.message) is Accept:
            return Effects()  # BL1
        after, effects = step(self.config, before, event)
        # Before anything is kept, so that a broken step reaches neither the disk nor a peer.
        check_step(self.config, before, event, after, effects)
        if after.halted:
            raise HaltedError(after.halted)
        self.state = after
        for record in effects.records:
            self.records.append(record)
            held_ticks = FIXED_HELD_TICKS if type(record) is FixedRecord else 1
            # The oldest record sets the time. Otherwise a steady flow would put off the write.
            self._due_tick = min(self._due_tick, after.tick + held_ticks)
            self._made_bytes += ITEM_BYTES
            if type(record) is AcceptRecord or type(record) is LearnedRecord:
                self._made_bytes += sum(map(len, record.values)) + VALUE_BYTES * len(record.values)
        at_once = []
        for send in effects.sends:
            if type(send.message) in VOTES:
                # Votes count towards the backlog too: repeated Accepts make votes without records.
                self._hold(send)
                self._made_bytes += ITEM_BYTES
            else:
                at_once.append(send)
        sends = self.sender.pace(after, event, at_once)
        self.has_backlog = self._made_bytes - self._synced_bytes > self._unsynced_bytes_max
        catchups, self._catchups = effects.catchups or self._catchups, ()
        # Learned values would add to the backlog, so the request is kept for a step after its end.
        if self.has_backlog:  # BL2
            catchups, self._catchups = (), catchups
        return Effects((), tuple(sends), effects.fixed, catchups)

    def _awaits_promises(self) -> bool:
        """R12: count this tick, and return True if an election may still wait for disks."""
        tick = self.state.tick + 1
        # An election has succeeded. What was measured for it must not delay the next one.
        if self.state.leader != NO_BALLOT:
            self._sync_ticks = self._patient_tick = self._testing_since = 0
        elif self._holds_votes() or (self._held and self.votes):
            # An engine makes one write at a time, so its votes may also wait behind another one.
            self._sync_ticks += 1
            longest = PROMISE_TIMEOUTS_MAX * self.config.election_ticks_min
            self._patient_tick = tick + min(PROMISE_SYNCS * self._sync_ticks, longest)
            self._test_tick = tick + self.config.election_ticks_max
        elif tick <= self._patient_tick and not (self._held or self.records):
            self._test_disk(tick)
        return tick <= self._patient_tick

    def _test_disk(self, tick: int) -> None:
        """R12: one long sync may have been a stall that is over, and only another sync can tell. So
        a waiting follower stores its promise again, which changes nothing. The disk is idle now."""
        if self._testing_since:
            # A test only shortens the wait. Otherwise the tests of a slow disk would never end it.
            self._sync_ticks = tick - self._testing_since
            self._patient_tick = min(self._patient_tick, tick + PROMISE_SYNCS * self._sync_ticks)
            self._testing_since, self._test_tick = 0, tick + self.config.election_ticks_max
        elif tick >= self._test_tick and type(self.state.role) is Follower:
            # A candidate's wait delays nobody, since it keeps asking. A test would delay its votes.
            self._testing_since = tick
            self.add_test_write()

    def add_test_write(self) -> None:
        """Have the promise stored again at once. That changes nothing, but needs a sync."""
        self.records.append(PromiseRecord(self.state.promised))
        self.hurry()

    def _holds_votes(self) -> bool:
        return any(votes for _, votes, _ in self._held)

    def _hold(self, send: Send) -> None:
        """Hold a vote. Votes for adjacent ranges of slots are merged."""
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
        """Make the next :meth:`write` store the records, even if no vote waits."""
        self._due_tick = 0

    def write(self, store: Callable[[list[Record]], int]) -> bool:
        """Pass the records to ``store``, if a vote waits or the records are due. Returns True if
        ``store`` was called.

        ``store`` begins to write them, and returns the number of the write that makes all records
        so far durable. For an empty list, that is an earlier write, which may be finished already.
        So call :meth:`release` afterwards.
        """
        # No vote needs these records yet, so they wait to share the sync of the next one.
        if not self.votes and self.state.tick < self._due_tick:
            return False
        records, self.records = self.records, []
        number = store(records)
        self._due_tick = _NEVER_TICK
        # R12: a new vote with a sync of its own is timed afresh. A repeated vote has no record, and
        # would make a slow disk look quick.
        if self._patient_tick and self.votes and records and not self._holds_votes():
            self._sync_ticks = self._patient_tick = 0  # the disk may be quick again
        # A write without votes is tracked too, since its end reduces the backlog.
        if self.votes or records:
            self._held.append((number, self.votes, self._made_bytes))
            self.votes = []
        return True

    def release(self, stored: int) -> list[Send]:
        """The votes that may be sent, now that all writes up to number ``stored`` are durable."""
        votes: list[Send] = []
        while self._held and self._held[0][0] <= stored:
            _, held, self._synced_bytes = self._held.popleft()
            votes += held
        self.has_backlog = self._made_bytes - self._synced_bytes > self._unsynced_bytes_max
        # S5: the sender repeats votes without this gate, so it learns of them only now.
        for vote in votes:
            if type(vote.message) is Accepted and vote.to != self.config.voter:
                self.sender.voted(vote.message, self.state.tick)
        return votes

    @property
    def oldest_write(self) -> int:
        """The number of the oldest write that is not known to be durable; 0 if there is none."""
        return self._held[0][0] if self._held else 0
