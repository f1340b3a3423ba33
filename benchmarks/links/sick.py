"""Scenes in which a part half works, and the ordinary days that a remedy must not make worse.

Most faults here last until the scene's last call has ended, so that no repair helps a late call.

Each of five servers has a network namespace. One client writes five times a second, and another
reads linearizably as often, each call with a timeout of 5 s. Each of ``--holders`` more clients
holds a lease of 10 s. A fault begins just before the last holder's renewal. In `site-link`, the
three sites have two servers, two servers and one server.

A remedy for the faults from `unreachable` to `lasting` must not worsen the ordinary failures from
`leader-killed` to `starved-leader`, or the scene `commits --servers 5`.

- etcd's clients get the servers that work. They call the followers that they can reach, in turns,
  and the leader in `snapshot` and `lasting`. Like TRex's clients, they give up a lease by their own
  clock. A snapshot of etcd does not hold the keys, so it is small.
- All clients share one process. Their renewals are spread evenly, but their TLS handshakes wait for
  each other. If `callers_cpu_s` is several seconds, that process may be why leases were lost.
- A disk is ext4 on a loop device. A process serves its blocks in the order of their arrival, and is
  stopped for a stall. `all-disks` is hardest if the syncs before it took under 10 ms, which needs
  an idle machine.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from time import monotonic, process_time

from benchmarks.fleet.machines import ROUTER_HOST, run
from benchmarks.latency import latency_ms
from benchmarks.links.disks import stalled
from benchmarks.links.load import SMALL_BYTES, failed, in_turn, longest_pause_s, steadily
from benchmarks.links.network import delay, drop, drop_between
from benchmarks.links.ordinary import paused
from benchmarks.links.stage import Stage
from benchmarks.processes import cpu_s, memory_mib, tree

DEADLINE_S = 5
LEASE_S = 10
CALLS_PER_S = 5
RENEWAL_S = LEASE_S / 3
CALM_S = RENEWAL_S - 0.2
"""So a fault begins at the worst time for the last holder: just before its first renewal."""
WARMING_WRITES = 100
STALL_BYTES_S = 1e6
SNAPSHOT_WRITES_PER_S = 50
LAST_S = 10
ROUND_TRIP_MS = 150
STARVED_RUNS_S, STARVED_WAITS_S = 0.02, 0.18


@asynccontextmanager
async def witnessed(
    stage: Stage, servers: list[int], size: int = SMALL_BYTES, per_s: float = CALLS_PER_S
) -> AsyncIterator[None]:
    """Write, read and hold leases during the block. etcd's clients call ``servers`` in turns."""
    system = stage.system
    system.deadline_s = DEADLINE_S
    write, read = await system.connect(*servers), await system.reader(*servers)
    leases, first_s = [], monotonic()
    for holder in range(stage.asked.holders):
        # Independent holders do not all renew at the same moment.
        await asyncio.sleep(first_s + RENEWAL_S * holder / stage.asked.holders - monotonic())
        first = holder % len(servers)
        leases += await system.hold_leases((LEASE_S,), *servers[first:], *servers[:first])
    elections = await system.elections()
    async with steadily(write, size, per_s) as writes, steadily(read, 0, CALLS_PER_S) as reads:
        await asyncio.sleep(CALM_S)
        began_s, used_s = monotonic(), process_time()
        yield
        ended_s, used_s = monotonic(), process_time() - used_s
    writes, reads = (
        [each for each in samples if began_s <= each.began_s <= ended_s]
        for samples in (writes, reads)
    )
    stage.figures |= {
        "writes": len(writes),
        "failed": failed(writes),
        "reads": len(reads),
        "reads_failed": failed(reads),
        "elections": await system.elections() - elections,
        "pause_s": longest_pause_s(writes, began_s, ended_s),
        "callers_cpu_s": used_s,
        **latency_ms([each.took_s for each in writes]),
    }
    if leases:
        stage.figures["leases_lost"] = sum(lost.is_set() for lost in leases)


