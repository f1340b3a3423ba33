"""``trex snapshot restore`` with a running cluster."""

import os
import pty
import re
import shlex
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.add_ons.service.testing.test_services import Dice
from tests.cli.keyfiles.test_rollback import PLAN
from tests.helpers.command import TREX, Ran, patient, run, trex
from tests.helpers.waiting import SOON_S
from trex_paxos.cli import restore as command
from trex_paxos.cli.keyfiles import bulk
from trex_paxos.client import do
from trex_paxos.core.seed import encode_seed, split_seed
from trex_paxos.core.snapshot import decode_snapshot, encode_snapshot
from trex_paxos.core.wire.messages import Genesis
from trex_paxos.testing.blocking import open_cluster_blocking

SAVED = {"app/changed": "old secret", "app/gone": "1", "other": "1"}
SPOILT = {"app/changed": "new secret", "app/new": "1", "other": "2"}


@pytest.fixture
def client(trex_cluster, tmp_path, monkeypatch):
    """A client of a cluster that has gone from SAVED, which is in the file "backup", to SPOILT."""
    monkeypatch.chdir(tmp_path)
    client = trex_cluster.client(deadline_s=SOON_S)
    client.txn(then=[do.put(*each) for each in SAVED.items()])
    save()
    client.txn(then=[do.delete("app/gone"), *(do.put(*each) for each in SPOILT.items())])
    return client


def save(*words):
    assert Ran("snapshot", "save", "backup", *words).code == 0


def restore(*words, **options):
    return Ran("snapshot", "restore", *words, **options)


def keys(client):
    return {each.key: each.value for each in client.list()}


def undo(said):
    ran = Ran(*shlex.split(re.search("To undo this, run: trex (.*)", said)[1]), "--yes")
    assert ran.code == 0, ran.err


def meanwhile(monkeypatch, write):
    """Call ``write`` after the command has compared, and before it writes."""
    saving = command.Restore._save
    monkeypatch.setattr(command.Restore, "_save", lambda *given: (saving(*given), write()))


def fill(client, count, value):
    for first in range(0, count, 2000):
        numbers = range(first, min(count, first + 2000))
        client.txn(then=[do.put(f"many/{number:05}", value) for number in numbers])


class Operator:
    """The command as a process, with a terminal for its input."""

    def __init__(self, stack, *words):
        self._keyboard, terminal = pty.openpty()
        stack.callback(os.close, self._keyboard)
        self.process = subprocess.Popen(
            [TREX, "snapshot", "restore", *words, "--deadline", str(SOON_S)],
            stdin=terminal, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True,
        )  # fmt: skip
        os.close(terminal)
        stack.enter_context(self.process)
        stack.callback(self.process.kill)
        self.said = ""

    def reads(self, text):
        while not self.said.endswith(text):
            letter = self.process.stderr.read(1)
            assert letter, self.said
            self.said += letter

    def answers(self, text):
        self.reads("[y/N] ")
        os.write(self._keyboard, f"{text}\n".encode())

    def ends(self):
        self.said += self.process.stderr.read()
        return self.process.wait()


@pytest.fixture
def operator():
    with ExitStack() as stack:
        yield lambda *words: Operator(stack, *words)


def test_keys_come_back_while_leases_and_locks_stay_and_the_printed_command_undoes_it(client):
    lease = client.grant(600_000).slot
    client.put("leader", "me", lease=lease)
    client.join("held", lease=lease)
    with client.lock("job", ttl_ms=600_000) as lock:
        ran = restore("backup", "--yes", "--members")
        assert ran.code == 0 and ran.err.endswith("3 keys written and 1 key deleted\n")
        assert [claim.token for claim in client.locks()] == [lock.token]
    assert keys(client) == SAVED | {"leader": "me"}
    assert [member.id for member in client.members()] == ["held"]
    assert len({client.get(key).slot for key in SAVED}) == 1, "in one transaction"
    assert 'changed "app/changed"' in ran.out and "secret" not in ran.out + ran.err
    assert restore("backup").err == "Nothing differs\n"
    undo(ran.err)
    assert keys(client) == SPOILT | {"leader": "me"}


