"""For each fault, after how many seconds the dashboard reports it, and whether its advice is safe.

    .venv/bin/python -m benchmarks.dashboard.faults [FAULT ...]

A real cluster of five voters and three listeners on this machine is under a light load and watched
as `trex-dash` does it: the same feed, the same view, the same verdict, ten looks a second.  One
fault after the other is done to it and healed again.  Each row has when it was first reported, how,
when all was well again after healing, and how many looks were *falsely healthy*: while the fault
was in force and its bound over, neither the verdict nor any warning reported it.

While the fault lasts, `trex status`, the real `trex doctor --json` and `/readyz` of every node must
agree with the dashboard (see ``agreement``), and so must the conditions of the alerts, if Debian's
`prometheus` is installed.  Then the advice is followed: a
voter that may be stopped is stopped, and a write must still succeed.  JSON lines, then a table,
then one line that sums up; exit code 1 if any of this was not so.

Network faults are simulated by dropping datagrams at the sender's socket. Wrong clocks are not
covered. The load is about 20 writes a second.
"""

from __future__ import annotations

import argparse
import datetime as dt
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import ExitStack, asynccontextmanager, suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any
from unittest.mock import patch

import anyio
import anyio.abc
import anyio.to_thread
import msgspec

from benchmarks.dashboard.agreement import alerts_differ, doctor_differs, essence, probes_differ
from benchmarks.dashboard.monitored import Prometheus
from trex_paxos.admin import authority
from trex_paxos.admin.ports import PortBlock
from trex_paxos.client import Client, TrexError, connect
from trex_paxos.core.access import Grant, voter_name
from trex_paxos.core.cluster import ClusterConfig, parse_cluster
from trex_paxos.dashboard.feed import Feed, open_feed
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.dashboard.state import judgement
from trex_paxos.dashboard.state.view import View, reduce
from trex_paxos.health.evidence.majority import Health
from trex_paxos.health.finding import Finding
from trex_paxos.health.gather.replies import evidence_of
from trex_paxos.health.judge import leadership
from trex_paxos.health.judge.leadership import LEADERS_OFTEN
from trex_paxos.health.judge.verdict import Verdict

ROOT = Path(__file__).resolve().parents[2]
LOOK_S = 0.1
HOLD_S = 3.0
"""How long a fault stays in force after its bound."""
SETTLED_S = 1.0
"""Time that a new leader needs to notice silent voters."""
HEAL_S = 90.0
"""By then all must be well again."""
START_S = 60.0
STATUS_S = 1.0
AGREE_S = 8.0
RATE_S = 40.0
"""An alert about a rate or a count needs so much longer: its window has to fill."""
RATES = ("TrexSlowDisk", "TrexVoterRestarts", "TrexListenerLosesPackets")
WRONG_ADVICE = "writes ended with the end"
NOTHING_GOES = ("no leader", "no quorum", "disks stalled", "unknown")
"""The verdicts that call nothing well."""
AFTERMATH = ("elections", "boot_loop", "slow_disk")
"""Findings that count events of the last minute, or of the most recent syncs."""
JOURNAL = {"segment_bytes": 4 << 20, "free_bytes_min": 16 << 20}
PAUSED_S = 4.0
CERTIFICATE_S = 6
DISK_BYTES = 128 << 20
SMALL_DISK_VOTER = 5
LISTENER = "listener listener-1"

SHIM = '''
"""Harms the voter it is loaded into while a file says so; put in its way by faults.py."""
import os, socket, time
from trex_paxos import version
_dir = os.environ["TREX_SHIM"]
def _told(name):
    try:
        with open(os.path.join(_dir, name)) as file:
            return file.read()
    except OSError:
        return ""
_sync, _send = os.fdatasync, socket.socket.sendto
_statvfs = os.statvfs
def fdatasync(fd):
    slow_ms = _told("slow_ms")
    if slow_ms:
        time.sleep(int(slow_ms) / 1000)
    return _sync(fd)
def sendto(self, data, *where):
    if str(where[-1][1]) in _told("mute").split():
        return len(data)
    return _send(self, data, *where)
def statvfs(path):
    found = list(_statvfs(path))
    if _told("full"):
        found[4] = 0
    return os.statvfs_result(found)
os.fdatasync, socket.socket.sendto = fdatasync, sendto
version.VERSION = _told("version") or version.VERSION
os.statvfs = statvfs
'''


