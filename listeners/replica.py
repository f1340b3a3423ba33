"""A listener's replica, which receives slots from the network and applies them.

A single task owns all of the replica's state. It receives datagrams and catch-up responses, has the
learner put them in order, applies each slot in memory immediately (``core.replica``), and notifies
the listeners. The store writes to disk in its own thread. Subscribers and queries cannot delay the
task. Only a store that has fallen far behind can: to keep memory bounded, the task stops reading
until the backlog has shrunk, and then catches up.

Listeners without a store share one replica (``replica_pool``), so each slot is received, verified
and applied once for all of them.

The replica's state machine holds only the metadata (``machines``), except in a read replica, where
it also runs a service's class. Every job other than applying slots keeps its state in a module of
the ``following`` package.
"""

from __future__ import annotations

import asyncio
import fcntl
import logging
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import (
    AbstractContextManager,
    ExitStack,
    asynccontextmanager,
    contextmanager,
    nullcontext,
    suppress,
)
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import anyio
import anyio.abc
import msgspec

from trex_paxos.core.chain import FixedRun, chain_start
from trex_paxos.core.cluster import ClusterConfig, ConfigError
from trex_paxos.core.levels import ETCD_LEVEL
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.members.stamps import Past
from trex_paxos.core.metadata.service_machine import BaseServiceMachine
from trex_paxos.core.replica import MachineReplica
from trex_paxos.core.snapshot import NOT_FORMED, decode_snapshot
from trex_paxos.core.stream.freshness import LED_MS
from trex_paxos.core.stream.learner import (
    HelperFailed,
    HelperHeard,
    Installed,
    LearnerEvent,
    RepairHeard,
    StreamIn,
    TimeIs,
    Unfed,
    first_state,
)
from trex_paxos.core.stream.proof import ContradictionError
from trex_paxos.core.wire.messages import (
    Eras,
    ListenerDigest,
    ListenerReport,
    RepairRequest,
    Seat,
    StreamRun,
    StreamTip,
)
from trex_paxos.listeners.changes import ChangeLog, Reset, SlotChanges, difference
from trex_paxos.listeners.differences import Differences
from trex_paxos.listeners.following.access import Access
from trex_paxos.listeners.following.built_rings import BuiltRings
from trex_paxos.listeners.following.catching_up import CatchingUp, Jump, jump_to
from trex_paxos.listeners.following.history_check import HistoryCheck
from trex_paxos.listeners.following.learning import Learning
from trex_paxos.listeners.following.logs import LOG, log, log_failure
from trex_paxos.listeners.following.machine_check import MachineCheck
from trex_paxos.listeners.following.news import ClusterNews
from trex_paxos.listeners.following.prepared_rings import PreparedRings
from trex_paxos.listeners.following.progress import Lateness, Readiness, SlotWaiters
from trex_paxos.listeners.following.ring_versions import RingVersions
from trex_paxos.listeners.following.rings import NodeViews
from trex_paxos.listeners.following.sharing import ReplicaCallbacks, Sharing
from trex_paxos.listeners.machines import MetadataOnly, is_more_than_metadata
from trex_paxos.listeners.options import ListenerOptions, Observer, store_limits
from trex_paxos.listeners.read_barrier import ReadBarrier
from trex_paxos.listeners.source.network import Network
from trex_paxos.listeners.source.open_network import OpenNetwork, has_history
from trex_paxos.listeners.source.voter_set import Voters, in_files
from trex_paxos.listeners.view import ListenerView
from trex_paxos.runtime.aio.thread_pool import Workers
from trex_paxos.runtime.interpreter.failures import raised_again
from trex_paxos.runtime.output.logs import command_id, log_event
from trex_paxos.runtime.system.durable import write_whole
from trex_paxos.runtime.system.paths import exists, is_file
from trex_paxos.runtime.system.portable import clock_ms

