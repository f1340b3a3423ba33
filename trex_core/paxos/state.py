"""The types of the Paxos algorithm: a voter's state, events, effects and journal records.

``algorithm.step`` turns one :class:`State` into the next. :func:`replay` rebuilds a state from
journal records after a restart. All values are immutable. Small maps are tuples of pairs sorted by
key, so that states can be compared and hashed.
"""

from __future__ import annotations

import functools
from typing import TypeAlias

import msgspec

from trex_paxos.core.chain import FixedRun, chain_run, chain_start, genesis_of
from trex_paxos.core.eras import eras_after
from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.quorum import Majority, QuorumSystem
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    Ballot,
    Eras,
    Genesis,
    PeerMessage,
)

# --- configuration --------------------------------------------------------------------------


class Config(msgspec.Struct, frozen=True):
    """The constant settings of one voter's algorithm. Times are in ticks; the shell defines a tick.

    ``voters`` are the ids of the initial voters, ascending. Once the first slot is committed, the
    log determines the voters (``eras``). ``voter`` is this voter's id. ``seed`` is input to the
    hash that chooses election timeouts between ``election_ticks_min`` and ``election_ticks_max``.
    Recommended: min >= 5 * ``heartbeat_ticks``. ``quorum`` counts promises, pre-votes, accepts and
    heartbeat rounds. None means a majority; with any other system the voters cannot be changed.
    ``level`` is the feature level recorded in the first slot
    (``voters.server.admin.feature_levels``); 0: none. Without ``may_found``, the voter stands for
    no election until it has the first slot (E9).

    Raises ``ValueError`` if the fields contradict each other.
    """

    voter: int
    voters: tuple[int, ...]
    incarnation: int
    boot: int
    seed: int = 0
    heartbeat_ticks: int = 4
    election_ticks_min: int = 25
    election_ticks_max: int = 50
    retry_ticks: int = 4
    quorum: QuorumSystem | None = None
    level: int = 0
    may_found: bool = True

    def __post_init__(self) -> None:
        if tuple(sorted(set(self.voters))) != self.voters or self.voter not in self.voters:
            raise ValueError("voters must be ascending, distinct, and contain the voter itself")
        if not 0 < self.heartbeat_ticks * 3 <= self.election_ticks_min < self.election_ticks_max:
            raise ValueError("need 3 * heartbeat_ticks <= election_ticks_min < election_ticks_max")
        if self.quorum is not None and set(self.quorum.weights) != set(self.voters):
            raise ValueError("the quorum system must weigh exactly the voters; 0 is a weight")

    def quorums(self, voters: tuple[int, ...]) -> QuorumSystem:
        """The quorum system for ``voters``: a majority, unless another system is configured."""
        return self.quorum if self.quorum is not None else _majority(voters)


@functools.lru_cache(maxsize=16)
def _majority(voters: tuple[int, ...]) -> Majority:
    return Majority(voters)


# --- state ----------------------------------------------------------------------------------


