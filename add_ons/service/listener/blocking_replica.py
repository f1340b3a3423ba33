"""A read replica for programs with threads.

The replica's event loop runs in a separate thread. A query runs in the caller's thread, under a
lock that the loop holds while applying commands. If the service's state may be bound to one thread,
as a SQLite connection is, queries run on the loop instead.
"""

from __future__ import annotations

import os
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final, Generic, TypeVar, cast

from trex_paxos.listeners.blocking import BlockingListener
from trex_paxos.listeners.listener import ListenerStoppedError
from trex_paxos.listeners.options import DEFAULT_OPTIONS, ListenerOptions
from trex_paxos.runtime.aio.forks import why_not_here
from trex_paxos.runtime.identity.cluster_file import ClusterSource
from trex_paxos.runtime.interpreter.attributes import replaceable_property
from trex_paxos.service.definition.methods import Method
from trex_paxos.service.definition.service import service_of
from trex_paxos.service.listener.local_queries import LocalQueries, Target
from trex_paxos.service.listener.read_replica import DEADLINE_S, ReadReplica, open_replica

T = TypeVar("T")
_WHAT: Final = "read replica"


def _stopped_by(failure: BaseException) -> ListenerStoppedError:
    return ListenerStoppedError(f"this {_WHAT} has stopped: {failure}")


class _Turns:
    """The lock on a replica's state.

    The loop takes the lock by ``with``, and other threads use :meth:`guarded`.

    Python's locks are not fair, so a thread that queries in a loop could keep the replica from
    applying for ever. Therefore new queries wait at a gate while the loop waits for the lock.
    """

    def __init__(self) -> None:
        self._lock: Final = threading.RLock()
        self._gate: Final = threading.Lock()
        self._failure: BaseException | None = None
        """The exception that ended a turn of the loop, possibly in the middle of a command."""

    def __enter__(self) -> None:
        with self._gate:
            self._lock.acquire()

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        self._failure = error
        self._lock.release()

    def guarded(self, query: Target, forked: Target) -> Target:
        """Wrap ``query`` to run under the lock, while the event loop applies no commands.

        A forked child runs ``forked`` instead. After the replica has failed, the wrapper raises.
        """
        lock, gate, process = self._lock, self._gate, os.getpid()

        def run(*args: object, **kwargs: object) -> object:
            if why_not_here(_WHAT, process):
                return forked(*args, **kwargs)
            if gate.locked():
                with gate:
                    pass
            with lock:
                if self._failure is not None:
                    raise _stopped_by(self._failure) from self._failure
                return query(*args, **kwargs)

        return run


class BlockingReplica(BlockingListener, Generic[T]):
    """A read replica with blocking methods, as created by :func:`open_replica_blocking`.

    Any thread may use the replica. A forked child gets a separate replica, as from a
    :class:`BlockingListener`.
    """

    def __init__(
        self,
        cls: type[T],
        cluster: ClusterSource,
        credentials: Path | str | None,
        name: str | None,
        deadline_s: float,
        options: ListenerOptions,
    ) -> None:
        service = service_of(cls)
        turns_in: dict[int, _Turns] = {}  # by process. The loop must not keep `self` alive

        @asynccontextmanager
        async def opened(*access: Any, name: str | None) -> AsyncIterator[ReadReplica[T]]:  # noqa: ANN401
            turns = turns_in[os.getpid()] = _Turns()
            async with open_replica(
                cls, *access, name=name, deadline_s=deadline_s, options=options
            ) as replica:
                replica.apply_within(turns)
                yield replica

        self._start(_WHAT, opened, cluster, credentials, name)
        self._ready_s = deadline_s
        on_loop = service.may_belong_to_a_thread

        def queries_of(attribute: str) -> T:
            queries = LocalQueries(service)

            def target_of(query: Method) -> Target:
                def forked(*args: object, **kwargs: object) -> object:
                    queries.aim(target_of)
                    return target_of(query)(*args, **kwargs)

                inner = getattr(self._readable, attribute)
                guarded = self._on_loop if on_loop else turns_in[os.getpid()].guarded
                return guarded(getattr(inner, query.name), forked)

            queries.aim(target_of)
            queries.keep(self)
            return cast("T", queries.local)

        self.local: Final[T] = queries_of("local")
        """As :attr:`ReadReplica.local`. A query never sees half a command. Two queries may see
        different slots."""
        self.unchecked: Final[T] = queries_of("unchecked")
        """As :attr:`ReadReplica.unchecked`."""

    @property
    def _replica(self) -> ReadReplica[T]:
        return cast("ReadReplica[T]", self._listener)

    @replaceable_property
    def deadline_s(self) -> float:
        """As :attr:`ReadReplica.deadline_s`."""
        return self._replica.deadline_s

    def _on_loop(self, query: Target, forked: Target) -> Target:
        thread = self._thread

        def run(*args: object, **kwargs: object) -> object:
            if thread.inherited:
                return forked(*args, **kwargs)

            async def answer() -> tuple[object, Exception | None]:
                try:
                    return query(*args, **kwargs), None
                except Exception as error:  # noqa: BLE001 - raised in the caller's thread
                    return None, error

            try:
                value, raised = self._call(answer)
            except ListenerStoppedError:
                raise
            except Exception as failure:
                raise _stopped_by(failure) from failure
            if raised is not None:
                raise raised
            return value

        return run

    def wait_ready(self, deadline_s: float | None = None) -> None:
        """As :meth:`ReadReplica.wait_ready`."""
        self._call(lambda: self._replica.wait_ready(deadline_s))

    def wait_applied(self, slot: int, deadline_s: float | None = None) -> None:
        """As :meth:`ReadReplica.wait_applied`."""
        self._call(lambda: self._replica.wait_applied(slot, deadline_s))

    def wait_changed(self, slot: int, deadline_s: float | None = None) -> int:
        """As :meth:`ReadReplica.wait_changed`."""
        return self._call(lambda: self._replica.wait_changed(slot, deadline_s))

    def barrier(self, deadline_s: float | None = None) -> int:
        """As :meth:`ReadReplica.barrier`."""
        return self._call(lambda: self._replica.barrier(deadline_s))


def open_replica_blocking(
    service: type[T],
    cluster: ClusterSource = None,
    credentials: Path | str | None = None,
    *,
    name: str | None = None,
    deadline_s: float = DEADLINE_S,
    options: ListenerOptions = DEFAULT_OPTIONS,
) -> BlockingReplica[T]:
    """As :func:`open_replica`, for programs with threads.

    Use the replica in a ``with`` statement, or call ``close()``. If the replica has failed, the
    waits and ``close()`` raise the error.
    """
    return BlockingReplica(service, cluster, credentials, name, deadline_s, options)
