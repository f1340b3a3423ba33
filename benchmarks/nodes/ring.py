"""A large ring whose nodes report their load: deaths, returns, joins and look-ups."""

from __future__ import annotations

import argparse
import random
import time
from collections.abc import Callable
from functools import partial
from statistics import median

import anyio

from benchmarks.nodes.fleet import (
    RING,
    SOON_S,
    ZONES,
    Fleet,
    Stopwatch,
    in_status,
    open_fleet,
    show,
    wait_serving,
    zone_of,
)
from benchmarks.nodes.host import Disk, copy_nothing
from trex_paxos import open_node, open_node_blocking
from trex_paxos.dashboard.local import Child
from trex_paxos.listeners import BlockingListener

DEATH_S = 1.0
"""The aim for a death, beyond the time of the lease."""
START_S = 2.0
JOINS_S = 60.0
LOOK_UP_RATIO = 2.0
KEYS = [f"key-{number}" for number in range(2000)]
LOOK_UP_ROUNDS = 15


def start_new(fleet: Fleet, nodes: int, processes: int) -> list[Child]:
    """Start new nodes at once, in up to ``processes`` for each zone."""
    count = min(nodes, processes * len(ZONES))
    return [
        fleet.start(fleet.new_names(ZONES[number % len(ZONES)], (nodes + number) // count))
        for number in range(count)
    ]


def found_ring(fleet: Fleet, nodes: int, processes: int) -> None:
    """Start all nodes of an empty ring."""
    watch = Stopwatch(())
    watch.add(start_new(fleet, nodes, processes))
    show("all start", nodes=nodes, seconds=watch.until("^serves$"))


def die_and_return(fleet: Fleet, rounds: int) -> list[str]:
    """Kill and start one more node, in a process of its own. Returns its name; it is down."""
    names = fleet.new_names(ZONES[0], 1)
    child = fleet.start(names)
    wait_serving([child])
    deaths, starts, imports = [fleet.kill([child])], [], []  # just after a renewal: the worst case
    for _ in range(rounds):
        watch = Stopwatch(())
        child = fleet.start(names)
        watch.add([child])
        imports.append(watch.until("^imported$"))
        starts.append(watch.until("^serves$"))
        time.sleep(random.uniform(0, fleet.ttl_ms / 3000))  # anywhere between two renewals
        deaths.append(fleet.kill([child]))
    aim_s = fleet.ttl_ms / 1000 + DEATH_S
    show("death", median_s=median(deaths), max_s=max(deaths), **against(max(deaths), aim_s))
    times = {"median_s": median(starts), "max_s": max(starts), "process_s": median(imports)}
    show("start to current", **times, **against(median(starts), START_S))
    return names


def against(seconds: float, aim_s: float) -> dict[str, float]:
    """The aim, and the ratio to it."""
    return {"aim_s": aim_s, "ratio": seconds / aim_s}


def zone_down_and_back(fleet: Fleet) -> None:
    """Kill all processes of a zone, and start them together once all others know."""
    zone = {child: names for child, names in fleet.names.items() if zone_of(names) == ZONES[-1]}
    everyone = [name for names in zone.values() for name in names]
    down_s = fleet.kill(list(zone))
    aim_s = fleet.ttl_ms / 1000 + DEATH_S
    show("zone down", nodes=len(everyone), seconds=down_s, **against(down_s, aim_s))
    watch = Stopwatch(fleet.names)
    started = [fleet.start(names) for names in zone.values()]
    seconds = watch.until(*in_status(everyone, "current"))
    show("zone back", nodes=len(everyone), seconds=seconds)
    wait_serving(started)


def join_at_once(fleet: Fleet, count: int) -> None:
    """Start new nodes in one process for each zone.

    With a process for each node, a small machine would only show how many listeners it can run.
    """
    watch = Stopwatch(())
    watch.add(start_new(fleet, count, 1))
    process_s = watch.until("^imported$")
    seconds = watch.until("^serves$")
    show("joins", nodes=count, seconds=seconds, process_s=process_s, **against(seconds, JOINS_S))


def compare(case: str, node: Callable[[str], object], listener: Callable[[str], object]) -> None:
    """Print the time of a look-up by each, the shortest of several turns."""
    rounds = [(look_up_us(node), look_up_us(listener)) for _ in range(LOOK_UP_ROUNDS)]
    node_us, listener_us = map(min, zip(*rounds, strict=True))
    times = node_us / listener_us
    figures = {"node_us": node_us, "listener_us": listener_us, "times": times}
    show(case, **figures, aim_times=LOOK_UP_RATIO, ratio=times / LOOK_UP_RATIO)


def look_up_us(writers: Callable[[str], object]) -> float:
    """The mean time of one call, in microseconds."""
    began_s = time.perf_counter()
    for key in KEYS:
        writers(key)
    return (time.perf_counter() - began_s) / len(KEYS) * 1e6


def look_ups(fleet: Fleet, name: str) -> None:
    """Be the node ``name`` in this process, first with asyncio and then with threads. Nobody copies
    meanwhile, so it need not answer."""
    path, disk = fleet.cluster.config_path, Disk(fleet.cluster.directory, name)
    functions = {"copy": copy_nothing, "load_label": disk.load_label, "save_label": disk.save_label}

    async def with_asyncio() -> None:
        async with open_node(name, cluster=path, **functions) as node:
            await node.wait_current(deadline_s=SOON_S)
            compare("look-up", node.writers, partial(node.listener.owners, ring=RING))

    anyio.run(with_asyncio)
    blocking = {key: partial(anyio.run, function) for key, function in functions.items()}
    with (
        open_node_blocking(name, cluster=path, **blocking) as node,
        BlockingListener(path, name="reader") as listener,
    ):
        node.wait_current(deadline_s=SOON_S)
        listener.wait_ready(SOON_S)
        compare("blocking look-up", node.writers, partial(listener.owners, ring=RING))


def measure(asked: argparse.Namespace) -> None:
    """Print a line for each case."""
    with open_fleet(asked.ttl_ms, asked.every, asked.tokens) as fleet:
        found_ring(fleet, asked.nodes, asked.processes)
        spare = die_and_return(fleet, asked.rounds)
        look_ups(fleet, spare[0])
        wait_serving([fleet.start(spare)])
        zone_down_and_back(fleet)
        join_at_once(fleet, asked.joins)
        show("ring", ttl_ms=asked.ttl_ms, every_s=asked.every, leases_lost=fleet.leases_lost())
