"""What a replicated service costs, as ratios within one run. Prints one JSON line for each figure.

    python -m benchmarks.voters.service [calls] [refused] [pause] [query] [replicas]
        [--forms typed objects] [--pysyncobj PYTHON]

calls     calls a second against `client.put` on the same cluster, with 1 and 64 callers that share
          a client; and against PySyncObj, if a Python that has it is named
refused   a call that raises against one that returns, with 200,000 objects
pause     while all voters write snapshots: the longest wait of a call, the whole time, the leader's
          peak of memory against what its live objects take, that of its other processes
          together, the longest turn of a loop, elections
query     a query at a read replica against the plain method
replicas  the voters' CPU time for a call with 200 read replicas against one

Each cluster has three voters. The cases take short turns, and a ratio is the median over the
rounds. `load` is the machine's load average, which includes this benchmark.

For a paired run, start it in this folder with the Python of another checkout's `.venv`. A version
without the object form needs `--forms typed`.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import multiprocessing
import os
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import (
    AsyncExitStack,
    ExitStack,
    asynccontextmanager,
    closing,
    contextmanager,
    suppress,
)
from functools import partial
from itertools import product
from multiprocessing.connection import Connection
from pathlib import Path
from statistics import median
from typing import NamedTuple

import anyio
import anyio.to_thread
from msgspec.structs import replace

from benchmarks.limits import ProbedCluster, longest
from benchmarks.listeners.read_replica import comparisons
from benchmarks.processes import cpu_s, forget_peak, own_mib, resident_mib, tree
from benchmarks.unicast import START_S, told
from benchmarks.voters.accounts import Accounts, ObjectAccounts, OverdrawnError
from trex_paxos import connect, connect_service, open_replica
from trex_paxos.dashboard.admin.ports import PortBlock
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.listeners import ListenerOptions
from trex_paxos.runtime.aio.loop_thread import loop_options
from trex_paxos.voters import Client, read_cluster

ROOT = Path(__file__).parents[2]
VOTERS = 3
CALLERS = (1, 64)
OPENED_AT_ONCE = 2000
DEADLINE_S = 600.0
FORMS = {"typed": Accounts, "objects": ObjectAccounts}
PACE_S = 0.05
"""The pause between calls where the callers are not to fill the machine."""
PROCESSES = 4
"""The number of processes that the read replicas run in."""

Turn = Callable[[], Awaitable[dict[str, float]]]


class Running(NamedTuple):
    """A cluster with the service, and its clients."""

    cluster: LocalCluster
    client: Client
    accounts: type[Accounts]

    async def add(self, caller: int) -> None:
        """A call that returns."""
        await self.accounts.add(str(caller), 1)

    async def overdraw(self, caller: int) -> None:
        """A call that raises."""
        try:
            await self.accounts.add(str(caller), -(10**9))
        except OverdrawnError:
            return
        raise AssertionError("the call was not refused")

    async def put(self, caller: int) -> None:
        """A write of the same size to the metadata."""
        await self.client.put(str(caller), "1")

    async def add_and_pause(self, caller: int) -> None:
        """A call that returns, and PACE_S."""
        await self.add(caller)
        await anyio.sleep(PACE_S)

    async def snapshots(self) -> dict[str, float]:
        """Have all voters write a snapshot, beside one caller. Returns the longest time that a call
        took, the whole time, and the CPU time of a voter."""
        voters, waits = [self.cluster.voter(it).pid for it in self.cluster.voter_ids], []

        async def caller() -> None:
            while not waits or not writing.done():
                called_s = time.monotonic()
                await self.add(0)
                waits.append(time.monotonic() - called_s)
                await anyio.sleep(PACE_S / 5)

        await self.add(0)
        began_s, voters_s = time.monotonic(), cpu_s(voters)
        writing = asyncio.gather(*map(self.client.driver.snapshot_now, self.cluster.voter_ids))
        await asyncio.gather(writing, caller())
        return {
            "wait_s": max(waits),
            "whole_s": time.monotonic() - began_s,
            "voter_cpu_s": (cpu_s(voters) - voters_s) / len(voters),
        }

    async def turn(
        self, call: Callable[[int], Awaitable[None]], callers: int, seconds: float
    ) -> dict[str, float]:
        """Have each caller make one call after another. Returns the rate, and the CPU time
        for a call."""
        voters = [self.cluster.voter(voter).pid for voter in self.cluster.voter_ids]
        began_s, voters_s, own_s, count = time.monotonic(), cpu_s(voters), time.process_time(), 0

        async def caller(number: int) -> None:
            nonlocal count
            while not count or time.monotonic() < began_s + seconds:
                await call(number)
                count += 1

        async with anyio.create_task_group() as group:
            for number in range(callers):
                group.start_soon(caller, number)
        return {
            "per_s": count / (time.monotonic() - began_s),
            "voters_us": (cpu_s(voters) - voters_s) / count * 1e6,
            "client_us": (time.process_time() - own_s) / count * 1e6,
        }


@asynccontextmanager
async def running(
    objects: int, kind: type[LocalCluster] = LocalCluster, cls: type[Accounts] = Accounts
) -> AsyncIterator[Running]:
    """A new cluster with this number of accounts."""
    extra = {"TREX_SERVICE": f"{cls.__module__}:{cls.__name__}", "PYTHONPATH": str(ROOT)}
    with tempfile.TemporaryDirectory() as folder, kind(Path(folder), VOTERS) as cluster:
        for voter in cluster.voter_ids:
            arguments = ("trex_paxos.voters", "run", "--id", str(voter))
            cluster.start(f"voter-{voter}", *arguments, extra=extra)
        async with (
            connect(cluster.config_path, deadline_s=DEADLINE_S) as client,
            connect_service(cls, cluster.config_path, deadline_s=DEADLINE_S) as accounts,
        ):
            for opened in range(0, objects, OPENED_AT_ONCE):
                await accounts.open(min(OPENED_AT_ONCE, objects - opened))
            yield Running(cluster, client, accounts)


def show(part: str, figures: Mapping[str, object]) -> None:
    """Print one line."""
    line = {"benchmark": "service", "part": part, **figures, "load": os.getloadavg()[0]}
    shown = {name: round(each, 3) if type(each) is float else each for name, each in line.items()}
    print(json.dumps(shown), flush=True)


async def compare(part: str, turns: Mapping[str, Turn], rounds: int, **about: object) -> None:
    """Print the medians of each case, and the ratios of the first case to each other one. One round
    before warms up, and every second round goes backwards."""
    found: dict[str, list[dict[str, float]]] = defaultdict(list)
    for number in range(1 + rounds):
        for case in reversed(list(turns)) if number % 2 else turns:
            found[case].append(await turns[case]())
    first = next(iter(turns))
    for case, (_, *own) in found.items():
        figures: dict[str, object] = {}
        for name in own[0]:
            figures[name] = round(median(each[name] for each in own), 1)
            if case != first:
                pairs = zip(found[first][1:], own, strict=True)
                figures[f"{name}_ratio"] = median(one[name] / other[name] for one, other in pairs)
        show(part, {**about, "case": case, **figures})


# --- PySyncObj


@contextmanager
def syncobj(python: str, mode: str) -> Iterator[Sequence[subprocess.Popen[str]]]:
    """The nodes of a new cluster of PySyncObj, on loopback."""
    with closing(PortBlock()) as block, ExitStack() as opened:
        nodes, addresses = [], [f"127.0.0.1:{port}" for port in block.ports[:VOTERS]]
        for own in addresses:
            others = [each for each in addresses if each != own]
            command = [python, ROOT / "benchmarks/peers/syncobj.py", mode, own, *others]
            pipe, quiet = subprocess.PIPE, subprocess.DEVNULL  # unbatched, it warns all the time
            node = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=quiet, text=True)
            opened.callback(opened.enter_context(node).kill)
            nodes.append(node)
        yield nodes


async def syncobj_turn(
    nodes: Sequence[subprocess.Popen[str]], callers: int, seconds: float
) -> dict[str, float]:
    """A turn at the node that leads."""
    with anyio.fail_after(START_S):
        while True:
            for node in nodes:
                assert node.stdout is not None
                began_s = time.monotonic()
                print(callers, seconds, file=node.stdin, flush=True)
                if not (line := await anyio.to_thread.run_sync(node.stdout.readline)):
                    raise ChildProcessError("a node of PySyncObj has ended. Is it installed?")
                if count := int(line):
                    return {"per_s": count / (time.monotonic() - began_s)}
            await anyio.sleep(PACE_S)


# --- read replicas


def follow(path: Path, keys: Path, count: int, pipe: Connection) -> None:
    """Run read replicas. Reports when all are ready, and then on request what each has.

    They get the stream by multicast, and do not help each other. They send no reports: one machine
    cannot open each report hundreds of times."""
    config, options = read_cluster(path)[0], ListenerOptions(helps=False, reports=False)
    config = replace(config, stream=replace(config.stream, mode="multicast"))

    async def main() -> None:
        async with AsyncExitStack() as opened:
            replicas = []
            for number in range(count):
                own = type("Accounts", (Accounts,), {})  # those of one class would share a follower
                name = f"replica-{os.getpid()}-{number}"
                replica = open_replica(own, config, keys, name=name, options=options)
                replicas.append(await opened.enter_async_context(replica))
                await replicas[-1].wait_ready(START_S)
            pipe.send(None)
            slot = await anyio.to_thread.run_sync(pipe.recv)
            for replica in replicas:
                await replica.wait_applied(slot, START_S)
            pipe.send([replica.local.balance("0") for replica in replicas])

    anyio.run(main, backend_options=loop_options())


@asynccontextmanager
async def followed(count: int) -> AsyncIterator[Running]:
    """A new cluster with this many read replicas. At the end each must have all calls."""
    spawn, processes, pipes = multiprocessing.get_context("spawn"), min(PROCESSES, count), []
    async with running(1) as it, AsyncExitStack() as opened:
        for number in range(processes):
            ours, theirs = spawn.Pipe()
            share = (count + number) // processes
            access = it.cluster.config_path, it.cluster.credentials("listener")
            child = spawn.Process(target=follow, args=(*access, share, theirs))
            child.start()
            opened.callback(child.join)
            opened.callback(child.kill)
            theirs.close()
            pipes.append(opened.enter_context(ours))
        for pipe in pipes:
            await anyio.to_thread.run_sync(told, pipe)
        yield it
        slot = (await it.client.put("end", "")).slot
        for pipe in pipes:
            pipe.send(slot)
        held = [each for pipe in pipes for each in await anyio.to_thread.run_sync(told, pipe)]
        assert held == [await it.accounts.balance("0")] * count


# --- the parts


async def calls(asked: argparse.Namespace) -> None:
    """Calls against writes to the metadata, and against PySyncObj."""
    for form in asked.forms:
        await _calls_in(form, asked)


async def _calls_in(form: str, asked: argparse.Namespace) -> None:
    async with running(max(CALLERS), cls=FORMS[form]) as it, AsyncExitStack() as opened:
        peers = {
            f"PySyncObj, {mode}": opened.enter_context(syncobj(asked.pysyncobj, mode))
            for mode in (("batched", "unbatched") if asked.pysyncobj else ())
        }
        for callers in CALLERS:
            load = callers, asked.seconds
            turns = {
                "call": partial(it.turn, it.add, *load),
                "put": partial(it.turn, it.put, *load),
                **{name: partial(syncobj_turn, nodes, *load) for name, nodes in peers.items()},
            }
            await compare("calls", turns, asked.rounds, callers=callers, form=form)


async def refused(asked: argparse.Namespace) -> None:
    """Calls that raise against calls that return."""
    async with running(asked.refused_objects) as it:
        for callers in CALLERS:
            cases = {"refused": it.overdraw, "accepted": it.add}
            turns = {
                name: partial(it.turn, call, callers, asked.seconds) for name, call in cases.items()
            }
            about = {"callers": callers, "objects": asked.refused_objects}
            await compare("refused", turns, asked.rounds, **about)


@asynccontextmanager
async def watching_children(pid: int) -> AsyncIterator[list[float]]:
    """Samples of the memory that a voter's descendants, with its archive, have of their own."""
    samples: list[float] = []

    def sample() -> None:
        with suppress(OSError, IndexError):  # one has just ended
            samples.append(sum(map(own_mib, tree(pid)[1:])))

    async def watch() -> None:
        while True:
            await anyio.to_thread.run_sync(sample)
            await anyio.sleep(5 * PACE_S)

    async with anyio.create_task_group() as group:
        group.start_soon(watch)
        yield samples
        group.cancel_scope.cancel()


