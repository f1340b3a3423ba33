"""The list of revoked certificates: commands at the same time, and serials that leave it."""

from __future__ import annotations

import json
import re
import shlex
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import anyio
import pytest
from msgspec.structs import replace

from tests.admin.with_machine import Counter, running
from tests.helpers.command import trex
from tests.helpers.damage import as_before_the_check
from tests.voters.here import SOON_S, no_archive
from trex_paxos.admin import authority
from trex_paxos.admin.cluster_init import init_cluster
from trex_paxos.cli.commands import revoke
from trex_paxos.client import Client
from trex_paxos.client.driver.driver import Driver
from trex_paxos.core.access import REVOKED_KEY, Grant, revoked_text
from trex_paxos.core.access.pruning import SERIALS_IN_KEY_MAX
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.health.gather import revoked
from trex_paxos.health.gather.replies import evidence_of
from trex_paxos.health.judge import certificates
from trex_paxos.runtime.identity.cluster_file import read_cluster
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.testing import open_cluster
from trex_paxos.voters import Rejected, do
from trex_paxos.voters.server import status
from trex_paxos.voters.server.archive_process import ArchiveChild

DAY_S = 86400
PATIENT = ("--deadline", str(SOON_S))
UNKNOWN = "f" * 40
BOTH_MACHINES = pytest.mark.parametrize("machine", [MetadataMachine, Counter])


@pytest.fixture(autouse=True)
def without_archives(monkeypatch):
    monkeypatch.setattr(ArchiveChild, "run", no_archive)


def authority_of(base):
    return authority.read_authority(base, read_cluster(base / "cluster.toml")[0])


def issue(cluster, name, days=1):
    folder = cluster.base / "credentials" / name
    return authority_of(cluster.base).issue(Grant(name, "reader"), folder, days).serial


def revokes(cluster, *names):
    for name in names:
        ran = cluster.trex("cert", "revoke", name, *PATIENT)
        assert ran.code == 0, ran.err


def listed(cluster):
    (row,) = cluster.trex("config", "get", REVOKED_KEY, "--json", *PATIENT).rows
    return set(json.loads(row["value"]))


def put_list(cluster, serials):
    file = cluster.base / "list.json"
    file.write_text(revoked_text(frozenset(serials)))
    ran = cluster.trex("config", "put", REVOKED_KEY, "--file", str(file), *PATIENT)
    assert ran.code == 0, ran.err


def in_file(cluster, voter):
    return set(json.loads((cluster.base / f"voter-{voter}" / "revoked.json").read_text()))


def set_clocks(monkeypatch, here_days, voters_days):
    """Put the clock of the command ahead, and the clock that the voters report."""
    later = SimpleNamespace(time=lambda: time.time() + here_days * DAY_S)
    monkeypatch.setattr(revoke, "time", later)
    monkeypatch.setattr(status, "wall_ms", lambda: int((time.time() + voters_days * DAY_S) * 1000))


@pytest.mark.full
@BOTH_MACHINES
def test_many_revocations_at_the_same_time_all_succeed(tmp_path, machine):
    def run(name):
        return trex("cert", "revoke", name, "--config", cluster.config, *PATIENT)

    names = [f"m{number}" for number in range(24)]
    with running(tmp_path, 1, machine) as cluster, ThreadPoolExecutor(len(names)) as pool:
        serials = {issue(cluster, name) for name in names}
        assert [(each.returncode, each.stderr) for each in pool.map(run, names)] == [(0, "")] * 24
        assert (in_file(cluster, 1) if machine is Counter else listed(cluster)) == serials
        assert authority_of(tmp_path).revoked() == serials


def test_a_revocation_that_loses_the_race_keeps_the_winner(tmp_path, monkeypatch):
    async def after_another(client, key, slot, text):
        if len(winners) < 12:
            winners.add(f"{len(winners):x}")
            await client.put(key, revoked_text(frozenset(winners)))
        return await cas(client, key, slot, text)

    winners, cas = set(), Client.cas
    monkeypatch.setattr(Client, "cas", after_another)
    with running(tmp_path, 1, MetadataMachine) as cluster:
        serial = issue(cluster, "app")
        monkeypatch.setattr(revoke, "PAUSE_S_MAX", 0)
        with monkeypatch.context() as patch:
            patch.setattr(revoke, "WRITES_MAX", 2)
            ran = cluster.trex("cert", "revoke", "app", *PATIENT)
        assert (ran.code, "nothing was revoked" in ran.err) == (1, True)
        revokes(cluster, "app")
        assert listed(cluster) == winners | {serial}