async def roles(stage: Stage) -> tuple[int, list[int]]:
    """The leader and the followers."""
    return await stage.system.leader(), await stage.system.followers()


async def unreachable(stage: Stage) -> None:
    """The clients cannot reach the leader. They reach all others."""
    leader, followers = await roles(stage)
    async with witnessed(stage, followers):
        drop_between(stage.system.hosts[leader], [ROUTER_HOST])
        await asyncio.sleep(stage.asked.seconds)


async def closed_port(stage: Stage) -> None:
    """A firewall closes the leader's client port to all."""
    leader, followers = await roles(stage)
    async with witnessed(stage, followers):
        drop(stage.system.hosts[leader], "input", f"tcp dport {stage.system.client_port(leader)}")
        await asyncio.sleep(stage.asked.seconds)


async def site_link(stage: Stage) -> None:
    """Of three sites, the link between that of the leader and that of the clients fails."""
    hosts = stage.system.hosts
    leader, followers = await roles(stage)
    beside_leader = (len(hosts) - 1) // 2 - 1
    cut_off, reached = followers[:beside_leader], followers[beside_leader:]
    at_clients = reached[:-1]  # the last one is the third site
    async with witnessed(stage, reached):
        for voter in (leader, *cut_off):
            drop_between(hosts[voter], [ROUTER_HOST, *(hosts[each].ip for each in at_clients)])
        await asyncio.sleep(stage.asked.seconds)


async def relay_killed(stage: Stage) -> None:
    """As unreachable. At half time, the follower with the most connections is killed."""
    system = stage.system
    leader, followers = await roles(stage)
    async with witnessed(stage, followers):
        drop_between(system.hosts[leader], [ROUTER_HOST])
        await asyncio.sleep(stage.asked.seconds / 2)
        system.kill(max(followers, key=system.connections))
        await asyncio.sleep(stage.asked.seconds / 2)


async def no_tcp(stage: Stage) -> None:
    """No TCP passes between the leader and the other servers, of which ``--down`` are down."""
    system = stage.system
    leader, followers = await roles(stage)
    for _ in range(stage.asked.down):
        system.kill(followers.pop())
    async with witnessed(stage, followers, stage.asked.bytes):
        others = [system.hosts[voter].ip for voter in followers]
        drop_between(system.hosts[leader], others, "ip protocol tcp")
        await asyncio.sleep(stage.asked.seconds)


async def all_disks(stage: Stage) -> None:
    """All disks stall for ``--seconds``. The writes of that time must fail."""
    # A voter treats its disk as quick only after a row of quick syncs.
    await in_turn(await stage.connect(), SMALL_BYTES, 1, count=WARMING_WRITES)
    async with witnessed(stage, await stage.system.followers()):
        with stalled(stage.disks.values()):
            await asyncio.sleep(stage.asked.seconds)
        await asyncio.sleep(LEASE_S)  # an election, or the end of a lease, may need the disks


async def one_disk(stage: Stage, voter: int) -> None:
    """Stall a disk under 1 MB/s of writes, and compare that server's memory with the others'."""
    system, size = stage.system, stage.asked.bytes
    healthy = [each for each in await system.followers() if each != voter]

    def memory() -> dict[int, float]:
        return {each: memory_mib(tree(system.processes[each].pid)) for each in (voter, *healthy)}

    async with witnessed(stage, healthy, size, STALL_BYTES_S / size):
        before, seen = memory(), []
        with stalled([stage.disks[voter]]):
            for _ in range(stage.asked.seconds):
                await asyncio.sleep(1)
                seen.append(memory())
    grown = {each: max(now[each] for now in seen) - before[each] for each in before}
    stage.figures |= {"grown_mib": grown.pop(voter), "others_grown_mib": max(grown.values())}


async def leader_disk(stage: Stage) -> None:
    """The leader's disk stalls for ``--seconds``, under 1 MB/s of writes."""
    await one_disk(stage, await stage.system.leader())