if TYPE_CHECKING:
    from trex_paxos.listeners.store.database import Store
    from trex_paxos.listeners.store.optional import OptionalStore
    from trex_paxos.listeners.store.storage import Storage

TURN_SLOTS_MAX: Final = 256
"""Number of slots in one turn after which the replica yields to the event loop."""
STOP_DEADLINE_S: Final = 5.0
"""How long stopping waits for the applied slots to be stored, in seconds. The next start fetches
the rest again."""
EVIDENCE_FILE: Final = "contradiction.json"
"""The file that a listener writes to its directory when stopping because voters contradicted each
other."""
STORE_FILE: Final = "store.duckdb"

_SERVICE_LOG: Final = LOG.getChild("service")


def _log_service_warning(name: str, text: str) -> None:
    fields: dict[str, object] = {"name": name, "why": text}
    log_event(_SERVICE_LOG, logging.WARNING, "listener.service.warning", fields)


class Handover(msgspec.Struct, frozen=True):
    """What a listener knows when starting a child process: the newest applied ``slot``, and each
    voter's id, disk, key and address (``seats``). Both may be newer than the files from which the
    child begins."""

    slot: int = 0
    seats: tuple[Seat, ...] = ()


NO_HANDOVER: Final = Handover()


class ListenerReplica:
    """The replica of ``cluster`` for one or more listeners. ``name`` is the name of the first
    listener. With a ``service`` this is a read replica, which has no store."""

    def __init__(
        self,
        cluster: ClusterConfig,
        name: str,
        directory: Path | None,
        store: Store | None,
        *,
        seed: int,
        network: Network,
        options: ListenerOptions,
        observer: Observer | None,
        workers: Workers,
        service: BaseServiceMachine | None = None,
        handover: Handover = NO_HANDOVER,
    ) -> None:
        self._name = name
        self._directory = directory
        self.cluster_id: Final = cluster.cluster_id_bytes
        self.counters: Final[Counter[str]] = Counter()
        """Event counts since the start, by name."""
        self.reports: Final = options.reports
        """True if the listeners of this replica send reports."""
        self.failure: Exception | None = None
        """The error that stopped the replica."""
        self.has_ended = False
        """True if the replica has stopped."""
        self.needs_check = False
        """True if the replica has stopped, or has ever diverged. Every read tests this flag."""
        self._sharing = Sharing()
        voters = Voters(cluster, told=handover.seats)
        self._observer = observer
        self._workers = workers
        learner = msgspec.structs.replace(options.learner, name=name, voters=voters.ids, seed=seed)
        self.service: Final = service
        if service is not None:
            service.report_warnings_to(partial(_log_service_warning, name))
        self.machine_check: Final = MachineCheck(name, lambda: self._replica.machine, service)
        self.exclusive: AbstractContextManager[object] = nullcontext()
        """Held while the state changes. A read replica that other threads query replaces this
        context manager with a lock.
        """
        self._replica = MachineReplica[MetadataMachine](
            service or MetadataOnly(), chain_start(cluster.cluster_id_bytes)
        )
        self._eras: Eras | None = None
        """The eras that the learner, the network and the read barrier were given last."""
        if store is not None and (stored := store.load()) is not None:
            self._replica = stored.replica()
            voters = Voters(cluster, named=store.voters)
        replica = self._replica
        self.loaded_slot: Final = replica.applied
        """The slot of the state that was loaded from the store; 0 if the replica began empty."""
        self.state = replica.machine.state
        """The metadata after the newest applied slot. Unlike the machine's own ``state``, any
        thread may read this attribute."""
        self.revisions_from = self.state.revision, self.state.deleted
        """The state's ``revision`` and ``deleted`` at the start, the last snapshot or the raise to
        level 4, whichever is latest. The changes alone do not show these values."""
        learned = first_state(cluster.cluster_id_bytes, replica.applied, replica.chain)
        self._learning = Learning(learner, learned, self.counters)
        self.kept: Final = ChangeLog(
            learned.slot, options.changes_kept_max, options.changes_bytes_max
        )
        self.differences: Final = Differences(
            name, replica, self._on_divergence, states=service is not None
        )
        self.built: Final = BuiltRings()
        self._past = Past(self.state.slot)
        self._versions = RingVersions()
        self.view = ListenerView(replica.applied, self.state, self.built, confirmed=False)
        """The newest applied slot with its state and rings. Any thread may read this attribute."""
        self.prepared: Final = PreparedRings(self.built, lambda: (self.state, self._versions))
        self.listeners_counted = 1
        """:meth:`listeners_known` as of the last turn. Any thread may read this attribute."""
        self.nodes: Final = NodeViews(lambda: self._replica.machine, lambda: self.state, self.built)
        self.access: Final = Access(self.cluster_id, self.state)
        self._unpublished_after: int | None = None
        """While a ring in use is being built: the slot that was published last."""
        self.readiness: Final = Readiness(handover.slot)
        self.ready: Final = self.readiness.event
        self._loop = asyncio.get_running_loop()
        self.lateness: Final = Lateness()
        self.news: Final = ClusterNews()
        self.on_listeners: Callable[[ListenerDigest], None] = lambda _: None
        """Called with the digest of the listeners in each heartbeat."""
        self.network: Final = OpenNetwork(
            network, voters, self.counters, self.access.revoked, is_monitor=observer is not None
        )
        self.source: Final = self.network.stream
        self.monitors_until_s = 0.0
        """Until this time of ``time.monotonic``, the replica asks for every tip and report, even in
        a quiet stream.
        """
        self._history = HistoryCheck(
            name,
            self.network,
            lambda: (self._replica.applied, self._replica.chain),
            self.differences.set_other_history,
        )
        self.catching_up: Final = CatchingUp(
            self.network,
            self._learning,
            self.machine_check,
            workers,
            self._may_skip,
            self.now_ms,
            lambda: self._replica.genesis,
            self._history,
        )
        self._slots = SlotWaiters()
        self.barrier: Final = ReadBarrier(self.network.conversation, self._reach, self.counters)
        self.storage: Storage | None = None
        """The storage; None for a listener without a directory."""
        self.store_trouble: str | None = None
        """Why an optional store, or its SQL, has been given up."""
        if store is not None:
            from trex_paxos.listeners.store.storage import Storage

            self.storage = Storage(store, lambda: self.kept.tip, self.network)
        self.source.begin(replica.applied, replica.chain)
        self.network.freshness.begin(replica.applied)
        if handover.seats:
            self.network.use(voters)
        self._use_eras()

    @property
    def is_building(self) -> bool:
        """True if the applied slots are not yet shown to the replica's users, because one of the
        rings in use is being built."""
        return self._unpublished_after is not None

    @property
    def published(self) -> int:
        """The newest slot that is shown to the replica's users. It lags behind the applied slot
        while a ring is being built. Reports and waits use this slot."""
        return self.kept.applied if self._unpublished_after is None else self._unpublished_after

    @property
    def store_error(self) -> str | None:
        """Why the store has stopped; None if it works, or none is wanted."""
        refusal = self.storage.writer.refusal if self.storage is not None else None
        return self.store_trouble if refusal is None else str(refusal)

    def check(self) -> None:
        """Raise the error that stopped the replica, if any. Any thread may call this."""
        if self.failure is not None:
            raise raised_again(self.failure)

    @property
    def seats(self) -> tuple[Seat, ...]:
        """The id, disk, key and address of each voter according to the log: the current voters,
        then those of an announced change."""
        return self.network.voters.seats

    @property
    def machine(self) -> str:
        """The name of the cluster's state machine; "" while it is not known."""
        return self.machine_check.followed

    @property
    def is_whole(self) -> bool:
        """True unless the cluster is known to have state that this replica does not hold."""
        return self.service is not None or not is_more_than_metadata(self.machine)

    def capture(self) -> bytes | None:
        """The applied state in the format of a snapshot; None if no slot is applied yet. The result
        is the cluster's snapshot only if :attr:`is_whole`."""
        if not self.kept.applied:
            return None
        return b"".join(self._replica.capture().encode())

    def age_ms(self) -> int:
        """The age of the published state (``core.stream.freshness``); -1 if no voter has confirmed
        the state since the start. Any thread may call this."""
        return self.network.freshness.age_ms(clock_ms())

    def listeners_known(self) -> int:
        """How many listeners there are, as far as is known here."""
        is_quiet = self.network.quiet.is_quiet
        return self.news.listeners(self._sharing.count, self.now_ms(), is_quiet=is_quiet)

    def join(self, listener: ReplicaCallbacks, *, counts: bool = True) -> None:
        """Register ``listener`` for callbacks. With ``counts``, include it in the number of the
        cluster's listeners.
        """
        self._sharing.listeners[listener] = counts
        self.listeners_counted = self.listeners_known()
        self._sharing.joined.set()
        if self.has_ended:
            listener.ended(self.failure)

    def leave(self, listener: ReplicaCallbacks) -> None:
        """Unregister ``listener``."""
        del self._sharing.listeners[listener]

    # --- main loop --------------------------------------------------------------------------

    def now_ms(self) -> int:
        """The loop's clock in milliseconds."""
        return int(self._loop.time() * 1000)

    async def _main_loop(self) -> None:
        """The main loop: the only task that changes the state."""
        source = self.source
        self._learn(TimeIs(self.now_ms()))
        while True:
            # Add half a millisecond, so that the clock has surely reached the requested time.
            wake_ms = self._learning.wake_ms
            until_s = None if wake_ms is None else (wake_ms + 0.5) / 1000
            self.network.quiet.is_settled = self._is_settled()
            await source.wait(until_s)
            with self.exclusive:
                self._turn()
            if self.is_building:
                await self.nodes.used_rings.make_ready()
                self._unpublished_after = None
                with self.exclusive:
                    self._publish()
            if self.storage is not None:
                await self._wait_for_store(self.storage)

    def _is_settled(self) -> bool:
        """True if the replica can do without the voters' extra heartbeats and the other listeners'
        reports. It cannot at the start, when it must hear the leader soon, nor after a failed
        catch-up, when it must know which listeners can help, nor before
        :attr:`monitors_until_s`."""
        catching = self._learning.state.catching
        return (
            self.ready.is_set()
            and (catching is None or not catching.attempt)
            and time.monotonic() >= self.monitors_until_s
        )

    async def _wait_for_store(self, storage: Storage) -> None:
        """Wait while the DuckDB file is too far behind. Meanwhile datagrams queue in the kernel,
        and catch-up replaces the lost datagrams. If the disk refuses writes, do not wait: the file
        later continues from the whole state."""
        if not await storage.writer.wait_for_capacity():
            storage.reset(self._replica)

    def _turn(self) -> None:
        """Process what has arrived, up to TURN_SLOTS_MAX slots, then publish the result."""
        learning, source = self._learning, self.source
        source.done(learning.state.slot)
        enough = learning.state.slot + TURN_SLOTS_MAX
        learning.use_upstream(self.network.upstream())
        before = self.kept.applied
        try:
            self._take_catchups(enough)
            self._take_datagrams(enough)
            now_ms = self.now_ms()
            if learning.state.pause_ms and self.network.is_unfed:
                self._learn(Unfed(now_ms))
            if learning.wake_ms is not None and now_ms >= learning.wake_ms:
                self._learn(TimeIs(now_ms))
            if self.catching_up.arrived:
                source.wake()
        finally:
            if self.kept.applied == before or self.nodes.used_rings.are_ready():
                self._publish()
            else:
                self._unpublished_after = before

    def _take_catchups(self, enough: int) -> None:
        """Process the results of the catch-up task, until the slot ``enough`` is reached."""
        while self.catching_up.arrived and self._learning.state.slot < enough:
            event = self.catching_up.arrived.popleft()
            if isinstance(event, Jump):
                self._install(event)
                # in case the prepared state was not used
                self._replica.machine.prepare_restore(None)
            else:
                self._learn(event)

    def _take_datagrams(self, enough: int) -> None:
        """Process what the stream has brought, until the slot ``enough`` is reached."""
        while self._learning.state.slot < enough:
            heard = self.source.take()
            if heard is None:
                break
            sender, message = heard
            match message:
                case RepairRequest():
                    self._learn(RepairHeard(message, self.now_ms()))
                case ListenerReport():
                    self._on_report(message)
                case StreamRun():
                    self._on_stream(sender, message)
                case StreamTip():
                    self._on_heartbeat(sender, message)

    def _on_stream(self, sender: int, message: StreamRun | StreamTip) -> None:
        if self.machine_check.may_apply:
            is_stale = self.network.freshness.is_stream_stale(clock_ms())
            self._learn(StreamIn(sender, message, self.now_ms(), is_stale))
            self.catching_up.detours.heard_s = time.monotonic()

    def _on_heartbeat(self, sender: int, message: StreamTip) -> None:
        digest = message.digest
        self.news.hear(message)
        # other voters may be on a new disk
        if message.leading or (digest.machine and message.tip_slot):
            self.machine_check.hear(digest.machine)
        age_ms = self.network.freshness.hear_tip(sender, message, clock_ms())
        self._on_stream(sender, message)
        if message.leading and 0 <= age_ms < LED_MS and self.machine_check.may_apply:
            # Slots that a new leader proposes again may have been acknowledged by the previous
            # leader.
            slot = max(message.tip_slot, digest.proposed)
            if slot >= self.loaded_slot:  # else the store may be of another history
                self.readiness.require(slot)
        self._history.look()
        if helper := self.network.quiet.helper_in(message):
            self._learn(HelperHeard(helper.instance, able=True, now_ms=self.now_ms()))
        self.differences.hear(digest.agreed)
        self.on_listeners(digest.listeners)
        if self._observer is not None:
            self._observer.heard(sender, message)

    def _learn(self, event: LearnerEvent) -> None:
        """Give ``event`` to the learner (the state machine that puts slots in order), and carry out
        its effects."""
        effects = self._learning.step(event)
        for run in effects.deliver:
            self._apply(run)
            self.source.delivered(run)
        for request in effects.requests:
            self.source.request(request)
        for wanted in effects.catchup:
            self.catching_up.want(wanted)
        self._learning.wake_ms = effects.wake_ms

    def _apply(self, run: FixedRun) -> None:
        replica, storage = self._replica, self.storage
        machine = replica.machine
        traced = LOG.isEnabledFor(logging.DEBUG)
        try:
            for slot, data, _ in replica.apply(run):
                changes, machine.changes = machine.changes, ()  # not every slot reaches the machine
                if changes:
                    self._derive(SlotChanges(slot, changes, *replica.who_wrote(data)), len(data))
                elif not self.revisions_from[0] and machine.level >= ETCD_LEVEL:
                    self.revisions_from = slot, ()
                if storage is not None:
                    storage.add(replica, data, changes)
                if traced and replica.value.sequence:
                    name = command_id(replica.value.session, replica.value.sequence)
                    log(logging.DEBUG, "listener.command.applied", command=name, slot=slot)
        finally:  # also after TooOld
            self._advance()
        if self._observer is not None:
            self._observer.delivered(run)

    def _derive(self, step: SlotChanges | Reset, size_bytes: int) -> None:
        """Update all that is derived from the state, after one slot or a snapshot."""
        state = self._replica.machine.state
        self.kept.add(step, size_bytes)
        self.access.follow(state, step)
        self._sharing.plans_changed |= self.nodes.follow(state, step)
        if isinstance(step, Reset):
            self.differences.use(self._replica)
            self.revisions_from = state.revision, state.deleted
            self._past = Past(state.slot)
            self._versions = RingVersions()
        else:
            self._past = self._past.after(state, step.changes)
            self._versions = self._versions.after(state, step.changes)

    def _advance(self) -> None:
        """Give the machine's state to the readers, and its voters to the network."""
        self.state = self._replica.machine.state  # before applied: other threads read both
        self.kept.applied = self._replica.applied
        self._history.advanced()
        self._show()
        if self._replica.eras is not self._eras:
            self._use_eras()

    def _show(self) -> None:
        """Replace :attr:`view`."""
        is_ready = self.ready.is_set()
        # A forked child has inherited rings, of which it learns only while it catches up.
        if is_ready and (self.state.rings is not self.view.state.rings or not self.view.confirmed):
            self.built.forget_deleted(self.state)
        self.view = ListenerView(
            self.kept.applied,
            self.state,
            self.built,
            confirmed=is_ready,
            _past=self._past,
            _versions=self._versions,
        )
        if is_ready:
            self.access.use_rules(self.state, self.network.gate)
        elif self.access.has_rules.is_set():
            self.access.use_rules(self.state)

    def _use_eras(self) -> None:
        """From the next slot on, receive from, ask and trust the voters that the applied log
        names."""
        eras = self._eras = self._replica.eras
        if eras is None:
            return
        self.network.use(self.network.voters.after(eras, self._replica.genesis or NOT_FORMED))
        self._learning.use_voters(self.network.voters.ids)
        self.barrier.use(eras.now)

    def _publish(self) -> None:
        """Pass the newly applied slots to the DuckDB file, to waiting calls and to subscribers."""
        kept = self.kept
        applied = kept.applied
        tip = max(self._learning.state.tip, self.catching_up.detours.tip, applied)
        if self.storage is not None:
            self.storage.flush(self._replica, tip)
        kept.tip = max(kept.tip, tip)
        self.lateness.moved(applied, tip, self.now_ms)
        self.network.freshness.reached(applied)
        self._slots.reached(applied)
        self.listeners_counted = self.listeners_known()
        if self.readiness.reached(applied):
            self._show()
            log(logging.INFO, "listener.ready", name=self._name, applied=applied, tip=tip)
        elif not self.access.has_rules.is_set() and self.readiness.has_all_known(applied, tip):
            self.access.use_rules(self.state)
        self.prepared.moved()
        self._sharing.moved()

    def _install(self, jump: Jump) -> None:
        """Replace the state with a snapshot in one step, unless the stream has overtaken the
        snapshot. The snapshot is also dropped, as a failed catch-up, if it skips slots that could
        be fetched and whose changes are wanted by now."""
        now_ms = self.now_ms()
        if jump.skips and not self._may_skip():  # this may have changed during the download
            self._learn(HelperFailed(jump.helper, now_ms))
            return
        self.machine_check.hear(jump.service)
        before, snapshot = self.kept.applied, jump.snapshot
        slot, chain = snapshot.slot, snapshot.chain
        if slot > before:
            changes = jump.changes
            if jump.base is not self.state:
                changes = difference(self.state, jump.state)
            if self.service is not None:
                self.service.restore(snapshot.machine)
            machine = self.service or MetadataOnly(jump.state, self.machine)
            self._replica = MachineReplica[MetadataMachine](machine, chain)
            self._replica.resume(slot, chain, snapshot.genesis, snapshot.sessions, snapshot.eras)
            self._derive(Reset(before, slot, changes), 0)
            self._advance()
            self.source.begin(slot, chain)
            self.network.freshness.begin(slot)
            self.counters["resets"] += 1
            log(logging.INFO, "listener.reset", from_slot=before, to_slot=slot)
            if self.storage is not None:
                self.storage.reset(self._replica)
            if self._observer is not None:
                self._observer.jumped(before, slot)
        self._learn(Installed(slot, chain, now_ms))

    def _on_divergence(self) -> None:
        self.needs_check = True
        self.source.wake()  # the next turn wakes the subscribers

    def _on_report(self, report: ListenerReport) -> None:
        self.counters["reports_heard"] += 1
        if not self.news.roster.heard(report, self.now_ms()):
            self.counters["reports_ignored"] += 1
        if report.helps:
            able = report.ready and not report.behind_ms and not report.leaving
            self._learn(HelperHeard(report.instance, able, self.now_ms()))
        if self._observer is not None:
            self._observer.reported(report)

    async def _reach(self, slot: int) -> None:
        """Wait until ``slot`` is applied, even if one of the listeners is closed meanwhile."""
        if self.published < slot:
            await self._slots.wait(slot)

    def _may_skip(self) -> bool:
        """True if a snapshot may replace slots without losing history or changes that the user
        wants."""
        return (self.storage is None or self.storage.may_skip) and not self.kept.is_read

    def adopt(self, data: bytes) -> None:
        """Go on from the parent listener's :meth:`capture`, unless this replica is further. Call
        this in another thread, because decoding takes long."""
        self.catching_up.arrived.append(jump_to(decode_snapshot(data), self.state, self.machine))
        with suppress(RuntimeError):  # the loop has ended meanwhile
            self._loop.call_soon_threadsafe(self.source.wake)

    # --- life cycle -------------------------------------------------------------------------

    async def run(self) -> None:
        """Follow the cluster from when the first listener joins until :meth:`stop`, then store what
        is applied. An error that stops the replica earlier is left in :attr:`failure`."""

        async def guarded(work: Callable[[], Awaitable[None]]) -> None:
            try:
                await work()
            except Exception as error:  # noqa: BLE001 - raised where the listener's block ends
                if isinstance(error, ContradictionError):
                    with anyio.CancelScope(shield=True):
                        await self._workers.run(keep_evidence, self._directory, error)
                self._end(error)
                tasks.cancel_scope.cancel()

        storage = self.storage
        try:
            await self._sharing.joined.wait()
            async with anyio.create_task_group() as tasks:
                if storage is not None:  # the writer outlives the others, to store their last slots
                    tasks.start_soon(guarded, storage.writer.run)
                async with anyio.create_task_group() as following:
                    for job in self._jobs():
                        following.start_soon(guarded, job)
                    await self._sharing.over.wait()
                    following.cancel_scope.cancel()
                if storage is not None and storage.writer.refusal is None and self.failure is None:
                    with anyio.move_on_after(STOP_DEADLINE_S):
                        await storage.writer.wait_stored(self.kept.applied)
                tasks.cancel_scope.cancel()
        finally:
            self._end(None)
            self.source.close()
            with anyio.CancelScope(shield=True):
                await self.network.archives.aclose()
                if storage is not None:
                    await storage.queries.close()

    def _jobs(self) -> Iterator[Callable[[], Awaitable[None]]]:
        yield from (self._main_loop, self.catching_up.run, self.network.serve)
        yield from (self.barrier.run, self.differences.run, self.prepared.run)
        if self.network.asks_voters:
            yield partial(self.catching_up.ask_majority, self.barrier, self.readiness)
            yield self._history.run
        if self.storage is not None and self.storage.backfill is not None:
            yield self.storage.backfill.run

    def stop(self) -> None:
        """End :meth:`run`."""
        self._sharing.joined.set()
        self._sharing.over.set()

    def _end(self, failure: Exception | None) -> None:
        if failure is not None and self.failure is None:
            log_failure(self._name, failure)
            self.failure = failure
        self.has_ended = self.needs_check = True
        self.barrier.close()
        self._sharing.ended(self.failure)


