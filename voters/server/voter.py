"""The voter's main loop, which feeds events to the pure Paxos algorithm (``paxos.step``) and
carries out the effects that it returns. The loop owns the algorithm's :class:`State`.

A *turn* is one synchronous pass of the loop. It runs whenever there is input: datagrams, a finished
disk sync, client requests or a timer tick. The turn reads a bounded amount of input and *folds* it,
which means running the events through the algorithm one at a time. Each event goes through
:class:`VoteGate`, which checks the algorithm's step and holds back votes until they are on disk.
Then, in this order:

1. Messages that do not depend on the disk are sent immediately (but see ``accept_batching``).
2. Records are passed to the journal, whose thread syncs them while the loop continues. A follower
   with a fast disk waits briefly for the sync instead. Votes are sent only after the sync. A
   voter's vote for itself becomes an event in the turn that sees the sync complete.
3. Committed slots are applied, waiting clients get their replies, and the slots are published to
   the stream. A follower that has received only proposals (``Accept``) defers this until a tick
   (see APPLY_S) or the next request. Work that would take too long is left to later turns (see
   ``sliced``).

This module determines the order of these steps. The rest is in ``loop`` (scheduling turns, applying
slots, and periodic work), ``leadership`` (state that exists only while this voter leads),
``requests`` (requests other than commands), ``admin`` and ``publisher``.

In the code, ``fixed`` means committed. ``genesis`` is the content of the cluster's first slot,
which lists the initial voters, and is None until that slot is known. ``eras`` says who the voters
are for each range of slots.

This module makes no protocol decisions. A fatal error stops the voter with
:class:`VoterFailedError`: a broken invariant, a failed disk, a journal that the cluster no longer
accepts, or an unknown feature level.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import AsyncExitStack, suppress
from typing import Final

import msgspec

from trex_paxos.add_ons import load_add_on
from trex_paxos.core.access import nothing_named
from trex_paxos.core.addresses import with_port
from trex_paxos.core.cluster import ClusterConfig, address_mark
from trex_paxos.core.machine import TooOld
from trex_paxos.core.metadata.commands import what_changes
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.state import StateError
from trex_paxos.core.monitoring.alarms import STOP_ADVICE
from trex_paxos.core.monitoring.fingerprints import StateHash
from trex_paxos.core.monitoring.vitals import REPORT_S
from trex_paxos.core.pacing import SMALL_BYTES
from trex_paxos.core.paxos.accept_batching import AcceptBatcher
from trex_paxos.core.paxos.algorithm import window_left
from trex_paxos.core.paxos.invariants import InvariantViolation
from trex_paxos.core.paxos.state import (
    Candidate,
    Config,
    Ended,
    Event,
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
from trex_paxos.core.paxos.vote_gate import HaltedError, VoteGate
from trex_paxos.core.snapshot import Snapshot
from trex_paxos.core.stream.roster import Roster
from trex_paxos.core.wire.crypto import Signer
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    REFUSALS,
    Accept,
    Accepted,
    ChainReport,
    HandOver,
    Heartbeat,
    HeartbeatAck,
    PeerMessage,
    Refusal,
    RefusalReason,
    Status,
    StatusRequest,
    Submit,
)
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.system.portable import clock_ms
from trex_paxos.voters.config import ResultsDifferError, VoterFailedError
from trex_paxos.voters.logs import LOG, log
from trex_paxos.voters.net.address_book import AddressBook, seat_of
from trex_paxos.voters.net.catchup import VoterCatchup
from trex_paxos.voters.net.clients import ClientConnection, ClientServer, VoterHooks
from trex_paxos.voters.net.machine_check import MachineCheck
from trex_paxos.voters.net.peers import Transport
from trex_paxos.voters.net.relay import Relays
from trex_paxos.voters.own_clients import OwnClients
from trex_paxos.voters.server.admin.administration import Administration
from trex_paxos.voters.server.admin.replay_check import ReplayCheck
from trex_paxos.voters.server.admin.revocations import RevocationFile
from trex_paxos.voters.server.admin.successors import Successors
from trex_paxos.voters.server.admission import KeyGiver, RuleCheck
from trex_paxos.voters.server.archive_process import ArchiveChild
from trex_paxos.voters.server.callers import Caller
from trex_paxos.voters.server.checks import CredentialCheck, DiskCheck, RevocationCheck, SeatCheck
from trex_paxos.voters.server.founding import Founding
from trex_paxos.voters.server.leadership import STEP_BYTES_MAX, TOO_MANY_READS, Leadership
from trex_paxos.voters.server.listener_pages import ListenerPages
from trex_paxos.voters.server.listener_waits import ListenerWaits
from trex_paxos.voters.server.loop.applying import Applying
from trex_paxos.voters.server.loop.periodic import PeriodicWork
from trex_paxos.voters.server.loop.rest import SLEEP_S_MAX, Rest, counting_ticks
from trex_paxos.voters.server.loop.role_log import RoleLog
from trex_paxos.voters.server.loop.scheduler import TurnScheduler
from trex_paxos.voters.server.loop.sickness import Sickness
from trex_paxos.voters.server.loop.waiters import TurnWaiters
from trex_paxos.voters.server.missed_rights import MissedRights
from trex_paxos.voters.server.publisher import Publisher, StreamScheduler
from trex_paxos.voters.server.recoveries import Recoveries
from trex_paxos.voters.server.replica import Replica
from trex_paxos.voters.server.requests import RequestDispatcher
from trex_paxos.voters.server.snapshot_writer import LATE
from trex_paxos.voters.server.status import StatusReporter, wall_ms
from trex_paxos.voters.storage.journal import Journal, JournalFailedError
from trex_paxos.voters.storage.snapshots import Snapshots

APPLY_S: Final = 0.05
"""A busy follower applies committed slots at the first tick after this many seconds."""
APPLY_SLOTS: Final = 256
"""A busy follower applies committed slots at the next tick if this many are waiting."""
DATAGRAMS_PER_TURN: Final = 512
"""Maximum number of datagrams from other voters that are read in one turn."""
PERIOD_S: Final = 1.0
"""Interval of the greetings and periodic checks, in seconds."""
HAND_OVER_S: Final = 2.0
"""How long a stopping leader waits for a successor, in seconds."""
STOP_SNAPSHOT_S: Final = 20.0
"""How long a stopping voter works on the last snapshot, in seconds. With the hand-over, this fits
into the 30 s that the files of ``deploy/`` allow.
"""
NO_QUORUM_TIMEOUTS: Final = 2
"""After this many maximum election timeouts without a leader, a voter refuses commands with "no
quorum" instead of "not the leader"."""


