"""Backup, salvage and restore of a service and of a ``Machine`` of the user's, with real voters."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from tests.admin.restoring import PATIENT, in_a_new_life, refusal, salvaged, state_in
from tests.admin.with_machine import Counter, running
from tests.helpers.command import Ran
from tests.helpers.releases import SECOND, check_out, environment_of
from tests.voters.here import no_archive
from trex_paxos.core.metadata.calls import ServiceCall, encode_request, split_state
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.request_errors import Unauthorized
from trex_paxos.core.seed import split_seed
from trex_paxos.core.snapshot import DIGEST_BYTES
from trex_paxos.service import command, current
from trex_paxos.service.machine import ServiceMachine
from trex_paxos.voters.__main__ import app as trex_voter
from trex_paxos.voters.config import StartError
from trex_paxos.voters.server.archive_process import ArchiveChild
from trex_paxos.voters.storage.machine_file import MACHINE_FILE

COUNTER = "tests.admin.with_machine:Counter"
DIARY = f"{__name__}:Diary"


class Diary:
    entries: list[tuple[int, float]]

    def __init__(self) -> None:
        self.entries = []

    @command
    def note(self) -> None:
        self.entries.append((current.slot, current.time))


class Other(Diary):
    pass


class Lookalike(Counter):
    """Its state begins with one of the built-in machine."""

    START = b"".join(MetadataMachine().snapshot())

    def snapshot(self):
        return [self.START, *super().snapshot()]

    def restore(self, data):
        super().restore(data.removeprefix(self.START))


def diary():
    return ServiceMachine(Diary)


NOTE = encode_request(ServiceCall("note", 1, {}))


def tail_of(seed):
    return seed[len(split_seed(seed)[0]) : -DIGEST_BYTES]


def refuses_other_machines(cluster, *machines):
    for cluster.machine in machines:
        with pytest.raises(StartError):
            cluster.start(1)


@pytest.mark.parametrize("machine", [Counter, Lookalike])
def test_a_backup_of_a_machine_is_restored_without_being_understood(tmp_path, machine):
    backup = tmp_path / "backup"
    with running(tmp_path / "old", 1, machine) as old:
        before = old.submit(b"42")
        (saved,) = old.trex("snapshot", "save", str(backup), "--json", *PATIENT).rows
    assert Ran("snapshot", "verify", str(backup), "--json").rows == [saved]
    assert (saved["machine"], saved["keys"]) == ("machine", None)
    with running(tmp_path / "new", 1, machine, "--seed", str(backup), start=False) as new:
        assert "open_voter(" in new.printed and "trex-voter run" not in new.printed
        assert state_in(tmp_path / "new" / "life.seed") == state_in(backup)
        refuses_other_machines(new, MetadataMachine, diary)
        new.machine = machine
        new.start(1)
        assert new.submit(b"1").startswith(before + b" 1@")


@pytest.mark.full
def test_the_previous_release_saves_the_same_bytes_for_a_machine(tmp_path):
    environment = os.environ | environment_of(check_out(SECOND, tmp_path / "release"))
    with running(tmp_path / "old", 1) as old:
        old.submit(b"42")
        assert old.trex("snapshot", "save", str(tmp_path / "ours"), *PATIENT).code == 0
        save = ("snapshot", "save", str(tmp_path / "theirs"), "--config", str(old.config))
        program = (sys.executable, "-m", "trex_paxos.dashboard.cli", *save, *PATIENT)
        subprocess.run(program, env=environment, cwd=tmp_path, check=True)
    theirs, ours = ((tmp_path / name).read_bytes() for name in ("theirs", "ours"))
    assert tail_of(theirs) == tail_of(ours)  # the slots may differ, by the end of a session
    assert Ran("init", str(tmp_path / "new"), "--seed", str(tmp_path / "theirs")).code == 0
    assert state_in(tmp_path / "new" / "life.seed") == state_in(tmp_path / "ours")


def test_a_backup_of_a_service_is_restored_without_the_class(tmp_path):
    backup = tmp_path / "backup"
    with running(tmp_path / "old", 1, diary) as old:
        old.submit(NOTE)
        assert old.trex("config", "put", "colour", "green", *PATIENT).code == 0
        (saved,) = old.trex("snapshot", "save", str(backup), "--json", *PATIENT).rows
        entries = old.voters[1].replica.machine.instance.entries
    assert Ran("snapshot", "verify", str(backup), "--json").rows == [saved]
    assert (saved["machine"], saved["keys"]) == ("service:Diary", 1)
    with running(tmp_path / "new", 1, diary, "--seed", str(backup), start=False) as new:
        assert f"run --config {new.config} --id N --service MODULE:Diary\n" in new.printed
        life = tmp_path / "new" / "life.seed"
        assert state_in(life) == in_a_new_life(state_in(backup), life)
        assert split_state(state_in(backup))[0].time_ms
        refuses_other_machines(new, MetadataMachine, Counter, lambda: ServiceMachine(Other))
        new.machine = diary
        new.start(1)
        assert new.trex("config", "get", "colour", "--json", *PATIENT).rows[0]["value"] == "green"
        assert new.voters[1].replica.machine.instance.entries == entries != []


@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize(
    ("machine", "write", "option", "wrong"),
    [
        (Counter, b"7", ("--machine", COUNTER), ("--service", DIARY)),
        (diary, NOTE, ("--service", DIARY), ("--service", f"{__name__}:Other")),
    ],
    ids=["machine", "service"],
)
def test_salvaged_slots_beyond_a_snapshot_need_the_class_and_are_never_dropped(
    tmp_path, monkeypatch, has_snapshot, machine, write, option, wrong
):
    monkeypatch.setattr(ArchiveChild, "run", no_archive)
    with running(tmp_path / "old", 1, machine) as old:
        old.submit(write)
        if has_snapshot:
            assert old.trex("snapshot", *PATIENT).code == 0
        old.submit(write)
        state = old.portal.call(lambda: b"".join(old.voters[1].replica.machine.snapshot()))
    seed = salvaged(old)
    assert Ran("snapshot", "verify", seed).code == 0
    assert f"Add {option[0]} MODULE:CLASS" in refusal(tmp_path, "--seed", seed)
    assert "cannot be restored: the data belongs to" in refusal(tmp_path, "--seed", seed, *wrong)
    ran = Ran("init", str(tmp_path / "new"), "--voters", "1", "--seed", seed, *option)
    assert (ran.code, "no acknowledged write is lost" in ran.err) == (0, True), ran.err
    life = tmp_path / "new" / "life.seed"
    assert state_in(life) == in_a_new_life(state, life)

    seed = salvaged(old, machine=machine())  # then the restore needs no class
    assert Ran("init", str(tmp_path / "second"), "--voters", "1", "--seed", seed).code == 0
    life = tmp_path / "second" / "life.seed"
    assert state_in(life) == in_a_new_life(state, life)


@pytest.mark.parametrize(("machine", "has_snapshot"), [(Counter, False), (Lookalike, True)])
def test_the_command_salvages_a_voter_that_has_not_recorded_its_machine(
    tmp_path, monkeypatch, machine, has_snapshot
):
    monkeypatch.setattr(ArchiveChild, "run", no_archive)
    with running(tmp_path / "old", 1, machine) as old:
        if has_snapshot:
            old.submit(b"6")
            assert old.trex("snapshot", *PATIENT).code == 0
        last = old.submit(b"7")
    (tmp_path / "old" / "voter-1" / MACHINE_FILE).unlink()
    seed, option = str(tmp_path / "1.seed"), ("--machine", f"{__name__}:{machine.__name__}")
    save = ("salvage", "--id", "1", "--config", str(old.config), "--out", seed)
    assert Ran(*save, "--service", DIARY, app=trex_voter).code == 1
    for name, early in (("first", ()), ("second", option)):
        assert Ran(*save, *early, app=trex_voter).code == 0
        if not early:
            assert "--machine MODULE:CLASS" in refusal(tmp_path, "--seed", seed)
        ran = Ran("init", str(tmp_path / name), "--seed", seed, *(() if early else option))
        assert ran.code == 0, ran.err
        assert state_in(tmp_path / name / "life.seed").endswith(last)


def test_a_class_that_cannot_be_loaded_is_refused(tmp_path):
    for options, words in (
        (
            ("--machine", "no_such_module:Counter"),
            "could not create a machine: ModuleNotFoundError",
        ),
        (("--machine", DIARY), "use --service"),
        (("--service", "no_such_module:Diary"), "there is no module no_such_module"),
    ):
        assert words in refusal(tmp_path, "--seed", "unread", *options)
    assert Ran("init", str(tmp_path / "new"), "--service", DIARY).code == 2
    assert Ran("init", str(tmp_path / "new"), "--service", DIARY, "--machine", COUNTER).code == 2


def test_a_service_keeps_its_revoked_certificates_in_the_log(tmp_path, monkeypatch):
    monkeypatch.setattr(ArchiveChild, "run", no_archive)
    with running(tmp_path, 1, diary) as cluster:
        assert cluster.trex("cert", "issue", "--role", "writer", "app").code == 0
        cluster.submit(NOTE, "app")
        (row,) = cluster.trex("cert", "revoke", "app", "--json", *PATIENT).rows
        assert row["revoked"] in cluster.trex("config", "get", "trex/revoked", *PATIENT).out
        cluster.stop(1)
        cluster.start(1)
        with pytest.raises(Unauthorized, match="revoked"):
            cluster.submit(NOTE, "app")
    assert not (tmp_path / "voter-1" / "revoked.json").exists()
