"""``client.partitions`` for programs with threads."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Final

from trex_paxos.client.base import BaseClient, keeper_of
from trex_paxos.client.locks import TTL_MS
from trex_paxos.client.threaded import Threaded, blocking
from trex_paxos.partitions.client.groups import (
    STOP_S,
    Partitions,
    check_callable,
    checked_settings,
)
from trex_paxos.partitions.client.partition import BlockingPartition
from trex_paxos.partitions.client.runs import Job, Runs
from trex_paxos.partitions.client.worker import Worker, worker
from trex_paxos.runtime.aio.daemon_threads import call_in_thread
from trex_paxos.runtime.aio.loop_thread import LoopThread


class BlockingPartitions:
    """As :class:`Partitions`, for threaded programs. Get an instance from
    :attr:`BlockingClient.partitions`."""

    def __init__(
        self, client: Threaded[BaseClient], thread: Callable[[], LoopThread[BaseClient]]
    ) -> None:
        self.client: Final = client
        self._thread = thread

    def _target(self) -> tuple[Threaded[BaseClient], Partitions]:
        client = self.client.client
        return self.client, Partitions(client, keeper_of(client))

    def worker(
        self,
        group: str,
        work: Callable[[BlockingPartition], object],
        *,
        count: int | None = None,
        name: str | None = None,
        address: str = "",
        weight: int = 1,
        grace_s: float = 0,
        stop_s: float = STOP_S,
        ttl_ms: int = TTL_MS,
        progress_s: float | None = None,
        restart: bool = False,
        may_switch_faster: bool = True,
    ) -> AbstractContextManager[Worker]:
        """As :meth:`Partitions.worker`. ``work`` runs in a thread for each partition, and must
        return soon after ``partition.stopping`` is set."""
        if inspect.iscoroutinefunction(work):
            raise TypeError("work is an `async def`, which no thread would await. Use connect()")
        check_callable(work)

        async def in_thread(partition: BlockingPartition) -> None:
            await call_in_thread(lambda: work(partition), awaits_start=False)

        job = Job(in_thread, stop_s, progress_s, restart, in_threads=True)
        thread = self._thread()
        client, keeper = thread.value, keeper_of(thread.value)
        settings = checked_settings(
            client,
            keeper,
            group,
            job,
            count=count,
            name=name,
            address=address,
            weight=weight,
            grace_s=grace_s,
            ttl_ms=ttl_ms,
            may_switch_faster=may_switch_faster,
        )
        return thread.within(worker(client, keeper, settings, Runs(settings.keys, job)), owner=self)

    add = blocking(Partitions.add)
    remove = blocking(Partitions.remove)
    delete = blocking(Partitions.delete)
    info = blocking(Partitions.info)
    list = blocking(Partitions.list)
    drain = blocking(Partitions.drain)
    undrain = blocking(Partitions.undrain)
    end_hold = blocking(Partitions.end_hold)
