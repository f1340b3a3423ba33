"""Writes to TRex, as the other load programs here write to their systems.

python -m benchmarks.peers.load write CLUSTER_FILE CONNECTIONS WRITERS VALUE_BYTES SECONDS [KEYS]
python -m benchmarks.peers.load failover CLUSTER_FILE RATE SECONDS

It connects and prints READY. For each line of its input it then writes for SECONDS, and prints the
result of all those turns together as JSON. ``failover`` has one turn.
"""

from __future__ import annotations

import json
import sys
import time
from contextlib import AsyncExitStack
from typing import Any

import anyio

from benchmarks.latency import latency_ms
from trex_paxos import connect
from trex_paxos.voters import Client, TrexError

DEADLINE_S = 30.0
FAILOVER_DEADLINE_S = 2.0
KEYS = 100
"""Of each writer."""


async def next_turn() -> bool:
    """Wait for a line; False at the end of the input."""
    return bool(await anyio.to_thread.run_sync(sys.stdin.readline))


async def write(
    cluster: str, connections: int, writers: int, size: int, seconds: float, keys: int = KEYS
) -> None:
    """Each of ``writers`` writes one value after another, waiting for each."""
    value, took = "x" * size, list[float]()
    async with AsyncExitStack() as opened:
        clients: list[Client] = []
        for number in range(connections):
            client = await opened.enter_async_context(connect(cluster, deadline_s=DEADLINE_S))
            await client.put(f"{number}/0", value)
            clients.append(client)

        async def make_keys(number: int) -> None:
            for key in range(keys):
                await clients[number % connections].put(f"{number}/{key}", value)

        async with anyio.create_task_group() as making:
            for number in range(writers):
                making.start_soon(make_keys, number)
        counts, took_s = [0] * writers, 0.0

        async def writer(number: int, end_s: float) -> None:
            client = clients[number % connections]
            while (began_s := time.perf_counter()) < end_s:
                counts[number] += 1
                await client.put(f"{number}/{counts[number] % keys}", value)
                took.append(time.perf_counter() - began_s)

        print("READY", flush=True)
        while await next_turn():
            start_s = time.perf_counter()
            async with anyio.create_task_group() as writing:
                for number in range(writers):
                    writing.start_soon(writer, number, start_s + seconds)
            took_s += time.perf_counter() - start_s
            took.sort()
            result = {
                "writes": len(took),
                "seconds": took_s,
                **latency_ms(took),
            }
            print(json.dumps(result), flush=True)


async def failover(cluster: str, rate: float, seconds: float) -> None:
    """Begin a write at a fixed rate; of each that was acknowledged, when it began and ended."""
    done: list[tuple[int, int]] = []
    async with connect(cluster, deadline_s=FAILOVER_DEADLINE_S) as client:
        await client.put("failover", "x", deadline_s=DEADLINE_S)
        print("READY", flush=True)
        await next_turn()

        async def once() -> None:
            began_ns = time.time_ns()
            try:
                await client.put("failover", "x")
            except TrexError:
                return
            done.append((began_ns, time.time_ns()))

        async with anyio.create_task_group() as group:
            end_s = time.monotonic() + seconds
            while time.monotonic() < end_s:
                group.start_soon(once)
                await anyio.sleep(1 / rate)
    print(json.dumps(done), flush=True)


def main() -> None:
    """Run the load that the arguments describe."""
    kind, cluster, *numbers = sys.argv[1:]
    arguments: tuple[Any, ...] = tuple(float(n) if "." in n else int(n) for n in numbers)
    work = write if kind == "write" else failover
    anyio.run(work, cluster, *arguments, backend_options={"use_uvloop": True})


if __name__ == "__main__":
    main()
