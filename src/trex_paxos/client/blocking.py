"""The client for threaded programs: the same methods, run on an event loop in a separate thread."""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from pathlib import Path
from types import TracebackType
from typing import (
    TYPE_CHECKING,
    Self,
)

from trex_paxos.add_ons import AddOnModule
from trex_paxos.client.api import Client, connect
from trex_paxos.client.driver.connection_state import ConnectionState, States
from trex_paxos.client.driver.driver import DEADLINE_S, IN_FLIGHT_MAX
from trex_paxos.client.leases import HeldLease
from trex_paxos.client.locks import TTL_MS, HeldClaim, take_own
from trex_paxos.client.marked import (
    CHECK_FAILURES,
    CHECK_INTERVAL_S,
    CHECK_TIMEOUT_S,
    LINGER_S,
)
from trex_paxos.client.registration import (
    BlockingCallback,
    BlockingRegistration,
    for_threads,
    in_thread,
)
from trex_paxos.client.threaded import Threaded, blocking
from trex_paxos.core.request_errors import (
    Fenced,
    TrexError,
)
from trex_paxos.runtime.aio.loop_thread import (
    LoopEndedError,
    LoopThread,
    next_while_main_runs,
)
from trex_paxos.runtime.identity.cluster_file import ADMIN, ClusterSource, find_cluster

if TYPE_CHECKING:
    from trex_paxos.client.plans.api import BlockingPlans
    from trex_paxos.client.rings import BlockingRings
    from trex_paxos.client.watch.addresses import Via
    from trex_paxos.client.watch.watches import BlockingWatch, PrefixWatch
    from trex_paxos.partitions.client import blocking as blocking_groups
    from trex_paxos.partitions.client.blocking import BlockingPartitions
else:
    blocking_groups = AddOnModule("partitions.client.blocking")


def _closed_too_early() -> Fenced:
    return Fenced(
        "the client was closed during this block, so another client may hold the lock now. Close "
        "the client after its blocks have ended"
    )


