"""What shards cost and save, with real processes. Prints one JSON line for each figure.

    python -m benchmarks.voters.shards [move] [groups] [keys]

move    a bucket of 50 MB moves while callers write to other buckets of both groups: once as large
        values, once as a million small objects. The exit code is 1 if there was an election
groups  the CPU time of the busiest leader for a call, with 1, 2 and 4 groups
keys    one sharded group against the same class without keys

Each group has three voters. Of a voter's longest turn, `turn_ms` is the time on the wall clock,
`turn_cpu_ms` the CPU time of the loop, and `turn_threads_ms` that of all its threads. On a
busy machine only the last two are meaningful. Ratios are medians, as in benchmarks.voters.service.
"""

from __future__ import annotations

import argparse
import itertools
import random
import re
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

import anyio

from benchmarks.limits import ProbedCluster, longest
from benchmarks.processes import START_S, cpu_s, memory_mib
from benchmarks.voters.accounts import Account
from benchmarks.voters.service import OPENED_AT_ONCE, ROOT, VOTERS, compare, show
from trex_paxos import connect_service
from trex_paxos.core.metadata.calls import BUCKETS
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.runtime.aio.loop_thread import loop_options
from trex_paxos.service import command, query
from trex_paxos.service.definition.keys import bucket_of
from trex_paxos.service.shards.groups import ShardGroup, find_groups, open_groups
from trex_paxos.service.shards.mover import BucketProgress, Mover

ABOUT = {"benchmark": "shards"}
DEADLINE_S = 300.0
VALUE_BYTES = 100_000
PACE_S = 0.01
"""The pause between the calls of a caller during a move."""
KEYS = {bucket_of(str(number)): str(number) for number in range(20 * BUCKETS)}
"""A key of each bucket."""
_THREADS = re.compile(r"^threads (\S+) (\S+)$", re.MULTILINE)


class Bank:
    """The service without keys."""

    balances: dict[str, int]
    accounts: dict[str, Account]
    papers: dict[int, bytes]

    def __init__(self) -> None:
        self.balances, self.accounts, self.papers = {}, {}, {}

    @command
    def add(self, key: str) -> int:
        """Add one to a balance, and return it."""
        self.balances[key] = self.balances.get(key, 0) + 1
        return self.balances[key]


class ShardedBank(Bank):
    """The same with keys, and with commands that fill a bucket."""

    @command(key="key")
    def add(self, key: str) -> int:
        """Add one to a balance, and return it."""
        self.balances[key] = self.balances.get(key, 0) + 1
        return self.balances[key]

    @command(key="key")
    def fill(self, key: str, *, is_large: bool) -> int:  # noqa: ARG002
        """Add about VALUE_BYTES to the key's bucket. Returns how many items it holds."""
        if is_large:
            self.papers[len(self.papers)] = random.Random(len(self.papers)).randbytes(VALUE_BYTES)
        else:
            for number in range(len(self.accounts), len(self.accounts) + OPENED_AT_ONCE):
                self.accounts[str(number)] = Account(f"owner {number}", 100)
        return len(self.papers) + len(self.accounts)

    @query(key="key")
    def items(self, key: str) -> int:  # noqa: ARG002
        """How many items the key's bucket holds."""
        return len(self.papers) + len(self.accounts)


