"""The state that a voter keeps only while it is the leader under one ballot.

A :class:`Leadership` is created when the voter becomes leader, and dropped when it stops leading.
It holds:

- The commands, linearizable reads and lease renewals that are waiting for a reply. Each comes from
  a :class:`Caller`, which is a client's connection or any other front end.
- The lease clock, which decides when leases expire. Its rules, LC1 to LC5, are in ``lease_clock``.
- The members' *controller*, which proposes commands that update members, for example when a
  member's lease expires. The code calls these commands *steps*.

The object does not run the Paxos algorithm. When it needs to propose a value or to send a round of
heartbeats, it returns an event, which the voter's loop passes to the algorithm.

A linearizable read or a lease renewal is answered once the conditions in ``paxos.reads`` hold.
Renewals have their own queue, and their own share of the time in each loop iteration, so reads do
not delay them.
"""

from __future__ import annotations

import logging
import time
import weakref
from collections import deque
from collections.abc import Callable, Collection, Iterable
from itertools import chain
from typing import Final, TypeAlias

import msgspec

from trex_paxos.core.levels import NAMES_LEVEL
from trex_paxos.core.machine import METADATA, QueryFailed, message_of
from trex_paxos.core.metadata.calls import is_service
from trex_paxos.core.metadata.commands import ATTRIBUTE_BYTES_MAX, LeaseExpire, encode_command
from trex_paxos.core.metadata.members.controller import MemberController
from trex_paxos.core.paxos.algorithm import window_left
from trex_paxos.core.paxos.reads import last_recovered, read_index
from trex_paxos.core.paxos.state import Beat, Config, Leader, Propose, State, voters_now
from trex_paxos.core.quorum import Tally
from trex_paxos.core.replica import name_of
from trex_paxos.core.sessions import LEADER, Delivered
from trex_paxos.core.wire.frames import encode_body
from trex_paxos.core.wire.messages import (
    FLEET,
    QUERY_RAISED,
    Answer,
    Await,
    AwaitEnd,
    ClientRequest,
    KeysRequest,
    Kind,
    LeaseQuery,
    Outcome,
    Query,
    RefusalReason,
    Renew,
    SessionQuery,
    Submit,
    Value,
    ValueWithCaller,
    encode_value,
)
from trex_paxos.runtime.output.logs import command_id
from trex_paxos.voters.logs import LOG, log
from trex_paxos.voters.net.crowds import RECONNECT_S_MAX, Crowds
from trex_paxos.voters.server.admission import KeyGiver
from trex_paxos.voters.server.callers import Caller, Refuse
from trex_paxos.voters.server.lease_clock import LeaseClock
from trex_paxos.voters.server.members.lease_guard import LeaseGuard
from trex_paxos.voters.server.members.mass_expiry import MassExpiryLog
from trex_paxos.voters.server.read_queue import QueuedRead, Read, ReadQueue
from trex_paxos.voters.server.replica import Replica
from trex_paxos.voters.server.sliced.ring_reads import RingReads
from trex_paxos.voters.server.status import percentiles_us, wall_ms
from trex_paxos.voters.server.watches import Watches

TOO_MANY_READS: Final = "too many reads are waiting"
"""The detail of the refusal of a read that is shed, or does not fit into the queue."""
EXPIRIES_PER_TURN: Final = 64
"""Maximum number of lease expiries proposed at once."""
EXPIRIES_IN_CROWD: Final = 8
"""The same while a fleet arrives (FL9). After a power cut, each expiry wakes a holder that waits
for its old member, and then makes several requests. More would make the fleet's renewals late."""
STEP_BYTES_MAX: Final = 2 * ATTRIBUTE_BYTES_MAX
"""No value with a step of the members' controller is larger."""
READ_TICKS: Final = 2
"""What was in the sockets this many ticks ago has been read: the event loop polls them between
timers. One tick is too few, because a timer that is overdue may run before the next poll.
"""
ROOM_ACK_HEARTBEATS: Final = 4
"""A voter counts as having free disk space only if it answered within this many heartbeats."""
COMMIT_SAMPLES: Final = 512
"""Number of recent proposals (of one or more slots each) used for the commit time percentiles."""
_SUBMITTED: Final = (Kind.COMMAND, Kind.SKIP, Kind.OPEN, Kind.CLOSE)