class BlockingClient(Threaded[Client]):
    """The methods of :class:`Client`, for programs without asyncio.

    Open it with :func:`connect_blocking`. Several threads can share one client. :class:`Client`
    describes the common parameters and errors.
    """

    @property
    def slot(self) -> int:
        """As :attr:`Client.slot`."""
        return self.client.slot

    @property
    def state(self) -> ConnectionState:
        """As :attr:`Client.state`. LOST when the client is closed."""

        async def ask() -> ConnectionState:
            return self.client.state

        try:
            return self.run(ask)
        except TrexError:
            if self._closed:
                return ConnectionState.LOST
            raise

    def states(self) -> Iterator[ConnectionState]:
        """Iterate over the current :attr:`state` and each later one, until the client is closed.

        A slow reader skips to the newest state, but never misses a ``LOST``. The iteration also
        stops when the main thread has finished, so that the iterating thread does not keep the
        program alive.
        """
        return iter(()) if self._closed else _states(self._thread())

    put = blocking(Client.put)
    get = blocking(Client.get)
    delete = blocking(Client.delete)
    cas = blocking(Client.cas)
    list = blocking(Client.list)
    wait_changed = blocking(Client.wait_changed)
    join = blocking(Client.join)
    update = blocking(Client.update)
    drain = blocking(Client.drain)
    leave = blocking(Client.leave)
    member = blocking(Client.member)
    members = blocking(Client.members)
    owner = blocking(Client.owner)
    wait_applied = blocking(Client.wait_applied)
    grant = blocking(Client.grant)
    revoke = blocking(Client.revoke)
    renew = blocking(Client.renew)
    lease_info = blocking(Client.lease_info)
    leases = blocking(Client.leases)
    txn = blocking(Client.txn)
    execute = blocking(Client.execute)
    resolve = blocking(Client.resolve)
    status = blocking(Client.status)
    hand_over = blocking(Client.hand_over)
    raise_level = blocking(Client.raise_level)
    change_voters = blocking(Client.change_voters)
    locks = blocking(Client.locks)
    elections = blocking(Client.elections)

    def lock(
        self, name: str, *, ttl_ms: int = TTL_MS, deadline_s: float | None = None
    ) -> AbstractContextManager[HeldClaim]:
        """Acquire a cluster-wide lock, and hold it until the ``with`` block exits.

        Waiters acquire the lock in the order of their requests. The lock is not reentrant: a nested
        block for the same name waits for the outer block, even in the same thread.

        If the lock is lost, your thread is not interrupted, and :class:`Fenced` is raised only when
        the block exits. So call ``ensure()`` before each step. Another thread can call
        ``lost.wait()``, which blocks until the lock is lost or the block ends, and returns true if
        it was lost. For example:

            with client.lock("nightly-report", deadline_s=30) as lock:
                for page in range(3):
                    token = lock.ensure()  # raises Fenced if the lock is lost
                    print("writing page", page, "with fencing token", token)

        - ``ttl_ms``: about how long the lock stays taken after this process dies. It takes longer
          if the voters elect a new leader meanwhile.
        - ``deadline_s``: how long to wait for the lock. None waits indefinitely, and 0 does not
          wait for other holders.

        Raises :class:`NotGranted` if the wait times out.
        """
        return self._held(self.client.lock(name, ttl_ms=ttl_ms, deadline_s=deadline_s))

    write_lock = lock

    def read_lock(
        self, name: str, *, ttl_ms: int = TTL_MS, deadline_s: float | None = None
    ) -> AbstractContextManager[HeldClaim]:
        """Like :meth:`lock`, but shared with other readers. A :meth:`write_lock` of the same name
        excludes all readers. Losing the lock does not interrupt your thread, so call ``ensure()``
        before each step."""
        return self._held(self.client.read_lock(name, ttl_ms=ttl_ms, deadline_s=deadline_s))

    def semaphore(
        self, name: str, permits: int, *, ttl_ms: int = TTL_MS, deadline_s: float | None = None
    ) -> AbstractContextManager[HeldClaim]:
        """Like :meth:`lock`, but for up to ``permits`` holders at a time. All clients must pass the
        same number. Losing the permit does not interrupt your thread, so call ``ensure()`` before
        each step."""
        block = self.client.semaphore(name, permits, ttl_ms=ttl_ms, deadline_s=deadline_s)
        return self._held(block)

    def election(
        self, name: str, value: str = "", *, ttl_ms: int = TTL_MS, deadline_s: float | None = None
    ) -> AbstractContextManager[HeldClaim]:
        """Wait to win the election ``name``, and lead until the ``with`` block exits.

        An election works like a :meth:`lock`, with the same ``ttl_ms``, ``deadline_s`` and errors.
        Losing the leadership does not interrupt your thread, so call ``ensure()`` before each step.
        For example:

            with client.election("scheduler", "10.0.0.7:8000") as leader:
                for job in ("backup", "report"):
                    leader.ensure()  # raises Fenced if another client may be leading
                    print("starting", job)

        - ``value``: text that other clients can read with :meth:`elections`, such as your address.
        """
        return self._held(self.client.election(name, value, ttl_ms=ttl_ms, deadline_s=deadline_s))

    def _held(
        self, block: AbstractAsyncContextManager[HeldClaim]
    ) -> AbstractContextManager[HeldClaim]:
        return self._thread().within(block, _closed_too_early, owner=self)

    @property
    def partitions(self) -> BlockingPartitions:
        """As :attr:`Client.partitions`."""
        return blocking_groups.BlockingPartitions(self, self._thread)

    @property
    def plans(self) -> BlockingPlans:
        """As :attr:`Client.plans`."""
        from trex_paxos.client.plans.api import BlockingPlans

        return BlockingPlans(self)

    @property
    def rings(self) -> BlockingRings:
        """As :attr:`Client.rings`."""
        from trex_paxos.client.rings import BlockingRings

        return BlockingRings(self)

    def watch(
        self,
        prefix: str = "",
        *,
        via: Via = None,
        since: int | None = None,
        kind: str | None = None,
        progress: bool = False,
        deadline_s: float | None = None,
    ) -> BlockingWatch:
        """Stream the changes under ``prefix`` from a listener that runs elsewhere.

        The parameters and errors are those of :meth:`Client.watch`, but this call itself waits
        until the watch has started. Close the watch, or use it in a ``with`` statement.
        For example:

            with client.watch("billing/") as watch:
                client.put("billing/rate", "5")
                for delivery in watch:
                    print(delivery)
                    break
        """
        from trex_paxos.client.watch.watches import BlockingWatch

        async def begin() -> PrefixWatch:
            return await self.client.watch(
                prefix, via=via, since=since, kind=kind, progress=progress, deadline_s=deadline_s
            ).__aenter__()

        return BlockingWatch(self, self._thread(), self.run(begin))

    def barrier(self, name: str, *, ttl_ms: int = TTL_MS) -> BlockingBarrier:
        """Return the barrier ``name``, which makes other clients wait while you keep it closed.

        The barrier is closed while any client is inside a ``with`` block on it. Its ``wait()``
        returns once it is open. ``ttl_ms`` works as for :meth:`lock`. Losing your hold on the
        barrier does not interrupt your thread, so call ``ensure()`` before each step. For example:

            with client.barrier("migration") as closed:
                closed.ensure()
                print("migrating, while other clients wait")

            client.barrier("migration").wait(deadline_s=30)  # in the other clients
        """
        return BlockingBarrier(self, name, ttl_ms)

    def counter(self, name: str) -> BlockingCounter:
        """As :meth:`Client.counter`."""
        return BlockingCounter(self, name)

    def lease(
        self, ttl_ms: int, *, deadline_s: float | None = None
    ) -> AbstractContextManager[HeldLease]:
        """Create a lease, keep renewing it during the ``with`` block, and then revoke it.

        This works like :meth:`Client.lease`. To notice a loss, check the lease's ``held``, call its
        ``ensure()``, or wait for its ``lost`` event as :meth:`lock` describes. For example:

            with client.lease(ttl_ms=10_000) as lease:
                client.put("workers/b", "busy", lease=lease.id)
                assert lease.held
            assert client.get("workers/b") is None
        """
        thread = self._thread()
        return thread.within(thread.value.lease(ttl_ms, deadline_s=deadline_s), owner=self)

    def registered(
        self,
        member: str,
        *,
        ttl_ms: int = TTL_MS,
        address: str | None = None,
        zone: str | None = None,
        weight: int = 1,
        state: str = "up",
        attributes: Mapping[str, str] | None = None,
        tokens: tuple[int, ...] | None = None,
        on_joined: BlockingCallback | None = None,
        on_lost: BlockingCallback | None = None,
        deadline_s: float | None = None,
        check: str | Callable[[], object] | None = None,
        check_interval_s: float = CHECK_INTERVAL_S,
        check_timeout_s: float = CHECK_TIMEOUT_S,
        check_failures: int = CHECK_FAILURES,
        strict: bool = False,
        grace_s: float | None = None,
        linger_s: float = LINGER_S,
        wait: bool = True,
    ) -> AbstractContextManager[BlockingRegistration]:
        """Register this process as a member, and keep it registered until the block exits.

        :meth:`Client.registered` describes the parameters and errors. For example:

            with client.registered("api-1", address="10.0.0.7:8000"):
                assert client.member("api-1").state == "up"

        ``on_joined`` and ``on_lost`` run in a separate thread, where they may block and call this
        client. If one of them is an ``async def``, it runs in a new event loop in that thread. It
        therefore cannot use objects that belong to another loop, such as an async client or a
        connection pool.
        """
        thread = self._thread()
        block = thread.value.registered(
            member,
            ttl_ms=ttl_ms,
            address=address,
            zone=zone,
            weight=weight,
            state=state,
            attributes=attributes,
            tokens=tokens,
            on_joined=in_thread(self, on_joined),
            on_lost=in_thread(self, on_lost),
            check=check,
            check_interval_s=check_interval_s,
            check_timeout_s=check_timeout_s,
            check_failures=check_failures,
            strict=strict,
            grace_s=grace_s,
            linger_s=linger_s,
            wait=wait,
            deadline_s=deadline_s,
        )
        return for_threads(self, thread.within(block, owner=self))

    def keep_alive(
        self, lease: int, ttl_ms: int, sent_s: float | None = None
    ) -> AbstractContextManager[HeldLease]:
        """Keep renewing an existing lease during the ``with`` block.

        This works like :meth:`Client.keep_alive`. Check for a loss as :meth:`lease` describes.
        """
        thread = self._thread()
        return thread.within(thread.value.keep_alive(lease, ttl_ms, sent_s), owner=self)


