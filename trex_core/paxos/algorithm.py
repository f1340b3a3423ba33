"""The Paxos algorithm: ``step(config, state, event) -> (state, effects)``.

Every protocol decision of a voter is made here. The caller, called the *shell*, does the I/O. The
algorithm is multi-Paxos, in which one Prepare covers all slots from a given slot onwards. The rules
below use these terms:

- A *promise quorum* is a set of voters that can elect a leader, and an *accept quorum* is a set
  that can commit a slot. By default, each is any majority.
- ``fixed`` is the last slot that a voter knows to be committed.
- PMS is Lamport's "Paxos Made Simple". Tags such as I7 refer to ``invariants``.

The code cites these rules where it follows them:

R1  A candidate writes the promise for its ballot to disk before it sends Prepare, so no ballot is
    used twice (I7).
R2  A voter promises a Prepare at or above its promised ballot, for slots above ``fixed``, and
    replies with the (slot, ballot) pairs that the voter holds. The voter refuses a Prepare below
    the promised ballot, or for slots at or below ``fixed``. PMS §2.2 1(b).
R3  A candidate becomes leader once a promise quorum has answered *this* ballot for *every* slot
    from the Prepare's first slot. In each slot, the leader proposes again the value of the highest
    ballot reported. The leader is free to choose only where no voter reported one: a no-op below
    the last reported slot, commands above that slot. PMS §2.2 2(a), §3.
R4  A voter accepts an Accept at or above its promised ballot, for slots above ``fixed``; this is
    also a promise (I6). The voter refuses any other Accept. PMS §2.2 2(b).
R5  Votes (Prepare, Promise, Accepted) are sent only after all earlier records are synced. This
    includes a voter's votes to itself. Accepts do not wait for the local disk. PMS §2.5.
R6  A slot is committed when an accept quorum has accepted one ballot in that slot. A leader
    announces slots in order, and only slots whose votes it counted at its own ballot. PMS §2.3.
R7  A follower learns a slot from an announcement only if it holds exactly that (slot, ballot), or
    if the hash chain over its values equals the announced chain. Otherwise the follower catches up.
R8  A value learned from a peer is committed. Such a value never counts as accepted, and has no
    ballot.
R9  A voter that has lost its leader first asks whether the others have too (pre-vote). A leader
    that has had no reply from an accept quorum for an election timeout steps down (check-quorum).
    For a while, a commit counts as such a reply, because heartbeats may wait behind values. It
    confirms no read. A voter whose own leader asks for a pre-vote answers that it has no leader.
R10 A message is ignored if its boot number is below the highest seen from that sender.
R11 When the leader's process has ended, followers do not wait for an election timeout. They start
    pre-votes (R9) one after another, in id order from the leader. If the leader is in fact alive,
    its next heartbeat stops this.
R12 A voter without a leader neither starts nor gives up an election while its vote waits for its
    disk, nor for a few times as long afterwards. The disks of the others may be as slow, and a new
    election would make all of them begin again. A follower that waits so tests its disk now and
    then, and a quicker sync shortens the wait. A voter with a quick disk has only its back-off,
    which grows with each election that it loses, also to a higher ballot.
R13 A leader that hands over proposes nothing. Once its proposals are committed, it asks a successor
    that is up to date, and has no stalled disk, to start an election. A leader whose values do not
    arrive (``resigning``) does not wait for its proposals: the election recovers them, as after a
    crash (R3). For a while, that voter then lets the others stand for election first.

The set of voters changes through the log (E1 and E2 are in ``eras``):

E3  A candidate's ballot carries the current era. A leader proposes only in slots of that era, at
    most WINDOW_SLOTS_MAX above ``fixed``. Recovered values beyond that limit are not proposed:
    once all earlier slots are committed, the leader runs a new election and recovers the rest
    again.
E4  A voter promises and accepts only ballots of its current era. On any other ballot, the voter
    refuses, and catches up if the ballot's era is later. So a voter that has promised in an era
    holds all slots before that era.
E5  Quorums consist of seats of the current era. A vote counts only if its sender's disk has a seat.
E6  A leader that knows of a coming era fills the rest of its own era with no-ops. When the last
    slot is committed, the leader announces the commit in a heartbeat and starts an election at
    once, without a pre-vote. A leader without a seat in the new era steps down.
E7  A voter without a seat only learns: at each election timeout it asks an archive for new slots.
    So does a voter whose pre-vote fails, because it may have missed its own removal. So does a
    voter that lacks the first slot, whichever candidate there is: all the others may be new too.
E9  Until the first slot is committed, the voters are those of the local cluster file. All of them
    must promise, and each promises only to a candidate with the same initial chain. The first slot
    records their incarnations. No new value is proposed above the first slot until that slot is
    committed, so no vote of another disk can count there. After that the file only lists further
    voters to catch up from. Only a voter with ``may_found`` begins the first election, so voters
    that have all lost their disks do not start a second log.

An *era* is a range of slots with one set of voters. An *incarnation* is the id of a voter's disk,
and a *seat* is that disk's right to vote in an era. A *tip* is a leader's last committed slot, with
the hash chain up to it. ``genesis`` and ``eras`` are None until the first slot is committed here.

A leader's ballot never changes. A higher ballot needs a new election, with a new Prepare. The
algorithm emits each Accept only once, and ``sending`` paces and retransmits it.
"""

from __future__ import annotations

import bisect
import functools
import hashlib
import itertools
from collections.abc import Iterable
from typing import Any, Final

import msgspec

from trex_paxos.core.chain import FixedRun, chain_run, genesis_of
from trex_paxos.core.eras import eras_after
from trex_paxos.core.paxos.state import (
    AcceptRecord,
    Ack,
    Beat,
    Candidate,
    Catchup,
    CatchupFailed,
    CatchupState,
    Config,
    DiskRoom,
    Effects,
    Ended,
    Event,
    FixedRecord,
    Flight,
    Follower,
    Install,
    InstallRecord,
    Leader,
    Learn,
    LearnedRecord,
    Part,
    Polling,
    PromiseRecord,
    Propose,
    Receive,
    Record,
    Run,
    Send,
    StartHandOver,
    State,
    Tick,
    above,
    contiguous,
    overlay,
    voters_now,
)
from trex_paxos.core.quorum import QuorumSystem, Tally
from trex_paxos.core.wire.messages import (
    CHAIN_CHECK_SLOTS,
    NO_BALLOT,
    PROMISE_PAIRS_MAX,
    RUN_BYTES_MAX,
    RUN_SLOTS_MAX,
    WINDOW_BYTES_MAX,
    WINDOW_SLOTS_MAX,
    Accept,
    Accepted,
    Ballot,
    ChainReport,
    Fetch,
    Fetched,
    Genesis,
    HandOver,
    Heartbeat,
    HeartbeatAck,
    Kind,
    Pairs,
    PeerMessage,
    Poll,
    PollAnswer,
    Prepare,
    Promise,
    Refused,
    StaleJournal,
    Tip,
    Value,
    encode_value,
)

FLIGHTS_MAX: Final = 64
"""Maximum number of flights, which are batches of consecutive slots that are proposed but not yet
committed.

At this limit, further proposals wait and then form larger batches.
"""
FILL_SLOTS: Final = 128
"""Number of no-ops proposed at a time to fill the slots that remain before new voters take over."""
SUCCESSOR_TICKS: Final = 3
"""Ticks between the pre-votes of successive voters after the leader's process has ended. This is
enough for the others to notice too, and for an election."""
CHASE_PATIENCE_TICKS: Final = 2
"""Ticks a follower waits for Accepts still in transit before it catches up over TCP."""
CHASE_ROUNDS_MAX: Final = 20
"""A catch-up without progress for this many maximum election timeouts moves to another voter."""
COMMIT_TIMEOUTS_MAX: Final = 8
"""Commits stand in for answered heartbeats for this many election timeouts. A leader whose
heartbeats never pass can serve no read, and must give way."""
FETCHED_BYTES_MAX: Final = 32 << 10
"""A candidate gets values in pieces of this size, so that it sees progress on a slow link."""
RESIGNED_TIMEOUTS: Final = 4
"""For this many maximum election timeouts, a leader that has left at once holds back (R13)."""
BACKOFF_DOUBLINGS_MAX: Final = 3
"""Limits the waits that double with each failure, so that recovery after a long outage is quick."""
CHAIN_MARKS_MAX: Final = 4
"""How many of its own chain hashes a voter keeps, to compare with the reports of slower voters."""
ROLLED_BACK: Final = 2
"""The ``reason`` of a ``StaleJournal`` message to a voter whose disk was rolled back."""

_ANSWERS: Final = (Promise, Accepted, PollAnswer, HeartbeatAck)
"""The replies that count towards a quorum."""

_replace = msgspec.structs.replace


