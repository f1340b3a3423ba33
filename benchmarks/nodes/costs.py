"""The CPU time of a death, a return, a join and a removal, in rings of several sizes.

Three nodes really run: the runner of plans and a bystander, each in its own process, and the node
that joins, returns and is removed, in this one. That one is in another zone, so the bystander has
no part in its plans. All others are ``rows``.
"""

from __future__ import annotations

import argparse
import logging
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from statistics import median

import anyio

from benchmarks.nodes.fleet import SOON_S, ZONES, Fleet, open_fleet, show, wait_serving
from benchmarks.nodes.host import POLL_S, Disk, copy_nothing
from benchmarks.nodes.rows import LONG_TTL_MS, Rows
from benchmarks.processes import cpu_s, tree
from trex_paxos import connect, open_listener, open_node
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.node import Node
from trex_paxos.voters import Client

Figures = dict[str, float]
SLOW_TICKS = {"tick_ms": 100}
"""With fewer heartbeats, the idle time hides less of what is measured."""
DEATHS = 20
"""Measured together, because a single one is lost in the idle time."""
DEATHS_APART_MS = 150
DYING_TTL_MS = 3000
RETURNS = 3
"""Of each node that joins."""
NOISE_MS = 0.1
"""The idle time is known no better, so no ratio has a smaller divisor."""
QUIET_S = 0.4
QUIET_SHARE = 0.02
"""A process is quiet if it has used less than this share of a core for QUIET_S."""


class Meter:
    """The CPU time of groups of processes, without what they use while they are idle."""

    def __init__(self, groups: dict[str, list[int]]) -> None:
        self._groups = groups
        self._idle = dict.fromkeys(groups, 0.0)
        self.taken: dict[str, list[Figures]] = defaultdict(list)
        """The milliseconds of each group, each time that an event was measured."""

    def _used_s(self) -> Figures:
        return {group: cpu_s(pids) for group, pids in self._groups.items()}

    async def _shares(self, seconds: float) -> Figures:
        before, began_s = self._used_s(), time.monotonic()
        await anyio.sleep(seconds)
        passed_s = time.monotonic() - began_s
        return {group: (now - before[group]) / passed_s for group, now in self._used_s().items()}

    async def _until_quiet(self) -> None:
        with anyio.fail_after(SOON_S):
            while True:
                shares = await self._shares(QUIET_S)
                if all(shares[group] < QUIET_SHARE * len(self._groups[group]) for group in shares):
                    return

    async def learn_idle(self, seconds: float) -> None:
        """Measure what is to be left out."""
        await self._until_quiet()
        self._idle = await self._shares(seconds)

    @asynccontextmanager
    async def measuring(self, event: str, count: int = 1) -> AsyncIterator[None]:
        """Measure a block that causes ``count`` events, and all work that follows from them."""
        await self._until_quiet()
        before, began_s = self._used_s(), time.monotonic()
        yield
        await self._until_quiet()
        passed_s = time.monotonic() - began_s
        self.taken[event].append(
            {
                group: 1000 * (now - before[group] - self._idle[group] * passed_s) / count
                for group, now in self._used_s().items()
            }
        )


class Events:
    """Causes the events in the ring of ``fleet``, and has ``meter`` measure them."""

    def __init__(self, fleet: Fleet, client: Client, rows: Rows, meter: Meter) -> None:
        self._fleet = fleet
        self._client = client
        self._rows = rows
        self._meter = meter

    async def _until(self, is_so: Callable[[NodeRing], object]) -> None:
        with anyio.fail_after(SOON_S):
            while not is_so(await self._rows.view()):
                await anyio.sleep(POLL_S)

    def _open(self, name: str) -> AbstractAsyncContextManager[Node]:
        disk = Disk(self._fleet.cluster.directory, name)
        return open_node(
            name,
            copy=copy_nothing,
            load_label=disk.load_label,
            save_label=disk.save_label,
            zone=ZONES[-1],
            ttl_ms=LONG_TTL_MS,
            cluster=self._fleet.cluster.config_path,
            deadline_s=SOON_S,
        )

    async def deaths(self, names: Sequence[str]) -> None:
        """Let the leases of the rows ``names`` expire, one after the other."""
        for number, name in enumerate(names):
            await self._rows.revive(name, DYING_TTL_MS + number * DEATHS_APART_MS)
        async with self._meter.measuring("death", len(names)):
            await self._until(lambda view: len(view.down) == len(names))
        for name in names:
            await self._rows.revive(name, LONG_TTL_MS)

    async def life(self, name: str) -> None:
        """Let the new node ``name`` join, stop and return, and remove it."""
        async with AsyncExitStack() as running:
            for event in ("join", *["return"] * RETURNS):
                await running.aclose()
                async with self._meter.measuring(event):
                    node = await running.enter_async_context(self._open(name))
                    await node.wait_current(deadline_s=SOON_S)
            async with self._meter.measuring("removal"):
                await self._client.plans.leave(name)
                await self._until(lambda view: view.started)
                await self._rows.fetch()
                await self._until(lambda view: name not in view.members)


async def costs_in(fleet: Fleet, size: int, rounds: int, idle_s: float) -> dict[str, Figures]:
    """The median costs of each event in a ring of ``size`` nodes."""
    path = fleet.cluster.config_path
    async with (
        connect(path, deadline_s=SOON_S) as client,
        open_listener(path, name="rows") as listener,
    ):
        rows = Rows(client, listener)
        names = [fleet.new_names(ZONES[number % len(ZONES)], 1)[0] for number in range(size - 2)]
        await listener.wait_ready(SOON_S)
        await rows.add(names)
        groups = {}
        for role in ("runner", "bystander"):  # the node that has been live longest runs the plans
            child = fleet.start(fleet.new_names(ZONES[0], 1))
            await anyio.to_thread.run_sync(wait_serving, [child])
            groups[role] = [child.pid]
        voters = [pid for voter in fleet.voter_pids() for pid in tree(voter)]
        meter = Meter({"leader": [fleet.leader().pid], "voters": voters} | groups)
        await meter.learn_idle(idle_s)
        events = Events(fleet, client, rows, meter)
        for _ in range(rounds):
            await events.deaths(names[-DEATHS:])
            await events.life(fleet.new_names(ZONES[-1], 1)[0])
    return {
        event: {group: median(each[group] for each in taken) for group in taken[0]}
        for event, taken in meter.taken.items()
    }


def measure(asked: argparse.Namespace) -> None:
    """Print a line for each size and event. ``times`` compares with the first size."""
    logging.getLogger("trex.node").setLevel(logging.ERROR)  # each removal would be logged
    first: dict[str, Figures] = {}
    for size in asked.sizes:
        with open_fleet(LONG_TTL_MS, 0, asked.tokens, SLOW_TICKS) as fleet:
            costs = anyio.run(costs_in, fleet, size, asked.rounds, asked.idle)
        first = first or costs
        for event, figures in costs.items():
            ms = {f"{group}_ms": each for group, each in figures.items()}
            bases = {group: max(each, NOISE_MS) for group, each in first[event].items()}
            times = {f"{group}_times": figures[group] / bases[group] for group in figures}
            show(event, nodes=size, **ms, **times)
