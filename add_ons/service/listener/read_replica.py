"""Read replicas: listeners that also run a service's class, and answer queries from memory."""

from __future__ import annotations

import os
import socket
from collections.abc import AsyncIterator
from contextlib import AbstractContextManager
from functools import partial
from numbers import Real
from pathlib import Path
from typing import Final, Generic, TypeVar

from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.metadata.calls import Moved
from trex_paxos.core.replica import LevelNotReached
from trex_paxos.listeners.listener import (
    Listener,
    ListenerClosedError,
    ListenerStoppedError,
    replica_for,
)
from trex_paxos.listeners.options import DEFAULT_OPTIONS, ListenerOptions
from trex_paxos.listeners.reads import DivergedError, NotReadyError
from trex_paxos.listeners.replica import ListenerReplica
from trex_paxos.runtime.aio.own_task import in_own_task
from trex_paxos.runtime.identity.cluster_file import ClusterSource
from trex_paxos.service.definition.methods import Method
from trex_paxos.service.definition.service import service_of
from trex_paxos.service.listener.local_queries import (
    LocalQueries,
    Target,
    answering,
    refusing,
    routing,
)
from trex_paxos.service.machine import ServiceMachine
from trex_paxos.service.shards.machine import ShardedMachine

DEADLINE_S: Final = 5.0
"""The default deadline of a read replica's waits, in seconds."""

T = TypeVar("T")


class BucketNotServedError(RuntimeError, BaseTrexError):
    """The group that a read replica follows does not serve the bucket of a query now."""


class ReadReplica(Listener, Generic[T]):
    """A listener with a copy of the service ``T``, as created by :func:`open_replica`.

    Use the replica only on the event loop that opened it. The state does not change between two
    awaits.
    """

    def __init__(self, name: str, follower: ListenerReplica, deadline_s: float) -> None:
        super().__init__(name, None, follower)
        assert isinstance(follower.service, ServiceMachine)
        self.deadline_s = deadline_s
        """The default deadline of a wait, in seconds."""
        self._machine: Final = follower.service
        self._queries: Final = LocalQueries(self._machine.service)
        self.local: Final[T] = self._queries.local
        """The queries of the service, as plain methods on the state after slot :attr:`applied`.

        Besides the method's own exceptions, a query raises :class:`NotReadyError` until the replica
        has caught up and while it has diverged from the voters, :class:`ListenerStoppedError` once
        the replica is closed or has failed, and ``LevelNotReached`` if the service has not been
        raised to the query's level. With a sharded class, a query raises
        :class:`BucketNotServedError` for a bucket that the group does not serve; a query without a
        key needs all 256 buckets.
        """
        self._unchecked_queries: Final = LocalQueries(self._machine.service)
        self.unchecked: Final[T] = self._unchecked_queries.local
        """As :attr:`local`, but it also answers after the replica has diverged from the voters. Use
        it to inspect or save the data of such a replica."""
        self._aimed: tuple[object, ...] = ()
        self._aimed_slot = 0
        """The slot at which the whole state was last replaced, or first became readable."""
        self._waiting.on_change = self._aim
        self._aim()

    def apply_within(self, exclusive: AbstractContextManager[object]) -> None:
        """Hold the lock ``exclusive`` whenever the event loop changes the state or
        :attr:`local`.
        """
        self._replica.exclusive = exclusive

    def _aim(self) -> None:
        """Bind the methods of :attr:`local` to the current instance, or make them raise.

        This is called each time the event loop has applied commands, and when the replica stops.
        """
        machine = self._machine
        closed, ready = self._waiting.window.closed, self._replica.ready.is_set()
        # The targets keep the instance alive, so no other object can get the same id meanwhile.
        aimed = (
            closed,
            ready,
            id(machine.instance),
            machine.service_level,
            self._replica.needs_check,
        )
        if aimed != self._aimed:
            self._aimed = aimed
            self._aimed_slot = self._aimed_slot if closed else self.applied
            self._queries.aim(partial(self._checked_target, machine.instance))
            self._unchecked_queries.aim(partial(self._target, machine.instance))

    def _checked_target(self, instance: object, query: Method) -> Target:
        target = self._target(instance, query)
        # Only a replica that has diverged at some time pays for the check.
        if not self._replica.needs_check or self._waiting.window.closed:
            return target

        def checked(*args: object, **kwargs: object) -> object:
            if why := self._replica.differences.why:
                raise DivergedError(
                    f"read replica {self.name} {why}. Call the service through connect_service. To "
                    "save this replica's data, use `unchecked` in place of `local`. See "
                    "docs/add-ons/operating-services.md#replicas-of-a-service-differ"
                )
            return target(*args, **kwargs)

        return checked

    def _target(self, instance: object, query: Method) -> Target:
        if self._waiting.window.closed:
            return refusing(self._stopped)
        if not self._replica.ready.is_set():
            return refusing(self._not_ready)
        if why := self._machine.why_not_reached(query.name, query.level):
            return refusing(partial(LevelNotReached, why))
        if isinstance(self._machine, ShardedMachine):
            return routing(self._machine, query, partial(self._served, self._machine))
        return answering(self._machine, query, instance)

    def _served(self, machine: ShardedMachine, bucket: int) -> object:
        if not isinstance(found := machine.instance_of(bucket), Moved):
            return found
        why = {"frozen": "is moving to", "dropped": "has moved to"}.get(found.place.status)
        raise BucketNotServedError(
            f"the group of read replica {self.name} does not serve bucket {bucket}"
            + (f": it {why} the group with the cluster id {found.place.to}" if why else "")
            + ". Ask a replica of the group that does, or call through connect_service"
        )

    def _stopped(self) -> ListenerStoppedError:
        failure = self._waiting.window.failure
        if failure is None:
            return ListenerClosedError(f"read replica {self.name} was closed")
        error = ListenerStoppedError(f"read replica {self.name} has stopped: {failure}")
        error.__cause__ = failure
        return error

    def _not_ready(self) -> NotReadyError:
        return NotReadyError(
            f"read replica {self.name} has not caught up since its start, so its answer could be "
            "far out of date. Call wait_ready() first"
        )

    async def wait_ready(self, deadline_s: float | None = None) -> None:
        """Wait until the replica has caught up, so that :attr:`local` answers. Raises
        :class:`DeadlineError`, or the error that stopped the replica."""
        await super().wait_ready(self._or_default(deadline_s))

    async def wait_applied(self, slot: int, deadline_s: float | None = None) -> None:
        """Wait until ``slot`` is applied and :attr:`local` answers. Errors are as for
        :meth:`wait_ready`."""
        await super().wait_applied(slot, await self._left_when_ready(deadline_s))

    async def wait_changed(self, slot: int, deadline_s: float | None = None) -> int:
        """Wait until the service may have changed after ``slot``, and return :attr:`applied`.

        To miss no change, take :attr:`applied` before you read, and pass that slot here. Errors are
        as for :meth:`wait_ready`.
        """
        await self._within(
            lambda: min(self.applied, max(self._machine.request_slot, self._aimed_slot)) > slot,
            self._waiting.window.moved,
            await self._left_when_ready(deadline_s),
            lambda: f"the service has not changed since slot {slot}",
        )
        return self.applied

    async def barrier(self, deadline_s: float | None = None) -> int:
        """As :meth:`Listener.barrier`.

        Afterwards, the answers of :attr:`local` are linearizable.
        """
        return await super().barrier(await self._left_when_ready(deadline_s))

    def _or_default(self, deadline_s: float | None) -> float:
        return self.deadline_s if deadline_s is None else deadline_s

    async def _left_when_ready(self, deadline_s: float | None) -> float:
        """Wait until the replica is ready. Returns the seconds that are left of the deadline."""
        deadline_s, follower = self._or_default(deadline_s), self._replica
        if follower.ready.is_set():
            return deadline_s
        began_ms = follower.now_ms()
        await self.wait_ready(deadline_s)
        return max(0.0, deadline_s - (follower.now_ms() - began_ms) / 1000)


