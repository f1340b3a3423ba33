"""A throw-away cluster in the event loop of a test.

The voters run the real protocol, with TLS and synced journals, on loopback ports that are reserved
for the cluster. Listeners get the stream by unicast. Everything that the cluster opens or writes is
closed or deleted at the end of the block.
"""

from __future__ import annotations

import asyncio
import functools
import itertools
import tempfile
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    asynccontextmanager,
    closing,
    contextmanager,
    suppress,
)
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeAlias, TypeVar

import anyio

import trex_paxos
from trex_paxos.add_ons import load_add_on, service_machine_for
from trex_paxos.admin.cluster_init import VOTER_COUNTS, cluster_file, format_voters
from trex_paxos.admin.ports import PortBlock
from trex_paxos.client.api import Client, connect
from trex_paxos.client.driver.driver import Driver, open_driver
from trex_paxos.client.leases import HeldLease
from trex_paxos.client.locks import HeldClaim
from trex_paxos.core.access import voter_name
from trex_paxos.core.credentials import FOLDER
from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.machine import Machine
from trex_paxos.core.metadata.calls import ServiceRaise, encode_request
from trex_paxos.core.metadata.commands import LeaseExpire, Reason
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.paxos.algorithm import window_left
from trex_paxos.core.paxos.state import Follower, Leader, Polling, Propose, Tick
from trex_paxos.core.request_errors import NoQuorum, Rejected
from trex_paxos.core.wire.messages import Kind, Value, encode_value
from trex_paxos.runtime.aio.own_task import in_own_task
from trex_paxos.runtime.identity.cluster_file import ADMIN, read_cluster
from trex_paxos.testing.archive import ArchiveTask
from trex_paxos.testing.certificates import make_timeless_authority
from trex_paxos.testing.group import VoterGroup
from trex_paxos.voters.server.startup import open_voter
from trex_paxos.voters.server.status import wall_ms
from trex_paxos.voters.server.voter import Voter

if TYPE_CHECKING:
    from trex_paxos.listeners import ReadReplica
    from trex_paxos.listeners.listener import Listener

DEADLINE_S: Final = 30.0
"""Default for the longest wait of a method of the cluster, in seconds."""
TIMING: Final = {"tick_ms": 10}
"""Elections take half as long as by default."""
JOURNAL: Final = {"segment_bytes": 1 << 20}
"""Small journal segments, because each start of a voter allocates a segment."""
HURRIED_POLLS: Final = 20
"""How often the first election is brought forward, before the election is left to the voters'
timers."""
POLL_S: Final = 0.005
"""Seconds between two attempts to bring the first election forward."""

T = TypeVar("T")
Options: TypeAlias = dict[str, Any]


class NotRestorable(AssertionError, BaseTrexError):  # noqa: N818 - a finding, not an error of the program
    """A command has left a service in a state that a snapshot cannot restore.

    The message names the method and the value.

    A test cluster checks the state after each command at first. It stops once the state, or one
    bucket of a sharded service, reaches about 16 kB (256 kB with SQLite), or after 50 to 100
    commands: the smaller the state, the more commands are checked. It then checks once more when it
    closes, but that check cannot name the method. The check calls your own ``snapshot``, and calls
    ``restore`` in another process.
    """


class _StateCheck(Protocol):
    """The check of a service's state after each command."""

    def machine(self) -> Machine: ...

    def check_rest(self) -> None: ...


class _Services(Protocol):
    """The module ``trex_paxos.service.testing.cluster``."""

    def checked_level(self, service: type, level: int | None) -> int: ...

    def state_check(self, service: type, report: Callable[[str], None]) -> _StateCheck: ...

    async def take_buckets(self, cluster: InProcessCluster) -> None: ...


def _services() -> _Services:
    """Load the part of the service add-on that a cluster with a service needs. Raises
    ``AddOnMissingError`` if the add-on is not installed."""
    module: _Services = load_add_on("service.testing.cluster")
    return module


