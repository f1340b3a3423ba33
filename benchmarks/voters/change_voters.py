"""How long writes pause when the voters are changed, and when one is lost, as JSON lines.

    python -m benchmarks.voters.change_voters [--clients 8] [--state-mb 100] [--slots 100000]

Real voters on this machine; each client writes one value after another. One line for each thing
that happens: what it was, the longest time in which no write of any client was acknowledged
(``pause_ms``), and how long it took in all (``took_s``). ``ratio`` is the pause by that of the
``killed leader`` of the same run: what a cluster has to live with anyway.

First three voters become five, seven, and three again, none of which was there at first; and once
more, with the leader killed in each change, as soon as the change is in its log. Then, with
``--slots`` slots in the log and ``--state-mb`` megabytes of state, a voter of three is killed, gets
an empty disk, and is replaced: ``took_s`` is how long the cluster had one voter less, from the kill
until the new one votes.

The clients keep two cores busy, so a failover takes longer here than it does with a single client.
"""

from __future__ import annotations

import argparse
import itertools
import json
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import anyio

from trex_paxos.client.change_voters import change_voters
from trex_paxos.core.metadata.commands import ConfigPut, encode_command
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.voters import Driver, OutcomeUnknown, Unavailable, open_driver, read_cluster

START_S = 60.0
CHANGE_S = 120.0
VALUE_BYTES = 256
KEYS = 1000
CALM_S = 2.0
"""How long writes go on undisturbed before and after each thing that happens."""
FILL_TOGETHER = 200
"""Writes under way at once while the state is filled."""


@dataclass
class Load:
    """Clients that write all the time."""

    acknowledged_s: list[float] = field(default_factory=list)
    """When writes were acknowledged, of all clients."""

    async def client(self, cluster: LocalCluster, number: int) -> None:
        """Write until cancelled."""
        config, _ = read_cluster(cluster.config_path)
        async with open_driver(config, cluster.credentials(), deadline_s=START_S) as driver:
            count = 0
            while True:
                count += 1
                name = f"{number}/{count % KEYS}"
                await driver.submit(encode_command(ConfigPut(name, "x" * VALUE_BYTES)))
                self.acknowledged_s.append(time.perf_counter())

    def longest_pause_s(self, since_s: float) -> float:
        """The longest time without an acknowledged write."""
        times = [since_s, *(at for at in self.acknowledged_s if at > since_s)]
        return max(after - before for before, after in itertools.pairwise(times))


@asynccontextmanager
async def under_load(cluster: LocalCluster, clients: int) -> AsyncIterator[tuple[Load, Driver]]:
    """Writes from ``clients`` clients, and a driver to change the voters with."""
    config, _ = read_cluster(cluster.config_path)
    load = Load()
    async with open_driver(config, cluster.credentials(), deadline_s=START_S) as driver:
        await driver.submit(encode_command(ConfigPut("begun", "")))
        async with anyio.create_task_group() as group:
            for number in range(clients):
                group.start_soon(load.client, cluster, number)
            while len(load.acknowledged_s) < 10 * clients:
                await anyio.sleep(0.01)
            yield load, driver
            group.cancel_scope.cancel()


class Report:
    """Prints a line for each thing that happened."""

    def __init__(self) -> None:
        self._killed_s = 0.0

    def line(self, what: str, load: Load, since_s: float, took_s: float) -> None:
        """``since_s`` is when it began."""
        pause_s = load.longest_pause_s(since_s)
        self._killed_s = self._killed_s or pause_s
        print(
            json.dumps(
                {
                    "benchmark": "changing",
                    "what": what,
                    "pause_ms": round(pause_s * 1000, 1),
                    "took_s": round(took_s, 2),
                    "ratio": round(pause_s / self._killed_s, 3),
                }
            ),
            flush=True,
        )


async def kill_leader(cluster: LocalCluster, load: Load, driver: Driver, report: Report) -> None:
    """What every cluster has to live with."""
    leader = (await driver.find_leader()).voter
    since_s = time.perf_counter()
    cluster.voter(leader).kill()
    await anyio.sleep(2 * CALM_S)
    report.line("killed leader", load, since_s, load.longest_pause_s(since_s))
    cluster.start_voter(leader)
    line = cluster.voter(leader).wait_for_line
    await anyio.to_thread.run_sync(line, "voter.ready", START_S)


