"""A cluster that is upgraded and taken back by the steps of docs/operations.md.

Clients write all the time. Two listeners are never upgraded: one in an application, one with a
store.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from contextlib import contextmanager
from typing import NamedTuple

from tests.e2e.fleet.clusters import status_of
from tests.e2e.harness import DEADLINE_S, run
from tests.helpers.command import Ran
from tests.helpers.releases import VERSIONS, check_out, environment_of
from tests.helpers.waiting import until
from trex_paxos import __version__, connect_blocking
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.listeners.sql.unix_socket import query_socket


class Version(NamedTuple):
    number: str
    environment: dict[str, str]
    """The variables with which a program runs the code of this version."""


NEW = Version(__version__, {})
TREX = "trex_paxos.dashboard.cli"
LISTENER = "trex_paxos.listeners"
WRITERS = ("old-writer", "new-writer")
STORES = ("old-store", "moving-store")
"""Listeners with a store. The first is never upgraded, and the second has the voters' version."""
OWNERS = "partitions/jobs/owners/"
WRITES_BETWEEN_STEPS = 10

INIT = """
from pathlib import Path
from trex_paxos.core.cluster import parse_cluster
from trex_paxos.admin.authority import make_authority
from trex_paxos.admin.cluster_init import format_voters

file = Path("cluster.toml").absolute()
config = parse_cluster(file.read_text(), str(file))
make_authority(file.parent, config)
format_voters(file, config)
"""

WRITER = """
import itertools, signal, sys
from trex_paxos import connect_blocking

# No handler: one that sets an Event hangs if it interrupts that Event's wait, which has its lock.
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
with connect_blocking(deadline_s=90) as client:
    for count in itertools.count():
        key = f"load/{sys.argv[1]}/{count}"
        print("acknowledged", key, count, client.put(key, str(count)).slot)
        if signal.sigtimedwait([signal.SIGTERM], 0.02):
            break
"""

APPLICATION = """
import json, logging, signal, sys
import anyio
from trex_paxos import connect, open_listener

async def show_state_when_asked(listener, since):
    async for _ in listener.changes(since, kind="config", prefix="look"):
        state = listener.state
        keys = [(each.key, each.value, each.slot) for each in state.config.values()]
        members = [(each.id, each.state, each.updated_slot) for each in state.members.values()]
        shown = {"keys": keys, "members": members, "stream": listener.status.stream}
        print("state", state.config["look"].slot, json.dumps(shown))

async def main(directory, credentials):
    async with (
        connect(deadline_s=90) as client,
        client.registered("application", ttl_ms=30_000),
        open_listener(credentials=credentials, name="application", directory=directory) as listener,
        anyio.create_task_group() as tasks,
    ):
        await listener.wait_ready(90)
        tasks.start_soon(show_state_when_asked, listener, listener.applied)
        with anyio.open_signal_receiver(signal.SIGTERM) as signals:
            print("application runs")
            await anext(signals)
        tasks.cancel_scope.cancel()

logging.basicConfig(level=logging.INFO)
anyio.run(main, *sys.argv[1:])
"""


def released(number, folder):
    return Version(number, environment_of(check_out(VERSIONS[number], folder / number)))


def up_to(slot, keys):
    """The rows of keys that were last written in ``slot`` or before."""
    return {(key, value, written) for key, value, written in keys if written <= slot}


def init_with(cluster, version):
    """Replace the authority, the credentials and the voters' disks by those of ``version``."""
    for name in ("authority", "credentials", *(f"voter-{each}" for each in cluster.voter_ids)):
        shutil.rmtree(cluster.directory / name)
    command = [sys.executable, "-P", "-c", INIT]
    subprocess.run(
        command, cwd=cluster.directory, env=version.environment, check=True, timeout=DEADLINE_S
    )


@contextmanager
def site_of(number, folder, journal=None):
    """A site that the version ``number`` has made, with all its processes running."""
    old = released(number, folder)
    with LocalCluster(folder / "cluster", voters=3, journal=journal) as cluster:
        init_with(cluster, old)
        credentials = cluster.credentials()
        with connect_blocking(cluster.config_path, credentials, deadline_s=DEADLINE_S) as admin:
            site = Site(cluster, admin, old)
            site.start()
            yield site