def step(config: Config, state: State, event: Event) -> tuple[State, Effects]:
    """Process one event. Return the next state and what the shell must do (see ``Effects``).

    Pure and total: any event is allowed in any state. Stale events, and messages from outside the
    set of voters, change nothing.
    """
    if state.halted:
        return state, Effects()
    turn = _Turn(config, state)
    match event:
        case Receive():
            if turn.admit(event):
                turn.on_message(event.sender, event.incarnation, event.message)
        case Propose():
            turn.on_propose(event.values)
        case Tick():
            turn.on_tick(event)
        case Beat():
            turn.on_beat()
        case Learn():
            turn.on_learn(event)
        case CatchupFailed(voter=voter):
            turn.on_catch_up_failed(voter)
        case Install():
            turn.on_install(event)
        case StartHandOver(to=to, at_once=at_once):
            turn.on_start_hand_over(to, at_once=at_once)
        case DiskRoom(has_room=has_room):
            turn.on_disk_room(has_room)
        case Ended(voter=voter):  # pragma: no branch - there is no other event
            turn.on_ended(voter)
    return turn.state, Effects(
        tuple(turn.records), tuple(turn.sends), tuple(turn.fixed), turn.catchups
    )


def window_left(state: State) -> tuple[int, int]:
    """The number of slots and of value bytes that a Propose may carry now. (0, 0) if this voter is
    not the leader, is handing over, or has used up its window of uncommitted slots, or the slots
    before new voters take over.
    """
    role = state.role
    if (
        not isinstance(role, Leader)
        or role.handover is not None
        or len(role.flights) >= FLIGHTS_MAX
    ):
        return 0, 0
    # E3: a change of the voters that is not committed yet can begin its era only above this window.
    # So the voters of all these slots are known (I17).
    end = state.fixed + WINDOW_SLOTS_MAX + 1
    if state.eras is not None and state.eras.coming is not None:
        end = min(end, state.eras.coming.first)  # E3
    # E9: no new value may follow the first slot until that slot has named the disks that vote. E3:
    # slots up to `barrier` may have been committed by an earlier leader, so they are not free.
    if state.eras is None or role.barrier >= role.next_slot:
        end = role.next_slot  # E9: first slot only; E3: recovered values come first
    slots = end - role.next_slot
    size = WINDOW_BYTES_MAX
    for flight in role.flights:
        size -= flight.size_bytes
    return (slots, size) if slots > 0 and size > 0 else (0, 0)


def backoff_ticks(config: Config, attempt: int) -> int:
    """An election timeout between ``election_ticks_min`` and ``election_ticks_max``, chosen by a
    hash of (seed, voter, attempt). The range doubles with each failed attempt, at most
    BACKOFF_DOUBLINGS_MAX times."""
    low, high = config.election_ticks_min, config.election_ticks_max
    return _backoff_ticks(config.seed, config.voter, attempt, low, high)


@functools.lru_cache(maxsize=64)
def _backoff_ticks(seed: int, voter: int, attempt: int, low: int, high: int) -> int:
    spread = (high - low) << min(attempt, BACKOFF_DOUBLINGS_MAX)
    return low + _draw(seed, voter, attempt) % (spread + 1)


def draw(config: Config, attempt: int) -> int:
    """64 pseudo-random bits: a pure hash of (seed, voter, attempt)."""
    return _draw(config.seed, config.voter, attempt)


def _draw(seed: int, voter: int, attempt: int) -> int:
    text = f"{seed}:{voter}:{attempt}".encode()
    return int.from_bytes(hashlib.blake2b(text, digest_size=8).digest(), "big")