async def kill_in_change(cluster: LocalCluster, driver: Driver) -> None:
    """Kill the leader once it has fixed a change that is not in force yet."""
    leader = await driver.find_leader()
    while leader.eras is None or leader.eras.coming is None:
        leader = await driver.find_leader()  # it may have handed leadership over before the change
    cluster.voter(leader.voter).kill()


async def change(
    cluster: LocalCluster, driver: Driver, new: list[int], remove: tuple[int, ...], *, kill: bool
) -> int:
    """Change the voters, and kill the leader meanwhile, unless the change is too quick for that.
    Returns how many they are then."""
    places = [cluster.client_address(voter) for voter in new]
    with anyio.fail_after(CHANGE_S):
        async with anyio.create_task_group() as group:
            if kill:
                group.start_soon(kill_in_change, cluster, driver)
            while True:
                with suppress(OutcomeUnknown, Unavailable):  # it is asked for again
                    eras = await change_voters(driver, places, remove, deadline_s=CHANGE_S)
                    group.cancel_scope.cancel()
                    return len(eras.now.voters)


async def grow_and_shrink(clients: int, report: Report, *, kill: bool = False) -> None:
    """3, 5, 7 and 3 voters."""
    with tempfile.TemporaryDirectory() as scratch, LocalCluster(Path(scratch), 3) as cluster:
        cluster.start_voters()
        async with under_load(cluster, clients) as (load, driver):
            await kill_leader(cluster, load, driver, report)
            for add, remove in ((2, ()), (2, ()), (0, (1, 2, 3, 4))):
                new = [cluster.add_voter() for _ in range(add)]
                for voter in new:
                    line = cluster.voter(voter).wait_for_line
                    await anyio.to_thread.run_sync(line, "voter.seat.none", START_S)
                await anyio.sleep(CALM_S)
                running = [cluster.voter(voter) for voter in cluster.voter_ids]
                since_s = time.perf_counter()
                voters = await change(cluster, driver, new, remove, kill=kill)
                took_s = time.perf_counter() - since_s
                await anyio.sleep(CALM_S)
                is_killed = kill and any(each.process.returncode == -9 for each in running)
                killed = ", leader killed" if is_killed else ""
                report.line(f"to {voters} voters{killed}", load, since_s, took_s)
                for voter in cluster.voter_ids:
                    if not cluster.voter(voter).running:
                        cluster.start_voter(voter)


async def replace(clients: int, slots: int, state_bytes: int, report: Report) -> None:
    """A dead voter of three gets an empty disk."""
    with tempfile.TemporaryDirectory() as scratch, LocalCluster(Path(scratch), 3) as cluster:
        cluster.start_voters()
        config, _ = read_cluster(cluster.config_path)
        size = state_bytes // slots
        async with open_driver(config, cluster.credentials(), deadline_s=START_S) as driver:
            numbers = iter(range(slots))

            async def fill() -> None:
                for number in numbers:
                    await driver.submit(encode_command(ConfigPut(f"state/{number}", "x" * size)))

            async with anyio.create_task_group() as group:
                for _ in range(FILL_TOGETHER):
                    group.start_soon(fill)
        async with under_load(cluster, clients) as (load, driver):
            leader = (await driver.find_leader()).voter
            lost = next(voter for voter in cluster.voter_ids if voter != leader)
            since_s = time.perf_counter()
            cluster.voter(lost).kill()
            await anyio.to_thread.run_sync(cluster.format_voter, lost)
            cluster.start_voter(lost)
            place = cluster.client_address(lost)
            await change_voters(driver, [place], [lost], deadline_s=CHANGE_S)
            took_s = time.perf_counter() - since_s
            await anyio.sleep(CALM_S)
            report.line("a lost voter replaced", load, since_s, took_s)


def main() -> None:
    """Measure, and print one JSON object a line."""
    parser = argparse.ArgumentParser(description="Pauses of writes when voters are changed.")
    parser.add_argument("--clients", type=int, default=8)
    parser.add_argument("--slots", type=int, default=100_000)
    parser.add_argument("--state-mb", type=int, default=100)
    asked = parser.parse_args()
    report = Report()
    anyio.run(grow_and_shrink, asked.clients, report)
    anyio.run(partial(grow_and_shrink, asked.clients, report, kill=True))
    anyio.run(replace, asked.clients, asked.slots, asked.state_mb * 1_000_000, report)


if __name__ == "__main__":
    main()
