"""Tracks the commands submitted at this engine, so that each is applied at most once (guarantee P5
in ``__init__``).

Each run of the engine, from startup to shutdown, has one client session (``core.sessions``). The
engine keeps forwarding a command to the leader until it sees the command in the log. The leader
does not send the result, because the local state machine computes it.

A command gets its sequence number when it is first sent. Until then it cannot have been applied,
and it may be dropped during an overload (``core.overload``).

A run identifies its session by voter id, incarnation and boot number. If the storage is rolled
back, for example to a backup, a new run reuses a boot number, and so may take an earlier run's
session for its own. It could then mistake the result of an old command for that of a new command
with the same sequence number. To detect that, the engine sends no command until it has applied all
slots that were committed before it started. If the session then contains a command that this run
did not send, the voter halts (guarantee P9).
"""

from __future__ import annotations

import struct
from collections import OrderedDict
from collections.abc import Iterable
from math import inf
from typing import Final

import msgspec

from trex_paxos.core.engine.forwarding import Forwarding
from trex_paxos.core.engine.messages import (
    PROBE_TICKS,
    AskRead,
    Forward,
    InstanceId,
    OpenSession,
    Outbox,
    Probe,
    Probed,
)
from trex_paxos.core.engine.requests import Requests
from trex_paxos.core.engine.storage_checks import WENT_BACK
from trex_paxos.core.machine import message_of
from trex_paxos.core.overload import Overload
from trex_paxos.core.pacing import SMALL_BYTES
from trex_paxos.core.paxos.state import State
from trex_paxos.core.paxos.vote_gate import HaltedError
from trex_paxos.core.request_errors import Compacted, Failed, OutcomeUnknown, with_cause
from trex_paxos.core.sessions import Delivered, Sessions, earlier_outcome
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    RUN_BYTES_MAX,
    SESSION_RESULTS_MAX,
    Ballot,
    OutcomeStatus,
    Value,
    decode_value,
)

OWNER: Final = struct.Struct(">HQQ")
"""The name of a session's owner: voter, incarnation and boot (P3)."""
SENT_MAX: Final = SESSION_RESULTS_MAX
"""Maximum number of commands that are sent and not applied yet. A session keeps no more results
than this, and an engine that catches up by a snapshot answers its callers from those."""
SENT_BYTES_MAX: Final = 4 << 20
BUSY_COMMANDS: Final = 3
"""This many keep a link busy, even if each is larger than the window."""
BRIEF_TICKS: Final = 50
"""A wait of up to this length is no sign of an overload."""
_APPLIED: Final = OutcomeStatus.APPLIED  # saves a lookup for each command
_GAP: Final = OutcomeStatus.GAP
_USED_BEFORE: Final = f"{WENT_BACK}. The log has commands of a start that it has forgotten"


class _Sent(msgspec.Struct, gc=False):
    """A command with a sequence number. ``command`` is None once the caller has given up."""

    request: int
    command: bytes | None
    size: int
    tick: int
    submitted_tick: int
    deadline_tick: float


