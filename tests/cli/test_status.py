"""``trex status``, ``doctor`` and ``voters``: their deadline and their credentials."""

from __future__ import annotations

import re
import shutil

import pytest

from tests.cli.clusters import fake, portal  # noqa: F401 - fixtures
from tests.helpers.command import Ran
from tests.helpers.credentials import folder
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.runtime.identity.cluster_file import reading_credentials

# ruff: noqa: F811 - the fixtures
DOCTOR = ("doctor", "--seconds", "1.2")


@pytest.mark.parametrize("command", ["status", "voters"])
def test_the_deadline_limits_the_wait_for_silent_voters(fake, command):
    fake.silent = {1, 2, 3, 4, 5}
    ran = Ran(command, "--deadline", "0.05", "--json")
    assert ran.code == 4 and re.search(r" in -?0\.", ran.out + ran.err)


@pytest.mark.parametrize(
    "command", [("status",), ("voters",), ("leader",), ("config", "get", "a"), DOCTOR]
)
def test_a_revoked_certificate_is_no_reason_to_retry(fake, portal, command):
    portal.call(fake.stop, 2)
    fake.revoked = True
    ran = Ran(*command)
    assert ran.code == 1 and "was revoked" in " ".join((ran.out + ran.err).split())


@pytest.mark.parametrize("command", [("status",), ("voters",), DOCTOR])
def test_on_a_voters_machine_its_credentials_are_used(fake, tmp_path, monkeypatch, command):
    monkeypatch.delenv("TREX_CREDENTIALS")
    assert "credentials/admin" in Ran("status").err
    shutil.copytree(folder(fake.config, "voter-2"), tmp_path / "credentials" / "voter-2")
    ran = Ran(*command, "--json")
    assert "credentials/admin" not in ran.out + ran.err
    assert "follower" in ran.out or "leads, ballot" in ran.out
    assert "credentials/admin" in Ran("config", "put", "a", "1").err


def test_credentials_that_were_named_are_never_replaced(tmp_path, monkeypatch):
    monkeypatch.delenv("TREX_CREDENTIALS", raising=False)
    for name in ("app", "listener", "voter-2", "admin"):
        (made := tmp_path / "credentials" / name).mkdir(parents=True)
        (made / "node.key").touch()
        assert reading_credentials(tmp_path, None) == made
    assert reading_credentials(tmp_path, tmp_path / "missing") == tmp_path / "missing"
    monkeypatch.setenv("TREX_CREDENTIALS", str(tmp_path / "missing"))
    assert reading_credentials(tmp_path, None) == tmp_path / "missing"


def test_status_fails_at_once_after_the_majority_was_killed(tmp_path, monkeypatch):
    with LocalCluster(tmp_path, voters=3) as cluster:
        monkeypatch.setenv("TREX_CONFIG", str(cluster.config_path))
        cluster.start_voters()
        for voter in cluster.voter_ids:
            cluster.voter(voter).wait_for_line(r"voter\.ready", 60)
        assert Ran("config", "put", "a", "1", "--deadline", "60").code == 0
        (row,) = Ran("leader", "--json", "--deadline", "60").rows
        for voter in set(cluster.voter_ids) - {row["leader"]}:
            cluster.voter(voter).kill()
        ran = Ran("status")
    assert ran.code == 4, ran.out


def test_on_a_listeners_machine_commands_read_with_its_credentials(tmp_path, monkeypatch):
    monkeypatch.delenv("TREX_CREDENTIALS", raising=False)
    monkeypatch.setenv("TREX_DEADLINE", "60")
    with LocalCluster(tmp_path, voters=1) as cluster:
        cluster.start_voters()
        monkeypatch.setenv("TREX_CONFIG", str(cluster.config_path))
        assert Ran("members", "join", "web-7").code == Ran("config", "put", "a", "1").code == 0
        machine = tmp_path / "machine"
        shutil.copytree(cluster.credentials("listener"), machine / "credentials" / "listener")
        monkeypatch.setenv("TREX_CONFIG", shutil.copy(cluster.config_path, machine))
        assert "web-7" in Ran("members").out
        for command in ("ring", "ring list", "ring owner a", "config get a", "leader", "locks"):
            ran = Ran(*command.split())
            assert ran.code == 0, (command, ran.err)
        assert "credentials/admin" in Ran("members", "leave", "web-7").err
