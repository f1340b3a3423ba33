"""`trex init --like`: a new cluster with the addresses and the certificates of an old one."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
from contextlib import nullcontext

import pytest
from msgspec.structs import replace

from tests.helpers.command import Ran
from tests.helpers.releases import RELEASES, check_out, environment_of
from trex_paxos import connect_blocking
from trex_paxos.admin import successor
from trex_paxos.admin.authority import read_authority, read_holders, serials_of
from trex_paxos.admin.cluster_init import file_of, init_cluster
from trex_paxos.core.access import REVOKED_KEY, Grant, revoked_text
from trex_paxos.core.cluster import JournalConfig, ListenersConfig, TimingConfig
from trex_paxos.core.metadata.commands import ConfigPut, encode_command
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.seed import LIFE_SLOTS, SeedTail, encode_seed
from trex_paxos.core.sessions import NO_SESSIONS
from trex_paxos.core.snapshot import encode_snapshot
from trex_paxos.core.wire.messages import Era, Eras, Genesis, Seat
from trex_paxos.runtime.identity.cluster_file import read_cluster
from trex_paxos.runtime.identity.credentials import etcd_hosts
from trex_paxos.voters import ConfigError, Unauthorized, open_voter_blocking
from trex_paxos.voters.recovery.restore import read_life

SOON_S = 60
STANDARD = {"admin", "listener", "voter-1", "voter-2", "voter-3"}


class Old:
    """The folder of a stopped cluster of three voters."""

    def __init__(self, tmp_path):
        self.base, self.new = tmp_path / "old", tmp_path / "new"
        self.path, self.config = init_cluster(self.base, 3, [], None, "shop")
        self.authority = read_authority(self.base, self.config)

    def issue(self, grant, days=None, out=None, **more):
        folder = out or self.base / "credentials" / grant.name
        return self.authority.issue(grant, folder, days, **more).serial

    def serials(self, name):
        return serials_of(self.base, name, self.config.cluster_id_bytes)

    def backup(self, revoked=(), eras=None, cluster_id=None):
        machine = MetadataMachine()
        machine.apply(7, encode_command(ConfigPut(REVOKED_KEY, revoked_text(frozenset(revoked)))))
        genesis = Genesis((1, 2, 3), (1, 1, 1))
        pieces = encode_snapshot(7, bytes(32), genesis, NO_SESSIONS, machine.snapshot(), eras)
        tail = SeedTail(cluster_id or self.config.cluster_id_bytes, "shop")
        path = self.base.parent / "backup"
        path.write_bytes(b"".join(encode_seed(pieces, tail)))
        return "--seed", str(path)

    def like(self, *more):
        before = files_in(self.base)
        ran = Ran("init", str(self.new), "--like", str(self.base), *more)
        assert files_in(self.base) == before
        return ran


@pytest.fixture
def old(tmp_path):
    return Old(tmp_path)


def files_in(folder):
    return {each: each.is_file() and each.read_bytes() for each in folder.rglob("*")}


def holders(base):
    config, _ = read_cluster(base / "cluster.toml")
    return {path.parent.name: each for path, each in read_holders(base, config.cluster_id_bytes)}


def grants(base):
    return {name: holder.grant for name, holder in holders(base).items()}


def test_settings_and_certificates_are_taken_over(old, tmp_path):
    first = replace(old.config.voters[0], listen_host="127.0.0.1", journal_directory='j "ü" \\')
    config = replace(
        old.config,
        voters=(first, *old.config.voters[1:]),
        stream=replace(old.config.stream, mode="unicast"),
        timing=TimingConfig(tick_ms=30),
        journal=JournalConfig(snapshots_kept=5),
        listeners=ListenersConfig(http="unix:http.sock"),
    )
    old.path.write_text(file_of(config))
    old.issue(Grant("billing", "writer", ("everything/",)))
    old.issue(Grant("billing", "writer", ("billing/",), ("shared/",)), days=7)
    old.issue(Grant("node", "writer", ("cache/",), follows=True))
    old.issue(Grant("kube", "writer"), for_etcd=True)
    old.issue(Grant("gate", "admin"), for_etcd=True, hosts=["localhost", "127.0.0.1"])
    old.issue(Grant("far", "reader"), out=tmp_path / "elsewhere")
    odd = old.issue(Grant("..", "reader"), out=tmp_path / "odd")
    with pytest.raises(ConfigError, match="contains a slash"):
        old.issue(Grant("fleet/web-1", "reader"), out=tmp_path / "slash")
    (old.base / "authority" / "ca.key").unlink()
    ran = old.like()
    assert (ran.code, ran.out) == (0, f"{old.new / 'cluster.toml'}\n"), ran.err
    made, _ = read_cluster(old.new / "cluster.toml")
    assert made == replace(config, cluster_id=made.cluster_id) != config
    apart = {"far": Grant("far", "reader"), odd: Grant("..", "reader")}
    assert grants(old.new) == grants(old.base) | apart
    hosts = [etcd_hosts(old.new / "credentials" / name) for name in ("far", "kube", "gate")]
    assert hosts == [None, (), ("localhost", "127.0.0.1")]
    billing = holders(old.new)["billing"]
    assert (billing.not_after_s - billing.not_before_s) // 86400 == 7
    assert all(f"{old.new / 'credentials' / name}: to " in ran.err for name in grants(old.new))
    assert "'billing' also had" in ran.err and " ONLY" in ran.err and "is empty" in ran.err


def test_revoked_and_expired_holders_are_left_out_and_named(old, monkeypatch):
    names = ("in-backup", "in-authority", "at-voter", "forgiven")
    serials = {name: old.issue(Grant(name, "writer")) for name in names}
    old.issue(Grant("forgiven", "writer"))
    old.issue(Grant("twice", "writer"))
    newest = old.issue(Grant("twice", "writer", ("less/",)))
    old.issue(Grant("guest", "reader"), days=1)
    old.authority.save_revoked(frozenset({serials["in-authority"], newest}))
    (old.base / "voter-2").mkdir()
    (old.base / "voter-2" / "revoked.json").write_text(f'["{serials["at-voter"]}"]')
    revoked = {serials["in-backup"], serials["forgiven"]}
    revoked |= old.serials("listener") | old.serials("admin")
    later = type("Later", (), {"time": staticmethod(lambda: time.time() + 2 * 86400)})
    monkeypatch.setattr(successor, "time", later)
    ran = old.like(*old.backup(revoked))
    assert set(grants(old.new)) == STANDARD - {"listener"} | {"forgiven"}
    assert len(list((old.new / "authority" / "issued").iterdir())) == 5
    needed = read_authority(old.new, read_cluster(old.new / "cluster.toml")[0]).revoked_until()
    assert {needed[each] for each in revoked} == {0}, "they may leave the restored list"
    for name in ("in-backup", "in-authority", "at-voter", "twice", "listener"):
        assert f"'{name}' gets no certificate: it was revoked" in ran.err
    assert "'guest' gets no certificate: it expired" in ran.err and "'admin' was REVOKED" in ran.err


@pytest.mark.parametrize("has_folders", [True, False])
def test_a_folder_gets_no_wider_rights_than_it_had(old, tmp_path, has_folders):
    wider = {
        "admin-too": ("admin",),
        "unlimited": ("writer",),
        "reads-all": ("writer", ("a/",)),
        "writes-more": ("writer", ("a/", "b/"), ("a/",)),
    }
    had = {name: Grant(name, "writer", ("a/",), ("a/", "b/")) for name in wider}
    had["follows"], wider["follows"] = Grant("follows", "reader"), ("listener",)
    for name, rights in wider.items():
        old.issue(had[name])
        old.issue(Grant(name, *rights), out=tmp_path / name)
    had["renewed"] = Grant("renewed", "writer", ("a/",))
    old.issue(had["renewed"])
    old.authority.save_revoked(frozenset({old.issue(had["renewed"])}))
    old.issue(Grant("widened", "writer", ("a/",)))
    old.issue(Grant("widened", "writer", ("a/", "b/")))
    had["widened"] = Grant("widened", "writer", ("a/", "b/") if has_folders else ("a/",))
    if not has_folders:
        shutil.rmtree(old.base / "credentials")
    ran = old.like()
    assert {name: each for name, each in grants(old.new).items() if name not in STANDARD} == had
    assert "--out to `trex cert issue --role admin admin-too`" in ran.err
    assert "'renewed' had a certificate that was REVOKED" in ran.err


@pytest.mark.parametrize("is_same_cluster", [True, False])
def test_the_voters_are_those_of_the_backup(old, is_same_cluster):
    old.issue(Grant("voter-4", "voter"))
    seats = (Seat(1, 1), Seat(3, 1), Seat(4, 1, bytes(32), "127.0.0.4", 7001, 7002, 7003))
    other = None if is_same_cluster else bytes(range(16))
    ran = old.like(*old.backup(eras=Eras(Era(2, 5, 4, seats)), cluster_id=other), "--name", "b")
    made, _ = read_cluster(old.new / "cluster.toml")
    assert made.name == "b" and made.voter_ids == ((1, 3, 4) if is_same_cluster else (1, 2, 3))
    assert set(grants(old.new)) == {"admin", "listener", *(f"voter-{n}" for n in made.voter_ids)}
    assert ("Voter 2 of the old cluster file is left out" in ran.err) is is_same_cluster
    assert ("from a different cluster" in ran.err) is not is_same_cluster
    assert ("Voter 4 was added or moved" in ran.err) is is_same_cluster


@pytest.mark.parametrize("evidence", ["seed file", "snapshot", "running voter", "corrupt seed"])
def test_a_second_restore_continues_above_the_first(old, tmp_path, monkeypatch, evidence):
    monkeypatch.setattr("trex_paxos.cli.commands.cluster.OLD_S", SOON_S)
    old.path.write_text(file_of(replace(old.config, voters=old.config.voters[:1])))
    monkeypatch.setattr("trex_paxos.cli.commands.cluster.slot_of_clock", lambda _: 0)  # too slow
    seed, second = old.backup(), tmp_path / "second"

    def first_slot(base):
        return read_life(base / "life.seed", read_cluster(base / "cluster.toml")[0]).snapshot.slot

    assert old.like(*seed, "--format").code == 0
    assert first_slot(old.new) == LIFE_SLOTS
    # The operator's copy of the restored cluster's directory has only one kind of evidence.
    copy = shutil.copytree(old.new, tmp_path / "copy")
    if evidence != "snapshot":
        shutil.rmtree(copy / "voter-1")
    if evidence == "corrupt seed":
        (copy / "life.seed").write_bytes(b"corrupt")
    elif evidence != "seed file":
        (copy / "life.seed").unlink()
    is_running = evidence == "running voter"
    if not is_running:
        shutil.rmtree(copy / "credentials")  # so that nothing waits for the stopped voter
    with open_voter_blocking(old.new / "cluster.toml", 1) if is_running else nullcontext():
        ran = Ran("init", str(second), "--like", str(copy), *seed)
    assert ran.code == 0, ran.err
    if evidence == "corrupt seed":
        assert "Pass --after-slot" in ran.err
    else:
        assert first_slot(second) == 2 * LIFE_SLOTS and "Warning" not in ran.err


def test_what_cannot_be_taken_over_writes_nothing(old):
    def refused(code, why, *more):
        ran = old.like(*more)
        assert (ran.code, why in ran.err, old.new.exists()) == (code, True, False), ran.err

    refused(2, "Omit --voters", "--voters", "5")
    assert Ran("init", str(old.base), "--like", str(old.base)).code == 1
    old.path.write_text(old.path.read_text().replace('"voter-1"', f'"{old.base}/voter-1"'))
    refused(1, "--format would write", "--format")
    (old.base / "authority" / "revoked.json").write_text("[")
    refused(1, "revoked.json")
    (old.base / "authority" / "issued" / "1.pem").write_text("damaged")
    refused(1, "1.pem")
    shutil.rmtree(old.base / "authority")
    refused(1, "no certificate can be read")
    old.path.unlink()
    refused(1, "there is no")


def test_the_old_cluster_may_be_named_by_its_file_or_its_authority(old):
    for place in (old.path, old.base / "authority"):
        assert successor.read_old(place).config == old.config


def test_revocations_that_cannot_be_read_are_not_dropped(old):
    revoked = old.base / "authority" / "revoked.json"
    revoked.unlink(missing_ok=True)
    revoked.symlink_to(revoked)  # a loop fails even for root
    with pytest.raises(ConfigError, match=r"revoked\.json"):
        successor.read_old(old.base)


def test_an_application_goes_on_after_a_restore_and_a_revoked_one_does_not(tmp_path, monkeypatch):
    monkeypatch.setattr("trex_paxos.cli.commands.cluster.OLD_S", SOON_S)
    monkeypatch.setattr("trex_paxos.health.gather.revoked.ASK_S", SOON_S)
    base, new, backup = tmp_path / "old", tmp_path / "new", str(tmp_path / "backup")
    assert Ran("init", str(base), "--voters", "1", "--format").code == 0
    path = base / "cluster.toml"
    config = ("--config", str(path))
    for name in ("billing", "thief", "late"):
        issue = ("cert", "issue", name, "--role", "writer", "--prefix", "billing/")
        assert Ran(*issue, *config).code == 0
    with open_voter_blocking(path, 1), connect_blocking(path, deadline_s=SOON_S) as admin:
        admin.put("billing/rate", "7")
        assert Ran("cert", "revoke", "thief", *config, "--deadline", "60").code == 0
        assert Ran("snapshot", "save", backup, *config, "--deadline", "60").code == 0
        assert Ran("cert", "revoke", "late", *config, "--deadline", "60").code == 0
        (base / "authority" / "revoked.json").unlink()  # as if revoked from another machine
        ran = Ran("init", str(new), "--like", str(base), "--seed", backup, "--format")
    assert ran.code == 0 and "still answers" in ran.err, ran.err
    assert set(grants(new)) == {"admin", "listener", "voter-1", "billing"}
    path = new / "cluster.toml"
    with open_voter_blocking(path, 1):
        with connect_blocking(path, new / "credentials" / "billing", deadline_s=SOON_S) as client:
            assert client.get("billing/rate").value == "7"
            client.put("billing/rate", "8")
            with pytest.raises(Unauthorized):
                client.put("secrets/a", "1")
        with pytest.raises(ConfigError, match="another cluster"):
            connect_blocking(path, base / "credentials" / "billing")


@pytest.mark.full
@pytest.mark.parametrize(
    "release", [pytest.param(RELEASES[0], marks=pytest.mark.long), RELEASES[1]]
)
def test_the_authority_of_an_earlier_release_is_taken_over(tmp_path, release):
    checkout, base = check_out(release, tmp_path / "release"), tmp_path / "old"
    module = "trex_paxos.dashboard.cli" if (checkout / "src").is_dir() else "dashboard.cli"
    variables = os.environ | environment_of(checkout) | {"TREX_CONFIG": str(base / "cluster.toml")}
    for words in (
        ("init", str(base), "--voters", "3"),
        ("cert", "issue", "billing", "--role", "writer", "--prefix", "billing/"),
    ):
        subprocess.run(
            [sys.executable, "-m", module, *words], env=variables, cwd=tmp_path, check=True
        )
    assert Ran("init", str(tmp_path / "new"), "--like", str(base)).code == 0
    assert grants(tmp_path / "new") == grants(base) and set(grants(base)) == STANDARD | {"billing"}