def test_the_undo_has_the_same_reach(client):
    client.join("app/1", weight=2)
    ran = restore("backup", "--yes", "--prefix", "app/", "--members", "--json")
    rows = {row.get("key") or row["member"]: row for row in ran.rows}
    assert rows["app/changed"]["new"] == "old secret" and rows["app/1"]["old"]["weight"] == 2
    assert all(row["slot"] for row in rows.values())
    assert (keys(client), len(client.members())) == (SAVED | {"other": "2"}, 0)
    client.put("other", "3")
    undo(ran.err)
    assert (keys(client), len(client.members())) == (SPOILT | {"other": "3"}, 1)


def test_a_dry_run_changes_nothing_and_logs_no_values(client):
    client.join("a")
    with client.lock(command.LOCK, ttl_ms=600_000):
        ran = restore("backup", "--dry-run", "--yes", "--members")
    assert ran.code == 1 and ran.out.splitlines() == [
        'removed "app/new"', 'changed "app/changed"', 'added "app/gone"', 'changed "other"',
        'removed member "a"',
    ]  # fmt: skip
    assert keys(client) == SPOILT and not list(Path().glob("before-*"))
    assert restore("backup", "--dry-run", "--prefix", "same/").code == 0
    assert restore("missing", "--dry-run").code == 2


def test_a_terminal_gets_the_values(client):
    client.join("a")
    screen, terminal = os.openpty()
    with os.fdopen(screen, "rb", buffering=0) as shown, os.fdopen(terminal, "wb"):
        words = ("backup", "--dry-run", "--members", "--deadline", str(SOON_S))
        assert trex("snapshot", "restore", *words, stdout=terminal).returncode == 1
        plan = shown.read(4000)
    assert b'+"app/changed" = "old secret"' in plan and b'-member "a" = {"address": null' in plan


@pytest.mark.parametrize("what", ["changed", "added", "removed", "member"])
def test_a_prefix_that_matches_other_names_needs_force(client, what):
    client.put("app-dev/a", "saved")
    client.put("app-same/a", "saved")
    save()
    client.put("app/changed", "newer")
    {
        "changed": lambda: client.put("app-dev/a", "newer"),
        "added": lambda: client.delete("app-dev/a"),
        "removed": lambda: client.put("app-dev/b", "newer"),
        "member": lambda: client.join("app-dev/1"),
    }[what]()
    before = keys(client), len(client.members())
    words = ("backup", "--yes", "--members", "--prefix", "app")
    ran = restore(*words)
    assert ran.code == 1 and "'app' also matches 'app-dev/', so nothing" in ran.err
    assert restore(*words, "--dry-run").code == 2
    assert (keys(client), len(client.members())) == before and not list(Path().glob("before-*"))
    ran = restore(*words, "--force")
    assert ran.code == 0 and restore("backup", "--members").err == "Nothing differs\n"
    undo(ran.err)
    assert (keys(client), len(client.members())) == before


def test_the_force_for_another_clusters_file_does_not_widen_the_prefix(client):
    client.put("app-dev/a", "1")
    with open_cluster_blocking() as other:
        save("--config", str(other.config_path))
    ran = restore("backup", "--yes", "--force", "--prefix", "app")
    assert ran.code == 1 and "'app-dev/'" in ran.err and "add --force" not in ran.err
    assert restore("backup", "--yes", "--force", "--prefix", "app/").code == 0
    assert keys(client) == {"app-dev/a": "1", "other": "2"}


def test_each_run_says_that_its_file_undoes_only_that_run(client):
    first = restore("backup", "--yes", "--prefix", "app")
    client.put("app/changed", "between")
    second = restore("backup", "--yes", "--prefix", "app")
    assert "undoes only this run" in second.err and "--force" not in second.err
    undo(second.err)
    assert keys(client) == SAVED | {"app/changed": "between", "other": "2"}
    undo(first.err)
    assert keys(client) == SPOILT