class _Turn:
    """The working data of one call of ``step``: the state and the effects so far.

    ``state`` is immutable, and each change replaces it. So a local ``state`` or ``role`` is out of
    date after any call that may change it, and must be read again. Each change of a durable field
    adds its record in the same turn (I10). ``records`` keep the order of those changes, so that a
    journal which a crash has cut short can still be replayed.
    """

    __slots__ = ("catchups", "config", "fixed", "records", "sends", "state")

    def __init__(self, config: Config, state: State) -> None:
        self.config = config
        self.state = state
        self.records: list[Record] = []
        self.sends: list[Send] = []
        self.catchups: tuple[Catchup, ...] = ()
        self.fixed: list[FixedRun] = []

    # --- helpers ----------------------------------------------------------------------------

    def set(self, **changes: Any) -> None:  # noqa: ANN401 - fields of the state
        """Replace fields of the state.

        Code that runs for every commit calls ``_replace`` directly, which is faster.
        """
        self.state = _replace(self.state, **changes)

    def send(self, to: int, message: PeerMessage) -> None:
        self.sends.append(Send(to, message))

    @property
    def era(self) -> int:
        """The number of the current era, the range of slots with the present set of voters (E1)."""
        eras = self.state.eras
        return 0 if eras is None else eras.now.number

    @property
    def voters(self) -> tuple[int, ...]:
        return voters_now(self.config, self.state)

    @property
    def quorums(self) -> QuorumSystem:
        """The quorum system of the current voters (E5)."""
        return self.config.quorums(self.voters)

    def has_seat(self, voter: int, incarnation: int) -> bool:
        """True if this disk of ``voter`` votes on the next slot (E5)."""
        eras = self.state.eras
        return voter in self.config.voters if eras is None else eras.now.has(voter, incarnation)

    def is_seated(self) -> bool:
        """True if this voter's own disk votes on the next slot. Otherwise the voter only learns
        (E7).
        """
        return self.has_seat(self.config.voter, self.config.incarnation)

    def send_to_peers(self, message: PeerMessage) -> None:
        for voter in self.voters:
            if voter != self.config.voter:
                self.sends.append(Send(voter, message))

    def refuse(self, to: int, ballot: Ballot) -> None:
        self.send(to, Refused(ballot, self.state.promised, self.state.fixed))

    def follow(self, attempt: int) -> None:
        """Become a follower. The next pre-vote starts after an election timeout. ``attempt`` counts
        the failed elections, and makes the timeout longer.
        """
        self.set(
            role=Follower(),
            attempt=attempt,
            deadline=self.state.tick + backoff_ticks(self.config, attempt),
        )

    def note_leader(self, ballot: Ballot, age_ticks: int) -> None:
        """Record that the leader of ``ballot`` is alive and had a quorum ``age_ticks`` ago."""
        state = self.state
        heard_tick = state.tick - age_ticks
        deadline = heard_tick + backoff_ticks(self.config, 0)
        if state.leader == ballot:  # R9: a heartbeat that has waited behind an Accept is older
            heard_tick = max(heard_tick, state.heard_tick)
        if (
            state.heard_tick == heard_tick
            and state.leader == ballot
            and state.deadline >= deadline
            and not state.attempt
            and type(state.role) is Follower
        ):
            return  # already recorded in this tick
        # A live leader ends a pre-vote. A candidate has promised its ballot, and only a higher one
        # makes it yield.
        role = Follower() if type(state.role) is Polling else state.role
        self.state = _replace(
            self.state,
            leader=ballot,
            heard_tick=heard_tick,
            attempt=0,
            role=role,
            deadline=max(state.deadline, deadline) if type(role) is Follower else state.deadline,
        )

    def yield_to(self, ballot: Ballot) -> None:
        """Become a follower if this voter is a leader or candidate with a ballot below
        ``ballot``.
        """
        role = self.state.role
        if type(role) is Leader and role.ballot < ballot:
            self.follow(self.state.attempt)
        elif type(role) is Candidate and role.ballot < ballot:
            # R12: this election has failed too. With unchanged timeouts, two quick voters could
            # outbid each other for ever, each before a slow third has stored its promise.
            self.follow(self.state.attempt + 1)

    def promise(self, ballot: Ballot) -> None:
        """Promise ``ballot``, which is higher than any before, in memory and on disk."""
        self.set(promised=ballot)
        self.records.append(PromiseRecord(ballot))

    def has_live_leader(self) -> bool:
        state = self.state
        if isinstance(state.role, Leader):
            return True
        fresh = state.tick - state.heard_tick < self.config.election_ticks_min
        return state.leader != NO_BALLOT and fresh

    # --- admission (R10, E5) ----------------------------------------------------------------

    def admit(self, event: Receive) -> bool:
        """True if the message may be processed: the sender's disk belongs to the current or the
        coming set of voters, and the message has the newest boot number of that disk.

        A sender whose disk was rolled back gets ``StaleJournal``.
        """
        sender, incarnation = event.sender, event.incarnation
        config, eras = self.config, self.state.eras
        # A message of this voter's own earlier start must not count for this one.
        if sender == config.voter:
            return incarnation == config.incarnation and event.boot == config.boot
        # Coming voters are heard, since one may lead already while this voter is still in the old
        # era. `on_message` keeps their answers out of the quorums.
        if not self.has_seat(sender, incarnation) and (
            eras is None or eras.coming is None or not eras.coming.has(sender, incarnation)
        ):
            return False
        if (sender, incarnation, event.boot) in self.state.boots:
            return True
        # Boot numbers are compared by disk, since a voter's new disk counts from the beginning.
        known = 0
        for _, disk, boot in self.state.boots:
            if disk == incarnation:
                known = boot
        # R10: the message is late, or the sender's disk was rolled back and may have forgotten
        # votes. Only the sender can tell which, so the reply has the boot number known here.
        if event.boot < known:
            self.send(sender, StaleJournal(ROLLED_BACK, known, incarnation))
            return False
        if event.boot > known:
            kept = tuple(heard for heard in self.state.boots if heard[1] != incarnation)
            self.set(boots=tuple(sorted((*kept, (sender, incarnation, event.boot)))))
        return True

    def on_message(  # noqa: C901 - a flat dispatch, with one case for each message
        self, sender: int, incarnation: int, message: PeerMessage
    ) -> None:
        # A coming voter was admitted, but it must count in no quorum before its era begins.
        if type(message) in _ANSWERS and not self.has_seat(sender, incarnation):
            return  # E5
        match message:
            case Accept():
                self.on_accept(sender, message)
            case Accepted():
                self.on_accepted(sender, message)
            case Heartbeat():
                self.on_heartbeat(sender, message)
            case HeartbeatAck():
                self.on_heartbeat_ack(sender, message)
            case Poll():
                self.on_poll(sender, message)
            case PollAnswer():
                self.on_poll_answer(sender, message)
            case Prepare():
                self.on_prepare(sender, message)
            case Promise():
                self.on_promise(sender, incarnation, message)
            case Refused():
                self.on_refused(sender, incarnation, message)
            case Fetch():
                self.on_fetch(sender, message)
            case Fetched():
                self.on_fetched(message)
            case HandOver():
                self.on_hand_over(sender, message)
            case ChainReport():
                self.on_chain_report(sender, message)
            case StaleJournal():  # pragma: no branch - there is no other message
                self.on_stale_journal(message)

    def on_stale_journal(self, message: StaleJournal) -> None:
        config = self.config
        # R10: a rolled-back disk may have forgotten votes. But the message may be late, and meant
        # for an earlier start or for a disk that this one has replaced.
        if (
            message.reason == ROLLED_BACK
            and message.expected > config.boot
            and message.incarnation == config.incarnation
        ):
            self.set(
                halted=f"the cluster knows boot {message.expected} of this voter, but its journal "
                f"says {config.boot}: the disk was rolled back"
            )

    # --- time -------------------------------------------------------------------------------

    def on_tick(self, event: Tick) -> None:
        self.set(tick=self.state.tick + 1)
        # A voter without the first slot may be new in a running cluster. It asks in every role,
        # since other new voters may keep it busy with elections that cannot finish.
        if self.state.genesis is None and self.state.tick % self.config.election_ticks_max == 0:
            self.ask_for_new_slots()  # E7
        state = self.state
        match state.role:
            case Follower():
                if state.deadline == 0:  # just started: spread the first polls
                    spread = self.config.election_ticks_max - self.config.election_ticks_min
                    self.set(deadline=state.tick + draw(self.config, 0) % (spread + 1))
                elif event.awaits_promises:
                    pass  # R12
                elif state.tick >= state.deadline + self.unfit_wait():
                    self.poll()
            case Polling():
                if state.tick >= state.deadline:
                    # E7: the others may be ignoring this voter because they have removed it.
                    self.ask_for_new_slots()
                    self.poll()
            case Candidate():
                self.tick_candidate(state.role, event.awaits_promises)
            case Leader():  # pragma: no branch - there is no other role
                self.tick_leader(state.role, event.is_busy)
        self.tick_chase()

    def tick_candidate(self, role: Candidate, awaits_promises: bool) -> None:
        """Repeat unanswered requests. After an election timeout, give up and increase the back-off.

        An election takes two syncs and a round trip. The timeout grows with the attempts, like the
        back-off, and does not end while slow disks may still store promises (R12).
        The repeats need no back-off: they are small, and so are promises. Fetched values may be
        large, but their holder sends none while earlier ones are being transmitted (S6).
        """
        tick = self.state.tick
        doublings = min(self.state.attempt, BACKOFF_DOUBLINGS_MAX)
        is_late = tick - role.since_tick >= self.config.election_ticks_min << doublings
        if is_late and not awaits_promises:
            self.follow(self.state.attempt + 1)
        elif (tick - role.since_tick) % self.config.retry_ticks == 0:
            # This also repeats a lost Fetch: the holder is asked for its promise again, and the new
            # plan fetches what is still missing.
            if role.plan is not None and tick - role.fetch_tick >= 2 * self.config.retry_ticks:
                self.drop_silent_holders(role)
            role_now = self.state.role
            # With a plan, a quorum has promised, and the candidate waits only for values.
            if isinstance(role_now, Candidate) and role_now.plan is None:
                for voter in self.voters:
                    missing = first_missing(role_now, voter)
                    if missing is not None:
                        self.prepare(voter, role_now.ballot, missing)

    def tick_leader(self, role: Leader, is_busy: bool) -> None:
        config, tick = self.config, self.state.tick
        # A leader that no quorum answers can commit nothing. If it went on sending, it could keep
        # the voters that still hear it from electing another.
        if role.quorum_age(tick) > config.election_ticks_min:
            self.set(leader=NO_BALLOT)
            self.follow(self.state.attempt)  # R9: check-quorum; step down
            return
        # The successor has not taken over, and nothing is proposed until the hand-over ends.
        if role.handover is not None and tick >= role.handover[1]:
            role = _replace(role, handover=None)
            self.set(role=role)
        # A leader with a full disk keeps looking for a successor. It does so rarely, since each
        # attempt pauses proposals.
        if not self.state.has_room and tick % (4 * config.election_ticks_max) == 0:
            self.on_start_hand_over(0)
        self.fill_era()
        role = self.leading()
        newest = role.beat_ticks[-1][1] if role.beat_ticks else -config.heartbeat_ticks
        # R6. If a proposal is in flight or expected, the next Accept announces the commits.
        is_news = self.state.fixed > role.announced and not (role.flights or is_busy)
        if is_news or tick - newest >= config.heartbeat_ticks:
            self.on_beat()
        self.try_hand_over()

    def has_resigned(self) -> bool:
        """R13: true for a while after this voter has begun a hand-over that does not wait."""
        return self.state.tick < self.state.resigned_until

    def is_fit(self) -> bool:
        """True unless this voter knows that another one would lead better."""
        return self.state.has_room and not self.has_resigned()

    def unfit_wait(self) -> int:
        """Extra ticks before a pre-vote, so that an unfit voter lets the others go first.

        If all disks are full, some voter must still lead, because reads need a leader. The shell
        then refuses proposals.
        """
        return 0 if self.is_fit() else self.config.election_ticks_max

    def on_disk_room(self, has_room: bool) -> None:
        self.set(has_room=has_room)
        if not has_room:
            self.on_start_hand_over(0)  # a leader's proposals would use up the remaining space

    def leading(self) -> Leader:
        role = self.state.role
        assert isinstance(role, Leader)
        return role

    def on_ended(self, voter: int) -> None:
        """R11: the process of ``voter`` seems to have ended. If ``voter`` was the leader, bring
        this follower's pre-vote forward.
        """
        state, voters, me = self.state, self.voters, self.config.voter
        # The turns below are places in the list of current voters, so both must be in that list.
        if voter != state.leader.voter or voter not in voters or not self.is_seated():
            return
        if isinstance(state.role, Follower):
            # Taking turns keeps candidates from outbidding each other. `heard_tick` moves back, so
            # that this voter supports the pre-vote of one whose turn comes earlier.
            place = (voters.index(me) - voters.index(voter)) % len(voters)
            self.set(
                heard_tick=min(state.heard_tick, state.tick - self.config.election_ticks_min),
                deadline=min(state.deadline, state.tick + SUCCESSOR_TICKS * place - 1),
            )

    # --- pre-vote (R9) ----------------------------------------------------------------------

    def poll(self) -> None:
        # A voter without a seat cannot be elected, and may get no heartbeats. Only the log can tell
        # it that it has been added. A disk that may only join waits for the log in the same way.
        only_joins = self.state.genesis is None and not self.config.may_found  # E9
        if only_joins or not self.is_seated():  # E7
            self.ask_for_new_slots()
            self.set(leader=NO_BALLOT)
            self.follow(0)
            return
        state, config = self.state, self.config
        # The wait varies by voter and by tick, so that voters which collide do not stay in step.
        wait = config.election_ticks_min // 2 + draw(config, state.tick) % config.election_ticks_min
        self.set(
            role=Polling(state.tick, ((config.voter, False),), state.promised),
            deadline=state.tick + wait,
            leader=NO_BALLOT,
        )
        self.send_to_peers(Poll(state.tick, state.fixed))
        # A single voter is its own quorum, and no answer will come.
        self.count_poll()

    def on_poll(self, sender: int, message: Poll) -> None:
        """R9: say whether this voter has a leader. A leader that itself asks has stepped down."""
        state = self.state
        hears = self.has_live_leader() and sender != state.leader.voter
        self.send(sender, PollAnswer(message.attempt, hears, state.promised, state.fixed))

    def on_poll_answer(self, sender: int, message: PollAnswer) -> None:
        role = self.state.role
        # Even an answer to an earlier pre-vote is right about what is committed.
        if message.fixed > self.state.fixed:
            self.chase(message.fixed, sender)
        # But such an answer does not say whether its sender has a leader now.
        if not isinstance(role, Polling) or message.attempt != role.attempt:
            return
        if message.fixed > self.state.fixed:
            return  # catch up first: a Prepare would be refused now
        answers = tuple(pair for pair in role.answers if pair[0] != sender)
        self.set(
            role=_replace(
                role,
                answers=tuple(sorted((*answers, (sender, message.hears)))),
                highest=max(role.highest, message.promised),
            )
        )
        self.count_poll()

    def count_poll(self) -> None:
        role = self.state.role
        assert isinstance(role, Polling)
        # These voters have answered the poll, and hear no leader.
        silent = [voter for voter, hears in role.answers if not hears]
        if self.quorums.promise(silent) is Tally.WIN:
            self.start_election(role.highest)

    # --- phase 1 ----------------------------------------------------------------------------

    def start_election(self, highest: Ballot) -> None:
        """R1, E3: start an election. The new ballot is of the current era, above all known
        promises, and promised on disk before it is used.

        ``highest`` is the highest ballot that this voter has heard of. Does nothing if this voter
        does not vote, or knows a ballot of a later era (set of voters).
        """
        state, config = self.state, self.config
        top = max(state.promised, highest)
        if not self.is_seated() or top.era > self.era:
            return  # E7; or another voter is in the next era already: catch up first
        ballot = Ballot(self.era, top.round + 1 if top.era == self.era else 1, config.voter)
        self.promise(ballot)
        self.set(
            role=Candidate(
                ballot=ballot,
                first=state.fixed + 1,
                since_tick=state.tick,
                parts=(),
                silent=(),
                plan=None,
                fetched=(),
                fetch_tick=state.tick,
            ),
            leader=NO_BALLOT,
        )
        for voter in self.voters:  # including this voter: its promise is a vote like any other (R5)
            self.prepare(voter, ballot, state.fixed + 1)

    def prepare(self, voter: int, ballot: Ballot, first: int) -> None:
        """Ask ``voter`` to promise ``ballot`` for all slots from ``first`` on."""
        state = self.state
        # E9: the receiver takes a chain as that of slot `first - 1`, and that slot as committed.
        # Neither holds in a request for the rest of a promise.
        chain = state.chain if state.genesis is None and first == state.fixed + 1 else b""
        self.send(voter, Prepare(ballot, first, chain))

    def on_prepare(self, sender: int, message: Prepare) -> None:
        """R2, E4: answer a Prepare with a promise or a refusal.

        The voter refuses if it has promised a higher ballot, has committed the first slot asked
        for, or is in another era (set of voters). A voter that does not vote gives no answer.
        """
        ballot, first = message.ballot, message.first
        # A ballot is unique only because no voter but the one that it names may use it (I7).
        if ballot.voter != sender or not self.is_seated():
            return
        state = self.state
        # A promise lists no committed slots. A candidate that is behind would take them for empty,
        # and propose other values there.
        if ballot < state.promised or state.fixed >= first or ballot.era != self.era:
            self.refuse(sender, ballot)
            if ballot.era > self.era:
                self.chase(first - 1, sender)  # the candidate has committed all earlier slots
            return
        # Only a candidate that lacks the first slot sends its chain. The founders must all begin
        # with the same data, or the same log would give them different states.
        if state.genesis is None and message.chain:  # E9
            self.chase(first - 1, sender)
            # This voter is behind, or was formatted with other data. Only a catch-up can tell.
            if message.chain != state.chain:
                return
        # A repeated Prepare only gets its answer again. A new one also postpones this voter's own
        # pre-vote, so that the candidate has time to finish.
        if ballot > state.promised:
            self.promise(ballot)
            self.yield_to(ballot)
            if isinstance(self.state.role, Polling):
                self.follow(self.state.attempt)
            self.set(leader=NO_BALLOT)
            wait = backoff_ticks(self.config, self.state.attempt)
            self.set(deadline=max(self.state.deadline, self.state.tick + wait))
        self.sends.extend(
            Send(sender, part) for part in promise_parts(ballot, first, self.state.accepted)
        )

    def on_promise(self, sender: int, incarnation: int, message: Promise) -> None:
        """R3: count promises for this exact ballot only; merge parts by slot range."""
        role = self.state.role
        # A promise for an earlier ballot omits what its sender has accepted since.
        if not isinstance(role, Candidate) or message.ballot != role.ballot:
            return
        last = message.last or None
        runs = tuple((pair.first, pair.last, pair.ballot) for pair in message.accepted)
        # `promise_parts` never builds a run that is inverted or outside its part's range. So the
        # sender has a bug, and nothing in this part may decide which values the leader proposes.
        # It is ignored whole: without only the bad run, that run's slots would look free.
        if any(a > b or a < message.first or (last and b > last) for a, b, _ in runs):
            return
        held = next((p for p in role.parts if p.voter == sender), None)
        # Before the first slot, any disk may answer under a voter's id (E9). The parts of two disks
        # do not add up to a promise.
        if held is None or held.incarnation != incarnation:
            held = Part(sender, incarnation, (), ())
        part = merge_part(held, message.first, message.last, runs)
        others = tuple(p for p in role.parts if p.voter != sender)
        parts = tuple(sorted((*others, part), key=lambda p: p.voter))
        silent = tuple(v for v in role.silent if v != sender)
        self.set(role=_replace(role, parts=parts, silent=silent))
        self.count_promises()

    def count_promises(self) -> None:
        """R3, E9: once a quorum has promised, work out which accepted values must be proposed
        again, and fetch those that are missing.
        """
        role = self.state.role
        assert isinstance(role, Candidate)
        first = max(role.first, self.state.fixed + 1)
        done = [
            part
            for part in role.parts
            if part.voter not in role.silent and covers(part.covered, first)
        ]
        voters = [part.voter for part in done]
        # E9: the first slot records the disk of every voter, so a majority is not enough.
        if self.state.genesis is None:
            complete = set(voters) == set(self.config.voters)
        else:
            complete = self.quorums.promise(voters) is Tally.WIN
        if not complete:
            # Usually promises are still missing. But a quorum can also be gone again, as when
            # another disk answers under a voter's id. A plan holds only with a quorum, and Prepares
            # are repeated only without a plan.
            if role.plan is not None:
                self.set(role=_replace(role, plan=None))
            return
        plan = highest_named(done, first)
        # Promises beyond the quorum rarely change the plan, and must not fetch its values again.
        if role.plan != plan:
            role = _replace(role, plan=plan, fetch_tick=self.state.tick)
            self.set(role=role)
            self.fetch(role, done)
        self.try_to_lead()

    def lacking(self, role: Candidate) -> tuple[tuple[int, int, Ballot], ...]:
        """The (first slot, last slot, ballot) of the values that the candidate must propose again,
        but has neither accepted nor fetched. Only WINDOW_SLOTS_MAX slots above the last committed
        slot count.
        """
        lack: list[tuple[int, int, Ballot]] = []
        end = self.state.fixed + WINDOW_SLOTS_MAX  # E3
        for first, planned, ballot in role.plan or ():
            slot, last = max(first, self.state.fixed + 1), min(planned, end)
            while slot <= last:
                held = contiguous(self.state.accepted, slot, last, ballot)
                if not held:
                    held = contiguous(role.fetched, slot, last, ballot)
                if held:
                    slot += len(held)
                elif lack and lack[-1][1] == slot - 1 and lack[-1][2] == ballot:
                    # Neighbouring slots of one ballot form one range, which keeps a Fetch small.
                    lack[-1] = (lack[-1][0], slot, ballot)
                    slot += 1
                else:
                    lack.append((slot, slot, ballot))
                    slot += 1
        return tuple(lack)

    def fetch(self, role: Candidate, done: Iterable[Part]) -> None:
        """Request the values that the candidate must propose again but lacks. Each is requested
        from the first voter in ``done`` whose promise reported exactly that slot and ballot.
        """
        asked: dict[int, list[Pairs]] = {}
        for first, last, ballot in self.lacking(role):
            slot = first
            while slot <= last:
                end, holder = last, 0
                for part in done:
                    for a, b, held in part.runs:
                        # What this voter holds is not lacking, so only another voter can help.
                        if held == ballot and a <= slot <= b and part.voter != self.config.voter:
                            holder, end = part.voter, min(last, b)
                            break
                    if holder:
                        break
                if holder:
                    asked.setdefault(holder, []).append(Pairs(slot, end, ballot))
                    slot = end
                slot += 1
        for voter, wanted in sorted(asked.items()):
            self.send(voter, Fetch(role.ballot, tuple(wanted)))

    def drop_silent_holders(self, role: Candidate) -> None:
        """Drop the promises of voters that hold missing values but do not answer, so that another
        quorum can be used. A later promise (each retry asks for one) brings such a voter back."""
        lack = self.lacking(role)
        holders = {
            part.voter
            for part in role.parts
            if part.voter != self.config.voter
            and any(
                ballot == held and a <= last and first <= b
                for first, last, ballot in lack
                for a, b, held in part.runs
            )
        }
        parts = tuple(p for p in role.parts if p.voter not in holders)
        silent = tuple(sorted({*role.silent, *holders}))
        self.set(role=_replace(role, silent=silent, parts=parts, plan=None))
        self.count_promises()

    def on_fetch(self, sender: int, message: Fetch) -> None:
        """Send a candidate the values accepted at exactly the requested slots and ballots. Refuse
        if another ballot is promised or the slots are committed.
        """
        state = self.state
        # Only the voter that a ballot names may use it (I7).
        if message.ballot.voter != sender:
            return
        # Usually a higher ballot has been promised since, whose leader may have replaced the
        # values. The refusal ends the sender's election without a timeout.
        if message.ballot != state.promised:
            self.refuse(sender, message.ballot)
            return
        for pair in message.wanted:
            slot = pair.first
            # A committed value has left `accepted`. The refusal makes the candidate catch up.
            if slot <= state.fixed:
                self.refuse(sender, message.ballot)
                return
            while slot <= pair.last:
                held = contiguous(state.accepted, slot, pair.last, pair.ballot)
                values = clip(held, FETCHED_BYTES_MAX)
                # This voter does not hold the slot at that ballot, and no other value will do.
                if not values:
                    break
                self.send(sender, Fetched(message.ballot, slot, pair.ballot, values))
                slot += len(values)

    def on_fetched(self, message: Fetched) -> None:
        """R3: keep fetched values. New ones are progress, so the election's timeout starts again.

        Large values may come after their holder was dropped as silent, when there is no plan. They
        are kept too, since a value is used only in the slot and at the ballot that a plan names.
        """
        role = self.state.role
        if not isinstance(role, Candidate) or message.ballot != role.ballot or not message.values:
            return
        run, tick = Run(message.first, message.accepted_at, message.values), self.state.tick
        is_wanted = role.plan is None or any(
            ballot == run.ballot and first <= run.last and run.first <= last
            for first, last, ballot in role.plan
        )
        held = contiguous(role.fetched, run.first, run.last, run.ballot)
        # A copy is no progress. Otherwise repeats could prolong an election for ever.
        if is_wanted and len(held) < len(run.values):
            fetched = overlay(role.fetched, run)
            self.set(role=_replace(role, fetched=fetched, fetch_tick=tick, since_tick=tick))
            self.try_to_lead()

    def try_to_lead(self) -> None:
        """R3: once the candidate has all values that must be proposed again, become leader and
        propose them, up to the limit on uncommitted slots (E3).
        """
        role = self.state.role
        if not isinstance(role, Candidate) or role.plan is None or self.lacking(role):
            return
        state = self.state
        assert state.promised == role.ballot, "a candidate yields to any higher promise"
        first = state.fixed + 1
        barrier = role.plan[-1][1] if role.plan else state.fixed
        last = min(barrier, state.fixed + WINDOW_SLOTS_MAX)
        values: list[bytes] = []
        for a, planned, ballot in role.plan:
            slot, b = max(a, first), min(planned, last)
            # R3: nothing was committed in a slot that no promise names. Such a gap must be filled,
            # since slots are committed in order.
            while len(values) < min(slot, last + 1) - first:
                values.append(self.filler(first + len(values), role))
            while slot <= b:
                held = contiguous(state.accepted, slot, b, ballot) or contiguous(
                    role.fetched, slot, b, ballot
                )
                values.extend(held)
                slot += len(held)
        assert len(values) == max(0, last - state.fixed), "the plan covers every slot once"
        # E9: commands wait for the first slot, so the leader must propose that one itself.
        if state.genesis is None and not values:
            values.append(self.filler(first, role))
        self.set(
            role=Leader(
                ballot=role.ballot,
                first=first,
                next_slot=first,
                counted=first,
                flights=(),
                beat=0,
                beat_ticks=(),
                acks=(),
                beat_acked=0,
                quorum_tick=state.tick,
                since_tick=state.tick,
                announced=state.fixed,
                barrier=barrier,
            ),
            leader=role.ballot,
            heard_tick=state.tick,
            attempt=0,
        )
        self.propose(values)
        # There may be no Accept from which the others would learn of the new leader.
        self.on_beat()

    def filler(self, slot: int, role: Candidate) -> bytes:
        """The value that a new leader proposes in a slot for which no voter reported one: a no-op,
        or ``Genesis`` in the cluster's first slot (E9).
        """
        if self.state.genesis is None and slot == self.state.fixed + 1:
            genesis = Genesis(self.config.voters, self.incarnations())
            command = msgspec.msgpack.encode(genesis)
            level = self.config.level
            return encode_value(Value(Kind.GENESIS, role.ballot, sequence=level, command=command))
        return encode_value(Value(Kind.NOOP, role.ballot))

    def incarnations(self) -> tuple[int, ...]:
        """The incarnations (ids of the disks) of all voters, in id order, as reported with their
        promises.
        """
        role = self.state.role
        assert isinstance(role, Candidate)
        reported = {part.voter: part.incarnation for part in role.parts}
        return tuple(reported[voter] for voter in self.config.voters)

    # --- phase 2 ----------------------------------------------------------------------------

    def on_propose(self, values: tuple[bytes, ...]) -> None:
        slots, size = window_left(self.state)
        # The bytes may exceed what is left of the window, so that a large value is not starved.
        if values and len(values) <= slots and size > 0:
            self.propose(values)

    def propose(self, values: Iterable[bytes]) -> None:
        """Propose ``values`` in the next slots: send Accepts, in batches. They do not wait for the
        local sync (R5).
        """
        rest = tuple(values)
        while rest:
            run = clip(rest, RUN_BYTES_MAX)
            rest = rest[len(run) :]
            role = self.leading()
            first, last = role.next_slot, role.next_slot + len(run) - 1
            self.records.append(AcceptRecord(role.ballot, first, run))
            flight = Flight(first, last, (), sum(map(len, run)))
            self.state = _replace(
                self.state,
                accepted=overlay(self.state.accepted, Run(first, role.ballot, run)),
                role=_replace(role, next_slot=last + 1, flights=(*role.flights, flight)),
            )
            self.send_to_peers(Accept(role.ballot, first, run, self.tip()))
            # R5: as a message, the leader's own vote waits for its disk like any other.
            self.send(self.config.voter, Accepted(role.ballot, first, last))

    def on_accept(self, sender: int, message: Accept) -> None:
        """R4, E4: accept or refuse the values of an Accept.

        The voter refuses a ballot that is below its promise or of another era (set of voters), and
        slots that are committed already. A voter that has a full disk, or does not vote, accepts
        nothing, but still learns which slots are committed.

        A voter that has missed the election promises the ballot here. Otherwise a late Accept of a
        lower ballot could overwrite the values that it votes for now.
        """
        ballot = message.ballot
        # Both are malformed: a ballot belongs to the voter that it names (I7), and no run is empty.
        if ballot.voter != sender or not message.values:
            return
        # The higher ballot's candidate relies on the promise having listed all that this voter will
        # ever accept below it. The refusal tells the old leader that it was outbid.
        if ballot < self.state.promised:
            self.refuse(sender, ballot)
            return
        self.yield_to(ballot)
        self.note_leader(ballot, 0)
        # The tip comes first: its commits may begin the era, and give the seat, checked below.
        self.learn_tip(sender, ballot, message.tip)
        if not self.state.has_room or not self.is_seated():
            return
        if ballot.era != self.era:
            self.refuse(sender, ballot)
            return
        if ballot > self.state.promised:
            self.promise(ballot)
        state = self.state
        first, values = message.first, message.values
        # Committed slots are never overwritten. The refusal reports `fixed` to the leader, and does
        # not depose it, since it names no higher promise. The rest still gets a vote.
        if first <= state.fixed:
            self.refuse(sender, ballot)
            values = values[state.fixed + 1 - first :]
            first = state.fixed + 1
        if not values:
            return
        last = first + len(values) - 1
        # A repeated Accept needs no second record (I7). It gets a vote, since the first may be
        # lost.
        if len(contiguous(state.accepted, first, last, ballot)) < len(values):
            self.records.append(AcceptRecord(ballot, first, values))
            self.state = _replace(
                self.state, accepted=overlay(state.accepted, Run(first, ballot, values))
            )
            # A shell may merge several Accepts under the tip of the newest. That tip can cover the
            # values that were accepted just now.
            self.learn_tip(sender, ballot, message.tip)
        self.send(sender, Accepted(ballot, first, last))

    def on_accepted(self, sender: int, message: Accepted) -> None:
        """R6: count the sender's vote, and commit the slots that have a quorum, in slot order."""
        role = self.state.role
        # R6: a vote under another ballot may be for another value in the same slot.
        if not isinstance(role, Leader) or message.ballot != role.ballot:
            return
        flights = count_votes(role.flights, message.first, message.last, sender)
        # The vote is a repeat, or its slots are committed already.
        if flights == role.flights:
            return
        self.state = _replace(self.state, role=_replace(role, flights=flights))
        self.fix_counted()

    def fix_counted(self) -> None:
        # The voters are read before the commit, which may end their era.
        role, seated = self.leading(), voters_now(self.config, self.state)
        won = 0
        for flight in role.flights:
            # Slots are committed in order, so later flights wait even if they have a quorum.
            if self.config.quorums(seated).accept(flight.votes) is not Tally.WIN:
                break
            won += 1
        if won:
            first, last = self.state.fixed + 1, role.flights[won - 1].last
            values = contiguous(self.state.accepted, first, last, role.ballot)
            assert len(values) == last - first + 1, "a leader holds what it proposed (I7)"
            latest = role.quorum_tick + COMMIT_TIMEOUTS_MAX * self.config.election_ticks_min  # R9
            commit_tick = min(self.state.tick, latest)
            role = _replace(role, flights=role.flights[won:], commit_tick=commit_tick)
            self.state = _replace(self.state, role=role)
            self.fix(values, chain_run(self.state.chain, first, values))
            role = self.leading()
        elif role.flights:
            return
        # This ballot can propose no more if its era has ended (E6), or if recovered values lie
        # beyond all that it has proposed (E3). A catch-up can cause the latter without any vote.
        if role.ballot.era != self.era or (not role.flights and role.barrier >= role.next_slot):
            self.restart_election(seated)
        else:
            self.fill_era()

    def restart_election(self, seated: tuple[int, ...]) -> None:
        """Announce the committed slots, and start an election with a new ballot.

        This is needed when the set of voters changes (E6), and for recovered values that did not
        fit the window (E3). The announcement also goes to ``seated``, the voters that voted until
        now. No pre-vote is needed, because there can be no other leader.
        """
        self.on_beat(seated)
        self.set(leader=NO_BALLOT)
        self.follow(self.state.attempt)
        # With a full disk, this voter lets the others stand first (`unfit_wait`).
        if self.state.has_room:
            self.start_election(self.state.promised)

    def fill_era(self) -> None:
        """E6: if a change of the voters is coming, fill the slots until then with no-ops.

        Propose a few at a time, so that commands can go in between and only have to wait for the
        election.
        """
        eras, flying = self.state.eras, self.leading().next_slot - self.state.fixed
        if eras is not None and eras.coming is not None and flying <= FILL_SLOTS:
            self.propose_noops(min(window_left(self.state)[0], FILL_SLOTS))

    # --- committing -------------------------------------------------------------------------

    def tip(self) -> Tip:
        return Tip(self.state.fixed, self.state.chain, self.leading().counted)

    def fix(self, values: tuple[bytes, ...], chains: tuple[bytes, ...]) -> None:
        """Commit the slots after ``fixed``, the last committed slot, with the ``values`` accepted
        in them. ``chains`` is the hash chain at each.
        """
        last = self.state.fixed + len(values)
        self.records.append(FixedRecord(last, chains[-1]))
        self.advance(values, chains)

    def advance(self, values: tuple[bytes, ...], chains: tuple[bytes, ...]) -> None:
        state = self.state
        first, last = state.fixed + 1, state.fixed + len(values)
        self.fixed.append(FixedRun(first, state.chain, values, chains))
        marks = state.chain_marks
        # Voters commit in runs of different lengths, so they compare at the multiples of one
        # number.
        slot = first + -first % CHAIN_CHECK_SLOTS
        while slot <= last:
            chain = chains[slot - first]
            marks = (*marks, (slot, chain))[-CHAIN_MARKS_MAX:]
            self.send_to_peers(ChainReport(slot, chain))
            slot += CHAIN_CHECK_SLOTS
        genesis = genesis_of(values, state.genesis)
        self.state = _replace(
            self.state,
            fixed=last,
            chain=chains[-1],
            accepted=above(state.accepted, last),
            genesis=genesis,
            eras=eras_after(state.eras, genesis, first, values),
            chain_marks=marks,
        )
        self.after_fixed()
        # The reports of quicker voters came before this one had a chain to compare.
        if marks is not state.chain_marks:
            self.compare_chains()

    def after_fixed(self) -> None:
        """End the catch-up if the last committed slot has reached the catch-up's goal, by whatever
        means.
        """
        state = self.state
        if state.chase is not None and state.fixed >= state.chase.goal:
            self.set(chase=None)

    def learn_tip(self, sender: int, ballot: Ballot, tip: Tip) -> None:
        """R7: commit the accepted slots that match ``tip``, the newest committed slot and its hash
        as announced by the leader of ``ballot``. Catch up on the others.
        """
        state = self.state
        if tip.fixed <= state.fixed:
            return
        first = state.fixed + 1
        # An equal chain proves all values, at whatever ballots they were accepted.
        values = contiguous(state.accepted, first, tip.fixed)
        if len(values) == tip.fixed - state.fixed:
            chains = chain_run(state.chain, first, values)
            if chains[-1] == tip.chain:
                self.fix(values, chains)
                return
        # A voter that holds only the first of the slots cannot check the chain. It can still commit
        # those accepted at this ballot, if the leader has counted their votes itself. Below
        # `tip.counted`, the leader may have learned another value than it proposed. If `exact` has
        # all the slots, their chain has just failed the check above, so none is committed.
        if tip.counted <= first:
            exact = contiguous(state.accepted, first, tip.fixed, ballot)
            if exact and len(exact) < tip.fixed - state.fixed:
                self.fix(exact, chain_run(state.chain, first, exact))
        self.chase(tip.fixed, sender)

    # --- leader and followers ---------------------------------------------------------------

    def on_beat(self, seated: tuple[int, ...] = ()) -> None:
        """Start a heartbeat round, which also goes to the voters ``seated``. A single voter is its
        own quorum."""
        role = self.state.role
        if not isinstance(role, Leader):
            return
        tick = self.state.tick
        role = _replace(
            role,
            beat=role.beat + 1,
            beat_ticks=(*role.beat_ticks, (role.beat + 1, tick)),
            announced=self.state.fixed,
        )
        self.set(role=role)
        message = Heartbeat(role.ballot, role.beat, self.tip(), role.quorum_age(tick))
        self.send_to_peers(message)
        eras = self.state.eras
        if eras is not None and eras.coming is not None:  # E6: let new voters catch up in time
            seated = eras.coming.voters
        for voter in seated:
            # The current voters have got the heartbeat above.
            if voter not in self.voters and voter != self.config.voter:
                self.send(voter, message)
        self.count_acks()

    def count_acks(self) -> None:
        """Record when the newest heartbeat acknowledged by an accept quorum was sent (R9)."""
        role = self.leading()
        beats = sorted({role.beat, *(ack.beat for ack in role.acks)}, reverse=True)
        for beat in beats:
            # The rounds are tried newest first, so all the remaining ones are confirmed already.
            if beat <= role.beat_acked:
                return
            # An answer to a later round also confirms this one. An answer to an earlier round does
            # not, since another leader may have been elected in between (L1).
            voters = [self.config.voter, *(ack.voter for ack in role.acks if ack.beat >= beat)]
            if self.quorums.accept(voters) is Tally.WIN:
                sent = next(tick for number, tick in role.beat_ticks if number == beat)
                kept = tuple(pair for pair in role.beat_ticks if pair[0] >= beat)
                self.set(role=_replace(role, beat_acked=beat, quorum_tick=sent, beat_ticks=kept))
                return

    def on_heartbeat(self, sender: int, message: Heartbeat) -> None:
        ballot = message.ballot
        # Only the voter that a ballot names may use it (I7).
        if ballot.voter != sender:
            return
        # An answer would confirm the old leader's reads, although a newer one may have committed.
        if ballot < self.state.promised:
            self.refuse(sender, ballot)
            return
        self.yield_to(ballot)
        # R9: a leader that can send but not receive must not hold off an election. Its tip is true
        # all the same.
        if message.quorum_age_ticks < self.config.election_ticks_min:
            self.note_leader(ballot, message.quorum_age_ticks)
        self.learn_tip(sender, ballot, message.tip)
        # An answer counts towards the leader's quorum, so it needs what a vote needs: a seat, in
        # the ballot's era. Both are checked after the tip, whose commits may change them.
        if not self.is_seated():
            return
        if ballot.era != self.era:  # E4
            self.refuse(sender, ballot)
            return
        state = self.state
        self.send(
            sender,
            HeartbeatAck(
                ballot, message.beat, state.fixed, state.last_accepted, state.has_room, True
            ),
        )

    def on_heartbeat_ack(self, sender: int, message: HeartbeatAck) -> None:
        role = self.state.role
        # Each leadership numbers its rounds from 1, so an answer to another ballot confirms none.
        if not isinstance(role, Leader) or message.ballot != role.ballot:
            return
        # No such round was sent. The answer would confirm future rounds, and their reads.
        if message.beat > role.beat:
            return
        held = next((ack for ack in role.acks if ack.voter == sender), None)
        # The network may reorder answers.
        if held is not None and held.beat > message.beat:
            return
        ack = Ack(
            sender,
            message.beat,
            message.fixed,
            message.last_accepted,
            message.has_room,
            self.state.tick,
            bool(message.is_stalled),
        )
        others = (a for a in role.acks if a.voter != sender)
        acks = tuple(sorted((*others, ack), key=lambda a: a.voter))
        self.set(role=_replace(role, acks=acks))
        self.count_acks()
        # A follower may know of an earlier leader's commits. It refuses to vote in those slots, so
        # this leader may have to learn them.
        self.chase(message.fixed, sender)
        self.fill_up(message.last_accepted)
        self.try_hand_over()

    def fill_up(self, last_accepted: int) -> None:
        """If a follower has accepted slots above the last proposed one, up to ``last_accepted``,
        propose no-ops in as many of them as the limits allow now.
        """
        # Those values are an earlier leader's, and the election's quorum did not report them. In an
        # idle cluster, their slots would stay undecided.
        role = self.leading()
        slots, _ = window_left(self.state)
        self.propose_noops(min(last_accepted - role.next_slot + 1, slots, RUN_SLOTS_MAX))

    def propose_noops(self, count: int) -> None:
        if count > 0:
            self.propose((encode_value(Value(Kind.NOOP, self.leading().ballot)),) * count)

    def on_refused(self, sender: int, incarnation: int, message: Refused) -> None:
        role = self.state.role
        # A late refusal of an earlier ballot must not end the present election or leadership.
        if not isinstance(role, Leader | Candidate) or message.ballot != role.ballot:
            return
        self.chase(message.fixed, sender)
        # The refusal is about committed slots or the era, so no higher ballot stands in the way.
        if message.promised <= role.ballot:
            return
        # A coming voter is in no quorum of this era, so its promise cannot block this ballot.
        if not self.has_seat(sender, incarnation):  # E5
            return
        # The sender promised a higher ballot. A ballot is never raised in place, so this needs a
        # new election.
        if isinstance(role, Leader):
            # An established leader with a quorum starts the election at once: the leader must win
            # back a peer whose election failed, and no other voter can pass a pre-vote. A new
            # leader waits, to avoid duelling candidates.
            tick, config = self.state.tick, self.config
            heard = tick - role.quorum_tick <= 2 * config.heartbeat_ticks
            settled = tick - role.since_tick >= config.election_ticks_min
            self.set(leader=NO_BALLOT)
            self.follow(self.state.attempt)
            if heard and settled and role.handover is None and self.is_fit():
                self.start_election(message.promised)
        else:
            self.follow(self.state.attempt + 1)

    # --- handover (R13) ---------------------------------------------------------------------

    def on_start_hand_over(self, to: int, *, at_once: bool = False) -> None:
        role = self.state.role
        # A repeated request must not prolong a running hand-over, which pauses proposals.
        if not isinstance(role, Leader) or role.handover is not None:
            return
        # The caller has left the choice open. Proposals pause until the successor is up to date, so
        # the best one answers now, and has the least to fetch.
        if to == 0:
            fresh = [
                ack
                for ack in role.acks
                if self.state.tick - ack.tick <= 2 * self.config.heartbeat_ticks and ack.may_lead
            ]
            if not fresh:
                return
            to = max(fresh, key=lambda ack: (ack.last_accepted, ack.fixed, -ack.voter)).voter
        if to == self.config.voter or to not in self.voters:
            return
        until = self.state.tick + self.config.election_ticks_max
        self.set(role=_replace(role, handover=(to, until)))
        if at_once:
            ticks = RESIGNED_TIMEOUTS * self.config.election_ticks_max
            self.set(resigned_until=self.state.tick + ticks)
        self.try_hand_over()

    def try_hand_over(self) -> None:
        """R13: once nothing is in flight and the successor is up to date, ask the successor to
        start an election without a pre-vote. One with a stalled disk would end this leadership,
        and could not begin its own.
        """
        role = self.state.role
        if not isinstance(role, Leader) or role.handover is None:
            return
        # Open proposals are committed first, so that the successor has none to recover. A leader
        # that has resigned cannot get them committed, so it does not wait for them.
        if role.flights and not self.has_resigned():
            return
        to = role.handover[0]
        acks = (ack for ack in role.acks if not ack.is_stalled)
        # A successor that is behind would have its Prepare refused (R2). It may lack only the news
        # of the last commits, which a heartbeat brings.
        if any(ack.voter == to and ack.fixed >= self.state.fixed for ack in acks):
            self.send(to, HandOver(role.ballot))
        elif role.announced < self.state.fixed:
            self.on_beat()

    def on_hand_over(self, sender: int, message: HandOver) -> None:
        ballot = message.ballot
        # A late or repeated request starts no second election: the first has raised the promise.
        if ballot.voter != sender or ballot < self.state.promised or not self.state.has_room:
            return
        if isinstance(self.state.role, Follower | Polling):
            self.start_election(ballot)

    # --- catch-up (R8) ----------------------------------------------------------------------

    def chase(self, goal: int, hint: int) -> None:
        """Catch up to slot ``goal``, which voter ``hint`` reported as committed.

        Does nothing if this voter has already committed that slot.
        """
        chase = self.state.chase
        if goal <= self.state.fixed:
            return
        if chase is None:
            due = self.state.tick + CHASE_PATIENCE_TICKS
            self.set(chase=CatchupState(0, hint, goal, 0, due))
        elif goal > chase.goal:
            # The timer stays, or each new tip would postpone the request.
            self.set(chase=_replace(chase, goal=goal))

    def ask_for_new_slots(self) -> None:
        """E7: begin a catch-up that asks another voter's archive for newer slots, unless one is
        running.
        """
        if self.state.chase is None:
            self.set(chase=CatchupState(0, 0, self.state.fixed + 1, 0, self.state.tick))

    def tick_chase(self) -> None:
        chase = self.state.chase
        if chase is not None and self.state.tick >= chase.until_tick:
            self.ask(chase)

    def ask(self, chase: CatchupState) -> None:
        """Request catch-up from the next voter: first the hinted one, then the others in turn. A
        follower with a full disk waits for free space, because learned values are journalled
        too."""
        if not self.state.has_room and not isinstance(self.state.role, Leader):
            self.set(chase=_replace(chase, asked=0, until_tick=self.state.tick))
            return
        known, eras = list(self.voters), self.state.eras
        if eras is not None and eras.coming is not None:  # the leader may be a new voter
            known.extend(eras.coming.voters)
        if not self.has_live_leader():  # E9: all voters known from the log may be gone
            known.extend(self.config.voters)
        peers = [voter for voter in dict.fromkeys(known) if voter != self.config.voter]
        # The only voter has nobody to ask.
        if not peers:
            return
        start = peers.index(chase.hint) if chase.hint in peers else 0
        voter = peers[(start + chase.attempt) % len(peers)]
        until = self.state.tick + CHASE_ROUNDS_MAX * self.config.election_ticks_max
        self.set(chase=_replace(chase, asked=voter, attempt=chase.attempt + 1, until_tick=until))
        self.catchups += (Catchup(voter, self.state.fixed + 1),)

    def on_catch_up_failed(self, voter: int) -> None:
        chase = self.state.chase
        # A late failure of an earlier request must not end the present one.
        if chase is not None and chase.asked == voter:
            wait = self.config.retry_ticks << min(chase.attempt, BACKOFF_DOUBLINGS_MAX)
            self.set(chase=_replace(chase, asked=0, until_tick=self.state.tick + wait))

    def on_learn(self, event: Learn) -> None:
        """R8: learn entries committed elsewhere, but only if they continue the local hash chain. If
        they do not, or leave a gap, the catch-up from that voter counts as failed.
        """
        state = self.state
        skip = state.fixed + 1 - event.first
        if skip < 0 or not event.values or event.first < 1:
            self.on_catch_up_failed(event.voter)
            return
        # These slots were committed here while the reply was on its way. The sender is not at
        # fault.
        if skip >= len(event.values):
            self.ask_more(event.voter)
            return
        chains = chain_run(event.chain_before, event.first, event.values)
        # The sender has another history, or the data is damaged. Where the reply overlaps the local
        # log, the chains are compared at the last slot that is committed here.
        if (chains[skip - 1] if skip else event.chain_before) != state.chain:
            self.on_catch_up_failed(event.voter)
            return
        values, chains = event.values[skip:], chains[skip:]
        # The sender has more than was known, so the catch-up must not end at the old goal.
        if state.chase is not None and event.tip_slot > state.chase.goal:
            self.set(chase=_replace(state.chase, goal=event.tip_slot))
        self.records.append(LearnedRecord(state.fixed + 1, values, chains[-1]))
        self.advance(values, chains)
        self.jump()
        self.ask_more(event.voter)

    def ask_more(self, voter: int) -> None:
        chase = self.state.chase
        if chase is not None and chase.asked == voter:
            # This voter has delivered, so it is asked again, and the back-off starts over.
            self.ask(_replace(chase, hint=voter, attempt=0))

    def on_install(self, event: Install) -> None:
        """Install a snapshot, which replaces all slots up to and including the snapshot's slot.

        A snapshot that is not ahead of this voter is ignored, and a running catch-up asks again.
        """
        state = self.state
        if event.slot <= state.fixed:  # the snapshot became outdated: ask for what is missing
            if state.chase is not None:
                self.ask_more(state.chase.asked)
            return
        self.records.append(InstallRecord(event.slot, event.chain, event.genesis))
        self.set(
            fixed=event.slot,
            chain=event.chain,
            genesis=event.genesis,
            eras=event.eras,
            accepted=above(state.accepted, event.slot),
            chain_marks=(),
        )
        self.after_fixed()
        self.jump()
        if state.chase is not None:
            self.ask_more(state.chase.asked)

    def jump(self) -> None:
        """Adjust the role after the last committed slot has advanced through catch-up.

        A leader has not counted the votes for the learned slots (R6). A candidate whose first slot
        is now committed prepares again with the same ballot, under which nothing has been proposed.
        A leader or candidate becomes a follower if the set of voters has changed (E3), because
        another leader completed that change.
        """
        state = self.state
        role = state.role
        if isinstance(role, Leader | Candidate) and (
            role.ballot.era != self.era or not self.is_seated()
        ):
            self.set(leader=NO_BALLOT)
            self.follow(state.attempt)
        elif isinstance(role, Leader):
            flights = tuple(
                _replace(f, first=max(f.first, state.fixed + 1))
                for f in role.flights
                if f.last > state.fixed
            )
            self.set(
                role=_replace(
                    role,
                    counted=state.fixed + 1,
                    next_slot=max(role.next_slot, state.fixed + 1),
                    flights=flights,
                )
            )
            # Later flights may have their quorum already, and no further vote would commit them.
            self.fix_counted()
        elif isinstance(role, Candidate) and state.fixed >= role.first:
            # E5: before the first slot was committed, the candidate could not know the seats.
            parts = tuple(p for p in role.parts if self.has_seat(p.voter, p.incarnation))
            self.set(
                role=_replace(
                    role,
                    first=state.fixed + 1,
                    parts=parts,
                    plan=None,
                    since_tick=state.tick,
                    silent=(),
                )
            )
            for voter in self.voters:
                self.prepare(voter, role.ballot, state.fixed + 1)

    # --- chain check ------------------------------------------------------------------------

    def on_chain_report(self, sender: int, message: ChainReport) -> None:
        others = tuple(r for r in self.state.chain_reports if r[0] != sender)
        report = (sender, message.slot, message.chain)
        self.set(chain_reports=tuple(sorted((*others, report))))
        self.compare_chains()

    def compare_chains(self) -> None:
        """Halt if the local chain differs from the chain of a majority at some slot.

        A difference from fewer voters is only an alarm.
        """
        for slot, chain in self.state.chain_marks:
            reported: dict[bytes, set[int]] = {}
            for voter, at, other in self.state.chain_reports:
                if at == slot and other != chain and voter in self.voters:  # E5
                    reported.setdefault(other, set()).add(voter)
            # Only a majority that agrees on one chain shows which side is damaged. Otherwise one
            # damaged voter could halt the healthy ones.
            for voters in reported.values():
                if len(voters) > len(self.voters) // 2:
                    self.set(
                        halted=f"the chain at slot {slot} differs from that of voters "
                        f"{sorted(voters)}: this journal or memory is damaged"
                    )


