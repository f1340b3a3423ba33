"""What followers that misbehave cost a commit: the figure behind "a listener never slows a commit".

Three voters, one client that writes at a mean rate, and many followers, which take the stream by
multicast or through connections and do nothing with it. In turn, in one run: all of them healthy;
and 30 % disturbed, of which a third stand still (they read nothing), a third are gone without a
word (their machine answers no packet), and a third ask archives for the whole log without end.
Printed are p50 and p99 of a commit for each way of the stream, and the ratio of disturbed to
healthy: the median over the rounds. Followers would run on other machines, and each archive beside
its own voter only. So the voters and the client have the first processor here, and all others share
the rest.

    python -m benchmarks.disturbed [--followers 150] [--commits 300] [--rate 50] [--rounds 5]
"""

from __future__ import annotations

import argparse
import asyncio
import ctypes
import importlib.util
import json
import multiprocessing
import os
import random
import socket
import struct
import tempfile
import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from multiprocessing.synchronize import Barrier
from pathlib import Path
from statistics import median, quantiles
from typing import Literal

import anyio
import anyio.to_thread

from benchmarks.processes import FIRST, OTHERS, place, set_voters_apart
from trex_paxos.core.cluster import ClusterConfig, VoterEntry, parse_cluster
from trex_paxos.core.host.credentials import Credentials
from trex_paxos.core.host.fanout import Feed, open_feed
from trex_paxos.core.messages import CatchupRequest, Follow
from trex_paxos.core.metadata.commands import ConfigPut, encode_command
from trex_paxos.core.wire import Channel, Identity, encode_body, frame
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.voters.driver import Driver, open_driver
from trex_paxos.voters.transport import multicast_receiver

START_S = 60.0
PROCESSES = 4
SHARE = 0.3
"""Of the followers that are disturbed."""
AGAIN_S = 0.2
"""Pause of a follower after its connection ended."""
SO_ATTACH_FILTER = 26
OPTIONS = {"use_uvloop": importlib.util.find_spec("uvloop") is not None}
Way = Literal["multicast", "unicast"]
Role = Literal["healthy", "stopped", "gone", "asks"]
DISTURBED: tuple[Role, ...] = ("stopped", "gone", "asks")


def vanish(sock: socket.socket) -> None:
    """Let the kernel drop whatever comes to ``sock``: as if its machine had lost its power."""
    drop_all = ctypes.create_string_buffer(struct.pack("HBBI", 0x06, 0, 0, 0))  # BPF: return 0
    program = struct.pack("HP", 1, ctypes.addressof(drop_all))
    sock.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, program)


class Followers:
    """Those of one process."""

    def __init__(self, config: ClusterConfig, keys: Path) -> None:
        self._config = config
        self._context = Credentials(keys, config.cluster_id_bytes).client
        self._who = Identity(config.cluster_id_bytes)
        self._sockets: list[socket.socket] = []

    def hear(self, role: Role) -> None:
        """Join the group."""
        stream = self._config.stream
        sock = multicast_receiver(stream, stream.port, 1 << 20)
        self._sockets.append(sock)
        if role == "gone":
            vanish(sock)
        elif role != "stopped":
            asyncio.get_running_loop().add_reader(sock, lambda: sock.recv(2048))

    async def follow(self, role: Role, entry: VoterEntry, instance: int) -> None:
        """Follow an archive, again and again."""
        while True:
            with suppress(ConnectionError):
                follow = Follow("bench", instance)
                place = (entry.host, entry.archive_port)
                feed = await open_feed(*place, self._context, lambda _: "", self._who, follow)
                try:
                    await self._use(feed, role)
                finally:
                    feed.leave()
            await anyio.sleep(AGAIN_S)

    async def _use(self, feed: Feed, role: Role) -> None:
        if role in ("stopped", "gone"):
            transport = feed._writer.transport  # noqa: SLF001 - what no follower does
            transport.pause_reading()
            if role == "gone":
                with socket.socket(
                    fileno=os.dup(transport.get_extra_info("socket").fileno())
                ) as same:
                    vanish(same)
            await anyio.sleep_forever()
        while True:
            await feed.receive()

    async def ask(self, entry: VoterEntry) -> None:
        """Ask an archive for the whole log, without a pause."""
        request = frame(self._who, Channel.CATCHUP, encode_body(CatchupRequest("bench", 1)))
        while True:
            with suppress(OSError):
                reader, writer = await asyncio.open_connection(
                    entry.host, entry.archive_port, ssl=self._context
                )
                try:
                    writer.write(request)
                    while await reader.read(1 << 20):
                        writer.write(request)
                finally:
                    writer.transport.abort()
            await anyio.sleep(AGAIN_S)


