"""What many listeners that read linearizably cost a voter, and whether they keep anybody out.

Each reader is the read barrier of a listener, with its own connections and without a replica. It
reads once in ``--every`` seconds on average (0: without pause). A barrier asks every archive, so
one voter shows the load on each. Meanwhile a new listener starts, and must catch up and subscribe.

Each case prints one JSON line: barriers a second and their times, the readers that passed none,
the CPU time of the archive and the voting process beyond their idle time, the archive's open
files and memory, and the seconds until the new listener was ready and had subscribed (null: never).

    python -m benchmarks.listeners.readers [--readers 100 1000] [--every 1] [--seconds 10]
"""

from __future__ import annotations

import argparse
import json
import random
import resource
import tempfile
import time
from collections import Counter
from functools import partial
from pathlib import Path

import anyio
import anyio.lowlevel
from msgspec.structs import replace

from benchmarks.latency import percentile
from benchmarks.processes import START_S, cpu_s, memory_mib, tree
from tests.listeners.carrier import source_of
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.wire.messages import AcceptedRequest, Era, Seat
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.listeners import open_listener
from trex_paxos.listeners.read_barrier import ReadBarrier
from trex_paxos.listeners.source.catchup import CatchupConnection
from trex_paxos.runtime.aio.loop_thread import loop_options
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.voters import connect, read_cluster

IDLE_S = 2.0
ARRIVALS_PER_S = 150
"""The readers begin more slowly than an archive accepts connections, unless ``--at-once``."""
LOOK_S = 0.05


def open_files(pid: int) -> int:
    """How many files a process has open."""
    return len(list(Path(f"/proc/{pid}/fd").iterdir()))


async def applied(_slot: int) -> None:
    """A reader here has applied every slot."""
    await anyio.lowlevel.checkpoint()


async def read(barrier: ReadBarrier, after_s: float, every_s: float, took_ms: list[float]) -> None:
    """Pass the barrier again and again, and note how long each took."""
    await anyio.sleep(after_s)
    while True:
        began_s = time.monotonic()
        await barrier.passed()
        took_ms.append((time.monotonic() - began_s) * 1000)
        await anyio.sleep(every_s * random.uniform(0.5, 1.5))


async def arrive(config: ClusterConfig, keys: Path, found: dict[str, float | None]) -> None:
    """Start a listener, and note when it is ready and when it has subscribed."""
    began_s = time.monotonic()
    config = replace(config, stream=replace(config.stream, mode="unicast"))
    async with open_listener(config, keys, name="new") as listener:
        await listener.wait_ready(3600)
        found["new_ready_s"] = time.monotonic() - began_s
        while not source_of(listener).way.startswith("unicast"):
            await anyio.sleep(LOOK_S)
        found["new_subscribed_s"] = time.monotonic() - began_s


async def measure(
    cluster: LocalCluster, readers: int, asked: argparse.Namespace
) -> dict[str, float | None]:
    """One case."""
    config, keys = read_cluster(cluster.config_path)[0], cluster.credentials("listener")
    held = Credentials(keys, config.cluster_id_bytes)
    connection = partial(CatchupConnection, config, held, Counter(), {}, frozenset)
    first = connection()
    frame, _ = await first.hear(1, AcceptedRequest())
    await first.hang_up()
    pids = dict(zip(("voter", "archive"), tree(cluster.voter(1).pid), strict=True))

    async def cores(seconds: float) -> dict[str, float]:
        before = {name: cpu_s([pid]) for name, pid in pids.items()}
        await anyio.sleep(seconds)
        return {name: (cpu_s([pid]) - before[name]) / seconds for name, pid in pids.items()}

    idle = await cores(IDLE_S)
    found: dict[str, float | None] = {"new_ready_s": None, "new_subscribed_s": None}
    times = [list[float]() for _ in range(readers)]
    start_s = 0.0 if asked.at_once else max(asked.every, readers / ARRIVALS_PER_S)
    async with anyio.create_task_group() as group:
        for number, took_ms in enumerate(times):
            barrier = ReadBarrier(connection, applied, Counter())
            barrier.use(Era(0, 1, 0, (Seat(1, frame.incarnation),)))
            group.start_soon(barrier.run)
            group.start_soon(read, barrier, start_s * number / readers, asked.every, took_ms)
        await anyio.sleep(start_s + IDLE_S)
        for took_ms in times:
            took_ms.clear()
        group.start_soon(arrive, config, keys, found)
        busy = await cores(asked.seconds)
        every_ms = [each for took_ms in times for each in took_ms]
        per_s = len(every_ms) / asked.seconds
        found |= {
            "barriers_per_s": per_s,
            "passed_none": sum(not took_ms for took_ms in times),
            **{f"{name}_files": open_files(pid) for name, pid in pids.items()},
            "archive_mib": memory_mib([pids["archive"]]),
        }
        if every_ms:
            found |= {f"p{share}_ms": percentile(every_ms, share) for share in (50, 99)}
            found |= {f"{name}_us": (busy[name] - idle[name]) / per_s * 1e6 for name in pids}
        group.cancel_scope.cancel()
    return found


async def main(asked: argparse.Namespace) -> None:
    """Measure, and print one JSON object a line."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    for readers in asked.readers:
        with tempfile.TemporaryDirectory() as scratch, LocalCluster(Path(scratch), 1) as cluster:
            cluster.start_voters()
            cluster.voter(1).wait_for_line("voter.archive.ready", START_S)
            async with connect(cluster.config_path, deadline_s=START_S) as client:
                await client.put("key", "value")
            found = await measure(cluster, readers, asked)
        shown = {name: value and round(value, 1) for name, value in found.items()}
        print(json.dumps({"readers": readers, "every_s": asked.every} | shown), flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.split("\n\n")[0])
    parser.add_argument("--readers", type=int, nargs="+", default=[100, 1000])
    parser.add_argument("--every", type=float, default=1.0, help="seconds between two reads")
    parser.add_argument("--seconds", type=float, default=10.0)
    parser.add_argument("--at-once", action="store_true", help="all readers begin together")
    anyio.run(main, parser.parse_args(), backend_options=loop_options())