# --- values of runs -------------------------------------------------------------------------


def clip(values: tuple[bytes, ...], bytes_max: int) -> tuple[bytes, ...]:
    """The longest prefix of ``values`` that fits one message or record: RUN_SLOTS_MAX slots,
    ``bytes_max`` bytes; at least one value if there is any.
    """
    values = values[:RUN_SLOTS_MAX]
    if sum(map(len, values)) <= bytes_max:
        return values
    fitting = bisect.bisect(list(itertools.accumulate(map(len, values))), bytes_max)
    return values[: fitting or 1]


# --- promises -------------------------------------------------------------------------------


def promise_parts(ballot: Ballot, first: int, accepted: tuple[Run, ...]) -> tuple[Promise, ...]:
    """The reply to a Prepare: the slots and ballots accepted from slot ``first``, in parts of at
    most PROMISE_PAIRS_MAX slot ranges.

    Each part states which range of slots is covered. The last part has no upper bound.
    """
    pairs: list[Pairs] = []
    for run in accepted:
        if run.last < first:
            continue
        start = max(run.first, first)
        # A promise has no values, so neighbouring runs of one ballot need only one range.
        if pairs and pairs[-1].last == start - 1 and pairs[-1].ballot == run.ballot:
            pairs[-1] = Pairs(pairs[-1].first, run.last, run.ballot)
        else:
            pairs.append(Pairs(start, run.last, run.ballot))
    parts = []
    while len(pairs) > PROMISE_PAIRS_MAX:
        part, pairs = pairs[:PROMISE_PAIRS_MAX], pairs[PROMISE_PAIRS_MAX:]
        parts.append(Promise(ballot, first, part[-1].last, tuple(part)))
        first = part[-1].last + 1
    parts.append(Promise(ballot, first, 0, tuple(pairs)))
    return tuple(parts)


