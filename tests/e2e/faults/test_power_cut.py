"""After a power cut everything starts at once, and what it needs comes up later, in turn.

Five voters and three listeners run as systemd would run them by their units: those that are shipped
now, and those of the first release, which are installed somewhere. The name of one machine, the
addresses of two, the clock of two, the disks of three come late. Nobody lends a hand.

The machine that this needs is made in name spaces of its own (``unshare``), in which this file runs
as a program.
"""

from __future__ import annotations

import datetime as dt
import itertools
import subprocess
import sys
import threading
import time
from collections.abc import Mapping
from pathlib import Path

import anyio
import pytest

from tests.conftest import ROOT
from tests.e2e.harness import Child, LocalCluster, config_of, put
from tests.helpers.impatient import IMPATIENT
from trex_paxos.admin import authority
from trex_paxos.client.driver.driver import open_driver
from trex_paxos.core.access import Grant, voter_name
from trex_paxos.core.cluster import parse_cluster

SOON_S = 50.0
FIRST_RELEASE = """
[Service]
Type=exec
Restart=on-failure
RestartSec=1
RestartPreventExitStatus=1 2 3
"""
CLEAN = {0, -1, -2, -13, -15}
"""Exit statuses that systemd takes for a clean end: 0, SIGHUP, SIGINT, SIGPIPE and SIGTERM."""
NAME, ADDRESS, INTERFACE = "meta-1.example", "10.77.0.2", "10.77.0.3"


def settings(unit: str) -> dict[str, str]:
    """What a unit file says; the last word counts."""
    lines = [line.strip() for line in unit.splitlines() if not line.lstrip().startswith(("#", "["))]
    return dict(line.split("=", 1) for line in lines if "=" in line)


class Supervised:
    """One service, started again by the rules of ``unit``, as systemd.service(5) has them."""

    def __init__(self, cluster: LocalCluster, unit: str, name: str, *command: str | Path) -> None:
        self.name = name
        self.codes: list[int] = []
        self.down = ""
        self._says = settings(unit)
        self._cluster = cluster
        self._command = command
        self._changed = threading.Condition()
        self._runs: list[Child] = []
        self._stopping = False
        threading.Thread(target=self._run, daemon=True).start()

    def _run(self) -> None:
        says = self._says
        assert says["Restart"] == "on-failure"
        never = {int(code) for code in says["RestartPreventExitStatus"].split()}
        burst = int(says.get("StartLimitBurst", "5"))
        interval_s = float(says.get("StartLimitIntervalSec", "10"))
        starts: list[float] = []
        while not self.down:
            starts.append(time.monotonic())
            if interval_s and len(starts) > burst and starts[-1] - starts[-1 - burst] < interval_s:
                self._note("start request repeated too quickly")
                return
            extra = {"PYTHONPATH": str(self._cluster.directory)}
            child = self._cluster.start(self.name, *self._command, extra=extra)
            with self._changed:
                self._runs.append(child)
                self._changed.notify_all()
            code = child.process.wait()
            with self._changed:
                self.codes.append(code)
                self._changed.notify_all()
            if code in CLEAN or code in never or self._stopping:
                self._note(f"it ended with {code}, and is not started again")
                return
            time.sleep(float(says["RestartSec"]))

    def _note(self, why: str) -> None:
        with self._changed:
            self.down = why
            self._changed.notify_all()

    def until(self, pattern: str) -> None:
        """Wait until it logs ``pattern``, in this run or a later one."""
        deadline_s = time.monotonic() + SOON_S
        for run in itertools.count():
            with self._changed:
                self._changed.wait_for(lambda n=run: self.down or len(self._runs) > n, SOON_S)
                assert len(self._runs) > run, f"{self.name}: {self.down or 'late'}, no {pattern}"
                child = self._runs[run]
            try:
                child.wait_for_line(pattern, deadline_s - time.monotonic())
                return
            except ChildProcessError:
                continue

    def until_restarted(self) -> None:
        """Wait until it ended for want of something, and was started again."""
        with self._changed:
            assert self._changed.wait_for(lambda: self.down or self.codes, SOON_S), self.name
        assert not self.down and self.codes[0] == 75, (self.name, self.down, self.codes)


def run(*command: str | Path) -> None:
    subprocess.run([str(each) for each in command], check=True)


def late(folder: Path) -> Path:
    """Take a folder's disk away: the empty mount point is left. Where the disk is now."""
    away = folder.with_name(f"{folder.name}.disk")
    folder.rename(away)
    folder.mkdir(mode=0o700)
    return away


