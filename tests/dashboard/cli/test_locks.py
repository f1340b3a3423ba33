"""``trex lock``, ``trex elect`` and ``trex locks`` with a real voter."""

import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.credentials import folder
from tests.dashboard.cli.test_cli import Ran, patient
from tests.dashboard.one_voter import one_voter
from tests.voters.here import SOON_S
from trex_paxos.dashboard.cli import common
from trex_paxos.dashboard.cli.commands import locks
from trex_paxos.dashboard.cli.commands.locks import LOST
from trex_paxos.voters import connect_blocking


@pytest.fixture
def client(tmp_path, monkeypatch):
    """A client of the cluster that ``trex`` uses."""
    with (
        one_voter(tmp_path, monkeypatch) as cluster,
        connect_blocking(cluster, folder(cluster), deadline_s=SOON_S) as opened,
    ):
        yield opened


@pytest.fixture
def beside():
    """Does something while ``trex`` runs."""
    with ThreadPoolExecutor() as pool:
        yield pool.submit


@pytest.fixture
def said(tmp_path):
    """A pipe that commands write to, and a function that waits for what they wrote."""
    pipe = tmp_path / "said"
    os.mkfifo(pipe)
    return pipe


def test_a_command_runs_while_its_lock_is_held(client, tmp_path):
    out = tmp_path / "out"
    script = f'echo "$TREX_FENCING_TOKEN" "$@" > {out}; exit 3'
    ran = Ran("lock", "--ttl", "5", "l", "--deadline", "9", "--", "sh", "-c", script, "-", "--ttl")
    assert (ran.code, ran.err) == (3, "")
    token, argument = out.read_text().split()
    assert argument == "--ttl"
    with client.lock("l") as lock:
        assert lock.token > int(token) > 0
        never = ("--", "touch", str(tmp_path / "never"))
        ran = patient("lock", "l", *never, until=lambda ran: "not free" in ran.err)
        assert ran.code == common.NO_QUORUM and "The command was not started" in ran.err
        assert not (tmp_path / "never").exists()
        (row,) = Ran("locks", "--json").rows
        shown = {"kind": "lock", "name": "l", "token": lock.token, "waiting": False}
        assert shown.items() <= row.items()
    assert Ran("lock", "l", "--", str(tmp_path / "missing")).code == 127
    assert Ran("lock", "l", "--", str(tmp_path)).code == 126
    assert Ran("locks").err.strip() == "Nobody holds a lock or an election"


def test_the_one_elected_is_shown_and_a_signal_is_passed_on(client, beside, said):
    def stop():
        said.read_text()
        (claim,) = client.elections()
        os.kill(os.getpid(), signal.SIGTERM)
        return claim.value

    value = beside(stop)
    script = f'trap "exit 7" TERM; echo > {said}; while :; do sleep 0.05; done'
    ran = Ran("elect", "e", "--value", "here", "--", "sh", "-c", script)
    assert (ran.code, ran.err, value.result()) == (7, "", "here")
    assert len(client.elections()) == 0


@pytest.mark.slow
def test_a_command_hears_that_its_lock_was_lost(client, beside, said):
    def lose():
        said.read_text()
        client.revoke(client.locks().rows[0].lease)

    lost = beside(lose)
    ran = Ran("lock", "l", "--", "sh", "-c", f"echo > {said}; exec sleep 60")
    lost.result()
    assert ran.code == LOST and "'l' was lost. The command gets SIGTERM" in ran.err


@pytest.mark.slow
def test_what_the_command_started_hears_it_too(client, beside, said, monkeypatch):
    monkeypatch.setattr(locks, "_has_terminal", lambda: False)
    child = f'trap "echo ended > {said}; exit" TERM; echo > {said}; while :; do sleep 0.05; done'

    def lose():
        said.read_text()
        client.revoke(client.locks().rows[0].lease)
        return said.read_text()

    lost = beside(lose)
    assert Ran("lock", "l", "--", "sh", "-c", f"({child}); true").code == LOST
    assert lost.result() == "ended\n"


@pytest.mark.usefixtures("client")
def test_a_lease_that_is_too_short_is_refused_in_words():
    ran = Ran("lock", "l", "--ttl", "0.3", "--", "true")
    assert ran.code == common.USAGE and "a lease of 300 ms is too short" in ran.err


@pytest.mark.slow
def test_a_signal_ends_the_wait_and_the_claim(client, beside):
    def stop():
        while len(client.locks()) < 2:
            pass
        os.kill(os.getpid(), signal.SIGTERM)

    with client.lock("l"):
        stopped = beside(stop)
        ran = Ran("lock", "l", "--", "true")
        stopped.result()
        assert ran.code == 128 + signal.SIGTERM and "was not started" in ran.err
        assert len(client.locks()) == 1


@pytest.mark.slow
def test_a_command_ends_when_whoever_holds_its_lock_is_killed(client, said):
    script = (
        f'trap "echo ended > {said}; exit" TERM; echo ready > {said}; while :; do sleep 0.05; done'
    )
    command = [sys.executable, "-m", "trex_paxos.dashboard.cli", "lock", "l", "--ttl", "1"]
    with subprocess.Popen([*command, "--", "sh", "-c", script]) as ran:
        assert said.read_text() == "ready\n"
        ran.kill()
        assert said.read_text() == "ended\n"
    with client.lock("l") as lock:
        assert lock.held


@pytest.mark.usefixtures("client")
def test_the_command_inherits_the_global_options(tmp_path, monkeypatch):
    config = os.environ["TREX_CONFIG"]
    credentials = os.environ.get("TREX_CREDENTIALS") or f"{Path(config).parent}/credentials/admin"
    monkeypatch.delenv("TREX_CONFIG")
    monkeypatch.delenv("TREX_CREDENTIALS", raising=False)
    shell = ("sh", "-c", f'echo "$TREX_CONFIG $TREX_CREDENTIALS" > {tmp_path}/seen')
    ran = Ran("--config", config, "lock", "l", "--credentials", credentials, "--", *shell)
    assert ran.code == 0, ran.err
    assert (tmp_path / "seen").read_text().split() == [config, credentials]
