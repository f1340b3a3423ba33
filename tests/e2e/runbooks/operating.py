"""An operator with a shell and an open dashboard, who follows the manual on a real cluster."""

from __future__ import annotations

import itertools
import json
import os
import re
import signal
import subprocess
import time
from contextlib import asynccontextmanager
from pathlib import Path
from typing import NamedTuple

import anyio

from tests.e2e.docs.manual import BIN
from tests.helpers.readme import README
from tests.helpers.waiting import until_async
from trex_paxos import read_cluster
from trex_paxos.dashboard.app import DashApp
from trex_paxos.dashboard.feed import open_feed
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.dashboard.state.judgement import findings, health_of
from trex_paxos.health.finding import HERE, Finding

DOCS = README.parent / "docs"
SOON_S = 120
OF_A_BUSY_MACHINE = {"disk speed", "disk room", "elections"}
"""The checks that the machine of the test can fail, for minutes."""


def section(page: str, heading: str) -> str:
    """The text of a page from ``heading`` to the next heading."""
    _, found, text = (DOCS / page).read_text().partition(f"## {heading}\n")
    assert found, f"{page} has no section {heading!r}"
    return text.partition("\n## ")[0]


def blocks_in(text: str, language: str = "sh") -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.MULTILINE | re.DOTALL)


def quoted_in(text: str) -> list[str]:
    """The `trex` commands in the sentences of ``text``."""
    return re.findall(r"`(trex [^`]+)`", text)


class Shell:
    """One bash that stays open. A command that fails ends the shell, and fails the test."""

    def __init__(self, folder: Path, environment: dict[str, str]) -> None:
        self._log = folder / "shell.log"
        self._answer = folder / "answer"
        with self._log.open("w") as log:
            self._bash = subprocess.Popen(
                ["bash", "-euo", "pipefail"],
                cwd=folder,
                env={**os.environ, **environment, "PATH": f"{BIN}:{os.environ['PATH']}"},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                start_new_session=True,
            )

    @property
    def log(self) -> str:
        """What all programs have written to standard error."""
        return self._log.read_text(errors="replace")

    async def type(self, commands: str) -> str:
        """Run ``commands``, and return their standard output."""
        self._answer.unlink(missing_ok=True)  # jobs of earlier commands keep the old file
        typed = f"{{\n{commands}\n}} </dev/null >{self._answer}; echo done"
        print(typed, file=self._bash.stdin, flush=True)
        with anyio.move_on_after(2 * SOON_S):
            if await anyio.to_thread.run_sync(self._bash.stdout.readline, abandon_on_cancel=True):
                return self._answer.read_text()
        raise AssertionError(f"{commands}\n{self._answer.read_text()}\n{self.log[-4000:]}")

    def close(self) -> None:
        """Kill the shell and its jobs."""
        os.killpg(self._bash.pid, signal.SIGKILL)
        self._bash.communicate()


class Opinion(NamedTuple):
    """What one tool says. ``problems`` are pairs such as ("voter 3", "voter_silent")."""

    leader: int
    voters: tuple[int, ...]
    may_stop: frozenset[int]
    problems: frozenset[tuple[str, str]]


def is_problem(finding: Finding) -> bool:
    is_load = finding.check in OF_A_BUSY_MACHINE or " to answer at " in finding.words
    return finding.level in ("warn", "bad") and not is_load


def opinion_of(dashboard: DashApp) -> Opinion:
    assert dashboard.failure is None, dashboard.failure
    if not dashboard.view.voters:
        return Opinion(0, (), frozenset(), frozenset())
    health = health_of(dashboard.view)
    found = {(each.subject, each.code) for each in findings(dashboard.view) if is_problem(each)}
    voters = tuple(each.voter for each in health.voters)
    return Opinion(health.leader, voters, health.may_stop, frozenset(found))


def applied_by(view, listener: str) -> int:
    """The newest slot that ``listener`` has reported."""
    reports = [each.report for each in view.listeners.values()]
    return max((each.applied for each in reports if each.name == listener), default=0)


