"""What a linearizable read costs at a listener: the time of `listener.barrier()` with 1, 100 and
500 waiting callers, beside `client.get` from the leader in the same run.

    python -m benchmarks.listeners.read_barrier [--waiting 1 100 500] [--seconds 4]
        [--voters 3] [--writers 1]

Prints JSON lines: median and 99th percentile, the ratio of the median to that of `client.get`, and
how many times the voters were asked. The two take turns; a writer writes without pause meanwhile.
"""

from __future__ import annotations

import argparse
import json
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from statistics import median

import anyio

from benchmarks.latency import percentile
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.listeners import open_listener
from trex_paxos.runtime.aio.loop_thread import loop_options
from trex_paxos.voters import Client, connect

START_S = 60.0
TURNS = 2


async def times_ms(
    read: Callable[[], Awaitable[object]], waiting: int, seconds: float
) -> list[float]:
    """How long each read takes while ``waiting`` readers read one after another."""
    found: list[float] = []
    until_s = time.perf_counter() + seconds

    async def reader() -> None:
        began_s = time.perf_counter()
        while began_s < until_s:
            await read()
            now_s = time.perf_counter()
            found.append((now_s - began_s) * 1000)
            began_s = now_s

    async with anyio.create_task_group() as group:
        for _ in range(waiting):
            group.start_soon(reader)
    return found


async def write(client: Client, name: str) -> None:
    """Write without pause."""
    while True:
        await client.put(name, "value")


async def measure(options: argparse.Namespace, folder: Path) -> None:
    """Print a line for each way and number of readers."""
    with LocalCluster(folder, voters=options.voters) as cluster:
        cluster.start_voters()
        config, most = cluster.config_path, max(options.waiting)
        async with (
            open_listener(config, cluster.credentials("listener"), name="reader") as listener,
            connect(
                config, cluster.credentials(), deadline_s=START_S, in_flight_max=most
            ) as client,
            connect(config, cluster.credentials(), deadline_s=START_S) as writer,
            anyio.create_task_group() as group,
        ):
            await client.put("key", "value")
            await listener.barrier(START_S)
            for number in range(options.writers):
                group.start_soon(write, writer, f"writer-{number}")
            ways: dict[str, Callable[[], Awaitable[object]]] = {
                "client.get": lambda: client.get("key"),
                "listener.barrier": lambda: listener.barrier(START_S),
            }
            for waiting in options.waiting:
                found: dict[str, list[float]] = {way: [] for way in ways}
                asked = listener.counters["barriers"]
                for _ in range(TURNS):
                    for way, read in ways.items():
                        share_s = options.seconds / TURNS / len(ways)
                        found[way] += await times_ms(read, waiting, share_s)
                usual = median(found["client.get"])
                for way, each in found.items():
                    line = {
                        "way": way,
                        "waiting": waiting,
                        "reads": len(each),
                        "p50_ms": round(median(each), 2),
                        "p99_ms": round(percentile(each, 99), 2),
                        "to_get": round(median(each) / usual, 2),
                    }
                    if way == "listener.barrier":
                        line["asked"] = listener.counters["barriers"] - asked
                    print(json.dumps(line), flush=True)
            group.cancel_scope.cancel()


def main() -> None:
    """Run it."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n\n")[0])
    parser.add_argument("--waiting", type=int, nargs="+", default=[1, 100, 500])
    parser.add_argument("--seconds", type=float, default=4.0, help="for each number of readers")
    parser.add_argument("--voters", type=int, default=3)
    parser.add_argument("--writers", type=int, default=1)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="trex-barrier-") as folder:
        anyio.run(measure, options, Path(folder), backend_options=loop_options())


if __name__ == "__main__":
    main()
