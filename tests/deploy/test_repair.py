"""The decisions and file edits of deploy/install/repair, without any server.

tests/e2e/docs/test_recovery_commands.py runs the commands themselves.
"""

from __future__ import annotations

import io
import json
import os
import subprocess
from pathlib import Path

import pytest
from repair import __main__ as command_line
from repair import console, files, machines, rings, ssh, trex, voters
from repair.cluster_file import ClusterFile
from repair.console import Refusal, RepairError
from repair.machines import Delivery
from repair.on_server import aside, journal
from repair.on_server.reply import read_reply, write_reply

from trex_paxos.admin.cluster_init import cluster_file
from trex_paxos.core.cluster import parse_cluster

HOSTS = [f"trex{number}" for number in range(1, 6)]


@pytest.fixture
def cluster():
    text = cluster_file("trex", HOSTS, range(7400, 7417), data=Path("/data"), listen_host="0.0.0.0")
    return ClusterFile(text.replace('host = "trex3"', "# rack 12\nhost = 'trex3'  # leased"))


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.setattr(files, "HOME", tmp_path)
    monkeypatch.setattr(files, "CLUSTER", tmp_path / "cluster")
    monkeypatch.setattr(files, "CREDENTIALS", tmp_path / "cluster/credentials")
    monkeypatch.setattr(machines, "PATH", tmp_path / "machines")
    monkeypatch.setattr(console, "tasks", [])
    monkeypatch.setenv("APP", "app1")
    (files.CREDENTIALS / "listener").mkdir(parents=True)
    return tmp_path


def comments(text):
    return [line.partition("#")[2] for line in text.splitlines() if "#" in line]


def test_edits_of_the_cluster_file_keep_its_comments(cluster):
    moved = cluster.with_voter(cluster.voter(3).on("fd00::6"))
    grown = moved.with_voter(cluster.voter(1).numbered(12).on("trex7"))
    assert comments(grown.text) == comments(cluster.text)
    parsed = parse_cluster(grown.text, "edited")
    assert parsed.voter(3).host == "fd00::6"
    assert (parsed.voter(12).directory, parsed.voter(12).bind_host) == ("/data/voter-12", "0.0.0.0")
    assert grown.voter(3).address == "[fd00::6]:7407"

    shrunk = grown.without_voter(3)
    assert parse_cluster(shrunk.text, "edited").voter_ids == (1, 2, 4, 5, 12)
    assert "# rack 12" in shrunk.text


def test_a_moved_voter_does_not_listen_on_the_old_machines_address(cluster):
    own = 'listen_host = "10.0.0.1"\nhttp = "10.0.0.1:8000"\nhealth = "127.0.0.1:8001"'
    voter = ClusterFile(cluster.text.replace('listen_host = "0.0.0.0"', own, 1)).voter(1)
    settings = voter.on("trex6").settings
    found = [settings[key] for key in ("listen_host", "http", "health")]
    assert found == ["0.0.0.0", "trex6:8000", "127.0.0.1:8001"]


def test_a_layout_that_cannot_be_edited_is_rejected():
    inline = ClusterFile('cluster_id = "ab"\nvoters = [{id = 1, host = "a"}, {id = 2, host = "b"}]')
    with pytest.raises(RepairError, match="cannot edit"):
        inline.with_voter(inline.voter(2).on("c"))


def test_a_confirmation_counts_only_for_its_own_cluster_and_kinds(monkeypatch):
    works, full = Refusal("works", "It works."), Refusal("space", "It is full.")
    monkeypatch.setenv("ANYWAY", "aaaaaaaa_works")
    console.refuse_unless_confirmed("a" * 32, [works])
    with pytest.raises(RepairError, match=r"It works\.\n.*ANYWAY=bbbbbbbb_works before"):
        console.refuse_unless_confirmed("b" * 32, [works])
    with pytest.raises(RepairError, match=r"It is full\.\n.*ANYWAY=aaaaaaaa_works_space before"):
        console.refuse_unless_confirmed("a" * 32, [full])


@pytest.mark.usefixtures("home")
def test_a_missing_list_starts_with_what_the_install_page_has_sent():
    (files.CREDENTIALS / "backup").mkdir()
    for delivery in ("trex1 trex voter-1", "web1 trex web", "web1 root web"):
        machines.record(Delivery(*delivery.split()))
    listed = [" ".join(each) for each in machines.read()]
    assert listed == ["app1 trex listener", "app1 trex-backup backup", "web1 root web"]


@pytest.mark.usefixtures("home")
def test_a_machine_that_is_left_out_stays_off_the_list(monkeypatch):
    web = Delivery("web1", "trex", "web")
    machines.record(web)
    for answer, words in (("", "Nobody answered"), ("app2\n", "not one of these machines")):
        monkeypatch.setattr("sys.stdin", io.StringIO(answer))
        with pytest.raises(RepairError, match=words):
            machines.review((), machines.read(), asks=True)
    monkeypatch.setattr("sys.stdin", io.StringIO("app1\n"))
    machines.review((), machines.read(), asks=True)
    assert machines.read() == [web]


