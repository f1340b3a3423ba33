"""What followers that misbehave cost a commit: the figure behind "a listener never slows a commit".

Three voters, one client that writes at a mean rate, and many followers, which take the stream by
multicast or through connections and do nothing with it. Followers would run on other machines, so
the voters and the client have the first processor, and followers and archives share the rest.

Each round has these cases, in a random order:

- healthy: all followers take the stream.
- again: the same. Its ratio to healthy shows the noise.
- busy: the same, and a busy loop uses the time that is left on the followers' processor. Its ratio
  shows how much the processors of this machine slow each other.
- disturbed: 30 % misbehave. A third of them read nothing, a third answer no packet, and a third ask
  archives for the whole log without end.

Printed are p50 and p99 of a commit (geometric means over the rounds), and their ratios with 95 %
confidence intervals. Short rounds keep the drift of the machine out of the ratios. With
``--commits 3000`` a case lasts until buffers are full and subscriptions end.

    python -m benchmarks.disturbed [--followers 200] [--commits 200] [--rate 200] [--rounds 60]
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
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from multiprocessing.connection import Connection
from pathlib import Path
from statistics import geometric_mean, quantiles
from typing import Literal, get_args

import anyio

from benchmarks.latency import percentile
from benchmarks.processes import FIRST, OTHERS, place, set_voters_apart
from trex_paxos.client.driver.driver import Driver, open_driver
from trex_paxos.core.cluster import ClusterConfig, VoterEntry, parse_cluster
from trex_paxos.core.metadata.commands import ConfigPut, encode_command
from trex_paxos.core.wire.frames import Channel, Identity, encode_body, frame
from trex_paxos.core.wire.messages import CatchupRequest, Follow
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.net.fanout import FollowerFeed, open_feed
from trex_paxos.voters.net.multicast import multicast_receiver

START_S = 60.0
PROCESSES = 4
SHARE = 0.3
"""Of the followers that are disturbed."""
AGAIN_S = 0.2
"""Pause of a follower after its connection ended."""
SETTLE_S = 0.5
"""Time that followers need to reconnect after a change of role."""
RESAMPLES = 2000
SO_ATTACH_FILTER = 26
OPTIONS = {"use_uvloop": importlib.util.find_spec("uvloop") is not None}
Way = Literal["multicast", "unicast"]
Role = Literal["healthy", "stopped", "gone", "asks"]
Case = Literal["healthy", "again", "busy", "disturbed"]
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
        self._own = Credentials(keys, config.cluster_id_bytes)
        self._who = Identity(config.cluster_id_bytes)

    async def be(self, way: Way, roles: dict[int, Role]) -> None:
        """Be the followers with these numbers, until cancelled."""
        async with anyio.create_task_group() as group:
            for number, role in roles.items():
                entry = self._config.voters[number // len(DISTURBED) % len(self._config.voters)]
                if way == "multicast":
                    group.start_soon(self.hear, role)
                else:
                    group.start_soon(self.follow, role, entry, (os.getpid() << 20) + number)
                if role == "asks":
                    group.start_soon(self.ask, entry)

    async def hear(self, role: Role) -> None:
        """Be in the multicast group."""
        stream, loop = self._config.stream, asyncio.get_running_loop()
        with multicast_receiver(stream, stream.port, 1 << 20) as sock:
            if role == "gone":
                vanish(sock)
            elif role != "stopped":
                loop.add_reader(sock, lambda: sock.recv(2048))
            try:
                await anyio.sleep_forever()
            finally:
                loop.remove_reader(sock)

    async def follow(self, role: Role, entry: VoterEntry, instance: int) -> None:
        """Follow an archive, again and again."""
        while True:
            with suppress(ConnectionError):
                follow = Follow("bench", instance)
                place = (entry.host, entry.archive_port)
                feed = await open_feed(*place, self._own, lambda _: "", self._who, follow)
                try:
                    await self._use(feed, role)
                finally:
                    feed.leave()
            await anyio.sleep(AGAIN_S)

    async def _use(self, feed: FollowerFeed, role: Role) -> None:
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
                    entry.host, entry.archive_port, ssl=self._own.client
                )
                try:
                    writer.write(request)
                    while await reader.read(1 << 20):
                        writer.write(request)
                finally:
                    writer.transport.abort()
            await anyio.sleep(AGAIN_S)


def run(
    config: ClusterConfig, keys: Path, way: Way, numbers: range, sick: int, orders: Connection
) -> None:
    """One process of followers, until it is killed. ``orders`` delivers whether those with numbers
    below ``sick`` should misbehave now. They reconnect at each order, even if they stay healthy."""

    async def main() -> None:
        followers = Followers(config, keys)
        async with anyio.create_task_group() as group:
            group.start_soon(followers.be, way, {at: "healthy" for at in numbers if at >= sick})
            roles: Sequence[Role] = ("healthy",)
            while True:
                async with anyio.create_task_group() as case:
                    mine = {at: roles[at % len(roles)] for at in numbers if at < sick}
                    case.start_soon(followers.be, way, mine)
                    await anyio.wait_readable(orders.fileno())
                    case.cancel_scope.cancel()
                roles = DISTURBED if orders.recv() else ("healthy",)
                orders.send(None)

    os.sched_setaffinity(0, OTHERS)
    anyio.run(main, backend_options=OPTIONS)


@contextmanager
def following(cluster: LocalCluster, way: Way, count: int) -> Iterator[list[Connection]]:
    """Start processes with ``count`` followers in all. Yields the pipe of each for orders."""
    config, keys = parse_cluster(cluster.config_path.read_text()), cluster.credentials("listener")
    spawn = multiprocessing.get_context("spawn")
    orders = []
    with ExitStack() as opened:
        for at in range(PROCESSES):
            here, there = spawn.Pipe()
            share = range(at, count, PROCESSES), round(count * SHARE)
            child = spawn.Process(target=run, args=(config, keys, way, *share, there))
            child.start()
            opened.callback(child.join)
            opened.callback(child.kill)
            orders.append(here)
        yield orders


@contextmanager
def busy_loop() -> Iterator[None]:
    """Use the time that followers and archives leave on a processor."""
    with subprocess.Popen([sys.executable, "-c", "while True: pass"]) as child:
        try:
            place(child.pid, OTHERS)
            os.sched_setscheduler(child.pid, os.SCHED_IDLE, os.sched_param(0))
            yield
        finally:
            child.kill()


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
    driver: Driver, orders: list[Connection], case: Case, asked: argparse.Namespace
) -> dict[str, float]:
    """p50 and p99 of a commit, in milliseconds."""
    for each in orders:
        each.send(case == "disturbed")
    for each in orders:
        with anyio.fail_after(START_S):
            await anyio.wait_readable(each.fileno())
        each.recv()
    with busy_loop() if case == "busy" else nullcontext():
        await anyio.sleep(SETTLE_S)
        took_ms = await commits(driver, asked.commits, asked.rate)
    return {"p50": percentile(took_ms, 50), "p99": percentile(took_ms, 99)}


def interval(ratios: list[float]) -> list[float]:
    """The 95 % confidence interval of their geometric mean, by bootstrap."""
    draw = random.Random(0).choices
    cuts = quantiles([geometric_mean(draw(ratios, k=len(ratios))) for _ in range(RESAMPLES)], n=40)
    return [round(cuts[0], 2), round(cuts[-1], 2)]


def report(way: Way, rounds: list[dict[Case, dict[str, float]]]) -> None:
    """Print one JSON object for each comparison."""
    pairs: list[tuple[Case, Case]] = [(case, "healthy") for case in get_args(Case)[1:]]
    for case, base in [*pairs, ("disturbed", "busy")]:
        shown: dict[str, object] = {"benchmark": "disturbed", "way": way, "case": case, "to": base}
        for name in ("p50", "p99"):
            ratios = [each[case][name] / each[base][name] for each in rounds]
            shown[f"{name}_ms"] = round(geometric_mean(each[case][name] for each in rounds), 2)
            shown[f"{name}_ratio"] = round(geometric_mean(ratios), 2)
            shown[f"{name}_interval"] = interval(ratios)
        print(json.dumps(shown), flush=True)


async def main(asked: argparse.Namespace) -> None:
    """Measure both ways of the stream."""
    cases = list(get_args(Case))
    with (
        tempfile.TemporaryDirectory(prefix="trex-disturbed-") as scratch,
        LocalCluster(Path(scratch), voters=3) as cluster,
    ):
        cluster.start_voters()
        set_voters_apart(cluster)
        config = parse_cluster(cluster.config_path.read_text())
        async with open_driver(config, cluster.credentials(), deadline_s=START_S) as driver:
            for way in get_args(Way):
                place(os.getpid(), FIRST + OTHERS)  # children find their processors from this
                with following(cluster, way, asked.followers) as orders:
                    place(os.getpid(), FIRST)
                    await measure(driver, orders, "healthy", asked)
                    rounds = []
                    for _ in range(asked.rounds):
                        random.shuffle(cases)
                        rounds.append({c: await measure(driver, orders, c, asked) for c in cases})
                report(way, rounds)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="What disturbed followers cost a commit.")
    parser.add_argument("--followers", type=int, default=200)
    parser.add_argument("--commits", type=int, default=200, help="in one case of one round")
    parser.add_argument("--rate", type=float, default=200.0)
    parser.add_argument("--rounds", type=int, default=60)
    anyio.run(main, parser.parse_args(), backend_options=OPTIONS)