def power_cut(directory: Path, units: Mapping[str, str]) -> None:
    """Play it, in name spaces that are this process's own."""
    run("ip", "link", "set", "lo", "up")
    (directory / "hosts").write_text("127.0.0.1 localhost\n")
    (directory / "resolv.conf").write_text("nameserver 127.0.0.1\n")
    for name in ("hosts", "resolv.conf"):
        run("mount", "--bind", directory / name, f"/etc/{name}")
    hosts = [NAME, ADDRESS, "127.0.0.1", "127.0.0.1", "127.0.0.1"]
    with LocalCluster(directory / "c", 5, hosts=hosts) as cluster:
        text = cluster.config_path.read_text()
        stream = parse_cluster(text).stream
        text = text.replace(f'interface = "{stream.interface}"', 'interface = "127.0.0.1"')
        text = text.replace(f"ttl = {stream.ttl}", "ttl = 0")
        cluster.config_path.write_text(text)
        elsewhere = cluster.directory / "elsewhere.toml"
        other = f'mode = "multicast"\ninterface = "{INTERFACE}"'
        elsewhere.write_text(text.replace('interface = "127.0.0.1"', other))
        behind = (Grant(voter_name(3), "voter"), Grant("slow", "listener"))
        slack = authority.CLOCK_SLACK
        authority.CLOCK_SLACK = dt.timedelta(hours=-1)  # as by a clock that is an hour behind
        for grant in behind:
            cluster.authority.issue(grant, cluster.credentials(grant.name))
        authority.CLOCK_SLACK = slack
        journal, secrets = cluster.directory / "voter-4", cluster.credentials(voter_name(5))
        disks = {place: late(place) for place in (journal, secrets)}
        full = cluster.directory / "full"
        full.mkdir(mode=0o700)
        run("mount", "-t", "tmpfs", "-o", "size=64k,mode=0700", "tmpfs", full)

        (cluster.directory / "impatient.py").write_text(IMPATIENT)

        def voter(number: int, *short: str) -> Supervised:
            program = (*short, "trex_paxos.voters", "run", "--id", str(number))
            return Supervised(cluster, units["voter"], voter_name(number), *program)

        def listener(name: str, *options: str | Path) -> Supervised:
            program = ("impatient", "trex_paxos.listeners", "run", "--name", name)
            place = cluster.directory / name
            return Supervised(cluster, units["listener"], name, *program, "--dir", place, *options)

        voters = [*(voter(number, "impatient") for number in (1, 2, 3)), voter(4), voter(5)]
        listeners = [
            listener("apart", "--config", elsewhere),
            listener("slow", "--credentials", cluster.credentials("slow")),
            listener("full"),
        ]

        for service, place in zip(voters[3:], disks, strict=True):
            service.until("start.waits.*about to be mounted")
            run("mount", "--bind", disks[place], place)
        for service in (*voters[:3], *listeners[:2]):
            service.until_restarted()
        listeners[2].until("listener.store.refused")
        with (directory / "hosts").open("a") as names:
            names.write(f"127.0.0.1 {NAME}\n")
        voters[0].until("voter.ready")
        for address in (ADDRESS, INTERFACE):
            run("ip", "address", "add", f"{address}/32", "dev", "lo")
        for grant in behind:  # the clock is set
            cluster.authority.issue(grant, cluster.credentials(grant.name))
        run("mount", "-o", "remount,size=64m", full)
        for service in voters:
            service.until("voter.ready")
        for service in listeners:
            service.until("listener.ready")
        anyio.run(_is_whole, cluster)
        listeners[2].until("listener.store.resumed")


async def _is_whole(cluster: LocalCluster) -> None:
    async with open_driver(config_of(cluster), cluster.credentials(), deadline_s=SOON_S) as driver:
        await put(driver, "colour", "green")
        assert len(await driver.statuses()) == len(cluster.voter_ids)


@pytest.mark.parametrize("units", ["shipped", "first release"])
def test_after_a_power_cut_all_come_back_without_a_hand(tmp_path, units):
    alone = ("unshare", "--map-root-user", "--mount", "--net")
    tried = subprocess.run(
        [*alone, "ip", "link", "set", "lo", "up"], capture_output=True, text=True
    )
    if tried.returncode != 0:
        pytest.skip(f"no name spaces of its own here: {tried.stderr.strip()}")
    program = [sys.executable, "-m", "tests.e2e.faults.test_power_cut", tmp_path, units]
    ran = subprocess.run([*alone, *program], cwd=ROOT, capture_output=True, text=True)
    assert ran.returncode == 0, ran.stdout + ran.stderr


def _units(which: str) -> dict[str, str]:
    if which == "first release":
        return dict.fromkeys(("voter", "listener"), FIRST_RELEASE)
    deploy = ROOT / "deploy"
    return {part: (deploy / f"trex-{part}@.service").read_text() for part in ("voter", "listener")}


if __name__ == "__main__":
    power_cut(Path(sys.argv[1]), _units(sys.argv[2]))
