"""What followers without multicast cost, and how late they are: both ways of the stream, as JSON.

Five voters, one client that writes at a mean rate, and listeners without stores in at most four
processes. The voting processes have the first processor, and all others share the rest. In turn, in
one run: each number of listeners, by multicast and by TLS connections; with ``--etcd`` also as many
watchers of five etcd servers. Printed are

- the time from a write's acknowledgment to its being applied, over all listeners (p50, p99; below
  zero: the listener had it first), and at the last of them (median over the writes);
- CPU time for each write: of the voting processes, and of their archives, which carry the
  stream where there is no multicast. On this one machine the kernel bills the voters for delivering
  multicast to each listener; a network does not;
- what the voting processes use without writes (ticks, heartbeats, the listeners' reports),
  and their time for each write without that.

The last lines are ratios: the voting processes' time at each number of listeners to that at the
first, with the lowest and highest of the rounds.

    python -m benchmarks.unicast [--listeners 1 50 200 500] [--rate 50] [--bytes 256]
        [--processes 4] [--etcd]
"""

from __future__ import annotations

import argparse
import importlib.util
import json
import multiprocessing
import os
import random
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack
from multiprocessing.connection import Connection
from pathlib import Path
from statistics import median
from typing import Literal

import anyio
import anyio.to_thread
from msgspec.structs import replace

from benchmarks.latency import latency_ms
from benchmarks.peers.systems import SERVERS, Etcd, build
from benchmarks.peers.turns import run_load
from benchmarks.processes import FIRST, OTHERS, cpu_s, place, set_voters_apart
from trex_paxos.client.driver.driver import Driver, open_driver
from trex_paxos.core.cluster import ClusterConfig, parse_cluster
from trex_paxos.core.metadata.commands import ConfigPut, encode_command
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.listeners import open_listener

START_S = 120.0
IDLE_S = 3.0
SETTLE_S = 3.0
"""Time until the listeners report at their steady rate."""
PREFIX = "bench/"
OPTIONS = {"use_uvloop": importlib.util.find_spec("uvloop") is not None}
Mode = Literal["multicast", "unicast"]


def follow(config: ClusterConfig, keys: Path, count: int, commits: int, tell: Connection) -> None:
    """Run some listeners. Reports when all are ready, and at the end when each applied each
    write."""
    applied: list[dict[str, float]] = []

    async def one(name: str) -> None:
        async with open_listener(config, keys, name=name) as listener:
            await listener.wait_ready(START_S)
            subscription = listener.changes(kind="config", prefix=PREFIX)
            mine: dict[str, float] = {}
            applied.append(mine)
            if len(applied) == count:
                tell.send(None)
            async for change in subscription:
                now = time.monotonic()
                mine |= {each.key: now for each in change.changes}  # type: ignore[union-attr]
                if len(mine) >= commits:
                    return

    async def main() -> None:
        async with anyio.create_task_group() as group:
            for number in range(count):
                group.start_soon(one, f"bench-{os.getpid()}-{number}")

    anyio.run(main, backend_options=OPTIONS)
    tell.send(applied)


async def write(driver: Driver, run: str, asked: argparse.Namespace) -> dict[str, float]:
    """Write at the mean rate asked for, each write at a random time in its place; when each was
    acknowledged."""
    commits, rate = asked.commits, asked.rate
    acknowledged: dict[str, float] = {}

    async def one(key: str) -> None:
        await driver.submit(encode_command(ConfigPut(key, "x" * asked.bytes)))
        acknowledged[key] = time.monotonic()

    first = time.monotonic()
    draw = random.Random(0).random
    async with anyio.create_task_group() as group:
        for number in range(commits):
            await anyio.sleep(max(0.0, first + (number + draw()) / rate - time.monotonic()))
            group.start_soon(one, f"{PREFIX}{run}/{number}")
    return acknowledged


def told(ear: Connection) -> list[dict[str, float]]:
    """The next report of a process of listeners. Raises ``TimeoutError``."""
    if not ear.poll(START_S):
        raise TimeoutError("listeners do not answer")
    found: list[dict[str, float]] = ear.recv()
    return found