class Run(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Values accepted at ``ballot``, one for each slot from ``first``. A run is never empty."""

    first: int
    ballot: Ballot
    values: tuple[bytes, ...]

    @property
    def last(self) -> int:
        """The last slot of the run."""
        return self.first + len(self.values) - 1


class Part(msgspec.Struct, frozen=True):
    """One voter's promise to a candidate, merged from the parts received so far.

    ``covered`` are the slot ranges (first, last) that the voter has answered for; last 0 means no
    upper bound. ``runs`` are the (first, last, ballot) that the voter has accepted in those ranges.
    """

    voter: int
    incarnation: int
    covered: tuple[tuple[int, int], ...]
    runs: tuple[tuple[int, int, Ballot], ...]


class Flight(msgspec.Struct, frozen=True):
    """Slots ``first``..``last``, proposed but not yet committed. ``votes`` are the voters that have
    accepted all of them."""

    first: int
    last: int
    votes: tuple[int, ...]
    size_bytes: int


class Follower(msgspec.Struct, frozen=True):
    """The role of a voter that follows the leader in ``State.leader``, if there is one."""


class Polling(msgspec.Struct, frozen=True):
    """The role of a voter that runs a pre-vote, after an election timeout without a leader."""

    attempt: int
    answers: tuple[tuple[int, bool], ...]
    """Pairs of (voter, True if the voter has a live leader), including this voter's own answer."""
    highest: Ballot
    """The highest promised ballot in any answer."""


class Candidate(msgspec.Struct, frozen=True):
    """The role of a voter that runs phase 1 with ``ballot`` for all slots from ``first``.

    ``plan`` lists what must be proposed again, once a promise quorum is complete. ``fetched`` are
    the values obtained for the plan so far.
    """

    ballot: Ballot
    first: int
    since_tick: int
    parts: tuple[Part, ...]
    silent: tuple[int, ...]
    plan: tuple[tuple[int, int, Ballot], ...] | None
    fetched: tuple[Run, ...]
    fetch_tick: int


class Ack(msgspec.Struct, frozen=True, gc=False):
    """The newest heartbeat reply of ``voter``: the heartbeat round, the voter's last committed and
    last accepted slots, and whether the voter has disk space, or has reported a stalled sync.
    """

    voter: int
    beat: int
    fixed: int
    last_accepted: int
    has_room: bool
    tick: int
    is_stalled: bool = False

    @property
    def may_lead(self) -> bool:
        """True if the voter's disk can store a promise and values."""
        return self.has_room and not self.is_stalled


class Leader(msgspec.Struct, frozen=True):
    """The role of the leader, with ``ballot``, since slot ``first``.

    The next proposal goes into ``next_slot``. ``flights`` are the slots proposed but not yet
    committed. The leader itself has counted the votes for the slots from ``counted`` to
    ``State.fixed``, at this ballot. ``barrier`` is the last slot that earlier leaders may have
    committed: no read may be answered until this leader has committed that slot. If the recovered
    values exceed the window, the barrier lies above the slots that were proposed again (E3).
    """

    ballot: Ballot
    first: int
    next_slot: int
    counted: int
    flights: tuple[Flight, ...]
    beat: int
    beat_ticks: tuple[tuple[int, int], ...]
    """(beat, tick at which it was sent) for the newest heartbeats, to compute the age of
    replies."""
    acks: tuple[Ack, ...]
    """The newest answer of each other voter, sorted by voter."""
    beat_acked: int
    """The newest heartbeat round that an accept quorum acknowledged."""
    quorum_tick: int
    """When the newest round acknowledged by an accept quorum was *sent*."""
    since_tick: int
    """When this leadership began."""
    announced: int
    """The committed slot last announced to the followers."""
    barrier: int = 0
    handover: tuple[int, int] | None = None
    """(successor, tick at which to give up), while a hand-over is in progress."""
    commit_tick: int = 0
    """When this leader last committed slots by the votes of a quorum."""

    def quorum_age(self, tick: int) -> int:
        """The ticks since a quorum's last sign of life (R9). Votes may be old when they arrive, so
        this only decides about elections."""
        return tick - max(self.quorum_tick, self.commit_tick)


Role: TypeAlias = Follower | Polling | Candidate | Leader


class CatchupState(msgspec.Struct, frozen=True):
    """A catch-up in progress.

    ``goal`` is a slot known to be committed, and ``hint`` is the voter that reported the goal.
    ``asked`` is the voter being asked (0: none). At ``until_tick`` the next voter is asked.
    """

    asked: int
    hint: int
    goal: int
    attempt: int
    until_tick: int


class State(msgspec.Struct, frozen=True):
    """The complete state of one voter. ``promised``, ``fixed``, ``chain``, ``accepted``,
    ``genesis`` and ``eras`` are durable. The other fields are lost on a restart.

    ``fixed`` is the last committed slot. ``accepted`` holds only slots above ``fixed``, as
    ascending, disjoint runs.
    """

    promised: Ballot
    fixed: int
    chain: bytes
    accepted: tuple[Run, ...]
    genesis: Genesis | None
    """None until the cluster's first slot is committed here. The same holds for ``eras``."""
    eras: Eras | None = None
    """The voters of the next slot to be committed, and the next set of voters if a change is
    coming.
    """
    role: Role = Follower()
    tick: int = 0
    leader: Ballot = NO_BALLOT
    """The ballot of the leader last heard from; NO_BALLOT if there is none."""
    heard_tick: int = 0
    """The tick at which ``leader`` was last heard from, minus the quorum age in that message."""
    deadline: int = 0
    """Tick at which a follower polls, or a poller or candidate tries again."""
    attempt: int = 0
    """The number of elections tried since a leader was last heard from.

    The back-off grows with this number.
    """
    boots: tuple[tuple[int, int, int], ...] = ()
    """(voter, incarnation, highest boot number seen)"""
    chase: CatchupState | None = None
    has_room: bool = True
    """True if the local journal disk has enough free space to accept values."""
    halted: str = ""
    """The reason why this voter must stop. Once a reason is set, all events are ignored."""
    chain_marks: tuple[tuple[int, bytes], ...] = ()
    """(slot, own chain) at the newest multiples of CHAIN_CHECK_SLOTS"""
    chain_reports: tuple[tuple[int, int, bytes], ...] = ()
    """The newest chain report of each other voter, as (voter, slot, the voter's chain there)."""
    resigned_until: int = 0
    """Until this tick, this voter waits for no proposal before a hand-over, and lets the others
    stand for election first (R13)."""

    @property
    def last_accepted(self) -> int:
        """The highest slot accepted or committed."""
        return self.accepted[-1].last if self.accepted else self.fixed


def voters_now(config: Config, state: State) -> tuple[int, ...]:
    """The voters of the next slot: the voters of the current era, or else the initial voters."""
    return config.voters if state.eras is None else state.eras.now.voters


def first_state(cluster_id: bytes) -> State:
    """The state of a freshly formatted voter: nothing promised, ``chain[0]`` = cluster id padded
    or hashed to CHAIN_BYTES."""
    return State(
        promised=NO_BALLOT, fixed=0, chain=chain_start(cluster_id), accepted=(), genesis=None
    )


# --- events ---------------------------------------------------------------------------------


class Tick(msgspec.Struct, frozen=True, gc=False):
    """One tick has passed. ``is_busy``: the voter leads and expects to propose again before the
    next tick. This hint only saves heartbeats; correctness does not depend on it."""

    is_busy: bool = False
    awaits_promises: bool = False
    """True if an election may still be waiting for slow disks (R12). The ``VoteGate`` sets this."""


class Receive(msgspec.Struct, frozen=True, gc=False):
    """A message has arrived from ``sender``, which may be this voter.

    ``incarnation`` and ``boot`` are from the message's frame.
    """

    sender: int
    incarnation: int
    boot: int
    message: PeerMessage


class Propose(msgspec.Struct, frozen=True, gc=False):
    """Propose these encoded values in the next slots, in order.

    The event is ignored unless this voter leads and is not handing over. The shell sees whether the
    values were proposed by comparing ``Leader.next_slot`` before and after the step.
    """

    values: tuple[bytes, ...]


class Learn(msgspec.Struct, frozen=True, gc=False):
    """Committed entries received by catch-up from ``voter``: ``values`` from slot ``first``.

    ``tip_slot`` is that voter's newest committed slot. ``values`` is empty if that voter has
    nothing newer yet.
    """

    voter: int
    first: int
    chain_before: bytes
    values: tuple[bytes, ...]
    tip_slot: int


class CatchupFailed(msgspec.Struct, frozen=True, gc=False):
    """Catch-up from ``voter`` failed or was refused. Another voter will be tried."""

    voter: int


class Install(msgspec.Struct, frozen=True, gc=False):
    """A snapshot at ``slot`` was downloaded, verified and is durable on disk."""

    slot: int
    chain: bytes
    genesis: Genesis | None
    eras: Eras | None = None


class StartHandOver(msgspec.Struct, frozen=True, gc=False):
    """Hand leadership to ``to`` (0: the most up to date peer). With ``at_once``, open proposals
    are not waited for (R13)."""

    to: int
    at_once: bool = False


class DiskRoom(msgspec.Struct, frozen=True, gc=False):
    """An update on whether the journal disk has enough free space to accept values."""

    has_room: bool


class Ended(msgspec.Struct, frozen=True, gc=False):
    """The process of ``voter`` seems to have ended: the voter's port refuses connections.

    This is a hint and may be wrong.
    """

    voter: int


class Beat(msgspec.Struct, frozen=True, gc=False):
    """Start a heartbeat round at once, because a read or a lease renewal waits for a quorum."""


Event: TypeAlias = (
    Tick
    | Receive
    | Propose
    | Learn
    | CatchupFailed
    | Install
    | StartHandOver
    | DiskRoom
    | Ended
    | Beat
)


# --- effects --------------------------------------------------------------------------------


class PromiseRecord(msgspec.Struct, frozen=True, array_like=True, tag=1, gc=False):
    """``ballot`` is promised."""

    ballot: Ballot


class AcceptRecord(msgspec.Struct, frozen=True, array_like=True, tag=2, gc=False):
    """``values`` are accepted at ``ballot`` (which is thereby promised) from slot ``first``."""

    ballot: Ballot
    first: int
    values: tuple[bytes, ...]


class FixedRecord(msgspec.Struct, frozen=True, array_like=True, tag=3, gc=False):
    """The values accepted up to slot ``last`` are committed. The chain at ``last`` is ``chain``."""

    last: int
    chain: bytes


class LearnedRecord(msgspec.Struct, frozen=True, array_like=True, tag=4, gc=False):
    """``values`` from slot ``first`` are committed, as learned from another voter. ``chain`` is the
    chain at the last of them. The record has no ballot and does not count as an accept."""

    first: int
    values: tuple[bytes, ...]
    chain: bytes


class InstallRecord(msgspec.Struct, frozen=True, array_like=True, tag=5, gc=False):
    """The snapshot at ``slot`` replaces all slots up to and including ``slot``."""

    slot: int
    chain: bytes
    genesis: Genesis | None


Record: TypeAlias = PromiseRecord | AcceptRecord | FixedRecord | LearnedRecord | InstallRecord


class Send(msgspec.Struct, frozen=True, gc=False):
    """Send ``message`` to voter ``to``. Deliver a message to this voter itself as a ``Receive``."""

    to: int
    message: PeerMessage


class Catchup(msgspec.Struct, frozen=True, gc=False):
    """Fetch the committed slots from ``first`` on from the archive of ``voter``, over TCP."""

    voter: int
    first: int


class Effects(msgspec.Struct, frozen=True, gc=False):
    """What the shell must do after a step.

    1. ``records``: append them to the journal, in order.
    2. ``sends``: send a *vote* (Prepare, Promise, Accepted; ``messages.VOTES``), even to this voter
       itself, only after all records of this and earlier steps are synced. Other messages may be
       sent at once.
    3. ``fixed``: apply to the state machine, publish, and reply to clients, at once and in order.
    4. ``catchups``: start them. Each ends in a ``Learn``, an ``Install`` or a ``CatchupFailed``.

    Effects of successive steps concatenate field by field. Source: PMS §2.5; etcd-io/raft Ready.
    """

    records: tuple[Record, ...] = ()
    sends: tuple[Send, ...] = ()
    fixed: tuple[FixedRun, ...] = ()
    catchups: tuple[Catchup, ...] = ()


# --- accepted runs --------------------------------------------------------------------------


def overlay(runs: tuple[Run, ...], new: Run) -> tuple[Run, ...]:
    """``runs`` (ranges of slots with accepted values) with ``new`` laid over them, replacing any
    slots that overlap.

    The result is still ascending and disjoint.
    """
    if not runs or runs[-1].first + len(runs[-1].values) <= new.first:
        return (*runs, new)
    out: list[Run] = []
    placed = False
    for run in runs:
        if run.last < new.first:
            out.append(run)
            continue
        if run.first < new.first:
            out.append(Run(run.first, run.ballot, run.values[: new.first - run.first]))
        if not placed:
            out.append(new)
            placed = True
        if run.last > new.last:
            first = max(run.first, new.last + 1)
            out.append(Run(first, run.ballot, run.values[first - run.first :]))
    return tuple(out)


def above(runs: tuple[Run, ...], slot: int) -> tuple[Run, ...]:
    """``runs`` (ranges of slots with accepted values) without the slots up to ``slot``."""
    if not runs or runs[0].first > slot:
        return runs
    if runs[-1].first + len(runs[-1].values) <= slot + 1:
        return ()
    out = []
    for run in runs:
        if run.first > slot:
            out.append(run)
        elif run.last > slot:
            out.append(Run(slot + 1, run.ballot, run.values[slot + 1 - run.first :]))
    return tuple(out)


def contiguous(
    runs: tuple[Run, ...], first: int, last: int, ballot: Ballot | None = None
) -> tuple[bytes, ...]:
    """The consecutive values held from slot ``first``, up to ``last`` at most. If ``ballot`` is
    given, stop at the first slot that was accepted at another ballot."""
    if not runs:
        return ()
    newest = runs[-1]  # most calls concern this run or later slots
    end = newest.first + len(newest.values)
    if first >= end:
        return ()
    if first == newest.first and last + 1 >= end:
        return newest.values if ballot is None or newest.ballot == ballot else ()
    values: list[bytes] = []
    slot = first
    for run in runs:
        if run.last < slot:
            continue
        if run.first > slot or slot > last or (ballot is not None and run.ballot != ballot):
            break
        values.extend(run.values[slot - run.first : last + 1 - run.first])
        slot = run.last + 1
    return tuple(values)


class ReplayError(ValueError, BaseTrexError):
    """The journal's records contradict each other. The journal must be rejected, not repaired."""


def replay(state: State, record: Record) -> tuple[State, tuple[FixedRun, ...]]:
    """Apply one journal record to the state of a restarting voter.

    Replay starts from :func:`first_state`, or from a snapshot's (slot, chain, genesis) with the
    promise in the oldest journal header. The parts of a record that concern slots at or below
    ``fixed`` are skipped. Returns the state and the newly committed runs, to be applied in order.
    Raises :class:`ReplayError` if a committed slot has no value or the chain does not match.
    """
    match record:
        case PromiseRecord(ballot=ballot):
            return msgspec.structs.replace(state, promised=max(state.promised, ballot)), ()
        case AcceptRecord(ballot=ballot, first=first, values=values):
            promised = max(state.promised, ballot)
            last = first + len(values) - 1
            if last <= state.fixed:
                return msgspec.structs.replace(state, promised=promised), ()
            skip = max(0, state.fixed + 1 - first)
            run = Run(first + skip, ballot, values[skip:])
            return (
                msgspec.structs.replace(
                    state, promised=promised, accepted=overlay(state.accepted, run)
                ),
                (),
            )
        case FixedRecord(last=last, chain=chain):
            if last <= state.fixed:
                return state, ()
            values = contiguous(state.accepted, state.fixed + 1, last)
            if state.fixed + len(values) != last:
                raise ReplayError(f"slot {state.fixed + len(values) + 1} is fixed but has no value")
            return _replay_fixed(state, state.fixed + 1, values, chain)
        case LearnedRecord(first=first, values=values, chain=chain):
            skip = state.fixed + 1 - first
            if skip >= len(values):
                return state, ()
            if skip < 0:
                raise ReplayError(f"slots {state.fixed + 1}..{first - 1} are missing")
            return _replay_fixed(state, state.fixed + 1, values[skip:], chain)
        case InstallRecord(slot=slot):  # pragma: no branch - there is no other record
            if slot <= state.fixed:
                return state, ()
            raise ReplayError(f"the snapshot at slot {slot} that the journal names is missing")


def _replay_fixed(
    state: State, first: int, values: tuple[bytes, ...], chain: bytes
) -> tuple[State, tuple[FixedRun, ...]]:
    chains = chain_run(state.chain, first, values)
    if chains[-1] != chain:
        raise ReplayError(f"chain mismatch at slot {first + len(values) - 1}")
    last = first + len(values) - 1
    run = FixedRun(first, state.chain, values, chains)
    genesis = genesis_of(values, state.genesis)
    after = msgspec.structs.replace(
        state,
        fixed=last,
        chain=chain,
        accepted=above(state.accepted, last),
        genesis=genesis,
        eras=eras_after(state.eras, genesis, first, values),
    )
    return after, (run,)