class InProcessCluster:
    """A running test cluster, which opens clients and simulates faults. See :func:`open_cluster`.

    The clients and listeners that it opens stay open until the cluster closes.

    The methods that stop, start, cut off or heal voters return only once the cluster has settled,
    so your test needs no sleeps. If the connected voters are a majority, they then follow one
    leader and have caught up with it. Otherwise, there is no leader.

    Those methods raise ``TimeoutError`` after ``deadline_s`` seconds, :class:`VoterFailedError` if
    a voter has stopped itself, and :class:`NotRestorable` if a snapshot cannot restore the
    service's state.
    """

    def __init__(
        self,
        config_path: Path,
        machine: Callable[[], Machine],
        service: type | None,
        deadline_s: float,
        *,
        check_state: bool = True,
    ) -> None:
        self._config_path = config_path
        self._loop = asyncio.get_running_loop()
        self.deadline_s: Final = deadline_s
        self._config = read_cluster(config_path)
        self.voter_ids: Final = self._config[0].voter_ids
        self._faults: list[str] = []
        self._check: _StateCheck | None = None
        if service and check_state:
            self._check = _services().state_check(service, self._faults.append)
        self._machine = self._check.machine if self._check else machine
        self._service = service
        self._group = VoterGroup(self._open_voter, deadline_s)
        self._changing = asyncio.Lock()
        self._opened = AsyncExitStack()
        self._clients: list[Client] = []
        self._numbers = itertools.count(1)
        self._is_closed = False

    @property
    def config_path(self) -> Path:
        """The path of the cluster file. The credentials are beside that file, where every program
        looks for them."""
        self._check_loop()
        return self._config_path

    def credentials(self, name: str = ADMIN) -> Path:
        """The credentials directory of ``name``, such as "admin", "listener" or "voter-1"."""
        return self.config_path.parent / FOLDER / name

    @property
    def service_class(self) -> type[Any]:
        """The class of the service. Raises ``ValueError`` if the cluster runs none."""
        if self._service is None:
            raise ValueError(
                "This cluster is not running a service. Open it with service=YourClass, or mark "
                "the test: @pytest.mark.trex(service=YourClass)"
            )
        return self._service

    # --- what uses the cluster --------------------------------------------------------------

    async def client(self, **options: Any) -> Client:  # noqa: ANN401
        """Open a new client of this cluster. ``options`` are passed to :func:`connect`."""
        self._clients.append(await self._keep(connect, ADMIN, options))
        return self._clients[-1]

    async def service(self, **options: Any) -> Any:  # noqa: ANN401
        """Open a proxy that calls the service. ``options`` are passed to ``connect_service``."""
        opener = functools.partial(trex_paxos.connect_service, self.service_class)
        return await self._keep(opener, ADMIN, options)

    async def driver(self, **options: Any) -> Driver:  # noqa: ANN401
        """Open a :class:`Driver`, the client that sends commands to your own :class:`Machine`.

        ``options`` are passed to ``open_driver``.
        """
        return await self._keep(open_driver, ADMIN, options)

    async def listener(self, **options: Any) -> Listener:  # noqa: ANN401
        """Open a new listener, and wait until it has applied all earlier writes.

        ``options`` are passed to :func:`open_listener`. To use SQL, pass a ``directory``.
        For example:

            client = await cluster.client()
            await client.put("colour", "blue")
            listener = await cluster.listener()
            assert listener.state.config["colour"].value == "blue"
        """
        options.setdefault("name", f"listener-{next(self._numbers)}")
        listener = await self._keep(trex_paxos.open_listener, "listener", options)
        await listener.barrier(self.deadline_s)
        await listener.wait_ready(self.deadline_s)  # a barrier may pass a moment earlier
        return listener

    async def replica(self, **options: Any) -> ReadReplica[Any]:  # noqa: ANN401
        """Open a local copy of the service, and wait until it has applied all earlier calls.

        ``options`` are passed to ``open_replica``.
        """
        options.setdefault("name", f"replica-{next(self._numbers)}")
        opener = functools.partial(trex_paxos.open_replica, self.service_class)
        replica = await self._keep(opener, "listener", options)
        await replica.barrier(self.deadline_s)
        return replica

    async def raise_service_level(self, level: int | None = None) -> None:
        """Raise the service to ``level``, or to the highest level of the service's class. Unlike
        `trex upgrade raise`, this does not wait seconds for the reports of read replicas."""
        service = self.service_class
        level = _services().checked_level(service, level)
        command = encode_request(ServiceRaise(level))
        async with self._change(()):
            with self._waiting(f"The service has not reached level {level}"):
                async with asyncio.timeout(self.deadline_s):
                    while (leader := await self._leader()).replica.service_level < level:
                        await self._propose(leader, command)

    async def _propose(self, leader: Voter, command: bytes) -> None:
        """Propose a command in the leader's own name, and wait until the command's slot is decided
        or the leader has changed."""
        ballot = leader.state.leader

        def is_deposed() -> bool:
            return leader.state.leader != ballot

        await self._group.until(lambda: is_deposed() or window_left(leader.state)[0] > 0)
        role = leader.state.role
        if isinstance(role, Leader):
            value = Value(Kind.ENGINE, role.ballot, wall_ms(), command=command)
            leader.inject(Propose((encode_value(value),)))
            await self._group.until(lambda: is_deposed() or _is_at(leader, role.next_slot))

    async def _keep(
        self, opener: Callable[..., AbstractAsyncContextManager[T]], name: str, options: Options
    ) -> T:
        """Call ``opener`` with the cluster's configuration, the credentials ``name`` and
        ``options``, and return what it opens. That stays open until the cluster closes."""
        self._check_open()
        options.setdefault("credentials", self.credentials(name))
        return await self._opened.enter_async_context(opener(self._config, **options))

    # --- faults -----------------------------------------------------------------------------

    async def leader(self) -> int:
        """Return the leader's id. Raises :class:`NoQuorum`, without waiting, if too few voters are
        running and connected."""
        return (await self._leader()).config.voter

    async def stop_leader(self) -> int:
        """Simulate a crash of the leader, as :meth:`stop` does, and return that voter's id.

        With a blocking cluster, leave out ``await``. For example:

            crashed = await cluster.stop_leader()
            assert await cluster.leader() != crashed
            await cluster.start(crashed)
        """
        await self.stop(leader := await self.leader())
        return leader

    async def stop(self, voter: int) -> None:
        """Simulate a crash of a voter: its connections break, and it does not hand over leadership.

        Its files are kept, so that :meth:`start` can restart it.
        """
        async with self._change([voter]):
            if voter in self._group.running:
                self._group.cut_off(voter)
                for failure in await self._group.crash(voter):
                    raise failure

    async def start(self, *voters: int) -> None:
        """Restart the given stopped voters, or by default all stopped voters. Each gets a new state
        machine, and recovers from its files."""
        async with self._change(voters):
            for voter in voters or self.voter_ids:
                if voter not in self._group.running:
                    await self._group.start(voter)

    async def cut_off(self, voter: int) -> None:
        """Simulate a network partition between one voter and the other voters.

        The voter keeps running, and clients can still reach it. The partition lasts until you call
        :meth:`heal` or :meth:`stop`. With a blocking cluster, leave out ``await``. For example:

            isolated = await cluster.leader()
            await cluster.cut_off(isolated)
            assert await cluster.leader() != isolated
            await cluster.heal()
        """
        async with self._change([voter]):
            if len(self.voter_ids) == 1:
                raise ValueError(
                    "This cluster has one voter, so there is no other to cut it off from. Open the "
                    "cluster with voters=3, or use stop()"
                )
            if voter not in self._group.running:
                raise ValueError(f"Voter {voter} is stopped. Start it before you cut it off")
            self._group.cut_off(voter)

    async def heal(self, *voters: int) -> None:
        """Undo :meth:`cut_off` for the given voters, or by default for all voters."""
        async with self._change(voters):
            for voter in voters or self.voter_ids:
                self._group.heal(voter)

    async def end_lease(self, lease: int | HeldLease | HeldClaim) -> None:
        """End a lease now, to test how your code handles losing a lease, a lock or an election.

        The keys, members and locks that are attached to the lease are removed too. A holder that
        uses a client from :meth:`client` finds out immediately, and any other holder by its next
        renewal. For example:

            client = await cluster.client()
            async with client.lease(ttl_ms=10_000) as lease:
                await client.put("workers/7", "alive", lease=lease.id)
                await cluster.end_lease(lease)
                assert not lease.held
                assert await client.get("workers/7") is None

        - ``lease``: a lease's id, or the object that ``lease()``, ``lock()`` or ``election()``
          yields.

        Raises :class:`Rejected` with the reason ``lease_not_found`` if there is no such lease.
        """
        number = lease_id(lease)
        await self._leader()
        async with connect(self._config, self.credentials(), deadline_s=self.deadline_s) as admin:
            try:
                await admin.revoke(number)
            except Rejected as error:
                if error.reason != Reason.INVALID:
                    raise
                await admin.execute(LeaseExpire(number))  # a node's lease cannot be revoked
        for client in self._clients.copy():
            with suppress(Rejected):  # the rejection tells the client that the lease is gone
                await client.revoke(number, deadline_s=self.deadline_s)

    @asynccontextmanager
    async def _change(self, voters: Iterable[int]) -> AsyncIterator[None]:
        """A block that starts, stops or otherwise changes ``voters``. Only one such block runs at a
        time. Afterwards, wait until the cluster has settled. Raises ``ValueError`` for an unknown
        voter."""
        for voter in voters:
            if voter not in self.voter_ids:
                known = ", ".join(map(str, self.voter_ids))
                raise ValueError(f"There is no voter {voter!r}. The cluster has {known}")
        async with self._changing:
            self._check_open()
            self._raise_fault()
            yield
            await self._settle()

    # --- waiting ----------------------------------------------------------------------------

    @property
    def _has_majority(self) -> bool:
        return 2 * len(self._group.connected) > len(self.voter_ids)

    async def _leader(self) -> Voter:
        self._check_open()
        for voter in self._group.running.values():
            if voter.failure is not None:
                raise voter.failure
        if not self._has_majority:
            raise NoQuorum(
                f"No voter can lead: only {len(self._group.connected)} of {len(self.voter_ids)} "
                "are running and connected. Call start() or heal() first"
            )
        with self._waiting("The voters have not agreed on a leader"):
            return await self._group.leader()

    async def _settle(self) -> None:
        group, leader = self._group, None
        if self._has_majority:
            leader = await self._leader()
            slot = leader.state.fixed
            with self._waiting(f"Not all connected voters have applied slot {slot}"):
                await group.until(lambda: all(_is_at(each, slot) for each in group.connected))
        outside = [v for v in group.running.values() if not leader or v not in group.connected]
        with self._waiting("A voter without a majority has not stepped down"):
            await group.until(lambda: not any(isinstance(v.state.role, Leader) for v in outside))

    @contextmanager
    def _waiting(self, what: str) -> Iterator[None]:
        try:
            yield
        except TimeoutError:
            raise TimeoutError(
                f"{what} within {self.deadline_s:g} s. See the log of `trex.voter`. If the machine "
                "is only slow, open the cluster with a larger deadline_s"
            ) from None

    def _check_open(self) -> None:
        if self._is_closed:
            raise RuntimeError("This cluster is closed. Open a new one.")
        self._check_loop()

    def _check_loop(self) -> None:
        if not (self._is_closed or self._loop.is_running()) and asyncio._get_running_loop():  # noqa: SLF001
            raise RuntimeError(
                "This cluster belongs to another event loop, which is not running, so its voters "
                "cannot answer. Open it in the loop of the test, or use open_cluster_blocking"
            )

    def _raise_fault(self) -> None:
        """Raise :class:`NotRestorable` if the check has found a state that a snapshot cannot bring
        back. A fault is raised only once."""
        __tracebackhide__ = True
        if self._faults:
            raise NotRestorable(
                f"{self._faults.pop()}\nCorrect the class. To test it as it is, open the cluster "
                "with check_state=False"
            )

    async def _finish_check(self) -> None:
        __tracebackhide__ = True
        if self._check is not None:
            self._check.check_rest()
        self._raise_fault()

    # --- beginning and end ------------------------------------------------------------------

    def _open_voter(self, voter: int) -> AbstractAsyncContextManager[Voter]:
        return open_voter(
            self._config,
            voter,
            machine=self._machine(),
            credentials=self.credentials(voter_name(voter)),
            _archive=ArchiveTask,
            _starts_empty=True,
        )

    @asynccontextmanager
    async def _running(self) -> AsyncIterator[None]:
        try:
            for voter in self.voter_ids:
                await self._group.start(voter)
            await self._hurry_election()
            await self._settle()
            async with self._opened:
                try:
                    yield
                finally:
                    self._is_closed = True
        finally:
            with anyio.CancelScope(shield=True):
                failures = await self._group.crash()
        for failure in failures:
            raise failure
        await self._finish_check()

    async def _hurry_election(self) -> None:
        """Put the clock of the first voter forward to that voter's next election timeout, until an
        election begins. The protocol allows any clock."""
        voters = self._group.connected
        for _ in range(HURRIED_POLLS):
            if not all(isinstance(each.state.role, Follower | Polling) for each in voters):
                return
            state = voters[0].state
            for _ in range(state.deadline - state.tick):
                voters[0].inject(Tick())
            await asyncio.sleep(POLL_S)