def test_without_a_terminal_it_needs_yes(client):
    ran = restore("backup", stdin=b"y\n")
    assert ran.code == 1 and "add --yes" in ran.err
    assert restore("backup", "--yes", "--prefix", "").code == 2
    assert keys(client) == SPOILT and not list(Path().glob("before-*"))
    assert restore("-", "--yes", stdin=Path("backup").read_bytes()).code == 0
    assert keys(client) == SAVED


def test_nothing_changes_if_the_undo_cannot_be_saved(client, tmp_path, monkeypatch):
    (tmp_path / "gone").mkdir()
    monkeypatch.chdir(tmp_path / "gone")
    (tmp_path / "gone").rmdir()
    ran = restore(str(tmp_path / "backup"), "--yes")
    assert ran.code == 3 and "Nothing was changed, because before-restore-" in ran.err
    assert keys(client) == SPOILT


def test_a_second_operator_waits_and_then_sees_what_the_first_has_done(client, operator):
    first = operator("backup")
    first.reads("[y/N] ")
    assert "Counters go back" in first.said and "half done" not in first.said
    impatient = restore("backup", "--yes", "--deadline", "2")
    assert impatient.code == 1 and "was not free" in impatient.err
    second = operator("backup")
    second.reads(f"pid {first.process.pid}\n")
    first.answers("y")
    assert (first.ends(), second.ends()) == (0, 0)
    assert second.said.endswith("Nothing differs\n") and keys(client) == SAVED


def test_the_default_answer_is_no(client, operator):
    fill(client, 2100, "new")
    asked = operator("backup")
    asked.answers("")
    assert asked.ends() == 1 and "This takes 2 transactions" in asked.said
    assert len(keys(client)) == 2103


def test_a_command_that_has_lost_its_lock_stops(client, operator):
    asked = operator("backup")
    asked.reads("[y/N] ")
    client.revoke(next(iter(client.locks(command.LOCK))).lease)
    assert asked.ends() == 1 and asked.said.endswith("Nothing was changed\n")


KILLED = """
import os, signal
from trex_paxos.cli.__main__ import app
from trex_paxos.cli.keyfiles import bulk

async def once(*given, transact=bulk._transact):
    await transact(*given)
    os.kill(os.getpid(), signal.SIGKILL)

bulk._transact = once
app(["snapshot", "restore", "backup", "--yes"])
"""


def test_a_killed_restore_is_finished_by_a_repeat_and_undone_by_its_first_backup(client):
    fill(client, 3000, "new")
    before = keys(client)
    killed = subprocess.run(
        [TREX.with_name("python"), "-c", KILLED], capture_output=True, text=True, timeout=SOON_S
    )
    assert killed.returncode == -9 and len(SAVED) < len(keys(client)) < len(before)
    assert restore("backup", "--yes", "--deadline", str(SOON_S)).code == 0
    assert keys(client) == SAVED
    undo(killed.stderr)
    assert keys(client) == before


def test_a_busy_key_is_named_and_left(client, monkeypatch):
    meanwhile(monkeypatch, lambda: client.put("other", "3"))
    ran = restore("backup", "--yes")
    assert ran.code == 0 and "somebody wrote them meanwhile: 'other'" in ran.err
    assert ran.err.endswith("2 keys written and 1 key deleted\n")
    assert keys(client) == SAVED | {"other": "3"}


def test_keys_that_are_written_one_after_another_cost_no_further_attempts(client, monkeypatch):
    fill(client, 2100, "new")
    attempts, transact = [], bulk._transact

    async def contested(own, planned, slots):
        attempts.append(planned[-1].key)
        assert len(attempts) <= 2, "one for each part"
        await own.put(planned[-1].key, "busy")
        return await transact(own, planned, slots)

    monkeypatch.setattr(bulk, "_transact", contested)
    assert restore("backup", "--yes").code == 0
    assert keys(client) == SAVED | dict.fromkeys(attempts, "busy")


