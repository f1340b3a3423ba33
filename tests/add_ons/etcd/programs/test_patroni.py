"""Patroni with PostgreSQL, by the configuration and the commands of docs/add-ons/patroni.md.

Patroni is installed from PyPI into pytest's cache. test_etcdctl.py is the short sibling.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.harness import kill_all, wait_until_gone
from tests.helpers import waiting
from tests.helpers.readme import README, blocks, run_block
from trex_paxos import connect_blocking
from trex_paxos.admin.ports import PortBlock
from trex_paxos.dashboard.local import Child, LocalCluster

PAGE = README.parent / "docs/add-ons/patroni.md"
PACKAGES = "patroni[etcd3]==4.1.5", "psycopg[binary]"
POSTGRES = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
SOON_S = 240.0
ROUNDS = 16
"""Rounds of Patroni's loop that outlast its lease: the page's ttl / loop_wait + 1."""
LOCK = "/service/demo/leader"

# PostgreSQL refuses root. Another user may not be able to read our Python, so it gets the system's.
IS_ROOT, NOBODY = os.geteuid() == 0, 65534
PYTHON = "/usr/bin/python3" if IS_ROOT else sys.executable
AS_USER = f"setpriv --reuid {NOBODY} --regid {NOBODY} --clear-groups --pdeathsig keep " * IS_ROOT

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.long,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(not POSTGRES, reason="no PostgreSQL: apt install postgresql"),
    pytest.mark.skipif(not shutil.which(PYTHON), reason=f"no {PYTHON}: apt install python3"),
]


@pytest.fixture
def installed(pytestconfig):
    """A folder with PACKAGES."""
    folder = pytestconfig.cache.mkdir("etcd-patroni")
    done, target, wanted = folder / "installed", folder / "packages", repr((PYTHON, PACKAGES))
    if not done.exists() or done.read_text() != wanted:
        shutil.rmtree(target, ignore_errors=True)
        pip = sys.executable, "-m", "pip", "-q", "--python", PYTHON
        command = *pip, "install", "--no-compile", "--target", target, *PACKAGES
        ran = subprocess.run(command, capture_output=True, text=True)
        if ran.returncode:
            pytest.skip(f"Patroni cannot be installed: {ran.stderr[-500:]}")
        done.write_text(wanted)
    return target


until = partial(waiting.until, within_s=SOON_S, every_s=0.5)


class PatroniRecipe:
    """The page, with free ports. TRex runs in the cluster's folder, and Patroni in ``home``."""

    def __init__(self, stack, packages):
        self._stack = stack
        # Not tmp_path: paths of sockets are short, and another user must reach the second.
        place, self.home = (
            Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="trex-test-")))
            for _ in range(2)
        )
        self.cluster = stack.enter_context(LocalCluster(place, 3))
        free = stack.enter_context(closing(PortBlock())).ports
        self._ports = dict(
            zip(("2379", "2389", "8008", "8009", "5432", "5433"), map(str, free), strict=False)
        )
        commands = [self._moved(block) for block in blocks("sh", PAGE)]
        self.issue, listeners, patronis, self.switchover, self.show = commands
        self._listeners = dict(zip(("one", "two"), listeners.splitlines(), strict=True))
        self._patronis = dict(zip(("db1", "db2"), patronis.splitlines(), strict=True))
        shutil.copytree(packages, self.home / "packages")
        programs = self.home / "packages/bin", Path(sys.executable).parent, os.environ["PATH"]
        self._path = {"PATH": os.pathsep.join(map(str, programs))}
        self._user = self._path | {"HOME": str(self.home), "PYTHONPATH": f"{self.home}/packages"}

    def _moved(self, text):
        return re.sub("|".join(self._ports), lambda port: self._ports[port[0]], text)

    def _start(self, name, folder, line, environment):
        command = shutil.which("bash"), "-c", f"cd {shlex.quote(str(folder))}; {line}"
        child = Child(name, command, self.cluster.directory / f"logs/{name}.log", environment)
        self._stack.callback(lambda: print(f"--- {name}\n{child.output[-10_000:]}"))
        self._stack.callback(child.kill)
        return child

    def trex(self, block):
        environment = self._path | self.cluster.environment | {"TREX_DEADLINE": str(SOON_S)}
        return run_block(block, self.cluster.directory, **environment)

    def patronictl(self, line):
        return run_block(AS_USER + line, self.home, **self._user)

    def start_endpoint(self, name):
        """Its listener, and the process id of the endpoint."""
        line = f"exec {self._listeners[name]}"
        child = self._start(name, self.cluster.directory, line, self._path)
        ready = child.wait_for_line('.*"listener.etcd.ready".*', SOON_S)
        return child, json.loads(ready[0])["pid"]

    def configure(self):
        [first] = blocks("yaml", PAGE)
        first = re.sub("bin_dir: .*", f"bin_dir: {POSTGRES.parent}", first)
        first += "\nwatchdog: {mode: 'off'}\n"  # a killed Patroni must not reset this machine
        second = first.replace("db1", "db2").replace("8008", "8009").replace("5432", "5433")
        (self.home / "db1.yml").write_text(self._moved(first))
        (self.home / "db2.yml").write_text(self._moved(second))
        shutil.copytree(self.cluster.credentials("patroni"), self.home / "credentials/patroni")
        if IS_ROOT:
            for path in (self.home, *self.home.rglob("*")):
                os.chown(path, NOBODY, NOBODY)

    def start_patroni(self, name):
        self._stack.callback(self.kill_postgres, name)
        return self._start(name, self.home, f"exec {AS_USER}{self._patronis[name]}", self._user)

    def kill_postgres(self, name):
        """SIGQUIT is PostgreSQL's crash, which also frees its shared memory."""
        with suppress(FileNotFoundError, ProcessLookupError):
            pid = abs(int((self.home / name / "postmaster.pid").read_text().split()[0]))
            os.kill(pid, signal.SIGQUIT)
            assert wait_until_gone([pid], SOON_S) == []

    def sql(self, name, query):
        """The output of psql, or None if it fails."""
        port = self._ports[{"db1": "5432", "db2": "5433"}[name]]
        url = f"postgresql://postgres:change-me@127.0.0.1:{port}/postgres"
        command = POSTGRES.with_name("psql"), "-XAtq", url, "-c", query
        ran = subprocess.run(command, capture_output=True, text=True, timeout=SOON_S)
        return None if ran.returncode else ran.stdout.strip()

    def write(self, primary, number):
        until(lambda: self.sql(primary, "select pg_is_in_recovery()") == "f")
        insert = f"create table if not exists t (n int); insert into t values ({number})"
        assert self.sql(primary, insert) == ""

    def rows(self, name):
        return self.sql(name, "select string_agg(n::text, ' ' order by n) from t")