def merge_part(
    part: Part, first: int, last: int, runs: tuple[tuple[int, int, Ballot], ...]
) -> Part:
    """``part`` with one more promise of the same voter and ballot merged in. The new promise covers
    the slots ``first`` to ``last`` (0: no bound), and reports the accepted ``runs``, each as (first
    slot, last slot, ballot).

    The two agree on any slot that both cover, because a voter's accepted values do not change until
    the promised ballot proposes.
    """
    ranges = sorted((*part.covered, (first, last)))
    covered: list[tuple[int, int]] = []
    for a, b in ranges:
        # Ranges that touch or overlap become one, because `covers` looks for a single range.
        if covered and (covered[-1][1] == 0 or a <= covered[-1][1] + 1):
            top = covered[-1][1]
            covered[-1] = (covered[-1][0], 0 if top == 0 or b == 0 else max(top, b))
        else:
            covered.append((a, b))
    return _replace(part, covered=tuple(covered), runs=tuple(sorted({*part.runs, *runs})))


def covers(covered: tuple[tuple[int, int], ...], first: int) -> bool:
    """True if one range in ``covered`` includes all slots from ``first`` on. Each range is (first
    slot, last slot), and a last slot of 0 means no bound.
    """
    return any(a <= first and b == 0 for a, b in covered)


