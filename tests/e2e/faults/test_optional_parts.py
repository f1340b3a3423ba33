"""A port, or a library that only a port needs, never ends a voter's archive or a listener."""

import json
import os
import signal

import pytest

from tests.add_ons.etcd.processes import SOON_S, client, cluster, event, ports, start
from tests.helpers.waiting import until
from trex_paxos.dashboard.local import Child

__all__ = ["cluster", "ports"]
pytestmark = pytest.mark.e2e


@pytest.fixture
def damage(tmp_path, monkeypatch):
    """A file that hides starlette from all programs of the test, until the file is deleted."""
    file = tmp_path / "starlette.py"
    file.write_text("raise RuntimeError('starlette is damaged')")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    return file


def start_voter(cluster, *options) -> Child:
    return cluster.start("voter", "trex_paxos.voters", "run", "--id", "1", *options)


def wait_until_alive(port):
    with client(port) as web:
        until(lambda: web.get("/livez").status_code == 200)


def test_the_archive_serves_without_starlette_and_opens_its_port_after_a_repair(
    cluster, ports, damage
):
    voter = start_voter(cluster, f"--health=127.0.0.1:{ports[0]}")
    failure = event(voter, "archive.part.failed")
    assert (failure["level"], failure["part"]) == ("ERROR", "--health")
    assert "starlette is damaged" in failure["why"] and "Traceback" in failure["traceback"]
    event(start(cluster, "--no-store"), "listener.ready")
    damage.unlink()
    wait_until_alive(ports[0])
    assert "voter.archive.ended" not in voter.output


def test_an_archive_restarts_although_the_file_of_tokens_is_gone(cluster, ports):
    tokens = cluster.directory / "tokens"
    tokens.write_text("t" * 32)
    tokens.chmod(0o600)
    addresses = f"--health=127.0.0.1:{ports[0]}", f"--http=127.0.0.1:{ports[1]}"
    voter = start_voter(cluster, *addresses, f"--http-token={tokens}")
    pid = event(voter, "voter.archive.ready")["pid"]
    since = voter.line_count
    tokens.unlink()
    os.kill(pid, signal.SIGKILL)
    event(voter, "voter.archive.ready", since)
    assert str(tokens) in event(voter, "archive.part.failed", since)["why"]
    wait_until_alive(ports[0])


@pytest.mark.parametrize("store", [(), ("--no-store",)], ids=["store", "no store"])
def test_a_listener_follows_without_starlette(store, cluster, ports, damage):
    cluster.start_voters()
    addresses = f"--health=127.0.0.1:{ports[0]}", f"--etcd=127.0.0.1:{ports[1]}"
    listener = start(cluster, *addresses, "--etcd-insecure", *store)
    event(listener, "listener.ready")
    line = listener.wait_for_line('.*"process.output.written".*damaged.*', SOON_S)[0]
    assert json.loads(line)["why"].startswith("Traceback")
    if store:
        assert event(listener, "listener.part.failed")["part"] == "--etcd"
    damage.unlink()
    event(listener, "listener.etcd.ready")
    wait_until_alive(ports[0])
    assert listener.terminate(SOON_S) == 0