async def measure(
    cluster: LocalCluster, driver: Driver, mode: Mode, listeners: int, asked: argparse.Namespace
) -> dict[str, float]:
    """Start the listeners, write, and stop them. Returns the figures."""
    config = parse_cluster(cluster.config_path.read_text())
    config = replace(config, stream=replace(config.stream, mode=mode))
    spawn = multiprocessing.get_context("spawn")
    processes = min(asked.processes, listeners)
    ears, children = [], []
    try:
        for number in range(processes):
            ear, mouth = spawn.Pipe(duplex=False)
            share = (listeners + number) // processes
            keys = cluster.credentials("listener")
            child = spawn.Process(
                target=follow, args=(config, keys, share, asked.commits, mouth), daemon=True
            )
            child.start()
            ears.append(ear)
            children.append(child)
        for ear in ears:
            await anyio.to_thread.run_sync(told, ear)
        voters = [cluster.voter(voter).pid for voter in cluster.voter_ids]
        groups = {"voters": voters, "archives": set_voters_apart(cluster)}
        await anyio.sleep(SETTLE_S)
        idle_s = cpu_s(voters)
        await anyio.sleep(IDLE_S)
        idle = (cpu_s(voters) - idle_s) / IDLE_S
        before = {name: cpu_s(pids) for name, pids in groups.items()}
        run = f"{mode}-{listeners}-{time.monotonic_ns()}"
        acknowledged = await write(driver, run, asked)
        used = {name: cpu_s(pids) - before[name] for name, pids in groups.items()}
        applied = [each for ear in ears for each in await anyio.to_thread.run_sync(told, ear)]
    finally:
        for child in children:
            child.kill()
            child.join()
    late = [held[key] - at for held in applied for key, at in acknowledged.items()]
    last = [max(held[key] for held in applied) - at for key, at in acknowledged.items()]
    return {
        **latency_ms(late),
        "last_p50_ms": median(last) * 1000,
        "voters_idle_percent": idle * 100,
        "voters_net_ms": (used["voters"] / asked.commits - idle / asked.rate) * 1000,
        **{f"{name}_cpu_ms": took / asked.commits * 1000 for name, took in used.items()},
    }


def watchers(count: int, asked: argparse.Namespace) -> dict[str, float]:
    """The same figures for watchers of a new etcd cluster."""
    with tempfile.TemporaryDirectory() as scratch, ExitStack() as opened:
        etcd = Etcd(Path(scratch) / "etcd", opened, None)
        for pid in etcd.pids():
            place(pid, FIRST)
        everywhere = etcd.endpoints(all_of_them=True)
        load = everywhere, count, asked.commits, asked.rate
        found = run_load(etcd, "watch", *load, turn_s=asked.commits / asked.rate)
    late = {name: found[name] for name in ("p50_ms", "p99_ms", "last_p50_ms")}
    return late | {"voters_cpu_ms": found["server_us"] / 1000}


async def main(asked: argparse.Namespace) -> None:
    """Measure, and print one JSON object a line."""
    modes: tuple[Mode, ...] = ("multicast", "unicast")
    found: dict[tuple[str, int], list[dict[str, float]]] = defaultdict(list)
    if asked.etcd:
        build()
    place(os.getpid(), OTHERS)
    with (
        tempfile.TemporaryDirectory(prefix="trex-unicast-") as scratch,
        LocalCluster(Path(scratch), voters=SERVERS) as cluster,
    ):
        cluster.start_voters()
        config = parse_cluster(cluster.config_path.read_text())
        async with open_driver(config, cluster.credentials(), deadline_s=START_S) as driver:
            await write(driver, "warm", asked)
            for _ in range(asked.rounds):
                for listeners in asked.listeners:
                    for mode in modes:
                        found[mode, listeners].append(
                            await measure(cluster, driver, mode, listeners, asked)
                        )
                    if asked.etcd:
                        found["etcd", listeners].append(
                            await anyio.to_thread.run_sync(watchers, listeners, asked)
                        )
    common = {"benchmark": "unicast", "rate": asked.rate, "bytes": asked.bytes}
    figures = {
        case: {name: median(each[name] for each in runs) for name in runs[0]}
        for case, runs in found.items()
    }
    for (mode, listeners), values in figures.items():
        shown = {name: round(value, 3) for name, value in values.items()}
        print(json.dumps(common | {"mode": mode, "listeners": listeners} | shown), flush=True)
    for (mode, listeners), runs in sorted(found.items()):
        first = figures[mode, asked.listeners[0]]["voters_cpu_ms"]
        ratios = sorted(round(each["voters_cpu_ms"] / first, 2) for each in runs)
        shown = {"voters_cpu_ratio": median(ratios), "lowest": ratios[0], "highest": ratios[-1]}
        print(json.dumps(common | {"mode": mode, "listeners": listeners} | shown), flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="The stream with and without multicast.")
    parser.add_argument("--listeners", type=int, nargs="+", default=[1, 50, 200, 500])
    parser.add_argument("--commits", type=int, default=300)
    parser.add_argument("--rate", type=float, default=50.0)
    parser.add_argument("--bytes", type=int, default=256, help="of each value; not for etcd")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--processes", type=int, default=4)
    parser.add_argument("--etcd", action="store_true", help="installs it from Debian")
    anyio.run(main, parser.parse_args(), backend_options=OPTIONS)
