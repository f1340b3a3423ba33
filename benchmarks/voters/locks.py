"""What locks cost: the time from a release to the next grant, the same when the process of the
holder is killed, and the voters' CPU while many wait. An election gives all
leases their time again.

    python -m benchmarks.voters.locks [--waiters 1000] [--clients 20] [--seconds 10]
        [--handovers 100]
                               [--kills 200] [--ttl-ms 1000]

Prints JSON lines. Each figure has its ratio to what it is compared with in the same run: a handover
to one write, the longest time after a kill to the time to live of the lease, and the CPU of all
voters with waiters to that without any.
"""

from __future__ import annotations

import argparse
import json
import random
import sys
import tempfile
import time
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median

import anyio
from anyio.abc import Process
from anyio.streams.buffered import BufferedByteReceiveStream

from benchmarks.latency import percentile
from benchmarks.processes import cpu_s
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.voters import Client, connect

START_S = 60.0
TTL_MS = 30_000
PROCESSES = 4
"""Number of contenders while holders are killed."""
HOLDER = """
import sys, time
from trex_paxos.voters import connect_blocking

with (
    connect_blocking(sys.argv[1], sys.argv[2], deadline_s=60) as client,
    client.lock("killed", ttl_ms=int(sys.argv[3])),
):
    print(time.monotonic(), flush=True)
    time.sleep(600)
"""


async def write_ms(client: Client) -> float:
    """The time of one write."""
    began_s = time.perf_counter()
    await client.put("key", "value")
    return (time.perf_counter() - began_s) * 1000


async def handover_ms(holder: Client, waiter: Client) -> float:
    """The time from the begin of a release until the next holder has the lock."""
    granted_s = released_s = 0.0

    async def follow() -> None:
        nonlocal granted_s
        async with waiter.lock("busy", ttl_ms=TTL_MS):
            granted_s = time.perf_counter()

    async with anyio.create_task_group() as group, holder.lock("busy", ttl_ms=TTL_MS):
        group.start_soon(follow)
        while len(await holder.locks("busy")) < 2:
            await anyio.sleep(0.01)
        released_s = time.perf_counter()
    return (granted_s - released_s) * 1000


async def after_kills_ms(
    cluster: LocalCluster, client: Client, kills: int, ttl_ms: int
) -> list[float]:
    """The times from ``kill -9`` of the holder's process until another process has the lock."""
    granted, next_one = anyio.create_memory_object_stream[tuple[Process, float]](PROCESSES)
    command = [
        sys.executable,
        "-c",
        HOLDER,
        cluster.config_path,
        cluster.credentials(),
        str(ttl_ms),
    ]

    async def compete() -> None:
        async with await anyio.open_process(command, stderr=None) as process:
            assert process.stdout is not None
            line = await BufferedByteReceiveStream(process.stdout).receive_until(b"\n", 100)
            await granted.send((process, float(line)))
            await process.wait()

    found_ms: list[float] = []
    async with anyio.create_task_group() as group:
        for _ in range(PROCESSES):
            group.start_soon(compete)
        holder, _ = await next_one.receive()
        while len(found_ms) < kills:
            while len(await client.locks("killed")) < 2:
                await anyio.sleep(0.01)
            await anyio.sleep(random.random() * ttl_ms / 1000)  # at any time after a renewal
            killed_s = time.monotonic()
            holder.kill()
            group.start_soon(compete)
            holder, granted_s = await next_one.receive()
            if granted_s > killed_s:  # else it had lost the lock before: the machine was too busy
                found_ms.append((granted_s - killed_s) * 1000)
        group.cancel_scope.cancel()
    return sorted(found_ms)


async def cpu_percent(cluster: LocalCluster, seconds: float) -> float:
    """The CPU that all voters use together, in percent of one core."""
    pids = [child.pid for child in cluster.children.values()]
    before, began_s = cpu_s(pids), time.perf_counter()
    await anyio.sleep(seconds)
    return (cpu_s(pids) - before) / (time.perf_counter() - began_s) * 100


async def measure(cluster: LocalCluster, asked: argparse.Namespace) -> None:
    """Print all figures."""

    def say(what: str, **figures: float) -> None:
        rounded = {name: round(value, 2) for name, value in figures.items()}
        print(json.dumps({"benchmark": "locks", "what": what} | rounded), flush=True)

    async with AsyncExitStack() as stack:
        clients = [
            await stack.enter_async_context(
                connect(cluster.config_path, cluster.credentials(), deadline_s=START_S)
            )
            for _ in range(asked.clients)
        ]
        first, second = clients[:2]
        for client in clients:
            await client.get("key")
        writes, handovers = [], []
        for _ in range(asked.handovers):
            writes.append(await write_ms(first))
            handovers.append(await handover_ms(first, second))
        write, handover = median(writes), median(handovers)
        say("handover", ms=handover, write_ms=write, ratio=handover / write)

        if asked.kills:
            before = (await first.driver.find_leader()).ballot
            times = await after_kills_ms(cluster, first, asked.kills, asked.ttl_ms)
            elections = (await first.driver.find_leader()).ballot.round - before.round
            cuts = {f"p{each}_ms": percentile(times, each) for each in (50, 90, 99)}
            figures = {"min_ms": times[0], **cuts, "max_ms": times[-1]}
            ratio = times[-1] / asked.ttl_ms
            told = {"kills": asked.kills, "elections": elections, "ttl_ms": asked.ttl_ms}
            say("killed", **told, **figures, ratio=ratio)

        idle = await cpu_percent(cluster, asked.seconds)
        async with anyio.create_task_group() as group, first.lock("held", ttl_ms=TTL_MS):
            for number in range(asked.waiters):
                client = clients[number % len(clients)]
                group.start_soon(client.lock("held", ttl_ms=TTL_MS).__aenter__)
            while len(await first.locks("held")) <= asked.waiters:
                await anyio.sleep(0.5)
            busy = await cpu_percent(cluster, asked.seconds)
            group.cancel_scope.cancel()
        say("waiters", waiters=asked.waiters, percent=busy, idle_percent=idle, ratio=busy / idle)


def main() -> None:
    """Start three voters and measure."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--waiters", type=int, default=1000)
    parser.add_argument("--clients", type=int, default=20)
    parser.add_argument("--seconds", type=float, default=10.0)
    parser.add_argument("--handovers", type=int, default=100)
    parser.add_argument("--kills", type=int, default=200)
    parser.add_argument("--ttl-ms", type=int, default=1000)
    asked = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as scratch,
        LocalCluster(Path(scratch), 3, name="benchmark") as cluster,
    ):
        cluster.start_voters()
        anyio.run(measure, cluster, asked)


if __name__ == "__main__":
    main()
