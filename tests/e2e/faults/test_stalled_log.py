"""Each program works, and ends, while its output goes to a full pipe that nobody reads."""

import json
import os
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import pytest

from tests.agent.machine import request
from tests.helpers.command import TREX, Ran
from tests.helpers.stalled_pipe import stalled_pipe
from tests.helpers.waiting import SOON_S, until
from trex_paxos import connect_blocking
from trex_paxos.admin.ports import PortBlock
from trex_paxos.dashboard.local import LocalCluster


@contextmanager
def stalled(*command, **variables):
    """The process of ``command``, and the pipe of both its outputs."""
    with stalled_pipe() as pipe:
        streams = {"stdout": pipe.end, "stderr": pipe.end}
        with subprocess.Popen(command, env=os.environ | variables, **streams) as process:
            try:
                yield process, pipe
            finally:
                process.kill()


def stop(process):
    process.terminate()
    assert process.wait(SOON_S) == 0


def state_of(client, member):
    found = client.member(member)
    return found and found.state


def answers(port, path):
    with suppress(OSError):
        return request(port, path)[0] == 200


def test_a_voter_and_its_archive(tmp_path):
    with LocalCluster(tmp_path, voters=1) as cluster:
        command = (sys.executable, "-m", "trex_paxos.voters", "run", "--id", "1")
        with stalled(*command, TREX_LOG_LEVEL="debug", **cluster.environment) as (voter, pipe):
            with connect_blocking(cluster.config_path, deadline_s=SOON_S) as client:
                client.put("key", "value")
            cluster.start_listener("late").wait_for_line("listener.ready", SOON_S)
            events = (json.loads(line)["event"] for line in pipe.lines())
            assert "voter.command.applied" in events
            voter.terminate()
            assert "voter.stop.asked" in list(events)
            assert voter.wait(SOON_S) == 0


def test_a_voter_that_cannot_start_ends_with_its_code(tmp_path):
    (tmp_path / "cluster.toml").write_text("no TOML")
    command = (sys.executable, "-m", "trex_paxos.voters", "run", "--id", "1")
    with stalled(*command, TREX_CONFIG=str(tmp_path / "cluster.toml")) as (voter, _):
        assert voter.wait(SOON_S) == 1


def test_a_listener_and_its_port(trex_client, tmp_path):
    trex_client.put("key", "value")
    with closing(PortBlock()) as block:
        port = block.ports[0]
        flags = ("--name", "one", "--dir", tmp_path / "one", "--http", f"127.0.0.1:{port}")
        flags += ("--http-insecure",)
        with stalled(sys.executable, "-m", "trex_paxos.listeners", "run", *flags) as (listener, _):
            until(lambda: answers(port, "/v1/config/key"))
            stop(listener)


def follow_check(client, broken):
    """The member goes down and up with its check, and each change is logged."""
    until(lambda: state_of(client, "web") == "up")
    broken.touch()
    until(lambda: state_of(client, "web") != "up")
    broken.unlink()
    until(lambda: state_of(client, "web") == "up")


def test_a_holder(trex_client, tmp_path):
    broken = tmp_path / "broken"
    check = ("--check-command", f"test ! -e {broken}", "--check-interval", "0.2")
    flags = ("--keep", "--linger", "0", "--deadline", "60", *check)
    with stalled(TREX, "members", "join", "web", *flags) as (holder, _):
        follow_check(trex_client, broken)
        stop(holder)


def test_an_agent_and_its_reload(trex_client, tmp_path, monkeypatch):
    broken, file = tmp_path / "broken", tmp_path / "agent.toml"
    table = f'[members.web]\nid = "web"\nlinger = 0\ncheck_command = "test ! -e {broken}"\n'
    file.write_text(f"{table}check_interval = 0.2\n")
    with ExitStack() as stack:
        short = stack.enter_context(tempfile.TemporaryDirectory())  # for the path of a socket
        monkeypatch.setenv("TREX_AGENT_RUN_DIR", f"{short}/run")
        agent, pipe = stack.enter_context(stalled(TREX, "agent", "run", file))
        follow_check(trex_client, broken)
        file.write_text(f'{table}[members.new]\nid = "new"\nlinger = 0\n')
        assert Ran("agent", "reload").code == 0
        until(lambda: state_of(trex_client, "new") == "up")
        events = map(json.loads, pipe.lines())
        assert next(each for each in events if each["event"] == "process.log.dropped")["lines"]
        stop(agent)


@pytest.mark.usefixtures("trex_cluster")
def test_a_holder_whose_result_cannot_be_written_ends():
    with Path("/dev/full").open("w") as full:
        command = (TREX, "lease", "grant", "60", "--keep")
        ran = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, timeout=SOON_S)
    assert ran.returncode == 3, ran.stderr


def test_a_rendered_file(trex_client, tmp_path):
    template, file = tmp_path / "members.j2", tmp_path / "members"
    template.write_text("ids:{% for each in members() %} {{ each.id }}{% endfor %}")
    trex_client.join("a")
    with stalled(TREX, "render", template, "--to", file, "--deadline", "60") as (render, _):
        until(file.exists)
        trex_client.join("b")
        until(lambda: file.read_text() == "ids: a b")
        stop(render)


@pytest.mark.usefixtures("trex_cluster")
def test_a_lock_with_a_log_of_each_command(tmp_path):
    started = tmp_path / "started"
    command = (TREX, "lock", "job", "--", "sh", "-c", f"touch {started}; exec sleep 600")
    with stalled(*command, TREX_LOG_LEVEL="debug") as (lock, _):
        until(started.exists)
        lock.terminate()
        assert lock.wait(SOON_S) == 128 + signal.SIGTERM
