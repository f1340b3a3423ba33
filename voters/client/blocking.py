"""The client for threaded programs: the same methods, run on an event loop in its own thread."""

from __future__ import annotations

import functools
import os
import weakref
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from pathlib import Path
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Generic,
    ParamSpec,
    Protocol,
    Self,
    TypeVar,
)

from trex_paxos.runtime.aio.green_threads import check_threads
from trex_paxos.runtime.aio.loop_thread import (
    Closable,
    LoopEndedError,
    LoopThread,
    next_while_main_runs,
)
from trex_paxos.runtime.cluster_file import ADMIN, ClusterSource, find_cluster
from trex_paxos.voters.client.api import Client, T, connect
from trex_paxos.voters.client.leases import HeldLease
from trex_paxos.voters.client.locks import TTL_MS
from trex_paxos.voters.client.recipes import BlockingBarrier, BlockingCounter
from trex_paxos.voters.client.registration import (
    BlockingCallback,
    BlockingRegistration,
    for_threads,
    in_thread,
)
from trex_paxos.voters.driver.connection_state import ConnectionState, States
from trex_paxos.voters.driver.driver import DEADLINE_S, IN_FLIGHT_MAX
from trex_paxos.voters.driver.errors import (
    Fenced,
    TrexError,
    Unavailable,
)

if TYPE_CHECKING:
    from trex_paxos.voters.client.partitions.blocking import BlockingPartitions
    from trex_paxos.voters.client.plans.api import BlockingPlans
    from trex_paxos.voters.client.rings import BlockingRings
    from trex_paxos.voters.client.watch.addresses import Via
    from trex_paxos.voters.client.watch.watches import BlockingWatch, PrefixWatch


P = ParamSpec("P")
A_co = TypeVar("A_co", covariant=True)
C = TypeVar("C")


class ClientClosedError(Unavailable, LoopEndedError):
    """The client was closed before this call, or belongs to another process."""


class CallBrokenOffError(TrexError, LoopEndedError):
    """The client was closed during this call, which may have had its effect."""


def _ended(message: str, *, begun: bool = False) -> LoopEndedError:
    return (CallBrokenOffError if begun else ClientClosedError)(message, begun=begun)


def _blocking_block(
    method: Callable[Concatenate[Client, P], AbstractAsyncContextManager[T]],
) -> Callable[Concatenate[BlockingClient, P], AbstractContextManager[T]]:
    @functools.wraps(method)
    def call(
        self: BlockingClient, /, *args: P.args, **kwargs: P.kwargs
    ) -> AbstractContextManager[T]:
        thread = self._thread()
        return thread.within(method(thread.value, *args, **kwargs), _closed_too_early)

    return call


def _closed_too_early() -> Fenced:
    return Fenced(
        "the client was closed during this block, so another client may hold the lock now. Close "
        "the client after its blocks have ended"
    )


class Facade(Protocol[A_co]):
    """A class whose methods are made by :func:`blocking`."""

    def _target(self) -> tuple[Threaded[Any], A_co]:
        """The client whose event loop runs the methods, and the object to call them on."""


def blocking(
    method: Callable[Concatenate[A_co, P], Awaitable[T]],
) -> Callable[Concatenate[Facade[A_co], P], T]:
    """The blocking version of an asynchronous method."""

    @functools.wraps(method)
    def call(self: Facade[A_co], /, *args: P.args, **kwargs: P.kwargs) -> T:
        client, target = self._target()
        return client.run(functools.partial(method, target, *args, **kwargs))

    return call


class Threaded(Closable, Generic[C]):
    """An asynchronous client of any kind, held open on an event loop in its own thread.

    Any thread may use it. In a process that was forked after the client was created, the first
    call opens a separate connection and session for that process.
    """

    def __init__(self, opener: Callable[[], AbstractAsyncContextManager[C]]) -> None:
        self._opener = opener
        self._closed = False
        self._threads = {os.getpid(): self._open()}

    def _open(self) -> LoopThread[C]:
        check_threads()
        thread = LoopThread("client", self._opener, ended=_ended)
        weakref.finalize(self, thread.stop).atexit = False  # at exit it is closed, not only stopped
        return thread

    def _thread(self) -> LoopThread[C]:
        """The event loop of this process."""
        if self._closed:
            raise Unavailable("This client is closed. Open a new one.")
        thread = self._threads.get(os.getpid())
        if thread is None:
            opened = self._open()
            thread = self._threads.setdefault(os.getpid(), opened)
            if thread is not opened:  # another thread was faster
                opened.close()
        return thread

    def _target(self) -> tuple[Self, C]:
        return self, self.client

    def close(self) -> None:
        """Close the connection. A second call does nothing. It is called when the program ends."""
        self._closed = True
        thread = self._threads.get(os.getpid())
        if thread is not None:
            thread.close()

    @property
    def client(self) -> C:
        """The asynchronous client. Use it in :meth:`run` only."""
        return self._thread().value

    def run(self, work: Callable[[], Awaitable[T]]) -> T:
        """Run ``work`` on the client's event loop and wait for its result."""
        return self._thread().run(work)