class BlockingBarrier:
    """As :class:`Barrier`, for programs with threads. If the ``with`` block loses its hold on the
    barrier, the thread is not interrupted: see :meth:`BlockingClient.lock`."""

    def __init__(self, client: BlockingClient, name: str, ttl_ms: int) -> None:
        self._client = client
        self._name = name
        self._ttl_ms = ttl_ms
        self._closed: list[tuple[object, AbstractContextManager[HeldClaim]]] = []

    def __enter__(self) -> HeldClaim:
        lock = self._client.read_lock(self._name, ttl_ms=self._ttl_ms)
        held = lock.__enter__()
        self._closed.append((threading.current_thread(), lock))
        return held

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        take_own(self._closed, threading.current_thread()).__exit__(kind, error, traceback)

    def wait(self, *, deadline_s: float | None = None) -> None:
        """As :meth:`Barrier.wait`."""
        client = self._client
        client.run(lambda: client.client.barrier(self._name).wait(deadline_s=deadline_s))


class BlockingCounter:
    """As :class:`Counter`, for programs with threads."""

    def __init__(self, client: BlockingClient, name: str) -> None:
        self._client = client
        self._name = name

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        return

    def value(self, *, deadline_s: float | None = None) -> int:
        """As :meth:`Counter.value`."""
        client = self._client
        return client.run(lambda: client.client.counter(self._name).value(deadline_s=deadline_s))

    def add(self, amount: int = 1, *, deadline_s: float | None = None) -> int:
        """As :meth:`Counter.add`."""
        client = self._client
        return client.run(
            lambda: client.client.counter(self._name).add(amount, deadline_s=deadline_s)
        )