@asynccontextmanager
async def open_listener_replica(
    cluster: ClusterConfig,
    name: str,
    directory: Path | None,
    *,
    seed: int,
    network: Network,
    public: Mapping[int, bytes],
    options: ListenerOptions,
    observer: Observer | None,
    service: BaseServiceMachine | None = None,
    handover: Handover = NO_HANDOVER,
    optional: OptionalStore | None = None,
) -> AsyncIterator[ListenerReplica]:
    """Open a replica, with a store if ``directory`` is given. The caller must run the replica.
    ``public`` are the voters' public keys. Raises :class:`ConfigError`, ``SourceError`` and
    ``StoreError``."""
    limits = store_limits(options)
    store: Store | None = None
    workers, held = Workers("trex-listener"), ExitStack()
    try:
        if directory is not None:
            for each in (directory, *directory.parents):
                if is_file(each):
                    from trex_paxos.listeners.store.file import StoreError

                    raise StoreError(
                        f"{each} is a file, so the listener's directory cannot be created. Choose "
                        "another path"
                    )
            if optional is None:
                _check_no_evidence(directory)
        if directory is not None and not options.stores:
            held.enter_context(_alone_in(directory))
        elif directory is not None:
            from trex_paxos.listeners.store.database import Store
            from trex_paxos.listeners.store.file import ForeignStoreError

            store = await workers.run(
                partial(
                    Store.open,
                    voters=in_files(cluster, public),
                    history_slots=limits.history_slots,
                    history_bytes=limits.history_bytes,
                    memory_bytes=limits.memory_bytes,
                    fills=has_history(network),
                    replaces_damaged=True,
                    is_default=limits.is_default,
                    journal=cluster.journal,
                    optional=optional,
                ),
                directory / STORE_FILE,
                cluster.cluster_id_bytes,
                name,
            )
            # The evidence beside another cluster's store says nothing about this cluster.
            if optional is not None and not isinstance(store.refusal, ForeignStoreError):
                _check_no_evidence(directory)
        yield ListenerReplica(
            cluster,
            name,
            directory,
            store,
            seed=seed,
            network=network,
            options=options,
            observer=observer,
            workers=workers,
            service=service,
            handover=handover,
        )
    finally:
        if store is not None:
            await store.stalls.finish(workers, store.close)
        workers.close()
        held.close()


