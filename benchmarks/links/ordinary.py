"""Scenes of ordinary days, which a remedy for overload must not make worse."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from statistics import median
from time import monotonic

from benchmarks.fleet.machines import WAIT_S, unplugged
from benchmarks.latency import latency_ms
from benchmarks.links.load import SMALL_BYTES, failed, in_turn, steadily
from benchmarks.links.network import losing
from benchmarks.links.stage import Stage
from benchmarks.links.systems import System, Write

FAILOVERS = 5
TRIES_PER_S = 50


async def commits(stage: Stage) -> None:
    """``--callers`` write for ``--seconds``, while ``--loss`` % of the packets are lost."""
    asked, write = stage.asked, await stage.connect()
    await in_turn(write, asked.bytes, asked.callers, seconds=1)
    elections = await stage.system.elections()
    with losing(stage.system.hosts.values(), asked.loss) if asked.loss else nullcontext():
        began_s = monotonic()
        samples = await in_turn(write, asked.bytes, asked.callers, seconds=asked.seconds)
        took_s = monotonic() - began_s
    stage.figures |= {
        "commits_per_s": (len(samples) - failed(samples)) / took_s,
        **latency_ms([each.took_s for each in samples]),
        "failed": failed(samples),
        "elections": await stage.system.elections() - elections,
    }


async def first_commit_s(write: Write) -> float:
    """The time until a write is answered that begins from now on."""
    began_s = monotonic()
    async with steadily(write, SMALL_BYTES, TRIES_PER_S) as samples, asyncio.timeout(WAIT_S):
        while failed(samples) == len(samples):
            await asyncio.sleep(0.05)
    return min(each.ended_s for each in samples if each.is_done) - began_s


@contextmanager
def killed(system: System, voter: int) -> Iterator[None]:
    """A server is down during the block."""
    system.kill(voter)
    yield
    system.start(voter)


@contextmanager
def paused(system: System, voters: list[int]) -> Iterator[None]:
    """These servers are stopped during the block."""
    for voter in voters:
        system.send(voter, signal.SIGSTOP)
    yield
    for voter in voters:
        system.send(voter, signal.SIGCONT)


async def failover(stage: Stage) -> None:
    """The leader is killed, or its host is unplugged. Each figure is the median of five."""
    system = stage.system
    faults = {
        "killed_s": lambda voter: killed(system, voter),
        "unplugged_s": lambda voter: unplugged(system.hosts[voter]),
    }
    for name, fault in faults.items():
        times = []
        for _ in range(FAILOVERS):
            write = await system.connect((await system.followers())[0])
            await asyncio.sleep(1)
            with fault(await system.leader()):
                times.append(await first_commit_s(write))
        stage.figures[name] = median(times)


async def outage(stage: Stage, fault: AbstractContextManager[None]) -> None:
    """Time the first commit after ``fault``. A write begins each second of it, so that whatever
    backs off has a reason to."""
    write = await stage.system.connect(await stage.system.leader())
    elections = await stage.system.elections()
    async with steadily(write, SMALL_BYTES, 1):
        with fault:
            await asyncio.sleep(stage.asked.seconds)
        stage.figures["first_commit_s"] = await first_commit_s(write)
    stage.figures["elections"] = await stage.system.elections() - elections


async def partition(stage: Stage) -> None:
    """For ``--seconds``, no server reaches another."""
    await outage(stage, losing(stage.system.hosts.values(), 100))


async def pause(stage: Stage) -> None:
    """For ``--seconds``, both followers are stopped."""
    await outage(stage, paused(stage.system, await stage.system.followers()))


async def needed_again(stage: Stage) -> None:
    """For ``--seconds``, a follower is cut off. As it returns, the other one dies."""
    system = stage.system
    away, dying = await system.followers()

    @contextmanager
    def fault() -> Iterator[None]:
        with unplugged(system.hosts[away]):
            yield
            system.kill(dying)

    await outage(stage, fault())