def _is_at(voter: Voter, slot: int) -> bool:
    """True if the voter has applied ``slot``, and the feature level with which a cluster begins."""
    return voter.replica.applied >= slot and voter.replica.level >= voter.replica.level_first


def lease_id(lease: int | HeldLease | HeldClaim) -> int:
    """The id of a lease, or of the lease of a lock. Raises ``TypeError`` for any other argument."""
    if isinstance(lease, HeldClaim):
        lease = lease._lease  # noqa: SLF001
    if isinstance(lease, HeldLease):
        return lease.id
    if type(lease) is not int:
        raise TypeError(f"lease must be the id of a lease, a held lease or a lock, not {lease!r}")
    return lease


@in_own_task
async def open_cluster(
    voters: int = 1,
    *,
    service: type | None = None,
    level: int | None = None,
    machine: Callable[[], Machine] | None = None,
    deadline_s: float = DEADLINE_S,
    buckets: bool = True,
    check_state: bool = True,
) -> AsyncIterator[InProcessCluster]:
    """Run a new, empty cluster in this event loop, for a test.

    Use it with ``async with``. The cluster has a leader when the block starts, and its files are
    deleted when the block exits. Synchronous tests use :func:`open_cluster_blocking`. For example:

        async with open_cluster(voters=3) as cluster:
            client = await cluster.client()
            await client.put("colour", "blue")
            await cluster.stop_leader()
            assert (await client.get("colour")).value == "blue"

    - ``voters``: how many voters to run: 1, 3, 5 or 7.
    - ``service``: a class to replicate in addition to TRex's keys, members, leases and locks.
    - ``level``: the service level, which decides which ``@command(level=N)`` methods can run.
      Defaults to the highest level that the class supports.
    - ``machine``: a class or function that creates your own :class:`Machine`, and is called each
      time that a voter starts. With ``machine``, the cluster has no keys, members, leases or locks.
    - ``deadline_s``: the timeout of each wait in the cluster's methods.
    - ``buckets``: a sharded ``service`` divides its data into 256 buckets, which can be spread over
      several clusters. By default, this cluster serves them all. With False, it starts with none.
    - ``check_state``: whether to check that a snapshot can restore the state of ``service``.

    Unlike other new clusters, this one does not set ``ring/tokens_per_weight`` to 64. If a test
    needs the same owners as such a cluster, write that key before the first member joins.

    Leaving the block raises :class:`VoterFailedError` if a voter has stopped itself, and
    :class:`NotRestorable` if the check found a state that a snapshot cannot restore.
    """
    if type(voters) is not int or voters not in VOTER_COUNTS:
        raise ValueError(f"voters must be 1, 3, 5 or 7, not {voters!r}")
    if not deadline_s > 0:
        raise ValueError(f"deadline_s is {deadline_s}. It must be above 0")
    if machine is not None and not callable(machine):
        raise TypeError(
            f"machine must be a class or a function that makes a machine, not {machine!r:.100}: "
            "each voter needs its own"
        )
    if service is not None:
        if machine is not None:
            raise ValueError(
                "A cluster can run a service or a machine, but not both. Pass only one of the two"
            )
        level = _services().checked_level(service, level)
        machine = functools.partial(service_machine_for, service)
    elif level is not None:
        raise ValueError("level applies only to a service. Pass service= too")
    with closing(PortBlock()) as block, tempfile.TemporaryDirectory(prefix="trex-test-") as folder:
        path = Path(folder) / "cluster.toml"
        hosts = ["127.0.0.1"] * voters
        path.write_text(
            cluster_file("test", hosts, block.ports, mode="unicast", timing=TIMING, journal=JOURNAL)
        )
        config, base = read_cluster(path)
        loop = asyncio.get_running_loop()
        before_s = loop.time()
        make_timeless_authority(base, config)
        if isinstance(loop, asyncio.BaseEventLoop) and loop.time() == before_s:
            raise RuntimeError(
                "The clock of this event loop is frozen, so no leader could be elected. Pass "
                "real_asyncio=True to freeze_time, or use open_cluster_blocking"
            )
        format_voters(path, config)
        cluster = InProcessCluster(
            path, machine or MetadataMachine, service, deadline_s, check_state=check_state
        )
        async with cluster._running():  # noqa: SLF001
            if service is not None:
                await cluster.raise_service_level(level)
                if buckets:
                    await _services().take_buckets(cluster)
            yield cluster