def _check_no_evidence(directory: Path) -> None:
    if exists(directory / EVIDENCE_FILE):
        raise ConfigError(
            f"{directory / EVIDENCE_FILE}: this listener stopped, because voters signed "
            "contradicting tips (hashes of the log). Keep the store beside this file, which may "
            "be the only copy of the data if the voters were formatted again. To find out which "
            "side is right, see docs/troubleshooting.md, A listener is stuck."
        )


@contextmanager
def _alone_in(directory: Path) -> Iterator[None]:
    """Keep other listeners out of ``directory``, with the lock that a store takes. Raises
    ``OSError``, without waiting, if another listener has the lock."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    path = directory / f"{STORE_FILE}.lock"
    path.touch(0o600)
    with path.open("r+b") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            why = f"another listener uses {directory}. Give each its own directory"
            raise OSError(why) from error
        yield


def keep_evidence(directory: Path | None, error: ContradictionError) -> None:
    """Log the slot, the two chains and the signed tips of a contradiction, and save them in the
    listener's directory for the operator."""
    tips = [
        {
            "voter": tip.voter,
            "ballot": str(tip.ballot),
            "slot": tip.slot,
            "chain": tip.chain.hex(),
            "signature": tip.signature.hex(),
        }
        for tip in error.tips
    ]
    evidence = {
        "slot": error.slot,
        "chain_held": error.chains[0].hex(),
        "chain_signed": error.chains[1].hex(),
        "tips": tips,
    }
    LOG.error("listener.contradiction", extra={"trex_fields": {"why": str(error), **evidence}})
    if directory is None:
        return
    line = msgspec.json.encode(evidence) + b"\n"
    try:
        write_whole(directory / EVIDENCE_FILE, [line], mode=0o666)
    except OSError as full:  # the evidence is logged, and the next start finds it again
        log(logging.ERROR, "listener.evidence.failed", why=str(full))
