"""A cluster that the blocks of docs/install.md have built, and an operator who pastes into it."""

from __future__ import annotations

import json
import re
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.e2e.runbooks.operating import blocks_in, section
from tests.helpers.readme import README, blocks
from tests.helpers.waiting import until
from tests.machines.debian import OWN, Machines, open_machines, wheelhouse, why_not

*INSTALL, UPGRADE = blocks("sh", README.parent / "docs" / "install.md")
VOTERS_ONLY = INSTALL[:3]
SETTINGS = ". ~/trex/settings.sh"
ENTER = "\n"

TERMINAL = """
import os, pty, subprocess, sys
ours, theirs = pty.openpty()
os.write(ours, sys.argv[2].encode())
sys.exit(subprocess.call(["bash", "-c", sys.argv[1]], stdin=theirs))
"""
WRITER = """
import itertools, os, time
from trex_paxos import connect_blocking

with connect_blocking(deadline_s=60) as client:
    for number in itertools.count():
        if os.path.exists(os.path.expanduser("~/stop-writing")):
            break
        client.put(f"load/{number % 50}", str(number))
        print(number, flush=True)
        time.sleep(0.1)  # a steady load that leaves the machine to the test
print("stopped")
"""


def block(page: str, heading: str, place: int = 0) -> str:
    """A block of the manual, as it is printed."""
    return blocks_in(section(page, heading))[place]


class Operator:
    def __init__(self, machines: Machines) -> None:
        self.machines = machines
        self.on = machines.output

    def paste(self, text: str, typed: str | None = ENTER) -> subprocess.CompletedProcess[str]:
        """Paste ``text`` into a new terminal, and answer its questions with ``typed``. With None,
        there is no terminal."""
        script = f"{SETTINGS}; set -e\n{text}"
        if typed is not None:
            script = shlex.join(("python3", "-c", TERMINAL, script, typed))
        ran = self.machines.run(OWN, script)
        print(f"$ {text}\n{ran.stdout}")
        return ran

    def do(self, text: str, typed: str | None = ENTER) -> str:
        ran = self.paste(text, typed)
        assert ran.returncode == 0, f"{text}\n{ran.stdout}"
        return ran.stdout

    def refused(self, text: str, words: str, typed: str | None = ENTER) -> str:
        """Paste a command that must fail with ``words``. Returns the confirmation it offers."""
        ran = self.paste(text, typed)
        assert ran.returncode == 1 and words in ran.stdout, f"{text}\n{ran.stdout}"
        assert "Traceback" not in ran.stdout, ran.stdout
        return "".join(re.findall(r"ANYWAY=\w+", ran.stdout)[:1])

    def rows(self, command: str) -> list[dict]:
        return json.loads(self.on(OWN, f"{SETTINGS}; trex {command} --json --deadline 60"))

    def put(self, key: str, value: str) -> int:
        """Write a key. Returns its slot, which is what a lock would get as its fencing token."""
        self.rows(f"config put {key} {value}")
        return self.rows(f"config get {key}")[0]["slot"]

    def data(self) -> dict[str, str]:
        return {row["key"]: row["value"] for row in self.rows("config list")}

    def healthy_voters(self) -> dict[int, str]:
        """Wait until no voter has a problem, and return the voters' hosts."""
        until(lambda: not any(row["problems"] for row in self.rows("status")), 120)
        return {row["voter"]: row["address"].partition(":")[0] for row in self.rows("voters")}

    def cluster_id(self, host: str = OWN) -> str:
        file = "~/trex/cluster/cluster.toml" if host == OWN else "/etc/trex/cluster.toml"
        return self.on(host, f"grep ^cluster_id {file}")

    def stop(self, voter: int, host: str = "") -> None:
        self.on(host or f"trex{voter}", f"systemctl stop trex-voter@{voter}")

    def lose_disk(self, voter: int, host: str = "") -> None:
        self.stop(voter, host)
        self.on(host or f"trex{voter}", f"rm -r /var/lib/trex/voter-{voter}")

    def is_running(self, voter: int, host: str) -> bool:
        return self.machines.run(host, f"systemctl is-active trex-voter@{voter}").returncode == 0

    def old_journals(self, host: str) -> int:
        """The number of journals that have been set aside."""
        find = "find /var/lib/trex -path '*/old-*' -name 0000000001.journal"
        return len(self.on(host, find).split())

    @contextmanager
    def unreachable(self, *hosts: str) -> Iterator[None]:
        """Let ssh fail for ``hosts``. Their programs keep running."""
        pids = self.machines.shared / "pids"
        for host in hosts:
            (pids / host).rename(pids / f"{host}.away")
        try:
            yield
        finally:
            for host in hosts:
                (pids / f"{host}.away").rename(pids / host)

    @contextmanager
    def writing(self, python: str = "python3") -> Iterator[None]:
        """Write all the time. No write may fail, and the acknowledged ones must be there."""

        def log() -> list[str]:
            return self.on(OWN, "cat ~/written").splitlines()

        start = f"{python} -c {shlex.quote(WRITER)} < /dev/null >> ~/written 2>&1 &"
        self.on(OWN, f"{SETTINGS}; rm -f ~/stop-writing; : > ~/written; {start}")
        try:
            before = len(until(log, 60))
            yield
        finally:
            self.on(OWN, "touch ~/stop-writing")
        until(lambda: not log()[-1].isdecimal(), 120)
        *numbers, last = log()
        assert last == "stopped" and len(numbers) > before, log()[-20:]
        assert {f"load/{int(n) % 50}": n for n in numbers}.items() <= self.data().items()


def servers_of(voters: int) -> tuple[str, ...]:
    return (*(f"trex{number}" for number in range(1, voters + 1)), "app1")


@contextmanager
def installed(
    place: Path, voters: int, steps: list[str] = INSTALL, release: Path | None = None
) -> Iterator[Operator]:
    """Paste ``steps`` into empty machines, with 3 or 5 ``voters``. ``release`` is a checkout that
    is installed instead of this one."""
    if reason := why_not():
        pytest.skip(reason)
    script = "\n".join(["set -e", *steps])
    if voters == 3:
        script = script.replace(" trex4 trex5", "").replace("--voters 5", "--voters 3")
    with open_machines(place, servers_of(voters)) as machines:
        if release is not None:
            shutil.copytree(wheelhouse(release), machines.shared / "wheels", dirs_exist_ok=True)
            copy = release.rename(machines.shared / "release")
            machines.commit(copy)
            script = f"URL=file:///run/shared/release\n{script}"
        machines.output(OWN, script)
        yield Operator(machines)