class BlockingClient(Threaded[Client]):
    """The methods of :class:`Client` for threaded programs. Created by :func:`connect_blocking`."""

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
        """As :meth:`Client.states`, for a thread of the program. It also ends when the main thread
        has ended, so that it does not keep the program alive."""
        return iter(()) if self._closed else _states(self._thread())

    put = blocking(Client.put)
    get = blocking(Client.get)
    delete = blocking(Client.delete)
    cas = blocking(Client.cas)
    list = blocking(Client.list)
    wait_changed = blocking(Client.wait_changed)
    join = blocking(Client.join)
    update = blocking(Client.update)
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

    # A thread is not interrupted when it loses one of these. It should call ``ensure()``, and
    # the end of its block raises Fenced.
    lock = _blocking_block(Client.lock)
    write_lock = lock
    read_lock = _blocking_block(Client.read_lock)
    semaphore = _blocking_block(Client.semaphore)
    election = _blocking_block(Client.election)

    @property
    def partitions(self) -> BlockingPartitions:
        """As :attr:`Client.partitions`."""
        from trex_paxos.voters.client.partitions.blocking import BlockingPartitions

        return BlockingPartitions(self, self._thread)

    @property
    def plans(self) -> BlockingPlans:
        """As :attr:`Client.plans`."""
        from trex_paxos.voters.client.plans.api import BlockingPlans

        return BlockingPlans(self)

    @property
    def rings(self) -> BlockingRings:
        """As :attr:`Client.rings`."""
        from trex_paxos.voters.client.rings import BlockingRings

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
        """As :meth:`Client.watch`. It returns when the watch follows."""
        from trex_paxos.voters.client.watch.watches import BlockingWatch

        async def begin() -> PrefixWatch:
            return await self.client.watch(
                prefix, via=via, since=since, kind=kind, progress=progress, deadline_s=deadline_s
            ).__aenter__()

        return BlockingWatch(self, self._thread(), self.run(begin))

    def barrier(self, name: str, *, ttl_ms: int = TTL_MS) -> BlockingBarrier:
        """As :meth:`Client.barrier`."""
        return BlockingBarrier(self, name, ttl_ms)

    def counter(self, name: str) -> BlockingCounter:
        """As :meth:`Client.counter`."""
        return BlockingCounter(self, name)

    def lease(
        self, ttl_ms: int, *, deadline_s: float | None = None
    ) -> AbstractContextManager[HeldLease]:
        """As :meth:`Client.lease`. Check ``held`` or call ``ensure()`` on the lease."""
        thread = self._thread()
        return thread.within(thread.value.lease(ttl_ms, deadline_s=deadline_s))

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
    ) -> AbstractContextManager[BlockingRegistration]:
        """As :meth:`Client.registered`. Each callback runs in a thread of its own."""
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
            deadline_s=deadline_s,
        )
        return for_threads(self, thread.within(block))

    def keep_alive(self, lease: int, ttl_ms: int) -> AbstractContextManager[HeldLease]:
        """As :meth:`Client.keep_alive`."""
        thread = self._thread()
        return thread.within(thread.value.keep_alive(lease, ttl_ms))


def _states(thread: LoopThread[Client]) -> Iterator[ConnectionState]:
    """The states of the client in ``thread``. This holds no reference to the
    :class:`BlockingClient`, so that it can still be closed by garbage collection."""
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
    """As :func:`connect`, for programs with threads: its event loop runs in a thread of its own.

    Use it in a ``with`` statement, or call ``close()`` when you no longer need it.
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
