"""What happens to a fleet. A scene adds its figures to the stage, and leaves the fleet whole."""

from __future__ import annotations

import asyncio
import itertools
import math
import os
import signal
import time
from collections.abc import Callable
from functools import partial
from statistics import median

from benchmarks.crowd.scenes import STATUS_PAUSE_S
from benchmarks.fanout.orders import order
from benchmarks.fanout.stage import SMALL_BYTES, Stage, Write
from benchmarks.fanout.uplink import uplink
from benchmarks.fleet.machines import WAIT_S, unplugged
from benchmarks.links.network import limit_sending
from benchmarks.processes import FIRST, OTHERS, place
from trex_paxos import connect

DEPLOY_PER_S = 20
BIG_BYTES = 100_000
WRITERS = 16
KEYS = 500
COMMIT_ROUNDS = 3
SHORT_LIFE_S = 16
ROTATION_STEPS = 3


def start(stage: Stage) -> None:
    """The lean followers take their places, and then the listeners start. Each fleet begins so."""
    fleet = stage.fleet
    with stage.metered():
        for groups in (fleet.lean, fleet.real[:1], fleet.real[1:]):
            fleet.start(groups)
            stage.wait_settled()
        stage.wait_renewed(1)
        stage.wait_all_have(stage.write())


# --- writes ---------------------------------------------------------------------------------


def idle(stage: Stage) -> None:
    """Nothing is written for --seconds."""
    with stage.metered():
        time.sleep(stage.asked.seconds)


def rest(stage: Stage) -> None:
    """One small write a second, for --seconds."""
    with stage.probed():
        time.sleep(stage.asked.seconds)


def deploy(stage: Stage) -> None:
    """20 small writes a second, for --seconds."""
    with stage.probed(DEPLOY_PER_S) as writes:
        time.sleep(stage.asked.seconds)
    stage.figures["writes_s"] = len(writes) / stage.figures["seconds"]


def big(stage: Stage) -> None:
    """One value of 100 kB."""
    with stage.metered():
        stage.report_delays([stage.write(BIG_BYTES)])


async def _write_many(count: float, seconds: float, per_s: float = math.inf) -> list[Write]:
    """Write small values until ``count`` or ``seconds`` is reached. The result is in slot order."""
    writes: list[Write] = []
    numbers = itertools.count()
    async with connect(deadline_s=WAIT_S) as client:
        await client.get("probe")
        began_s = time.monotonic()

        async def write_on() -> None:
            while (number := next(numbers)) < count and time.monotonic() < began_s + seconds:
                await asyncio.sleep(began_s + number / per_s - time.monotonic())
                done = await client.put(f"import/{number % KEYS}", "x" * SMALL_BYTES)
                writes.append(Write(done.slot, time.monotonic()))

        await asyncio.gather(*(write_on() for _ in range(WRITERS)))
    return sorted(writes)


def _rate(writes: list[Write]) -> float:
    return len(writes) / (writes[-1].at_s - writes[0].at_s)


def burst(stage: Stage) -> None:
    """--writes small values, as quickly as the voters commit. The delays are those of the last."""
    with stage.metered():
        writes = asyncio.run(_write_many(stage.asked.writes, math.inf))
        stage.report_delays(writes[-1:])
    stage.figures["writing_s"] = writes[-1].at_s - writes[0].at_s