@pytest.mark.parametrize(
    "write",
    [do.update("a", state="draining"), do.put("ring/spread", "none"), do.put("ring-plans/a", PLAN)],
    ids=["drain", "setting", "plan"],
)
def test_rings_stay_if_somebody_changes_them_meanwhile(client, monkeypatch, write):
    client.join("a")
    save()
    client.txn(then=[do.update("a", weight=2), do.put("ring/spread", "zone")])
    meanwhile(monkeypatch, lambda: client.txn(then=[write]))
    ran = restore("backup", "--yes", "--members")
    assert ran.code == 1 and "the rings are not fully restored" in ran.err
    assert [member.weight for member in client.members()] == [2]


def test_another_clusters_file_needs_force_and_without_an_id_the_genesis_decides(client):
    Path("own").write_bytes(split_seed(Path("backup").read_bytes())[0])
    with open_cluster_blocking() as other:
        other.client(deadline_s=SOON_S).put("theirs", "1")
        save("--config", str(other.config_path))
    Path("foreign").write_bytes(split_seed(Path("backup").read_bytes())[0])
    for file in ("backup", "foreign"):
        ran = restore(file, "--yes")
        assert ran.code == 1 and "from another cluster" in ran.err and keys(client) == SPOILT
    assert restore("backup", "--yes", "--force").code == 0 and keys(client) == {"theirs": "1"}
    assert restore("own", "--yes").code == 0 and keys(client) == SAVED


def test_a_file_from_before_the_voters_started_again_needs_force(client):
    data, tail = split_seed(Path("backup").read_bytes())
    old = decode_snapshot(data)
    genesis = Genesis(old.genesis.voters, tuple(each ^ 1 for each in old.genesis.incarnations))
    pieces = encode_snapshot(old.slot, old.chain, genesis, old.sessions, [old.machine])
    Path("backup").write_bytes(b"".join(encode_seed(pieces, tail)))
    ran = restore("backup", "--yes")
    assert ran.code == 1 and keys(client) == SPOILT
    assert "another history" in ran.err and "docs/recovery.md" in ran.err
    ran = restore("backup", "--yes", "--force", "--prefix", "o")
    assert ran.code == 1 and "also matches" in ran.err and keys(client) == SPOILT
    assert restore("backup", "--yes", "--force").code == 0 and keys(client) == SAVED


@pytest.mark.usefixtures("client")
def test_the_users_own_code_is_refused_in_the_cluster_and_in_the_file():
    with open_cluster_blocking(service=Dice) as other:
        there = ("--config", str(other.config_path))
        ran = restore("backup", "--yes", "--force", *there)
        assert ran.code == 1 and "The cluster runs the service" in ran.err
        save(*there)
    ran = restore("backup", "--yes", "--force")
    assert ran.code == 1 and "backup is from the service" in ran.err and "--go-back" in ran.err


@pytest.mark.trex(voters=3)
def test_a_save_without_a_majority_names_a_salvage_that_works(client, trex_cluster):
    survivor = trex_cluster.leader()
    for voter in {1, 2, 3} - {survivor}:
        trex_cluster.stop(voter)
    ran = patient("snapshot", "save", "late", until=lambda ran: "no quorum" in ran.err)
    assert ran.code == 4 and not Path("late").exists()
    trex_cluster.stop(survivor)
    advice = re.search("`trex-voter (salvage .*)`", ran.err)[1]
    words = advice.replace("ID", str(survivor)).replace("FILE", str(Path.cwd() / "late")).split()
    salvaged = run("-m", "trex_paxos.voters", *words)
    assert salvaged.returncode == 0, salvaged.stderr
    trex_cluster.start(1, 2, 3)
    assert restore("backup", "--yes").code == restore("late", "--yes").code == 0
    assert keys(client) == SPOILT
