"""``trex voters``: its output, changes of the voters, and its error messages."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import anyio
import anyio.from_thread
import msgspec
import pytest

from tests.helpers.command import Ran, patient
from tests.helpers.credentials import folder
from tests.voters.fake_gateway import FakeCluster
from trex_paxos.admin.authority import read_authority
from trex_paxos.admin.cluster_init import init_cluster
from trex_paxos.cli.commands import voters
from trex_paxos.cli.commands.voters import _Progress
from trex_paxos.client import change_voters
from trex_paxos.client.change_voters import Copied
from trex_paxos.core.cluster import parse_cluster
from trex_paxos.core.seed import LIFE_SLOTS
from trex_paxos.core.wire.crypto import Signer
from trex_paxos.core.wire.messages import Eras, Refusal, RefusalReason


@pytest.fixture
def fake(tmp_path, monkeypatch):
    """Voters 1, 2 and 3, and beside them 4 and 5, which have copied the log; a file that names the
    first three."""
    monkeypatch.setattr(change_voters, "LOOK_S", 0.02)

    async def made() -> FakeCluster:
        return FakeCluster(5)

    with anyio.from_thread.start_blocking_portal() as portal:
        cluster = portal.call(made)
        with portal.wrap_async_context_manager(cluster):
            cluster.vote(1, 2, 3)
            cluster.seats |= {each: cluster.seat(each) for each in (4, 5)}
            cluster.slot = 10_000
            cluster.change = cluster.reseat
            cluster.stopped = lambda voter: portal.call(cluster.stop, voter)
            text = cluster.text.partition("[[voters]]\nid = 4")[0]
            (tmp_path / "cluster.toml").write_text(text)
            monkeypatch.setenv("TREX_CONFIG", str(tmp_path / "cluster.toml"))
            monkeypatch.setenv("TREX_CREDENTIALS", str(folder(cluster.config)))
            yield cluster


def at(fake: FakeCluster, voter: int) -> str:
    return f"127.0.0.1:{fake.config.voter(voter).client_port}"


# --- what it shows ------------------------------------------------------------------------------


def test_the_table_says_how_many_may_fail(fake):
    ran = Ran("voters")
    assert ran.code == 0 and "1  leader" in ran.out and at(fake, 3) in ran.out
    assert "3 voters, any 1 may fail   (era 0, since slot 1)" in ran.out
    assert "committed" in ran.out.splitlines()[0]
    rows = Ran("voters", "--json").rows
    assert rows[0] == {
        "voter": 1, "role": "leader", "address": at(fake, 1), "fixed": 10_000, "behind": 0,
        "heard_ms": 0,
    }  # fmt: skip


def test_voters_of_today_are_shown_not_those_of_the_file(fake):
    fake.vote(3, 4, 5, number=2)
    fake.leader = 4
    fake.stopped(1)
    assert [row["voter"] for row in Ran("voters", "--json").rows] == [3, 4, 5]
    assert {row["voter"] for row in Ran("status", "--json").rows} == {3, 4, 5}
    text = Path(os.environ["TREX_CONFIG"]).read_text().partition("[[voters]]")[0]
    ran = Ran("voters", "--toml")
    assert [n for n in (3, 4, 5) if f"Voter {n} was added or moved" in ran.err] == [4, 5]
    written = parse_cluster(text + ran.out)
    assert written.voter_ids == (3, 4, 5)
    assert written.voter(5).client_port == fake.config.voter(5).client_port


def test_the_tables_keep_every_key_of_a_voter(fake):
    optional = {
        "journal_directory": 'the "fast" disk\\journal',
        "listen_host": "127.0.0.2",
        "http": "127.0.0.1:8081",
        "health": "127.0.0.1:8082",
    }
    first = msgspec.structs.replace(fake.config.voters[0], **optional)
    cluster = msgspec.structs.replace(fake.config, voters=(first, *fake.config.voters[1:]))
    head = Path(os.environ["TREX_CONFIG"]).read_text().partition("[[voters]]")[0]
    assert parse_cluster(head + voters.tables_of(cluster)).voters == cluster.voters


def test_a_dead_voter_is_to_be_started_or_replaced(fake):
    fake.stopped(3)
    out = " ".join(Ran("voters").out.split())
    assert "3 voters, and 1 has failed: no other may fail" in out
    assert "If its disk or machine is lost, replace it: `trex voters replace 3`" in out
    assert "`trex voters replace 3`" in Ran("status").out
    assert (
        "Done: 4 voters, and 1 has failed: no other may fail"
        in Ran("voters", "add", at(fake, 4)).out
    )


def test_a_new_disk_does_not_vote_until_it_is_let(fake):
    fake.seats[3] = fake.seat(3, incarnation=7)
    rows = {row["voter"]: row["role"] for row in Ran("voters", "--json").rows}
    assert rows == {1: "leader", 2: "follower", 3: "learner"}
    assert "does not vote yet. Next: `trex voters replace 3`" in " ".join(Ran("status").out.split())


def test_a_change_under_way_is_shown(fake):
    now = fake.eras.now
    coming = msgspec.structs.replace(now, number=1, first=14_096, slot=10_000, seats=now.seats[:2])
    fake.eras = Eras(now, coming)
    said = "The voters are being changed: from slot 14,096 on voters 1 and 2 vote."
    assert said in Ran("voters").out and said in " ".join(Ran("status").out.split())


def test_no_voter_answers(fake):
    for voter in (1, 2, 3):
        fake.stopped(voter)
    for options in ((), ("--json",), ("--toml",)):
        ran = Ran("voters", *options)
        assert (ran.code, ran.out) == (4, "") and "cannot be reached" in ran.err


# --- changes ------------------------------------------------------------------------------------


def test_add_replace_and_remove(fake):
    ran = Ran("voters", "add", at(fake, 4))
    assert ran.err == "Voter 4 is new. Copied 10,000 of 10,000 slots.\n"
    assert ran.out == "Done: 4 voters, any 1 may fail, as with 3   (era 1, since slot 1,001)\n"
    ran = Ran("voters", "replace", "3", "--by", at(fake, 5))
    assert ran.out.startswith("Done: 4 voters") and fake.eras.now.voters == (1, 2, 4, 5)
    assert Ran("voters", "remove", "4").out.startswith("Done: 3 voters, any 1 may fail   (era 3")
    again = Ran("voters", "remove", "4", "9").out
    assert again.startswith("Nothing to change, as there is no voter 4 or 9: 3 voters")
    rows = Ran("voters", "remove", "5", "--json").rows
    assert [row["voter"] for row in rows] == [1, 2]


def test_replacing_a_disk_twice_removes_nobody(fake):
    fake.seats[3] = fake.seat(3, incarnation=7)
    ran = Ran("voters", "replace", "3")
    assert "Voter 3 has a new disk. Copied" in ran.err and ran.out.startswith("Done: 3 voters")
    assert Ran("voters", "replace", "3").out.startswith("Nothing to change: 3 voters")
    assert len(fake.changes) == 1


@pytest.mark.parametrize(
    ("arguments", "code", "said"),
    [
        (("replace", "9"), 1, "There is no voter 9. The voters are 1, 2, 3"),
        (("replace", "0"), 2, ""),
        (("replace", "x"), 2, ""),
        (("remove",), 2, ""),
        (("remove", "-1"), 2, ""),
        (("add",), 2, ""),
        (("add", "10.0.0.14"), 2, "Use HOST:PORT"),
        (("add", "::1:7402"), 2, "IPv6"),
        (("replace", "3", "--by", "there:0"), 2, "Use HOST:PORT"),
        (("add", "127.0.0.1:1", "--deadline", "2"), 4, "format"),
        (("--json", "remove", "3"), 2, "Put --json after the subcommand"),
        (("promote", "3"), 2, ""),
    ],
)
def test_what_is_wrong_is_said(fake, arguments, code, said):
    ran = Ran("voters", *arguments)
    assert (ran.code, ran.out) == (code, "") and said in " ".join(ran.err.split())
    assert not fake.changes


def test_what_a_voter_says_is_text_in_every_terminal(fake):
    why = "Voter 2 [red]doesn't[/] answer\x1b]0;title\x07. Start it first."
    fake.change = lambda request: Refusal(request.id, RefusalReason.MALFORMED, 1, why)
    ran = Ran("voters", "remove", "3")
    said = "Voter 2 [red]doesn't[/] answer\\x1b]0;title\\x07. Start it first."
    assert (ran.code, ran.err) == (1, f"trex: {said}\n")


def test_an_answer_that_does_not_come_leaves_the_outcome_open(fake):
    fake.change = lambda _: None
    ran = Ran("voters", "remove", "3", "--deadline", "2")
    assert ran.code == 5 and "safe to run the same command again" in ran.err


def test_for_whom_it_waits_is_said_before_the_deadline(fake, monkeypatch):
    monkeypatch.setattr(change_voters, "SAY_S", 0)
    monkeypatch.setattr(voters, "LEADER_S", 0)
    fake.stopped(4)
    ran = patient("voters", "add", at(fake, 4), until=lambda ran: "reached: Conn" in ran.err)
    leader, voter, end = ran.err.splitlines()
    assert leader == "Waiting: no leader was found yet. `trex status` says why"
    assert voter.startswith(f"Waiting: the new voter at {at(fake, 4)} cannot be reached: Conn")
    assert ran.code == 4 and end.startswith("trex: unavailable: the new voter")


def test_interrupted_while_a_voter_copies_nothing_has_changed(fake):
    fake.fixed[4] = 100
    command = [sys.executable, "-m", "trex_paxos.dashboard.cli", "voters", "add", at(fake, 4)]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as ran:
        assert ran.stderr.readline() == "Voter 4 is new. Copied 100 of 10,000 slots.\n"
        ran.send_signal(signal.SIGINT)
        assert "Nothing has changed" in ran.stderr.read()
    assert ran.returncode == 130 and not fake.changes


@pytest.mark.parametrize(
    ("made", "said"), [(False, "The voters may still change."), (True, "The change was made.")]
)
def test_interrupted_after_the_leader_was_asked_it_says_that_the_voters_change(fake, made, said):
    """By Ctrl-C while the leader owes its answer, and while the result is being shown."""

    def change(request):
        if not made:
            os.kill(os.getpid(), signal.SIGINT)
            return None
        fake.status = status
        return fake.reseat(request)

    def status(voter, number):
        del fake.status
        os.kill(os.getpid(), signal.SIGINT)
        return fake.status(voter, number)

    fake.change = change
    ran = Ran("voters", "remove", "3")
    assert (ran.code, ran.out) == (130, "")
    assert ran.err.startswith(f"trex: interrupted. {said} `trex voters` shows who votes"), ran.err


# --- credentials of new voters ------------------------------------------------------------------


def test_a_new_voter_gets_a_key_to_sign_with(tmp_path, monkeypatch):
    path, cluster = init_cluster(tmp_path / "new", 3, [], None, "new")
    monkeypatch.setenv("TREX_CONFIG", str(path))
    known = read_authority(path.parent, cluster).keys.public
    (issued,) = Ran("cert", "issue", "--role", "voter", "voter-4", "--json").rows
    assert issued["name"] == "voter-4"
    keys = read_authority(path.parent, cluster).keys
    assert keys.public.keys() == {1, 2, 3, 4} and known.items() < keys.public.items()
    held = _signs_as(path.parent, cluster, 4)
    assert held == keys.public[4]
    for each in ("admin", "voter-1"):
        assert f'4 = "{held.hex()}"' in (path.parent / f"credentials/{each}/keys.toml").read_text()
    assert Ran("cert", "issue", "--role", "voter", "voter-4").code == 0
    assert _signs_as(path.parent, cluster, 4) == held, "it keeps its key"
    assert "step 1 of 3" in Ran("keys", "rotate").err


def test_a_lost_key_is_made_anew_only_when_asked(tmp_path, monkeypatch):
    path, cluster = init_cluster(tmp_path / "new", 3, [], None, "new")
    monkeypatch.setenv("TREX_CONFIG", str(path))
    before = read_authority(path.parent, cluster).keys.public[3]
    for file in (path.parent / "credentials/voter-3").iterdir():
        file.unlink()
    ran = Ran("cert", "issue", "--role", "voter", "voter-3")
    assert ran.code == 1 and "--new-key to create a new one" in ran.err
    assert Ran("cert", "issue", "--role", "voter", "voter-3", "--new-key").code == 0
    after = read_authority(path.parent, cluster).keys.public[3]
    assert after == _signs_as(path.parent, cluster, 3) != before


@pytest.mark.parametrize("name", ["x", "voter-0", "voter-04", "voter-70000", "voter-٤"])
def test_a_voter_is_called_by_its_id(tmp_path, monkeypatch, name):
    path, _ = init_cluster(tmp_path / "new", 1, [], None, "new")
    monkeypatch.setenv("TREX_CONFIG", str(path))
    ran = Ran("cert", "issue", "--role", "voter", name)
    assert ran.code == 1 and "a voter's name must be voter-N" in ran.err
    assert not (path.parent / "credentials" / name).exists()


def _signs_as(base: Path, cluster, voter: int) -> bytes:
    lines = (base / f"credentials/voter-{voter}/keys.toml").read_text().splitlines()
    secret = next(line for line in lines if line.startswith("signing")).split('"')[1]
    return Signer(bytes.fromhex(secret), cluster.cluster_id_bytes, voter).public


def test_progress_counts_from_the_first_slot_of_a_restored_cluster(capsys):
    _Progress()(Copied(3, 0, LIFE_SLOTS + 4, is_known=True))
    assert capsys.readouterr().err == "Voter 3 has a new disk. Copied 0 of 4 slots.\n"
