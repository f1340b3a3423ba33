"""The programs of the workers. They do no work and no clean-up. They print when they begin and end
a partition: ``note begin|end TIME WORKER PARTITION...``."""

from __future__ import annotations

import asyncio
import signal
import threading
import time
from collections.abc import Iterable, Sequence

import anyio
import uvloop
from kazoo.client import KazooClient

from trex_paxos import connect
from trex_paxos.voters import Partition

CONNECT_S = 120.0
CONNECTING_MAX = 10
"""Workers of one process that connect at a time. Hundreds of TLS handshakes in one busy event loop
would all run out of time together, which workers with processes of their own do not."""


def _note(kind: str, worker: str, partitions: Iterable[str]) -> None:
    print(" ".join(["note", kind, str(time.monotonic()), worker, *partitions]), flush=True)


def trex(names: Sequence[str], group: str, count: int, ttl_ms: int) -> None:
    """Be these workers until SIGTERM. Each has its own connection and lease."""
    connecting = asyncio.Semaphore(CONNECTING_MAX)

    async def be(name: str, must_stop: asyncio.Event) -> None:
        async def work(partition: Partition) -> None:
            _note("begin", name, [partition.name])
            try:
                await partition.stopping.wait()
            finally:
                _note("end", name, [partition.name])

        async with connect(deadline_s=CONNECT_S) as client:
            async with connecting:
                await client.get(group)  # any request makes it connect
            async with client.partitions.worker(group, work, count=count, name=name, ttl_ms=ttl_ms):
                await must_stop.wait()

    async def be_all() -> None:
        must_stop = asyncio.Event()
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, must_stop.set)
        async with anyio.create_task_group() as tasks:
            for name in names:
                tasks.start_soon(be, name, must_stop)

    uvloop.run(be_all())


def kazoo(
    names: Sequence[str], group: str, count: int, ttl_ms: int, hosts: str, time_boundary: float
) -> None:
    """Be one worker until SIGTERM. The loop is that of kazoo's manual, but it waits for the event
    of a change and never polls."""
    (name,) = names
    changed = threading.Event()
    # SIGTERM ends the loop, as Ctrl-C would.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    client = KazooClient(hosts, timeout=ttl_ms / 1000)
    client.start(CONNECT_S)
    partitioner = client.SetPartitioner(
        f"/{group}",
        [str(number) for number in range(count)],
        identifier=name,
        time_boundary=time_boundary,
        state_change_event=changed,
    )
    owned: list[str] = []
    try:
        while not partitioner.failed:
            changed.wait()
            changed.clear()
            if partitioner.release:
                _note("end", name, owned)
                owned = []
                partitioner.release_set()
            elif partitioner.acquired and not owned:
                owned = list(partitioner)
                _note("begin", name, owned)
        raise SystemExit("kazoo's partitioner has failed")
    except KeyboardInterrupt:
        _note("end", name, owned)
        # The end of the session frees all locks in one step. `finish` would take one for each.
        client.stop()