def test_a_certificate_that_is_renewed_meanwhile_is_revoked_too(tmp_path, monkeypatch):
    def save_after_renewal(*arguments):
        renewed.extend(authority_of(tmp_path).renew(tmp_path, (), None) if not renewed else ())
        save(*arguments)

    renewed, save = [], revoke._save
    monkeypatch.setattr(revoke, "_save", save_after_renewal)
    with running(tmp_path, 1, MetadataMachine) as cluster:
        old = issue(cluster, "app")
        revokes(cluster, "app")
        (new,) = (holder.serial for folder, holder in renewed if folder.name == "app")
        assert listed(cluster) == {old, new}


def test_an_expired_serial_leaves_and_its_holder_stays_out(tmp_path, monkeypatch):
    with running(tmp_path, 1, MetadataMachine) as cluster:
        gone, valid, late = (
            issue(cluster, *each) for each in (("gone", 1), ("valid", 30), ("late", 1))
        )
        revokes(cluster, "gone", "valid", UNKNOWN)
        set_clocks(monkeypatch, 9, 9)
        revokes(cluster, "late")
        assert listed(cluster) == {valid, UNKNOWN, late}
        revokes(cluster, "gone")
        assert listed(cluster) == {valid, UNKNOWN, late}, "a connection of `late` may be open"
        assert gone in json.loads((tmp_path / "authority" / "revoked.json").read_text())
        (tmp_path / "authority" / "revoked.json").write_text("[]")  # as 0.5.0 may
        renewed = cluster.trex("cert", "renew", "--all", "--json").rows
        assert {row["name"] for row in renewed} == {"admin", "listener", "voter-1"}


def test_no_serial_leaves_by_one_wrong_clock(tmp_path, monkeypatch):
    with running(tmp_path, 1, MetadataMachine) as cluster:
        serial = issue(cluster, "app")
        revokes(cluster, "app")
        for days in ((400, 0), (0, 400)):
            set_clocks(monkeypatch, *days)
            revokes(cluster, UNKNOWN)
            assert listed(cluster) == {serial, UNKNOWN}


def test_no_serial_leaves_while_a_voter_is_down(tmp_path, monkeypatch):
    with running(tmp_path, 3, MetadataMachine) as cluster:
        serial = issue(cluster, "app")
        revokes(cluster, "app")
        cluster.stop(3)
        set_clocks(monkeypatch, 9, 9)
        find = revoke._find_voters  # only the wait for voter 3 is short
        monkeypatch.setattr(revoke, "_find_voters", lambda driver, _: find(driver, 5))
        revokes(cluster, UNKNOWN)
        assert listed(cluster) == {serial, UNKNOWN}


def test_expired_serials_leave_the_files_of_all_voters_for_good(tmp_path, monkeypatch):
    with running(tmp_path, 3) as cluster:
        serial = issue(cluster, "app")
        cluster.submit(b"1")
        revokes(cluster, "app")
        set_clocks(monkeypatch, 9, 9)
        assert in_file(cluster, 1) == {serial}
        revokes(cluster, UNKNOWN)
        revokes(cluster, "app")
        for voter, each in cluster.voters.items():
            ticks = each.state.tick + 60  # a voter takes the others' serials once a second
            cluster.until(voter, lambda each=each, ticks=ticks: each.state.tick > ticks)
            assert in_file(cluster, voter) == {UNKNOWN}


def test_the_doctor_warns_of_a_long_list_and_its_advice_shortens_it(tmp_path, monkeypatch):
    def warning():
        config, folder = read_cluster(cluster.config)[0], tmp_path / "credentials" / "admin"
        found = anyio.run(revoke._find_voters, Driver(config, folder), SOON_S)
        serials = anyio.run(revoked.revoked_if_known, config, folder, found)
        known = replace(evidence_of(config, found), revoked_serials=serials)
        return next(certificates.revocations(known), None)

    monkeypatch.setattr(revoked, "ASK_S", SOON_S)
    monkeypatch.setattr(certificates, "SERIALS_IN_KEY_MAX", 6)
    with running(tmp_path, 1, MetadataMachine) as cluster:
        serials = [issue(cluster, name) for name in "abc"]
        put_list(cluster, serials[:2])
        assert warning() is None
        put_list(cluster, serials)
        (tmp_path / "authority" / "revoked.json").write_text(json.dumps(serials))  # as by 0.5.0
        ran = cluster.trex("doctor", "--seconds", "1.2", "--json")
        (found,) = (each for each in json.loads(ran.out) if "revoked" in each["words"])
        assert (found["level"], "3 of at most 6" in found["words"]) == ("warn", True)
        set_clocks(monkeypatch, 9, 9)
        advised = shlex.split(re.search("`trex (.*?)`", found["advice"])[1])
        assert cluster.trex(*advised, *PATIENT).code == 0
        assert listed(cluster) == set()


async def test_a_malformed_list_is_refused_before_it_is_proposed():
    async with open_cluster() as cluster:
        admin = await cluster.client()
        with pytest.raises(Rejected, match="must be a JSON array"):
            await admin.put(REVOKED_KEY, "1a2b3c")
        with pytest.raises(Rejected, match="must be a JSON array"):
            await admin.txn(then=[do.put(REVOKED_KEY, "1a2b3c")])
        assert await admin.get(REVOKED_KEY) is None