def first_missing(role: Candidate, voter: int) -> int | None:
    """The first slot that ``voter``'s promise does not cover yet; None if the promise
    is complete.
    """
    for part in role.parts:
        if part.voter == voter:
            slot = role.first
            for a, b in part.covered:
                if a <= slot:
                    if b == 0:
                        return None
                    slot = max(slot, b + 1)
            return slot
    return role.first


def highest_named(parts: Iterable[Part], first: int) -> tuple[tuple[int, int, Ballot], ...]:
    """For each slot from ``first``, the highest ballot that any promise in ``parts`` reports, as
    disjoint (first slot, last slot, ballot) ranges.

    Source: PMS §2.2 phase 2(a): the value of the highest-numbered proposal among the responses.
    """
    runs = [
        (max(a, first), b, ballot) for part in parts for a, b, ballot in part.runs if b >= first
    ]
    # Between two neighbouring edges, the same runs cover every slot, so one slot stands for all.
    edges = sorted({edge for a, b, _ in runs for edge in (a, b + 1)})
    plan: list[tuple[int, int, Ballot]] = []
    for start, end in itertools.pairwise(edges):
        named = [ballot for a, b, ballot in runs if a <= start <= b]
        # No promise reports these slots. `try_to_lead` fills the gap.
        if not named:
            continue
        ballot = max(named)
        if plan and plan[-1][1] == start - 1 and plan[-1][2] == ballot:
            plan[-1] = (plan[-1][0], end - 1, ballot)
        else:
            plan.append((start, end - 1, ballot))
    return tuple(plan)


