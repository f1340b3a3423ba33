"""Hundreds of new listeners at once: whether commits get slower, and whether any listener starves.

Three voters with a long log have the first processor, and one client writes at a mean rate. Then
all listeners start in the same moment, in four processes. Each has its own connections and
downloads the state itself, as on a machine of its own. They listen to another group than the
stream's, and send no reports: one processor cannot open every datagram hundreds of times.

Each round prints one JSON line: seconds until the first, the median and the last listener is ready,
and p50 and p99 of a commit meanwhile, as a ratio to those while the same processes only keep their
processor busy.

    python -m benchmarks.listeners.crowd [--listeners 200] [--slots 50000] [--rounds 3]
"""

from __future__ import annotations

import argparse
import json
import multiprocessing
import os
import tempfile
import time
from multiprocessing.connection import Connection
from pathlib import Path
from statistics import median

import anyio
import anyio.to_thread
from msgspec.structs import replace

from benchmarks.disturbed import PROCESSES, commits
from benchmarks.latency import percentile
from benchmarks.listeners.cold import DEADLINE_S, write
from benchmarks.processes import FIRST, OTHERS, place, set_voters_apart
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.listeners import ListenerOptions, open_listener
from trex_paxos.listeners.source.receiver import Sockets
from trex_paxos.runtime.aio.loop_thread import loop_options
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.voters import Driver, connect, read_cluster

SILENT_GROUP = "239.255.0.255"
RATE = 50
BEFORE_S = 10


def start(config: ClusterConfig, keys: Path, count: int, pipe: Connection) -> None:
    """Stay busy until the signal, then start the listeners, and send the time at which each was
    ready."""
    os.sched_setaffinity(0, OTHERS)
    held, ready_s = Credentials(keys, config.cluster_id_bytes), list[float]()
    pipe.send(None)
    while not pipe.poll():
        sum(range(100_000))
    began_s = time.monotonic()

    async def one(name: str) -> None:
        own = Sockets(config, held, name, None, None, helps=False)
        async with open_listener(
            config, name=name, network=own, options=ListenerOptions(reports=False)
        ) as listener:
            await listener.wait_ready(DEADLINE_S)
            ready_s.append(time.monotonic() - began_s)

    async def everyone() -> None:
        async with anyio.create_task_group() as group:
            for number in range(count):
                group.start_soon(one, f"new-{os.getpid()}-{number}")

    anyio.run(everyone, backend_options=loop_options())
    pipe.send(ready_s)


async def measure(cluster: LocalCluster, driver: Driver, listeners: int) -> dict[str, float]:
    """One round."""
    config, _ = read_cluster(cluster.config_path)
    config = replace(config, stream=replace(config.stream, mode="multicast", group=SILENT_GROUP))
    spawn = multiprocessing.get_context("spawn")
    pipes, children = [], []
    try:
        for number in range(PROCESSES):
            ours, theirs = spawn.Pipe()
            share, keys = (listeners + number) // PROCESSES, cluster.credentials("listener")
            children.append(spawn.Process(target=start, args=(config, keys, share, theirs)))
            children[-1].start()
            theirs.close()
            pipes.append(ours)
        for pipe in pipes:
            await anyio.to_thread.run_sync(pipe.recv)
        place(os.getpid(), FIRST)  # its own wait for a processor is not the voters'
        before = await commits(driver, BEFORE_S * RATE, RATE)
        for pipe in pipes:
            pipe.send(None)
        took_ms: list[float] = []
        while not all(pipe.poll() for pipe in pipes):
            took_ms += await commits(driver, RATE, RATE)
        ready_s = [each for pipe in pipes for each in pipe.recv()]
    finally:
        place(os.getpid(), FIRST + OTHERS)
        for child in children:
            child.kill()
            child.join()
    return {
        "ready": len(ready_s),
        "first_s": min(ready_s),
        "median_s": median(ready_s),
        "last_s": max(ready_s),
        "commit_p99_ms": percentile(took_ms, 99),
        "p50_ratio": percentile(took_ms, 50) / percentile(before, 50),
        "p99_ratio": percentile(took_ms, 99) / percentile(before, 99),
    }


async def main(asked: argparse.Namespace) -> None:
    """Measure, and print one JSON object a line."""
    with tempfile.TemporaryDirectory() as scratch, LocalCluster(Path(scratch), 3) as cluster:
        cluster.start_voters()
        async with connect(cluster.config_path, deadline_s=60) as client:
            await write(client, asked.slots)
            set_voters_apart(cluster)
            for _ in range(asked.rounds):
                found = await measure(cluster, client.driver, asked.listeners)
                shown = {name: round(value, 2) for name, value in found.items()}
                print(json.dumps({"benchmark": "crowd"} | shown), flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.split("\n\n")[0])
    parser.add_argument("--listeners", type=int, default=200)
    parser.add_argument("--slots", type=int, default=50_000)
    parser.add_argument("--rounds", type=int, default=3)
    anyio.run(main, parser.parse_args(), backend_options=loop_options())
