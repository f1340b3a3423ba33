"""What docs/install.md says of macOS and Windows. The folders beside this file imitate them."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
import uuid
from contextlib import closing
from pathlib import Path

import pytest

from tests.e2e.harness import MARK, Child, LocalCluster, marked_processes, wait_until_gone
from tests.helpers.readme import ACCOUNTS, LAPTOPS, blocks, run_block
from trex_paxos.admin.ports import PortBlock

BIN = Path(sys.executable).parent
SOON_S = 120.0
NEEDS = "This part of TRex needs Linux or macOS. On Windows, use WSL 2"
FIXTURES = """
import pytest
from accounts import Accounts
from trex_paxos.testing import check_deterministic

@pytest.mark.trex(voters=3)
def test_keys(trex_cluster, trex_client):
    trex_client.put("colour", "blue")
    trex_cluster.stop_leader()
    trex_cluster.start()
    assert trex_cluster.listener().state.config["colour"].value == "blue"

@pytest.mark.trex(service=Accounts)
def test_service(trex_cluster):
    assert trex_cluster.service().deposit("ann", 5) == 5
    check_deterministic(Accounts, [("deposit", "ann", 5)])
"""
UNITS = """
from accounts import Accounts
from trex_paxos.service import current
from trex_paxos.testing import set_current

def test_unit():
    with set_current(time=7):
        assert (Accounts().deposit("ann", 5), current.time) == (5, 7)

def test_fixture(trex_client):
    pass
"""


@pytest.fixture
def place():
    """A folder with the page's service, near the root: paths of sockets must be short."""
    with tempfile.TemporaryDirectory(prefix="trex-test-") as directory:
        shutil.copy(ACCOUNTS, directory)
        yield Path(directory)


def on(system, place):
    """The variables with which a program and all its children run as on ``system``."""
    path = (str(Path(__file__).with_name(system)), os.environ.get("PYTHONPATH"))
    return {
        "PYTHONPATH": os.pathsep.join(filter(None, path)),
        "PATH": f"{BIN}:{os.environ['PATH']}",
        "SYNC_LOG": str(place / "syncs"),
        "TREX_DEADLINE": "60",
        "ETCDCTL_COMMAND_TIMEOUT": "60s",
    }


def run(system, place, program, *arguments, **more):
    return subprocess.run(
        [BIN / program, *arguments],
        cwd=place, env=os.environ | on(system, place) | more, input="",
        capture_output=True, text=True, timeout=SOON_S,
    )  # fmt: skip


def assert_only_full_syncs(place):
    syncs = (place / "syncs").read_text()
    assert re.search(r"^F_FULLFSYNC .*\.journal$", syncs, re.MULTILINE)
    assert not re.findall("^fsync .*", syncs, re.MULTILINE)


@pytest.mark.skipif(shutil.which("etcdctl") is None, reason="etcdctl is not installed")
def test_macos_runs_the_first_screen_and_leaves_no_process_behind(place):
    (session,) = blocks("console", LAPTOPS)
    lines = session[session.index("$ trex dev") :].splitlines()
    start, *typed = (line[2:].partition("#")[0] for line in lines if line.startswith("$ "))
    mark = uuid.uuid4().hex
    with closing(PortBlock()) as free:
        port = str(free.ports[0])
        variables = on("macos", place) | {MARK: mark, "TREX_DEV_ETCD_PORT": port}
        command = ["/bin/sh", "-c", f"cd {place} && exec {start}"]
        dev = Child("dev", command, place / "dev.log", variables)
        try:
            dev.wait_for_line("Ctrl-C stops", SOON_S)
            block = "\n".join(f"{each} >>said" for each in typed)
            run_block(block.replace("2379", port), place, **variables)
            watchers = [each for each in marked_processes(mark).values() if "os.setsid()" in each]
        finally:
            dev.kill()
            left = wait_until_gone(list(marked_processes(mark)), SOON_S)
    shown = [line for line in lines if not line.startswith("$ ")]
    assert [line.rstrip() for line in (place / "said").read_text().splitlines()] == shown
    assert "Traceback" not in dev.output
    assert watchers and not left
    assert_only_full_syncs(place)


