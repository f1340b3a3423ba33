"""Scenes in which a link, or the disks, cannot keep up."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterator
from contextlib import contextmanager
from time import monotonic

from benchmarks.fleet.machines import wait_until
from benchmarks.latency import latency_ms
from benchmarks.links.load import (
    SMALL_BYTES,
    Sample,
    failed,
    in_turn,
    longest_pause_s,
    steadily,
    timed,
)
from benchmarks.links.network import bytes_s, delay, limit_both_ways, losing, sent_bytes
from benchmarks.links.stage import SMALL_WRITES_PER_S, Figures, Stage
from benchmarks.links.systems import Engines, Etcd

USUAL_SHARE = 0.3
"""Of the leader's uplink."""
IMPORT_CALLERS = 32
IMPORT_S_MAX = 60
CATCH_UP_SHARE = 0.2
"""Of the slow link, for the writes that go on meanwhile."""
CATCH_UP_PATIENCE = 4
"""Times the least time."""
SYNC_MS = 300
ROUND_TRIP_MS = 80
RETRIES = 3
AFTER_LARGE_S = 20


@contextmanager
def counting(stage: Stage) -> Iterator[list[Sample]]:
    """Compare the bytes that all servers send in the block with the copies that are needed, for
    the writes that the block adds to the list. A failed write counts too: it may have run."""
    hosts, samples = stage.system.hosts.values(), list[Sample]()
    before = sent_bytes(hosts)
    yield samples
    is_forwarded = stage.asked.at_follower and isinstance(stage.system, Engines | Etcd)
    needed = sum(each.size for each in samples) * (stage.copies + is_forwarded)
    stage.figures |= {
        "writes": len(samples),
        "failed": failed(samples),
        "sent_by_needed": (sent_bytes(hosts) - before) / needed,
    }


def useful(stage: Stage, samples: list[Sample], from_s: float, to_s: float) -> Figures:
    """The share of the leader's uplink that carried values which were answered in this period."""
    size = sum(each.size for each in samples if each.is_done and from_s <= each.ended_s <= to_s)
    return {"useful_share": size / (to_s - from_s) / stage.capacity}


async def burst(stage: Stage) -> None:
    """The uplinks are used to 30 %. Once, ``--mb`` more come together."""
    size, extra = stage.asked.bytes, stage.asked.mb * 1e6
    count = math.ceil(extra / size)
    stage.limit_uplinks()
    write = await stage.connect()
    with counting(stage) as samples:
        async with (
            steadily(write, size, USUAL_SHARE * stage.capacity / size) as usual,
            stage.watched(),
        ):
            began_s = monotonic()
            bursting = asyncio.create_task(in_turn(write, size, count, count=count))
            await asyncio.sleep(extra / ((1 - USUAL_SHARE) * stage.capacity))
        samples.extend(usual + await bursting)
    ended_s = max(each.ended_s for each in bursting.result())
    stage.figures |= {"burst_s": ended_s - began_s} | useful(stage, samples, began_s, ended_s)


async def bulk_import(stage: Stage) -> None:
    """32 callers write ``--mb``, each one value after another."""
    size = stage.asked.bytes
    count = math.ceil(stage.asked.mb * 1e6 / size)
    stage.limit_uplinks()
    write = await stage.connect()
    with counting(stage) as samples:
        async with stage.watched():
            began_s = monotonic()
            imported = await in_turn(write, size, IMPORT_CALLERS, count=count, seconds=IMPORT_S_MAX)
            ended_s = monotonic()
        samples.extend(imported)
    stage.figures |= {"import_s": ended_s - began_s} | useful(stage, samples, began_s, ended_s)


async def twice(stage: Stage) -> None:
    """The uplinks are used to 30 %. For ``--seconds``, the load is twice what they can carry."""
    size = stage.asked.bytes
    full_per_s = stage.capacity / size
    stage.system.deadline_s = stage.asked.deadline  # the queue in the client is this long
    stage.limit_uplinks()
    write = await stage.connect()

    async def overload() -> list[Sample]:
        async with steadily(write, size, (2 - USUAL_SHARE) * full_per_s) as extra:
            await asyncio.sleep(stage.asked.seconds)
        return extra

    with counting(stage) as samples:
        async with steadily(write, size, USUAL_SHARE * full_per_s) as usual, stage.watched():
            began_s = monotonic()
            # In a task, so that the recovery is timed from the last write's start, not its end.
            overloading = asyncio.create_task(overload())
            await asyncio.sleep(stage.asked.seconds)
        samples.extend(usual + await overloading)
    stage.figures |= useful(stage, samples, began_s, began_s + stage.asked.seconds)