@pytest.mark.usefixtures("home")
def test_a_stolen_voter_is_removed_before_another_is_added(cluster, monkeypatch, capsys):
    three = cluster.without_voter(4).without_voter(5)
    status = trex.Status(True, dict(enumerate(HOSTS[:3], 1)), *[frozenset()] * 3, "")
    monkeypatch.setattr(ClusterFile, "read", lambda: three)
    monkeypatch.setattr(trex, "status", lambda **_: status)
    monkeypatch.setattr(rings, "take_from", lambda _: None)
    monkeypatch.setattr("sys.stdin", io.StringIO("trex3\n"))
    with pytest.raises(RepairError, match="First run `remove_voters 3`, even if"):
        machines.review(three.voters.values(), machines.read(), asks=True)
    with pytest.raises(RepairError, match="stolen or is gone, continue anyway"):
        voters.remove_voters([3], asks=False)
    assert "voter 3 on trex3" in capsys.readouterr().out
    with pytest.raises(RepairError, match="trex2 already has voter 2"):
        voters.add_voters(["trex6", "trex2"], asks=False)


@pytest.mark.usefixtures("home")
def test_revoked_credentials_are_not_sent(monkeypatch):
    for name in ("stolen", "gone"):
        machines.record(Delivery("web1", "trex", name))
    states = {"listener": "valid", "stolen": "revoked"}
    monkeypatch.setattr(trex, "certificate_states", lambda: states)
    assert [each.name for each in machines.deliverable()] == ["listener"]


@pytest.mark.parametrize("command", ["recover_majority", "send_all"])
def test_a_recovery_that_0_14_0_left_unfinished_is_refused_and_left_alone(home, command, capsys):
    (plan := home / "cluster/plans/recovery.json").parent.mkdir()
    plan.write_text(text := json.dumps({"to_retire": {}, "is_running": False}, indent=2))
    umask = os.umask(0o022)
    try:
        assert command_line.main(command) == 1
    finally:
        os.umask(umask)
    assert "finish or cancel" in capsys.readouterr().err and plan.read_text() == text


def test_a_plan_of_0_14_0_that_only_waits_for_a_lost_machine_blocks_nothing(home):
    (plan := home / "cluster/plans/recovery.json").parent.mkdir()
    plan.write_text(json.dumps({"to_retire": {"4": ["gone"]}, "is_running": True}, indent=2))
    files.refuse_old_plan()
    files.CLUSTER.rename(home / "cluster.next")  # it was interrupted between two renames
    with pytest.raises(RepairError, match="finish or cancel"):
        files.refuse_old_plan()


def test_data_behind_a_link_is_set_aside_on_its_own_disk(tmp_path):
    (real := tmp_path / "disk/voter-1").mkdir(parents=True)
    (link := tmp_path / "voter-1").symlink_to(real)
    for text in ("first", "second"):
        (link / "journal").write_text(text)
        aside.empty(link)
        aside.empty(link)
    assert link.is_symlink() and list(link.iterdir()) == []
    kept = sorted(path.read_text() for path in real.parent.glob("old-*/journal"))
    assert kept == ["first", "second"]


def test_a_reply_is_complete_or_rejected():
    write_reply([b"one\n", b"two"], out := io.BytesIO())
    whole = out.getvalue()
    assert read_reply(b"hello" + whole + b"bye") == b"one\ntwo"
    assert all(read_reply(whole[:length]) is None for length in range(len(whole)))
    assert read_reply(whole.replace(b"\n", b"\r\n")) is None


@pytest.mark.parametrize("broken", ["", "journal", "FENCED"])
def test_a_journal_that_cannot_be_read_is_unusable_and_not_missing(tmp_path, broken):
    directory = tmp_path / "voter"
    if broken:
        directory.mkdir()
    if broken == "FENCED":
        (directory / "journal").mkdir()
        (directory / "journal/1.journal").touch()
    (directory / broken).symlink_to(directory / broken)  # a loop fails even for root
    text = f'cluster_id = "ab"\n[[voters]]\nid = 1\ndirectory = {json.dumps(str(directory))}'
    assert journal.examine(text, 1) == {"state": "unusable", "snapshots": []}


def test_arguments_reach_a_server_as_text(tmp_path):
    directory = tmp_path / "it's $(touch ran); `touch ran`"
    (directory / "snapshots").mkdir(parents=True)
    (snapshot := directory / f"snapshots/{7:016d}.snapshot").touch()
    text = f'cluster_id = "ab"\n[[voters]]\nid = 1\ndirectory = {json.dumps(str(directory))}'
    script = ssh._script(journal.examine, {"text": text, "voter": 1})
    shown = subprocess.check_output(["bash", "-c", script], cwd=tmp_path, input=b"")
    assert json.loads(read_reply(shown)) == {
        "state": "missing",
        "snapshots": [str(snapshot)],
    }
    assert not (tmp_path / "ran").exists()


@pytest.mark.parametrize(
    "words",
    [
        ("replace_voter", "three"),
        ("replace_voter", "3", "trex6; true"),
        ("add_voters", "6"),
        ("add_voters",),
        ("recover_majority", "4=-oOption"),
        ("recover_majority", "4=trex6", "4=trex7"),
        ("restore_backup", "one.backup", "two.backup"),
    ],
)
def test_bad_arguments_are_usage_errors(words, capsys):
    with pytest.raises(SystemExit) as exited:
        command_line.main(*words)
    assert exited.value.code == 2 and f"{words[0]}: error:" in capsys.readouterr().err
