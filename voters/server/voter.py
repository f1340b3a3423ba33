"""The voter's main loop. It owns the :class:`State` and carries out the effects of ``paxos.step``.

A *turn* is one synchronous pass of the loop. It runs whenever there is input: datagrams, a finished
sync, client requests or a tick. It reads a bounded amount of input and *folds* it: each event goes
through ``step``, and ``invariants.check_step`` checks the result before any effect is carried out.
Then, in this order:

1. Messages that do not depend on the disk are sent at once (but see ``accept_batching``).
2. Records are passed to the journal, whose thread syncs them while the loop continues. A follower
   with a fast disk syncs them within the turn. Votes wait for the sync. A voter's vote for itself
   becomes an event in the turn that sees the sync completed.
3. Fixed runs are applied, waiting clients get their replies, and the runs are published to the
   stream. A follower that received only Accepts defers this to a tick (see APPLY_S) or to its next
   request. What would take too long is left to later turns (see ``sliced``).

The turn delegates to ``leadership`` (state that exists only while this voter leads), ``requests``
(requests other than commands), ``admin``, ``publisher`` (the stream) and ``checks``.

This module makes no protocol decisions. Fatal errors (a broken invariant, a failed disk, a fenced
journal, an unknown feature level) stop the voter with :class:`VoterFailedError`.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import deque
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import Final

import msgspec

from trex_paxos.core.access import nothing_named
from trex_paxos.core.addresses import with_port
from trex_paxos.core.chain import FixedRun
from trex_paxos.core.cluster import ClusterConfig, address_mark
from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.machine import TooOld
from trex_paxos.core.metadata.commands import what_changes
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.monitoring.alarms import STOP_ADVICE
from trex_paxos.core.monitoring.fingerprints import StateHash
from trex_paxos.core.monitoring.vitals import REPORT_S, encode_vitals
from trex_paxos.core.paxos.algorithm import CHASE_PATIENCE_TICKS, step, window_left
from trex_paxos.core.paxos.invariants import InvariantViolation, check_step
from trex_paxos.core.paxos.state import (
    Candidate,
    Config,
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
    State,
    Tick,
    voters_now,
)
from trex_paxos.core.snapshot import Snapshot
from trex_paxos.core.stream.roster import Roster
from trex_paxos.core.wire.crypto import Signer
from trex_paxos.core.wire.messages import (
    CHAIN_CHECK_SLOTS,
    NO_BALLOT,
    REFUSALS,
    VOTES,
    Accept,
    Accepted,
    ChainReport,
    ClientReply,
    PeerMessage,
    Prepare,
    Refusal,
    RefusalReason,
    RevokeRequest,
    Status,
    decode_value,
)
from trex_paxos.runtime.credentials import Credentials
from trex_paxos.runtime.logs import command_id
from trex_paxos.service.machine import ServiceMachine
from trex_paxos.voters.config import ResultsDifferError, VoterFailedError
from trex_paxos.voters.logs import LOG, log
from trex_paxos.voters.net.address_book import AddressBook, seat_of
from trex_paxos.voters.net.catchup import VoterCatchup
from trex_paxos.voters.net.clients import ClientConnection, ClientServer
from trex_paxos.voters.net.machine_check import MachineCheck
from trex_paxos.voters.net.peers import Transport
from trex_paxos.voters.own_clients import OwnClients
from trex_paxos.voters.server.accept_batching import AcceptBatcher
from trex_paxos.voters.server.admin.divergence import DivergenceWatch
from trex_paxos.voters.server.admin.feature_levels import LevelRaiser
from trex_paxos.voters.server.admin.handover import HandOvers
from trex_paxos.voters.server.admin.reconfiguration import Reconfiguration
from trex_paxos.voters.server.admin.replay_check import ReplayCheck
from trex_paxos.voters.server.admin.revocations import RevocationFile
from trex_paxos.voters.server.archive_process import ArchiveChild
from trex_paxos.voters.server.callers import Caller
from trex_paxos.voters.server.checks import CredentialCheck, DiskCheck, RevocationCheck, SeatCheck
from trex_paxos.voters.server.leadership import Leadership
from trex_paxos.voters.server.listener_waits import ListenerWaits
from trex_paxos.voters.server.publisher import Publisher, StreamScheduler
from trex_paxos.voters.server.replica import Replica
from trex_paxos.voters.server.requests import RequestDispatcher, answer_budget
from trex_paxos.voters.server.sliced.applier import Applier
from trex_paxos.voters.server.sliced.long_calls import LongCalls
from trex_paxos.voters.server.sliced.state_hasher import StateHasher
from trex_paxos.voters.server.snapshot_writer import LATE, SnapshotSchedule, SnapshotWriter
from trex_paxos.voters.server.status import RoleChange, StatusReporter, difference
from trex_paxos.voters.storage.journal import Journal, JournalFailedError
from trex_paxos.voters.storage.snapshots import Snapshots

_NEVER_TICK: Final = 1 << 63
FIXED_HELD_TICKS: Final = CHASE_PATIENCE_TICKS
"""Maximum time that records of fixed slots are held back, so that they share the sync of the next
vote. A sync of their own would delay that vote. This is safe: a majority already has the values on
disk as accepted, and a voter that crashes meanwhile learns again that they are fixed. The limit
exists because archives read these records from the journal, and must find them when a voter that
missed the slots asks. Other records wait one tick."""
APPLY_S: Final = 0.05
"""A busy follower applies fixed slots at its first tick after this many seconds."""
APPLY_SLOTS: Final = 256
"""It applies them at its next tick if this many are waiting."""
DATAGRAMS_PER_TURN: Final = 512
"""Maximum number of datagrams from other voters that are read in one turn."""
PERIOD_S: Final = 1.0
"""Interval of the greetings and periodic checks, in seconds."""
HAND_OVER_S: Final = 2.0
"""How long a stopping leader waits for its successor, in seconds."""
STOP_SNAPSHOT_S: Final = 20.0
"""How long a stopping voter works on its last snapshot, in seconds. With the hand-over, this fits
into the 30 s that the files of ``deploy/`` allow."""
NO_QUORUM_TIMEOUTS: Final = 2
"""After this many maximum election timeouts without a leader, a voter refuses commands with "no
quorum" instead of "not the leader"."""


