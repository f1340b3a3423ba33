"""Revoking certificates in a cluster with a ``Machine`` of the user's, with real voters."""

from __future__ import annotations

import json
import shutil
import time
from collections import Counter
from contextlib import suppress

import anyio
import pytest

from tests.admin.with_machine import running
from tests.voters.here import SOON_S, no_archive
from trex_paxos.cli.commands import revoke
from trex_paxos.client.driver.connection import ask_voter
from trex_paxos.core.request_errors import Unauthorized
from trex_paxos.core.wire.messages import SnapshotChunk, SnapshotRequest, StatusRequest
from trex_paxos.health.gather.revoked import ask_lists
from trex_paxos.listeners.source.catchup import CatchupConnection, CatchupError
from trex_paxos.listeners.source.voter_set import Voters
from trex_paxos.runtime.identity.cluster_file import read_cluster
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.voters.config import voter_paths
from trex_paxos.voters.recovery.restore import format_files
from trex_paxos.voters.server.admin import revocations
from trex_paxos.voters.server.archive_process import ArchiveChild
from trex_paxos.voters.storage.segments import JournalError

WITHOUT_ARCHIVES = pytest.mark.usefixtures("without_archives")
PATIENT = ("--deadline", str(SOON_S))


@pytest.fixture
def without_archives(monkeypatch):
    monkeypatch.setattr(ArchiveChild, "run", no_archive)


def issue(cluster, role="writer"):
    (row,) = cluster.trex("cert", "issue", "--role", role, "app", "--json").rows
    return row["serial"]


def papers(cluster, name):
    config = read_cluster(cluster.config)[0]
    return config, Credentials(cluster.base / "credentials" / name, config.cluster_id_bytes)


def refuses(cluster, voter):
    config, held = papers(cluster, "app")
    with suppress(Unauthorized):
        anyio.run(ask_voter, config, held, voter, StatusRequest(1), SOON_S)
        return False
    return True


def wait_for_file(cluster, voter):
    """Wait until the voter has a list. It looks for new serials once a second."""
    file, state = cluster.base / f"voter-{voter}" / "revoked.json", cluster.voters[voter].state
    ticks = state.tick + 1000  # of 20 ms, which do not pass while the process stalls
    running = cluster.voters[voter]
    cluster.until(voter, lambda: running._clients.revoked or running.state.tick > ticks)
    assert file.exists()


@WITHOUT_ARCHIVES
def test_a_revocation_is_in_force_at_once_and_after_a_restart(tmp_path):
    with running(tmp_path, 1) as cluster:
        serial = issue(cluster)
        before = cluster.submit(b"1", "app")
        ran = cluster.trex("cert", "revoke", "app", "--json", *PATIENT)
        assert (ran.rows, ran.err) == ([{"revoked": serial, "slot": None}], "")
        assert refuses(cluster, 1)
        cluster.stop(1)
        cluster.start(1)
        assert refuses(cluster, 1)
        assert cluster.submit(b"2").rpartition(b" ")[0] == before, "the machine saw nothing"
        assert cluster.trex("cert", "show", "app", "--json").rows[0]["state"] == "revoked"
        renewed = cluster.trex("cert", "renew", "--all", "--json").rows
        assert "app" not in [row["name"] for row in renewed]

        cluster.stop(1)
        (tmp_path / "voter-1" / "revoked.json").write_bytes(b'["\xff')
        with pytest.raises(JournalError, match=r"revoked\.json: .* damaged.* Replace"):
            cluster.start(1)
        shutil.copy(tmp_path / "authority" / "revoked.json", tmp_path / "voter-1")
        cluster.start(1)
        assert refuses(cluster, 1)


@WITHOUT_ARCHIVES
def test_a_voter_that_is_down_is_named_and_learns_from_the_others(tmp_path, monkeypatch):
    find = revoke._find_voters  # only the wait for voter 3 is short
    monkeypatch.setattr(revoke, "_find_voters", lambda driver, _: find(driver, SOON_S))
    with running(tmp_path, 3) as cluster:
        serial = issue(cluster)
        cluster.submit(b"1", "app")
        cluster.stop(3)
        config, admin = papers(cluster, "admin")
        assert anyio.run(ask_lists, config, admin, [1], SOON_S, [serial]) == {1: {serial}}
        wait_for_file(cluster, 2)  # from voter 1, over a link that was open
        ran = cluster.trex("cert", "revoke", "app", "--deadline", "0.3")
        assert (ran.code, ran.out) == (4, "")
        assert "Voter 3 has not confirmed" in ran.err
        assert "upgrade" not in ran.err.lower()
        cluster.stop(1, 2)
        cluster.start(1, 2, 3)  # they pass on what they read from their disks
        wait_for_file(cluster, 3)
        assert refuses(cluster, 3)
        assert cluster.trex("cert", "revoke", "app", *PATIENT).code == 0


