"""A store of version 0.3.0 takes the steps of docs/add-ons/older-versions.md without a loss."""

from __future__ import annotations

import json
import sqlite3
import time
from contextlib import closing

import pytest

from tests.add_ons.node.e2e.ledger import SOON_S
from tests.add_ons.node.e2e.store import PROBES, PROGRAM, USERS, edited, running_store
from tests.e2e.harness import PATIENT, trex
from tests.helpers.releases import FOURTH, VERSIONS, check_out, environment_of

pytestmark = pytest.mark.compatibility

NAMES_NO_DISK = {"    disk=str(disk_id),\n": ""}
WITH_STAMPS = {
    "args = parser": 'parser.add_argument("--step", type=int)\nargs = parser',
    # It keeps a label.
    "    has_data=kept_id != 0,\n    disk=str(disk_id),\n": """
    load_label=lambda: sql("SELECT text FROM label")[0][0],
    save_label=lambda text: sql("UPDATE label SET text = ?", text),
""",
    "ThreadingHTTPServer.request_queue_size": """
sql("CREATE TABLE IF NOT EXISTS label AS SELECT ? AS text", str(kept_id))
ThreadingHTTPServer.request_queue_size""",
    # It carries stamps, and answers a request without one as before.
    "str(member.lease)}": 'str(member.lease), "Stamp": member.stamp}',
    "        return json.load(response)": """
        member.answered(response.headers["Stamp"])
        return json.load(response)""",
    '            elif self.headers["Node"]': """
            elif self.headers["Stamp"]:
                with node.answering(self.headers["Stamp"]) as request:
                    status, result = 200, answer_stamped(path, json.loads(body), request.version)
                self.stamp = request.answer_stamp
            elif self.headers["Node"]""",
    "        self.end_headers()": """
        self.send_header("Stamp", getattr(self, "stamp", ""))
        self.end_headers()""",
    "class Handler(": """
def answer_stamped(what, body, given):
    if what == "read":
        return sql("SELECT version, value FROM data WHERE key = ?", body)
    if what == "write":
        body = [(key, own or given, value) for key, own, value in body]
    return answer_node(what, body)

class Handler(""",
    # The writer decides whose version a write gets.
    "    row = key, get(key)[0] + 1, value\n": """
    def version_of(owner):
        rows = call(owner, "read", key) if owner.stamp else []
        return rows[0][0] if rows else None

    last = get(key)[0]
    row = key, None if args.step == 2 or isinstance(last, str) else last + 1, value
""",
    '"write", [row])))': '"write", [row]), version_of=version_of))',
}
"""What makes the example of 0.3.0 the program of the two rolling steps."""


def sql(store, name, statement, *values):
    with closing(sqlite3.connect(store.file(name), timeout=SOON_S)) as database, database:
        return database.execute(statement, values).fetchall()


def settle(store):
    """Let the present mix of programs write each probe, and check all files."""
    store.wait_whole()
    store.write_probes()
    store.ledger.wait_for_more(USERS)
    store.check()


def give_a_node_an_unnamed_disk(store, folder):
    """The first node runs without ``disk``, on a new one, so that TRex makes up its id."""
    unnamed, old_program = next(iter(store.ports)), store.program
    store.program = edited(old_program, NAMES_NO_DISK, folder / "unnamed.py")
    store.balancer.drain(store.ports[unnamed])
    store.stop(unnamed)
    store.erase(unnamed)
    store.start(unnamed)
    store.program = old_program
    settle(store)


def upgrade_the_voters(store):
    store.release = {}
    for voter in store.cluster.voter_ids:
        assert store.cluster.voter(voter).terminate(SOON_S) == 0
    for voter in store.cluster.voter_ids:
        store.start_voter(voter)
    ends_s = time.monotonic() + SOON_S
    while (said := trex(store.cluster, "upgrade", "raise", *PATIENT))[0]:
        assert time.monotonic() < ends_s, said  # until the leader has heard of all upgrades


def label_the_unnamed_disk(store):
    code, said = trex(store.cluster, "members", "list", "--json", *PATIENT)
    assert code == 0, said
    name = next(iter(store.ports))
    (disk,) = (row["node"]["disk"] for row in json.loads(said) if row["id"] == name)
    sql(store, name, "CREATE TABLE label AS SELECT ? AS text", disk)


def stop_all(store, _folder):
    """One owner has a failed write with a high version. Another loses its disk after the move, and
    copies old versions into a new file."""
    _, ahead, emptied = store.ports
    with store.balancer.paused():
        store.stop(*store.ports)
        sql(store, ahead, "UPDATE data SET version = version + 1000 WHERE key = ?", PROBES[0])
        upgrade_the_voters(store)
        store.program = PROGRAM
        store.start(*store.ports)
        store.check()
    store.balancer.drain(store.ports[emptied])
    store.stop(emptied)
    store.erase(emptied)
    store.start(emptied)
    store.check()


def two_rolling_steps(store, folder):
    """Nodes of 0.14.0 share the ring with nodes that run the old program on 0.13.0. Afterwards,
    the new program runs on this version."""
    give_a_node_an_unnamed_disk(store, folder)
    label_the_unnamed_disk(store)
    store.release = environment_of(check_out(VERSIONS["0.14.0"], folder / "next"))
    store.program = edited(store.program, WITH_STAMPS, folder / "with_stamps.py")
    for step in ("1", "2"):
        for name in store.ports:
            store.restart(name, options=["--step", step])
            settle(store)
    with store.balancer.paused():
        store.stop(*store.ports)
        upgrade_the_voters(store)
        store.start(*store.ports, options=["--step", "2"])
        store.check()


@pytest.mark.full
@pytest.mark.timeout(600)  # twenty processes start, which takes minutes on a busy machine
@pytest.mark.parametrize(
    ("move", "commit"),
    [
        pytest.param(stop_all, FOURTH, id="stop_all"),
        pytest.param(
            two_rolling_steps, VERSIONS["0.13.0"], id="two_rolling_steps", marks=pytest.mark.long
        ),
    ],
)
def test_a_store_of_0_3_0_moves_to_stamps_with_its_data(tmp_path, move, commit):
    program = check_out(FOURTH, tmp_path / "program") / "examples" / "ring_store.py"
    release = environment_of(check_out(commit, tmp_path / "release"))
    with (
        running_store(tmp_path / "cluster", 0, program, release=release, per_zone=1) as store,
        store.without_failures(),
    ):
        move(store, tmp_path)
        settle(store)
        for name in store.ports:
            kinds = "SELECT DISTINCT substr(version, 1, 1) FROM data WHERE key LIKE 'probe-%'"
            assert sql(store, name, kinds) == [("v",)]
        with store.balancer.paused():  # the data is all that a restart can rely on
            store.stop(*store.ports)
            store.start(*store.ports, options=["--step", "2"] if move is two_rolling_steps else ())
            store.check()
        settle(store)
