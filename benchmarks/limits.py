"""A cluster at each of its limits: how long the voting loop is held, and the memory, as JSON lines.

    python -m benchmarks.limits [LIMIT ...] [--steps] [--no-listener]

For each limit, three real voters are filled until a write is rejected. Then they get every kind of
request, a new listener stores the whole state, and a voter is replaced. The exit code is 1 if there
was an election that nobody asked for, or if a node ended.

A timer in each voter's event loop measures how long it cannot run. ``turn_ms`` is the longest such
time on the wall clock, and ``turn_cpu_ms`` in CPU time of the loop's thread. On a busy
machine only the second is meaningful, but it leaves out waits for the disk and for the voter's
other threads. The ratios are those times by the heartbeat interval. ``--steps`` prints each step.

Memory is the peak of a node's main process, so it includes the loading of a snapshot.
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import re
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

import anyio

from trex_paxos.core.metadata import commands as limits
from trex_paxos.core.metadata.commands import ClaimPut, Command, LeaseGrant, Txn
from trex_paxos.core.metadata.members.marks import Marks, with_marks
from trex_paxos.core.metadata.rings.specs import NAMED_SETTINGS
from trex_paxos.core.metadata.state import QUOTAS
from trex_paxos.dashboard.local import Child, LocalCluster
from trex_paxos.listeners.listener import SOCKET_FILE
from trex_paxos.listeners.sql.queries import SqlError
from trex_paxos.listeners.sql.unix_socket import query_socket_async
from trex_paxos.runtime.processes.process import loop_options
from trex_paxos.voters import Client, Rejected, connect, do, read_cluster, when

DEADLINE_S = 300.0
LONG_MS = 3_600_000
OPERATIONS = limits.TXN_OPERATIONS_MAX
VALUE_BYTES = 128 << 10
SILENT_MEMBERS = 1000
_TURN = re.compile(r"^turn (\S+) (\S+) (\S+)$", re.MULTILINE)


class ProbedCluster(LocalCluster):
    """A cluster whose voters are ``benchmarks.voters.probed``."""

    def start(
        self, name: str, *arguments: str | Path, extra: Mapping[str, str] | None = None
    ) -> Child:
        """As :meth:`LocalCluster.start`."""
        if arguments[0] == "trex_paxos.voters":
            arguments = ("benchmarks.voters.probed", *arguments[1:])
            extra = {**(extra or {}), "PYTHONPATH": str(Path(__file__).parent.parent)}
        return super().start(name, *arguments, extra=extra)


# --- filling


def transactions(operations: Iterable[limits.Operation], size: int = OPERATIONS) -> Iterator[Txn]:
    """The operations, in transactions of ``size``: by default the largest."""
    source = iter(operations)
    while some := tuple(itertools.islice(source, size)):
        yield Txn(then=some)


async def execute(client: Client, commands: Iterable[Command], together: int) -> None:
    """Send the commands, ``together`` at a time."""
    source = iter(commands)

    async def send() -> None:
        for command in source:
            await client.execute(command)

    async with anyio.create_task_group() as group:
        for _ in range(together):
            group.start_soon(send)


async def rejected(client: Client, command: Command) -> None:
    """Check that the command exceeds a limit."""
    try:
        await client.execute(command)
    except Rejected as error:
        if error.reason == "quota":
            return
        raise
    raise AssertionError(f"the limit is not reached: {command!r:.100} was accepted")


async def fill_keys(client: Client, free: Mapping[str, int]) -> Command:
    """Like each of FILLS: use up what is ``free`` of a quota, and return a command beyond it."""
    puts = (do.put(f"key/{n * 7919 % 1_000_003}", "v" * 100) for n in range(free["keys"]))
    await execute(client, transactions(puts), 4)
    return do.put("more", "")


async def fill_bytes(client: Client, free: Mapping[str, int]) -> Command:
    """Values of 128 KiB that cannot be compressed much."""
    size = VALUE_BYTES - limits.ROW_BYTES - len("key/0000")
    count = free["bytes"] // VALUE_BYTES
    puts = (do.put(f"key/{n:04}", os.urandom(size // 2).hex()) for n in range(count))
    await execute(client, puts, 16)
    return do.put("more", "v" * VALUE_BYTES)


async def fill_members(client: Client, free: Mapping[str, int]) -> Command:
    """Members with 8 tokens each."""
    joins = (
        do.join(f"node-{n}", address=f"node-{n}:7000", zone=f"z{n % 3}", attributes={"rack": "r1"})
        for n in range(free["members"])
    )
    await execute(client, transactions(joins), 4)
    return do.join("more")


async def fill_tokens(client: Client, free: Mapping[str, int]) -> Command:
    """Members of the highest weight."""
    count, rest = divmod(free["tokens"] // 8, limits.WEIGHT_MAX)
    weights = enumerate([limits.WEIGHT_MAX] * count + [rest])
    joins = (do.join(f"node-{n}", zone=f"z{n % 3}", weight=weight) for n, weight in weights)
    await execute(client, transactions(joins), 1)
    return do.join("more")


async def fill_rings(client: Client, free: Mapping[str, int]) -> Command:
    """All named rings, and in the first of them members of the highest weight."""
    rings = (do.put(f"ring/r{n}/prefix", f"r{n}/") for n in range(limits.RINGS_MAX))
    await execute(client, transactions(rings), 1)
    each = limits.WEIGHT_MAX * NAMED_SETTINGS.tokens_per_weight
    for n in range(free["tokens"] // each):
        await client.join(f"r0/{n}", weight=limits.WEIGHT_MAX)
    return do.join("r0/more", weight=limits.WEIGHT_MAX)


async def fill_leases(client: Client, free: Mapping[str, int]) -> Command:
    """Leases that outlast the run."""
    await execute(client, [LeaseGrant(LONG_MS)] * free["leases"], 256)
    return LeaseGrant(LONG_MS)


async def fill_claims(client: Client, free: Mapping[str, int]) -> Command:
    """Readers that wait for writers. One slot then grants all of them, and the writers queue up
    again."""
    names = limits.CLAIMS_MAX // limits.NAME_CLAIMS_MAX + 1
    leases = [(await client.grant(LONG_MS)).slot for _ in range(32)]
    first = (await client.grant(LONG_MS)).slot
    await execute(client, (ClaimPut("lock", f"lock/{n}", first) for n in range(names)), 1)
    readers = (
        ClaimPut("lock", f"lock/{n % names}", leases[n % len(leases)], shared=True)
        for n in range(free["claims"] - names)
    )
    await execute(client, readers, 256)
    await client.revoke(first)
    await execute(client, (ClaimPut("lock", f"lock/{n}", leases[0]) for n in range(names)), 1)
    return ClaimPut("lock", "more", leases[0])


async def fill_deletion(client: Client, free: Mapping[str, int]) -> Command:
    """The most keys of the greatest length, half of them on leases, deleted in one slot while a
    client waits for one of them."""
    leases = [(await client.grant(LONG_MS)).slot for _ in range(32)]
    keys = [f"{n:k>{limits.KEY_BYTES_MAX}}" for n in range(free["keys"])]
    puts = (do.put(key, "v", lease=n % 2 * leases[n // 2 % 32]) for n, key in enumerate(keys))
    await execute(client, transactions(puts, 512), 4)
    await rejected(client, do.put("more", ""))
    entry = await client.get(keys[0])
    async with anyio.create_task_group() as group:
        group.start_soon(client.wait_changed, entry.key, entry.slot)
        await client.get(keys[0])
        done = await client.txn(then=[do.delete_all("k")])
    assert done.results == (limits.Deleted(len(keys)),)
    return Txn(then=(do.get("k"),) * (OPERATIONS + 1))


async def fill_transaction(client: Client, _free: Mapping[str, int]) -> Command:
    """The largest transactions of each kind, the fullest lease, and many large ones at once."""
    rows = limits.TXN_ROWS_MAX
    keys = [f"{part}/{n:05}" for part in ("gone", "key") for n in range(rows)]
    await execute(client, transactions(do.put(key, "v") for key in keys), 4)
    await client.txn(
        compare=[when.config(key, value="v") for key in keys[: limits.TXN_COMPARES_MAX]],
        then=[do.put(key, "v" * 400) for key in keys[:OPERATIONS]],
        otherwise=[do.get(key) for key in keys[:OPERATIONS]],
    )
    await client.txn(then=[do.list("key/")])
    await client.txn(then=[do.delete_all("gone/")])
    await execute(client, [Txn((when.configs("key/", slot_max=1 << 62),))] * 100, 100)
    lease = (await client.grant(LONG_MS)).slot
    attributes = {f"name-{n}": "v" for n in range(limits.ATTRIBUTES_MAX)}
    members = range(limits.LEASE_MEMBERS_MAX)
    await client.txn(then=[do.join(f"m{n}", attributes=attributes, lease=lease) for n in members])
    puts = (do.put(f"leased/{n}", "v", lease=lease) for n in range(limits.MORE_LEASE_KEYS_MAX))
    await execute(client, transactions(puts), 1)
    claims = (ClaimPut("lock", f"lock/{n}", lease) for n in range(limits.LEASE_CLAIMS_MAX))
    await execute(client, claims, 256)
    await client.revoke(lease)
    return Txn((when.configs("key/", slot_max=1 << 62),), (do.put("more", ""),))


async def fill_silence(client: Client, _free: Mapping[str, int]) -> Command:
    """Kept members whose leases run out at the same moment, until the leader has removed them."""
    leases: list[int] = []

    async def hold(name: str) -> None:
        lease = (await client.grant(5000)).slot
        leases.append(lease)
        attributes = with_marks({}, Marks(grace_ms=2000, lease=lease))
        await client.execute(limits.MemberJoin(name, attributes=attributes))

    async with anyio.create_task_group() as group:
        for number in range(SILENT_MEMBERS):
            group.start_soon(hold, f"kept-{number}")
    assert len(await client.renew(tuple(leases))) == SILENT_MEMBERS
    for number in range(SILENT_MEMBERS):
        while member := await client.member(f"kept-{number}"):
            await client.driver.changed("member", member.id, member.updated_slot)
    return Txn(then=(do.get("k"),) * (OPERATIONS + 1))


FILLS: dict[str, Callable[[Client, Mapping[str, int]], Awaitable[Command]]] = {
    "keys": fill_keys,
    "bytes": fill_bytes,
    "members": fill_members,
    "tokens": fill_tokens,
    "rings": fill_rings,
    "leases": fill_leases,
    "claims": fill_claims,
    "deletion": fill_deletion,
    "transaction": fill_transaction,
    "silence": fill_silence,
}


async def fill(client: Client, limit: str) -> None:
    """Reach ``limit``. Then free one row of each kind, so that later writes are accepted."""
    spare = (await client.grant(LONG_MS)).slot
    await client.txn(then=[do.put("spare", "v" * 4096, lease=spare), do.join("spare", lease=spare)])
    await client.execute(ClaimPut("lock", "spare", spare))
    used = (await client.driver.find_leader()).used
    free = {quota.name: quota.limit - each for quota, each in zip(QUOTAS, used, strict=True)}
    await rejected(client, await FILLS[limit](client, free))
    await client.revoke(spare)


# --- using the full cluster


async def write(client: Client) -> None:
    """Every kind of command."""
    written = await client.put("one", b"\xff")
    await client.cas("one", written.slot, "text")
    assert await client.wait_changed("one", written.slot) > written.slot
    await client.delete("one")
    lease = (await client.grant(LONG_MS)).slot
    await client.join("one", lease=lease)
    await client.update("one", zone="z0")
    await client.leave("one")
    await client.txn(compare=[when.lease(lease)], then=[do.put("one", "", lease=lease)])
    await client.revoke(lease)
    for held in (client.lock("one"), client.election("one")):
        async with held:
            pass
    expiring = (await client.grant(limits.LEASE_TTL_MS_MIN)).slot
    assert await client.driver.changed("lease", str(expiring), expiring) == 0


async def read(client: Client) -> None:
    """Every kind of read but that of the ring. The lists are read to their end."""
    for ask in (client.list, client.members, client.locks, client.elections):
        await ask()
    await client.get("key/0")
    await client.member("node-0", read="local")
    leases = tuple(lease.id for lease in await client.leases())
    await client.lease_info(1)
    await client.renew(leases)
    await client.driver.settled_slot()


async def ask_ring(client: Client) -> None:
    """The owner of a key: the first time, after a change, and when the ring must be rebuilt."""
    await client.owner("key")
    await client.join("one")
    await client.owner("key")
    await client.leave("one")
    await client.put("ring/tokens_per_weight", "7")
    await client.owner("key")
    await client.delete("ring/tokens_per_weight")
    for ring in (await client.rings.list()).rows[1:2]:
        await client.owner("key", ring=ring.name)
        await client.put(f"ring/{ring.name}/tokens_per_weight", "383")
        await client.owner("key", ring=ring.name)


async def administer(client: Client, voters: Iterable[int]) -> None:
    """The requests of an operator."""
    await client.raise_level()
    for voter in voters:
        await client.driver.levels(voter)
        await client.driver.behind(voter, 1, ("nobody",), 0.0, DEADLINE_S)
        await client.driver.snapshot_now(voter)


async def start_listener(cluster: LocalCluster, slot: int) -> Child:
    """Start a listener, and wait until its tables have ``slot``."""
    listener = cluster.start_listener("listener")
    path = cluster.directory / "listener" / SOCKET_FILE
    with anyio.fail_after(DEADLINE_S):
        while listener.running:
            with suppress(SqlError):
                await query_socket_async(path, "SELECT 1", at_least_slot=slot)
                break
            await anyio.sleep(0.2)
    return listener


async def replace(cluster: LocalCluster, client: Client, voter: int) -> None:
    """Give ``voter`` an empty disk and a seat, and wait until it has the state."""
    cluster.voter(voter).kill()
    await anyio.to_thread.run_sync(cluster.format_voter, voter)
    cluster.start_voter(voter)
    place = cluster.client_address(voter)
    await client.change_voters(add=[place], remove=[voter], deadline_s=DEADLINE_S)
    slot = (await client.put("one", "")).slot
    with anyio.fail_after(DEADLINE_S):
        while (await client.status(voter)).applied < slot:
            await anyio.sleep(0.05)


# --- measuring


def peak_mib(child: Child) -> int:
    """The most resident memory that a running process has had."""
    status = Path(f"/proc/{child.pid}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) >> 10


def longest(output: str, since_s: float, until_s: float) -> tuple[float, float]:
    """The longest wall and CPU time, in seconds, of the turns that ended in that period."""
    turns = [tuple(map(float, found)) for found in _TURN.findall(output)]
    within = [(0.0, 0.0), *(turn[1:] for turn in turns if since_s <= turn[0] < until_s)]
    return max(wall for wall, _ in within), max(cpu for _, cpu in within)


async def measure(limit: str, *, has_listener: bool, prints_steps: bool) -> bool:
    """Run one limit and print its line. Returns whether there was no election and no node ended."""
    periods: dict[str, tuple[float, float]] = {}

    @contextmanager
    def step(name: str) -> Iterator[None]:
        began_s = time.monotonic()
        yield
        periods[name] = began_s, time.monotonic()

    # With few old segments, the new voter must start from a snapshot.
    segment_bytes, retain_bytes = (16 << 20, 128 << 20) if limit == "bytes" else (1 << 20, 0)
    journal = {"segment_bytes": segment_bytes, "retain_bytes": retain_bytes}
    journal["snapshots_kept"] = 1
    with (
        tempfile.TemporaryDirectory() as folder,
        ProbedCluster(Path(folder), 3, journal=journal) as cluster,
    ):
        timing = read_cluster(cluster.config_path)[0].timing
        cluster.start_voters()
        async with connect(cluster.config_path, deadline_s=DEADLINE_S) as client:
            await client.delete("ring/tokens_per_weight")  # the most members need 8 tokens each
            await client.grant(LONG_MS)
            first = await client.driver.find_leader()
            with step("fill"):
                await fill(client, limit)
            for use in (write, read, ask_ring):
                with step(use.__name__):
                    await use(client)
            with step("administer"):
                await administer(client, cluster.voter_ids)
            if has_listener:
                with step("listener"):
                    await start_listener(cluster, client.slot)
            lost = next(voter for voter in cluster.voter_ids if voter != first.voter)
            ended = [name for name, child in cluster.children.items() if not child.running]
            before = await client.driver.find_leader()
            with step("replace"):
                await replace(cluster, client, lost)
            last = await client.driver.find_leader()
            with step("hand_over"):
                await client.hand_over(lost)
                await client.put("one", "")
        ended += [name for name, child in cluster.children.items() if not child.running]
        peaks = {name: peak_mib(each) for name, each in cluster.children.items() if each.running}
        output = "".join(cluster.voter(voter).log.read_text() for voter in cluster.voter_ids)
        for name in ended:
            print(f"{name} ended:\n{cluster.children[name].output[-2000:]}", file=sys.stderr)
    heartbeat_s = timing.heartbeat_ticks * timing.tick_ms / 1000

    def figures(since_s: float, until_s: float) -> dict[str, float]:
        wall_s, cpu_s = longest(output, since_s, until_s)
        return {
            "turn_ms": round(wall_s * 1000),
            "ratio": round(wall_s / heartbeat_s, 2),
            "turn_cpu_ms": round(cpu_s * 1000),
            "cpu_ratio": round(cpu_s / heartbeat_s, 2),
            "took_s": round(until_s - since_s, 1),
        }

    line = {"benchmark": "limits", "limit": limit}
    for name, period in periods.items() if prints_steps else ():
        print(json.dumps(line | {"step": name} | figures(*period)))
    # A change of the voters begins a new era, in which the same leader takes the first round.
    elected = before.ballot != first.ballot or (last.voter, last.ballot.round) != (first.voter, 1)
    if elected:
        changes = sorted(each for each in output.splitlines() if "voter.role.changed" in each)
        print(*changes, sep="\n", file=sys.stderr)
    found = figures(periods["fill"][0], periods["hand_over"][1]) | {
        "listener_mib": peaks.pop("listener", None),
        "voter_mib": max(peaks.values(), default=None),
        "election": elected,
        "ended": sorted(set(ended)),
    }
    print(json.dumps(line | found), flush=True)
    return not (elected or ended)


async def run(asked: argparse.Namespace) -> bool:
    """All limits that were asked for."""
    held = [
        await measure(limit, has_listener=not asked.no_listener, prints_steps=asked.steps)
        for limit in asked.limits or FILLS
    ]
    return all(held)


def main() -> None:
    """Measure, and print one JSON object a line."""
    parser = argparse.ArgumentParser(description=__doc__.split("\n\n")[0])
    parser.add_argument("limits", nargs="*", metavar="LIMIT", help=f"of {', '.join(FILLS)}")
    parser.add_argument("--steps", action="store_true", help="print a line for each step too")
    parser.add_argument("--no-listener", action="store_true", help="measure only the voters")
    asked = parser.parse_args()
    if unknown := set(asked.limits) - set(FILLS):
        parser.error(f"no such limit: {', '.join(sorted(unknown))}")
    sys.exit(0 if anyio.run(run, asked, backend_options=loop_options()) else 1)


if __name__ == "__main__":
    main()