def _states(thread: LoopThread[Client]) -> Iterator[ConnectionState]:
    """The states of the client in ``thread``. This generator holds no reference to the
    :class:`BlockingClient`, so that the client can still be closed by garbage collection."""
    states: States | None = None

    async def newer() -> ConnectionState | None:
        nonlocal states
        states = states or thread.value.states()
        return await next_while_main_runs(states)

    while True:
        try:
            state = thread.run(newer)
        except LoopEndedError:
            if thread.inherited:
                raise
            return
        if state is None:
            return
        yield state


def connect_blocking(
    cluster: ClusterSource = None,
    credentials: Path | str | None = None,
    *,
    deadline_s: float = DEADLINE_S,
    in_flight_max: int = IN_FLIGHT_MAX,
) -> BlockingClient:
    """Open a :class:`BlockingClient`, for programs without asyncio.

    It takes the same arguments as :func:`connect`. The client runs its own event loop in a
    background thread, and your threads can share it. Use it in a ``with`` statement, or call
    ``close()`` when you no longer need it. For example:

        with connect_blocking() as client:
            client.put("flags/dark-mode", "on")
            assert client.get("flags/dark-mode").value == "on"

    The client needs real threads. With gevent, use ``monkey.patch_all(thread=False)``. With Trio,
    call it through ``trio.to_thread.run_sync``.
    """
    cluster, folder = find_cluster(cluster, credentials, ADMIN)
    return BlockingClient(
        functools.partial(
            connect,
            cluster,
            folder.absolute(),
            deadline_s=deadline_s,
            in_flight_max=in_flight_max,
        )
    )
