"""A test cluster for synchronous tests. It has the same methods as the async cluster, and runs them
on an event loop in a separate thread."""

from __future__ import annotations

import functools
import itertools
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, ExitStack, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Concatenate, Final, ParamSpec

import trex_paxos
from trex_paxos.client.blocking import BlockingClient, connect_blocking
from trex_paxos.client.blocking_driver import BlockingDriver, open_driver_blocking
from trex_paxos.client.leases import HeldLease
from trex_paxos.client.locks import HeldClaim
from trex_paxos.core.machine import Machine
from trex_paxos.core.request_errors import Rejected, Unavailable
from trex_paxos.runtime.aio.green_threads import check_threads
from trex_paxos.runtime.aio.loop_thread import (
    Closable,
    LoopThread,
)
from trex_paxos.runtime.identity.cluster_file import ADMIN
from trex_paxos.testing.cluster import (
    DEADLINE_S,
    InProcessCluster,
    Options,
    T,
    lease_id,
    open_cluster,
)

if TYPE_CHECKING:
    from trex_paxos.listeners import BlockingReplica
    from trex_paxos.listeners.blocking import BlockingListener

P = ParamSpec("P")


def _blocking(
    method: Callable[Concatenate[InProcessCluster, P], Awaitable[T]],
) -> Callable[Concatenate[BlockingCluster, P], T]:
    @functools.wraps(method)
    def call(self: BlockingCluster, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._thread.run(functools.partial(method, self._thread.value, *args, **kwargs))

    return call


class BlockingCluster(Closable):
    """The methods of :class:`InProcessCluster` for tests without asyncio. Created by
    :func:`open_cluster_blocking`. The clients and listeners that this cluster opens are blocking
    too."""

    def __init__(self, thread: LoopThread[InProcessCluster]) -> None:
        self._thread = thread
        self.config_path: Final = thread.value.config_path
        self.voter_ids: Final = thread.value.voter_ids
        self.deadline_s: Final = thread.value.deadline_s
        self._opened = ExitStack()
        self._opened.callback(thread.close)
        self._clients: list[BlockingClient] = []
        self._numbers = itertools.count(1)

    def close(self) -> None:
        """Close what the cluster has opened, stop the voters, and delete the files. A second call
        does nothing. Raises ``VoterFailedError`` if a voter has stopped itself, and
        ``NotRestorable`` if a snapshot cannot bring back the service's state."""
        self._opened.close()

    def credentials(self, name: str = ADMIN) -> Path:
        """As :meth:`InProcessCluster.credentials`."""
        return self._thread.value.credentials(name)

    def client(self, **options: Any) -> BlockingClient:  # noqa: ANN401
        """As :meth:`InProcessCluster.client`."""
        self._clients.append(client := self._keep(connect_blocking, ADMIN, options))
        return client

    def service(self, **options: Any) -> Any:  # noqa: ANN401
        """As :meth:`InProcessCluster.service`."""
        cls = self._thread.value.service_class
        return self._keep(
            functools.partial(trex_paxos.connect_service_blocking, cls), ADMIN, options
        )

    def driver(self, **options: Any) -> BlockingDriver:  # noqa: ANN401
        """As :meth:`InProcessCluster.driver`."""
        return self._keep(open_driver_blocking, ADMIN, options)

    def listener(self, **options: Any) -> BlockingListener:  # noqa: ANN401
        """As :meth:`InProcessCluster.listener`."""
        from trex_paxos.listeners.blocking import BlockingListener

        options.setdefault("name", f"listener-{next(self._numbers)}")
        listener = self._keep(BlockingListener, "listener", options)
        listener.barrier(self.deadline_s)
        listener.wait_ready(self.deadline_s)  # a barrier may pass a moment earlier
        return listener

    def replica(self, **options: Any) -> BlockingReplica[Any]:  # noqa: ANN401
        """As :meth:`InProcessCluster.replica`."""
        from trex_paxos.listeners import open_replica_blocking

        options.setdefault("name", f"replica-{next(self._numbers)}")
        opener = functools.partial(open_replica_blocking, self._thread.value.service_class)
        replica = self._keep(opener, "listener", options)
        replica.barrier(self.deadline_s)
        return replica

    def _keep(
        self, opener: Callable[..., AbstractContextManager[T]], name: str, options: Options
    ) -> T:
        """Call ``opener`` with the cluster file, the credentials ``name`` and ``options``, and
        return what it opens. That stays open until the cluster closes. Raises ``RuntimeError`` if
        the cluster is closed."""
        if not self._thread.running:
            raise RuntimeError("This cluster is closed. Open a new one.")
        options.setdefault("credentials", self.credentials(name))
        return self._opened.enter_context(opener(self.config_path, **options))

    raise_service_level = _blocking(InProcessCluster.raise_service_level)
    leader = _blocking(InProcessCluster.leader)
    stop_leader = _blocking(InProcessCluster.stop_leader)
    stop = _blocking(InProcessCluster.stop)
    start = _blocking(InProcessCluster.start)
    cut_off = _blocking(InProcessCluster.cut_off)
    heal = _blocking(InProcessCluster.heal)

    def _finish_check(self) -> None:
        if self._thread.running:
            self._thread.run(self._thread.value._finish_check)  # noqa: SLF001

    def end_lease(self, lease: int | HeldLease | HeldClaim) -> None:
        """As :meth:`InProcessCluster.end_lease`."""
        self._thread.run(lambda: self._thread.value.end_lease(lease))
        for client in self._clients.copy():
            with suppress(Rejected, Unavailable):  # the lease is gone; the client is closed
                client.revoke(lease_id(lease), deadline_s=self.deadline_s)


def open_cluster_blocking(
    voters: int = 1,
    *,
    service: type | None = None,
    level: int | None = None,
    machine: Callable[[], Machine] | None = None,
    deadline_s: float = DEADLINE_S,
    buckets: bool = True,
    check_state: bool = True,
) -> BlockingCluster:
    """Run a new, empty cluster in a background thread, for a synchronous test.

    Use it in a ``with`` statement, or call ``close()``. The arguments are those of
    :func:`open_cluster`. With pytest, the fixture ``trex_cluster`` does this for you. For example:

        with open_cluster_blocking(voters=3) as cluster:
            client = cluster.client()
            client.put("colour", "blue")
            cluster.stop_leader()
            assert client.get("colour").value == "blue"
    """
    check_threads()
    opener = functools.partial(
        open_cluster,
        voters,
        service=service,
        level=level,
        machine=machine,
        deadline_s=deadline_s,
        buckets=buckets,
        check_state=check_state,
    )
    return BlockingCluster(LoopThread("cluster", opener))