def lasting_import(stage: Stage) -> None:
    """--rate small writes a second, for three times --seconds."""
    with stage.metered():
        writes = asyncio.run(_write_many(math.inf, 3 * stage.asked.seconds, stage.asked.rate))
    stage.figures["writes_s"] = _rate(writes)
    stage.report_delays(writes[:: -max(1, len(writes) // 100)][::-1])


def commits(stage: Stage) -> None:
    """Commits a second with and without the lean followers, in turns. The voters and the writer
    have one core, and archives and followers the others."""
    fleet = stage.fleet
    voting = [os.getpid(), *(each.pid for each in fleet.cluster.processes.values())]
    others = [*fleet.archives(), *(group.process.pid for group in fleet.real + fleet.lean)]

    def measure() -> float:
        for pid in voting + others:
            place(pid, FIRST if pid in voting else OTHERS)
        rate = _rate(asyncio.run(_write_many(math.inf, stage.asked.seconds / 2)))
        for pid in voting + others:
            place(pid, sorted({*FIRST, *OTHERS}))
        return rate

    beside, alone = [], []
    for _ in range(COMMIT_ROUNDS):
        beside.append(measure())
        order(fleet.lean, "leave")
        stage.wait_all_have(stage.write())
        alone.append(measure())
        fleet.start(fleet.lean)
        stage.wait_settled()
    ratio = median(ours / theirs for ours, theirs in zip(beside, alone, strict=True))
    stage.figures |= {"commits_s": beside, "alone_commits_s": alone, "to_alone": ratio}


# --- faults ---------------------------------------------------------------------------------


def _follower(stage: Stage) -> int:
    """A voter that does not lead, if there is one."""
    cluster = stage.fleet.cluster
    return cluster.leader % len(cluster.hosts) + 1


def _wait_all_voters(stage: Stage) -> None:
    cluster = stage.fleet.cluster
    stage.wait("all voters follow the leader", cluster.is_calm, pause_s=1)


def freeze(stage: Stage) -> None:
    """The oldest listeners, which relay, are stopped by SIGSTOP. The delays are the others'."""
    fleet = stage.fleet
    oldest = fleet.real.pop(0)
    oldest.process.send_signal(signal.SIGSTOP)
    with stage.probed():
        stage.wait_recovered()
    oldest.process.send_signal(signal.SIGCONT)
    fleet.real.insert(0, oldest)
    stage.wait_recovered()


def restart(stage: Stage) -> None:
    """A voter that does not lead is stopped and started."""
    cluster, voter = stage.fleet.cluster, _follower(stage)
    with stage.probed():
        cluster.stop(voter)
        cluster.start(voter)
        stage.wait_recovered()
        _wait_all_voters(stage)


def kill(stage: Stage) -> None:
    """The leader's process is killed, and starts again when the fleet has recovered."""
    cluster = stage.fleet.cluster
    leader = cluster.leader
    cluster.kill(leader)
    with stage.probed():
        stage.wait_recovered()
    cluster.start(leader)
    _wait_all_voters(stage)


def cable(stage: Stage) -> None:
    """The cable of a voter that does not lead is pulled."""
    with unplugged(stage.fleet.cluster.hosts[_follower(stage)]), stage.probed():
        stage.wait_recovered()
    _wait_all_voters(stage)


def rolling(stage: Stage) -> None:
    """Each voter is restarted as soon as `trex status` allows it, the leader last."""
    cluster = stage.fleet.cluster
    with stage.probed():
        for voter in sorted(cluster.hosts, key=lambda each: each == cluster.leader):
            stage.wait(f"voter {voter} may stop", partial(cluster.may_stop, voter), STATUS_PAUSE_S)
            cluster.stop(voter)
            cluster.start(voter)
            stage.write()
        stage.wait_recovered()
        _wait_all_voters(stage)


def long_break(stage: Stage) -> None:
    """For --break-seconds no listener reaches a voter by TCP. Delays count from the end."""
    fleet, seconds = stage.fleet, stage.asked.break_seconds
    with fleet.cluster.cut(fleet.cluster.hosts, [group.host.ip for group in fleet.real]):
        ends_s = time.monotonic() + seconds
        while time.monotonic() < ends_s:
            stage.write()
            time.sleep(0.2)
    with stage.probed():
        stage.wait_recovered()


def recovery(stage: Stage) -> None:
    """All disks are lost, but one that lacks the last write. No listener restarts."""
    cluster = stage.fleet.cluster
    if len(cluster.hosts) > 1:
        cluster.kill(1)
    stage.wait_all_have(stage.write())
    began_s = time.monotonic()
    cluster.prepare_recovery()
    prepared_s = time.monotonic()
    with stage.metered():
        cluster.add_all()
        added_s = time.monotonic()
        stage.report_delays([stage.write()])
    stage.figures |= {
        "prepared_s": prepared_s - began_s,
        "added_s": added_s - prepared_s,
        "followed_s": time.monotonic() - prepared_s,
    }
    stage.wait_recovered()


def limit(stage: Stage) -> None:
    """For all later scenes, each voter has an uplink of --mbit."""
    limit_sending(stage.fleet.cluster.hosts.values(), stage.asked.mbit)
    stage.figures["mbit"] = stage.asked.mbit


# --- the operator ---------------------------------------------------------------------------


def tools(stage: Stage) -> None:
    """`trex listeners` and `trex doctor`, on a machine of the same network."""
    fleet = stage.fleet
    names = {name for group in fleet.real for name in group.names}
    counts: list[int] = []

    def is_complete() -> bool:
        counts.append(len(names & {row["name"] for row in fleet.ask("listeners")[1]}))
        return counts[-1] == len(names) or counts[-4:] == [counts[-1]] * 4

    stage.wait("the list stops growing", is_complete, pause_s=3)
    exit_code, findings = fleet.ask("doctor")
    stage.figures |= {
        "listed": counts[-1],
        "doctor": exit_code,
        "doctor_stream": [each["words"] for each in findings if "stream" in each["check"]],
        "warnings": [each["words"] for each in findings if each["level"] in {"warn", "bad"}],
    }


def rotate(stage: Stage) -> None:
    """The stream gets a new key. Each step waits until `trex keys show` allows the next."""

    def have_all() -> bool:
        exit_code, keys = stage.fleet.ask("keys show")
        return exit_code == 0 and not any(key["gaps"] for key in keys)

    with stage.probed():
        for _ in range(ROTATION_STEPS):
            stage.fleet.cluster.trex("keys rotate --ring stream").check_returncode()
            stage.wait("all have the key", have_all, STATUS_PAUSE_S)
        stage.wait_recovered()


def renew(stage: Stage) -> None:
    """Each listener gets a certificate of 16 s, and after half of that time a lasting one."""
    fleet = stage.fleet
    names = [name for group in fleet.real for name in group.names]
    with stage.probed():
        for issue in (partial(fleet.issuer.issue, valid_s=SHORT_LIFE_S), fleet.issuer.issue):
            for name in names:  # spread out, as an issuer's renewals are
                issue(name)
                time.sleep(SHORT_LIFE_S / 2 / len(names))
        time.sleep(SHORT_LIFE_S / 2)  # until the last short one has expired
        stage.wait_recovered()


SCENES: dict[str, Callable[[Stage], None]] = {
    "idle": idle,
    "rest": rest,
    "deploy": deploy,
    "big": big,
    "burst": burst,
    "import": lasting_import,
    "commits": commits,
    "freeze": freeze,
    "restart": restart,
    "kill": kill,
    "cable": cable,
    "rolling": rolling,
    "break": long_break,
    "recovery": recovery,
    "limit": limit,
    "uplink": uplink,
    "tools": tools,
    "rotate": rotate,
    "renew": renew,
}