async def pause(asked: argparse.Namespace) -> None:
    """The longest turn while the state grows, and what it costs when all voters write it at the
    same time."""
    for objects, form in product(asked.pause_objects, asked.forms):
        async with running(max(CALLERS), ProbedCluster, FORMS[form]) as it:
            before, began_s = await it.client.driver.find_leader(), time.monotonic()
            pid = it.cluster.voter(before.voter).pid
            empty_mib = resident_mib(pid)
            for opened in range(max(CALLERS), objects, OPENED_AT_ONCE):
                await it.accounts.open(min(OPENED_AT_ONCE, objects - opened))
            filled_s, live_mib = time.monotonic(), resident_mib(pid) - empty_mib
            forget_peak(pid)
            async with watching_children(pid) as others_mib:
                times = [await it.snapshots() for _ in range(asked.snapshots)]
            peak_mib = resident_mib(pid, at_peak=True) - empty_mib
            after = await it.client.driver.find_leader()
            output = "\n".join(it.cluster.voter(voter).output for voter in it.cluster.voter_ids)
        figures: dict[str, object] = {"objects": objects, "form": form}
        figures |= {name: median(each[name] for each in times) for name in times[0]}
        figures |= {"live_mib": live_mib, "peak_mib": peak_mib}
        figures["peak_ratio"] = peak_mib / max(live_mib, 1)
        figures["others_ratio"] = max(others_mib) / max(live_mib, 1)
        periods = {"growing": (began_s, filled_s), "snapshots": (filled_s, time.monotonic())}
        for name, period in periods.items():
            wall_s, own_s = longest(output, *period)
            figures |= {f"{name}_ms": round(wall_s * 1000), f"{name}_cpu_ms": round(own_s * 1000)}
        show("pause", figures | {"election": after.ballot != before.ballot})