def test_a_new_disk_learns_from_the_others(tmp_path):
    with running(tmp_path, 3) as cluster:
        issue(cluster)
        cluster.submit(b"1")
        assert cluster.trex("cert", "revoke", "app", *PATIENT).code == 0
        cluster.stop(3)
        shutil.rmtree(tmp_path / "voter-3")
        config = read_cluster(cluster.config)[0]
        format_files(voter_paths(config, 3, tmp_path), config.cluster_id_bytes, 3)
        cluster.start(3)
        ran = cluster.trex("voters", "replace", "3", *PATIENT)
        assert ran.code == 0, ran.err
        wait_for_file(cluster, 3)
        assert refuses(cluster, 3)


def test_the_archive_refuses_it_too(tmp_path):
    async def serves(name):
        config, held = papers(cluster, name)
        archive = CatchupConnection(config, held, Counter(), {}, frozenset, lambda: Voters(config))
        try:
            reply = await archive.ask(1, SnapshotRequest(1, 0))
            return isinstance(reply, SnapshotChunk) or "may not" not in reply.reason
        except CatchupError:
            return False
        finally:
            await archive.hang_up()

    def wait_until(holds):
        ends_s = time.monotonic() + SOON_S
        while not holds():
            assert time.monotonic() < ends_s
            tick = cluster.voters[1].state.tick
            cluster.until(1, lambda tick=tick: cluster.voters[1].state.tick > tick + 2)

    with running(tmp_path, 1) as cluster:
        issue(cluster, "listener")
        wait_until(lambda: anyio.run(serves, "app"))
        assert cluster.trex("cert", "revoke", "app", *PATIENT).code == 0
        wait_until(lambda: anyio.run(serves, "listener") and not anyio.run(serves, "app"))


@WITHOUT_ARCHIVES
def test_a_voter_that_cannot_store_it_is_named_by_the_command_and_the_doctor(tmp_path, monkeypatch):
    monkeypatch.setattr("trex_paxos.health.gather.revoked.ASK_S", SOON_S)
    monkeypatch.setattr("trex_paxos.health.gather.probes.STATUS_S", SOON_S)
    monkeypatch.setattr("trex_paxos.health.gather.probes._ask_archive", archive_answers)
    with running(tmp_path, 3) as cluster:
        serial = issue(cluster)
        cluster.submit(b"1")
        in_the_way = tmp_path / "voter-2" / "revoked.json"
        in_the_way.mkdir()
        ran = cluster.trex("cert", "revoke", "app", *PATIENT)
        assert ran.code == 1
        assert f"Voter 2 has not confirmed: {in_the_way} cannot be written" in ran.err
        assert "2 of 3 voters have confirmed" in ran.err
        ran = cluster.trex("doctor", "--seconds", "1.2", "--json")
        found = [each for each in json.loads(ran.out) if "still accepts" in each["words"]]
        assert [(each["subject"], each["level"]) for each in found] == [("voter 2", "bad")]
        assert f"trex cert revoke {serial}" in found[0]["advice"]
        in_the_way.rmdir()
        wait_for_file(cluster, 2)
        assert refuses(cluster, 2)


async def archive_answers(*_):
    return ""


@WITHOUT_ARCHIVES
def test_an_admin_can_revoke_itself(tmp_path, monkeypatch):
    async def after_voter_1(config, held, place, request, deadline_s):
        voter = place.id
        if voter != 1:  # it hears of it from voter 1 first
            await anyio.to_thread.run_sync(wait_for_file, cluster, voter)
        return await ask_voter(config, held, voter, request, deadline_s)

    with running(tmp_path, 3) as cluster:
        cluster.submit(b"1")
        monkeypatch.setattr("trex_paxos.health.gather.revoked.ask_any_way", after_voter_1)
        ran = cluster.trex("cert", "revoke", "admin", *PATIENT)
        assert ran.code == 0, ran.err


@WITHOUT_ARCHIVES
def test_only_an_admin_revokes_and_only_serials_within_the_limit(tmp_path, monkeypatch):
    def ask(name, *serials):
        return anyio.run(ask_lists, *papers(cluster, name), [1], SOON_S, serials)[1]

    monkeypatch.setattr(revocations, "SERIALS_IN_FILE_MAX", 2)
    with running(tmp_path, 1) as cluster:
        issue(cluster)
        assert "needs the role admin" in str(ask("app", "ab"))
        assert "hexadecimal" in str(ask("admin", "AB"))
        assert "at most 2" in str(ask("admin", "a", "b", "c"))
        assert ask("app") == frozenset()
        assert ask("admin", "a", "b") == ask("admin", "a") == {"a", "b"}
