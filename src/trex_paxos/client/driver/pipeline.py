"""Decides when to send, resend or replace a session's commands, so that they apply once and in
order.

A client can have many commands in flight, and any of them may be rejected or lost. It numbers the
commands of a session, and the voters apply them only in the order of these *sequence numbers*. If
an earlier number is missing, the voters respond with GAP and apply nothing: the command was
committed *behind a gap*. To fill a gap, the client can send a SKIP, which uses up a number and does
nothing else.

Each transmission of a command is called a *copy*. A copy *bounces* if the reply requires the
command to be sent again. A command is *given up* when its caller stops waiting for it.

The pipeline also decides what a client may report about a command: that it is done, that it
definitely was not proposed, or that its outcome is unknown. It uses no sockets, clocks or tasks.

Rules, each tested in tests/client/driver/test_pipeline.py:

- PL1. A command gets the next sequence number when it is first sent. An unsent command uses none.
- PL2. If a copy was *surely not proposed* (refused, or committed behind a gap), that command and
  all later commands are sent again in order (go-back-N). First one command is sent alone, and each
  answer doubles the number in flight (slow start), so that a busy leader is not flooded.
- PL3. When a connection ends, each unanswered command is sent again in order under the same
  (session, sequence). The result may come from any copy.
- PL4. If a command is given up and no copy can still be applied, a SKIP takes the sequence number,
  so that later commands are not blocked. If a copy can still be applied, the command stays
  unchanged, with an unknown outcome.
- PL5. When a session expires, a command whose earlier copy may have been applied ends as unknown.
  All others move, in order, to a new session.
- PL6. In a *pinned* session (used by imports), PL4 makes no SKIP and PL5 moves nothing: a sequence
  belongs to its command for ever.
- PL7. In an overload (``core.overload``), a command without a sequence number is left out if its
  answer would come too late. It is never sent, and ends when its caller gives up. A pinned session
  leaves out nothing, since the next command would take that command's sequence number.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from math import inf
from typing import Final

import msgspec

from trex_paxos.client.driver.deadlines import OneShot
from trex_paxos.client.driver.send_window import LATE_S
from trex_paxos.core.overload import Overload
from trex_paxos.core.wire.messages import (
    Kind,
    Outcome,
    OutcomeStatus,
    Refusal,
    RefusalReason,
    Submit,
    Vouched,
)

SURELY_NOT_PROPOSED: Final = frozenset(
    {
        RefusalReason.NOT_LEADER,
        RefusalReason.BUSY,
        RefusalReason.NO_QUORUM,
        RefusalReason.TOO_LARGE,
        RefusalReason.MALFORMED,
        RefusalReason.UNAUTHORIZED,
        RefusalReason.DISK_FULL,
    }
)
"""Reasons of a refusal after which that copy can never be applied."""
FINAL: Final = frozenset(
    {RefusalReason.TOO_LARGE, RefusalReason.MALFORMED, RefusalReason.UNAUTHORIZED}
)
"""Reasons of a refusal that would be the same at any voter and at any time."""

COPIES_MAX: Final = 1 << 20
"""The limit on copies in flight outside slow start: in effect, none."""


def _no_callback(call: PendingCommand) -> None:
    """The callback of a command that has no caller."""


class PendingCommand(msgspec.Struct, eq=False):
    """One command in progress. ``end`` is set once, to the reply that settled the command.
    ``copies`` counts the copies that were sent and not definitely refused: above 0, the command may
    be applied.
    """

    kind: int
    command: bytes
    on_end: Callable[[PendingCommand], None] = _no_callback
    session: int = 0
    sequence: int = 0
    id: int = 0
    copies: int = 0
    given_up: bool = False
    end: Outcome | Refusal | None = None
    caller: Vouched | None = None
    submitted_s: float = 0.0
    sent_s: float = 0.0
    ends_s: float = inf
    """The caller's deadline, once it is known."""

    @property
    def place(self) -> tuple[int, int]:
        """The command's position in the order of all commands: the session and the sequence
        number."""
        return (self.session, self.sequence)


