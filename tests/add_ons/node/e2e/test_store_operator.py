"""What docs/add-ons/changing-ring.md tells an operator, with processes of the guide's store."""

from __future__ import annotations

import json
import re
import signal
import sqlite3
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from tests.add_ons.node.e2e.ledger import SOON_S, answer, send
from tests.admin.with_machine import running
from tests.conftest import ROOT
from tests.e2e.harness import Child, kill_all
from tests.helpers.command import Ran, advised, said
from tests.helpers.waiting import until
from trex_paxos import connect_blocking
from trex_paxos.admin.ports import PortBlock
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.health.gather import probes

PAGE = ROOT / "docs" / "add-ons" / "changing-ring.md"
KEYS = [f"key-{number}" for number in range(30)]


class Nodes:
    """The nodes of the ring "s". Each has a short name, and a disk that is named by the test."""

    def __init__(self, folder, ports, monkeypatch):
        self.folder, self.monkeypatch = folder, monkeypatch
        self.ports = dict(zip("abcde", ports, strict=False))
        self.children = {}

    def use(self, cluster):
        self.monkeypatch.setenv("TREX_CONFIG", str(cluster.config))

    def start(self, names, disk="real"):
        for name in names:
            command = [sys.executable, ROOT / "examples" / "ring_store.py", f"s/{name}"]
            command += [str(self.ports[name]), "--file", self.folder / f"{name}.{disk}"]
            command += ["--ttl-ms", "60000"]
            self.children[name] = Child(name, command, self.folder / f"{name}.log", {})

    def serve(self, names, disk="real"):
        self.start(names, disk)
        for name in names:
            self.children[name].wait_for_line(" serves on port ", SOON_S)

    def stop(self, names):
        for name in names:
            self.children[name].send(signal.SIGTERM)
        for name in names:
            assert self.children[name].wait(SOON_S) == 0, self.children[name].output

    def refusal(self, name):
        self.start(name)
        assert self.children[name].wait(SOON_S) != 0
        return self.children[name].wait_for_line(r"Rejected: .*", SOON_S)[0]

    def replace(self, old, new, disk="real"):
        with connect_blocking(deadline_s=SOON_S) as client:
            client.plans.replace(f"s/{old}", f"s/{new}")
        self.serve(new, disk)

    def sql(self, name, statement):
        path = self.folder / f"{name}.real"
        with closing(sqlite3.connect(path, timeout=SOON_S)) as database, database:
            return database.execute(statement).fetchall()

    def put(self, at, value, keys=KEYS):
        for key in keys:
            answer(send(self.ports[at], "PUT", key, value.encode()))

    def has_put(self, at, value, key):
        try:
            self.put(at, value, [key])
        except ConnectionError:
            return False
        return True

    def values(self, name):
        return dict(self.sql(name, "SELECT key, value FROM data"))

    def rows(self):
        return {row["member"].removeprefix("s/"): row for row in Ran("ring", "--json").rows}

    def wait(self, status, names):
        def have_it():
            rows = self.rows()
            return all(rows.get(name, {}).get("status") == status for name in names)

        until(have_it, SOON_S, every_s=0.1, explain=lambda: said("ring"))


@pytest.fixture
def nodes(tmp_path, monkeypatch):
    monkeypatch.setenv("TREX_DEADLINE", str(SOON_S))
    monkeypatch.setenv("TREX_RING_DEADLINE", str(SOON_S))
    monkeypatch.setenv("TREX_RING_NAME", "s")
    monkeypatch.delenv("TREX_CREDENTIALS", raising=False)
    monkeypatch.setattr(probes, "RINGS_S", SOON_S)
    monkeypatch.setattr(probes, "STATUS_S", SOON_S)
    with closing(PortBlock()) as block:
        nodes = Nodes(tmp_path, block.ports, monkeypatch)
        yield nodes
        kill_all(list(nodes.children.values()))


def create_ring(report_after_ms=600_000):
    """The default time would report a node that a busy machine has held up."""
    said("ring", "create", "s", "--prefix", "s/", "--report-after-ms", str(report_after_ms))