async def large_command(stage: Stage) -> None:
    """One write of ``--bytes`` is retried three times. Small ones must then commit within 20 s."""
    stage.limit_uplinks()
    write, elections = await stage.connect(), await stage.system.elections()
    large = [await timed(write, "large", stage.asked.bytes) for _ in range(1 + RETRIES)]
    ended_s = large[-1].ended_s
    async with steadily(write, SMALL_BYTES, SMALL_WRITES_PER_S) as small:
        await asyncio.sleep(AFTER_LARGE_S)
    limit_s = ended_s + AFTER_LARGE_S
    if not any(each.is_done and each.ended_s <= limit_s for each in small):
        raise TimeoutError(f"No small write was answered within {AFTER_LARGE_S} s")
    stage.figures |= {
        "failed": failed(large),
        "pause_s": longest_pause_s(small, ended_s, limit_s),
        "small_failed": failed(small),
        "elections": await stage.system.elections() - elections,
    }


async def caught_up_s(stage: Stage, voter: int, patience_s: float) -> float | None:
    """The time until ``voter`` has what any other had half a second before. None: too long."""
    system, began_s = stage.system, monotonic()
    while monotonic() < began_s + patience_s:
        others = [await system.applied(other) or 0 for other in system.hosts if other != voter]
        await asyncio.sleep(0.5)
        if (await system.applied(voter) or 0) >= max(others) > 0:
            return monotonic() - began_s
    return None


async def catch_up(stage: Stage) -> None:
    """A server lacks ``--mb``, and starts behind ``--mbit``. New writes need a fifth of that."""
    system, size, lacking = stage.system, stage.asked.bytes, stage.asked.mb * 1e6
    rate = bytes_s(stage.asked.mbit)
    least_s = lacking / ((1 - CATCH_UP_SHARE) * rate)
    write = await stage.connect()
    late = (await system.followers())[-1]
    system.kill(late)
    await in_turn(write, size, 4, count=lacking / size)
    limit_both_ways(system.hosts[late], stage.asked.mbit)
    elections, before = await system.elections(), sent_bytes(system.hosts.values())
    system.start(late)
    wait_until("the late server has started", lambda: system.listens(late))
    async with steadily(write, size, CATCH_UP_SHARE * rate / size) as samples:
        took_s = await caught_up_s(stage, late, CATCH_UP_PATIENCE * least_s)
    needed = lacking + stage.copies * size * len(samples)
    stage.figures |= {
        "caught_up_s": took_s,
        "by_least_time": took_s and took_s / least_s,
        "sent_by_needed": (sent_bytes(system.hosts.values()) - before) / needed,
        "failed": failed(samples),
        "elections": await system.elections() - elections,
    }


async def slow_voter(stage: Stage) -> None:
    """One of five is behind ``--mbit``. For ``--seconds``, the load is twice what that carries."""
    size, slow = stage.asked.bytes, (await stage.system.followers())[-1]
    rate = bytes_s(stage.asked.mbit)
    limit_both_ways(stage.system.hosts[slow], stage.asked.mbit)
    write = await stage.connect()
    with counting(stage) as samples:
        async with stage.watched():
            async with steadily(write, size, 2 * rate / size) as heavy:
                await asyncio.sleep(stage.asked.seconds)
            patience_s = CATCH_UP_PATIENCE * stage.asked.seconds
            catching_up = asyncio.create_task(caught_up_s(stage, slow, patience_s))
        stage.figures["caught_up_s"] = await catching_up
        samples.extend(heavy)


async def slow_syncs(stage: Stage) -> None:
    """For ``--seconds``, each sync of each server takes 300 ms more."""
    size, calls = stage.asked.bytes, "fsync,fdatasync"
    # Unlike a preloaded library, strace also reaches the calls of Go.
    command = f"strace -f -qq -o syncs.log -e {calls} -e inject={calls}:delay_exit={SYNC_MS}ms"
    servers = [f"--attach={process.pid}" for process in stage.system.processes.values()]
    write = await stage.connect()
    with counting(stage) as samples:
        async with steadily(write, size, 10) as usual, stage.watched():
            tracer = await asyncio.create_subprocess_exec(*command.split(), *servers)
            await asyncio.sleep(stage.asked.seconds)
            if tracer.returncode is not None:
                raise ChildProcessError("strace has ended early. See its error above")
            tracer.terminate()
            await tracer.wait()
        samples.extend(usual)


async def sites(stage: Stage) -> None:
    """The servers are 80 ms apart. For ``--seconds``, ``--loss`` % of their packets are lost."""
    size, hosts = stage.asked.bytes, stage.system.hosts.values()
    for host in hosts:
        delay(host, ROUND_TRIP_MS / 4)  # a round trip passes the links of two hosts, twice each
    await asyncio.sleep(2)
    write = await stage.connect()
    with counting(stage) as samples:
        async with steadily(write, size, stage.asked.rate) as usual, stage.watched():
            with losing(hosts, stage.asked.loss):
                await asyncio.sleep(stage.asked.seconds)
        samples.extend(usual)
    stage.figures |= latency_ms([each.took_s for each in samples])
