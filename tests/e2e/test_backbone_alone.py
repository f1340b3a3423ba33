"""The backbone works in a copy of the source from which all four add-ons are deleted."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import httpx
import pytest

import trex_paxos
from tests.e2e.docs.walks import follow_the_tutorial
from tests.e2e.terminal import Terminal
from tests.helpers.waiting import until
from trex_paxos.add_ons import FEATURES
from trex_paxos.core.access import Grant
from trex_paxos.dashboard.local import LocalCluster

SOON_S = 240.0
BIN = Path(sys.executable).parent
RECORDINGS = Path(__file__).parents[1] / "dashboard" / "recordings"
NO_SERVICES = "no support for services"

AT_EACH_START = '''
"""Python runs this at each start. It records where the process finds TRex."""
import json, os, sys
from importlib.util import find_spec

# An editable install may add a finder, which would take the deleted folders from the checkout.
sys.meta_path[:] = [each for each in sys.meta_path if "__editable__" not in repr(each)]
with open(os.path.join(os.path.dirname(__file__), "starts"), "a") as starts:
    starts.write(json.dumps([" ".join(sys.orig_argv), find_spec("trex_paxos").origin]) + "\\n")
'''

EVERY_MODULE = """
import importlib, pkgutil, trex_paxos

names = [each.name for each in pkgutil.walk_packages(trex_paxos.__path__, "trex_paxos.")]
for name in names:
    importlib.import_module(name)
print(*names)
"""

USERS_PROGRAM = """
import pytest, trex_paxos
from trex_paxos.add_ons import FEATURES, AddOnMissingError, has_add_on

assert not any(map(has_add_on, FEATURES))
with trex_paxos.connect_blocking(deadline_s=60) as client:
    with client.lock("report"):
        print("locked")
    client.plans.join("web-1")
    client.plans.start("web-1")
    client.plans.fetched("web-1")
    client.plans.finish("web-1")
    print("owner", client.owner("key").replicas[0])
    with pytest.raises(AddOnMissingError, match="no support for groups of workers"):
        client.partitions
with pytest.raises(AddOnMissingError, match="no support for data stores"):
    trex_paxos.open_node
"""

USERS_TESTS = """
import asyncio
import pytest
from trex_paxos.add_ons import AddOnMissingError
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.testing import open_cluster, open_cluster_blocking

def test_the_fixture(trex_client):
    trex_client.put("colour", "green")
    assert trex_client.get("colour").value == "green"

def test_a_cluster_in_the_loop():
    async def run():
        async with open_cluster() as cluster:
            assert await cluster.leader() == 1

    asyncio.run(run())

def test_a_local_cluster(tmp_path):
    with LocalCluster(tmp_path, 1) as cluster:
        assert cluster.config_path.exists()

def test_a_service_is_refused():
    with pytest.raises(AddOnMissingError, match="no support for services"):
        open_cluster_blocking(service=object)
"""

TOOLS_WITHOUT_A_SERVICE = """
import asyncio, sys, tempfile
from pathlib import Path
from typer.main import get_command
from trex_paxos.cli.__main__ import app
from trex_paxos.dashboard.app import DashApp
from trex_paxos.dashboard.replay import open_replay
from trex_paxos.testing import open_cluster_blocking
import trex_paxos.cli.dev.run, trex_paxos.dashboard.main

async def show_the_service_tab(folder):
    dash = DashApp(lambda: open_replay(Path(sys.argv[1]), directory=folder, speed=0, at_ms=5000))
    async with dash.run_test() as pilot, asyncio.timeout(100):
        while not dash.view.voters:
            dash.fold()
            await pilot.pause()
        await pilot.press("7")
        assert dash.pane.TITLE == "Service"

trex = get_command(app)
for name in set(trex.commands) - {"call", "service", "shards"}:
    assert trex.commands[name]
with open_cluster_blocking() as cluster, tempfile.TemporaryDirectory() as folder:
    for words in (["status"], ["upgrade"], ["snapshot", "save", f"{folder}/backup"]):
        options = ["--config", str(cluster.config_path), "--deadline", "60"]
        assert not trex.main([*words, *options], standalone_mode=False)
    asyncio.run(show_the_service_tab(Path(folder)))
add_ons = ("trex_paxos.service", "trex_paxos.etcd")
print([name for name in sys.modules if name.startswith(add_ons)])
"""


@pytest.fixture(scope="module")
def source():
    """A folder with the copy of the package. It is near the root: paths of sockets are short."""
    with tempfile.TemporaryDirectory(prefix="trex-test-") as directory:
        package = Path(directory) / "trex_paxos"
        shutil.copytree(Path(trex_paxos.__file__).parent, package)  # it follows the links
        for add_on in FEATURES:
            shutil.rmtree(package / add_on)
        (Path(directory) / "sitecustomize.py").write_text(AT_EACH_START)
        yield Path(directory)


@pytest.fixture
def started(source, monkeypatch):
    """Makes every new process run the copy, and checks that afterwards. Returns a function that
    gives the command lines of these processes."""
    monkeypatch.setenv("PYTHONPATH", str(source))
    monkeypatch.setenv("TREX_DEADLINE", "60")
    monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)
    monkeypatch.chdir(source)
    (source / "starts").write_text("")

    def starts():
        return [json.loads(line) for line in (source / "starts").read_text().splitlines()]

    yield lambda: "\n".join(line for line, _ in starts())
    assert {origin for _, origin in starts()} == {str(source / "trex_paxos" / "__init__.py")}


def run(program, *words, code=0):
    """What an installed program prints, with single spaces. Checks any exit ``code``."""
    ran = subprocess.run(
        [BIN / program, *words],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=SOON_S,
    )
    assert code in (None, ran.returncode) and "Traceback" not in ran.stdout, ran.stdout
    return " ".join(ran.stdout.split())


def python(*words):
    return run(sys.executable, "-P", *words)


@pytest.mark.usefixtures("started")
def test_every_module_imports():
    assert "trex_paxos.listeners.writes.routes" in python("-c", EVERY_MODULE).split()


def test_the_demo(source, started):
    run("trex", "demo", "--voters", "3", "--dir", source / "demo")
    assert "trex_paxos.voters" in started()


@pytest.mark.usefixtures("started")
@pytest.mark.full
def test_the_tutorial(source):
    """The README is not run, because `trex dev` serves etcd's API."""
    (folder := source / "tutorial").mkdir()
    follow_the_tutorial(folder)