class Voter(OwnClients):
    """A running voter, created by :func:`open_voter`. All work runs on one event loop."""

    # Invariants:
    # - Only `_fold` changes `state`. A turn never awaits, so no other task sees half of one.
    # - A vote first leaves through `_send_votes`, when its records are durable. Only after that may
    #   the gate repeat it among a step's other messages.
    # - `replica` may be behind `state.fixed`. The slots between them wait in `_applying`.
    # - `_leadership` follows the role only at `_note_leadership`, and any fold may change the role.
    #   So the code that proposes or answers reads checks both.
    # - `failure` keeps the first fatal error, and no turn runs after it.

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
        archive: ArchiveChild,
    ) -> None:
        super().__init__(cluster, credentials.folder, replica.machine)
        self._credentials = credentials
        self.cluster: Final = cluster
        self.config = config
        self.identity: Final = journal.identity
        # The state of `_gate`. It is no property, because a turn reads it very often.
        self.state: State = state
        self.replica: Final = replica
        signer = Signer(
            credentials.keys.signing, cluster.cluster_id_bytes, config.voter, address_mark(cluster)
        )
        me = seat_of(cluster.voter(config.voter), config.incarnation, signer.public)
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
        self._me = config.voter
        self._running = False
        self._turns = TurnScheduler(
            self.turn,
            self.count,
            tick_s=cluster.timing.tick_ms / 1000,
            report_s=REPORT_S,
            checks_s=PERIOD_S,
        )
        self._rest = Rest()
        self._turn_status: Status | None = None
        """The status that this turn has built. Thousands of clients may ask in one second."""
        self._slept_from_ms = 0
        self._events: deque[Event] = deque()
        """The input of the algorithm that is not folded yet."""
        self._applying = Applying(
            cluster,
            config,
            replica,
            journal,
            snapshots,
            results,
            self._report,
            wake=self._turns.schedule,
            hashed=self._hashed,
            send_to_all=self._send_to_all,
        )
        self._catchup_due: tuple[int, int] | None = None
        """The voter and first slot of a catch-up that waits until the earlier slots are applied."""
        self._leadership: Leadership | None = None
        self._roles = RoleLog(self._me, state, self._report)
        self._founding = Founding(self._me, config.voters, journal.directory)
        self._roster = Roster()
        self._listener_pages = ListenerPages(self._roster)
        self._applied_waits = ListenerWaits(self._roster, self._turns.schedule)
        self._successors = Successors(
            config,
            clients=lambda: len(self._clients.connections),
            is_running=lambda voter: self._report.is_running(voter, self._turns.now_s),
            would_resign=lambda: (
                self._report.is_unreachable or bool(self._applying.divergence.outvoted_by())
            ),
        )
        self._admin = Administration(
            cluster,
            config,
            credentials,
            replica,
            self._seats,
            self._roster,
            self._report,
            self._refuse,
            self._successors,
        )
        self._waiters = TurnWaiters()
        self._tasks: list[asyncio.Task[None]] = []
        self._ports = AsyncExitStack()
        """Closes the ports that :meth:`bind` has opened, even if binding a later port failed."""
        self._catchup = VoterCatchup(
            self._seats,
            self.identity,
            credentials,
            snapshots,
            self.inject,
            self.install,
            lambda: self.state.genesis,
            lambda snapshot: self._recoveries.leaving_for(snapshot),  # noqa: PLW0108 - made next
        )
        self._recoveries: Recoveries = Recoveries(
            cluster=cluster,
            state=lambda: self.state,
            leads=lambda: self._leadership is not None,
            replica=replica,
            writer=self._applying.writer,
            snapshots=snapshots.directory,
            catchup=self._catchup,
            seats=self._seats,
            report=self._report,
            ask=self._ask_catchup,
            changed=self._note_dormancy,
            until=self.until,
        )
        self._transport = self._make_transport()
        self._gate = VoteGate(config, state, self._transport.is_sending)
        tick_ms = cluster.timing.tick_ms
        self._sickness = Sickness(self._gate, tick_ms, journal, self._transport, self._report)
        self._missed = MissedRights(self._gate)
        self._batcher = AcceptBatcher(self._send)
        self._publisher, self._stream = self._make_stream(signer)
        self._clients = self._report.port = self._make_clients()
        self._revocations, self._rules = self._make_rights(archive)
        self._key_giver = KeyGiver(credentials, self._clients.gate, self._enforce_rights)
        self._relays = self._make_relays()
        self._requests = self._make_requests()
        self._periodic = self._make_periodic(archive)

    def _make_transport(self) -> Transport:
        return Transport(
            self.identity,
            self.cluster,
            self._seats,
            self._credentials,
            self.count,
            on_input=self._turns.schedule,
            on_ended=lambda voter: self.inject(Ended(voter)),
            on_messages=self._turn_now,
        )

    def _make_stream(self, signer: Signer) -> tuple[Publisher, StreamScheduler]:
        publisher = Publisher(
            self._send_to_listeners,
            self.count,
            self.cluster.stream.repair_bytes_per_s_max,
            self.cluster.stream.burst_datagrams,
            signer,
            self._me,
        )
        publisher.reset(self.state.fixed, self.state.chain)
        return publisher, StreamScheduler(
            self.config,
            publisher,
            self._transport,
            self._roster,
            self._applied_waits,
            self._report,
            self._turns.schedule,
        )

    def _send_to_listeners(self, body: bytes) -> None:
        if not self._recoveries.is_dormant():  # IP10
            self._transport.publish(body)

    def _make_clients(self) -> ClientServer:
        entry = self.cluster.voter(self._me)
        # The voter cannot know which keys the commands of a user's state machine change.
        names = what_changes if isinstance(self.replica.machine, MetadataMachine) else nothing_named
        divert = None
        # A large call to a user's service is slow to decode. It gets a queue of its own, so that it
        # does not hold up the turns.
        if service := self.replica.service:
            divert = load_add_on("service.voter").LongCalls(service, self._turns.schedule).take
        hooks = VoterHooks(
            on_input=self._turns.schedule,
            on_alone=self._on_alone,
            on_gone=self._forget,
            voters=lambda: voters_now(self.config, self.state),
            leads=lambda: self._leadership is not None,
            read_rules=lambda: self._rules.run(),  # noqa: PLW0108 - made after the server
            divert=divert,
            followed=self._missed.followed,
            is_dormant=self._recoveries.is_dormant,
        )
        return ClientServer(
            self.identity, entry, self._credentials, names, self.count, self._seats.machine, hooks
        )

    def _make_rights(self, archive: ArchiveChild) -> tuple[RevocationCheck, RuleCheck]:
        me, credentials, clients = self._me, self._credentials, self._clients
        file = None
        # The built-in machine keeps the revoked certificates in its state. A user's machine owns
        # the whole log, so there each voter keeps them in a file.
        if not isinstance(self.replica.machine, MetadataMachine):
            file = RevocationFile(me, self._applying.snapshots.directory.parent, self._transport)
        parts = clients, self._transport, archive, self._catchup
        rules = RuleCheck(me, credentials.cluster_id, self.replica, clients.gate, archive.use_rules)
        return RevocationCheck(me, credentials, parts, file), rules

    def _make_relays(self) -> Relays:
        def leader() -> int:
            voter, timing = self.state.leader.voter, self.cluster.timing
            heard_ms = self._report.heard_ms(voter, self._loop.time())
            # No client is relayed to a leader that this voter has not heard lately (-1: never).
            return voter if 0 <= heard_ms < timing.election_ticks_min * timing.tick_ms else 0

        address_of = self._transport.relay_address
        relays = Relays(self.identity, self._credentials, self._clients, leader, address_of)
        self._transport.take_relay, self._report.relays = relays.take, relays
        return relays

    def _make_requests(self) -> RequestDispatcher:
        return RequestDispatcher(
            self._clients,
            self.replica,
            admin=self._admin,
            listener_pages=self._listener_pages,
            listener_waits=self._applied_waits,
            status=self._status_for,
            refuse=self._refuse,
            missed=self._missed,
            revoke=self._revocations.take,
            keys=self._key_giver,
            relay=self._relays.open,
        )

    def _make_periodic(self, archive: ArchiveChild) -> PeriodicWork:
        return PeriodicWork(
            admin=self._admin,
            applying=self._applying,
            archive=archive,
            clients=self._clients,
            credentials=self._credentials,
            listener_pages=self._listener_pages,
            missed=self._missed,
            recoveries=self._recoveries,
            replica=self.replica,
            report=self._report,
            roster=self._roster,
            seats=self._seats,
            stream=self._stream,
            transport=self._transport,
            seat_check=SeatCheck(self.config, self.state, self._seats, self._clients),
            credential_check=CredentialCheck(self._me, self._credentials, self._clients),
            disk_check=DiskCheck(self._me, self.cluster.journal.free_bytes_min),
            enforce_rights=self._enforce_rights,
            fold_now=self._fold_now,
            fold_later=self._events.append,
        )

    # --- start and stop ---------------------------------------------------------------------

    async def bind(self) -> None:
        """Bind all ports. If one cannot be bound, raises ``StartError``, which names the port and
        the port's configuration key.
        """
        for port in (self._transport, self._clients):
            await port.bind()
            self._ports.push_async_callback(port.aclose)
        # The stack closes in reverse, so the last replies leave before their port closes.
        self._ports.push_async_callback(self._relays.aclose)
        self._ports.callback(self._clients.flush)

    def start(self, archive: ArchiveChild, on_failure: Callable[[], None]) -> None:
        """Start taking part in the cluster, and run ``archive`` alongside. If the voter has to stop
        itself, ``failure`` is set and ``on_failure`` is called.
        """
        assert archive is self._periodic.archive, "only that archive gets the revocations"
        self._on_failure = on_failure
        if self._applying.results is not None:
            self._applying.results.files.flush()  # the results of the replay
        self._transport.use_pair(archive.pair)
        self._periodic.update_archive()
        self._run_aside(archive.run())
        self._enforce_rights()  # before the first message is read
        self._loop.add_reader(self._journal.wakeup_fd, self._on_synced)
        self._run_aside(self._catchup.run())
        self._run_aside(self._recoveries.run())
        self._run_aside(self._revocations.keep_file())
        self._running = True
        self._turns.start()  # the event loop runs the first turn, too
        self._on_tick()

    def _run_aside(self, work: Coroutine[None, None, None]) -> None:
        """Run ``work`` until the voter stops. If ``work`` raises, the voter fails, so that the
        service manager restarts the whole process.
        """

        def check(task: asyncio.Task[None]) -> None:
            if not task.cancelled():
                self._guarded(task.result)

        self._tasks.append(self._loop.create_task(work))
        self._tasks[-1].add_done_callback(check)

    async def aclose(self, *, is_clean: bool = False) -> None:
        """Stop the voter: flush replies, close all sockets, and write the journal's stop record.
        With ``is_clean``, a user's machine also gets a snapshot of all committed slots, or else
        ``failure`` says why not.
        """
        until_s = time.monotonic() + STOP_SNAPSHOT_S
        self._running = False
        self._turns.stop()
        # `results` exists only if a user's code runs the commands. That code may change before the
        # next start, and a replay could then give other results. A last snapshot leaves nothing to
        # replay.
        saves = is_clean and self._applying.results is not None
        if saves:
            await self._apply_rest(until_s)
        self._stream.close()
        self._applying.stop()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._ports.aclose()
        self._loop.remove_reader(self._journal.wakeup_fd)
        why_unsaved = ""
        if saves and self.failure is None:
            why_unsaved = await self._applying.writer.write_last(self.replica, until_s)
            # `_apply_rest` ran out of time, so even a snapshot that was written lacks slots.
            if self.replica.applied < self.state.fixed:
                why_unsaved = LATE
        await self._applying.aclose()
        try:
            # After a failure the state cannot be trusted, so nothing more of it is stored.
            if self.failure is None:
                self._journal.append(self._gate.records)  # their votes are never sent
                with suppress(JournalFailedError):  # `close` raises it again, after unlocking
                    self._journal.submit(self.state)
            await asyncio.to_thread(self._journal.close)
        except JournalFailedError as error:
            if self.failure is None:
                self.failure = VoterFailedError(str(error))
        if why_unsaved and self.failure is None:
            self.failure = VoterFailedError(
                f"Voter {self._me} has stopped without writing its final snapshot: "
                f"{why_unsaved.rstrip('.')}. " + STOP_ADVICE.format(self._me)
            )

    async def _apply_rest(self, until_s: float) -> None:
        """Apply the committed slots that a stopping voter has left, until the time ``until_s``."""
        while self.failure is None and time.monotonic() < until_s:
            self._guarded(self._apply, while_stopping=True)
            if not self._applying.applier.runs:
                return
            await self._applying.applier.resumed(until_s - time.monotonic())

    def _fail(self, why: str, error: BaseException | None = None) -> None:
        """Stop after a fatal error. Nothing more is sent, written or answered."""
        if self.failure is not None:
            return
        self._running = False
        self.failure = VoterFailedError(why)
        self.failure.__cause__ = error
        log(logging.ERROR, "voter.run.failed", voter=self._me, why=why)
        self._waiters.fail(self.failure)
        if self._on_failure is not None:
            self._on_failure()

    # --- what wakes the loop ----------------------------------------------------------------

    def _turn_now(self) -> None:
        """Run a turn at once, unless a turn is already scheduled, so that votes and ticks do not
        wait for another pass of the event loop. Call this only from callbacks of that loop: turns
        must not nest.
        """
        if not self._turns.is_scheduled:
            self._guarded(self._turn)

    def _on_alone(self) -> None:
        """Handle commands from the only client that writes. If no turn is scheduled, no other work
        is due, so a leader only needs to propose. A sleeping one must count its ticks first."""
        if self._turns.is_scheduled or self._turns.skipped or self._leadership is None:
            self._turns.schedule()
        else:
            self._guarded(self._propose_now)

    def _on_synced(self) -> None:
        self._turns.is_sync_done = True
        self._turn_now()

    def _on_tick(self) -> None:
        turns = self._turns
        now_s = turns.tick(self._on_tick)
        # Only real ticks: one that was slept through is no sign that sockets were read (LC5).
        if self._leadership is not None:
            self._leadership.tick()
        turns.is_for_votes = turns.is_for_votes and self._may_apply_later(now_s)
        self._turn_now()

    def _may_apply_later(self, now_s: float) -> bool:
        """True if this is a busy follower that applied recently and has few slots to apply."""
        state = self.state
        return (
            type(state.role) is Follower
            and bool(state.accepted)
            and now_s < self._turns.applied_s + APPLY_S
            and state.fixed - self.replica.applied < APPLY_SLOTS
        )

    def inject(self, event: Event) -> None:
        """Queue an event for the next turn. Call this from the voter's event loop."""
        self._events.append(event)
        self._turns.schedule()

    def install(self, snapshot: Snapshot) -> None:
        """Queue a snapshot for installation. The snapshot must be verified and durable on disk."""
        self._applying.downloaded.append(snapshot)
        self._turns.schedule()

    # --- the turn ---------------------------------------------------------------------------

    def turn(self) -> None:
        """Run one turn: read the input, run the algorithm, and carry out the effects."""
        self._turns.is_scheduled = False
        self._guarded(self._turn)

    def _guarded(self, work: Callable[[], None], *, while_stopping: bool = False) -> None:
        """Call ``work``, and stop the voter if ``work`` raises. Does nothing if the voter is not
        running, unless ``while_stopping`` is set.
        """
        if not (self._running or while_stopping):
            return
        try:
            work()
        except InvariantViolation as error:
            self._fail(f"a rule of the protocol was broken: {error}", error)
        except (JournalFailedError, TooOld, HaltedError, ResultsDifferError, StateError) as error:
            self._fail(str(error), error)
        except Exception as error:  # noqa: BLE001 - it is unsafe to continue in an unknown state
            LOG.exception("voter.turn.raised")
            self._fail(f"unexpected {type(error).__name__}: {error}", error)

    def _propose_now(self) -> None:
        self._turns.now_s = self._loop.time()
        self._propose()
        self._write()
        self._clients.flush()  # refusals
        # This was no whole turn, so it has folded no queued event and has woken no waiter.
        if self._events or self._waiters.waiting:
            self._turns.schedule()

    def _turn(self) -> None:
        turns = self._turns
        now_s = turns.now_s = self._loop.time()
        if slept := turns.take_slept():
            self._count_slept(slept, now_s)
        self._work(now_s)
        # These need a turn at every tick: an unfinished write is timed in ticks, a client whose
        # input is paused must be resumed, and a listener's request for slots may expire.
        has_work = self._gate.oldest_write or self._clients.held or self._publisher.awaits_slots
        if self._rest.is_calm(self.state, now_s, has_work=bool(has_work or self._gate.records)):
            self._sleep(now_s)
        elif turns.skipped:
            # Work has ended the sleep, and the timer must return to the next tick.
            turns.skip(0, now_s)

    def _count_slept(self, ticks: int, now_s: float) -> None:
        """Count the ticks that this voter has slept through. They come before the events that have
        ended the sleep, or they would use up a wait that such an event begins."""
        later = list(self._events)
        self._events.clear()
        for _ in range(ticks):
            # Dated to the start of the sleep: the process may have been paused since then, and a
            # later time would make its copy seem younger than it is.
            self._count_tick(now_s, self._slept_from_ms)
            self._fold_all()
        self._events.extend(later)

    def _sleep(self, now_s: float) -> None:
        until_s = min(now_s + SLEEP_S_MAX, self._stream.tip_due_s)
        if self._leadership is not None and self._leadership.leases is not None:
            # A lease ends a few real ticks after its time (LC5), so those must not be rarer.
            until_s = min(until_s, self._leadership.leases.first_end_ms / 1000)
        self._slept_from_ms = clock_ms()
        self._turns.skip(counting_ticks(self.config, self.state), until_s)

    def _work(self, now_s: float) -> None:
        turns = self._turns
        only_votes = self._read_input(now_s)
        self._fold_all()
        # A change of role and unsent replies (`dirty`) are handled late in the turn, so with either
        # of them the turn must not end early.
        only_votes = only_votes and not (self._roles.changes or self._clients.dirty)
        if not self._do_urgent_work(only_votes=only_votes):
            return
        turns.applied_s = now_s
        if self._applying.downloaded:
            self._install_all()
        # Twice: the requests need the leadership that the input has brought, and the events that
        # are folded for them may change the role again.
        self._note_leadership()
        self._take_requests()
        self._propose_and_apply()
        self._note_leadership()
        self._serve_waiting_requests()
        self._answer_commits()  # before publishing to the stream
        self._publish(now_s)
        # A leader with committed slots has written already. Otherwise write last: the sync thread
        # then wakes just as this loop releases the GIL.
        self._write()
        if turns.checks.begins(now_s):
            self._periodic.each_second(self.state, self._leadership, now_s)
            if self._only_joins and self._founding.is_unmarked():
                self._configure(may_found=True)
        if self._waiters.waiting:
            self._waiters.wake()
        # Events that were queued after the last fold, such as this voter's own vote, must not wait
        # for the next input.
        if self._events:
            turns.schedule()

    @property
    def _only_joins(self) -> bool:
        return self.state.genesis is None and not self.config.may_found

    def _configure(self, **changes: int) -> None:
        self.config = self._gate.config = msgspec.structs.replace(self.config, **changes)

    def _read_input(self, now_s: float) -> bool:
        """Queue the events of a finished sync, of the datagrams and of a tick. Returns True if this
        turn is only about Accepts and their votes, and so may end early.
        """
        turns = self._turns
        # Reset first, so that a `schedule` during this turn makes the next one a whole turn.
        only_votes, turns.is_for_votes = turns.is_for_votes, True
        if turns.is_sync_done:
            turns.is_sync_done = False
            self._send_votes(self._journal.completed())
        heard_s, stalls = self._report.heard_s, self._report.stalls
        is_full = self._applying.applier.is_full
        for event in self._transport.drain(DATAGRAMS_PER_TURN):
            heard_s[event.sender] = now_s
            stalls.heard(event.sender, event.message)
            # Too many committed slots wait to be applied. Further votes would let that backlog,
            # which is kept in memory, grow without limit.
            if is_full and type(event.message) is Accept:
                self.count("accept.backlog_full")  # like a lost datagram: the leader resends
                continue
            # Some messages also carry news for parts outside the algorithm: how old this voter's
            # copy is, who should lead, and the hashes that show whether the voters' states differ.
            if type(event.message) is Heartbeat:
                self._report.age.hear(event.message)
            elif type(event.message) is HeartbeatAck or type(event.message) is HandOver:
                self._successors.hear(self.state, event.sender, event.message)
            elif type(event.message) is ChainReport:
                self._applying.divergence.hear(self.state, event, event.message)
                for use in event.message.certificates:
                    self._report.certificates.uses.merge(use)
            self._events.append(event)
            only_votes = only_votes and type(event.message) in (Accept, Accepted)
        # The tick comes last, so that a heartbeat that has already arrived prevents a timeout.
        if turns.is_tick_due:
            turns.is_tick_due = False
            self._transport.tick()
            self._count_tick(now_s, clock_ms())
        return only_votes

    def _count_tick(self, now_s: float, began_ms: int) -> None:
        self._report.age.before_tick(self.state, self._publisher.tip_slot, began_ms)
        self._events.append(Tick(self._batcher.is_busy(now_s)))
        # A leader whose disk or links hold up the commits may still get its heartbeats through. No
        # follower would then start an election, so the leader must give way itself.
        if resignation := self._sickness.tick(now_s):
            self._events.append(resignation)
        elif successor := self._successors.pass_on(self.state):
            why = f"more clients are already connected to voter {successor}"
            log(logging.INFO, "voter.leader.resigns", voter=self._me, to=successor, why=why)
            self._events.append(StartHandOver(successor))
        self._batcher.flush()
        self._publisher.expire(now_s)
        oldest_write, is_sending = self._gate.oldest_write, self._transport.is_sending
        # A follower that gets no Accepts keeps up by fetching committed slots, which hides the
        # fault. Repeating an unanswered Accept shows whether the fault lasts.
        for to, accept in self._report.stalls.tick(self.state, oldest_write, is_sending):
            self._transport.send(to, accept)

    def _do_urgent_work(self, *, only_votes: bool) -> bool:
        """Do first what a commit waits for: a follower's votes, or a leader's replies.
        ``only_votes`` says that the turn's input was only Accepts and their votes. Returns True if
        the rest of the turn is needed.
        """
        if self._leadership is None and type(self.state.role) is Follower:
            self._write()  # the leader waits for the votes
            # `awaits_slots`: a listener has asked for slots that the publisher lacks. The publisher
            # gets slots only from `_apply`, so that cannot wait for a tick.
            if only_votes and not (self._events or self._publisher.awaits_slots):
                return False  # the rest is not urgent: a tick applies many runs at once
            self._apply()  # before any request is answered
        elif only_votes:
            # The turn goes on only for slots to apply, own votes whose write has not begun, or
            # unsent parts of the stream.
            if not (self._applying.fixed or self._gate.votes or self._publisher.waiting):
                return False  # the votes committed nothing: most of a leader's turns
            if not self._clients.submits:  # nothing to propose: reply first
                self._apply(answer=True)
        return True

    def _take_requests(self) -> None:
        """Handle the requests other than commands. If they are too many, schedule another turn."""
        requests = self._requests
        self._turn_status = None
        requests.budgets.begin_turn()
        # Reads that have waited for an election are taken or refused once its result is known.
        retries = requests.deferred_reads and not isinstance(self.state.role, Candidate)
        if retries and requests.retry_reads(self.state, self._leadership):
            self._turns.schedule()
        for inbox in self._clients.inboxes:
            if inbox and requests.dispatch(inbox, self.state, self._leadership):
                self._turns.schedule()
        self._begin_round()
        while event := self._admin.go_on(self.state):
            self._fold_now(event)
        if self._recoveries.is_dormant():
            self._periodic.update_archive()  # an admin may have invited voters, or has left

    def _propose_and_apply(self) -> None:
        # A new cluster's first slot names the feature level to which its leader must raise it. So
        # that slot is applied first. Otherwise the commands that wait would get their slots before
        # the raise, and run at the lowest level.
        if self.replica.genesis is None and self._leadership is not None:
            self._apply()
        if raising := self._admin.levels.go_on(self.state):
            self._fold(raising)
        self._propose()
        if self._applying.fixed and self._leadership is not None:
            # Start the sync first, so that it overlaps applying, replying and publishing.
            self._write()
        self._apply()

    def _serve_waiting_requests(self) -> None:
        """Go on with all that has waited for slots to be applied, or for another leader."""
        requests, applying = self._requests, self._applying
        self._answer_reads()
        # These reads have waited for a hash ring to be built. True means that their time in this
        # turn has run out.
        if requests.ring_reads.waiting and requests.ring_reads.answer(requests.budgets.usual()):
            self._turns.schedule()
        # The backlog for which `_ask_catchup` has put off this catch-up is applied now.
        if self._catchup_due is not None and not applying.applier.runs:
            self._ask_catchup(*self._catchup_due)
        if self._admin.handovers.waiting:
            self._admin.handovers.answer(self.state)
        if requests.snapshot_requests and (
            due := requests.take_snapshot_requests(self.state.fixed)
        ):
            applying.writer.add_now(self.replica, due)
        applying.writer.start()

    def _publish(self, now_s: float) -> None:
        """Log the role changes, publish the stream, and send the vitals to the archive process."""
        if self._roles.changes:
            self._roles.flush(self.state)
            self._stream.role_changed()  # so that a tip goes out soon
        self._stream.publish(self.state, self._leadership, now_s, self.replica.level)
        if self._turns.report.begins(now_s):
            self._periodic.report_vitals(self.state, now_s, revoked=self._revocations.is_revoked)

    async def until(self, holds: Callable[[], bool], deadline_s: float) -> None:
        """Wait until ``holds()`` is true. ``holds`` is called now and after each turn. Raises
        ``TimeoutError`` after ``deadline_s`` seconds, or ``failure`` if the voter fails first.
        """
        if self.failure is not None:
            raise self.failure
        if holds():
            return
        seen = self._waiters.add(holds)
        async with asyncio.timeout(deadline_s):
            await seen

    def _fold_all(self) -> None:
        while self._events:
            self._fold(self._events.popleft())

    def _fold_now(self, event: Event) -> State:
        """Run ``event``, and then all queued events, through the Paxos algorithm. Returns the new
        state."""
        self._fold(event)
        self._fold_all()
        return self.state

    def _fold(self, event: Event) -> None:
        """Give ``event`` to the algorithm, check the step, and send or queue the effects. Raises
        ``InvariantViolation`` if the step breaks a rule of the protocol, and ``HaltedError`` if the
        algorithm says that this voter must stop.
        """
        before = self.state
        # Until the cluster is formed, the level for its first slot depends on what the other voters
        # have reported so far.
        if before.genesis is None and isinstance(event, Receive):
            self._roles.compare_data(before, event)
            if self.config.level != (level := self._admin.levels.first()):
                self._configure(level=level)
        elif before.genesis is None:
            self._founding.hear(before, event)
        effects = self._gate.step(event)
        after = self.state = self._gate.state
        role, was = after.role, before.role
        # A leader's role is a new object after most steps, which is no change of role.
        leads_on = type(role) is Leader and type(was) is Leader  # under the same ballot
        if (role is not was and not leads_on) or after.leader != before.leader:
            self._roles.add(before, after, event)
        elif type(event) is Ended:
            self._roles.note_ended(event.voter, after)
        if effects.fixed:
            self._applying.fixed.extend(effects.fixed)
            # This vote has completed a quorum. The batcher sends the next Accepts to that quorum at
            # once, and may gather those for the slower followers until a tick.
            if type(was) is Leader and type(event) is Receive and type(event.message) is Accepted:
                self._batcher.decided(was, event.sender)
        for send in effects.sends:
            message = send.message
            if send.to == self._me:
                # Queued, so that steps do not nest: the rest of these effects comes first.
                self._events.append(self._to_myself(send))
            else:
                # The algorithm has no clock, and sees neither the disk nor the clients. So what the
                # other voters need to know about these is added here.
                if type(message) is Heartbeat:
                    message = self._report.age.stamped(message, clock_ms())
                elif type(message) is HeartbeatAck:
                    message = msgspec.structs.replace(
                        message,
                        is_stalled=self._sickness.is_stalled,
                        clients=self._successors.to_report(after),
                    )
                self._batcher.send(send.to, message, self._turns.now_s)
        for catchup in effects.catchups:
            self._ask_catchup(catchup.voter, catchup.first)
        if after.eras is not before.eras:  # after the sends, so that a removed voter is notified
            self._seats.use(after.eras)
            self._transport.use_seats()
            self._gate.hurry()  # sync now: new voters read the change from the journal
            self._note_dormancy()

    def _note_dormancy(self) -> None:
        """Open or shut the archive at once. The next turn creates or drops the leadership."""
        self._periodic.update_archive()
        self._turns.schedule()

    def _ask_catchup(self, voter: int, first: int) -> None:
        """Start to fetch the log from ``voter``, from slot ``first`` on. While there is a backlog
        to apply, the catch-up waits, so that downloading does not outrun applying.
        """
        self._catchup_due = (voter, first) if self._applying.applier.runs else None
        if self._catchup_due is None:
            self._catchup.ask(voter, first)

    def _send(self, to: int, message: PeerMessage) -> None:
        if type(message) is Accept:
            # On a congested link even small Accepts go by TCP. As datagrams, a window of them would
            # overflow the link's queue (S7).
            self._transport.send(to, message, by_tcp=self._gate.sender.is_crowded(to))
            self._report.stalls.sent(to, message)
        else:
            self._transport.send(to, message)

    def _to_myself(self, send: Send) -> Receive:
        return Receive(self._me, self.identity.incarnation, self.identity.boot, send.message)

    def _write(self) -> None:
        if self._gate.write(self._store):  # the records may be synced already
            self._send_votes(self._journal.synced)

    def _store(self, records: list[Record]) -> int:
        self._journal.append(records)
        # A follower may wait a moment for the disk, because it cannot vote without a sync. A leader
        # does not wait: it can commit with the disks of the other voters.
        return self._journal.submit(self.state, may_wait=self._leadership is None)

    def _send_votes(self, synced: int) -> None:
        for send in self._gate.release(synced):
            if send.to == self._me:
                self._events.append(self._to_myself(send))
            else:
                self._transport.send(send.to, send.message)

    # --- committed slots --------------------------------------------------------------------

    def _apply(self, *, answer: bool = False) -> None:
        """Apply the committed runs (of consecutive slots), as far as one time slice allows, and
        pass all of them to the publisher. Replies are queued. With ``answer`` the replies are also
        sent, before the publisher gets the runs.
        """
        applying = self._applying
        if not (applying.fixed or applying.applier.runs):
            return
        role = self.state.role
        leading = isinstance(role, Leader)
        ballot = role.ballot if isinstance(role, Leader) else NO_BALLOT
        runs = applying.apply(self.state, self._leadership)
        if answer:
            self._answer_commits()
        for run in runs:
            self._publisher.fixed(run, ballot, leading)
        # A tip follows soon after the last slots of a burst. A listener that has lost those slots
        # gets no later one that would show the gap.
        if leading and runs:
            self._stream.streamed_tick = self.state.tick

    def _answer_commits(self) -> None:
        """Send all replies that are queued."""
        proposed_s = self._leadership.committed(self.replica.applied) if self._leadership else None
        self._clients.flush(proposed_s)

    def _install_all(self) -> None:
        """Replace the applied state by a downloaded snapshot, if the snapshot is still ahead."""
        # This hands all committed runs to the applier and the publisher. Left in `fixed`, they
        # would outlast the reset below, and be applied on top of the snapshot.
        self._apply()
        while self._applying.downloaded:
            snapshot = self._applying.downloaded.popleft()
            # Judged before the fold, which moves `fixed`. The algorithm gets even an overtaken
            # snapshot, so that its catch-up asks for the rest.
            overtaken = snapshot.slot <= self.state.fixed
            self._fold(Install(snapshot.slot, snapshot.chain, snapshot.formed, snapshot.eras))
            if overtaken:
                # Free the state that was decoded in advance, after the download.
                self.replica.prepare_restore(None)
                continue
            self._applying.applier.clear()
            self.replica.restore(snapshot)
            self._publisher.reset(snapshot.slot, snapshot.chain)
            self._report.snapshot_slot = max(self._report.snapshot_slot, snapshot.slot)
            log(logging.INFO, "voter.snapshot.installed", voter=self._me, slot=snapshot.slot)
            self._fold_all()

    # --- leadership -------------------------------------------------------------------------

    def _note_leadership(self) -> None:
        """Create or drop the :class:`Leadership`, to match the current role."""
        # A dormant leader has none. So it times no lease, removes no member and logs no address.
        role = None if self._recoveries.is_dormant() else self.state.role  # IP10
        leadership = self._leadership
        ballot = role.ballot if isinstance(role, Leader) else None
        if ballot == (leadership.ballot if leadership is not None else None):
            return
        if leadership is not None:
            # First, so that commands that are committed get their result and not a refusal.
            self._apply()
            self._leadership = None
            self._requests.deferred_reads += leadership.end()
        if isinstance(role, Leader):
            timing = self.cluster.timing
            heartbeat_ms = timing.heartbeat_ticks * timing.tick_ms
            self._leadership = Leadership(
                self.config,
                role,
                heartbeat_ms,
                self.replica,
                self._refuse,
                self._loop.time,
                self._report.commits.add,
                self._requests.ring_reads,
                self._key_giver,
            )

    def _refuse(self, caller: Caller, request_id: int, reason: int, detail: str = "") -> None:
        self.count(f"refused.{REFUSALS[reason]}")
        if detail == TOO_MANY_READS:
            self._clients.overload.note("reads", caller.holder.grant.name)
        leader = self.state.leader.voter
        # The leader's address lets a client follow the refusal even if it does not know that voter.
        if not detail and leader and leader != self._me:
            detail = next(
                (with_port(seat.host, seat.client_port) for seat in self._seats.where(leader)), ""
            )
        caller.reply(Refusal(request_id, reason, leader, detail))

    def _propose(self) -> None:
        """Propose what clients submitted, expiries and steps for members, as the window allows."""
        role, leadership, clients = self.state.role, self._leadership, self._clients
        if type(role) is Candidate:
            return  # keep requests queued until the election ends; this voter usually wins
        if leadership is None or not isinstance(role, Leader):
            if clients.submits:
                self._refuse_as_follower()
            return
        if opening := leadership.open_lease_session(self.state, role):
            role = self._fold_proposal(role, opening)
        expired = leadership.expired_leases(role, clients.renewals, clients.unread, clients.crowds)
        if not (clients.submits or expired or leadership.has_member_work):
            return
        slots, size = window_left(self.state)
        if not leadership.quorum_has_room(self.state, role):
            self._refuse_submits(RefusalReason.DISK_FULL, "the disks of too many voters are full")
            slots = 0
        # Too many records wait for this voter's disk. The followers can commit without that disk,
        # so further proposals would pile up records in memory.
        if self._gate.has_backlog:
            slots = 0  # BL3: the commands wait in the inbox
        # Renewals and reads wait until the committed slots are applied. Thousands of expiries would
        # otherwise be committed faster than that, and hold them up until the last has ended.
        if self._applying.applier.runs:
            slots = 0
        # Before the return below: a lease whose expiry does not fit must go back to the clock
        # (LC4). Expiries get their slots first, so a flood of writes keeps no dead holder's lock.
        leadership.keep_leases(expired[slots:])
        if slots == 0:
            return
        expired = expired[:slots]
        steps = leadership.member_steps(expired, slots - len(expired), size)
        slots -= len(expired) + len(steps)
        size -= len(steps) * STEP_BYTES_MAX
        if proposal := leadership.propose(role, expired, self._take_submits(slots, size), steps):
            self._fold_proposal(role, proposal)

    def _take_submits(self, slots: int, size: int) -> list[tuple[ClientConnection, Submit]]:
        """The commands to propose now. The others wait in the inbox, which is fair to all clients,
        until the links can take more (S1)."""
        submits = self._clients.submits
        if not submits:
            return []
        if submits.bytes <= SMALL_BYTES and not self.state.accepted:
            return self._clients.take_submits(slots, size)  # a quorum's links are idle
        room = self._gate.sender.room(self.state)
        if not room:
            return []
        # A command that is larger than the links' capacity would otherwise never be proposed.
        room = max(room, len(submits.first().command))
        return self._clients.take_submits(slots, min(size, room))

    def _fold_proposal(self, role: Leader, proposal: Propose) -> Leader:
        self._fold(proposal)
        after = self.state.role
        assert isinstance(after, Leader)
        assert after.next_slot == role.next_slot + len(proposal.values), (
            "a leader with room proposes"
        )
        return after

    def _refuse_as_follower(self) -> None:
        """Send the clients to the leader or, if there has long been none, tell them why."""
        patience = NO_QUORUM_TIMEOUTS * self.config.election_ticks_max
        if self._roles.leaderless_ticks(self.state) > patience:
            why = "too few voters can reach each other to elect a leader"
            if self._only_joins:
                why = "it has a new disk, and waits to join a cluster"
            self._refuse_submits(RefusalReason.NO_QUORUM, why)
        else:
            self._refuse_submits(RefusalReason.NOT_LEADER)

    def _refuse_submits(self, reason: int, detail: str = "") -> None:
        for client, submit in self._clients.take_all_submits():
            self._refuse(client, submit.id, reason, detail)

    # --- reads ------------------------------------------------------------------------------

    def _forget(self, client: ClientConnection) -> None:
        """Drop the relay and the watches of a client whose connection has closed."""
        self._relays.gone(client)
        if self._leadership is not None:
            self._leadership.awaits.gone(client)

    def _begin_round(self) -> None:
        role, leadership = self.state.role, self._leadership
        if leadership is None or not isinstance(role, Leader):
            return
        if beat := leadership.next_round(role, len(self._clients.connections)):
            self._fold(beat)
            self._fold_all()

    def _answer_reads(self) -> None:
        role, leadership = self.state.role, self._leadership
        if leadership is None or not isinstance(role, Leader):
            return
        budgets = self._requests.budgets
        # Renewals first, and with a budget of their own, so that a flood of reads ends no lease.
        if leadership.renewals and leadership.answer_renewals(role, budgets.urgent()):
            self._turns.schedule()
        waiting = leadership.reads or leadership.awaits.woken
        if waiting and leadership.answer_reads(role, budgets.usual()):
            self._turns.schedule()

    # --- administration ---------------------------------------------------------------------

    def _enforce_rights(self) -> frozenset[str]:
        """Enforce the revocations, and the rules for other authorities, of the newest applied slot.
        Returns the revoked serials."""
        self._revocations.run(self.replica.machine)
        self._rules.run()
        return self._clients.revoked

    async def hand_over(self, deadline_s: float = HAND_OVER_S) -> bool:
        """Hand leadership to the most up to date voter or, among hundreds of clients, to the one
        that has the most of them. Returns True if this voter no longer leads, or did not lead;
        False if no voter took over within ``deadline_s`` seconds."""
        if not self._running or not isinstance(self.state.role, Leader):
            return True
        if len(voters_now(self.config, self.state)) == 1:
            return False
        answered: asyncio.Future[bool] = self._loop.create_future()

        def reply(done: bool, _detail: str) -> None:
            # The timeout below cancels the future, and the hand-over may end later.
            if not answered.done():
                answered.set_result(done)

        successor = self._successors.best(self.state)
        self._fold_now(self._admin.handovers.start(self.state, successor, reply))
        self._turns.schedule()
        try:
            async with asyncio.timeout(deadline_s):
                return await answered
        except TimeoutError:
            return False

    # --- reports ----------------------------------------------------------------------------

    def _send_to_all(self, report: ChainReport) -> None:
        """Send the periodic report to the other voters, with some of the records of which clients'
        certificates are in use."""
        uses = self._report.certificates.uses.next_page()
        message = msgspec.structs.replace(report, certificates=uses)
        for voter in self._seats.peers:
            self._transport.send(voter, message)

    def _hashed(self, slot: int, hashed: StateHash) -> None:
        """Record the hash of the state after ``slot``, and tell the other voters."""
        self.replica.hashes.add_state(slot, hashed.value, hashed.basis)
        self._guarded(lambda: self._applying.divergence.tell(self.state))

    def _status_for(self, client: ClientConnection, request: StatusRequest) -> Status:
        self._report.certificates.client_asked(client, request, wall_ms())
        if client.holder.grant.role == "admin":
            # `trex cert shut-out` assumes that all revocations and rules up to this status's
            # applied slot are in force. So they cannot wait for the periodic check.
            self._enforce_rights()
            self._turn_status = None  # an admin sees what its earlier requests have done
        self._turn_status = self._turn_status or self.status()
        is_one_of_few = self._clients.crowds.is_one_of_few(id(client), self._loop.time())
        status = msgspec.structs.replace(
            self._turn_status, id=request.id, has_few_askers=is_one_of_few
        )
        if by := client.relayed_by:
            # The asking client is left out: `relayed_by` already reports its own relay.
            others = status.relayed_clients - 1
            status = msgspec.structs.replace(status, relayed_by=by, relayed_clients=others)
        if client.holder.is_outside:  # its certificate does not say what it may do
            return msgspec.structs.replace(status, grant=msgspec.json.encode(client.holder.grant))
        return status

    def status(self, request_id: int = 0) -> Status:
        """This voter's view of itself and the cluster, as shown by ``trex status``."""
        return self._report.status(self.state, self._loop.time(), request_id)