def test_macos_runs_the_fixtures(place):
    (place / "test_it.py").write_text(FIXTURES)
    ran = run("macos", place, "pytest", "-q", "-W", "error")
    assert "2 passed" in ran.stdout, ran.stdout + ran.stderr
    assert_only_full_syncs(place)


def test_macos_follows_a_cluster_on_linux_by_unicast(place):
    program = """
import anyio, sys, trex_paxos
def show_groups(event, arguments):
    if event == "socket.bind" and arguments[1][0].startswith("239."):
        print("it could not send from", arguments[1])
sys.addaudithook(show_groups)
async def main():
    async with trex_paxos.connect() as client, trex_paxos.open_listener(name="mac") as listener:
        done = await client.put("colour", "red", deadline_s=60)
        await listener.wait_applied(done.slot, deadline_s=60)
        print(listener.state.config["colour"].value)
anyio.run(main)
"""
    with LocalCluster(place / "rex", 1) as cluster:
        cluster.start_voters()
        ran = run("macos", place, "python", "-c", program, **cluster.environment)
    assert ran.stdout == "red\n", ran.stderr


def test_macos_reads_a_pipe_twice_and_refuses_to_wrap_a_command(place):
    program = """
from pathlib import Path
from trex_paxos.runtime.system.files import rereadable
with rereadable(Path("-")) as copy:
    print(copy.read_text(), copy.read_text(), oct(copy.stat().st_mode))
print(copy.exists())
"""
    said = run_block(f"printf x | python -c '{program}'", place, **on("macos", place))
    assert said == "x x 0o100600\nFalse\n"
    assert run("macos", place, "trex", "init", "rex", "--voters", "1").returncode == 0
    ran = run("macos", place, "trex", "lock", "a", "--", "true", TREX_CONFIG="rex/cluster.toml")
    assert ran.returncode == 1
    assert re.fullmatch(r"trex: `trex lock` and `trex elect` need Linux.*\n", ran.stderr)


def test_windows_runs_unit_tests_and_a_fixture_says_what_it_needs(place):
    (place / "test_it.py").write_text(UNITS)
    only_ours = ("--disable-plugin-autoload", "-p", "trex_paxos.testing.plugin")
    ran = run("windows", place, "pytest", "-q", "-rN", *only_ours)
    assert "1 passed, 1 error" in ran.stdout, ran.stdout + ran.stderr
    assert re.search(rf"test_fixture _+\n{NEEDS}.*\n1 passed", ran.stdout), ran.stdout


@pytest.mark.parametrize("program", ["trex", "trex-voter", "trex-listener", "trex-dash"])
def test_on_windows_a_command_says_what_it_needs(place, program):
    ran = run("windows", place, program, "--help")
    assert ran.returncode == 1
    assert re.fullmatch(f"{NEEDS}.*\n", ran.stderr)


def test_on_windows_every_other_import_says_what_it_needs(place):
    program = """
import trex_paxos, trex_paxos.testing
names = [f"trex_paxos import {name}" for name in (*trex_paxos.__all__, "voters", "listeners")]
names += [f"trex_paxos.testing import {name}" for name in trex_paxos.testing.__all__]
for name in names:
    try:
        exec(f"from {name}")
        print(name)
    except ImportError as error:
        print(error)
"""
    ran = run("windows", place, "python", "-c", program)
    others = [line for line in ran.stdout.splitlines() if not line.startswith(NEEDS)]
    portable = ("WrongMachine", "WrongStorage", "check_machine", "check_storage", "set_current")
    assert (others, ran.stderr) == ([f"trex_paxos.testing import {name}" for name in portable], "")
