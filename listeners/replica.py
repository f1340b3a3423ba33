"""A listener's replica, which receives slots from the network and applies them.

One task owns all of the replica's state. That task takes datagrams and catch-up answers, has the
learner put them in order, applies each slot in memory at once (``core.replica``), and notifies the
listeners. The store's thread does the storing. No subscriber or query can delay the task. Only a
store that is far behind can: memory is bounded, so the task stops reading until the backlog has
shrunk, and then catches up.

Listeners without a store share one replica (``replica_pool``), so each slot is received, verified
and applied once for all of them.

The replica's machine is the metadata alone (``machines``) or, for a read replica, a service's class
too. Each job other than applying keeps its state in a module of ``following``.
"""

from __future__ import annotations

import asyncio
import fcntl
import logging
import time
from collections import Counter, deque
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping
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
from typing import TYPE_CHECKING, Any, Final

import anyio
import anyio.abc
import msgspec

from trex_paxos.core.access import RESERVED_PREFIX, REVOKED_KEY, revoked_in
from trex_paxos.core.access.outside import NO_RULES, OutsideRules, rule_keys_in
from trex_paxos.core.chain import FixedRun, chain_start
from trex_paxos.core.cluster import ClusterConfig, ConfigError
from trex_paxos.core.levels import ETCD_LEVEL
from trex_paxos.core.machine import OWN_MACHINE
from trex_paxos.core.metadata.commands import Change
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.nodes.view import KeptViews, NodeRing, concerns_nodes
from trex_paxos.core.metadata.plans import FETCHED_PREFIX, PLAN_PREFIX, KeptPlans, Plan, probe_key
from trex_paxos.core.metadata.rings import ring_name_of
from trex_paxos.core.metadata.rings.ring import Ring
from trex_paxos.core.metadata.service_machine import BaseServiceMachine
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.core.monitoring.certificates import Standing
from trex_paxos.core.monitoring.vitals import NO_METADATA
from trex_paxos.core.replica import MachineReplica
from trex_paxos.core.snapshot import (
    NOT_FORMED,
    Snapshot,
    SnapshotError,
    decode_snapshot,
)
from trex_paxos.core.stream.freshness import LED_MS, STALE_MS, ListenerFreshness
from trex_paxos.core.stream.learner import (
    CatchupIn,
    HelperFailed,
    HelperHeard,
    Installed,
    LearnerEvent,
    RepairHeard,
    StreamIn,
    TimeIs,
    first_state,
)
from trex_paxos.core.stream.listener_faults import names_too_few
from trex_paxos.core.stream.proof import ContradictionError
from trex_paxos.core.wire.keys import KeyRing
from trex_paxos.core.wire.messages import (
    SNAPSHOT_SLOTS,
    VOTER_ID_MAX,
    AskOther,
    CatchupEntries,
    Eras,
    ListenerDigest,
    ListenerReport,
    RepairRequest,
    Seat,
    SnapshotOffer,
    StreamRun,
    StreamTip,
)
from trex_paxos.listeners.changes import (
    ChangeLog,
    Reset,
    SlotChanges,
    difference,
)
from trex_paxos.listeners.differences import Differences
from trex_paxos.listeners.following.built_rings import BuiltRings
from trex_paxos.listeners.following.catching_up import CatchingUp
from trex_paxos.listeners.following.learning import Learning
from trex_paxos.listeners.following.logs import LOG, log, log_failure
from trex_paxos.listeners.following.news import ClusterNews
from trex_paxos.listeners.following.progress import Lateness, Readiness, SlotWaiters
from trex_paxos.listeners.following.rings import UsedRings
from trex_paxos.listeners.following.sharing import ReplicaCallbacks, Sharing
from trex_paxos.listeners.machines import (
    MetadataOnly,
    followed_by,
    in_words,
    is_more_than_metadata,
    metadata_in,
)
from trex_paxos.listeners.options import ListenerOptions, Observer, store_limits
from trex_paxos.listeners.read_barrier import ReadBarrier
from trex_paxos.listeners.source.catchup import CatchupConnection, CatchupError
from trex_paxos.listeners.source.network import (
    Archives,
    Asked,
    Network,
    Newest,
    Remembering,
    Signed,
)
from trex_paxos.listeners.source.receiver import Sockets, Source
from trex_paxos.listeners.source.voter_set import Voters, in_files
from trex_paxos.listeners.view import ListenerView
from trex_paxos.runtime.aio.thread_pool import Workers
from trex_paxos.runtime.certificate_expiry import own_standing
from trex_paxos.runtime.durable import write_whole
from trex_paxos.runtime.failures import raised_again
from trex_paxos.runtime.logs import command_id, log_event, spell_out
from trex_paxos.runtime.portable import clock_ms