# --- votes ----------------------------------------------------------------------------------


def count_votes(
    flights: tuple[Flight, ...], first: int, last: int, voter: int
) -> tuple[Flight, ...]:
    """``flights``, the ranges of proposed but uncommitted slots, with the vote of ``voter`` for
    ``first``..``last`` added.

    A partly covered range is split, so that a vote always applies to all slots of a range.
    """
    if not flights or last < flights[0].first or first > last or first > flights[-1].last:
        return flights
    out: list[Flight] = []
    for flight in flights:
        if flight.last < first or flight.first > last or voter in flight.votes:
            out.append(flight)
            continue
        votes = tuple(sorted((*flight.votes, voter)))
        if first <= flight.first and flight.last <= last:
            out.append(_replace(flight, votes=votes))
            continue
        # A vote can cover part of a flight: `sending` splits Accepts for a slow follower, and a
        # follower does not vote for slots that it has committed.
        low, high = max(flight.first, first), min(flight.last, last)
        size = flight.size_bytes  # the first piece of a split flight keeps the whole size
        if flight.first < low:
            out.append(_replace(flight, last=low - 1))
            size = 0
        out.append(_replace(flight, first=low, last=high, votes=votes, size_bytes=size))
        if high < flight.last:
            out.append(_replace(flight, first=high + 1, size_bytes=0))
    return tuple(out)
