"""``trex dev``: what it prints works, nothing is left of it, and ``--dir`` keeps the data."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import socket
import tempfile
import time
import uuid
from contextlib import closing
from pathlib import Path

import pytest

from tests.e2e.harness import MARK, Child, marked_processes, wait_until_gone
from tests.helpers.command import TREX, trex
from tests.helpers.readme import README, run_block
from tests.helpers.releases import LAST, check_out, environment_of
from trex_paxos import connect_blocking
from trex_paxos.admin.ports import PortBlock
from trex_paxos.cli.dev.folder import DRAFT_FILE, MARK_FILE, kept_folder
from trex_paxos.cli.dev.run import DevCluster
from trex_paxos.core.cluster import ConfigError

pytestmark = pytest.mark.e2e
SOON_S = 120.0
DETACHED = ("/usr/bin/env", "--default-signal=HUP", "setsid")
ETCDCTL = shutil.which("etcdctl") is not None
needs_curl = pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")


@pytest.fixture
def place():
    """A folder near the root: paths of sockets must be short."""
    with tempfile.TemporaryDirectory(prefix="trex-test-") as directory:
        yield Path(directory)


@pytest.fixture
def etcd_port():
    with closing(PortBlock()) as block:
        yield block.ports[0]


@pytest.fixture
def dev(place, tmp_path, etcd_port):
    """Starts ``trex dev`` as the leader of a process group, with a ``mark`` on its processes."""
    started = []

    def start(*arguments, **environment):
        mark = uuid.uuid4().hex
        environment |= {MARK: mark, "TMPDIR": str(place), "TREX_DEV_ETCD_PORT": str(etcd_port)}
        child = Child("dev", [*DETACHED, TREX, "dev", *arguments], tmp_path / mark, environment)
        child.mark = mark
        started.append(child)
        return child

    yield start
    for child in started:
        child.kill()
        wait_until_gone(list(marked_processes(child.mark)), SOON_S)


def ready(child):
    """The lines that it has printed to be typed, but for the last, which needs a terminal."""
    child.wait_for_line("Ctrl-C stops", SOON_S)
    *lines, dashboard = re.findall(r"^  (.*)", child.output.split("Ctrl-C")[0], re.MULTILINE)
    assert dashboard.endswith("trex-dash")
    return [line for line in lines if ETCDCTL or not line.startswith("etcdctl")]


def wait_for_file(path, child):
    while not path.exists():
        assert child.running, child.output
        time.sleep(0.005)


def kill_voter(child, voter):
    running = marked_processes(child.mark)
    (victim,) = (pid for pid, line in running.items() if f"run --id {voter}" in line)
    os.kill(victim, signal.SIGKILL)


@needs_curl
def test_two_run_at_once_and_their_commands_work_as_printed(dev, place, tmp_path, etcd_port):
    other = {"TREX_CREDENTIALS": "/none", "TREX_CONFIG": "/none", "TREX_LOG_LEVEL": "error"}
    first, second = dev(), dev(**other)
    export, *commands = ready(first)
    assert len(commands) == 3 + ETCDCTL and export != ready(second)[0]
    assert (first.output + second.output).count(f"--endpoints 127.0.0.1:{etcd_port} ") == 1
    for child, environment in ((first, {}), (second, other)):
        output = run_block("\n".join(ready(child)), tmp_path, **environment)
        assert output.count("green") == 3 + ETCDCTL, output
    for child, number in ((first, signal.SIGINT), (second, signal.SIGTERM)):
        os.killpg(child.pid, number)
    for child in (first, second):
        assert child.wait(SOON_S) == 0, child.output
        assert "Traceback" not in child.output
        assert wait_until_gone(list(marked_processes(child.mark)), SOON_S) == []
    assert list(place.iterdir()) == []


@pytest.mark.parametrize(
    ("send", "number", "is_early"),
    [
        (os.kill, signal.SIGKILL, False),
        (os.killpg, signal.SIGKILL, True),
        (os.kill, signal.SIGHUP, True),
    ],
)
def test_nothing_is_left_however_it_ends(dev, place, send, number, is_early):
    child = dev()
    if not is_early:
        ready(child)
    while len(running := marked_processes(child.mark)) < 4 or not list(place.iterdir()):
        assert child.running, child.output
        time.sleep(0.005)
    send(child.pid, number)
    assert child.wait(SOON_S) == (-number if number == signal.SIGKILL else 0)
    assert wait_until_gone([*running, *marked_processes(child.mark)], SOON_S) == []
    assert list(place.iterdir()) == []


@pytest.mark.parametrize("voters", [1, pytest.param(3, marks=pytest.mark.long)])
def test_a_kept_cluster_works_once_its_file_is_there_and_goes_on_after_a_kill(dev, place, voters):
    file = place / "kept" / "cluster.toml"
    first = dev("--dir", file.parent, "--voters", str(voters))
    wait_for_file(file, first)
    assert (file.parent / "listener" / "sql.sock").is_socket()
    with connect_blocking(file, deadline_s=SOON_S) as client:
        client.put("bytes", b"\xff")  # it needs the highest feature level
        second = dev("--dir", file.parent)
        assert second.wait(SOON_S) == 1
        second.wait_for_line("another `trex dev` runs in", SOON_S)

        if voters > 1:
            kill_voter(first, 2)
            first.wait_for_line("voter-2 has ended. The other voters go on", SOON_S)
        client.put("colour", "green")
        first.kill()

        more = dev("--dir", file.parent, "--voters", "5")
        more.wait_for_line(f"made with --voters {voters}", SOON_S)
        assert more.wait(SOON_S) == 1
        again = dev("--dir", file.parent)
        assert client.get("colour").value == "green"
    again.wait_for_line(f"TRex is ready: {voters} voter", SOON_S)
    for voter in range(1, voters // 2 + 2):
        kill_voter(again, voter)
    again.wait_for_line("was ended by signal 9, so the cluster stops", SOON_S)
    assert again.wait(SOON_S) == 1


def ask_agent(child, *words):
    """What curl gets at the address in the greeting."""
    path = child.wait_for_line("connect to unix:(.*)", SOON_S)[1]
    return run_block(f"curl -sS --fail --unix-socket {path} {' '.join(words)}", Path(path).parent)


@needs_curl
def test_the_agent_is_ready_at_the_greeting_and_the_cluster_stops_with_it(dev, place):
    child = dev("--dir", place / "kept")
    ask_agent(child, "http://localhost/readyz")
    assert child.output.startswith("TRex is ready"), "nothing has warned"
    assert f"unix:{place}/kept/http.sock" in child.output
    assert trex("agent", "reload", "--run-dir", place / "kept/dev-agent").returncode == 0
    ask_agent(child, "-X PUT -d green http://localhost/v1/config/colour")
    (agent,) = (pid for pid, line in marked_processes(child.mark).items() if "agent run" in line)
    os.kill(agent, signal.SIGKILL)
    child.wait_for_line("dev-agent was ended by signal 9, so the cluster stops", SOON_S)
    assert child.wait(SOON_S) == 1


@needs_curl
@pytest.mark.full
def test_a_directory_of_the_last_release_gets_an_agent_and_still_works_there(dev, place):
    old, kept = environment_of(check_out(LAST, place / "old")), place / "kept"
    first = dev("--dir", kept, **old)
    run_block("\n".join(ready(first)[:2]), place)
    assert first.terminate(SOON_S) == 0 and not (kept / "dev-agent").exists()
    second = dev("--dir", kept)
    assert "green" in ask_agent(second, "http://localhost/v1/config/colour")
    assert second.terminate(SOON_S) == 0
    assert ready(dev("--dir", kept, **old))


COUNTER = """
from trex_paxos.service import command, query