def run(config: ClusterConfig, keys: Path, way: Way, roles: Sequence[Role], begun: Barrier) -> None:
    """One process of followers, until it is killed."""

    async def main() -> None:
        followers = Followers(config, keys)
        async with anyio.create_task_group() as group:
            for number, role in enumerate(roles):
                entry = config.voters[number % len(config.voters)]
                if way == "multicast":
                    followers.hear(role)
                else:
                    instance = (os.getpid() << 20) + number
                    group.start_soon(followers.follow, role, entry, instance)
                if role == "asks":
                    group.start_soon(followers.ask, entry)
            await anyio.sleep(2)  # whoever is to stand still has had something to take by now
            await anyio.to_thread.run_sync(begun.wait, START_S)

    os.sched_setaffinity(0, OTHERS)
    anyio.run(main, backend_options=OPTIONS)


async def commits(driver: Driver, count: int, rate: float) -> list[float]:
    """Milliseconds of commits begun at that mean rate, each at a random time in its place."""
    took_ms: list[float] = []

    async def one(number: int) -> None:
        began = time.perf_counter()
        await driver.submit(encode_command(ConfigPut(f"bench/{number % 100}", "x" * 256)))
        took_ms.append((time.perf_counter() - began) * 1000)

    first = time.monotonic()
    draw = random.Random(0).random
    async with anyio.create_task_group() as group:
        for number in range(count):
            await anyio.sleep(max(0.0, first + (number + draw()) / rate - time.monotonic()))
            group.start_soon(one, number)
    return took_ms


async def measure(
    cluster: LocalCluster, driver: Driver, way: Way, disturbed: bool, asked: argparse.Namespace
) -> tuple[float, float]:
    """p50 and p99 of a commit, in milliseconds."""
    config = parse_cluster(cluster.config_path.read_text())
    sick = round(asked.followers * SHARE) if disturbed else 0
    roles: list[Role] = [DISTURBED[number % len(DISTURBED)] for number in range(sick)]
    roles += ["healthy"] * (asked.followers - sick)
    spawn = multiprocessing.get_context("spawn")
    begun = spawn.Barrier(PROCESSES + 1)
    keys = cluster.credentials("listener")
    children = [
        spawn.Process(target=run, args=(config, keys, way, roles[at::PROCESSES], begun))
        for at in range(PROCESSES)
    ]
    try:
        for child in children:
            child.start()
        await anyio.to_thread.run_sync(begun.wait, START_S)
        place(os.getpid(), FIRST)  # the client is not to wait for the followers' processor
        cuts = quantiles(await commits(driver, asked.commits, asked.rate), n=100)
    finally:
        place(os.getpid(), FIRST + OTHERS)
        for child in children:
            child.kill()
            child.join()
    return cuts[49], cuts[98]


async def main(asked: argparse.Namespace) -> None:
    """Measure, and print one JSON object a line."""
    ways: tuple[Way, ...] = ("multicast", "unicast")
    found: dict[tuple[Way, bool], list[tuple[float, float]]] = defaultdict(list)
    with (
        tempfile.TemporaryDirectory(prefix="trex-disturbed-") as scratch,
        LocalCluster(Path(scratch), voters=3) as cluster,
    ):
        cluster.start_voters()
        set_voters_apart(cluster)
        config = parse_cluster(cluster.config_path.read_text())
        async with open_driver(config, cluster.credentials(), deadline_s=START_S) as driver:
            await commits(driver, asked.commits, asked.rate)
            for _ in range(asked.rounds):
                for way in ways:
                    for disturbed in (False, True):
                        figures = await measure(cluster, driver, way, disturbed, asked)
                        found[way, disturbed].append(figures)
    for way in ways:
        common = {"benchmark": "disturbed", "way": way, "followers": asked.followers}
        for disturbed in (False, True):
            p50, p99 = (median(each) for each in zip(*found[way, disturbed], strict=True))
            shown = {"p50_ms": round(p50, 2), "p99_ms": round(p99, 2)}
            print(json.dumps(common | {"disturbed": disturbed} | shown), flush=True)
        pairs = list(zip(found[way, True], found[way, False], strict=True))
        ratios = {
            name: round(median(sick[at] / well[at] for sick, well in pairs), 2)
            for at, name in enumerate(("p50_ratio", "p99_ratio"))
        }
        each_round = sorted(round(sick[1] / well[1], 2) for sick, well in pairs)
        print(json.dumps(common | ratios | {"p99_ratios": each_round}), flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="What disturbed followers cost a commit.")
    parser.add_argument("--followers", type=int, default=150)
    parser.add_argument("--commits", type=int, default=300)
    parser.add_argument("--rate", type=float, default=50.0)
    parser.add_argument("--rounds", type=int, default=5)
    anyio.run(main, parser.parse_args(), backend_options=OPTIONS)
