"""The voter: one loop that alone owns the :class:`State` and does what ``paxos.step`` asks for.

A *turn* is synchronous and is run whenever something came: datagrams, a finished sync, clients'
requests, a tick.  It drains what came (within bounds), folds ``step`` over it, each step checked
by ``invariants.check_step`` before any of its effects leave, and then, in this order:

1. what needs no disk is sent at once (but see ``accept_batching``);
2. records are handed to the journal. Its thread syncs them while this loop goes on; a follower
   whose disk is quick syncs them in the turn itself. Votes wait for the sync; a vote for oneself
   becomes an event of the turn that sees it done;
3. fixed runs are applied, answered to the clients that wait, and published to the stream. A
   follower that only got Accepts leaves this to a tick (see APPLY_S) or to its next request.

What lives only as long as this voter leads is in ``leadership``.

Nothing here decides anything of the protocol.  What must never be swallowed (a broken invariant, a
failed disk, a fenced journal, a newer feature level) ends the voter with :class:`VoterFailedError`.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import deque
from collections.abc import Callable
from typing import Final, TypeAlias

import msgspec

from trex_paxos.core.access import REVOKED_KEY, nothing_named, revoked_serials, voter_name
from trex_paxos.core.addresses import with_port
from trex_paxos.core.chain import FixedRun
from trex_paxos.core.cluster import ClusterConfig, ConfigError, address_mark
from trex_paxos.core.eras import ERA_SLOTS
from trex_paxos.core.machine import TooOld
from trex_paxos.core.metadata.commands import what_changes
from trex_paxos.core.metadata.state import MetadataMachine
from trex_paxos.core.monitoring.vitals import REPORT_S, encode_vitals
from trex_paxos.core.paxos.algorithm import CHASE_PATIENCE_TICKS, step, window_left
from trex_paxos.core.paxos.invariants import InvariantViolation, check_step
from trex_paxos.core.paxos.state import (
    Candidate,
    Config,
    DiskRoom,
    Ended,
    Event,
    FixedRecord,
    Follower,
    Install,
    Leader,
    Propose,
    Receive,
    Record,
    Send,
    StartHandOver,
    State,
    Tick,
    voters_now,
)
from trex_paxos.core.snapshot import Snapshot
from trex_paxos.core.stream.roster import REPORTS_PER_S_MAX, Roster
from trex_paxos.core.wire.crypto import Signer
from trex_paxos.core.wire.frames import encode_body
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    REFUSALS,
    VOTES,
    Accept,
    Accepted,
    Answer,
    AppliedWait,
    Await,
    AwaitEnd,
    Catchup,
    ChainReport,
    Genesis,
    HandOverRequest,
    LevelQuery,
    LevelRequest,
    PeerMessage,
    Prepare,
    Query,
    Refusal,
    RefusalReason,
    Renew,
    SessionQuery,
    SnapshotNow,
    Status,
    StatusRequest,
    Submit,
    VoterRequest,
    decode_value,
)
from trex_paxos.runtime.certificate_expiry import Expiry
from trex_paxos.runtime.credentials import Credentials
from trex_paxos.runtime.logs import command_id
from trex_paxos.voters.config import VoterFailedError
from trex_paxos.voters.logs import LOG, log
from trex_paxos.voters.net.address_book import AddressBook, seat_of
from trex_paxos.voters.net.catchup import VoterCatchup
from trex_paxos.voters.net.clients import ClientConnection, ClientServer
from trex_paxos.voters.net.peers import Transport
from trex_paxos.voters.server.accept_batching import AcceptBatcher
from trex_paxos.voters.server.archive_process import ArchiveChild
from trex_paxos.voters.server.feature_levels import LevelRaiser
from trex_paxos.voters.server.leadership import READS_MAX, Caller, Leadership, Read, answer_query
from trex_paxos.voters.server.listener_waits import ListenerWaits
from trex_paxos.voters.server.publisher import Publisher
from trex_paxos.voters.server.reconfiguration import Reconfiguration
from trex_paxos.voters.server.replica import Replica
from trex_paxos.voters.server.snapshot_writer import SnapshotWriter
from trex_paxos.voters.server.status import RoleChange, StatusReporter, difference
from trex_paxos.voters.storage.journal import Journal, JournalFailedError
from trex_paxos.voters.storage.snapshots import Snapshots

_NEVER_TICK: Final = 1 << 63
FIXED_HELD_TICKS: Final = CHASE_PATIENCE_TICKS
"""Longest that records of what is fixed are held back, so that the sync of a vote takes them along:
one of their own would be in the way of the next vote's. What is fixed is on disk at a majority
already, as accepted; a voter that crashes meanwhile hears of it again. But archives read of it in
the journal: it is to be there when a voter that missed it asks. Anything else waits a tick."""
APPLY_S: Final = 0.05
"""A follower under load applies what is fixed at its first tick after so many seconds."""
APPLY_SLOTS: Final = 256
"""When so many slots wait to be applied, it does so at its next tick."""
DATAGRAMS_PER_TURN: Final = 512
"""Most datagrams of peers taken in one turn."""
REPAIRS_PER_TURN: Final = 16
"""Most datagrams of listeners looked at in one turn."""
REPORTS_PER_TURN: Final = 4
"""Most of them that may be reports: requests for repair go first."""
REPORTS_HEARD_PER_S: Final = 4 * REPORTS_PER_S_MAX
"""Most reports of listeners looked at in one second; what a flood brings beyond is dropped."""
ANSWERS_S_PER_TURN: Final = 0.005
"""After so many seconds of one turn spent on requests, or on reads, the others wait for the next:
pages of megabytes asked for in a row must not stall the votes."""
ANSWERS_BYTES_PER_TURN: Final = 4 << 20
"""The same in bytes of replies: those of one turn are held at once."""
LEADER_TIP_MS: Final = 80
"""How often a leader multicasts its tip, in milliseconds (guaranteed: 100)."""
VOTER_TIP_MS: Final = 900
"""How often any other voter does (guaranteed: 1000)."""
CHANGE_TIP_MS: Final = 100
"""A voter whose role changed tells so at once, but not within this time of its tip before."""
QUIET_TICKS: Final = 2
"""When the stream falls quiet for this long the leader repeats its tip at once, so that a listener
notices soon that the last datagram was lost."""
PUMP_AGAIN_S: Final = 0.001
"""When a burst of the stream, or capped repairs, is continued."""
HAND_OVER_S: Final = 2.0
"""How long a stopping leader waits for its successor, in seconds."""
NO_QUORUM_TIMEOUTS: Final = 2
"""A voter that knows no leader for this many longest election timeouts says "no quorum" rather
than "not the leader"."""
TOO_EARLY_MAX: Final = 3
"""When so many clients in a row have a certificate that is not valid yet, the clock is wrong."""
HEIRS_S: Final = 3600.0
"""A leader that no new client can connect to offers leadership once to each other voter, and then
not again for so many seconds: the others may have the same trouble."""

Reply: TypeAlias = Callable[[bool, str], None]


class HaltedError(Exception):
    """The algorithm says that this voter must stop for good (``State.halted``)."""


class Voter:
    """A running voter. Made by :func:`open_voter`; everything happens on its event loop."""

    def __init__(
        self,
        cluster: ClusterConfig,
        config: Config,
        state: State,
        journal: Journal,
        replica: Replica,
        snapshots: Snapshots,
        snapshot_slot: int,
        credentials: Credentials,
    ) -> None:
        self._credentials = credentials
        self._revoked = "[]"
        self._revoked_serials: frozenset[str] = frozenset()
        self.cluster: Final = cluster
        self.config = config
        self.identity: Final = journal.identity
        self.state: State = state
        self.replica: Final = replica
        self._signer = Signer(
            credentials.keys.signing, cluster.cluster_id_bytes, config.voter, address_mark(cluster)
        )
        me = seat_of(cluster.voter(config.voter), config.incarnation, self._signer.public)
        self._seats = AddressBook(cluster, me, state.eras)
        self._report = StatusReporter(
            cluster, config, state, journal, replica, credentials, self._seats, snapshot_slot
        )
        self.counters: Final = self._report.counters
        self.count: Final = self._report.count
        self.failure: VoterFailedError | None = None
        self._on_failure: Callable[[], None] | None = None
        self._loop = asyncio.get_running_loop()
        self._journal = journal
        self._snapshots = snapshots
        self._me = config.voter
        self._timing = cluster.timing
        self._tick_s = cluster.timing.tick_ms / 1000
        # one turn
        self._running = False
        self._scheduled = False
        self._is_for_votes = True
        """Whether the next turn was asked for only because peers sent, a sync is done, or for a
        tick that may leave everything else for later."""
        self._synced_ready = False
        self._tick_due = False
        self._events: deque[Event] = deque()
        self._records: list[Record] = []
        self._fixed: list[FixedRun] = []
        self._votes: list[Send] = []
        # across turns
        self._held: deque[tuple[int, list[Send]]] = deque()
        self._synced = 0
        self._due_tick = _NEVER_TICK
        self._applied_s = 0.0
        """When a turn last left nothing for later."""
        self._leadership: Leadership | None = None
        self._reads: list[tuple[Caller, Read]] = []
        """That wait for the end of an election."""
        self._watchers: list[tuple[Callable[[], bool], asyncio.Future[None]]] = []
        self._membership = Reconfiguration(
            config,
            cluster,
            self._seats,
            lambda: credentials.keys.public,
            self._is_heard,
            self._refuse,
        )
        self._roster = Roster()
        self._applied_waits = ListenerWaits(self._roster, self._schedule)
        self._levels = LevelRaiser(
            config,
            replica,
            self._seats,
            self._roster,
            self._is_heard,
            lambda: int(self._loop.time() * 1000),
            self._refuse,
        )
        self._handovers: list[Reply] = []
        self._handover_until = 0
        self._heir = 0
        """To whom leadership is being handed over; 0: anybody."""
        self._expiry = Expiry(LOG, {"voter": self._me})
        self._heirs: list[int] = []
        self._heirs_s = 0.0
        self._changes: list[RoleChange] = []
        self._leaderless_tick: int | None = state.tick
        self._copies = False
        self._differs = False
        """Whether it was said that this voter copies the log and does not vote."""
        first = state.genesis or Genesis((), ())
        self._voted = (self._me, config.incarnation) in zip(
            first.voters, first.incarnations, strict=True
        )
        self._installed: deque[Snapshot] = deque()
        self._writer = SnapshotWriter(
            snapshots,
            cluster.journal.snapshots_kept,
            journal,
            self._report,
            self._me,
            self._schedule,
        )
        self._snapshot_now: list[Reply] = []
        self._tick_timer: asyncio.TimerHandle | None = None
        self._pump_timer: asyncio.TimerHandle | None = None
        self._now_s = 0.0
        """When this turn began."""
        self._next_tick_s = 0.0
        self._next_second_s = 0.0
        self._next_tip_s = 0.0
        self._next_report_s = 0.0
        self._last_tip_s = 0.0
        self._streamed_tick: int | None = None
        self._reports_left = 0
        self._tasks: list[asyncio.Task[None]] = []

    # --- life -------------------------------------------------------------------------------

    async def bind(self) -> None:
        """Bind all ports. Raises ``StartError`` naming the port and its key."""
        stream = self.cluster.stream
        entry = self.cluster.voter(self._me)
        self._catchup = VoterCatchup(
            self._seats,
            self.identity,
            self._credentials,
            self._snapshots,
            self.inject,
            self.install,
        )
        self._transport = await Transport.open(
            self.identity,
            self.cluster,
            self._seats,
            self._credentials,
            self.count,
            self._schedule,
            lambda voter: self.inject(Ended(voter)),
            self._turn_now,
        )
        self._spares = AcceptBatcher(self._send)
        self._publisher = Publisher(
            self._transport.publish,
            self.count,
            stream.repair_bytes_per_s_max,
            stream.burst_datagrams,
            self._signer,
            self._me,
        )
        self._publisher.reset(self.state.fixed, self.state.chain)
        # Of another machine's commands nobody here knows what they change.
        names = what_changes if isinstance(self.replica.machine, MetadataMachine) else nothing_named
        self._gateway = await ClientServer.open(
            self.identity, entry, self._credentials, names, self.count, self._schedule
        )
        self._gateway.on_alone = self._on_alone
        self._gateway.on_gone = self._forget

    def start(self, archive: ArchiveChild, on_failure: Callable[[], None]) -> None:
        """Begin to take part. ``archive`` runs beside; ``on_failure`` is called if the voter must
        stop itself, with ``failure`` set."""
        self._on_failure = on_failure
        self._transport.use_pair(archive.pair)
        self._archive = archive
        self._tell_archive()
        self._tasks.append(self._loop.create_task(archive.run()))
        self._revoke()  # what is known already: nobody is heard for a second first
        self._loop.add_reader(self._journal.wakeup_fd, self._on_synced)
        self._tasks.append(self._loop.create_task(self._catchup.run()))
        self._running = True
        self._next_tick_s = self._loop.time()
        self._schedule()  # the first turn is the event loop's, too
        self._on_tick()

    async def aclose(self) -> None:
        """Stop: replies are flushed, the journal gets its stop record, all sockets are closed."""
        self._running = False
        for timer in (self._tick_timer, self._pump_timer):
            if timer is not None:
                timer.cancel()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if hasattr(self, "_gateway"):
            self._gateway.flush()
            await self._gateway.aclose()
        if hasattr(self, "_transport"):
            await self._transport.aclose()
        self._loop.remove_reader(self._journal.wakeup_fd)
        try:
            if self.failure is None:
                self._journal.append(self._records)
                self._journal.submit(self.state)
            await asyncio.to_thread(self._journal.close)
        except JournalFailedError as error:
            if self.failure is None:
                self.failure = VoterFailedError(str(error))

    def _fail(self, why: str, error: BaseException | None = None) -> None:
        """End this voter: nothing more is sent, written, or answered."""
        if self.failure is not None:
            return
        self._running = False
        self.failure = VoterFailedError(why)
        self.failure.__cause__ = error
        log(logging.ERROR, "voter.run.failed", voter=self._me, why=why)
        for _, seen in self._watchers:
            if not seen.done():
                seen.set_exception(self.failure)
        if self._on_failure is not None:
            self._on_failure()

    # --- what wakes the loop ----------------------------------------------------------------

    def _schedule(self) -> None:
        self._is_for_votes = False
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self.turn)

    def _turn_now(self) -> None:
        """Votes and ticks wait for no further pass of the event loop, unless a turn is scheduled
        anyway. Only for callbacks of that loop: turns do not nest."""
        if not self._scheduled:
            self._guarded(self._turn)

    def _on_alone(self) -> None:
        """Between turns nothing else is due, so a leader only has to propose."""
        if self._scheduled or self._leadership is None:
            self._schedule()
        else:
            self._guarded(self._propose_now)

    def _on_synced(self) -> None:
        self._synced_ready = True
        self._turn_now()

    def _on_tick(self) -> None:
        now = self._loop.time()
        self._next_tick_s += self._tick_s
        if self._next_tick_s <= now:  # time that was slept through does not count
            self._next_tick_s = now + self._tick_s
            self.count("loop.late_tick")
        self._tick_timer = self._loop.call_at(self._next_tick_s, self._on_tick)
        self._tick_due = True
        self._is_for_votes = self._is_for_votes and self._may_apply_later(now)
        self._turn_now()

    def _may_apply_later(self, now_s: float) -> bool:
        """Whether this is a follower under load that has little to apply, and not for long."""
        state = self.state
        return (
            type(state.role) is Follower
            and bool(state.accepted)
            and now_s < self._applied_s + APPLY_S
            and state.fixed - self.replica.applied < APPLY_SLOTS
        )

    def inject(self, event: Event) -> None:
        """Hand in an event from a task of this loop."""
        self._events.append(event)
        self._schedule()

    def install(self, snapshot: Snapshot) -> None:
        """Hand in a snapshot that is durable on disk and verified."""
        self._installed.append(snapshot)
        self._schedule()

    # --- the turn ---------------------------------------------------------------------------

    def turn(self) -> None:
        """Drain, fold, act."""
        self._scheduled = False
        self._guarded(self._turn)

    def _guarded(self, work: Callable[[], None]) -> None:
        """Do ``work``. Ends the voter when something must not be survived."""
        if not self._running:
            return
        try:
            work()
        except InvariantViolation as error:
            self._fail(f"a rule of the protocol was broken: {error}", error)
        except (JournalFailedError, TooOld, HaltedError) as error:
            self._fail(str(error), error)
        except Exception as error:  # noqa: BLE001 - a state nobody foresaw must not go on
            LOG.exception("voter.turn.raised")
            self._fail(f"unexpected {type(error).__name__}: {error}", error)

    def _propose_now(self) -> None:
        self._now_s = self._loop.time()
        self._propose()
        self._write()
        self._gateway.flush()  # refusals
        if self._events or self._watchers:
            self._schedule()

    def _turn(self) -> None:
        now_s = self._now_s = self._loop.time()
        only_votes, self._is_for_votes = self._is_for_votes, True
        if self._synced_ready:
            self._synced_ready = False
            self._release(self._journal.completed())
        heard_s = self._report.heard_s
        for event in self._transport.drain(DATAGRAMS_PER_TURN):
            heard_s[event.sender] = now_s
            self._events.append(event)
            only_votes = only_votes and type(event.message) in (Accept, Accepted)
        if self._tick_due:
            self._tick_due = False
            self._events.append(Tick(self._spares.is_busy(now_s)))
            self._spares.flush()
            self._publisher.expire(now_s)
        self._fold_all()
        only_votes = only_votes and not (self._changes or self._gateway.dirty)
        if self._leadership is None and type(self.state.role) is Follower:
            self._write()  # the leader waits for the votes
            if only_votes and not (self._events or self._publisher.awaits_slots):
                return  # nobody waits for the rest: a tick applies many runs at once
            self._apply()  # before any request is answered
        elif only_votes and not (self._fixed or self._votes or self._publisher.waiting):
            return  # votes that fix nothing give nobody anything to do: most of a leader's turns
        elif only_votes and not self._gateway.submits:  # nothing to propose: answer before all else
            self._apply(answer=True)
        self._applied_s = now_s
        if self._installed:
            self._install_all()
        self._note_leadership()
        if self._reads and not isinstance(self.state.role, Candidate):
            self._take_reads_again()
        if self._gateway.others:
            self._take_requests()
        self._begin_round()
        if self._membership.waiting:
            self._change_voters()
        if self.replica.genesis is None and self._leadership is not None:
            self._apply()  # the first slot says to which level the leader raises the cluster
        if raising := self._levels.go_on(self.state):
            self._fold(raising)
        self._propose()
        if self._fixed and self._leadership is not None:
            # To apply it, to answer and to tell of it takes a leader longer: sync meanwhile.
            self._write()
        self._apply()
        self._note_leadership()
        self._answer_reads()
        if self._handovers:
            self._answer_handovers()
        if self._snapshot_now:
            self._take_snapshot_now()
        if writing := self._writer.start():
            self._tasks.append(writing)
        self._answer_commits()  # before the stream is fed
        if self._changes:
            self._note_changes()
        self._publish(now_s)
        if now_s >= self._next_report_s:
            self._next_report_s = now_s + REPORT_S
            self._tell_vitals(now_s)
        # Else last: the sync thread wakes when this loop is about to wait, and lets go of the GIL.
        self._write()
        if now_s >= self._next_second_s:
            self._next_second_s = now_s + 1.0
            self._each_second()
        if self._watchers:
            self._tell_watchers()
        if self._events:
            self._schedule()

    async def until(self, holds: Callable[[], bool], deadline_s: float) -> None:
        """Wait until ``holds()``, which is asked now and after each turn. Raises ``TimeoutError``
        at the deadline, or the failure of this voter if it ends meanwhile."""
        if self.failure is not None:
            raise self.failure
        if holds():
            return
        seen: asyncio.Future[None] = self._loop.create_future()
        self._watchers.append((holds, seen))
        async with asyncio.timeout(deadline_s):
            await seen

    def _tell_watchers(self) -> None:
        waiting, self._watchers = self._watchers, []
        for holds, seen in waiting:
            if not seen.done():
                if holds():
                    seen.set_result(None)
                else:
                    self._watchers.append((holds, seen))

    def _fold_all(self) -> None:
        while self._events:
            self._fold(self._events.popleft())

    def _fold(self, event: Event) -> None:
        before = self.state
        if before.genesis is None and isinstance(event, Receive):
            self._compare_data(event)
            if self.config.level != (level := self._levels.common()):
                self.config = msgspec.structs.replace(self.config, level=level)
        after, effects = step(self.config, before, event)
        check_step(self.config, before, event, after, effects)
        if after.halted:
            raise HaltedError(after.halted)
        self.state = after
        role, was = after.role, before.role
        leads_on = type(role) is Leader and type(was) is Leader  # under the same ballot (D1)
        if (role is not was and not leads_on) or after.leader != before.leader:
            changed = difference(before, after)
            if changed is not None:
                self._changes.append(changed)
        if effects.records:
            self._records.extend(effects.records)
        if effects.fixed:
            self._fixed.extend(effects.fixed)
            if type(was) is Leader and type(event) is Receive and type(event.message) is Accepted:
                self._spares.decided(was, event.sender)
        for send in effects.sends:
            message = send.message
            if type(message) in VOTES:
                self._hold(send)
            elif type(message) is Catchup:
                self._catchup.ask(send.to, message.first)
            elif send.to == self._me:
                self._events.append(self._to_myself(send))
            else:
                self._spares.send(send.to, message, self._now_s)
        if after.eras is not before.eras:  # last: who has lost its seat is told so
            self._seats.use(after.eras)
            self._transport.use_seats()
            self._due_tick = 0  # new voters look for it in the journal, and are waited for

    def _compare_data(self, event: Receive) -> None:
        """Say once why a first election fails, if another voter begins with other data."""
        message, state = event.message, self.state
        if (
            not self._differs
            and isinstance(message, Prepare)
            and message.first == state.fixed + 1
            and message.chain not in (b"", state.chain)
        ):
            self._differs = True
            why = (
                f"Voter {event.sender} was formatted with other data than voter {self._me}, so they"
                " form no cluster. Stop both, delete their folders, and format them with the same "
                "seed"
            )
            log(logging.ERROR, "voter.data.differs", voter=self._me, peer=event.sender, why=why)

    def _send(self, to: int, message: PeerMessage) -> None:
        self._transport.send(to, message)

    def _to_myself(self, send: Send) -> Receive:
        return Receive(self._me, self.identity.incarnation, self.identity.boot, send.message)

    def _hold(self, send: Send) -> None:
        """Keep a vote until its records are synced. Votes for adjacent runs become one."""
        message = send.message
        if self._votes and isinstance(message, Accepted):
            last = self._votes[-1]
            held = last.message
            if (
                last.to == send.to
                and isinstance(held, Accepted)
                and held.ballot == message.ballot
                and held.last + 1 == message.first
            ):
                merged = Accepted(held.ballot, held.first, message.last)
                self._votes[-1] = Send(send.to, merged)
                return
        self._votes.append(send)

    def _write(self) -> None:
        """Hand records to the journal if a vote waits for them, or if they are due."""
        if self._records:
            self._journal.append(self._records)
            if not self._votes:
                patient = all(isinstance(each, FixedRecord) for each in self._records)
                due = self.state.tick + (FIXED_HELD_TICKS if patient else 1)
                self._due_tick = min(self._due_tick, due)
            self._records = []
        if not self._votes and self.state.tick < self._due_tick:
            return
        # Without its disk a follower is no help anyway. A leader goes on with those of others.
        batch = self._journal.submit(self.state, may_wait=self._leadership is None)
        self._due_tick = _NEVER_TICK
        if self._votes:
            self._held.append((batch, self._votes))
            self._votes = []
            if batch <= self._journal.synced:
                self._release(batch)

    def _release(self, synced: int) -> None:
        """All batches up to ``synced`` are on disk: their votes may leave."""
        self._synced = synced
        while self._held and self._held[0][0] <= synced:
            for send in self._held.popleft()[1]:
                if send.to == self._me:
                    self._events.append(self._to_myself(send))
                else:
                    self._transport.send(send.to, send.message)

    # --- what is fixed ----------------------------------------------------------------------

    def _apply(self, *, answer: bool = False) -> None:
        """Apply what was fixed, and hand it to the publisher. Replies are queued; with ``answer``
        they also leave before the publisher has its turn."""
        if not self._fixed:
            return
        runs, self._fixed = self._fixed, []
        leadership = self._leadership
        every = self.cluster.journal.snapshot_slots
        leading = isinstance(self.state.role, Leader)
        ballot = self.state.role.ballot if isinstance(self.state.role, Leader) else NO_BALLOT
        traced = LOG.isEnabledFor(logging.DEBUG)
        for run in runs:
            for slot, value, delivered in self.replica.apply(run):
                if leadership is not None:
                    leadership.applied(slot, value, delivered)
                if traced:
                    self._trace(slot, value)
                if slot % every == 0:
                    self._writer.add(self.replica.capture(), every)
        if answer:
            self._answer_commits()
        for run in runs:
            self._publisher.fixed(run, ballot, leading)
        if leading:
            self._streamed_tick = self.state.tick

    def _answer_commits(self) -> None:
        """Send all replies that are queued."""
        proposed_s = self._leadership.committed(self.replica.applied) if self._leadership else None
        self._gateway.flush(proposed_s)

    def _trace(self, slot: int, data: bytes) -> None:
        """Log that the command in ``slot`` is applied here."""
        value = decode_value(data)
        if not value.sequence:
            return  # no command of a client
        name = command_id(value.session, value.sequence)
        log(logging.DEBUG, "voter.command.applied", voter=self._me, command=name, slot=slot)

    def _install_all(self) -> None:
        """Replace the applied state by a downloaded snapshot, if it is still ahead."""
        self._apply()
        while self._installed:
            snapshot = self._installed.popleft()
            overtaken = snapshot.slot <= self.state.fixed
            self._fold(Install(snapshot.slot, snapshot.chain, snapshot.formed, snapshot.eras))
            if overtaken:
                continue
            self.replica.restore(snapshot)
            self._publisher.reset(snapshot.slot, snapshot.chain)
            self._report.snapshot_slot = max(self._report.snapshot_slot, snapshot.slot)
            log(logging.INFO, "voter.snapshot.installed", voter=self._me, slot=snapshot.slot)
            self._fold_all()

    # --- leadership -------------------------------------------------------------------------

    def _note_leadership(self) -> None:
        """Begin a leadership, or end it, if the role says so."""
        role, leadership = self.state.role, self._leadership
        ballot = role.ballot if isinstance(role, Leader) else None
        if ballot == (leadership.ballot if leadership is not None else None):
            return
        if leadership is not None:
            self._apply()
            self._leadership = None
            self._reads += leadership.end()
        if isinstance(role, Leader):
            heartbeat_ms = self._timing.heartbeat_ticks * self._timing.tick_ms
            self._leadership = Leadership(
                self.config,
                role,
                heartbeat_ms,
                self.replica,
                self._refuse,
                self._loop.time,
                self._report.commits.add,
            )

    def _refuse(self, caller: Caller, request_id: int, reason: int, detail: str = "") -> None:
        self.count(f"refused.{REFUSALS[reason]}")
        leader = self.state.leader.voter
        if not detail and leader and leader != self._me:
            detail = next(
                (with_port(seat.host, seat.client_port) for seat in self._seats.where(leader)), ""
            )
        caller.reply(Refusal(request_id, reason, leader, detail))

    def _propose(self) -> None:
        """Propose what clients submitted, and the expiry of leases, as the window allows."""
        role, leadership, gateway = self.state.role, self._leadership, self._gateway
        if type(role) is Candidate:
            return  # who asks waits for the end of the election: mostly it is this voter's
        if leadership is None or not isinstance(role, Leader):
            if gateway.submits:
                patience = NO_QUORUM_TIMEOUTS * self.config.election_ticks_max
                lost = self._leaderless_tick
                if lost is not None and self.state.tick - lost > patience:
                    self._refuse_submits(
                        RefusalReason.NO_QUORUM,
                        "too few voters can reach each other to elect a leader",
                    )
                else:
                    self._refuse_submits(RefusalReason.NOT_LEADER)
            return
        if opening := leadership.open_lease_session(self.state, role):
            role = self._fold_proposal(role, opening)
        expired = leadership.expired_leases(role)
        if not gateway.submits and not expired:
            return
        slots, size = window_left(self.state)
        if not leadership.quorum_has_room(self.state, role):
            self._refuse_submits(RefusalReason.DISK_FULL, "the disks of too many voters are full")
            slots = 0
        leadership.keep_leases(expired[slots:])
        if slots == 0:
            return
        expired = expired[:slots]
        submits = gateway.take_submits(slots - len(expired), size)
        if proposal := leadership.propose(role, expired, submits):
            self._fold_proposal(role, proposal)

    def _fold_proposal(self, role: Leader, proposal: Propose) -> Leader:
        self._fold(proposal)
        after = self.state.role
        assert isinstance(after, Leader)
        assert after.next_slot == role.next_slot + len(proposal.values), (
            "a leader with room proposes"
        )
        return after

    def _refuse_submits(self, reason: int, detail: str = "") -> None:
        for client, submit in self._gateway.take_all_submits():
            self._refuse(client, submit.id, reason, detail)

    # --- other requests ---------------------------------------------------------------------

    def _take_requests(self) -> None:
        others = self._gateway.others
        enough = self._enough_answered()
        while others:
            client, request = others.take()
            if not client.open:
                continue
            match request:
                case StatusRequest():
                    client.reply(self.status(request.id))
                case Query(linearizable=False):
                    answer_query(self.replica, client, request, self._refuse)
                case Query() | SessionQuery() | Renew() | Await() | AwaitEnd():
                    self._take_read(client, request)
                case HandOverRequest():
                    self._take_hand_over(client, request)
                case SnapshotNow():
                    self._snapshot_now.append(self._answering(client, request.id))
                case VoterRequest():
                    self._membership.take(client, request)
                case LevelQuery():
                    client.reply(
                        Answer(request.id, self.replica.applied, encode_body(self._levels.view()))
                    )
                case LevelRequest():
                    self._levels.take(client, request)
                case AppliedWait():
                    self._applied_waits.take(client, request)
                case Submit():
                    raise AssertionError("commands have their own queue")
            if enough():
                self._schedule()
                return

    def _enough_answered(self) -> Callable[[], bool]:
        """Asked after each answer: whether those since now were enough for one turn."""
        until_s = time.monotonic() + ANSWERS_S_PER_TURN
        bytes_max = self._gateway.reply_bytes + ANSWERS_BYTES_PER_TURN
        return lambda: time.monotonic() >= until_s or self._gateway.reply_bytes >= bytes_max

    def _take_read(self, client: Caller, request: Read) -> None:
        role, leadership = self.state.role, self._leadership
        if isinstance(role, Candidate) and len(self._reads) < READS_MAX:
            self._reads.append((client, request))
        elif leadership is None or not isinstance(role, Leader):
            if not isinstance(request, AwaitEnd):  # nobody waits here
                self._refuse(client, request.id, RefusalReason.NOT_LEADER)
        else:
            leadership.take_read(self.state, role, client, request)

    def _forget(self, client: ClientConnection) -> None:
        """The connection of ``client`` has ended: it waits for nothing any more."""
        if self._leadership is not None:
            self._leadership.awaits.gone(client)

    def _take_reads_again(self) -> None:
        """Those that came, or were left, while this voter stood."""
        reads, self._reads = self._reads, []
        for caller, request in reads:
            self._take_read(caller, request)

    def _begin_round(self) -> None:
        role, leadership = self.state.role, self._leadership
        if leadership is None or not isinstance(role, Leader):
            return
        if beat := leadership.next_round(role):
            self._fold(beat)
            self._fold_all()

    def _answer_reads(self) -> None:
        role, leadership = self.state.role, self._leadership
        if leadership is None or not isinstance(role, Leader):
            return
        if (leadership.reads or leadership.renewals) and leadership.answer_reads(
            role, self._enough_answered()
        ):
            self._schedule()

    # --- administration ---------------------------------------------------------------------

    @property
    def _voters(self) -> tuple[int, ...]:
        """Who votes on the next slot."""
        return voters_now(self.config, self.state)

    def _is_heard(self, voter: int) -> bool:
        timeout_ms = self.config.election_ticks_min * self._timing.tick_ms
        return 0 <= self._report.heard_ms(voter, self._loop.time()) <= timeout_ms

    def _change_voters(self) -> None:
        """Do what is to be done next for changes of the voters that were asked for."""
        while event := self._membership.go_on(self.state):
            self._fold(event)
            self._fold_all()

    def _answering(self, client: ClientConnection, request_id: int) -> Reply:
        def reply(done: bool, detail: str) -> None:
            if done:
                body = encode_body(detail)
                client.reply(Answer(request_id, self.replica.applied, body))
            else:
                self._refuse(client, request_id, RefusalReason.MALFORMED, detail)

        return reply

    def _take_hand_over(self, client: ClientConnection, request: HandOverRequest) -> None:
        if not isinstance(self.state.role, Leader):
            self._refuse(client, request.id, RefusalReason.NOT_LEADER)
            return
        if request.to and (request.to == self._me or request.to not in self._voters):
            who = "leads already" if request.to == self._me else "is not in this cluster"
            detail = f"voter {request.to} {who}. Name another voter"
            self._refuse(client, request.id, RefusalReason.MALFORMED, detail)
            return
        self._start_hand_over(request.to, self._answering(client, request.id))

    def _start_hand_over(self, to: int, reply: Reply) -> None:
        self._fold(StartHandOver(to))
        self._fold_all()
        self._handover_until = self.state.tick + 2 * self.config.election_ticks_max
        self._handovers.append(reply)
        self._heir = to

    def _why_unreachable(self) -> str:
        """Why no new client can connect to this voter; "" if they can."""
        why = self._expiry.look(self._credentials.holder)
        if not why and self._gateway.too_early >= TOO_EARLY_MAX:
            why = (
                "the certificates of new clients are not valid yet by the clock of this machine, "
                "which may be slow"
            )
        return why

    def _resign(self, why: str) -> None:
        """Hand leadership to the next voter that answers, so that new clients have a leader. If it
        has the same trouble, it does the same: so any voter that can serve gets its turn. A voter
        that does not take over changes nothing: this one goes on leading."""
        now_s = self._loop.time()
        if not isinstance(self.state.role, Leader) or self._handovers:
            return
        if now_s >= self._heirs_s:
            self._heirs_s = now_s + HEIRS_S
            at = self._voters.index(self._me)
            self._heirs = [*self._voters[at + 1 :], *self._voters[:at]]
        if heir := next(filter(self._is_heard, self._heirs), 0):  # the others keep their turn
            self._heirs.remove(heir)
            log(logging.WARNING, "voter.leader.resigns", voter=self._me, to=heir, why=why)
            self._start_hand_over(heir, self._resigned)

    def _resigned(self, done: bool, _detail: str) -> None:
        if done:
            self._heirs.clear()

    def _answer_handovers(self) -> None:
        role = self.state.role
        if isinstance(role, Leader) and role.handover is not None:
            return
        gone = not isinstance(role, Leader)
        if gone and self.state.leader == NO_BALLOT and self.state.tick < self._handover_until:
            return  # somebody is standing: tell who leads, once that is known
        waiting, self._handovers = self._handovers, []
        leader = self.state.leader.voter
        for reply in waiting:
            if gone:
                reply(True, str(leader))
            else:
                reply(False, self._why_not_taken())

    def _why_not_taken(self) -> str:
        """Why nobody took over, as far as this leader knows."""
        role, now_s = self.state.role, self._loop.time()
        acks = {ack.voter: ack for ack in role.acks} if isinstance(role, Leader) else {}
        timeout_ms = self.config.election_ticks_max * self._timing.tick_ms
        found = []
        for voter in self._voters:
            if voter == self._me or self._heir not in (0, voter):
                continue
            heard_ms, ack = self._report.heard_ms(voter, now_s), acks.get(voter)
            if heard_ms < 0:
                why = "has not been heard from since this voter started"
            elif heard_ms > timeout_ms:
                why = f"has not been heard from for {heard_ms / 1000:.1f} s"
            elif ack is not None and not ack.has_room:
                why = "has a full disk"
            elif ack is None or ack.fixed < self.state.fixed:
                why = "is behind and has to catch up first"
            else:
                why = "did not win the election in time. Try again"
            found.append(f"voter {voter} {why}")
        return f"no other voter took over: {'; '.join(found) or 'there is none'}"

    async def hand_over(self, deadline_s: float = HAND_OVER_S) -> bool:
        """Hand leadership to the most up to date voter. True when this voter does not lead any
        more, or never did; False when nobody took over in time."""
        if not self._running or not isinstance(self.state.role, Leader):
            return True
        if len(self._voters) == 1:
            return False
        answered: asyncio.Future[bool] = self._loop.create_future()

        def reply(done: bool, _detail: str) -> None:
            if not answered.done():
                answered.set_result(done)

        self._start_hand_over(0, reply)
        self._schedule()
        try:
            async with asyncio.timeout(deadline_s):
                return await answered
        except TimeoutError:
            return False

    def _take_snapshot_now(self) -> None:
        waiting, self._snapshot_now = self._snapshot_now, []
        self._writer.add_now(self.replica, waiting)

    # --- the stream -------------------------------------------------------------------------

    def _publish(self, now_s: float) -> None:
        publisher = self._publisher
        if self._transport.repairs_ready:
            self._hear_listeners(now_s)
        if publisher.waiting and publisher.pump(now_s) and self._pump_timer is None:
            self._pump_timer = self._loop.call_later(PUMP_AGAIN_S, self._pump_again)
        state = self.state
        silent = self._streamed_tick is not None and state.tick - self._streamed_tick >= QUIET_TICKS
        if now_s >= self._next_tip_s or publisher.announce or silent:
            self._streamed_tick = None
            leading = isinstance(state.role, Leader)
            self._last_tip_s = now_s
            self._next_tip_s = now_s + (LEADER_TIP_MS if leading else VOTER_TIP_MS) / 1000
            now_ms = int(now_s * 1000)
            leadership = self._leadership
            commit_us = leadership.commit_figures_us if leadership is not None else (0, 0)
            publisher.tip(
                state.leader,
                leading,
                self._report.digest(state, now_s, commit_us),
                lambda bytes_max: self._roster.digest(now_ms, bytes_max),
            )

    def _hear_listeners(self, now_s: float) -> None:
        """Note what they want repaired, and what they report."""
        others = isinstance(self.state.role, Leader) and len(self._voters) > 1
        requests, reports = self._transport.drain_repairs(
            REPAIRS_PER_TURN, min(REPORTS_PER_TURN, self._reports_left)
        )
        for request in requests:
            if others:  # a leader has better things to do; the asker names another next
                self.count("repair.left_to_others")
            else:
                self._publisher.request(request, now_s)
        self._reports_left -= len(reports)
        for report in reports:
            self._applied_waits.heard(report)
            if not self._roster.heard(report, int(now_s * 1000)):
                self.count("report.listeners_max")

    def _tell_vitals(self, now_s: float) -> None:
        """Report to the archive, if it serves metrics and health."""
        if self._archive.monitors:
            vitals = self._report.vitals(
                self.state,
                now_s,
                clients=len(self._gateway.connections),
                listeners=self._roster.expected(int(now_s * 1000)),
                revoked=self._credentials.holder.serial in self._revoked_serials,
            )
            self._archive.report(encode_vitals(vitals))

    def _pump_again(self) -> None:
        self._pump_timer = None
        self._schedule()

    # --- now and then -----------------------------------------------------------------------

    def _greet(self) -> None:
        """Send every other voter a message, so that each knows whom it hears: between elections
        followers have nothing else to say to each other. It repeats the newest chain report, which
        may have been lost."""
        marks = self.state.chain_marks
        slot, chain = marks[-1] if marks else (0, b"")
        report = ChainReport(slot, chain)
        for voter in self._seats.peers:
            self._transport.send(voter, report)

    def _say_whether_it_votes(self) -> None:
        """Say once that this voter has no seat, and what to do. Not while it is far behind: it may
        learn of one that it has."""
        state, chase = self.state, self.state.chase
        if self._seats.mine:
            self._copies, self._voted = False, state.eras is not None
        elif not self._copies and (chase is None or chase.goal - state.fixed <= ERA_SLOTS):
            self._copies = True
            if self._voted:  # its clients are to ask who votes today
                for connection in list(self._gateway.connections):
                    connection.dismiss("no_seat")
            me = self._seats.me
            add = f"trex voters add {with_port(me.host, me.client_port)}"
            why = f"Voter {self._me} copies the log and does not vote yet. Next: "
            if self._me in self._voters and self._voted:
                why = f"Another disk now votes as voter {self._me}. Stop this process"
            elif self._me in self._voters:
                why += f"trex voters replace {self._me}"
            elif self._voted:
                why = f"Voter {self._me} was removed and does not vote. Stop it, or undo it: {add}"
            else:
                why += add
            log(logging.WARNING, "voter.seat.none", voter=self._me, why=why)

    def _each_second(self) -> None:
        self._greet()
        self._say_whether_it_votes()
        try:
            if self._credentials.refresh():
                log(logging.INFO, "voter.credentials.read", voter=self._me)
        except ConfigError as error:
            log(logging.ERROR, "voter.credentials.refused", voter=self._me, why=str(error))
        if why := self._why_unreachable():
            self._resign(why)
        self._transport.use(self._credentials.keys)
        self._revoke()
        self._tell_archive()
        self._transport.sweep()
        self._gateway.sweep()
        self._report.measure()
        free_bytes = self._report.free_bytes
        has_room = free_bytes >= self.cluster.journal.free_bytes_min
        if has_room != self.state.has_room:
            self._events.append(DiskRoom(has_room))
            log(
                logging.INFO if has_room else logging.ERROR,
                "voter.disk.has_room" if has_room else "voter.disk.full",
                voter=self._me,
                free_bytes=free_bytes,
                free_bytes_min=self.cluster.journal.free_bytes_min,
            )
        self._tasks = [task for task in self._tasks if not task.done()]
        self._reports_left = REPORTS_HEARD_PER_S
        if self._leadership is not None:
            self._leadership.measure()
            if moved := self._membership.move(self.state, self._loop.time(), self.replica.level):
                self._events.append(moved)

    def _tell_archive(self) -> None:
        """Where the archives of the other voters are."""
        where = self._seats.where
        self._archive.use_archives(
            {
                peer: tuple((seat.host, seat.archive_port) for seat in where(peer))
                for peer in self._seats.peers
            }
        )

    def _revoke(self) -> None:
        """Turn away who holds a certificate that the replicated list says is no longer good."""
        machine = self.replica.machine
        entry = (
            machine.state.config.get(REVOKED_KEY) if isinstance(machine, MetadataMachine) else None
        )
        text = "[]" if entry is None else entry.value
        if text == self._revoked:
            return
        self._revoked = text
        try:
            serials = revoked_serials(text)
        except ConfigError as error:
            log(logging.ERROR, "voter.revocation.unreadable", voter=self._me, why=str(error))
            return  # what was revoked stays so
        self._revoked_serials = serials
        for each in (self._gateway, self._transport, self._archive, self._catchup):
            each.revoke(serials)
        log(logging.INFO, "voter.revocation.read", voter=self._me, certificates=len(serials))
        if self._credentials.holder.serial in serials:
            why = (
                "The certificate of this voter was revoked, so the others ignore it. Issue a new "
                f"one with `trex cert renew {voter_name(self._me)}` and copy its folder here"
            )
            log(logging.ERROR, "voter.certificate.revoked", voter=self._me, why=why)

    def _note_changes(self) -> None:
        """Log the changes of role since the last turn, and let the stream tell them soon."""
        at_s = time.monotonic()
        for change in self._changes:
            self._report.changed(change, at_s)
            log(
                logging.INFO,
                "voter.role.changed",
                voter=self._me,
                role=change.role,
                was=change.was,
                ballot=str(change.ballot),
                leader=change.leader,
                fixed=change.fixed,
                why=change.why,
            )
        self._changes.clear()
        self._next_tip_s = min(self._next_tip_s, self._last_tip_s + CHANGE_TIP_MS / 1000)
        if self.state.leader != NO_BALLOT:
            self._leaderless_tick = None
        elif self._leaderless_tick is None:
            self._leaderless_tick = self.state.tick

    def status(self, request_id: int = 0) -> Status:
        """What this voter thinks, for ``trex status``."""
        return self._report.status(self.state, self._loop.time(), request_id)