class Counter:
    total: int = 0

    @command(level={level})
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total

    @query
    def read(self) -> int:
        return self.total
"""


@needs_curl
@pytest.mark.parametrize("level", [1, pytest.param(2, marks=pytest.mark.long)])
def test_a_service_runs_at_its_highest_level_and_its_data_needs_it(dev, place, monkeypatch, level):
    (place / "counter.py").write_text(COUNTER.format(level=level))
    monkeypatch.chdir(place)
    child = dev("--dir", "kept", "--service", "counter:Counter")
    export, *commands = ready(child)
    assert commands[0].endswith("trex call read")
    output = run_block("\n".join([export, f"{TREX} call add 4711 --json", *commands]), place)
    assert commands[2].endswith("/v1/service/read' -d '{}'")
    assert output.splitlines().count("4711") == 3, output
    assert child.terminate(SOON_S) == 0

    without = dev("--dir", "kept")
    without.wait_for_line("--service", SOON_S)
    assert without.wait(SOON_S) == 1


@pytest.mark.parametrize(("option", "shown"), [("--voters=3", 1), ("--no-check-state", 0)])
def test_a_state_that_cannot_be_restored_is_shown_once(dev, place, monkeypatch, option, shown):
    faulty = COUNTER.replace("self.total += amount", "self.total = print('ran', amount)")
    (place / "counter.py").write_text(
        faulty.format(level=1).replace("return self.total", "return 7")
    )
    monkeypatch.chdir(place)
    child = dev("--service", "counter:Counter", option)
    typed = [ready(child)[0], *(f"{TREX} call add {n} --deadline 60" for n in (1, 2))]
    assert run_block("\n".join(typed), place).split() == ["7", "7"]
    for voter in range(1, 4 if shown else 2):
        child.wait_for_line(f"voter-{voter} .*ran 2", SOON_S)
    found = re.findall(
        r"^Counter.add, in slot \d+, has left .*\n  Counter.total ", child.output, re.MULTILINE
    )
    assert len(found) == child.output.count("has left") == shown, child.output


def test_a_kept_cluster_that_stops_without_a_snapshot_says_so(dev, place, monkeypatch):
    faulty = COUNTER.replace("self.total += amount", "self.total = (n for n in ())")
    faulty = faulty.replace("return self.total", "return 7")
    (place / "counter.py").write_text(faulty.format(level=1))
    monkeypatch.chdir(place)
    child = dev("--service", "counter:Counter", "--dir", "kept", "--no-check-state")
    run_block(f"{ready(child)[0]}\n{TREX} call add 1 --deadline 60", place)
    child.send(signal.SIGINT)
    child.wait_for_line("has stopped without its snapshot", SOON_S)
    assert child.wait(SOON_S) == 1
    assert '"code": 3' in (place / "kept" / "logs" / "voter-1.log").read_text()


def test_a_sharded_service_gets_all_buckets(dev, place, monkeypatch):
    monkeypatch.chdir(README.parent / "examples")
    child = dev("--service", "sharded_accounts:Accounts")
    export, call, *_ = ready(child)
    typed = [export, "export TREX_DEADLINE=60", f"{TREX} call deposit ann 4711 >/dev/null", call]
    totals = json.loads(run_block("\n".join(typed), place))
    assert (len(totals), sum(totals)) == (256, 4711)
    assert child.terminate(SOON_S) == 0


def test_an_etcd_port_that_is_in_use_is_left_alone(place):
    with socket.create_server(("127.0.0.1", 0)) as other, DevCluster(place, 1) as cluster:
        port = other.getsockname()[1]
        with cluster.serving_etcd(port):
            assert cluster.etcd not in ("", f"127.0.0.1:{port}", cluster.http)


def test_a_folder_with_other_files_is_refused_and_left_as_it_is(place):
    for names in (["notes.txt"], ["cluster.toml"], [MARK_FILE, "voter-1"]):
        folder = place / names[0]
        folder.mkdir()
        for name in names:
            (folder / name).write_text("mine")
        with pytest.raises(ConfigError, match="is not empty"), kept_folder(folder):
            pass
        assert {path.name: path.read_text() for path in folder.iterdir()} == dict.fromkeys(
            names, "mine"
        )


def test_what_a_failed_first_start_has_left_is_replaced(place):
    (place / "voter-1").mkdir()
    for name in (DRAFT_FILE, "notes.txt", "voter-1/journal"):
        (place / name).touch()
    with kept_folder(place):
        assert {path.name for path in place.iterdir()} == {DRAFT_FILE, MARK_FILE, "notes.txt"}


def test_bad_arguments_are_refused_in_one_line(place):
    for arguments, code, words in (
        (["--voters", "2"], 2, "1, 3, 5 or 7"),
        (["--dir", place / ("deep" * 30)], 1, "too long"),
        (["--dir", __file__], 1, "cannot be used|too long"),
        (["--service", "no_such_module:Class"], 1, "no module no_such_module"),
    ):
        told = trex("dev", *arguments, env={"TMPDIR": str(place)}, timeout=SOON_S)
        assert (told.returncode, told.stdout, told.stderr.count("\n")) == (code, "", 1), told
        assert re.search(words, told.stderr)
    assert list(place.iterdir()) == []