def doctor():
    """Its exit code, and the words of its warnings on rings."""
    ran = Ran("doctor", "--seconds", "1.2", "--json")
    found = (each for each in json.loads(ran.out) if each["check"] == "rings")
    return ran.code, " ".join(each["words"] for each in found if each["level"] in ("warn", "bad"))


def test_two_full_disks_are_shown_although_nobody_can_be_taken_out(nodes, tmp_path):
    with running(tmp_path / "cluster", 1, MetadataMachine) as cluster, ThreadPoolExecutor() as pool:
        nodes.use(cluster)
        create_ring(2000)
        nodes.serve("abc")
        refusal = "SELECT RAISE(ABORT, 'the disk is full')"
        for name in "bc":
            nodes.sql(name, f"CREATE TRIGGER no_space BEFORE INSERT ON data BEGIN {refusal}; END")
        writing = pool.submit(nodes.has_put, "a", "new", KEYS[0])
        until(lambda: all(nodes.rows()[name]["report"] for name in "bc"), SOON_S, every_s=0.1)
        assert nodes.rows()["b"]["report"]["one_writers_word"]
        words, (code, warnings) = "unconfirmed report says that s/a cannot write to s/b", doctor()
        assert words in said("ring") and words in warnings and code != 0
        refused = Ran("ring", "may-stop", "s/a")
        assert refused.code == 1 and words in " ".join(refused.err.split())
        assert "writes of 100% of the keys need a node that fails" in " ".join(
            Ran("status").out.split()
        )

        for name in "bc":
            nodes.sql(name, "DROP TRIGGER no_space")
        writing.result()
        until(lambda: nodes.has_put("a", "new", KEYS[0]), SOON_S)
        until(lambda: doctor()[1] == "", SOON_S)


def test_a_node_that_does_not_work_is_named_held_out_and_let_in(nodes, tmp_path):
    with running(tmp_path / "cluster", 1, MetadataMachine) as cluster:
        nodes.use(cluster)
        create_ring(5000)
        nodes.serve("abc")
        nodes.put("a", "old", KEYS[:1])
        assert "stamps" not in said("ring") and nodes.rows()["c"]["report"] is None

        refusal = "SELECT RAISE(ABORT, 'the disk is full')"
        nodes.sql("c", f"CREATE TRIGGER no_space BEFORE INSERT ON data BEGIN {refusal}; END")
        until(lambda: nodes.has_put("a", "new", KEYS[0]), SOON_S)
        report = nodes.rows()["c"]["report"]
        assert (report["by"], report["held"]) == ("s/a", False) and "is full" in report["why"]
        words = f"s/a has reported s/c: {report['why']}"
        text, (code, warnings) = said("ring"), doctor()
        assert words in text and words in warnings and code != 0

        assert Ran(*advised(text, "hold-out"), "--why", "new\x1b[31m disk").code == 0
        assert nodes.rows()["c"]["status"] == "down"
        needed = Ran("ring", "hold-out", "s/b")
        assert needed.code == 1 and "s/b is needed" in needed.err
        nodes.stop("c")
        nodes.sql("c", "DROP TRIGGER no_space")
        nodes.start("c")
        nodes.children["c"].wait_for_line("An operator holds s/c out", SOON_S)
        text = said("ring")
        assert "s/c is down. An operator holds s/c out: new\\x1b[31m disk" in text
        assert "Start s/c" not in text and "retries" not in text
        assert Ran(*advised(text, "let-in"), "--json").rows[0]["changed"]
        nodes.wait("current", "c")
        assert nodes.values("c") == {KEYS[0]: "new"} and doctor()[1] == ""

        nodes.children["b"].send(signal.SIGSTOP)  # it may answer reads when it wakes up
        with connect_blocking(deadline_s=SOON_S) as client:
            late = Ran("ring", "hold-out", "s/b", "--deadline", "0")
            assert late.code == 4 and "s/b is not down yet" in late.err
            assert "Wait for s/b" in client.plans.why_not_stop("s/a")
            nodes.children["b"].send(signal.SIGCONT)
            client.plans.hold_out("s/b", deadline_s=SOON_S)
            assert nodes.rows()["b"]["status"] == "down"
            assert client.plans.let_in("s/b") and not client.plans.let_in("s/b")
        nodes.wait("current", "b")