async def follower_disk(stage: Stage) -> None:
    """A follower's disk stalls for ``--seconds``, under 1 MB/s of writes."""
    await one_disk(stage, (await stage.system.followers())[0])


async def snapshot(stage: Stage) -> None:
    """The state has ``--mb``, and 50 small writes a second make snapshots due."""
    system, size = stage.system, stage.asked.bytes
    filled = await in_turn(await stage.connect(), size, 2, count=stage.asked.mb * 1e6 / size)
    async with witnessed(stage, [await system.leader()], per_s=SNAPSHOT_WRITES_PER_S):
        before = system.snapshots()
        await asyncio.sleep(stage.asked.seconds)
    stage.figures |= {"snapshots": system.snapshots() - before, "fill_failed": failed(filled)}


async def lasting(stage: Stage) -> None:
    """For ``--seconds``, ``--clients`` together write twice what the uplinks can carry."""
    system, asked = stage.system, stage.asked
    full_per_s = stage.capacity / asked.bytes
    system.deadline_s = DEADLINE_S
    stage.limit_uplinks()
    clients = itertools.cycle([await stage.connect() for _ in range(asked.clients)])

    async def write(key: str, size: int) -> bool:
        return await next(clients)(key, size)

    async with (
        witnessed(stage, [await system.leader()]),
        steadily(write, asked.bytes, 2 * full_per_s) as heavy,
    ):
        await asyncio.sleep(asked.seconds)
        ended_s = monotonic()
    answered = sum(each.is_done and ended_s - LAST_S <= each.ended_s <= ended_s for each in heavy)
    stage.figures["answered_share"] = answered / (LAST_S * full_per_s)


async def leader_killed(stage: Stage) -> None:
    """The leader is killed, and ``--holders`` must renew their leases at the next one."""
    system = stage.system
    leader, followers = await roles(stage)

    def used_s() -> dict[int, float]:
        return {voter: cpu_s([system.processes[voter].pid]) for voter in followers}

    async with witnessed(stage, followers):
        system.kill(leader)
        before = used_s()
        await asyncio.sleep(stage.asked.seconds)
        after = used_s()
    successor = await system.leader()
    stage.figures["new_leader_cpu_s"] = after[successor] - before[successor]


async def leader_unplugged(stage: Stage) -> None:
    """The leader's cable is pulled."""
    leader, followers = await roles(stage)
    async with witnessed(stage, followers):
        run(f"ip link set {stage.system.hosts[leader].name} nomaster")
        await asyncio.sleep(stage.asked.seconds)


async def lossy_leader(stage: Stage) -> None:
    """``--loss`` % of the packets from and to the leader are lost, also those of clients."""
    hosts = stage.system.hosts
    leader, followers = await roles(stage)
    # Otherwise 64 kB of TCP would pass, or be lost, as one packet.
    for host in hosts.values():
        run(f"ip -n {host.name} link set eth0 gso_max_segs 1")
    others = [ROUTER_HOST, *(hosts[voter].ip for voter in followers)]
    async with witnessed(stage, followers, stage.asked.bytes):
        drop_between(hosts[leader], others, f"numgen random mod 100 < {round(stage.asked.loss)}")
        await asyncio.sleep(stage.asked.seconds)


async def far_leader(stage: Stage) -> None:
    """A round trip to the leader takes 150 ms, also that of a client."""
    leader, followers = await roles(stage)
    async with witnessed(stage, followers, stage.asked.bytes):
        await asyncio.to_thread(delay, stage.system.hosts[leader], ROUND_TRIP_MS / 2)
        await asyncio.sleep(stage.asked.seconds)


async def starved_leader(stage: Stage) -> None:
    """The leader runs for only 20 ms in each 200 ms."""
    leader, followers = await roles(stage)
    async with witnessed(stage, followers):
        ends_s = monotonic() + stage.asked.seconds
        while monotonic() < ends_s:
            with paused(stage.system, [leader]):
                await asyncio.sleep(STARVED_WAITS_S)
            await asyncio.sleep(STARVED_RUNS_S)