@pytest.mark.parametrize("has_revoked", [True, False])
def test_the_doctor_fails_for_a_damaged_list_and_its_advice_repairs_it(
    tmp_path, monkeypatch, has_revoked
):
    def doctor():
        ran = cluster.trex("doctor", "--seconds", "1.2", "--json")
        return ran.code, [each for each in json.loads(ran.out) if REVOKED_KEY in each["words"]]

    monkeypatch.setattr(revoked, "ASK_S", SOON_S)
    monkeypatch.chdir(tmp_path)
    with running(tmp_path, 1, MetadataMachine) as cluster:
        serials = {issue(cluster, "app")} if has_revoked else set()
        revokes(cluster, *serials)
        with as_before_the_check():
            assert cluster.trex("config", "put", REVOKED_KEY, "1a2b3c", *PATIENT).code == 0
        assert "`trex doctor` says how" in cluster.trex("cert", "revoke", UNKNOWN, *PATIENT).err
        code, found = doctor()
        assert (code, [each["level"] for each in found]) == (1, ["bad"])
        from_file, empty = map(shlex.split, re.findall("`trex (.*?)`", found[0]["advice"]))
        assert (tmp_path / from_file[-1]).exists() == has_revoked
        assert cluster.trex(*(from_file if has_revoked else empty), *PATIENT).code == 0
        assert listed(cluster) == serials
        assert doctor()[1] == []


def test_a_full_list_is_named(tmp_path):
    with running(tmp_path, 1, MetadataMachine) as cluster:
        put_list(cluster, (f"{each:040x}" for each in range(SERIALS_IN_KEY_MAX)))
        ran = cluster.trex("cert", "revoke", UNKNOWN, *PATIENT)
        assert (ran.code, "nothing was revoked: the list is full" in ran.err) == (1, True)


@pytest.mark.parametrize("name", [authority.NEEDED_FILE, authority.REVOKED_FILE])
def test_a_damaged_file_of_the_authority_holds_up_no_revocation(tmp_path, name):
    with running(tmp_path, 1, MetadataMachine) as cluster:
        serial, file = issue(cluster, "app"), tmp_path / "authority" / name
        file.write_bytes(b'["\xff')
        ran = cluster.trex("cert", "revoke", "app", *PATIENT)
        assert listed(cluster) == {serial}
        assert ran.code == 1 and "The voters have the revocation" in ran.err
        assert f"{file} is damaged" in ran.err
        file.unlink()
        revokes(cluster, "app")
        assert authority_of(tmp_path).revoked() == {serial}


def test_commands_at_the_same_time_lose_nothing_in_the_authority(tmp_path):
    def work(voter):
        name = f"voter-{voter}"
        opened[voter].issue(Grant(name, "voter"), tmp_path / "credentials" / name)
        opened[voter].issue(Grant("shared", "reader"), tmp_path / "credentials" / "shared")
        opened[voter].save_revoked(frozenset({f"{voter:x}"}))

    _, config = init_cluster(tmp_path, 1, [], None, "new")
    opened = {voter: authority_of(tmp_path) for voter in range(2, 8)}
    with ThreadPoolExecutor(len(opened)) as pool:
        list(pool.map(work, opened))
    assert set(authority_of(tmp_path).keys.public) == {1, *opened}
    assert authority_of(tmp_path).revoked() == {f"{voter:x}" for voter in opened}
    Credentials(tmp_path / "credentials" / "shared", config.cluster_id_bytes)  # its key fits


def test_copies_that_cannot_be_listed_do_not_count_as_missing(tmp_path):
    init_cluster(tmp_path, 1, [], None, "new")
    opened, issued = authority_of(tmp_path), tmp_path / "authority" / "issued"
    issued.rename(tmp_path / "away")
    issued.symlink_to(issued)  # unlike a lack of permission, this also stops root
    with pytest.raises(OSError, match="symbolic links"):
        opened.save_revoked(frozenset({"ab"}))


def test_a_command_waits_for_its_turn_but_not_for_ever(tmp_path, monkeypatch):
    init_cluster(tmp_path, 1, [], None, "new")
    monkeypatch.setattr(authority, "LOCK_WAIT_S", 0.05)
    other = authority_of(tmp_path)
    for change in (
        lambda: other.issue(Grant("app", "reader"), tmp_path / "app"),
        lambda: other.renew(tmp_path, (), None),
        lambda: other.rotate(tmp_path, voter=True, stream=True),
        lambda: other.spread_keys(tmp_path),
        lambda: other.save_revoked(frozenset({"ab"})),
    ):
        with authority_of(tmp_path)._turn(), pytest.raises(ConfigError, match="another `trex`"):
            change()
        change()