if TYPE_CHECKING:
    from trex_paxos.listeners.store.database import Store
    from trex_paxos.listeners.store.storage import Storage

TURN_SLOTS_MAX: Final = 256
"""Number of slots in one turn after which the replica yields to the event loop."""
SKIPPED_SLOTS: Final = 2 * SNAPSHOT_SLOTS
"""A listener that is this many slots behind, or has no slot yet, starts from the newest
snapshot.
"""
STOP_DEADLINE_S: Final = 5.0
"""How long stopping waits for the applied slots to be stored, in seconds. The next start fetches
the rest again."""
LEADER_S: Final = 0.2
"""How long a new listener listens for a leader before asking a majority how far the log goes, in
seconds.
"""
EVIDENCE_FILE: Final = "contradiction.json"
"""The file that a listener writes to its directory when stopping because voters contradicted each
other."""
STORE_FILE: Final = "store.duckdb"
PROBE_SUFFIX: Final = probe_key("").removeprefix(FETCHED_PREFIX)

_SERVICE_LOG: Final = LOG.getChild("service")
_SERVICE_LOG.addFilter(spell_out)  # the handlers of the user's program show no fields


def _log_service_warning(name: str, text: str) -> None:
    fields: dict[str, object] = {"name": name, "why": text}
    log_event(_SERVICE_LOG, logging.WARNING, "listener.service.warning", fields)


