"""The partition object that the program's function gets."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable
from contextvars import copy_context
from typing import Any, Final, Generic, ParamSpec, TypeAlias, TypeVar

import anyio

from trex_paxos.client.leases import HeldLease
from trex_paxos.core.metadata.commands import ConfigCompare
from trex_paxos.core.metadata.partitions.layout import Keys
from trex_paxos.core.request_errors import Fenced
from trex_paxos.partitions.client.waiting import despite_cancellation
from trex_paxos.partitions.core import steps
from trex_paxos.runtime.aio.daemon_threads import call_in_thread

E = TypeVar("E", asyncio.Event, threading.Event)
P = ParamSpec("P")
T = TypeVar("T")


class Grant:
    """The state of one ownership of a partition: the lease, the signs of progress and the running
    threads. The worker shares this state with the partition object, and the program must not change
    it."""

    def __init__(self, lease: HeldLease) -> None:
        self.lease: Final = lease
        self.has_ended = False
        self.clock: Callable[[], float] = time.monotonic
        """The worker replaces this clock with that of its event loop."""
        self.signs = 0
        """The number of signs of progress in the present call."""
        self.sign_s = 0.0
        """The time of the last sign, or else of the call's start."""
        self.threads: Final[set[asyncio.Task[Any]]] = set()
        """A task for each thread of ``run_in_thread`` that still runs."""


class BasePartition(Generic[E]):
    """What :class:`Partition` and :class:`BlockingPartition` have in common."""

    def __init__(self, keys: Keys, name: str, token: int, lease: HeldLease, stopping: E) -> None:
        self.group: Final = keys.name
        self.name: Final = name
        self.token: Final = token
        self.fence: Final[ConfigCompare] = steps.fence(keys, name, token)
        self.stopping: E = stopping
        self._grant = Grant(lease)

    def __repr__(self) -> str:
        return f"<partition {self.name!r} of {self.group!r}, token {self.token}>"

    @property
    def held(self) -> bool:
        """True if this worker surely owns the partition now. This stays true while the function
        cleans up, unless the lease is lost."""
        return self._grant.lease.held and not self._grant.has_ended

    def ensure(self) -> int:
        """The fencing token, if :attr:`held`. Otherwise raises :class:`Fenced`."""
        if not self.held:
            raise Fenced(
                f"partition {self.name!r} of {self.group!r} may belong to another worker now: it "
                "was released, or the lease has ended or was not renewed in time. Stop the work"
            )
        return self.token

    def alive(self) -> None:
        """Give a sign of progress, as a worker with ``progress_s`` must. Call this method after
        each round of work, also if there was nothing to do. Any thread may call it. Nothing is
        sent."""
        self._grant.sign_s = self._grant.clock()
        self._grant.signs += 1


class Partition(BasePartition[asyncio.Event]):
    """A partition that this worker owns, as passed to an async function.

    ``name`` is the partition's name in ``group``, or the partition's number as text. ``token`` is
    the fencing token of this grant, and is larger than the token of every earlier grant. ``fence``
    is a comparison for ``client.txn`` that holds only during this grant. When the function must
    stop, the event ``stopping`` is set and the task is cancelled. The task is cancelled again only
    once the lease can have ended."""

    async def run_in_thread(
        self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Call a blocking ``function`` in a separate thread, and return the result. Even if the
        caller is cancelled, this method waits for the thread, so the partition cannot move before
        the thread has ended. A long call should ask ``partition.stopping.is_set()``."""
        if self._grant.has_ended:
            self.ensure()
        await anyio.lowlevel.checkpoint_if_cancelled()
        context = copy_context()
        call = call_in_thread(lambda: context.run(function, *args, **kwargs), awaits_start=False)
        thread = asyncio.create_task(call)
        self._grant.threads.add(thread)
        thread.add_done_callback(self._grant.threads.discard)
        return await despite_cancellation(thread)


class BlockingPartition(BasePartition[threading.Event]):
    """As :class:`Partition`, for a function in a thread. A thread is not interrupted: the function
    must return soon after ``stopping``, a ``threading.Event``, is set."""


AnyPartition: TypeAlias = Partition | BlockingPartition


def grant_of(partition: AnyPartition) -> Grant:
    """The state that ``partition`` shares with its worker, and hides from the program."""
    return partition._grant  # noqa: SLF001 - not for the program