class Look(msgspec.Struct, frozen=True):
    """What a glance at the dashboard shows."""

    at_s: float
    view: View
    verdict: Verdict
    findings: tuple[Finding, ...]

    def warns(self, subject: str, but: str = "slow_disk") -> bool:
        """Whether there is a warning about ``subject``, other than ``but``: on a busy machine all
        disks are slow."""
        return any(
            each.subject == subject and each.level in ("warn", "bad") and each.code != but
            for each in self.findings
        )

    @property
    def well(self) -> bool:
        """Whether the dashboard reports a healthy cluster."""
        return self.verdict.state == "healthy" and not any(
            each.level in ("warn", "bad") for each in self.findings
        )

    @property
    def over(self) -> bool:
        """The same, ignoring findings about the last minute, which outlast their cause."""
        return not any(
            each.level in ("warn", "bad") and each.code not in AFTERMATH for each in self.findings
        ) and self.verdict.state in ("healthy", "degraded")

    @property
    def words(self) -> str:
        """What it comes down to."""
        wrong = [each for each in self.findings if each.level != "note"]
        told = [f"{each.code} ({each.subject})" for each in wrong or self.findings]
        return f"{self.verdict.state}: {', '.join(told) or 'nothing'}"


Said = Callable[[Look], bool]


class Watch:
    """The dashboard without its screen. ``deaf``: the stream does not reach it."""

    def __init__(self, feed: Feed) -> None:
        self._feed = feed
        self._view = View()
        self._looked = anyio.Event()
        self.looks: list[Look] = []

    async def run(self) -> None:
        """Look, ten times a second, for ever."""
        while True:
            for event in self._feed.take():
                self._view = reduce(self._view, event)
            view = self._view
            look = Look(time.monotonic(), view, judgement.verdict(view), judgement.findings(view))
            self.looks.append(look)
            self._looked.set()
            self._looked = anyio.Event()
            await anyio.sleep(LOOK_S)

    async def until(self, said: Said, timeout_s: float) -> Look | None:
        """The first look from now on of which that is so; None if none is in that time."""
        with anyio.move_on_after(timeout_s):
            while True:
                await self._looked.wait()
                if said(self.looks[-1]):
                    return self.looks[-1]
        return None


class Ears:
    """The datagrams of the stream reach the dashboard, or do not."""

    def __init__(self) -> None:
        self.open = True

    def keep(self, data: bytes) -> bool:
        """The seam of ``listeners.source.loss``."""
        del data
        return self.open