async def query(_asked: argparse.Namespace) -> None:
    """Queries at a read replica against the plain methods."""
    async for case, plain_ns, local_ns in comparisons():
        times = {"plain_ns": round(plain_ns), "replica_ns": round(local_ns)}
        show("query", {"case": case, **times, "ratio": local_ns / plain_ns})


async def replicas(asked: argparse.Namespace) -> None:
    """Two clusters side by side, one with many read replicas and one with one."""
    async with followed(1) as few, followed(asked.replicas) as many:
        turns = {
            name: partial(it.turn, it.add_and_pause, 1, 2 * asked.seconds)
            for name, it in ((f"{asked.replicas} replicas", many), ("1 replica", few))
        }
        await compare("replicas", turns, asked.rounds)


PARTS = {part.__name__: part for part in (calls, refused, pause, query, replicas)}


def main() -> None:
    """Run the parts that are asked for."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("parts", nargs="*", help="default: all")
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--seconds", type=float, default=0.25, help="of a turn; replicas: twice")
    parser.add_argument("--refused-objects", type=int, default=200_000)
    parser.add_argument("--pause-objects", type=int, nargs="+", default=[100_000, 1_000_000])
    parser.add_argument("--snapshots", type=int, default=3, help="for each line of pause")
    parser.add_argument("--forms", nargs="+", choices=FORMS, default=list(FORMS))
    parser.add_argument("--replicas", type=int, default=200)
    parser.add_argument(
        "--pysyncobj", metavar="PYTHON", help="of a venv with the package pysyncobj"
    )
    asked = parser.parse_args()
    if unknown := set(asked.parts) - PARTS.keys():
        parser.error(f"there is no part {min(unknown)}. Choose from {', '.join(PARTS)}")
    for name in asked.parts or PARTS:
        anyio.run(PARTS[name], asked, backend_options=loop_options())


if __name__ == "__main__":
    main()