class HaltedError(BaseTrexError):
    """The algorithm requires this voter to stop permanently (``State.halted``)."""


class Voter(OwnClients):
    """A running voter, created by :func:`open_voter`. All its work runs on one event loop."""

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
        machine: MachineCheck,
        results: ReplayCheck | None,
    ) -> None:
        super().__init__(cluster, credentials.folder, replica.machine)
        self._credentials = credentials
        self.cluster: Final = cluster
        self.config = config
        self.identity: Final = journal.identity
        self.state: State = state
        self.replica: Final = replica
        self._signer = Signer(
            credentials.keys.signing, cluster.cluster_id_bytes, config.voter, address_mark(cluster)
        )
        me = seat_of(cluster.voter(config.voter), config.incarnation, self._signer.public)
        self._seats = AddressBook(cluster, me, state.eras, machine)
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
        self._results = results
        """None for the built-in machine."""
        self._me = config.voter
        self._timing = cluster.timing
        self._tick_s = cluster.timing.tick_ms / 1000
        # state of the current turn
        self._running = False
        self._scheduled = False
        self._is_for_votes = True
        """Whether the only reasons for the next turn are messages from peers, a finished sync, or a
        tick that may defer all other work."""
        self._synced_ready = False
        self._tick_due = False
        self._events: deque[Event] = deque()
        self._records: list[Record] = []
        self._fixed: list[FixedRun] = []
        self._votes: list[Send] = []
        # state that lasts across turns
        self._held: deque[tuple[int, list[Send]]] = deque()
        self._due_tick = _NEVER_TICK
        self._applied_s = 0.0
        """The time of the last turn that deferred nothing."""
        self._leadership: Leadership | None = None
        self._watchers: list[tuple[Callable[[], bool], asyncio.Future[None]]] = []
        self._reconfiguration = Reconfiguration(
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
        self._handovers = HandOvers(config, cluster.timing.tick_ms, self._heard_ms, self._is_heard)
        self._changes: list[RoleChange] = []
        self._leaderless_tick: int | None = state.tick
        self._logged_other_data = False
        """Whether it has been logged that another voter was formatted with different data."""
        self._installed: deque[Snapshot] = deque()
        snapshots.on_downloaded = replica.prepare_restore
        self._applier = Applier(replica, self._schedule)
        self._catchup_due: tuple[int, int] | None = None
        """The voter and first slot of a catch-up that waits until the earlier slots are applied."""
        self._snapshot_schedule = SnapshotSchedule(cluster.journal)
        self._writer = SnapshotWriter(
            snapshots,
            cluster.journal.snapshots_kept,
            journal,
            self._report,
            self._me,
            self._schedule,
            self._hashed,
        )
        self._divergence = DivergenceWatch(config, replica, self._report, self._send_to_all)
        self._hasher = StateHasher(replica, self._report, self._hashed, self._writer.reader)
        self._tick_timer: asyncio.TimerHandle | None = None
        self._now_s = 0.0
        """When this turn began."""
        self._next_tick_s = 0.0
        self._next_second_s = 0.0
        self._next_report_s = 0.0
        self._tasks: list[asyncio.Task[None]] = []
        self._ports = AsyncExitStack()
        """Closes the ports that :meth:`bind` has opened, also if it failed at a later one."""

    # --- start and stop ---------------------------------------------------------------------

    async def bind(self) -> None:
        """Bind all ports. Raises ``StartError``, which names the port and its configuration key."""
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
        self._ports.push_async_callback(self._transport.aclose)
        self._batcher = AcceptBatcher(self._send)
        self._publisher = Publisher(
            self._transport.publish,
            self.count,
            stream.repair_bytes_per_s_max,
            stream.burst_datagrams,
            self._signer,
            self._me,
        )
        self._publisher.reset(self.state.fixed, self.state.chain)
        self._stream = StreamScheduler(
            self.config,
            self._publisher,
            self._transport,
            self._roster,
            self._applied_waits,
            self._report,
            self._schedule,
        )
        # The voter cannot know which keys the commands of a user's state machine change.
        names = what_changes if isinstance(self.replica.machine, MetadataMachine) else nothing_named
        self._clients = await ClientServer.open(
            self.identity, entry, self._credentials, names, self.count, self._schedule
        )
        self._ports.push_async_callback(self._clients.aclose)
        self._ports.callback(self._clients.flush)
        self._clients.on_alone = self._on_alone
        self._clients.on_gone = self._forget
        self._clients.machine = self._seats.machine
        self._clients.voters = lambda: voters_now(self.config, self.state)
        if isinstance(machine := self.replica.machine, ServiceMachine):
            self._clients.divert = LongCalls(self._clients, machine, self._schedule).take
        self._requests = RequestDispatcher(
            self._clients,
            self.replica,
            handovers=self._handovers,
            reconfiguration=self._reconfiguration,
            levels=self._levels,
            listener_waits=self._applied_waits,
            status=self.status,
            refuse=self._refuse,
            fold=self._fold_now,
            revoke=self._revoke,
        )
        self._revocation_file = None
        if not isinstance(self.replica.machine, MetadataMachine):
            directory = self._snapshots.directory.parent
            self._revocation_file = RevocationFile(self._me, directory, self._transport)

    def start(self, archive: ArchiveChild, on_failure: Callable[[], None]) -> None:
        """Start taking part in the cluster, and run ``archive`` alongside. If the voter has to stop
        itself, it sets ``failure`` and calls ``on_failure``."""
        self._on_failure = on_failure
        if self._results is not None:
            self._results.files.flush()  # those of the replay
        self._transport.use_pair(archive.pair)
        self._archive = archive
        me, credentials, clients = self._me, self._credentials, self._clients
        self._seat_check = SeatCheck(self.config, self.state, self._seats, clients)
        self._credential_check = CredentialCheck(me, credentials, clients)
        parts = clients, self._transport, archive, self._catchup
        self._revocation_check = RevocationCheck(me, credentials, parts, self._revocation_file)
        self._disk_check = DiskCheck(me, self.cluster.journal.free_bytes_min)
        self._update_archive()
        self._tasks.append(self._loop.create_task(archive.run()))
        self._revocation_check.run(self.replica.machine)  # before the first message is read
        self._loop.add_reader(self._journal.wakeup_fd, self._on_synced)
        self._tasks.append(self._loop.create_task(self._catchup.run()))
        self._running = True
        self._next_tick_s = self._loop.time()
        self._schedule()  # the first turn is the event loop's, too
        self._on_tick()

    async def aclose(self, *, is_clean: bool = False) -> None:
        """Stop the voter: flush replies, close all sockets, and write the journal's stop record.
        With ``is_clean``, a user's machine also gets a snapshot of all fixed slots, or else
        ``failure`` says why not."""
        until_s = time.monotonic() + STOP_SNAPSHOT_S
        self._running = False
        if self._tick_timer is not None:
            self._tick_timer.cancel()
        saves = is_clean and self._results is not None
        if saves:
            await self._apply_rest(until_s)
        if self._tick_timer is not None:  # it has started
            self._stream.close()
        self._applier.close()
        self._hasher.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._ports.aclose()
        self._loop.remove_reader(self._journal.wakeup_fd)
        why_unsaved = ""
        if saves and self.failure is None:
            why_unsaved = await self._writer.write_last(self.replica, until_s)
            if self.replica.applied < self.state.fixed:
                why_unsaved = LATE
        await self._writer.aclose()
        if self._results is not None:
            self._results.files.close()
        try:
            if self.failure is None:
                self._journal.append(self._records)
                self._journal.submit(self.state)
            await asyncio.to_thread(self._journal.close)
        except JournalFailedError as error:
            if self.failure is None:
                self.failure = VoterFailedError(str(error))
        if why_unsaved and self.failure is None:
            self.failure = VoterFailedError(
                f"Voter {self._me} has stopped without its snapshot: {why_unsaved.rstrip('.')}. "
                + STOP_ADVICE.format(self._me)
            )

    async def _apply_rest(self, until_s: float) -> None:
        """Apply the fixed slots that a stopping voter has left, until the time ``until_s``."""
        while self.failure is None and time.monotonic() < until_s:
            self._guarded(self._apply, while_stopping=True)
            if not self._applier.runs:
                return
            await self._applier.resumed(until_s - time.monotonic())

    def _fail(self, why: str, error: BaseException | None = None) -> None:
        """Stop after a fatal error. Nothing more is sent, written or answered."""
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
        """Run a turn at once, unless one is already scheduled, so that votes and ticks do not wait
        for another pass of the event loop. Call it only from callbacks of that loop: turns must not
        nest."""
        if not self._scheduled:
            self._guarded(self._turn)

    def _on_alone(self) -> None:
        """Handle commands from the only client that writes. If no turn is scheduled, no other work
        is due, so a leader only needs to propose."""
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
        if self._next_tick_s <= now:  # missed ticks are not made up for
            self._next_tick_s = now + self._tick_s
            self.count("loop.late_tick")
        self._tick_timer = self._loop.call_at(self._next_tick_s, self._on_tick)
        self._tick_due = True
        if self._leadership is not None:
            self._leadership.tick()
        self._is_for_votes = self._is_for_votes and self._may_apply_later(now)
        self._turn_now()

    def _may_apply_later(self, now_s: float) -> bool:
        """Whether this is a busy follower that applied recently and has few slots to apply."""
        state = self.state
        return (
            type(state.role) is Follower
            and bool(state.accepted)
            and now_s < self._applied_s + APPLY_S
            and state.fixed - self.replica.applied < APPLY_SLOTS
        )

    def inject(self, event: Event) -> None:
        """Queue an event for the next turn. Call it from the voter's event loop."""
        self._events.append(event)
        self._schedule()

    def install(self, snapshot: Snapshot) -> None:
        """Queue a snapshot for installation. It must be verified and durable on disk."""
        self._installed.append(snapshot)
        self._schedule()

    # --- the turn ---------------------------------------------------------------------------

    def turn(self) -> None:
        """Run one turn: read the input, run the algorithm, and carry out its effects."""
        self._scheduled = False
        self._guarded(self._turn)

    def _guarded(self, work: Callable[[], None], *, while_stopping: bool = False) -> None:
        """Call ``work``, and stop the voter if it raises."""
        if not (self._running or while_stopping):
            return
        try:
            work()
        except InvariantViolation as error:
            self._fail(f"a rule of the protocol was broken: {error}", error)
        except (JournalFailedError, TooOld, HaltedError, ResultsDifferError) as error:
            self._fail(str(error), error)
        except Exception as error:  # noqa: BLE001 - it is unsafe to continue in an unknown state
            LOG.exception("voter.turn.raised")
            self._fail(f"unexpected {type(error).__name__}: {error}", error)

    def _propose_now(self) -> None:
        self._now_s = self._loop.time()
        self._propose()
        self._write()
        self._clients.flush()  # refusals
        if self._events or self._watchers:
            self._schedule()

    def _turn(self) -> None:
        now_s = self._now_s = self._loop.time()
        only_votes, self._is_for_votes = self._is_for_votes, True
        if self._synced_ready:
            self._synced_ready = False
            self._release(self._journal.completed())
        heard_s, stalls = self._report.heard_s, self._report.stalls
        is_full = self._applier.is_full
        for event in self._transport.drain(DATAGRAMS_PER_TURN):
            heard_s[event.sender] = now_s
            stalls.heard(event.sender, event.message)
            if is_full and type(event.message) is Accept:
                self.count("accept.backlog_full")  # like a lost datagram: the leader resends it
                continue
            if type(event.message) is ChainReport:
                self._divergence.hear(self.state, event, event.message)
            self._events.append(event)
            only_votes = only_votes and type(event.message) in (Accept, Accepted)
        if self._tick_due:
            self._tick_due = False
            self._events.append(Tick(self._batcher.is_busy(now_s)))
            self._batcher.flush()
            self._publisher.expire(now_s)
            for to, accept in stalls.tick(self.state, self._held[0][0] if self._held else 0):
                self._transport.send(to, accept)
        self._fold_all()
        only_votes = only_votes and not (self._changes or self._clients.dirty)
        if self._leadership is None and type(self.state.role) is Follower:
            self._write()  # the leader waits for the votes
            if only_votes and not (self._events or self._publisher.awaits_slots):
                return  # the rest is not urgent: a tick applies many runs at once
            self._apply()  # before any request is answered
        elif only_votes and not (self._fixed or self._votes or self._publisher.waiting):
            return  # the votes fixed nothing, so there is no work: most of a leader's turns
        elif only_votes and not self._clients.submits:  # nothing to propose: reply first
            self._apply(answer=True)
        self._applied_s = now_s
        if self._installed:
            self._install_all()
        self._note_leadership()
        requests = self._requests
        retries = requests.deferred_reads and not isinstance(self.state.role, Candidate)
        if retries and requests.retry_reads(self.state, self._leadership):
            self._schedule()
        if self._clients.others and requests.dispatch(self.state, self._leadership):
            self._schedule()
        self._begin_round()
        if self._reconfiguration.waiting:
            self._change_voters()
        if self.replica.genesis is None and self._leadership is not None:
            self._apply()  # the first slot names the level to which the leader raises the cluster
        if raising := self._levels.go_on(self.state):
            self._fold(raising)
        self._propose()
        if self._fixed and self._leadership is not None:
            # Start the sync first, so that it overlaps applying, replying and publishing.
            self._write()
        self._apply()
        self._note_leadership()
        self._answer_reads()
        if requests.ring_reads.waiting and requests.ring_reads.answer(answer_budget(self._clients)):
            self._schedule()
        if self._catchup_due is not None and not self._applier.runs:
            self._ask_catchup(*self._catchup_due)
        if self._handovers.waiting:
            self._handovers.answer(self.state)
        if requests.snapshot_requests and (
            due := requests.take_snapshot_requests(self.state.fixed)
        ):
            self._writer.add_now(self.replica, due)
        self._writer.start(self.replica)
        self._answer_commits()  # before publishing to the stream
        if self._changes:
            self._note_changes()
        self._stream.publish(self.state, self._leadership, now_s)
        if now_s >= self._next_report_s:
            self._next_report_s = now_s + REPORT_S
            self._report_vitals(now_s)
        # Otherwise write last: the sync thread then wakes just as this loop releases the GIL.
        self._write()
        if now_s >= self._next_second_s:
            self._next_second_s = now_s + PERIOD_S
            self._each_second()
        if self._watchers:
            self._wake_watchers()
        if self._events:
            self._schedule()

    async def until(self, holds: Callable[[], bool], deadline_s: float) -> None:
        """Wait until ``holds()`` is true. It is called now and after each turn. Raises
        ``TimeoutError`` after ``deadline_s`` seconds, or ``failure`` if the voter fails first."""
        if self.failure is not None:
            raise self.failure
        if holds():
            return
        seen: asyncio.Future[None] = self._loop.create_future()
        self._watchers.append((holds, seen))
        async with asyncio.timeout(deadline_s):
            await seen

    def _wake_watchers(self) -> None:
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

    def _fold_now(self, event: Event) -> State:
        """Fold ``event`` and then all queued events. Returns the new state."""
        self._fold(event)
        self._fold_all()
        return self.state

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
                self._batcher.decided(was, event.sender)
        for send in effects.sends:
            message = send.message
            if type(message) in VOTES:
                self._hold(send)
            elif send.to == self._me:
                self._events.append(self._to_myself(send))
            else:
                self._batcher.send(send.to, message, self._now_s)
        for catchup in effects.catchups:
            self._ask_catchup(catchup.voter, catchup.first)
        if after.eras is not before.eras:  # after the sends, so that a removed voter is notified
            self._seats.use(after.eras)
            self._transport.use_seats()
            self._due_tick = 0  # sync now: new voters read the change from the journal

    def _ask_catchup(self, voter: int, first: int) -> None:
        """Start a catch-up. While there is a backlog to apply, it waits, so that the log is not
        downloaded faster than it is applied."""
        self._catchup_due = (voter, first) if self._applier.runs else None
        if self._catchup_due is None:
            self._catchup.ask(voter, first)

    def _compare_data(self, event: Receive) -> None:
        """Log once that the first election fails because another voter has different initial
        data."""
        message, state = event.message, self.state
        if (
            not self._logged_other_data
            and isinstance(message, Prepare)
            and message.first == state.fixed + 1
            and message.chain not in (b"", state.chain)
        ):
            self._logged_other_data = True
            why = (
                f"Voter {event.sender} was formatted with other data than voter {self._me}, so they"
                " form no cluster. Stop both, delete their folders, and format them with the same "
                "seed"
            )
            log(logging.ERROR, "voter.data.differs", voter=self._me, peer=event.sender, why=why)

    def _send(self, to: int, message: PeerMessage) -> None:
        self._transport.send(to, message)
        if type(message) is Accept:
            self._report.stalls.sent(to, message)

    def _to_myself(self, send: Send) -> Receive:
        return Receive(self._me, self.identity.incarnation, self.identity.boot, send.message)

    def _hold(self, send: Send) -> None:
        """Hold a vote until its records are synced. Votes for adjacent runs are merged."""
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
        """Append the records to the journal, and sync if a vote waits for them or they are due."""
        if self._records:
            self._journal.append(self._records)
            if not self._votes:
                patient = all(isinstance(each, FixedRecord) for each in self._records)
                due = self.state.tick + (FIXED_HELD_TICKS if patient else 1)
                self._due_tick = min(self._due_tick, due)
            self._records = []
        if not self._votes and self.state.tick < self._due_tick:
            return
        # A follower may block on its disk, because it cannot vote without it. A leader must not: it
        # can commit with the disks of the others.
        batch = self._journal.submit(self.state, may_wait=self._leadership is None)
        self._due_tick = _NEVER_TICK
        if self._votes:
            self._held.append((batch, self._votes))
            self._votes = []
            if batch <= self._journal.synced:
                self._release(batch)

    def _release(self, synced: int) -> None:
        """Send the votes of all batches up to ``synced``, which are now on disk."""
        while self._held and self._held[0][0] <= synced:
            for send in self._held.popleft()[1]:
                if send.to == self._me:
                    self._events.append(self._to_myself(send))
                else:
                    self._transport.send(send.to, send.message)

    # --- fixed slots ------------------------------------------------------------------------

    def _apply(self, *, answer: bool = False) -> None:
        """Apply the fixed runs, as far as one slice allows, and pass all of them to the publisher.
        Replies are queued. With ``answer`` they are also sent, before the publisher gets the
        runs."""
        applier = self._applier
        if not (self._fixed or applier.runs):
            return
        runs, self._fixed = self._fixed, []
        had_backlog = bool(applier.runs)
        applier.runs.extend(runs)
        leadership = self._leadership
        schedule = self._snapshot_schedule
        every, small_bytes = schedule.every, schedule.small_bytes
        leading = isinstance(self.state.role, Leader)
        ballot = self.state.role.ballot if isinstance(self.state.role, Leader) else NO_BALLOT
        traced = LOG.isEnabledFor(logging.DEBUG)
        results = self._results
        for slot, value, delivered in applier.apply():
            if results is not None and not results.applied(slot, delivered):
                results.require_same()  # a crash took this slot out of the journal
            if leadership is not None:
                leadership.applied(slot, value, delivered)
            if traced:
                self._trace(slot, value)
            may_be_due = slot % every == 0 or len(value) > small_bytes
            due = may_be_due and schedule.due(slot, len(value))
            if due:
                self._writer.add(self.replica, due)
            if not slot % CHAIN_CHECK_SLOTS:
                self._divergence.tell(self.state)
                if not due:
                    self._hasher.start()
        if results is not None:
            results.files.flush()  # before any reply
        if had_backlog and not applier.runs:
            self._schedule()  # for the commands that have waited
        if answer:
            self._answer_commits()
        for run in runs:
            self._publisher.fixed(run, ballot, leading)
        if leading and runs:
            self._stream.streamed_tick = self.state.tick

    def _answer_commits(self) -> None:
        """Send all replies that are queued."""
        proposed_s = self._leadership.committed(self.replica.applied) if self._leadership else None
        self._clients.flush(proposed_s)

    def _trace(self, slot: int, data: bytes) -> None:
        """Log that the command in ``slot`` is applied here."""
        value = decode_value(data)
        if not value.sequence:
            return  # not a client's command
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
                self.replica.prepare_restore(None)
                continue
            self._applier.clear()
            self.replica.restore(snapshot)
            self._publisher.reset(snapshot.slot, snapshot.chain)
            self._report.snapshot_slot = max(self._report.snapshot_slot, snapshot.slot)
            log(logging.INFO, "voter.snapshot.installed", voter=self._me, slot=snapshot.slot)
            self._fold_all()

    # --- leadership -------------------------------------------------------------------------

    def _note_leadership(self) -> None:
        """Create or drop the :class:`Leadership`, so that it matches the current role."""
        role, leadership = self.state.role, self._leadership
        ballot = role.ballot if isinstance(role, Leader) else None
        if ballot == (leadership.ballot if leadership is not None else None):
            return
        if leadership is not None:
            self._apply()
            self._leadership = None
            self._requests.deferred_reads += leadership.end()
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
                self._requests.ring_reads,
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
        role, leadership, clients = self.state.role, self._leadership, self._clients
        if type(role) is Candidate:
            return  # keep requests queued until the election ends; this voter usually wins it
        if leadership is None or not isinstance(role, Leader):
            if clients.submits:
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
        expired = leadership.expired_leases(role, clients.others, clients.unread)
        if not clients.submits and not expired:
            return
        slots, size = window_left(self.state)
        if not leadership.quorum_has_room(self.state, role):
            self._refuse_submits(RefusalReason.DISK_FULL, "the disks of too many voters are full")
            slots = 0
        leadership.keep_leases(expired[slots:])
        if slots == 0:
            return
        expired = expired[:slots]
        # Commands wait in the inbox, which is fair to all clients, until the earlier are applied.
        submits = [] if self._applier.runs else clients.take_submits(slots - len(expired), size)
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
        for client, submit in self._clients.take_all_submits():
            self._refuse(client, submit.id, reason, detail)

    # --- reads ------------------------------------------------------------------------------

    def _forget(self, client: ClientConnection) -> None:
        """Drop the watches of a client whose connection has closed."""
        if self._leadership is not None:
            self._leadership.awaits.gone(client)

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
        waiting = leadership.reads or leadership.renewals or leadership.awaits.woken
        if waiting and leadership.answer_reads(role, answer_budget(self._clients)):
            self._schedule()

    # --- administration ---------------------------------------------------------------------

    def _heard_ms(self, voter: int) -> int:
        return self._report.heard_ms(voter, self._loop.time())

    def _is_heard(self, voter: int) -> bool:
        timeout_ms = self.config.election_ticks_min * self._timing.tick_ms
        return 0 <= self._heard_ms(voter) <= timeout_ms

    def _revoke(self, request: RevokeRequest) -> ClientReply:
        return self._revocation_check.answer(request)

    def _change_voters(self) -> None:
        """Take the next steps for the requested changes of the voters."""
        while event := self._reconfiguration.go_on(self.state):
            self._fold_now(event)

    async def hand_over(self, deadline_s: float = HAND_OVER_S) -> bool:
        """Hand leadership to the most up to date voter. Returns True if this voter no longer leads,
        or did not lead; False if no voter took over within ``deadline_s`` seconds."""
        if not self._running or not isinstance(self.state.role, Leader):
            return True
        if len(voters_now(self.config, self.state)) == 1:
            return False
        answered: asyncio.Future[bool] = self._loop.create_future()

        def reply(done: bool, _detail: str) -> None:
            if not answered.done():
                answered.set_result(done)

        self._fold_now(self._handovers.start(self.state, 0, reply))
        self._schedule()
        try:
            async with asyncio.timeout(deadline_s):
                return await answered
        except TimeoutError:
            return False

    # --- periodic work ----------------------------------------------------------------------

    def _report_vitals(self, now_s: float) -> None:
        """Send the voter's vitals to the archive process, if that serves metrics and health."""
        if self._archive.monitors:
            vitals = self._report.vitals(
                self.state,
                now_s,
                clients=len(self._clients.connections),
                listeners=self._roster.expected(int(now_s * 1000)),
                read_replicas=self._roster.read_replicas,
                revoked=self._revocation_check.is_revoked,
            )
            self._archive.report(encode_vitals(vitals))

    def _send_to_all(self, message: PeerMessage) -> None:
        for voter in self._seats.peers:
            self._transport.send(voter, message)

    def _hashed(self, slot: int, hashed: StateHash) -> None:
        """Take the hash of the state after ``slot``, and tell the other voters."""
        self.replica.hashes.add_state(slot, hashed.value, hashed.basis)
        self._guarded(lambda: self._divergence.tell(self.state))

    def _each_second(self) -> None:
        self._divergence.tell(self.state)
        self._hasher.each_second()
        self._stream.note_differing(self._now_s)
        if yielding := self._handovers.yield_to(
            self.state, self._now_s, self._divergence.outvoted_by()
        ):
            self._fold_now(yielding)
        self._seat_check.run(self.state)
        self._credential_check.reload()
        why = self._credential_check.why_unreachable()
        if why and (resignation := self._handovers.resign(self.state, self._loop.time(), why)):
            self._fold_now(resignation)
        self._transport.use(self._credentials.keys)
        self._revocation_check.run(self.replica.machine)
        self._update_archive()
        self._transport.sweep()
        self._clients.sweep()
        self._report.measure()
        if disk_changed := self._disk_check.run(self.state, self._report.free_bytes):
            self._events.append(disk_changed)
        self._tasks = [task for task in self._tasks if not task.done()]
        if self._leadership is not None:
            self._leadership.measure()
            if self._leadership.leases is not None:
                self._report.leases_delayed(self._now_s, *self._leadership.leases.take_delays())
            if moved := self._reconfiguration.move(
                self.state, self._loop.time(), self.replica.level
            ):
                self._events.append(moved)

    def _update_archive(self) -> None:
        """Give the archive process the other archives' addresses, and the machine's name."""
        self._archive.name_machine(self._seats.machine.name_of_data)
        where = self._seats.where
        self._archive.use_archives(
            {
                peer: tuple((seat.host, seat.archive_port) for seat in where(peer))
                for peer in self._seats.peers
            }
        )

    def _note_changes(self) -> None:
        """Log the role changes since the last turn, and publish them soon in a tip."""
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
        self._stream.role_changed()
        if self.state.leader != NO_BALLOT:
            self._leaderless_tick = None
        elif self._leaderless_tick is None:
            self._leaderless_tick = self.state.tick

    def status(self, request_id: int = 0) -> Status:
        """This voter's view of itself and the cluster, as shown by ``trex status``."""
        return self._report.status(self.state, self._loop.time(), request_id)