Reply: TypeAlias = Callable[[bool, str], None]
"""Callback for an administrative request. The arguments are True and the result, or False and the
reason.
"""


def answer_query(
    replica: Replica, caller: Caller, request: Query, refuse: Refuse, ring_reads: RingReads | None
) -> None:
    """Answer a read from the local replica. A read that must wait for a hash ring to be built is
    left to ``ring_reads``. Calls ``refuse`` if the caller may not make the read, or the query
    fails.
    """
    if why := replica.why_not_answer(caller.holder.grant, request.query):
        refuse(caller, request.id, RefusalReason.UNAUTHORIZED, why)
        return
    if ring_reads is not None and ring_reads.take(caller, request):
        return
    # A call to a service has reached a cluster that runs none. The refusal says so, which helps
    # more than an error about a query that cannot be decoded.
    if is_service(request.query) and name_of(replica.machine) == METADATA:
        refuse(caller, request.id, RefusalReason.MALFORMED, replica.why_inadmissible(request.query))
        return
    try:
        slot, body = replica.query_for(caller.holder.grant, request.query)
    except QueryFailed as error:
        message = message_of(error.__cause__ or error)
        detail = f"{QUERY_RAISED}{error}{': ' if message else ''}{message}"
        refuse(caller, request.id, RefusalReason.MALFORMED, detail)
        return
    caller.reply(Answer(request.id, slot, body))