@pytest.fixture
def recipe(installed):
    with ExitStack() as stack:
        yield PatroniRecipe(stack, installed)


def leads(patroni, rounds=1):
    """Wait until it has renewed its lock so many times from now."""
    for _ in range(rounds):
        patroni.wait_for_line("no action.* the leader with the lock", SOON_S, patroni.line_count)


def test_it_switches_over_outlives_a_voter_and_each_endpoint_and_fails_over(recipe):
    cluster = recipe.cluster
    cluster.start_voters()
    recipe.trex(recipe.issue)
    endpoints = {name: recipe.start_endpoint(name) for name in ("one", "two")}
    recipe.configure()
    db1 = recipe.start_patroni("db1")
    leads(db1)
    db2 = recipe.start_patroni("db2")
    recipe.write("db1", 1)
    until(lambda: recipe.rows("db2") == "1")
    db2.wait_for_line("no action.* following a leader", SOON_S)

    recipe.patronictl(recipe.switchover)
    leads(db2)
    assert "db2" in recipe.trex(recipe.show).split()
    recipe.write("db2", 2)
    until(lambda: recipe.rows("db1") == "1 2")

    with connect_blocking(cluster.config_path, deadline_s=SOON_S) as native:

        def reign():
            """It changes if the lock is written again, or PostgreSQL is restarted."""
            started = recipe.sql("db2", "select pg_postmaster_start_time()")
            return native.get(LOCK), started, re.findall("(?i).*demot.*", db2.output)

        before = reign()
        assert before[0].value == "db2" and before[1]
        leader = native.client.driver.leader
        cluster.voter(leader).kill()
        leads(db2, ROUNDS)
        assert reign() == before
        assert native.client.driver.leader != leader
        cluster.start_voter(leader)

        for name, (listener, pid) in endpoints.items():  # each, because Patroni picks one by chance
            listener.pause()  # or it would start the endpoint again
            os.kill(pid, signal.SIGKILL)
            listener.kill()
            assert wait_until_gone([pid], SOON_S) == []
            leads(db2, ROUNDS)
            assert reign() == before
            assert "Traceback" not in listener.output
            endpoints[name] = recipe.start_endpoint(name)

        _, pid = endpoints["one"]  # Patroni has moved there. A dead machine closes no connection
        os.kill(pid, signal.SIGSTOP)
        try:
            leads(db2, ROUNDS)
        finally:
            os.kill(pid, signal.SIGCONT)
        assert reign() == before

    recipe.write("db2", 3)
    until(lambda: recipe.rows("db1") == "1 2 3")
    db2.kill()
    recipe.kill_postgres("db2")
    leads(db1)
    assert "db1" in recipe.trex(recipe.show).split()
    recipe.write("db1", 4)
    assert recipe.rows("db1") == "1 2 3 4"

    kill_all([cluster.voter(1), cluster.voter(2)])  # without a majority, it must step down
    until(lambda: recipe.sql("db1", "select pg_is_in_recovery()") == "t")
    cluster.start_voters()
    leads(db1)
    recipe.write("db1", 5)
    assert recipe.rows("db1") == "1 2 3 4 5"
    assert not [each.output for each, _ in endpoints.values() if "Traceback" in each.output]