def test_a_cluster_with_its_users_and_tools(source, started, monkeypatch):
    with LocalCluster(source / "rex", 3) as cluster:
        monkeypatch.setenv("TREX_CONFIG", str(cluster.config_path))
        cluster.authority.issue(Grant("etcd", "writer"), cluster.credentials("etcd"))
        cluster.start_voters()
        folder = cluster.directory / "web"
        listener = cluster.start(
            "web",
            *("trex_paxos.listeners", "run", "--name", "web", "--dir", folder),
            *("--http", f"unix:{folder}/http.sock", "--http-write"),
        )
        said = python("-c", USERS_PROGRAM)
        assert said == "locked owner web-1"

        listener.wait_for_line('"event": "listener.http.ready"', SOON_S)
        transport = httpx.HTTPTransport(uds=f"{folder}/http.sock")
        with httpx.Client(transport=transport, base_url="http://localhost", timeout=60) as http:
            until(lambda: http.put("/v1/config/colour", content="green").is_success)
            read = http.get("/v1/config/colour", params={"read": "linearizable"})
            assert "green" in read.raise_for_status().text
            route = http.get("/v1/partitions/route", params={"group": "mail", "key": "a"})
            assert route.status_code == 404 and "no support for groups" in route.text
        query = "SELECT value FROM config WHERE key = 'colour'"
        assert "green" in run("trex", "sql", "--read", "linearizable", query)

        assert "leader" in run("trex", "status")
        assert "web-1" in run("trex", "ring") and "web-1" in run("trex", "members", "list")
        assert "green" in run("trex", "config", "export")
        findings = json.loads(run("trex", "doctor", "--json", "--seconds", "1.2", code=None))
        assert {"voters", "rings"} <= {each["check"] for each in findings}

        with Terminal([BIN / "trex-dash"]) as dash:
            dash.wait_for(r"(?m)^\W*[123] +leader ", SOON_S)
            dash.press("7")
            dash.wait_for("No voter reports a service", SOON_S)
            dash.press("q")
            assert dash.wait(SOON_S) == 0
    for program in ("voters run --id 3", "voters.archive", "listeners run", "trex-dash"):
        assert program in started()


@pytest.mark.usefixtures("started")
def test_the_test_clusters_and_the_plugin(source, monkeypatch):
    (source / "test_users.py").write_text(USERS_TESTS)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")  # the others only take time
    assert "4 passed" in python("-m", "pytest", "-p", "trex_paxos.testing.plugin", "test_users.py")


@pytest.mark.usefixtures("started")
@pytest.mark.parametrize("program", ["trex", "trex-voter", "trex-listener", "trex-dash"])
def test_each_program_has_its_help(program):
    assert f"Usage: {program} " in run(program, "--help")


@pytest.mark.usefixtures("started")
def test_a_missing_add_on_is_named(source):
    run("trex", "init", "new", "--voters", "1")
    voter = ("run", "--config", source / "new" / "cluster.toml", "--id", "1")
    assert NO_SERVICES in run("trex-voter", *voter, "--service", "shop:Shop", code=1)
    assert NO_SERVICES in run("trex", "call", "book", "--room", "7", code=1)
    assert "no support for groups of workers" in run("trex", "partitions", "list", code=1)
    assert "no support for data stores" in run("trex", "demo", "--store", code=1)
    assert "no support for etcd's API" in run("trex", "dev", code=1)
    move = ("config", "import", "--config", "new/cluster.toml", "--from-etcd", "unused")
    assert "no support for etcd's API" in run("trex", *move, code=1)


@pytest.mark.usefixtures("started")
def test_the_dashboard_shows_a_cluster_that_has_a_service():
    replay = ("--replay", RECORDINGS / "service.trexrec.gz", "--speed", "0", "--at", "8")
    with Terminal([BIN / "trex-dash", *replay]) as dash:
        dash.wait_for(f"(?s)service  Hotel .*{NO_SERVICES}.* leader ", SOON_S)
        dash.press("q")
        assert dash.wait(SOON_S) == 0


def test_with_the_add_ons_installed_the_tools_load_none_without_a_service():
    assert python("-c", TOOLS_WITHOUT_A_SERVICE, RECORDINGS / "failover.trexrec.gz").endswith(" []")
