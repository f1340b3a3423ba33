"""Programs that accept connections raise their limit on open files, and nobody else gets it."""

import resource
import signal
import subprocess
from pathlib import Path

import pytest

from tests.add_ons.etcd.processes import event
from tests.e2e.harness import wait_for_leader
from tests.helpers.waiting import SOON_S, until
from trex_paxos import open_listener_blocking, open_voter_blocking
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.runtime.processes.shell import start_shell
from trex_paxos.runtime.system import open_files

LOW = 700
_, HARD = resource.getrlimit(resource.RLIMIT_NOFILE)


@pytest.fixture(autouse=True)
def low_limit(monkeypatch):
    monkeypatch.setattr(open_files, "_original", None)
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (LOW, HARD))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, before)


def limit_of(pid=0):
    return resource.prlimit(pid, resource.RLIMIT_NOFILE)[0]


def archives():
    children = " ".join(map(Path.read_text, Path("/proc/self/task").glob("*/children"))).split()
    return [int(pid) for pid in children if "archive" in Path(f"/proc/{pid}/cmdline").read_text()]


def shell(command):
    with start_shell(command, None, subprocess.PIPE) as process:
        return process.stdout.read().decode().split(), process.wait()


def test_a_command_gets_the_original_limit_and_is_otherwise_unchanged():
    commands = ("ulimit -Sn; ulimit -Hn", "# it's\necho \"$0\" $# '$x'; exit 3", "kill $$", "(")
    before = list(map(shell, commands))
    for _ in range(2):
        open_files.raise_file_limit()
    assert limit_of() == HARD
    assert list(map(shell, commands)) == before
    assert before[0] == ([str(LOW), str(HARD)], 0) and before[2][1] == -signal.SIGTERM
    open_files.restore_file_limit()
    assert limit_of() == LOW


@pytest.mark.full
def test_a_listener_and_its_children_raise_the_limit(tmp_path):
    with LocalCluster(tmp_path / "c", voters=1) as cluster:
        cluster.start_voters()
        wait_for_leader(cluster)
        place = cluster.directory / "l"
        options = "--name", "l", "--dir", place, "--http", f"unix:{place}.sock"
        listener = cluster.start("l", "trex_paxos.listeners", "run", *options)
        child = event(listener, "listener.http.ready")["pid"]
        assert limit_of(listener.pid) == limit_of(child) == HARD


@pytest.mark.full
def test_an_embedded_voter_and_listener_keep_the_limit_but_the_archive_does_not(tmp_path):
    with LocalCluster(tmp_path / "c", voters=1) as cluster:
        config, own = cluster.config_path, cluster.credentials("listener")
        with (
            open_voter_blocking(config, 1),
            open_listener_blocking(config, own, name="l") as listener,
        ):
            listener.wait_ready(SOON_S)
            assert limit_of() == LOW
            until(lambda: list(map(limit_of, archives())) == [HARD])