class _Jump(msgspec.Struct, frozen=True):
    """A snapshot downloaded, verified and decoded by the catch-up task."""

    snapshot: Snapshot
    state: MetadataState
    base: MetadataState
    """The state from which ``changes`` was computed."""
    changes: tuple[Change, ...]
    helper: int
    """The voter or listener that was to be asked. Another node may have offered the snapshot."""
    skips: bool
    """True if the snapshot replaces slots that could also have been fetched."""
    service: str
    """The name of the snapshot's machine if that is a service; else ""."""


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
        self._sharing = Sharing()
        self._voters = Voters(cluster, told=handover.seats)
        self._observer = observer
        self._workers = workers
        learner = msgspec.structs.replace(
            options.learner, name=name, voters=self._voters.ids, seed=seed
        )
        self.service: Final = service
        if service is not None:
            service.report_warnings_to(partial(_log_service_warning, name))
        self.may_apply = service is None
        """True if slots may be applied. For a read replica, False until a voter has confirmed that
        the cluster runs the service.
        """
        self.exclusive: AbstractContextManager[object] = nullcontext()
        """Held while the state changes. A read replica that other threads query replaces this
        context manager with a lock.
        """
        self._replica = MachineReplica[MetadataMachine](
            service or MetadataOnly(), chain_start(cluster.cluster_id_bytes)
        )
        self._eras: Eras | None = None
        """The eras that the learner, the network and the read barrier were given last."""
        self.storage: Storage | None = None
        """The storage; None for a listener without a directory."""
        if store is not None:
            from trex_paxos.listeners.store.storage import Storage

            self.storage = Storage(store, lambda: self.kept.tip)
            stored = store.load()
            if stored is not None:
                self._replica = stored.replica()
                self._voters = Voters(cluster, named=store.voters)
        replica = self._replica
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
        self.differences: Final = Differences(name, replica, states=service is not None)
        self.built: Final = BuiltRings()
        self.view = ListenerView(replica.applied, self.state, self.built, confirmed=False)
        """The newest applied slot with its state and rings. Any thread may read this attribute."""
        self.listeners_counted = 1
        """:meth:`listeners_known` as of the last turn. Any thread may read this attribute."""
        self.least_slot: Final = handover.slot
        """The slot that the parent listener had when it started this process; else 0."""
        self._plans = KeptPlans()
        self._views = KeptViews()
        self._views.jump(self.state)
        self.used_rings: Final = UsedRings(lambda: self._replica.machine, self.node_ring)
        self._unpublished_after: int | None = None
        """While a ring in use is being built: the slot that was published last."""
        self.planned_slot = 0
        """The last slot that may have changed a plan."""
        self.probed_slot = 0
        """The last slot that may have written a probe, which asks nodes to show that they run."""
        self._readiness = Readiness(handover.slot)
        self._arrived: deque[LearnerEvent | _Jump] = deque()
        """The results of the catch-up task, which only the main loop may apply."""
        self._loop = asyncio.get_running_loop()
        self.lateness: Final = Lateness()
        self._revoked: frozenset[str] = frozenset()
        self._read_revoked(self.state)
        self._rules = NO_RULES
        self._are_rules_old = True
        self._news = ClusterNews()
        self.on_listeners: Callable[[ListenerDigest], None] = lambda _: None
        """Called with the digest of the listeners in each heartbeat."""
        self._network = network
        self.asks_voters: Final = isinstance(network, Asked)
        """True if :attr:`barrier` can be used."""
        self.source: Final = network.stream(self.counters)
        self._receiver = self.source if isinstance(self.source, Source) else None
        """The same as ``source`` if the stream comes from real sockets; otherwise None."""
        if self._receiver is None:
            self._freshness = ListenerFreshness(cluster.timing, clock_ms())
        else:
            self._freshness = self._receiver.freshness
            self._receiver.is_monitor = observer is not None
        self._answered_without_age = asyncio.Event()
        self.monitors_until_s = 0.0
        """Until this time of ``time.monotonic``, the replica asks for every tip and report, even in
        a quiet stream.
        """
        archives = network.archives(self.counters, self.revoked)
        self._catching_up = CatchingUp(archives, lambda: self._voters, self._freshness)
        self._slots = SlotWaiters()
        self.barrier: Final = ReadBarrier(self._barrier_connection, self._reach, self.counters)
        if self.storage is not None and self.storage.store.fills:
            self._prepare_backfill(self.storage)
        self.source.begin(replica.applied, replica.chain)
        if handover.seats and isinstance(network, Signed):
            network.use(self._voters)
        self._use_eras()

    def _prepare_backfill(self, storage: Storage) -> None:
        """Let ``storage`` fetch the history before the first snapshot in its DuckDB file."""
        assert isinstance(self._network, Remembering)
        assert self._directory is not None
        from trex_paxos.listeners.store.backfill import Backfill

        storage.backfill = Backfill(
            self.cluster_id,
            storage.writer,
            self._network.past(Counter(), self.revoked),
            lambda: self._voters.ids,
            self._directory,
        )

    @property
    def ready(self) -> anyio.Event:
        """Set once the replica has reached :attr:`ready_slot`."""
        return self._readiness.event

    @property
    def ready_slot(self) -> int | None:
        """A slot that includes every write acknowledged before the start; None if not known."""
        return self._readiness.slot

    @property
    def is_building(self) -> bool:
        """True if the applied slots are not yet shown to the replica's users, because one of the
        :attr:`used_rings` is being built."""
        return self._unpublished_after is not None

    @property
    def published(self) -> int:
        """The newest slot that is shown to the replica's users. It lags behind the applied slot
        while a ring is being built. Reports and waits use this slot."""
        return self.kept.applied if self._unpublished_after is None else self._unpublished_after

    @property
    def led_s(self) -> float:
        """When the cluster was last known to have a leader, by ``time.monotonic``."""
        return self._news.led_s

    @property
    def commit_wait_ms(self) -> int:
        """For how long the leader has committed none of its proposals, according to the last
        heartbeat.
        """
        return self._news.commit_wait_ms

    def ring(self, name: str) -> Ring:
        """A ring of :attr:`state`; "" is the default ring. Raises ``KeyError`` for an unknown
        name."""
        machine = self._replica.machine
        ring = machine.ring_named(name)
        self.built.keep(machine.state, name, ring)  # readers need not build a second copy
        return ring

    def check(self) -> None:
        """Raise the error that stopped the replica, if any. Any thread may call this."""
        if self.failure is not None:
            raise raised_again(self.failure)

    @property
    def plans(self) -> tuple[Plan, ...]:
        """The changes of all rings that are under way."""
        return self._plans.of(self.state)

    def node_ring(self, name: str) -> NodeRing:
        """A ring of :attr:`state` with its nodes and their plans. Raises ``KeyError`` for an
        unknown name."""
        return self._views.of(self.state, name, self.ring(name), self.plans)

    def has_nodes_without_stamps(self, member: str) -> bool:
        """True if the ring of ``member`` has live nodes whose programs send no stamps (the version
        of the sender's view of the ring) with their requests and answers."""
        return self._views.has_nodes_without_stamps(ring_name_of(self.state.rings, member))

    @property
    def has_old_file(self) -> bool:
        """True if the cluster file names too few of today's voters."""
        # A replica that is not ready may still be reading about the voters of the past.
        return self.ready.is_set() and names_too_few(self._voters.cluster.voters, self.seats)

    @property
    def seats(self) -> tuple[Seat, ...]:
        """The id, disk, key and address of each voter according to the log: the current voters,
        then those of an announced change."""
        return self._voters.seats

    @property
    def voters(self) -> tuple[int, ...]:
        """The ids of the voters that can be asked."""
        return self._voters.ids

    def certificate(self) -> Standing:
        """When the listener's certificate expires, and whether it is due for renewal."""
        network = self._network
        return own_standing(network.credentials) if isinstance(network, Sockets) else Standing()

    def stream_keys(self) -> KeyRing | None:
        """The current keys of the stream, or None if the network uses no keys."""
        network = self._network
        return network.credentials.keys.stream if isinstance(network, Sockets) else None

    def past(self) -> Archives | None:
        """A new catch-up client for old slots, or None if the network offers none. The caller must
        close the client.
        """
        network = self._network
        return network.past(Counter(), self.revoked) if isinstance(network, Remembering) else None

    @property
    def machine(self) -> str:
        """The name of the cluster's state machine; "" while it is not known."""
        return followed_by(self._replica.machine) if self.may_apply else ""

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

    def revoked(self) -> frozenset[str]:
        """The serial numbers of the revoked certificates, according to :attr:`state`."""
        return self._revoked

    def _read_revoked(self, state: MetadataState) -> None:
        """Read the revocation list. If the list is unreadable, the previous list stays in force."""
        try:
            self._revoked = revoked_in(state.config.get(REVOKED_KEY))
        except ConfigError as error:
            log(logging.ERROR, "listener.revocation.unreadable", why=str(error))

    def outside_rules(self) -> OutsideRules:
        """The rules for other authorities. There are none until the replica is ready, because an
        old state may have a rule that was removed, or lack a shut-out."""
        return self._rules

    def _read_rules(self) -> None:
        self._are_rules_old = False
        if (keys := rule_keys_in(self.state)) != self._rules.keys:
            self._rules = OutsideRules(keys, self.cluster_id)
            if self._receiver is not None:
                self._receiver.trust.gate.use(self._rules)

    def age_ms(self) -> int:
        """The age of the published state (``core.stream.freshness``); -1 if no voter has confirmed
        the state since the start. Any thread may call this."""
        return self._freshness.age_ms(clock_ms())

    @property
    def trouble(self) -> str:
        """Why the state is not confirmed, and what to do; "" if all is well."""
        return self._catching_up.trouble

    @property
    def is_lost(self) -> bool:
        """True if the cause of :attr:`trouble` is that no voter can be followed."""
        return self._catching_up.is_lost

    @property
    def lacks_keys(self) -> bool:
        """True if the cause of :attr:`trouble` is a voter's key that keys.toml lacks."""
        return self._catching_up.lacks_keys

    def listeners_known(self) -> int:
        """How many listeners there are, as far as is known here."""
        is_quiet = self._receiver is not None and self._receiver.is_quiet
        return self._news.listeners(self._sharing.count, self.now_ms(), is_quiet=is_quiet)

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

    def heard_ms(self) -> int:
        """Milliseconds since a voter was last heard from; -1 if none ever was."""
        return self._catching_up.heard_ms()

    async def _main_loop(self) -> None:
        """The main loop: the only task that changes the state."""
        source = self.source
        self._learn(TimeIs(self.now_ms()))
        while True:
            # Add half a millisecond, so that the clock has surely reached the requested time.
            wake_ms = self._learning.wake_ms
            until_s = None if wake_ms is None else (wake_ms + 0.5) / 1000
            if self._receiver is not None:
                self._receiver.is_settled = self._is_settled()
            await source.wait(until_s)
            with self.exclusive:
                self._turn()
            if self.is_building:
                await self.used_rings.make_ready()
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
        learning.use_upstream(0 if self._receiver is None else self._receiver.upstream())
        before = self.kept.applied
        try:
            self._take_catchups(enough)
            self._take_datagrams(enough)
            now_ms = self.now_ms()
            if learning.wake_ms is not None and now_ms >= learning.wake_ms:
                self._learn(TimeIs(now_ms))
            if self._arrived:
                source.wake()
        finally:
            if self.kept.applied == before or self.used_rings.are_ready():
                self._publish()
            else:
                self._unpublished_after = before

    def _take_catchups(self, enough: int) -> None:
        """Process the results of the catch-up task, until the slot ``enough`` is reached."""
        while self._arrived and self._learning.state.slot < enough:
            event = self._arrived.popleft()
            if isinstance(event, _Jump):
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
        if self.may_apply:
            is_stale = self._freshness.is_stream_stale(clock_ms())
            self._learn(StreamIn(sender, message, self.now_ms(), is_stale))
            self._catching_up.detours.heard_s = time.monotonic()

    def _on_heartbeat(self, sender: int, message: StreamTip) -> None:
        digest = message.digest
        self._news.hear(message)
        # other voters may be on a new disk
        if message.leading or (digest.machine and message.tip_slot):
            self._on_machine(digest.machine)
        age_ms = self._freshness.hear_tip(sender, message, clock_ms())
        self._on_stream(sender, message)
        if message.leading and 0 <= age_ms < LED_MS and self.may_apply:
            # Slots that a new leader proposes again may have been acknowledged by the previous
            # leader.
            self._readiness.require(max(message.tip_slot, digest.proposed))
        if self._receiver is not None and (helper := self._receiver.helper_in(message)):
            self._learn(HelperHeard(helper.instance, able=True, now_ms=self.now_ms()))
        self.differences.hear(digest.agreed)
        self.on_listeners(digest.listeners)
        if self._observer is not None:
            self._observer.heard(sender, message)

    async def _ask_majority(self) -> None:
        """Find :attr:`ready_slot` by a read barrier, unless a leader is heard first. Later, ask a
        majority whenever polls cannot confirm the state, because the voters are of 0.5.0 or older.
        """
        with suppress(anyio.ClosedResourceError):
            with self._readiness.asking:
                await anyio.sleep(LEADER_S)
                self._readiness.require(await self._confirm_by_barrier())
            while True:
                await self._answered_without_age.wait()
                with anyio.move_on_after(STALE_MS / 1000):
                    await self._confirm_by_barrier()
                self._answered_without_age.clear()

    async def _confirm_by_barrier(self) -> int:
        """Have a majority confirm the state. Returns the confirmed slot."""
        asked_ms = clock_ms()
        slot = await self.barrier.passed()
        self._freshness.hear_answer(voter=0, slot=slot, age_ms=0, asked_ms=asked_ms)
        self.source.wake()
        return slot

    def _on_machine(self, name: str) -> None:
        """Note that a voter that holds the cluster's data runs the machine ``name``; "": no
        service. Raises :class:`ConfigError` if this is a read replica of anything else."""
        machine = self._replica.machine
        if isinstance(machine, MetadataOnly):
            before = machine.followed
            machine.hear(name)
            if before != machine.followed == OWN_MACHINE:
                log(logging.WARNING, "listener.metadata.absent", why=NO_METADATA)
        elif not self.may_apply:
            if name != machine.name:
                raise ConfigError(
                    f"{self._name} is a read replica of {in_words(machine.name)}, but the cluster "
                    f"runs {in_words(name)}. Give open_replica the class that the voters run, or "
                    "the file of another cluster. open_listener needs no class"
                )
            self.may_apply = True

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
            self._catching_up.want(wanted)
        self._learning.wake_ms = effects.wake_ms

    def _apply(self, run: FixedRun) -> None:
        replica, storage = self._replica, self.storage
        machine = replica.machine
        traced = LOG.isEnabledFor(logging.DEBUG)
        try:
            for slot, data, _ in replica.apply(run):
                changes, machine.changes = machine.changes, ()  # not every slot reaches the machine
                if changes:
                    self.kept.add(SlotChanges(slot, changes, *replica.who_wrote(data)), len(data))
                    of_nodes = []
                    for change in changes:
                        if concerns_nodes(change):
                            of_nodes.append(change)
                        elif change.key == REVOKED_KEY:
                            self._read_revoked(machine.state)
                        elif change.key.startswith(RESERVED_PREFIX):
                            self._are_rules_old = True
                    if of_nodes:
                        self._note_nodes(machine.state, of_nodes)
                elif not self.revisions_from[0] and machine.level >= ETCD_LEVEL:
                    self.revisions_from = slot, ()
                if storage is not None:
                    storage.add(replica, data, changes)
                if traced and replica.value.sequence:
                    name = command_id(replica.value.session, replica.value.sequence)
                    log(logging.DEBUG, "listener.command.applied", command=name, slot=slot)
        finally:  # also after TooOld. Set state before applied, because other threads read both
            self.state = machine.state
            self.kept.applied = replica.applied
            self._show()
        if replica.eras is not self._eras:
            self._use_eras()
        if self._observer is not None:
            self._observer.delivered(run)

    def _show(self) -> None:
        """Replace :attr:`view`."""
        if self.state.rings is not self.view.state.rings:
            self.built.forget_deleted(self.state)
        is_ready = self.ready.is_set()
        self.view = ListenerView(self.kept.applied, self.state, self.built, confirmed=is_ready)
        if is_ready and self._are_rules_old:
            self._read_rules()

    def _note_nodes(self, state: MetadataState, changes: list[Change]) -> None:
        """Update the views of the rings with ``changes``, which concern the nodes of data stores or
        planned changes of rings, and belong to the slot of ``state``."""
        self._views.follow(state, changes)
        for change in changes:
            is_plan = change.key.startswith(PLAN_PREFIX)
            if is_plan:
                self.planned_slot = state.slot
            elif change.new is not None and change.key.endswith(PROBE_SUFFIX):
                self.probed_slot = state.slot
            if is_plan or change.kind == "member" or state.nodes:
                self._sharing.plans_changed = True

    def _use_eras(self) -> None:
        """From the next slot on, receive from, ask and trust the voters that the applied log
        names."""
        eras = self._eras = self._replica.eras
        if eras is None:
            return
        self._voters = self._voters.after(eras, self._replica.genesis or NOT_FORMED)
        self._learning.use_voters(self._voters.ids)
        if isinstance(self._network, Signed):
            self._network.use(self._voters)
        self.barrier.use(eras.now)

    def _publish(self) -> None:
        """Pass the newly applied slots to the DuckDB file, to waiting calls and to subscribers."""
        kept = self.kept
        applied = kept.applied
        tip = max(self._learning.state.tip, self._catching_up.detours.tip, applied)
        if self.storage is not None:
            self.storage.flush(self._replica, tip)
        kept.tip = max(kept.tip, tip)
        self.lateness.moved(applied, tip, self.now_ms)
        self._freshness.reached(applied)
        self._slots.reached(applied)
        self.listeners_counted = self.listeners_known()
        if self._readiness.reached(applied):
            self._show()
            log(logging.INFO, "listener.ready", name=self._name, applied=applied, tip=tip)
        self._sharing.moved()

    def _install(self, jump: _Jump) -> None:
        """Replace the state with a snapshot in one step, unless the stream has overtaken the
        snapshot. The snapshot is also dropped, as a failed catch-up, if it skips slots that could
        be fetched and whose changes are wanted by now."""
        now_ms = self.now_ms()
        if jump.skips and not self._may_skip:  # this may have changed during the download
            self._learn(HelperFailed(jump.helper, now_ms))
            return
        self._on_machine(jump.service)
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
            self.differences.use(self._replica)
            self._views.jump(machine.state)
            self.state = machine.state
            self.revisions_from = jump.state.revision, jump.state.deleted
            self._read_revoked(jump.state)
            self._are_rules_old = True
            self._use_eras()
            self.source.begin(slot, chain)
            self.kept.add(Reset(before, slot, changes), 0)
            if self.state.nodes or jump.base.nodes:
                self.planned_slot = self.probed_slot = self.state.slot
                self._sharing.plans_changed = True
            self.kept.applied = slot
            self._show()
            self.counters["resets"] += 1
            log(logging.INFO, "listener.reset", from_slot=before, to_slot=slot)
            if self.storage is not None:
                self.storage.reset(self._replica)
            if self._observer is not None:
                self._observer.jumped(before, slot)
        self._learn(Installed(slot, chain, now_ms))

    def _on_report(self, report: ListenerReport) -> None:
        self.counters["reports_heard"] += 1
        if not self._news.roster.heard(report, self.now_ms()):
            self.counters["reports_ignored"] += 1
        if report.helps:
            able = report.ready and not report.behind_ms and not report.leaving
            self._learn(HelperHeard(report.instance, able, self.now_ms()))
        if self._observer is not None:
            self._observer.reported(report)

    # --- catch-up ---------------------------------------------------------------------------

    async def _catch_up(self) -> None:
        """Run the learner's catch-up requests one at a time, and give the learner a result for
        each.
        """
        while True:
            wanted = await self._catching_up.next_wanted()
            try:
                event = await self._fetch(wanted.helper, wanted.first)
            except (CatchupError, SnapshotError) as error:
                self.counters["catchup_failed"] += 1
                log(
                    logging.INFO,
                    "listener.catchup.failed",
                    helper=wanted.helper,
                    first=wanted.first,
                    reason=str(error),
                )
                event = HelperFailed(wanted.helper, self.now_ms())
            self._arrived.append(event)
            self.source.wake()
            self._catching_up.log_trouble(self.kept.applied)

    def _barrier_connection(self) -> CatchupConnection:
        """A new connection on which a linearizable read asks a voter for its highest accepted
        slot."""
        assert isinstance(self._network, Asked), "barrier() looked"
        return self._network.conversation(self.counters, self.revoked)

    async def _reach(self, slot: int) -> None:
        """Wait until ``slot`` is applied, even if one of the listeners is closed meanwhile."""
        if self.published < slot:
            await self._slots.wait(slot)

    async def _serve_listeners(self) -> None:
        """Serve catch-up and the stream to other listeners, if that is enabled, and receive the
        stream by unicast when needed, until cancelled."""
        await self._network.help(self.revoked)

    @property
    def _may_skip(self) -> bool:
        """True if a snapshot may replace slots without losing history or changes that the user
        wants."""
        return (self.storage is None or self.storage.may_skip) and not self.kept.is_read

    async def _fetch(self, helper: int, first: int) -> LearnerEvent | _Jump:
        skip = (
            isinstance(self._catching_up.archives, Newest)
            and helper <= VOTER_ID_MAX
            and (first == 1 or self._learning.state.tip - first >= SKIPPED_SLOTS)
            and self._may_skip
        )
        asked_ms = clock_ms()
        archives, sender, answer = await self._catching_up.ask(helper, first, skip=skip)
        match answer:
            case AskOther():
                return CatchupIn(helper, answer, self.now_ms())
            case CatchupEntries():
                return self._on_entries(helper, sender, answer, asked_ms)
            case SnapshotOffer():
                if answer.machine:
                    self._on_machine(answer.machine)
                data = await self._catching_up.download(archives, sender, answer)
                return await self._prepare_jump(helper, answer, data, skips=skip)

    def _on_entries(
        self, helper: int, sender: int, answer: CatchupEntries, asked_ms: int
    ) -> LearnerEvent:
        """The learner's event for the entries that ``sender`` gave. ``helper`` is the voter or
        listener that the learner wanted to ask. The event reports a failure if this replica may not
        apply slots yet, because the cluster's state machine is not confirmed."""
        if answer.machine and answer.tip.slot and sender <= VOTER_ID_MAX:
            self._on_machine(answer.machine)
        if not self.may_apply:
            return HelperFailed(helper, self.now_ms())
        if sender <= VOTER_ID_MAX or answer.values:  # else that listener may be cut off too
            self._catching_up.detours.heard_s = time.monotonic()
        if sender > VOTER_ID_MAX:  # only a voter is trusted to tell the age
            return CatchupIn(helper, answer, self.now_ms())
        is_stale = self._freshness.hear_answer(sender, answer.tip.slot, answer.age_ms, asked_ms)
        if answer.age_ms is None and self._freshness.is_stream_stale(asked_ms):
            self._answered_without_age.set()
        return CatchupIn(helper, answer, self.now_ms(), is_stale)

    async def _prepare_jump(
        self, helper: int, offer: SnapshotOffer, data: bytes, *, skips: bool
    ) -> _Jump:
        """Decode a snapshot in a thread, so that the main loop only has to swap the state. Returns
        the decoded state with its changes. ``helper`` is the node that was asked, and ``skips``
        says that the snapshot replaces slots that could also have been fetched."""
        decode = partial(_decode_jump, machine=self.machine, helper=helper, skips=skips)
        jump = await self._workers.run(decode, offer, data, self.state)
        if self.service is not None:
            self._on_machine(jump.service)
            await self._workers.run(self.service.prepare_restore, jump.snapshot.machine)
        return jump

    def adopt(self, data: bytes) -> None:
        """Go on from the parent listener's :meth:`capture`, unless this replica is further. Call
        this in another thread, because decoding takes long."""
        snapshot, base = decode_snapshot(data), self.state
        state, service = metadata_in(snapshot.machine, self.machine)
        changes = difference(base, state)
        jump = _Jump(snapshot, state, base, changes, helper=0, skips=False, service=service)
        self._arrived.append(jump)
        with suppress(RuntimeError):  # the loop has ended meanwhile
            self._loop.call_soon_threadsafe(self.source.wake)

    # --- life cycle -------------------------------------------------------------------------

    async def run(self) -> None:
        """Follow the cluster from when the first listener joins until :meth:`stop`, then store what
        is applied. An error that stops the replica earlier is left in :attr:`failure`."""

        async def guarded(
            work: Callable[[], Coroutine[Any, Any, None]], scope: anyio.CancelScope
        ) -> None:
            try:
                with scope:
                    await work()
            except Exception as error:  # noqa: BLE001 - raised where the listener's block ends
                if isinstance(error, ContradictionError):
                    with anyio.CancelScope(shield=True):
                        await self._workers.run(keep_evidence, self._directory, error)
                self._end(error)
                tasks.cancel_scope.cancel()

        storage, scopes = self.storage, tuple(anyio.CancelScope() for _ in range(7))
        try:
            await self._sharing.joined.wait()
            async with anyio.create_task_group() as tasks:
                if storage is not None:
                    tasks.start_soon(guarded, storage.writer.run, anyio.CancelScope())
                tasks.start_soon(guarded, self._main_loop, scopes[0])
                tasks.start_soon(guarded, self._catch_up, scopes[1])
                tasks.start_soon(guarded, self._serve_listeners, scopes[2])
                tasks.start_soon(guarded, self.barrier.run, scopes[3])
                tasks.start_soon(guarded, self.differences.run, scopes[5])
                if self.asks_voters:
                    tasks.start_soon(guarded, self._ask_majority, scopes[6])
                if storage is not None and storage.backfill is not None:
                    tasks.start_soon(guarded, storage.backfill.run, scopes[4])
                await self._sharing.over.wait()
                for scope in scopes:
                    scope.cancel()
                if storage is not None and storage.writer.refusal is None and self.failure is None:
                    with anyio.move_on_after(STOP_DEADLINE_S):
                        await storage.writer.wait_stored(self.kept.applied)
                tasks.cancel_scope.cancel()
        finally:
            self._end(None)
            self.source.close()
            with anyio.CancelScope(shield=True):
                await self._catching_up.archives.aclose()
                if storage is not None:
                    await storage.queries.close()

    def stop(self) -> None:
        """End :meth:`run`."""
        self._sharing.joined.set()
        self._sharing.over.set()

    def _end(self, failure: Exception | None) -> None:
        if failure is not None and self.failure is None:
            log_failure(self._name, failure)
            self.failure = failure
        self.has_ended = True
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
                if each.is_file():
                    from trex_paxos.listeners.store.file import StoreError

                    raise StoreError(f"{each} is a file. The directory of a listener is a folder")
            if (directory / EVIDENCE_FILE).exists():
                raise ConfigError(
                    f"{directory / EVIDENCE_FILE}: this listener stopped, because voters signed "
                    "contradicting tips. Find out which disk or voter is wrong. Then delete this "
                    "file and the store beside it."
                )
        if directory is not None and not options.stores:
            held.enter_context(_alone_in(directory))
        elif directory is not None:
            from trex_paxos.listeners.store.database import Store

            store = await workers.run(
                partial(
                    Store.open,
                    voters=in_files(cluster, public),
                    history_slots=limits.history_slots,
                    history_bytes=limits.history_bytes,
                    memory_bytes=limits.memory_bytes,
                    fills=isinstance(network, Remembering),
                    replaces_damaged=True,
                    is_default=limits.is_default,
                    journal=cluster.journal,
                ),
                directory / STORE_FILE,
                cluster.cluster_id_bytes,
                name,
            )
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
            await workers.run(store.close)
        workers.close()
        held.close()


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


def _decode_jump(
    offer: SnapshotOffer,
    data: bytes,
    base: MetadataState,
    *,
    machine: str,
    helper: int,
    skips: bool,
) -> _Jump:
    """Decode the snapshot ``data`` of the cluster's ``machine``, in a thread. Returns its state
    with the changes from ``base``; ``helper`` and ``skips`` are only copied into the result. Raises
    :class:`SnapshotError` if ``data`` is damaged or does not match ``offer``."""
    snapshot = decode_snapshot(data)
    if (snapshot.slot, snapshot.chain) != (offer.slot, offer.chain):
        raise SnapshotError(f"it is at slot {snapshot.slot}, offered was {offer.slot}")
    state, service = metadata_in(snapshot.machine, machine)
    return _Jump(snapshot, state, base, difference(base, state), helper, skips, service)