class RunningGroups(NamedTuple):
    """New groups with a service, and their clients. The lists are in the order of their buckets."""

    clusters: Sequence[LocalCluster]
    groups: Sequence[ShardGroup]
    bank: type[ShardedBank]

    async def leaders(self) -> list[int]:
        """The process id of each group's leader."""
        pairs = zip(self.clusters, self.groups, strict=True)
        return [it.voter((await group.driver.find_leader()).voter).pid for it, group in pairs]

    async def ballots(self) -> list[str]:
        """The ballot of each group's leader."""
        return [str((await group.driver.find_leader()).ballot) for group in self.groups]

    def keys_of(self, group: int) -> list[str]:
        """A key of each bucket that a group serves at first."""
        return [KEYS[at] for at in range(BUCKETS) if at * len(self.groups) // BUCKETS == group]

    async def calls(self, keys: Sequence[str], callers: int, count: int) -> None:
        """Make ``count`` calls, which take the keys in turn."""
        source = itertools.islice(itertools.cycle(keys), count)

        async def caller() -> None:
            for key in source:
                await self.bank.add(key)

        async with anyio.create_task_group() as group:
            for _ in range(callers):
                group.start_soon(caller)

    async def turn(self, callers: int, count: int, *, in_turn: bool) -> dict[str, float]:
        """Make ``count`` calls, evenly over the buckets. Returns the CPU time for a call.

        With ``in_turn`` all callers call one group after the other, and a leader's time counts only
        meanwhile. Each group then has the load of a single one, as on a machine of its own."""
        leaders, own_s = await self.leaders(), time.process_time()
        shares = [self.keys_of(at) for at in range(len(leaders))]
        mixed = [key for keys in zip(*shares, strict=True) for key in keys]
        rounds = zip(([pid] for pid in leaders), shares, strict=True)
        used_s = []
        for pids, keys in rounds if in_turn else [(leaders, mixed)]:
            before_s = {pid: cpu_s([pid]) for pid in pids}
            await self.calls(keys, callers, count * len(keys) // BUCKETS)
            used_s += [cpu_s([pid]) - before_s[pid] for pid in pids]
        client_s = time.process_time() - own_s
        return {"leader_us": max(used_s) / count * 1e6, "client_us": client_s / count * 1e6}


@asynccontextmanager
async def running(
    count: int, service: type[Bank] = ShardedBank, kind: type[LocalCluster] = LocalCluster
) -> AsyncIterator[RunningGroups]:
    """``count`` new groups that share the buckets."""
    name = f"benchmarks.voters.shards:{service.__name__}"
    extra = {"TREX_SERVICE": name, "PYTHONPATH": str(ROOT)}
    async with AsyncExitStack() as opened:
        clusters = []
        for _ in range(count):
            folder = Path(opened.enter_context(tempfile.TemporaryDirectory()))
            clusters.append(cluster := opened.enter_context(kind(folder, VOTERS)))
            for voter in cluster.voter_ids:
                arguments = ("trex_paxos.voters", "run", "--id", str(voter))
                cluster.start(f"voter-{voter}", *arguments, extra=extra)
        files = [cluster.config_path for cluster in clusters]
        opener = open_groups(find_groups(files, None), f"service:{service.__name__}", START_S)
        groups = await opened.enter_async_context(opener)
        if service is ShardedBank:
            await Mover(groups, START_S).init()
        proxy = connect_service(service, files, deadline_s=START_S)
        pairs = sorted(zip(clusters, groups, strict=True), key=lambda pair: pair[1].id)
        yield RunningGroups(*zip(*pairs, strict=True), await opened.enter_async_context(proxy))


# --- a move


def peak_mib(pid: int) -> int:
    """The most resident memory that a process has had."""
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) >> 10


def turns_of(output: str, since_s: float, until_s: float) -> dict[str, int]:
    """The longest turn of a voter in that period, by each clock, in milliseconds."""
    found = ((float(end_s), float(used_s)) for end_s, used_s in _THREADS.findall(output))
    threads_s = max((used_s for end_s, used_s in found if since_s <= end_s < until_s), default=0)
    times_s = (*longest(output, since_s, until_s), threads_s)
    names = ("turn_ms", "turn_cpu_ms", "turn_threads_ms")
    return {name: round(each * 1000) for name, each in zip(names, times_s, strict=True)}


async def snapshots(it: RunningGroups, group: int) -> None:
    """Have the voters of a group write a snapshot, all at the same time."""
    async with anyio.create_task_group() as tasks:
        for voter in it.clusters[group].voter_ids:
            tasks.start_soon(it.groups[group].driver.snapshot_now, voter)


async def settled(it: RunningGroups) -> None:
    """Wait until each voter has applied all that its leader has."""
    with anyio.fail_after(DEADLINE_S):
        for cluster, group in zip(it.clusters, it.groups, strict=True):
            slot = (await group.driver.find_leader()).applied
            for voter in cluster.voter_ids:
                while (await group.driver.status(voter)).applied < slot:
                    await anyio.sleep(PACE_S)


async def move_once(asked: argparse.Namespace, *, is_large: bool) -> bool:
    """Move bucket 0, and print the figures. Returns whether there was no election."""
    about = {**ABOUT, "case": "large values" if is_large else "small objects"}
    steps: list[tuple[float, BucketProgress]] = []
    waits_s: list[list[float]] = [[], []]

    async def caller(group: int, key: str) -> None:
        while True:
            began_s = time.monotonic()
            with anyio.CancelScope(shield=True):
                await it.bank.add(key)
            waits_s[group].append(time.monotonic() - began_s)
            await anyio.sleep(PACE_S)

    async with running(2, kind=ProbedCluster) as it:
        for _ in range(0, int(asked.megabytes * 1e6), VALUE_BYTES):
            items = await it.bank.fill(KEYS[0], is_large=is_large)
        await settled(it)
        voters = [[cluster.voter(voter) for voter in cluster.voter_ids] for cluster in it.clusters]
        before_mib = {child: memory_mib([child.pid]) for child in itertools.chain(*voters)}
        before, leaders = await it.ballots(), await it.leaders()
        mover = Mover(it.groups, DEADLINE_S, lambda step: steps.append((time.monotonic(), step)))
        await mover.look()
        began_s = time.monotonic()
        async with anyio.create_task_group() as callers:
            for group in (0, 1):
                for key in it.keys_of(group)[1:3]:
                    callers.start_soon(caller, group, key)
            await mover.freeze(it.groups[0], 0, it.groups[1])
            if asked.snapshots:
                await snapshots(it, 0)
            await mover.balance()  # ends this move, and gives an empty bucket in return
            if asked.snapshots:
                await snapshots(it, 1)
            await settled(it)
            callers.cancel_scope.cancel()
        after, ended_s = await it.ballots(), time.monotonic()
        assert 0 in mover.served_by(it.groups[1])
        assert await it.bank.items(KEYS[0]) == items
        timing = it.groups[0].driver.cluster.timing
        heartbeat_ms = timing.heartbeat_ticks * timing.tick_ms
        timeout_ms = timing.election_ticks_min * timing.tick_ms
        for group, children in zip(("source", "target"), voters, strict=True):
            for child in children:
                output = child.log.read_text()
                turns = turns_of(output, began_s, ended_s)
                figures = {
                    "group": group,
                    "leads": child.pid in leaders,
                    **turns,
                    "of_heartbeat": turns["turn_threads_ms"] / heartbeat_ms,
                    "of_election_timeout": turns["turn_threads_ms"] / timeout_ms,
                    "snapshots": output.count("voter.snapshot.written"),
                    "before_mib": round(before_mib[child]),
                    "peak_mib": peak_mib(child.pid),
                    "after_mib": round(memory_mib([child.pid])),
                }
                show("move", about | figures)
    own = [(at_s, step) for at_s, step in steps if step.bucket == 0]
    figures = {
        "items": items,
        "bytes": max(step.size for _, step in own),
        "move_s": own[-1][0] - began_s,
        "heartbeat_ms": heartbeat_ms,
        "election_timeout_ms": timeout_ms,
        "ballots_before": before,
        "ballots_after": after,
        "election": after != before,
    }
    for group, waited_s in zip(("source", "target"), waits_s, strict=True):
        figures[f"{group}_calls"] = len(waited_s)
        figures[f"{group}_median_wait_ms"] = median(waited_s) * 1000
        figures[f"{group}_longest_wait_ms"] = round(max(waited_s) * 1000)
    show("move", about | figures)
    return after == before


# --- the parts


async def move(asked: argparse.Namespace) -> bool:
    """A large bucket moves."""
    return all([await move_once(asked, is_large=kind == "large") for kind in asked.kinds])


async def against(
    part: str, cases: Mapping[str, RunningGroups], asked: argparse.Namespace, *, in_turn: bool
) -> None:
    """Print the ratios of the first case to the second, for each number of callers."""
    for callers in asked.callers:
        load = callers, asked.calls * (8 if callers > 1 else 1)
        turns = {name: partial(it.turn, *load, in_turn=in_turn) for name, it in cases.items()}
        about = {**ABOUT, "of": next(iter(cases)), "callers": callers, "in_turn": in_turn}
        await compare(part, turns, asked.rounds, **about)


async def groups(asked: argparse.Namespace) -> bool:
    """The same calls on several groups against one."""
    async with running(1) as one:
        for count in asked.groups:
            async with running(count) as many:
                cases = {f"{count} groups": many, "1 group": one}
                for in_turn in (True, False):
                    await against("groups", cases, asked, in_turn=in_turn)
    return True


async def keys(asked: argparse.Namespace) -> bool:
    """One sharded group against one without keys."""
    async with running(1) as sharded, running(1, Bank) as plain:
        await against("keys", {"keys": sharded, "no keys": plain}, asked, in_turn=True)
    return True


PARTS = {part.__name__: part for part in (move, groups, keys)}


def main() -> None:
    """Run the parts that are asked for."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("parts", nargs="*", help="default: all")
    parser.add_argument("--megabytes", type=float, default=50, help="of the bucket that moves")
    parser.add_argument(
        "--kinds", nargs="+", choices=("large", "small"), default=["large", "small"]
    )
    parser.add_argument("--snapshots", action="store_true", help="before and after the move")
    parser.add_argument("--groups", type=int, nargs="+", choices=(2, 4, 8), default=[2, 4])
    parser.add_argument("--callers", type=int, nargs="+", default=[1, 64])
    parser.add_argument("--calls", type=int, default=256, help="of a turn; many callers: 8 times")
    parser.add_argument("--rounds", type=int, default=7)
    asked = parser.parse_args()
    if unknown := set(asked.parts) - PARTS.keys():
        parser.error(f"there is no part {min(unknown)}. Choose from {', '.join(PARTS)}")
    names = asked.parts or PARTS
    calm = [anyio.run(PARTS[name], asked, backend_options=loop_options()) for name in names]
    sys.exit(0 if all(calm) else 1)


if __name__ == "__main__":
    main()