class Commands:
    """Numbers, forwards, repeats and answers the commands of the instance ``me``.

    A command moves from ``_unsent`` to ``_sent``, and never back. It leaves ``_sent`` only when its
    number is applied or the session ends, even if its caller has given up. The session applies
    numbers in order, so ``_sent`` has no gaps. Every copy of a command has the same number, which
    makes a repeat safe.
    """

    def __init__(self, me: InstanceId, requests: Requests, outbox: Outbox) -> None:
        self.session = 0
        """The id of this instance's session; 0 while none is open."""
        self.start_slot: int | None = None
        """The slot of this instance's first linearizable read, once the leader has named it."""
        self._is_current = False
        """True once that slot is applied."""
        self._me = me
        self._requests = requests
        self._outbox = outbox
        self._unsent: OrderedDict[int, tuple[bytes, int, float]] = OrderedDict()
        """By request: the command, the tick of its submission, and that of its deadline."""
        self._sent: dict[int, _Sent] = {}
        """By sequence number. The numbers are consecutive, and end before ``_next``."""
        self._sent_bytes = 0
        self._next = 1
        self._ballot = NO_BALLOT
        """The leader to which the commands below ``_cursor`` were sent."""
        self._cursor = 1
        self._must_open = False
        """True if the requests for the session and for ``start_slot`` are due, unless answered."""
        self._tick = 0
        self._forwarding = Forwarding(0)
        self._overload = Overload(BRIEF_TICKS)

    def add(self, request: int, command: bytes, deadline_ticks: float) -> None:
        """Take a new command."""
        self._unsent[request] = command, self._tick, self._tick + deadline_ticks

    def open_requests(self) -> list[int]:
        """The requests of all commands that are neither applied nor given up."""
        sent = (each.request for each in self._sent.values() if each.command is not None)
        return [*sent, *self._unsent]

    def give_up(self, request: int) -> bool:
        """Stop sending the command of ``request``. Returns True if it was sent, and so may run."""
        if self._unsent.pop(request, None) is not None:
            return False
        for sequence, sent in self._sent.items():
            if sent.request == request:
                sent.command = None  # its number is skipped, since later commands wait for it
                if sequence < self._cursor:  # after an overload, it may still wait at the leader
                    self._forward(sequence, sequence + 1)
                return True
        return False

    def tick(self, state: State) -> None:
        """Make :meth:`send` resend all unanswered commands, if they seem to be lost."""
        self._tick = tick = state.tick
        # Nobody was asked yet, or nothing is awaited. The requests for the session and for the
        # start slot can be lost too, and share the timer of the commands.
        if self._ballot == NO_BALLOT or (self.session and self._is_current and not self._sent):
            return
        # S2: a needless copy of large commands would jam the link, so probes must first show a
        # loss.
        is_large = self._sent_bytes > SMALL_BYTES
        if is_large and tick % PROBE_TICKS == 0:
            self._outbox.send(self._ballot.voter, Probe(tick))
        if self._forwarding.is_overdue(tick) and (not is_large or self._seems_lost(state)):
            self._forwarding.repeat(tick)
            self._cursor, self._must_open = 1, True

    def _seems_lost(self, state: State) -> bool:
        # If this voter has accepted the oldest command, the leader has it, and only the commit is
        # slow.
        held = (decode_value(value) for run in state.accepted for value in run.values)
        return self._forwarding.seems_lost(state.fixed) and not any(
            (value.session, value.sequence) == (self.session, self._unanswered) for value in held
        )

    def on_probed(self, state: State, sender: int, reply: Probed) -> None:
        """Take the reply to a probe."""
        # A reply usually frees the window for more commands. There are two exceptions. First, this
        # voter may lack Accepts, which the leader holds back while its votes are late. More
        # commands would delay those votes further.
        is_behind = state.last_accepted < reply.fixed
        # Second, a leader's probe to itself is answered at once. In an overload, that would release
        # the commands that must wait here, where they can still be left out.
        is_overloaded_leader = sender == self._me[0] and self._tick < self._overload.until
        has_enough = is_overloaded_leader and len(self._sent) >= BUSY_COMMANDS
        # Catch-up and changes of the voters send probes too. Only the leader's reply says anything
        # about the forwarded commands.
        if sender == self._ballot.voter:
            self._forwarding.on_probed(self._tick, reply, not (is_behind or has_enough))

    def send(self, leader: Ballot, applied: int) -> None:
        """Send the ``leader`` what it may lack, as far as the window allows."""
        # A leader's queue ends with its ballot, even if the same voter leads again. The
        # measurements may be those of another link.
        if leader != self._ballot:
            self._ballot, self._forwarding = leader, Forwarding(self._tick)
            self._cursor, self._must_open = 1, True
        if self._must_open:
            self._open(leader)
        # P9: no command leaves before all slots from before the start are applied. Otherwise a
        # forgotten instance's command with the same number could be taken for this one's.
        if not self._is_current:
            self._is_current = self.start_slot is not None and self.start_slot <= applied
        if not (self.session and self._is_current and (self._unsent or self._cursor < self._next)):
            return
        if not self._sent:
            # Otherwise the idle time would count, and the first command be overdue at once.
            self._forwarding.begin_wait(self._tick)
        first = end = max(self._cursor, self._unanswered)
        window = self._forwarding.window
        before = window.flying
        limit = before + window.batch(self._tick)
        while (size := self._size_of(end)) is not None:
            # A leader needs no window to itself, except in an overload: then its commands must wait
            # here, where they can still be left out.
            is_free = leader.voter == self._me[0] and not self._is_next_overloaded()
            if not (is_free or (window.flying < limit and window.fits(self._tick, size))):
                break
            # Numbered only once it surely leaves. Until then, `give_up` can say "did not run".
            if end == self._next:
                self._number_next()
            window.flying += size
            end += 1
        self._cursor = end
        # If the window admitted nothing, record no batch: the result of an earlier command would
        # end it, and so give the window a round trip that is too short.
        if end > first:
            self._forwarding.sent(self._tick, end - 1, window.flying - before)
            self._forward(first, end)

    def _open(self, leader: Ballot) -> None:
        self._must_open = False
        if not self.session:
            self._outbox.send(leader.voter, OpenSession(leader))
        # P9: a read names a slot that includes all earlier commits. Requests are numbered from 1,
        # so the reply to 0 confirms no query.
        if self.start_slot is None:
            self._outbox.send(leader.voter, AskRead(leader, 0))

    @property
    def _unanswered(self) -> int:
        """The lowest sequence number that is not applied yet."""
        return self._next - len(self._sent)

    def _size_of(self, sequence: int) -> int | None:
        """The bytes of the command that has or would get ``sequence``; None if there is none."""
        # A repeat is within the limits below already, and later numbers wait for it.
        if sequence < self._next:
            return len(self._sent[sequence].command or b"")
        while self._unsent and len(self._sent) < SENT_MAX and self._sent_bytes < SENT_BYTES_MAX:
            command, submitted, deadline = next(iter(self._unsent.values()))
            if self._tick >= self._overload.until or not self._leaves_out(submitted, deadline):
                return len(command)
            self._unsent.popitem(last=False)  # OL3: its caller gives up, and learns "did not run"
        return None

    def _is_next_overloaded(self) -> bool:
        """OL4: true if an overload concerns the oldest unsent command."""
        if self._tick >= self._overload.until or not self._unsent:
            return False
        _, submitted, deadline = next(iter(self._unsent.values()))
        return self._overload.concerns(self._tick, submitted, deadline)

    def _leaves_out(self, submitted: int, deadline: float) -> bool:
        is_alone = len(self._unsent) == 1 and not self._sent
        return self._overload.leaves_out(self._tick, submitted, deadline, is_alone)

    def _number_next(self) -> None:
        request, (command, submitted, deadline) = self._unsent.popitem(last=False)
        size = len(command)
        self._sent[self._next] = _Sent(request, command, size, self._tick, submitted, deadline)
        self._sent_bytes += size
        self._next += 1

    def _forward(self, first: int, end: int) -> None:
        leader = self._ballot
        while first < end:
            batch = _fitting(self._sent[sequence] for sequence in range(first, end))
            forward = Forward(leader, self.session, self._unanswered, first, batch)
            self._outbox.send(leader.voter, forward)
            first += len(batch)

    def applied(self, value: Value, outcome: Delivered, cause: Exception | None) -> None:
        """Take the ``outcome`` of a command of this session. ``cause`` is what ``apply`` raised."""
        sent = self._sent.get(value.sequence)
        # A command that was given up cannot be compared: the log may have it, or its skip.
        is_other = sent is not None and sent.command not in (None, value.command)
        # This instance has not sent that command, so an earlier one had the same boot number. Going
        # on would give callers the results of that instance's commands.
        if value.sequence >= self._next or is_other:  # P9
            raise HaltedError(_USED_BEFORE)
        self._answer(value.sequence, outcome, cause)

    def _answer(self, sequence: int, outcome: Delivered, cause: Exception | None = None) -> None:
        if outcome.status == _GAP or sequence not in self._sent:
            return  # it has overtaken an earlier command and is sent again, or it is a repeat
        sent = self._sent.pop(sequence)
        self._sent_bytes -= sent.size
        self._forwarding.applied(self._tick, sequence, sent.tick)
        # OL1: a caller that still waits has missed nothing, however late the answer is.
        deadline = sent.deadline_tick if sent.command is None else inf
        self._overload.answered(self._tick, sent.submitted_tick, sent.tick, deadline)
        if outcome.status == _APPLIED:
            self._requests.answer(sent.request, outcome.body)
        elif outcome.status == OutcomeStatus.FAILED:
            self._requests.answer(sent.request, error=_failure(outcome, cause))
        else:
            reason = (
                "The command ran, but its result is not available, because this voter caught up "
                "from a snapshot that does not include it"
            )
            self._requests.answer(sent.request, error=Compacted(reason))

    def use_sessions(self, sessions: Sessions) -> None:
        """Check ``sessions``. Call this after one opens or closes, or a snapshot is installed."""
        # This instance has no session yet, or the leader has closed it.
        if self.session not in sessions.open:
            self._change_session(sessions)
        if (session := sessions.open.get(self.session)) is None:
            return
        # The session has applied numbers that this instance has not given out.
        if session.next > self._next:  # P9
            raise HaltedError(_USED_BEFORE)
        # A snapshot may include commands that this machine has never applied one by one.
        for sequence in range(self._unanswered, session.next):
            self._answer(sequence, earlier_outcome(session, 0, sequence))

    def _change_session(self, sessions: Sessions) -> None:
        # These are not sent again: a new session would not recognize a command that has run.
        for sent in self._sent.values():
            reason = "This voter was removed from the cluster. The command may have run before that"
            self._requests.answer(sent.request, error=OutcomeUnknown(reason, None))
        self._sent, self._sent_bytes, self._next, self._cursor = {}, 0, 1, 1
        self._forwarding = Forwarding(self._tick)
        owners = {name: OWNER.unpack(each.owner) for name, each in sessions.open.items()}
        # A session of this storage with a higher boot number is from a start that it has forgotten.
        if any(owner[:2] == self._me[:2] and owner > self._me for owner in owners.values()):  # P9
            raise HaltedError(_USED_BEFORE)
        own = [name for name, owner in owners.items() if owner == self._me]
        self.session = min(own, default=0)  # the leader closes duplicates, which retries open


def _fitting(sent: Iterable[_Sent]) -> tuple[bytes | None, ...]:
    """As many of the commands as fit one message, and at least one."""
    commands: list[bytes | None] = []
    size = 0
    for each in sent:
        size += each.size
        if commands and size > RUN_BYTES_MAX:
            break
        commands.append(each.command)
    return tuple(commands)


def _failure(outcome: Delivered, cause: Exception | None) -> Failed:
    # The body is the exception's class name. Its message follows on a second line only if the
    # machine keeps the changes of a failed command (``GuardedMachine.apply``).
    name, line_break, message = outcome.body.decode(errors="replace").partition("\n")
    # The exception itself is at hand, unless the outcome has come with a snapshot.
    if cause is not None:
        message = message_of(cause)
    return with_cause(Failed("failed", name, outcome.slot, message, not line_break), cause)