def _check_deadline(deadline_s: object) -> None:
    if not isinstance(deadline_s, Real):
        raise TypeError(f"deadline_s must be a number of seconds, not {deadline_s!r}")
    if not float(deadline_s) > 0:
        raise ValueError(f"deadline_s is {deadline_s}. It must be above 0")


@in_own_task
async def open_replica(
    service: type[T],
    cluster: ClusterSource = None,
    credentials: Path | str | None = None,
    *,
    name: str | None = None,
    deadline_s: float = DEADLINE_S,
    options: ListenerOptions = DEFAULT_OPTIONS,
) -> AsyncIterator[ReadReplica[T]]:
    """Open a read replica of the class ``service``, which follows ``cluster`` until the block ends.

    ``cluster``, ``credentials`` and ``options`` are as for :func:`open_listener`. The tools show
    the replica as a listener called ``name``; the default is the host's name and the process id.
    ``deadline_s`` is the default for the replica's waits.

    Opening raises ``ServiceError`` if the class cannot work, and what ``open_listener`` raises. If
    the replica fails later, the block is cancelled and the error is raised from here:
    :class:`ConfigError` if the cluster does not run this service, and ``TooOld`` if the cluster
    runs a version that this class cannot follow.
    """
    cls = service_of(service).cls
    _check_deadline(deadline_s)
    name = f"{socket.gethostname()}-{os.getpid()}" if name is None else name
    async with (
        replica_for(cluster, credentials, name=name, options=options, service=cls) as follower,
        (replica := ReadReplica[T](name, follower, deadline_s)).running(),
    ):
        yield replica
