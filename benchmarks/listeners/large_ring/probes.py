"""The applications that the benchmark measures. Each runs in a new process, with the code of one
release, and finds the cluster in ``TREX_CONFIG``."""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections.abc import Callable
from pathlib import Path
from statistics import median

from trex_paxos import open_listener, open_listener_blocking
from trex_paxos.listeners import Listener

RING = "app"
WAIT_S = 120.0
TICK_S = 0.001
KEYS = [f"user:{number}" for number in range(20_000)]
Figures = dict[str, float]


async def longest_stall_ms(work: asyncio.Task[object], tick: Callable[[], object]) -> float:
    """The longest delay of a task that wants to ``tick`` each millisecond, until ``work`` ends."""
    longest_s = 0.0
    while not work.done():
        began_s = time.monotonic()
        await asyncio.sleep(TICK_S)
        tick()
        longest_s = max(longest_s, time.monotonic() - began_s - TICK_S)
    work.result()
    return 1000 * longest_s


def resident_mib() -> float:
    """The memory of this process. Importing ``benchmarks.processes`` would add to it."""
    return int(Path("/proc/self/status").read_text().partition("VmRSS:")[2].split()[0]) / 1024


async def prepared(listener: Listener, lookup: Callable[[], object]) -> None:
    """Do a first ``lookup``, after ``prepare_ring`` if the release has it."""
    if hasattr(listener, "prepare_ring"):
        await listener.prepare_ring(RING)
    lookup()


async def start() -> Figures:
    """The first lookups, and the resident memory after them."""
    async with open_listener(name="probe") as listener:
        await listener.wait_ready(WAIT_S)
        lookups: dict[str, Callable[[], object]] = {
            "first_pick_stall_ms": lambda: listener.pick("key", RING),
            "first_owners_stall_ms": lambda: listener.owners("key", ring=RING),
        }
        found = {}
        for name, lookup in lookups.items():
            work = asyncio.create_task(prepared(listener, lookup))
            found[name] = await longest_stall_ms(work, lambda: None)
        return found | {"memory_after_owners_mib": resident_mib()}


async def replacing() -> Figures:
    """Print a line when ready, and then pick each millisecond until standard input is closed."""
    async with open_listener(name="probe") as listener:

        def pick() -> object:
            return listener.pick(KEYS[time.monotonic_ns() % len(KEYS)], RING)

        await listener.wait_ready(WAIT_S)
        await prepared(listener, pick)
        print(flush=True)
        work = asyncio.create_task(asyncio.to_thread(sys.stdin.read))
        return {"replacing_all_stall_ms": await longest_stall_ms(work, pick)}


async def picking() -> Figures:
    """The CPU time of a pick, divided by that of uhashring with the same members and tokens."""
    from uhashring import HashRing  # type: ignore[import-untyped]

    def cpu_s(lookup: Callable[[str], object]) -> float:
        began_s = time.thread_time()
        for key in KEYS:
            lookup(key)
        return time.thread_time() - began_s

    with open_listener_blocking(name="probe") as listener:
        listener.wait_ready(WAIT_S)
        tokens = listener.state.rings[RING].settings.tokens_per_weight
        peer = HashRing(list(listener.state.members), vnodes=tokens)
        listener.pick("key", RING)
        ratios = [
            cpu_s(lambda key: listener.pick(key, RING)) / cpu_s(lambda key: peer.get_node(key))  # noqa: PLW0108 - the same overhead for both
            for _ in range(9)
        ]
    return {"pick_against_uhashring": median(ratios)}


async def store() -> Figures:
    """The CPU time from the start of the process until a new store has answered about the ring."""
    async with open_listener(name="probe", directory=Path("store")) as listener:
        await listener.wait_ready(WAIT_S)
        await listener.wait_stored(listener.applied, WAIT_S)
        await listener.sql("SELECT count(*) FROM ring_ranges", deadline_s=WAIT_S)
        return {"new_store_cpu_s": time.process_time()}


def run(name: str) -> None:
    """Run the probe ``name``, and print its figures."""
    print(json.dumps(asyncio.run(globals()[name]())))
