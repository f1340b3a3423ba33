"""What happens to a crowd. A scene yields when its line is due, and then undoes its fault."""

from __future__ import annotations

import asyncio
import signal
import statistics
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from benchmarks.crowd.cluster import LEAN_ADDRESSES, REAL_ADDRESS
from benchmarks.crowd.holders import TTL_S, lean_holders, member_names
from benchmarks.crowd.programs import Program, start_programs
from benchmarks.crowd.stage import Stage
from benchmarks.fleet.machines import unplugged
from benchmarks.processes import resident_mib
from trex_paxos import connect

NEW_LEADER_S = 60
"""For so long, a new leader spares leases more readily."""
STATUS_PAUSE_S = 2
"""Each `trex status` is a new process, which takes its CPU time from the voters."""
HEADROOM = 1.5
"""A leader that is short of CPU gets this many times what it needs at rest."""
CORES_MIN = 0.2
"""With less, it could not keep its leadership."""
DEAD_SHARE = 30
FEW_READERS = 4


def ramp(stage: Stage) -> Iterator[None]:
    """The holders join, as quickly as the leader answers. Each crowd begins with this."""
    stage.order(f"ramp {stage.cluster.leader}")
    stage.wait("all join", lambda: stage.have_all("joined"))
    yield


def rest(stage: Stage) -> Iterator[None]:
    """Nothing happens: CPU time, memory and open files of the leader and of a follower."""
    time.sleep(TTL_S)  # three renewals and one status request of each holder
    cluster = stage.cluster
    follower = cluster.leader % len(cluster.hosts) + 1
    for role, voter in (("leader", cluster.leader), ("follower", follower)):
        pid = cluster.processes[voter].pid
        stage.figures |= {
            f"{role}_cores": stage.cores(pid),
            f"{role}_mib": resident_mib(pid),
            f"{role}_files": len(list(Path(f"/proc/{pid}/fd").iterdir())),
        }
    yield


def kill(stage: Stage) -> Iterator[None]:
    """The leader's process is killed."""
    leader = stage.cluster.leader
    stage.cluster.kill(leader)
    stage.wait_recovered()
    yield
    stage.cluster.start(leader)


def hand_over(stage: Stage) -> Iterator[None]:
    """The leader hands over to the voter before it, which a search tries last."""
    cluster = stage.cluster
    successor = cluster.leader - 1 or len(cluster.hosts)
    stage.figures["exit_code"] = cluster.trex(f"leader handover --to {successor}").returncode
    stage.wait("the successor leads", lambda: cluster.leader == successor)
    stage.wait_recovered()
    yield


def cable(stage: Stage) -> Iterator[None]:
    """The leader's cable is pulled."""
    with unplugged(stage.cluster.hosts[stage.cluster.leader]):
        stage.wait_recovered()
        yield


def freeze(stage: Stage) -> Iterator[None]:
    """The leader's processes are stopped. Its machine still acknowledges bytes."""
    leader = stage.cluster.leader
    stage.cluster.send(leader, signal.SIGSTOP)
    stage.wait_recovered()
    yield
    stage.cluster.send(leader, signal.SIGCONT)


def rolling(stage: Stage) -> Iterator[None]:
    """Each voter is restarted as soon as `trex status` allows it, the leader last."""
    cluster = stage.cluster
    stage.figures["stopped_s"] = stopped_s = []
    for voter in sorted(cluster.hosts, key=lambda each: each == cluster.leader):
        stage.wait(f"voter {voter} may stop", partial(cluster.may_stop, voter), STATUS_PAUSE_S)
        stopped_s.append(stage.seconds)
        cluster.stop(voter)
        cluster.start(voter)
    stage.wait_recovered()
    yield


def restart_and_kill(stage: Stage) -> Iterator[None]:
    """The follower that is next in turn restarts. As soon as it follows, the leader is killed."""
    cluster = stage.cluster
    leader = cluster.leader
    follower = leader % len(cluster.hosts) + 1
    cluster.stop(follower)
    cluster.start(follower)
    stage.wait("the follower follows", partial(cluster.follows, follower), pause_s=0.05)
    stage.begin()
    yield from kill(stage)


def short_break(stage: Stage) -> Iterator[None]:
    """For --break-seconds, no holder reaches any voter. The leader has led for over a minute."""
    cluster = stage.cluster
    time.sleep(max(0, NEW_LEADER_S - cluster.led_s))
    stage.begin()
    with cluster.cut(cluster.hosts, [*LEAN_ADDRESSES, REAL_ADDRESS], stage.break_s):
        time.sleep(stage.break_s)
    stage.wait_recovered()
    yield


def cut(stage: Stage) -> Iterator[None]:
    """A tenth of the lean holders, and all real ones, are cut from only the leader."""
    with stage.cluster.cut([stage.cluster.leader], [*LEAN_ADDRESSES[::10], REAL_ADDRESS]):
        stage.wait_recovered()
        yield


def slow_cut(stage: Stage) -> Iterator[None]:
    """The same, while the leader gets only 1.5 times the CPU time that it needs at rest."""
    leader = stage.cluster.leader
    time.sleep(TTL_S / 2)
    at_rest = stage.cores(stage.cluster.processes[leader].pid)
    stage.figures["allowed_cores"] = allowed = max(HEADROOM * at_rest, CORES_MIN)
    stage.begin()
    with stage.cluster.slowed(leader, allowed):
        yield from cut(stage)