class Ticket(msgspec.Struct, eq=False):
    """A command in progress. Get a ticket from :meth:`Driver.begin`, for :meth:`Driver.finish`."""

    call: PendingCommand
    done: OneShot
    since: float
    closed: bool = False
    note: object = None
    """Whatever the sender needs in order to interpret the result, if that arrives late."""


class Pipeline:
    """The commands of one client, from their submission to their answer.

    Invariants:

    - A command that may still be sent is in exactly one of ``_queue`` (it has no sequence number),
      ``_pending`` (it has one in the current session) and ``_leftover`` (in an expired session).
      ``_pending`` is ordered by sequence number.
    - ``_ready`` lists the numbered commands that must be sent again, ordered by ``place``.
    - ``_copies`` has the unanswered copies on this connection, by request id. A command may have
      several. Its ``id`` names the newest, or is 0 while it waits to be sent again.
    - A command's ``copies`` falls only on proof that a copy was not applied. Every "surely not
      proposed" rests on that.
    """

    def __init__(self, session: int = 0, next_sequence: int = 1) -> None:
        self.session = session
        self.pinned = session != 0
        self.expired = 0
        """The newest of this client's sessions that has expired; 0 if none has."""
        self._next = next_sequence
        self._open_id = 0
        self._last_id = 0
        self._queue: deque[PendingCommand] = deque()
        self._pending: dict[int, PendingCommand] = {}
        self._leftover: list[PendingCommand] = []
        self._ready: deque[PendingCommand] = deque()
        self._copies: dict[int, PendingCommand] = {}
        self._limit = COPIES_MAX
        self._overload = Overload(LATE_S)

    # --- commands ----------------------------------------------------------------------------

    def add(self, call: PendingCommand) -> None:
        """Queue a command behind all earlier ones."""
        self._queue.append(call)

    def give_up(self, call: PendingCommand) -> bool:
        """Record that no caller waits for ``call`` any more. Returns True if the command surely
        will never be proposed. Otherwise the command goes on, and ``call.end`` may still be set.
        """
        assert call.end is None, "an answered command is not given up"
        call.given_up = True
        if call.sequence == 0:
            return True  # outgoing() skips this command
        # A SKIP could lose the race against a copy on its way, so nothing can be promised (PL4). In
        # a pinned session, the number must stay with this command (PL6).
        if call.copies or self.pinned:
            return False
        self._fill(call)
        return True

    def refuse_queued(self, refusal: Refusal, which: Callable[[bytes], bool]) -> None:
        """End with ``refusal`` each queued command for which ``which`` returns True. Queued
        commands have no sequence number yet, and so were not proposed.

        The others keep their order. For example, voters with the wrong state machine bar only the
        commands that are meant for the missing one.
        """
        queue, self._queue = self._queue, deque()
        for waiting in queue:
            if not which(waiting.command):
                self._queue.append(waiting)
            elif not waiting.given_up:
                self._end(waiting, refusal)

    @property
    def busy(self) -> bool:
        """True if something waits to be sent or answered."""
        return bool(
            self._ready
            or self._copies
            or self._pending
            or self._leftover
            or any(not call.given_up for call in self._queue)
        )

    @property
    def unsent(self) -> bool:
        """True if outgoing() may have something to send."""
        return bool(self._ready or self._queue)

    @property
    def in_flight(self) -> int:
        """The number of requests sent on this connection and not answered yet: copies of commands,
        and the request that opens a session."""
        return len(self._copies) + (1 if self._open_id else 0)

    def new_id(self) -> int:
        """A request id that is unique across all connections of this client."""
        self._last_id += 1
        return self._last_id

    # --- sending ----------------------------------------------------------------------------

    def outgoing(self, bytes_max: int, now_s: float = 0.0) -> list[Submit]:
        """The requests to write now, in order: about ``bytes_max`` bytes of commands at most. The
        returned requests count as sent."""
        out: list[Submit] = []
        bytes_left = bytes_max
        while self._ready and bytes_left > 0 and self.in_flight < self._limit:
            call = self._ready.popleft()
            # An earlier copy may have been answered while the command waited here.
            if call.end is None:
                out.append(self._copy(call))
                # With an allowance for the frame, so that empty commands fill a batch too.
                bytes_left -= len(call.command) + 64
        # A new command must not overtake these: it would be committed behind a gap (PL2).
        if self._ready:
            return out
        # Nor may it overtake what is left in an expired session, which may yet move to the front of
        # the queue (PL5). Those commands are all in flight now, so the wait is one round trip.
        if self._leftover:
            return out
        # First, so that no session is opened for commands that nobody wants any more.
        while self._queue and self._queue[0].given_up:
            self._queue.popleft()
        # Commands get their numbers only in a session, so they wait for one request that opens it.
        if self._queue and self.session == 0:
            if self._open_id == 0 and self.in_flight < self._limit:
                self._open_id = self.new_id()
                out.append(Submit(self._open_id, Kind.OPEN, 0, 0, 0, b""))
            return out
        may_leave_out = now_s < self._overload.until and not self.pinned
        while self._queue and bytes_left > 0 and self.in_flight < self._limit:
            call = self._queue.popleft()
            if call.given_up or (may_leave_out and self._leaves_out(call, now_s)):
                continue
            call.sent_s = now_s
            call.session, call.sequence = self.session, self._next
            self._next += 1
            self._pending[call.sequence] = call
            out.append(self._copy(call))
            bytes_left -= len(call.command) + 64
        return out

    # --- receiving --------------------------------------------------------------------------

    def receive(self, reply: Outcome | Refusal, now_s: float = 0.0) -> bool:
        """Handle a reply. Returns False if a request bounced, and so must be sent again: then pause
        before the next outgoing().
        """
        if reply.id == self._open_id:
            self._open_id = 0
            if isinstance(reply, Refusal):
                if reply.reason in FINAL:  # no session, so no command: none has a sequence yet
                    self.refuse_queued(reply, lambda _command: True)
                    return True
                # PL2: the slow start also applies to the commands that wait for this session.
                self._limit = 1
                return False
            # A session's id is the slot in which it was opened.
            self.session, self._next = reply.slot, 1
            return True
        call = self._copies.pop(reply.id, None)
        # The copy is from before a cut or a move to a new session, or another copy was answered.
        if call is None or call.end is not None:
            return True
        if not isinstance(reply, Outcome):
            return self._refused(call, reply)
        match reply.status:
            case OutcomeStatus.GAP:
                call.copies -= 1
                return not self._bounced(call, reply.id)
            case OutcomeStatus.SESSION_EXPIRED:
                call.copies -= 1
                self._expired(call, reply)
            case _:
                if self._limit < COPIES_MAX:
                    self._limit *= 2
                # The times of answers show whether there is an overload. A SKIP has no caller and
                # no times. An answer for which the caller still waits has missed no deadline (OL1).
                if call.kind != Kind.SKIP:
                    ends_s = call.ends_s if call.given_up else inf
                    self._overload.answered(now_s, call.submitted_s, call.sent_s, ends_s)
                self._finish(call, reply)
        return True

    def cut(self) -> None:
        """Record that the connection ended. All unanswered commands are sent again, in order."""
        # Each command keeps its count of `copies`: what was sent may still be applied.
        self._copies.clear()
        self._open_id = 0
        self._limit = COPIES_MAX
        self._again(self._waiting())

    # --- internals --------------------------------------------------------------------------

    def _leaves_out(self, call: PendingCommand, now_s: float) -> bool:
        is_alone = not (self._queue or self._copies)
        return self._overload.leaves_out(now_s, call.submitted_s, call.ends_s, is_alone)

    def _waiting(self) -> list[PendingCommand]:
        return [*self._leftover, *self._pending.values()]

    def _unanswered(self, call: PendingCommand) -> int:
        # The lowest sequence number of this session that still needs its result. The voters forget
        # the results below it, so it must never be too high.
        if call.session == self.session and self._pending:
            return next(iter(self._pending))
        return min(
            (other.sequence for other in self._leftover if other.session == call.session),
            default=call.sequence,
        )

    def _copy(self, call: PendingCommand) -> Submit:
        call.id = self.new_id()
        call.copies += 1
        self._copies[call.id] = call
        unanswered = self._unanswered(call)
        return Submit(
            call.id, call.kind, call.session, call.sequence, unanswered, call.command, call.caller
        )

    def _again(self, calls: Iterable[PendingCommand]) -> None:
        everything = {call.place: call for call in (*self._ready, *calls) if call.end is None}
        # The later copies in flight will bounce too. Without an id, they start no further retry.
        for call in everything.values():
            call.id = 0
        self._ready = deque(everything[place] for place in sorted(everything))

    def _bounced(self, call: PendingCommand, copy_id: int) -> bool:
        """Queue ``call`` and all later commands again, if ``copy_id`` is the newest copy of
        ``call``. Returns True in that case.
        """
        # The command was already queued or sent again since this copy. Going back once more for
        # each stale bounce would multiply the copies.
        if call.id != copy_id:
            return False
        self._limit = 1
        self._again(
            other
            for other in self._waiting()
            if other.session == call.session and other.sequence >= call.sequence
        )
        return True

    def _refused(self, call: PendingCommand, refusal: Refusal) -> bool:
        if refusal.reason in SURELY_NOT_PROPOSED:
            call.copies -= 1
        # While another copy may be applied, even a final refusal cannot say "not done". The command
        # then bounces like any other.
        if refusal.reason in FINAL and call.copies == 0:
            if call.kind == Kind.SKIP:  # even a SKIP is refused, so later commands will be too
                self._forget(call)
            elif not self.pinned:
                self._fill(call)
            self._end(call, refusal)
            return True
        return not self._bounced(call, refusal.id)

    def _fill(self, call: PendingCommand) -> None:
        """Replace ``call``, which will never be sent again, by a SKIP with the same sequence
        number, so that later commands are not blocked (PL4)."""
        skip = PendingCommand(Kind.SKIP, b"", session=call.session, sequence=call.sequence)
        # A new session uses the same numbers again, so the number alone does not identify `call`.
        if self._pending.get(call.sequence) is call:
            self._pending[call.sequence] = skip
        else:
            self._leftover = [skip if other is call else other for other in self._leftover]
        self._ready = deque(other for other in self._ready if other is not call)
        self._again(
            other
            for other in self._waiting()
            if other.session == call.session and other.sequence >= call.sequence
        )

    def _expired(self, call: PendingCommand, reply: Outcome) -> None:
        self.expired = max(self.expired, call.session)
        # The other commands cannot simply move: some may have been applied before the expiry.
        if call.session == self.session and not self.pinned:
            self._leftover.extend(self._pending.values())
            self._pending.clear()
            self.session, self._next = 0, 1
        # PL5, PL6: a new session would not recognize an earlier copy, and could apply it twice.
        if call.copies or self.pinned:
            self._finish(call, reply)
            return
        # This command was never applied in the expired session, so no later command was either.
        moved = [
            other
            for other in self._leftover
            if other.session == call.session and other.sequence >= call.sequence
        ]
        gone = set(map(id, moved))
        self._leftover = [other for other in self._leftover if id(other) not in gone]
        self._ready = deque(other for other in self._ready if id(other) not in gone)
        self._copies = {key: other for key, other in self._copies.items() if id(other) not in gone}
        # Backwards, so that they end up in order at the front of the queue.
        for other in reversed(moved):
            other.copies = 0
            # Nobody wants these in the new session, which has no gap for a SKIP to fill.
            if other.given_up or other.kind == Kind.SKIP:
                self._end(other, reply)
            else:
                other.session = other.sequence = other.id = 0
                self._queue.appendleft(other)

    def _finish(self, call: PendingCommand, reply: Outcome) -> None:
        self._forget(call)
        self._end(call, reply)

    def _forget(self, call: PendingCommand) -> None:
        if self._pending.get(call.sequence) is call:
            del self._pending[call.sequence]
        else:
            self._leftover = [other for other in self._leftover if other is not call]

    @staticmethod
    def _end(call: PendingCommand, reply: Outcome | Refusal) -> None:
        call.end = reply
        call.on_end(call)