class Operator:
    """``folder`` is where the shell runs, and ``config`` the cluster file in use."""

    def __init__(self, folder: Path, config: Path, shell: Shell) -> None:
        self.folder = folder
        self.config = config
        self.shell = shell
        self.type = shell.type
        self.dashboard: DashApp
        """The dashboard that has been open from the start."""
        self.jobs: dict[str, str] = {}
        """The command of each job, by name. The shell's variable of that name has the job's id."""
        self._numbers = itertools.count(1)

    async def start(self, name: str, command: str | None = None) -> None:
        """Start ``command`` in the background, or else the job's earlier command."""
        self.jobs[name] = command or self.jobs[name]
        await self.type(f"{self.jobs[name]} >&2 &\n{name}=$!")

    async def stop(self, name: str) -> None:
        """Stop a job with SIGTERM. The job must end with exit code 0."""
        await self.type(f"kill ${name}; wait ${name}")

    async def kill(self, name: str) -> None:
        await self.type(f"kill -9 ${name}; wait ${name} || true")

    async def restart(self, name: str) -> None:
        await self.stop(name)
        await self.start(name)

    async def status(self) -> Opinion:
        rows = json.loads(await self.type("trex status --json || true") or "[]")
        return Opinion(
            next((row["voter"] for row in rows if row["leads"]), 0),
            tuple(row["voter"] for row in rows),
            frozenset(row["voter"] for row in rows if row["may_stop"]),
            frozenset((f"voter {row['voter']}", code) for row in rows for code in row["problems"]),
        )

    async def wait_for_no_problem(self) -> Opinion:
        """Repeat `trex status` until every voter may be stopped."""
        ends_s = time.monotonic() + SOON_S
        while True:
            said = await self.status()
            if said.leader and not said.problems and said.may_stop == set(said.voters):
                return said
            assert time.monotonic() < ends_s, f"{said}\n{self.shell.log[-4000:]}"

    async def restart_voters(self) -> None:
        """Follow "Restarting, one by one"."""
        said = await self.wait_for_no_problem()
        left = set(said.voters)
        while left:
            voter = min(left - {said.leader} or left)
            await self.restart(f"voter{voter}")
            left.remove(voter)
            said = await self.wait_for_no_problem()

    @asynccontextmanager
    async def open_dashboard(self):
        """The application of `trex-dash`, on the live stream."""
        cluster, base = read_cluster(self.config)
        name = f"dash-{next(self._numbers)}"
        admin, store = base / "credentials" / "admin", self.folder / name
        app = DashApp(lambda: open_feed(cluster, admin, name=name, directory=store))
        async with app.run_test(size=(110, 30)):
            await until_async(lambda: app.feed, SOON_S, every_s=0.05)
            yield app

    async def until_shown(self, look) -> None:
        """Wait until ``look`` is true for the view of the open dashboard."""
        await until_async(lambda: look(self.dashboard.view), SOON_S, every_s=0.05)

    async def all_agree(self, voters=(1, 2, 3), problems=()) -> None:
        """Wait until the open dashboard, a new one, `trex status` and the doctor name the same
        leader, these ``voters`` and these ``problems``. All listeners must then get a write."""
        ends_s = time.monotonic() + SOON_S
        async with self.open_dashboard() as new:
            while why := await self._difference(new, voters, frozenset(problems)):
                print(why)
                assert time.monotonic() < ends_s, why
            (written,) = json.loads(await self.type("trex config put agreed yes --json"))
            for each in (self.dashboard, new):
                await each.feed.listener.wait_applied(written["slot"], SOON_S)
        await self.until_shown(lambda view: applied_by(view, "web") >= written["slot"])

    async def _difference(self, new: DashApp, voters, problems) -> str:
        *checks, verdict = (
            Finding(**row, code="")
            for row in json.loads(await self.type("trex doctor --json || true"))
        )
        status = await self.status()
        if (status.voters, status.problems) != (voters, problems) or not status.leader:
            return f"trex status: {status}"
        for name, dashboard in (("open", self.dashboard), ("new", new)):
            if (shown := opinion_of(dashboard)) != status:
                return f"the {name} dashboard: {shown}, but trex status: {status}"
        found = [each for each in checks if is_problem(each) and each.subject != HERE]
        # For a voter that does not count, the doctor adds a line on the cluster's quorum.
        expected = {subject for subject, _ in problems} | ({"cluster"} if problems else set())
        is_same = {each.subject for each in found} == expected
        if not is_same or f"voter {status.leader} leads" not in verdict.words.lower():
            return f"the doctor: {found}, {verdict}, but trex status: {status}"
        return ""


@asynccontextmanager
async def operating(folder: Path, voters: int = 3, release: dict[str, str] | None = None):
    """An operator whose dashboard was opened before the voters and the listener were started. The
    cluster's files are in ``folder``/old. ``release`` is the environment of an earlier version."""
    with LocalCluster(folder / "old", voters) as cluster:
        shell = Shell(folder, cluster.environment | (release or {}))
        operator = Operator(folder, cluster.config_path, shell)
        try:
            async with operator.open_dashboard() as operator.dashboard:
                for voter in cluster.voter_ids:
                    await operator.start(f"voter{voter}", f"trex-voter run --id {voter}")
                await operator.start("listener", "trex-listener run --name web --dir web")
                await operator.wait_for_no_problem()
                await operator.type(f"trex config put colour green --deadline {SOON_S}")
                await operator.until_shown(lambda view: all(each.tip for each in view.voters))
                yield operator
        finally:
            shell.close()