@pytest.mark.compatibility
def test_a_store_outlives_its_voters_with_a_backup_and_without_one(nodes, tmp_path):
    section = PAGE.read_text().partition("### When the voters are lost")[2]
    backup = str(tmp_path / "backup")

    def miss_a_write(value):
        """All nodes stop, and "b" has missed the last write of each key."""
        nodes.stop("b")
        nodes.put("a", value)
        nodes.stop("ace")

    def come_back(value, *, is_restored=False):
        for name in "abce":  # when this is gone, the node has deleted what it does not own
            nodes.sql(name, f"INSERT INTO data VALUES ('{foreign[name]}', '', 'foreign')")
        nodes.start("abce")
        nodes.wait("returning", "abce")
        assert Ran(*advised(section, "run")).code == 0
        if is_restored:
            assert all(foreign[name] in nodes.values(name) for name in "abce")
            assert Ran("config", "delete", "ring-fetched/s/@restored").code == 0
        for name in "abce":
            nodes.children[name].wait_for_line(" serves on port ", SOON_S)
            until(lambda name=name: foreign[name] not in nodes.values(name), SOON_S)
        assert_all_have(value)
        nodes.put("a", "later")
        assert_all_have("later")

    def assert_all_have(value):
        for name in "abce":
            assert nodes.values(name) == dict.fromkeys(owned[name], value), name

    with running(tmp_path / "first", 1, MetadataMachine) as cluster:
        nodes.use(cluster)
        create_ring()
        nodes.serve("abcd")
        nodes.put("a", "first")
        nodes.stop("d")
        (tmp_path / "d.real").rename(tmp_path / "e.real")
        assert "`trex ring replace s/d s/e`" in nodes.refusal("e")
        nodes.replace("d", "e")
        with connect_blocking(deadline_s=SOON_S) as client:
            owners = {key: client.owner(key, ring="s").replicas for key in KEYS}
        owned = {name: [key for key in KEYS if f"s/{name}" in owners[key]] for name in "abce"}
        foreign = {name: min(set(KEYS) - set(keys)) for name, keys in owned.items()}
        said("snapshot", "save", backup)
        miss_a_write("after the backup")

    with running(tmp_path / "restored", 1, MetadataMachine, "--seed", backup) as cluster:
        nodes.use(cluster)
        come_back("after the backup", is_restored=True)
        miss_a_write("after the restore")  # its slots are far above those of the next cluster

    with running(tmp_path / "new", 1, MetadataMachine) as cluster:
        nodes.use(cluster)
        create_ring()
        assert '"When the voters are lost"' in nodes.refusal("a")
        nodes.serve("abcd", "scratch")
        nodes.stop("d")
        nodes.replace("d", "e", "scratch")
        nodes.stop("abce")
        for name in "abce":
            nodes.sql(name, re.search(r"`(UPDATE [^`]*)`", section)[1])
        come_back("after the restore")


@pytest.mark.compatibility
def test_keys_that_have_moved_since_a_backup_come_back_by_the_steps_of_the_manual(nodes, tmp_path):
    backup = str(tmp_path / "backup")
    with running(tmp_path / "first", 1, MetadataMachine) as cluster:
        nodes.use(cluster)
        said("ring", "create", "s", "--prefix", "s/", "--replicas", "1")
        nodes.serve("ab")
        nodes.put("a", "old")
        said("snapshot", "save", backup)
        nodes.replace("b", "c")
        assert nodes.children["b"].wait(SOON_S) == 0
        nodes.put("a", "new")
        nodes.stop("ac")
    assert nodes.values("c"), "the only copies of some keys are on a disk that the backup lacks"

    with running(tmp_path / "restored", 1, MetadataMachine, "--seed", backup) as cluster:
        nodes.use(cluster)
        nodes.start("a")
        nodes.wait("returning", "a")
        said("ring", "run", "--accept-loss")
        assert "Nothing was served or deleted" in nodes.refusal("c")
        nodes.sql("c", "UPDATE label SET text = NULL")
        with connect_blocking(deadline_s=SOON_S) as client:
            client.plans.replace("s/b", "s/c", accept_loss=True)
        nodes.serve("c")
        said("config", "delete", "ring-fetched/s/@restored")
        assert {answer(send(nodes.ports["c"], "GET", key)) for key in KEYS} == {"new"}