class Site:
    """The processes of a cluster, and what its operator does with them."""

    def __init__(self, cluster, admin, old):
        self.cluster, self.admin = cluster, admin
        self.old = old
        """The version from which the cluster is upgraded."""
        self.tools = old
        """The version of the operator's `trex`."""

    # --- commands ---------------------------------------------------------------------------

    def run_new(self, *words):
        """Run the new `trex` in the test's process, which is much quicker."""
        return Ran(*map(str, words), "--config", str(self.cluster.config_path))

    def trex(self, *words):
        """The output of a command of the operator's `trex`, which must succeed."""
        if self.tools is NEW:
            ran = self.run_new(*words)
            assert ran.code == 0, ran.err
            return ran.out
        code, said = run(self.cluster, TREX, *words, extra=self.tools.environment)
        assert code == 0, said
        return said

    def rows(self, *words):
        return json.loads(self.trex(*words, "--json"))

    # --- processes --------------------------------------------------------------------------

    def start(self):
        for voter in self.cluster.voter_ids:
            self.start_voter(voter, self.old)
        self.admin.put("colour", "red")
        until(lambda: self.admin.status(1).level == 9, DEADLINE_S)
        for name, version in zip(WRITERS, (self.old, NEW), strict=True):
            self.start_program(name, WRITER, version, name)
        self.start_application()
        for name, version in zip(STORES, (self.old, self.old), strict=True):
            self.start_store(name, version)
        self.start_worker(self.old)
        self.until_more_writes()
        self.check_all()

    def stop(self, name):
        child = self.cluster.children[name]
        assert child.running, child.output
        assert child.terminate(DEADLINE_S) == 0, child.output

    def start_program(self, name, text, version, *arguments):
        folder = self.cluster.directory / "programs"
        folder.mkdir(exist_ok=True)
        module = name.replace("-", "_")
        (folder / f"{module}.py").write_text(text)
        path = os.pathsep.join([str(folder), *version.environment.values()])
        return self.cluster.start(name, module, *arguments, extra={"PYTHONPATH": path})

    def start_application(self):
        arguments = self.cluster.directory / "application", self.cluster.credentials("listener")
        child = self.start_program("application", APPLICATION, self.old, *arguments)
        child.wait_for_line("^application runs", DEADLINE_S)

    def start_voter(self, voter, version):
        words = "trex_paxos.voters", "run", "--id", str(voter)
        return self.cluster.start(f"voter-{voter}", *words, extra=version.environment)

    def start_store(self, name, version):
        folder = self.cluster.directory / name
        (folder / "status.json").unlink(missing_ok=True)
        words = LISTENER, "run", "--name", name, "--dir", folder
        child = self.cluster.start(name, *words, extra=version.environment)
        child.wait_for_line(r"listener\.ready", DEADLINE_S)
        until(lambda: status_of(self.cluster, name))
        _, said = run(self.cluster, LISTENER, "--version", extra=version.environment)
        assert version.number in said.split(), f"{name} runs the wrong version"

    def start_trex(self, name, version, *words):
        return self.cluster.start(name, TREX, *words, extra=version.environment)

    def start_worker(self, version):
        words = "partitions", "run", "jobs", "--count", "2", "--name", "worker"
        self.start_trex("worker", version, *words, "--", "sleep", "900")
        until(self.worker_has_all, DEADLINE_S)

    def worker_has_all(self):
        return len(self.admin.list(OWNERS)) == 2

    def stop_worker(self):
        assert self.worker_has_all()
        self.stop("worker")
        assert not self.admin.list(OWNERS)

    def hold(self, member, *options):
        """Start the process that holds ``member``, and wait until the member is up."""
        self.start_trex(member, self.tools, "members", "join", member, "--keep", *options)
        self.until_state(member, "up")

    # --- what must hold ---------------------------------------------------------------------

    def state_of(self, member):
        return getattr(self.admin.member(member), "state", None)

    def until_state(self, member, state):
        until(lambda: self.state_of(member) == state, DEADLINE_S, explain=self.admin.members)

    def until_no_problem(self):
        """Wait until `trex status` shows no problem, and return the leader."""
        rows = []

        def is_well():
            ran = self.run_new("status", "--json", "--deadline", "10")
            rows[:] = ran.rows if ran.code == 0 else []
            return rows and all(row["may_stop"] and not row["problems"] for row in rows)

        until(is_well, DEADLINE_S, explain=lambda: rows)
        return rows[0]["leader"]

    def until_more_writes(self):
        for name in WRITERS:
            writer = self.cluster.children[name]
            for _ in range(WRITES_BETWEEN_STEPS):
                writer.wait_for_line("^acknowledged", DEADLINE_S, since=writer.line_count)

    def acknowledged(self):
        """The key, the value and the slot of each write that a writer was told of."""
        logs = "".join(self.cluster.children[name].log.read_text() for name in WRITERS)
        found = re.findall(r"^acknowledged (\S+) (\d+) (\d+)\n", logs, re.MULTILINE)
        return {(key, value, int(slot)) for key, value, slot in found}

    def keys_of_voters(self):
        return {(each.key, each.value, each.slot) for each in self.admin.list()}

    def stored(self, name, sql, slot):
        socket = self.cluster.directory / name / "sql.sock"
        return query_socket(socket, sql, at_least_slot=slot, deadline_ms=60_000).rows

    def differences(self):
        """Write a key, and compare each listener with the voters, up to that write."""
        application = self.cluster.children["application"]
        since = application.line_count
        slot = self.admin.put("look", "now").slot
        keys = up_to(slot, self.keys_of_voters())
        members = {(each.id, each.state, each.updated_slot) for each in self.admin.members()}
        shown = application.wait_for_line(f"^state {slot} (.*)", DEADLINE_S, since)
        views = {"application": json.loads(shown[1])}
        for name in STORES:
            views[name] = {
                "keys": self.stored(name, "SELECT key, value, slot FROM config", slot),
                "members": self.stored(name, "SELECT id, state, updated_slot FROM members", slot),
                "stream": status_of(self.cluster, name)["stream"],
            }
        found = []
        for name, view in views.items():
            found += [(name, row) for row in up_to(slot, view["keys"]) ^ keys]
            found += [(name, row) for row in set(map(tuple, view["members"])) ^ members]
            if view["stream"] != "multicast":  # catch-up would hide a wrong stream key
                found.append((name, view["stream"]))
        return found

    def check_all(self):
        """The level is 9, no acknowledged write is lost, and the listeners equal the voters."""
        assert {row["level"] for row in self.rows("upgrade")} == {9}
        acknowledged = self.acknowledged()
        assert acknowledged
        assert acknowledged - self.keys_of_voters() == set()
        # A member or a worker's key may change between two reads.
        until(lambda: not self.differences(), DEADLINE_S, explain=self.differences)

    # --- the steps of the manual ------------------------------------------------------------

    def restart_voters(self, version):
        """One by one, the leader last."""
        leader = self.until_no_problem()
        for voter in sorted(self.cluster.voter_ids, key=lambda each: each == leader):
            self.stop(f"voter-{voter}")
            self.until_more_writes()
            self.start_voter(voter, version).wait_for_line(r"voter\.ready", DEADLINE_S)
            self.until_no_problem()
            assert self.admin.status(voter).version == version.number

    def upgrade(self):
        self.until_no_problem()
        self.stop("moving-store")
        self.start_store("moving-store", NEW)
        self.stop_worker()
        self.start_worker(NEW)
        self.tools = NEW
        self.restart_voters(NEW)
        assert self.rows("upgrade", "raise") == [{"level": 9}]
        self.check_all()

    def go_back(self):
        self.restart_voters(self.old)
        self.tools = self.old
        self.stop_worker()
        self.start_worker(self.old)
        self.stop("moving-store")
        self.start_store("moving-store", self.old)
        self.until_no_problem()
        self.check_all()