def deaths(stage: Stage) -> Iterator[None]:
    """Further holders, one for every 30, join and are killed. `down_s` is until all are down."""
    count, prefix = max(1, stage.lean.count // DEAD_SHARE), f"d{time.time():.0f}-"
    doomed = lean_holders(count, stage.cluster.config, stage.lean.program, prefix=prefix)
    doomed.order(f"ramp {stage.cluster.leader}")
    stage.wait("the doomed join", lambda: doomed.have_all("joined"))
    # A new leader spares leases for a while after a small crowd, such as these.
    time.sleep(TTL_S + 1)
    doomed.order("expect")
    stage.wait("the doomed renew", lambda: doomed.have_all("renewed"), pause_s=0.02)
    doomed.kill()
    stage.begin()
    asyncio.run(_until_down(member_names(count, prefix), stage.wait_s))
    stage.figures["down_s"] = stage.seconds
    yield


async def _until_down(names: list[str], wait_s: float) -> None:
    async with connect(deadline_s=wait_s) as client, asyncio.timeout(wait_s):
        for name in names:
            while (await client.member(name)).state != "down":
                await asyncio.sleep(0.05)


def flood(stage: Stage) -> Iterator[None]:
    """For 10 s, all lean holders read without a pause, and one client commits."""
    return _flood(stage, stage.lean.count)


def flood_of_few(stage: Stage) -> Iterator[None]:
    """The same, but only four holders of each process read, each with 64 reads in flight."""
    return _flood(stage, FEW_READERS)


def _flood(stage: Stage, readers: int) -> Iterator[None]:
    async def commit_times_ms() -> list[float]:
        async with connect(deadline_s=stage.wait_s) as client:
            await client.put("flood", "begins")
            stage.lean.order(f"read {readers}")
            stage.begin()
            times_ms = []
            while (began_s := stage.seconds) < TTL_S:
                await client.put("flood", "lasts")
                times_ms.append(1000 * (stage.seconds - began_s))
            return times_ms

    times_ms = asyncio.run(commit_times_ms())
    stage.figures |= {"commit_ms": statistics.median(times_ms), "commit_ms_max": max(times_ms)}
    stage.wait_recovered()
    yield


def fleet_restart(stage: Stage) -> Iterator[None]:
    """All holders are killed and start again at once, with an agent and `members join --keep`."""
    return _restart(stage, with_voters=False)


def cold_start(stage: Stage) -> Iterator[None]:
    """The same after a power cut, which also kills the voters. Times count from their election."""
    return _restart(stage, with_voters=True)


def recovery(stage: Stage) -> Iterator[None]:
    """All disks but one are lost. No holder restarts. Times count from `trex voters add`."""
    stage.cluster.prepare_recovery()
    stage.figures["prepared_s"] = stage.seconds
    stage.begin()
    stage.order("expect")
    stage.cluster.add_all()
    stage.figures["added_s"] = stage.seconds
    stage.wait("all follow", lambda: stage.have_all("joined", "renewed"))
    stage.figures["followed_s"] = stage.seconds
    stage.wait_renewed()
    yield


def _restart(stage: Stage, *, with_voters: bool) -> Iterator[None]:
    programs = start_programs()
    successors = stage.lean.successors(), stage.real.successors()
    stage.wait("the programs join", lambda: all(each.has_joined for each in programs))
    if with_voters:
        for voter in stage.cluster.hosts:
            stage.cluster.kill(voter)
    for each in (stage.lean, stage.real, *programs):
        each.kill()
    if with_voters:
        stage.cluster.start_all()

    stage.lean, stage.real = successors
    stage.begin()
    stage.order("start")
    programs = start_programs()
    _time_joins(stage, programs)
    stage.wait_renewed()
    yield
    for each in programs:
        each.process.terminate()
    stage.wait("the programs end", lambda: all(each.has_ended for each in programs))


def _time_joins(stage: Stage, programs: list[Program]) -> None:
    """Wait until all holders have joined, and each program has joined or given up."""
    stage.figures["joined_s"] = joined_s = {}
    stage.figures["gave_up"] = gave_up = {}

    def look() -> bool:
        joined = {"lean": stage.lean.have_all("joined"), "real": stage.real.have_all("joined")}
        for each in programs:
            if each.has_ended:
                gave_up[each.name] = each.process.returncode
            else:
                joined[each.name] = each.has_joined
        for name in filter(joined.get, joined):
            joined_s.setdefault(name, stage.seconds)
        return all(joined.values())

    stage.wait("all join", look)


SCENES: dict[str, Callable[[Stage], Iterator[None]]] = {
    "rest": rest,
    "kill": kill,
    "hand-over": hand_over,
    "cable": cable,
    "freeze": freeze,
    "rolling": rolling,
    "restart-and-kill": restart_and_kill,
    "break": short_break,
    "cut": cut,
    "slow-cut": slow_cut,
    "deaths": deaths,
    "flood": flood,
    "flood-of-few": flood_of_few,
    "fleet-restart": fleet_restart,
    "cold-start": cold_start,
    "recovery": recovery,
}