class Leadership:
    """The pending requests and the lease clock of the leader ``role``. ``clock`` returns
    seconds.

    Invariants:

    - Rounds and read indexes count only under ``ballot``. So even if the same voter leads again,
      the requests that :meth:`end` returns must be confirmed again.
    - The loop folds each proposal at once and whole. ``pending`` and ``lease_session`` already name
      the slots that its values will get.
    - ``leases`` is None until this leader's session is applied (LC2), and then stays.
    - Each lease that :meth:`expired_leases` returns must be proposed, or passed to
      :meth:`keep_leases`. Otherwise it can neither be renewed nor end under this leader (LC4).
    """

    def __init__(
        self,
        config: Config,
        role: Leader,
        heartbeat_ms: int,
        replica: Replica,
        refuse: Refuse,
        clock: Callable[[], float],
        took: Callable[[int, int], None] = lambda _us, _commits: None,
        ring_reads: RingReads | None = None,
        keys: KeyGiver | None = None,
    ) -> None:
        """``took`` is called with a commit time in microseconds and the number of slots in that
        commit. ``keys`` is needed if a caller may ask for the stream keys.
        """
        self.ballot: Final = role.ballot
        self.barrier: Final = last_recovered(role)
        """The last slot that this leader recovered. This slot must be applied before any read is
        answered, because an earlier leader may have committed it.
        """
        self.pending: Final[dict[int, tuple[Caller, int, bytes]]] = {}
        """Proposed commands by slot: the caller, the request id and the proposed value."""
        self.reads: Final = ReadQueue()
        self.renewals: Final = ReadQueue()
        """Requests on leases. These requests also wait for this leader's lease clock to start."""
        self.awaits: Final[Watches[Caller]] = Watches()
        """Pending watch requests."""
        self.leases: LeaseClock | None = None
        self.lease_session = 0
        """The id of this leader's own session; 0 until it is proposed. The id of any session is the
        slot of its OPEN."""
        self._members: MemberController | None = None
        """Starts with the lease clock."""
        self._lease_guard = LeaseGuard(replica, self.barrier)
        self._mass_expiry = MassExpiryLog()
        self.commit_figures_us = (0, 0)
        """Median and 99th percentile of recent commit times, as of :meth:`each_second`."""
        self._config = config
        self._heartbeat_ms = heartbeat_ms
        self._replica = replica
        self._refuse = refuse
        self._clock = clock
        self._took = took
        self._ring_reads = ring_reads
        self._keys = keys
        self._lease_round = 0
        """The acknowledged heartbeat round at which the lease clock last advanced."""
        self._began_s = clock()
        self._late_callers: set[int] = set()
        """The ``id`` of each caller that has renewed late since :meth:`expired_leases` last ran."""
        self._ticks_ms = deque([self._now_ms()], maxlen=READ_TICKS + 1)
        """The times of the latest ticks."""
        self._holders: dict[int, weakref.ref[Caller]] = {}
        """The caller that last granted or renewed each lease here, and is likely to renew the
        lease. The reference is weak, so that a long lease does not keep a closed connection in
        memory.
        """
        self._slots_seen = 0
        """The slot up to which the clock is reconciled, plus the slots applied since. This number
        is below the applied slot if a snapshot has skipped some slots.
        """
        self._proposed: deque[tuple[int, int, float]] = deque()
        self._commits_us: deque[tuple[int, int]] = deque(maxlen=COMMIT_SAMPLES)

    def end(self) -> list[tuple[Caller, Read]]:
        """End this leadership and refuse the pending commands. Returns the pending watches and
        reads, which a later leadership may answer."""
        # Not NOT_LEADER, which means "surely not proposed": the next leader may commit these.
        for caller, request_id, _ in self.pending.values():
            self._refuse(caller, request_id, RefusalReason.LEADERSHIP_LOST)
        reads = [(read.caller, read.request) for read in (*self.renewals, *self.reads)]
        return [*self.awaits.all(), *reads]

    # --- commands ---------------------------------------------------------------------------

    def quorum_has_room(self, state: State, role: Leader) -> bool:
        """True if the voters with free disk space form an accept quorum."""
        # No disk is known to be full. Silent voters alone must not be reported as full disks.
        if state.has_room and all(ack.has_room for ack in role.acks):
            return True
        fresh = state.tick - ROOM_ACK_HEARTBEATS * self._config.heartbeat_ticks
        yes = [ack.voter for ack in role.acks if ack.has_room and ack.tick >= fresh]
        if state.has_room:
            yes.append(self._config.voter)
        return self._config.quorums(voters_now(self._config, state)).accept(yes) is Tally.WIN

    def propose(
        self,
        role: Leader,
        expired: Iterable[int],
        submits: Iterable[tuple[Caller, Submit]],
        steps: Iterable[bytes] = (),
    ) -> Propose | None:
        """Build one proposal from the expired leases, the ``steps`` of :meth:`member_steps` and the
        submitted commands. Commands that cannot be proposed are refused. Returns None if nothing is
        left to propose.
        """
        time_ms, traced = wall_ms(), LOG.isEnabledFor(logging.DEBUG)
        values: list[bytes] = []
        expiries = (encode_command(LeaseExpire(lease)) for lease in expired)
        for command in chain(expiries, steps):
            value = Value(Kind.ENGINE, role.ballot, time_ms, self.lease_session, command=command)
            values.append(encode_value(value))
        allowed: tuple[Caller, int] | None = None  # a session's commands are usually adjacent
        for caller, submit in submits:
            if not caller.open:
                continue  # not proposed: the client has disconnected and will retry elsewhere
            if submit.kind not in _SUBMITTED:
                detail = f"kind {submit.kind} cannot be submitted"
                self._refuse(caller, submit.id, RefusalReason.MALFORMED, detail)
                continue
            slot = role.next_slot + len(values)
            command = submit.command
            if submit.kind == Kind.OPEN:
                # The owner comes from the certificate, so no client can open another's session.
                command = caller.holder.grant.name.encode()
            elif allowed != (caller, submit.session):
                # A session's id is the slot of its OPEN. Until that slot is applied, the owner is
                # unknown, and the check below would let anybody use the session. A session that was
                # never proposed may pass: its command is answered as expired.
                if self._replica.applied < submit.session < slot:
                    detail = f"session {submit.session} is not open yet. Try again"
                    self._refuse(caller, submit.id, RefusalReason.BUSY, detail)
                    continue
                owner = caller.holder.grant.name.encode()
                if why := self._replica.why_not_owner(submit.session, owner):
                    self._refuse(caller, submit.id, RefusalReason.UNAUTHORIZED, why)
                    continue
                # A later slot of this very proposal may open that session for another owner, so a
                # check of a future session is not remembered.
                if submit.session < slot:
                    allowed = caller, submit.session
            if submit.kind == Kind.COMMAND and (refusal := self._refusal(command)):
                self._refuse(caller, submit.id, *refusal)
                continue
            self._lease_guard.proposed(slot, command)
            value = Value(
                submit.kind,
                role.ballot,
                time_ms,
                submit.session,
                submit.sequence,
                submit.unanswered,
                bytes(command),  # msgspec takes no subclass, which a long call is
            )
            # The name was verified when the request arrived. Below NAMES_LEVEL it is left out,
            # because some replica may not know values with a name.
            if submit.caller is not None and self._replica.level >= NAMES_LEVEL:
                value = ValueWithCaller(**msgspec.structs.asdict(value), caller=submit.caller.name)
            values.append(encode_value(value))
            self.pending[slot] = (caller, submit.id, values[-1])
            if traced and submit.sequence:
                name = command_id(submit.session, submit.sequence)
                log(logging.DEBUG, "voter.command.proposed", command=name, slot=slot)
        if not values:
            return None
        last = role.next_slot + len(values) - 1
        self._proposed.append((last, len(values), time.monotonic()))
        return Propose(tuple(values))

    def _refusal(self, command: bytes) -> tuple[int, str] | None:
        """The reason and the detail with which to refuse ``command``; None to propose it."""
        if detail := self._replica.why_inadmissible(command):
            return RefusalReason.MALFORMED, detail
        return self._lease_guard.refusal(command)

    def applied(self, slot: int, value: bytes, delivered: Delivered | None) -> None:
        """Handle ``value`` having been applied in ``slot``: reply to the caller that waits for the
        slot, and wake the watches on the rows that the value changed. ``delivered`` is the
        command's outcome. If there is none, or the slot holds another value than was proposed, the
        caller is refused with LEADERSHIP_LOST.
        """
        if self.awaits:
            self.awaits.changed(self._replica.rows_changed())
        waiting = self.pending.pop(slot, None)
        self._slots_seen += 1
        if changed := self._replica.leases_changed():
            self._note_leases(changed, waiting[0] if waiting else None)
        marked, machine = self._replica.marked_changed, self._replica.metadata
        if marked and machine is not None and self._members is not None:
            self._members.changed(machine.state, marked)
        if waiting is None:
            return
        caller, request_id, mine = waiting
        # A later leader may have filled the slot, and the caller must not get that value's outcome.
        # Only values that no client submits, such as a no-op, have no outcome.
        if delivered is not None and mine == value:
            # A service's check for determinism may have replaced the result with an error.
            body = self._replica.replies.get(delivered.slot, delivered.body)
            caller.reply(Outcome(request_id, delivered.slot, delivered.status, body))
        else:
            self._refuse(caller, request_id, RefusalReason.LEADERSHIP_LOST)

    def committed(self, fixed: int) -> float | None:
        """Record the commit times of the proposals up to slot ``fixed``. Returns the monotonic time
        at which the last of them was proposed, or None if there is none."""
        proposed, at_s = self._proposed, None
        while proposed and proposed[0][0] <= fixed:
            _, slots, at_s = proposed.popleft()
            took = int((time.monotonic() - at_s) * 1e6), slots
            self._commits_us.append(took)
            self._took(*took)
        return at_s

    def each_second(self) -> None:
        """Recompute ``commit_figures_us``, and do the other work that is not urgent."""
        self._lease_guard.forget_applied()
        self._mass_expiry.note(self._replica.member_watch.report().troubles)
        self.commit_figures_us = percentiles_us(self._commits_us)

    # --- reads ------------------------------------------------------------------------------

    def take_read(self, state: State, role: Leader, caller: Caller, request: Read) -> None:
        """Queue a read or a lease renewal, to be answered once a quorum has confirmed this leader.
        Refuses the request if too many wait, or if the state machine lacks the leases or rows that
        the request is about.
        """
        if isinstance(request, Renew):
            if self._replica.lease_times_ms() is None:
                detail = "this state machine has no leases"
                self._refuse(caller, request.id, RefusalReason.MALFORMED, detail)
                return
            clock = self.leases
            if clock is not None and clock.is_newly_late(request.leases, self._now_ms()):
                self._late_callers.add(id(caller))
            # Renew even if the request is refused as busy: that is not the holder's fault.
            self._holders.update(dict.fromkeys(self._renew(request), weakref.ref(caller)))
        if isinstance(request, Await) and not self._replica.has_rows:
            detail = "this state machine has no rows to wait for"
            self._refuse(caller, request.id, RefusalReason.MALFORMED, detail)
            return
        queue = self.renewals if isinstance(request, Renew | LeaseQuery) else self.reads
        if not queue.add(QueuedRead(caller, request, read_index(state, role, self.barrier))):
            self._refuse(caller, request.id, RefusalReason.BUSY, TOO_MANY_READS)

    def next_round(self, role: Leader, clients: int = 0) -> Beat | None:
        """The event for a new heartbeat round, if a read needs one, or if the lease clock does: the
        ticks of a busy leader are late, and so are the rounds. Otherwise None. ``clients`` is the
        number of this voter's clients.
        """
        # The clock asks for a round only when it has counted the last. Otherwise each turn would
        # begin one while the quorum is slow.
        is_counted = role.beat == self._lease_round
        if is_counted and self.leases is not None and self.leases.needs_round(self._now_ms()):
            return Beat()
        if self.reads.needs_round(role):
            return Beat()
        if self.renewals.needs_round(role):
            # FL6: with very many clients, renewals would begin one round after the other. They can
            # wait for the regular heartbeat, since a renewal counts from its arrival (LC3). A
            # LeaseQuery in this queue is a read, and gets its round at once.
            is_renewal = type(self.renewals.unconfirmed[-1].request) is Renew
            return None if is_renewal and clients >= FLEET else Beat()
        return None

    def answer_renewals(self, role: Leader, enough: Callable[[], bool]) -> bool:
        """As :meth:`answer_reads`, for the requests on leases. Answers nothing and returns False
        while leases exist but this leader's lease clock has not started.
        """
        # LC2: an earlier leader's expiry could still end a lease that this answer calls alive.
        counts = self.leases is not None or not self._replica.lease_times_ms()
        return counts and self._serve(self.renewals, role, enough)

    def answer_reads(self, role: Leader, enough: Callable[[], bool]) -> bool:
        """Answer the reads that are ready, and call ``enough`` after each. If ``enough`` returns
        True, stop and return True: the remaining reads need another turn.
        """
        # These watches were confirmed before they began to wait, so they need no further round.
        for caller, request in self.awaits.take_woken():
            if caller.open:
                self._answer(caller, request)
            if enough():
                return True
        return self._serve(self.reads, role, enough)

    def _serve(self, queue: ReadQueue, role: Leader, enough: Callable[[], bool]) -> bool:
        now_s = self._clock()
        queue.confirm(role.beat_acked, self._replica.applied, now_s)
        while queue.has_ready:
            read, shed = queue.take(now_s)
            if not read.caller.open:
                continue
            self._answer(read.caller, read.request)
            for each in shed:
                self._refuse(each.caller, each.request.id, RefusalReason.BUSY, TOO_MANY_READS)
            if enough():
                return True
        return False

    def _answer(self, caller: Caller, request: Read) -> None:
        match request:
            case Query():
                answer_query(self._replica, caller, request, self._refuse, self._ring_reads)
                return
            case SessionQuery(session=session):
                owner = caller.holder.grant.name.encode()
                if why := self._replica.why_not_owner(session, owner):
                    self._refuse(caller, request.id, RefusalReason.UNAUTHORIZED, why)
                    return
                body = self._replica.next_sequence(session)
            case KeysRequest():
                assert self._keys is not None
                slot, me = self._replica.applied, self._config.voter
                caller.reply(self._keys.secret(caller.holder, request, slot, me))
                return
            case Renew():
                body = encode_body(self._renew(request))
            case LeaseQuery(lease=lease):
                body = encode_body(self._left_ms(lease))
            case AwaitEnd(id=number):
                # It has queued like a read, so that it cannot overtake the watch that it ends.
                self.awaits.end(caller, number)
                return
            case Await(version=version):
                found = self._replica.version_for(caller.holder.grant, request)
                # The caller has this version already. Any other is a change, to be told at once.
                if found == version:
                    self._wait(caller, request)
                    return
                body = encode_body(found)
        caller.reply(Answer(request.id, self._replica.applied, body))

    def _wait(self, caller: Caller, request: Await) -> None:
        """Register a watch, which waits until the watched row changes. Refuses the request as busy
        if there are too many watches.
        """
        if self.awaits.is_full(caller):
            detail = "too many clients are waiting for changes"
            self._refuse(caller, request.id, RefusalReason.BUSY, detail)
        else:
            self.awaits.add(caller, request)

    # --- leases -----------------------------------------------------------------------------

    def _now_ms(self) -> int:
        return int(self._clock() * 1000)

    def tick(self) -> None:
        """Note a tick of the event loop's timer."""
        self._ticks_ms.append(self._now_ms())

    def _note_leases(self, changed: list[int], caller: Caller | None) -> None:
        """Handle the leases that a command of ``caller`` has granted or ended."""
        times_ms = self._replica.lease_times_ms() or {}
        for lease in changed:
            if lease not in times_ms:
                self._holders.pop(lease, None)
            elif caller is not None:
                self._holders[lease] = weakref.ref(caller)
        if self.leases is not None:
            self.leases.reconcile(times_ms, self._now_ms(), changed)

    def _renew(self, request: Renew) -> tuple[int, ...]:
        """Reset leases to their full time to live, and return the leases that are alive. Called
        when a renewal arrives and again when the renewal is answered, because slots recovered from
        an earlier leader may have granted or ended leases in between. A lease clock that has not
        started yet will give every lease the full time at the start.
        """
        times_ms = self._replica.lease_times_ms() or {}
        if self.leases is None:
            return tuple(lease for lease in dict.fromkeys(request.leases) if lease in times_ms)
        return self.leases.renew(request.leases, times_ms, self._now_ms())

    def _left_ms(self, lease: int) -> int | None:
        """The time that ``lease`` has left; None if the lease does not exist. A lease that the
        clock does not count yet will get the full time.
        """
        time_ms = (self._replica.lease_times_ms() or {}).get(lease)
        left_ms = None if self.leases is None else self.leases.remaining_ms(lease)
        return time_ms if time_ms is None or left_ms is None else max(0, min(left_ms, time_ms))

    def open_lease_session(self, state: State, role: Leader) -> Propose | None:
        """The proposal that opens this leader's session; None if none is needed or possible now.
        Each leader needs a session before timing or renewing leases, or controlling members.

        Opening the session ends the previous leader's session, and so voids that leader's expiries.
        Such an expiry may still be accepted but not committed at a voter that took no part in this
        election. A later leader could recover the expiry after this leader has renewed the lease.
        """
        # Only the recovered slots, once applied, show whether there are leases or members to look
        # after. Without any, no slot is spent on a session. `role.counted` is the first slot from
        # which this leader has counted the votes itself. If a catch-up has moved it past the OPEN,
        # another leader may have filled that slot, so the OPEN is proposed again.
        if (
            self.leases is not None
            or self.lease_session >= role.counted  # in flight; a learned slot is another leader's
            or self._replica.applied < self.barrier
            or not (self._replica.lease_times_ms() or self._replica.marks.ids)
            or window_left(state)[0] == 0
            or not self.quorum_has_room(state, role)
        ):
            return None
        self.lease_session = role.next_slot
        value = Value(Kind.OPEN, role.ballot, wall_ms(), command=LEADER)
        return Propose((encode_value(value),))

    def expired_leases(
        self,
        role: Leader,
        inbox: Iterable[tuple[Caller, ClientRequest]] = (),
        unread: Callable[[float], Collection[Caller]] = lambda _since_s: (),
        crowds: Crowds | None = None,
    ) -> tuple[int, ...]:
        """Advance the lease clock and return the leases that are due to expire. Pass the leases
        that are not proposed to :meth:`keep_leases`.

        ``inbox`` has the requests that were read, but not yet taken. ``unread`` returns the callers
        whose requests from before the given time may not all have been read. ``crowds`` knows
        whether many clients wait to connect, and learns here of late renewals.
        """
        if role.beat_acked != self._lease_round:
            self._advance_leases(role)
        if self.leases is None:
            return ()
        # LC5: what had arrived by the oldest of these ticks has been read (READ_TICKS).
        due_ms = read_ms = self._ticks_ms[0]
        while self._late_callers:
            connection = self._late_callers.pop()
            if crowds is not None:
                crowds.note_late(connection, self._clock())
        if crowds is not None and crowds.keeps_leases(self._clock(), self._began_s):
            # FL7: a live holder cannot renew while it waits in a crowd, here or on its way here. A
            # lease gains at most RECONNECT_S_MAX, or one crowd after another would keep a dead
            # holder's lease for ever.
            due_ms -= int(RECONNECT_S_MAX * 1000)
        is_crowded = crowds is not None and crowds.is_fleet_arriving(self._clock())
        due = self.leases.expire(EXPIRIES_IN_CROWD if is_crowded else EXPIRIES_PER_TURN, due_ms)
        if not due:
            return ()
        waiting = self._may_be_renewed(set(due), inbox, unread(read_ms / 1000))
        for lease in waiting:
            self.leases.postpone(lease)
        return tuple(lease for lease in due if lease not in waiting)

    def _may_be_renewed(
        self,
        due: set[int],
        inbox: Iterable[tuple[Caller, ClientRequest]],
        unread: Collection[Caller],
    ) -> set[int]:
        """The leases of ``due`` for which a renewal waits, in ``inbox`` or in this leader's queue,
        or may wait unread. ``unread`` has the callers whose requests may not all have been read.
        """
        waiting: set[int] = set()
        taken = ((read.caller, read.request) for read in self.renewals)
        for _, request in chain(inbox, taken):
            if type(request) is Renew:
                waiting |= due.intersection(request.leases)
        if unread:
            for lease in due:
                holder = self._holders.get(lease)
                # If no holder is known, as after an election, any unread caller may be the one.
                if holder is None or holder() in unread:
                    waiting.add(lease)
        return waiting

    def _advance_leases(self, role: Leader) -> None:
        """Advance the clock that times the leases, if a quorum has acknowledged a newer heartbeat
        round. That clock starts once this leader's session is open."""
        # LC2. A slot below `counted` proves no session: either this leader has proposed none, or it
        # has since learned slots that another leader may have filled.
        if self.leases is None and not (
            role.counted <= self.lease_session <= self._replica.applied
        ):
            return
        times_ms = self._replica.lease_times_ms()
        # A user's own state machine has neither leases nor members.
        if times_ms is None:
            return
        now_ms = self._now_ms()
        if self.leases is None:
            self.leases = LeaseClock(self._heartbeat_ms, times_ms, now_ms)
        elif self._slots_seen != self._replica.applied:
            # A snapshot has skipped slots, whose grants and ends `applied` has not seen.
            self.leases.reconcile(times_ms, now_ms)
        self._slots_seen = self._replica.applied
        self._lease_round = role.beat_acked
        self.leases.advance(now_ms, role.beat_acked)
        # A snapshot replaces the marks, and the old controller would act on outdated ones.
        if self._members is None or self._members.memory is not self._replica.marks:
            self._members = MemberController(self._replica.marks, now_ms)
        self._members.advance(now_ms)

    def keep_leases(self, expired: tuple[int, ...]) -> None:
        """Take back leases whose expiry was not proposed. They may be renewed, or expire later."""
        if expired and self.leases is not None:
            self.leases.give_up(expired)

    # --- members ----------------------------------------------------------------------------

    @property
    def has_member_work(self) -> bool:
        """True if :meth:`member_steps` may have steps although no lease has expired."""
        return self._members is not None and self._members.has_work

    def member_steps(self, expired: tuple[int, ...], slots: int, size: int) -> list[bytes]:
        """The commands of the members' controller that go with the expiry of the leases
        ``expired``, as far as they fit into ``slots`` slots and ``size`` bytes."""
        members, machine = self._members, self._replica.metadata
        if members is None or machine is None or not (expired or members.has_work):
            return []
        if members.memory is not self._replica.marks:
            return []  # a snapshot was installed: the next round starts a new controller
        return members.steps(machine.state, wall_ms(), expired, min(slots, size // STEP_BYTES_MAX))