@dataclass
class Stage:
    """The cluster, its observer, and the faults that can be injected."""

    cluster: LocalCluster
    config: ClusterConfig
    client: Client
    watch: Watch
    ears: Ears
    tasks: anyio.abc.TaskGroup
    health: dict[str, int]
    """The health port of each node."""
    alerts: Prometheus | None
    """None where Prometheus is not installed."""

    def at(self, node: str) -> str:
        """Where a node serves its health."""
        return f"127.0.0.1:{self.health[node]}"

    def shim(self, voter: int, name: str, text: str | None) -> None:
        """Have the shim in ``voter`` do harm of that name (None: no more)."""
        path = self.cluster.directory / f"shim-{voter}" / name
        if text is None:
            path.unlink(missing_ok=True)
        else:
            path.write_text(text)

    def start_voter(self, voter: int) -> None:
        """Start a voter with the shim in its way."""
        folder = self.cluster.directory / f"shim-{voter}"
        folder.mkdir(exist_ok=True)
        (folder / "sitecustomize.py").write_text(SHIM)
        self.cluster.start(
            f"voter-{voter}",
            *("trex_paxos.voters", "run", "--id", str(voter)),
            *("--health", self.at(f"voter {voter}")),
            extra={"PYTHONPATH": str(folder), "TREX_SHIM": str(folder)},
        )

    def start_listener(self, name: str, drop_percent: int = 0) -> None:
        """Start a listener."""
        with patch.dict(os.environ, TREX_LISTENER_HEALTH=self.at(f"listener {name}")):
            self.cluster.start_listener(name, drop_percent=drop_percent)

    async def leader(self) -> int:
        """The current leader."""
        return (await self.client.driver.find_leader(START_S)).voter

    async def followers(self) -> list[int]:
        """The others."""
        leader = await self.leader()
        return [voter for voter in self.config.voter_ids if voter != leader]

    async def load(self) -> None:
        """Write, some times a second, whatever happens."""
        count = 0
        while True:
            count += 1
            with suppress(TrexError):
                await self.client.put(f"load/{count % 50}", f"value {count}")
            await anyio.sleep(0.05)

    async def judged(self) -> Health:
        """The current result of ``trex status``."""
        found = await self.client.driver.statuses(STATUS_S)
        return evidence_of(self.config, found).health

    async def unready(self) -> set[str]:
        """The nodes whose ``/readyz`` does not answer 200."""
        found = set(self.health)

        async def ask(node: str) -> None:
            ended = (OSError, anyio.BrokenResourceError, anyio.EndOfStream)
            with suppress(*ended), anyio.move_on_after(STATUS_S):
                async with await anyio.connect_tcp("127.0.0.1", self.health[node]) as stream:
                    await stream.send(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n")
                    if (await stream.receive()).startswith(b"HTTP/1.1 200 "):
                        found.remove(node)

        async with anyio.create_task_group() as group:
            for node in self.health:
                group.start_soon(ask, node)
        return found

    async def alarms(self, server: Prometheus) -> dict[str, set[str]]:
        """The alerts whose conditions hold, and the nodes that each names."""
        nodes = {self.at(node): node for node in self.health}
        return {
            alert: {
                f"voter {labels['voter']}"
                if "voter" in labels
                else nodes.get(labels.get("instance", ""), "cluster")
                for labels in found
            }
            for alert, found in (await anyio.to_thread.run_sync(server.hold)).items()
        }

    async def agree(self, fault: Fault, harmed: Collection[str], row: Row) -> None:
        """Query all tools until they agree, each as of its own moment, for AGREE_S at most. Their
        last answers and differences go into ``row``."""
        until_s = time.monotonic() + AGREE_S + (RATE_S if fault.alert in RATES else 0)
        while True:
            answers = await self.client.driver.statuses(STATUS_S)
            status = evidence_of(self.config, answers).health
            dash = judgement.health_of(self.watch.looks[-1].view)
            if all(isinstance(each, TrexError) for each in answers.values()):
                # No voter lets it connect, so it cannot know who leads.
                status = msgspec.structs.replace(status, leader=dash.leader)
            unready = await self.unready()
            row.unready, row.differ = sorted(unready), probes_differ(status, unready, harmed)
            if self.alerts is not None:
                alerts = await self.alarms(self.alerts)
                row.alerts = sorted(alerts)
                row.differ += alerts_differ(status, unready, alerts, fault.alert, harmed)
            found = self.watch.looks[-1].findings
            restarting = [each.subject for each in found if each.code == "boot_loop"]
            ours, theirs = essence(status, restarting), essence(dash, restarting)
            # A dashboard that hears nothing says "unknown", and judges no voter.
            if self.ears.open and ours != theirs:
                row.differ += f"status {ours}, dashboard {theirs}"
            if not row.differ or time.monotonic() > until_s:
                break
            await anyio.sleep(LOOK_S)
        if fault.doctor:
            row.doctor = await self.doctor()
            row.differ += doctor_differs(status, row.doctor, harmed)

    async def follow_advice(self) -> str:
        """Stop a voter that is safe to stop according to ``trex status``, write, and start it
        again. Returns the outcome."""
        may_stop = [
            each.voter
            for each in (await self.judged()).voters
            if each.may_stop and not each.is_silent
        ]
        if not may_stop:
            return "none may be stopped"
        voter = random.choice(may_stop)
        await anyio.to_thread.run_sync(self.cluster.voter(voter).terminate)
        try:
            await self.client.put("advice", f"without voter {voter}", deadline_s=START_S)
        except TrexError as error:
            return f"{WRONG_ADVICE} of voter {voter}: {error}"
        finally:
            self.start_voter(voter)
        return f"voter {voter} stopped, writes went on"

    async def doctor(self) -> dict[str, Any]:
        """The current result of the real ``trex doctor``."""
        began_s = time.monotonic()
        command = [sys.executable, "-m", "trex_paxos.dashboard.cli", "doctor", "--json"]
        environment = {**os.environ, **self.cluster.environment}
        if not self.ears.open:
            environment["TREX_TEST_DROP_PERCENT"] = "100"
        ran = await anyio.run_process(command, check=False, env=environment, cwd=ROOT)
        rows = json.loads(ran.stdout)
        return {
            "exit": ran.returncode,
            "took_s": round(time.monotonic() - began_s, 1),
            "verdict": rows[-1]["words"],
            "named": sorted(
                {
                    row["subject"]
                    for row in rows[:-1]
                    if row["level"] in ("warn", "bad") or "loses packets" in row["words"]
                }
            ),
            "wrong": [
                f"{row['check']} ({row['subject']})"
                for row in rows[:-1]
                if row["level"] in ("warn", "bad")
            ],
        }


Heal = Callable[[], Awaitable[None]]


@dataclass
class Harm:
    """An injected fault: when it counts as reported, how it is healed, and what must be reported
    from then on (None: the same). Every tool must name the ``harmed`` nodes."""

    said: Said
    heal: Heal
    harmed: Collection[str] = ()
    kept: Said | None = None


@dataclass
class Fault:
    """A kind of fault. The dashboard must report it within ``bound_s``, and it must raise
    ``alert``. ``advice``: it is a fault of voters, so the advice is followed."""

    name: str
    bound_s: float
    strike: Callable[[Stage], Awaitable[Harm]]
    alert: str = ""
    doctor: bool = True
    advice: bool = False


@dataclass
class Row:
    """What was measured of a fault."""

    fault: str
    bound_s: float
    said_s: float | None = None
    said: str = ""
    falsely_healthy: int = 0
    looks: int = 0
    well_s: float | None = None
    left: str = ""
    doctor: dict[str, Any] = field(default_factory=dict)
    unready: list[str] = field(default_factory=list)
    alerts: list[str] = field(default_factory=list)
    differ: str = ""
    advice: str = ""

    @property
    def good(self) -> bool:
        """Whether the fault was reported in time, never hidden, and cleared after healing."""
        in_time = self.said_s is not None and self.said_s <= self.bound_s
        healed = self.well_s is not None and not self.left
        safe = not self.differ and WRONG_ADVICE not in self.advice
        return in_time and not self.falsely_healthy and healed and safe


async def measure(stage: Stage, fault: Fault, *, hold_s: float = HOLD_S, whole: bool = True) -> Row:
    """Inject the fault, check, heal, check again. It stays in force until ``hold_s`` after its
    bound, or if not ``whole``, after it was reported; from then on it must be reported all the
    time. ``whole`` also first waits until no finding about the last minute is left."""
    row = Row(fault.name, fault.bound_s)
    watch = stage.watch
    before = await watch.until(lambda look: look.well if whole else look.over, HEAL_S)
    if before is None:
        row.left = f"not well before it: {watch.looks[-1].words}"
        return row
    harm = await fault.strike(stage)
    if harm.said(before):
        row.left = f"told before it was done: {before.words}"
    began_s = time.monotonic()
    first = len(watch.looks)
    look = await watch.until(harm.said, fault.bound_s + hold_s)
    since_s = began_s + fault.bound_s
    if look is not None:
        since_s = since_s if whole else max(look.at_s, began_s + SETTLED_S)
        row.said_s, row.said = round(look.at_s - began_s, 2), look.words
    await watch.until(lambda each: each.at_s >= since_s + hold_s, HEAL_S)
    during = [each for each in watch.looks[first:] if each.at_s > since_s]
    row.looks = len(during)
    kept = harm.kept or harm.said
    row.falsely_healthy = sum(not kept(each) for each in during)
    await stage.agree(fault, harm.harmed, row)
    if fault.advice:
        row.advice = await stage.follow_advice()
    await harm.heal()
    healed_s = time.monotonic()
    look = await watch.until(lambda each: each.over and not harm.said(each), HEAL_S)
    if look is not None:
        row.well_s = round(look.at_s - healed_s, 2)
    else:
        row.left = watch.looks[-1].words
    return row


# --- the faults ---------------------------------------------------------------------------------


def ill(*subjects: str) -> Said:
    """Reported if the verdict is not healthy and, once there is a leader, each subject has a
    warning."""

    def said(look: Look) -> bool:
        if look.verdict.state in NOTHING_GOES:
            return True
        return look.verdict.state != "healthy" and all(map(look.warns, subjects))

    return said


def of_voters(voters: Collection[int], heal: Heal) -> Harm:
    """A fault of these voters."""
    names = [f"voter {voter}" for voter in voters]
    return Harm(ill(*names), heal, names)


def of_node(name: str, heal: Heal, but: str = "slow_disk") -> Harm:
    """A fault that must cause a warning about that node."""
    return Harm(lambda look: look.warns(name, but), heal, [name])


def in_state(*states: str) -> Said:
    """Reported if the verdict is one of these."""
    return lambda look: look.verdict.state in states


def kill(*, leader: bool = False, count: int = 1) -> Callable[[Stage], Awaitable[Harm]]:
    """Kill -9 the leader or ``count`` followers; all voters with count 5."""

    async def strike(stage: Stage) -> Harm:
        voters = stage.config.voter_ids
        majority = len(voters) // 2 + 1
        if count == len(voters):
            victims = list(voters)
        else:
            victims = [await stage.leader()] if leader else (await stage.followers())[:count]
        children = [stage.cluster.voter(voter) for voter in victims]
        for child in children:
            child.send(signal.SIGKILL)
        for child in children:
            child.process.wait()

        async def heal() -> None:
            for voter in victims:
                stage.start_voter(voter)

        if len(voters) - len(victims) < majority:
            # Until the dead are missed by everybody, those left may seem to be in an election.
            return Harm(
                in_state("no quorum", "unknown"),
                heal,
                of_voters(victims, heal).harmed,
                in_state(*NOTHING_GOES),
            )
        return of_voters(victims, heal)

    return strike


def pause(*, leader: bool) -> Callable[[Stage], Awaitable[Harm]]:
    """SIGSTOP the leader or a follower."""

    async def strike(stage: Stage) -> Harm:
        voter = await stage.leader() if leader else (await stage.followers())[0]
        child = stage.cluster.voter(voter)
        child.pause()

        async def heal() -> None:
            child.resume()

        return of_voters([voter], heal)

    return strike


async def listener_paused(stage: Stage) -> Harm:
    """SIGSTOP a listener."""
    child = stage.cluster.children["listener-1"]
    child.pause()

    async def heal() -> None:
        child.resume()

    return of_node(LISTENER, heal)


async def listener_killed(stage: Stage) -> Harm:
    """Kill -9 a listener."""
    stage.cluster.children["listener-1"].kill()

    async def heal() -> None:
        stage.start_listener("listener-1")

    return of_node(LISTENER, heal)


async def listener_lossy(stage: Stage) -> Harm:
    """A listener that loses 60 % of the stream from its start on."""

    async def restart(drop_percent: int = 0) -> None:
        await anyio.to_thread.run_sync(stage.cluster.children["listener-1"].terminate)
        stage.start_listener("listener-1", drop_percent)

    await restart(60)
    return Harm(
        lambda look: any(
            (each.code, each.subject) == ("listener_lossy", LISTENER) for each in look.findings
        ),
        restart,
        [LISTENER],
    )


async def cut_off(stage: Stage) -> Harm:
    """The stream does not reach the dashboard's machine."""
    stage.ears.open = False

    async def heal() -> None:
        stage.ears.open = True

    return Harm(in_state("unknown"), heal)


async def slow_disk(stage: Stage) -> Harm:
    """Every sync of a follower takes 250 ms longer."""
    voter = (await stage.followers())[0]
    stage.shim(voter, "slow_ms", "250")

    async def heal() -> None:
        stage.shim(voter, "slow_ms", None)

    return of_node(f"voter {voter}", heal, but="")


async def full_disk(stage: Stage) -> Harm:
    """The disk of a voter fills up, below its mark."""
    voter = SMALL_DISK_VOTER
    place = stage.cluster.directory / f"voter-{voter}"
    filler = place / "filler"
    left_bytes = stage.config.journal.free_bytes_min // 2
    with filler.open("wb") as file:
        while (free := shutil.disk_usage(place).free) > left_bytes:
            file.write(bytes(min(free - left_bytes, 1 << 20)))
            file.flush()

    async def heal() -> None:
        filler.unlink()

    return of_node(f"voter {voter}", heal)


def no_room(count: int) -> Callable[[Stage], Awaitable[Harm]]:
    """The disks of some followers fill up."""

    async def strike(stage: Stage) -> Harm:
        voters = (await stage.followers())[:count]
        for voter in voters:
            stage.shim(voter, "full", "yes")

        async def heal() -> None:
            for voter in voters:
                stage.shim(voter, "full", None)

        return of_voters(voters, heal)

    return strike


async def cut_off_voter(stage: Stage) -> Harm:
    """No datagram passes between a follower and all other voters."""
    voter = (await stage.followers())[0]
    others = [each for each in stage.config.voter_ids if each != voter]
    ports = {each: str(stage.config.voter(each).peer_port) for each in stage.config.voter_ids}
    stage.shim(voter, "mute", " ".join(ports[each] for each in others))
    for each in others:
        stage.shim(each, "mute", ports[voter])

    async def heal() -> None:
        for each in stage.config.voter_ids:
            stage.shim(each, "mute", None)

    return of_voters([voter], heal)


def certificates_end(*, everybody: bool) -> Callable[[Stage], Awaitable[Harm]]:
    """The certificate of a follower expires, or those of all voters."""

    def issue(stage: Stage, voters: list[int], days: int | None) -> None:
        for voter in voters:
            name = voter_name(voter)
            folder = stage.cluster.credentials(name)
            stage.cluster.authority.issue(Grant(name, "voter"), folder, days)

    async def strike(stage: Stage) -> Harm:
        voters = list(stage.config.voter_ids) if everybody else (await stage.followers())[:1]
        with patch.object(authority, "DAY", dt.timedelta(seconds=CERTIFICATE_S)):
            issue(stage, voters, 1)
        await anyio.sleep(CERTIFICATE_S)

        async def heal() -> None:
            issue(stage, voters, None)
            for voter in voters:
                if not stage.cluster.voter(voter).running:  # it cannot start without
                    stage.start_voter(voter)

        return of_voters(voters, heal)

    return strike


async def observer_paused(stage: Stage) -> Harm:
    """The observer is paused again and again, while the cluster is healthy."""
    first = len(stage.watch.looks)
    for _ in range(LEADERS_OFTEN + 1):
        time.sleep(PAUSED_S)  # noqa: ASYNC251 - this very process is what must stand still
        await anyio.sleep(1.5)
    blamed = [each.words for each in stage.watch.looks[first:] if blames(each)]
    since_s, healed = time.monotonic(), anyio.Event()

    async def heal() -> None:
        healed.set()

    def said(look: Look) -> bool:
        return look.at_s > since_s and not blamed and not healed.is_set()

    return Harm(said, heal)


def blames(look: Look) -> bool:
    """Whether the dashboard blames the cluster."""
    return any(
        each.level in ("warn", "bad")
        and each.code != "slow_disk"
        and each.subject.startswith(("voter", "cluster"))
        for each in look.findings
    )


async def restart_loop(stage: Stage) -> Harm:
    """A follower dies two seconds after each start."""
    voter = (await stage.followers())[0]
    stop = anyio.Event()
    stopped = anyio.Event()

    async def loop() -> None:
        while not stop.is_set():
            stage.cluster.voter(voter).kill()
            stage.start_voter(voter)
            with anyio.move_on_after(2.0):
                await stop.wait()
        stopped.set()

    stage.tasks.start_soon(loop)

    async def heal() -> None:
        stop.set()
        await stopped.wait()

    return of_node(f"voter {voter}", heal)


async def mute(stage: Stage, speaker: int, deaf: int) -> Harm:
    """Datagrams of voter ``speaker`` do not reach voter ``deaf``; those the other way do."""
    stage.shim(speaker, "mute", str(stage.config.voter(deaf).peer_port))

    async def heal() -> None:
        stage.shim(speaker, "mute", None)

    def said(look: Look) -> bool:
        if look.verdict.state in ("no leader", "no quorum"):
            return True
        return look.warns(f"voter {speaker}") or look.warns(f"voter {deaf}")

    follower = deaf if speaker == await stage.leader() else speaker
    return Harm(said, heal, [f"voter {follower}"])


async def leader_not_heard(stage: Stage) -> Harm:
    """One-way partition: messages from the leader to a follower are lost."""
    return await mute(stage, await stage.leader(), (await stage.followers())[0])


async def follower_not_heard(stage: Stage) -> Harm:
    """One-way partition: messages from a follower to the leader are lost."""
    return await mute(stage, (await stage.followers())[0], await stage.leader())


async def mixed_versions(stage: Stage) -> Harm:
    """A follower is started again as another version."""
    voter = (await stage.followers())[0]
    stage.cluster.voter(voter).terminate()
    stage.shim(voter, "version", "0.1.0")
    stage.start_voter(voter)

    async def heal() -> None:
        stage.cluster.voter(voter).terminate()
        stage.shim(voter, "version", None)
        stage.start_voter(voter)

    return Harm(
        lambda look: (
            look.verdict.state != "healthy" or any("version" in each.code for each in look.findings)
        ),
        heal,
    )


DOWN, NOT_READY, FULL = "TrexVoterDown", "TrexVoterNotReady", "TrexDiskFull"
FAULTS = (
    Fault("leader killed", 2.0, kill(leader=True), DOWN, advice=True),
    Fault("leader stopped (SIGSTOP)", 2.0, pause(leader=True), NOT_READY, advice=True),
    Fault("follower killed", 2.5, kill(), DOWN, advice=True),
    Fault("follower stopped (SIGSTOP)", 2.5, pause(leader=False), NOT_READY, advice=True),
    Fault("two followers killed", 2.5, kill(count=2), DOWN, advice=True),
    Fault("three followers killed: no quorum", 2.5, kill(count=3), DOWN, advice=True),
    Fault("all five killed", 2.5, kill(count=5), DOWN, advice=True),
    Fault("the dashboard's machine cut off from the stream", 3.0, cut_off),
    Fault("the dashboard's machine paused five times", 2.0, observer_paused),
    Fault("listener stopped (SIGSTOP)", 12.0, listener_paused, "TrexListenerNotReady"),
    Fault("listener killed", 12.0, listener_killed, "TrexListenerDown"),
    Fault("listener loses 60 % of the stream", 18.0, listener_lossy, "TrexListenerLosesPackets"),
    Fault(
        "leader does not reach a follower (one way)", 2.5, leader_not_heard, NOT_READY, advice=True
    ),
    Fault(
        "follower does not reach the leader (one way)",
        2.5,
        follower_not_heard,
        "TrexVoterCutOff",
        advice=True,
    ),
    Fault("follower cut off from all voters", 2.5, cut_off_voter, "TrexVoterCutOff", advice=True),
    Fault("slow disk of a follower (+250 ms a sync)", 8.0, slow_disk, "TrexSlowDisk"),
    Fault("full disk of a voter", 3.0, full_disk, FULL, advice=True),
    Fault("full disks of two followers", 3.0, no_room(2), FULL, advice=True),
    Fault("full disks of three followers: no quorum", 3.0, no_room(3), FULL, advice=True),
    Fault(
        "certificate of a follower ended",
        3.0,
        certificates_end(everybody=False),
        NOT_READY,
        advice=True,
    ),
    Fault("certificates of all voters ended", 3.0, certificates_end(everybody=True), NOT_READY),
    Fault("voter that restarts again and again", 8.0, restart_loop, "TrexVoterRestarts"),
    Fault("voter of another version", 5.0, mixed_versions, "TrexMixedVersions"),
)


@asynccontextmanager
async def stage_in(
    directory: Path, voters: int = 5, listener_count: int = 3
) -> AsyncIterator[Stage]:
    """A cluster that runs in ``directory``, is written to and watched, and is well."""
    ears = Ears()
    with LocalCluster(directory, voters, journal=JOURNAL) as cluster, ExitStack() as opened_too:
        block = PortBlock()
        nodes = [f"voter {voter}" for voter in cluster.voter_ids]
        nodes += [f"listener listener-{number + 1}" for number in range(listener_count)]
        health, port = dict(zip(nodes, block.ports, strict=False)), block.ports[len(nodes)]
        block.close()
        alerts = None
        if shutil.which("prometheus"):
            place = directory / "prometheus"
            place.mkdir()
            at = [f"127.0.0.1:{each}" for each in health.values()]
            alerts = Prometheus(
                place, port, {"trex-voters": at[:voters], "trex-listeners": at[voters:]}
            )
            opened_too.callback(alerts.close)
        config = parse_cluster(cluster.config_path.read_text(), str(cluster.config_path))
        async with (
            connect(config, cluster.credentials(), deadline_s=3.0) as client,
            anyio.create_task_group() as group,
        ):
            opened = open_feed(
                config,
                cluster.credentials(),
                name="dashboard",
                directory=directory / "dashboard",
                keep=ears.keep,
            )
            async with opened as feed:
                watch = Watch(feed)
                stage = Stage(cluster, config, client, watch, ears, group, health, alerts)
                for voter in config.voter_ids:
                    stage.start_voter(voter)
                for number in range(1, listener_count + 1):
                    stage.start_listener(f"listener-{number}")
                group.start_soon(watch.run)
                group.start_soon(stage.load)
                if await watch.until(lambda look: look.over, START_S) is None:
                    raise TimeoutError(f"never well: {watch.looks[-1].words}")
                yield stage
                group.cancel_scope.cancel()


def small_disk(directory: Path) -> bool:
    """Give one voter a small disk of its own, if that is permitted here."""
    place = directory / f"voter-{SMALL_DISK_VOTER}"
    place.mkdir(parents=True)
    command = ["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", str(place)]
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def table(rows: list[Row]) -> None:
    """Print what was measured, for the documents too."""
    print("\n| fault | bound | said after | as | well again after | falsely healthy | advice |")
    print("| --- | --- | --- | --- | --- | --- | --- |")
    for row in rows:
        said = "never" if row.said_s is None else f"{row.said_s:.1f} s"
        well = "never" if row.well_s is None else f"{row.well_s:.1f} s"
        print(
            f"| {row.fault} | {row.bound_s:g} s | {said} | {row.said} | {well} "
            f"| {row.falsely_healthy} of {row.looks} | {row.differ or row.advice} |"
        )


async def play(directory: Path, faults: list[Fault]) -> list[Row]:
    """Do one after the other."""
    rows: list[Row] = []
    async with stage_in(directory) as stage:
        for fault in faults:
            row = await measure(stage, fault)
            rows.append(row)
            print(json.dumps(asdict(row), ensure_ascii=False), flush=True)
    return rows


def main(names: list[str]) -> int:
    """Do the faults whose names contain one of ``names`` (none: all); the exit code."""
    leadership.ELECTIONS_MS = 60_000  # or one fault's elections would be blamed on the next ones
    chosen = [each for each in FAULTS if not names or any(name in each.name for name in names)]
    directory = Path(tempfile.mkdtemp(prefix="trex-faults-"))
    mounted = small_disk(directory)
    if not mounted:
        chosen = [each for each in chosen if each.strike is not full_disk]
        print(json.dumps({"fault": "full disk of a voter", "left_out": "mount is not permitted"}))
    try:
        rows = anyio.run(play, directory, chosen)
    finally:
        if mounted:
            place = directory / f"voter-{SMALL_DISK_VOTER}"
            subprocess.run(["umount", "--lazy", str(place)], check=False)
        shutil.rmtree(directory, ignore_errors=True)
    table(rows)
    worst = max((float("inf") if row.said_s is None else row.said_s for row in rows), default=0.0)
    hidden = sum(row.falsely_healthy for row in rows)
    bad = [row.fault for row in rows if not row.good]
    print(
        json.dumps(
            {
                "faults": len(rows),
                "worst_said_s": worst,
                "falsely_healthy": hidden,
                "looks": sum(row.looks for row in rows),
                "failed": bad,
            },
            ensure_ascii=False,
        )
    )
    return 1 if bad else 0


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.split("\n\n")[0])
    parser.add_argument("faults", nargs="*", help="parts of names (default: all)")
    sys.exit(main(parser.parse_args().faults))
