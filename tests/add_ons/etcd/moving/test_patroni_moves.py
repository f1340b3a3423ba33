"""Patroni moves from a real etcd, and keeps its primary. test_moving.py is the short sibling."""

from __future__ import annotations

import re
import shutil

import pytest

from tests.add_ons.etcd.judge import real_etcd
from tests.add_ons.etcd.programs import test_patroni
from tests.add_ons.etcd.programs.test_patroni import LOCK, SOON_S, leads, until
from trex_paxos import connect_blocking

installed, recipe = test_patroni.installed, test_patroni.recipe
pytestmark = [
    *test_patroni.pytestmark,
    pytest.mark.skipif(not shutil.which("etcd"), reason="etcd is not installed"),
]


def test_it_moves_and_keeps_its_primary(recipe, tmp_path):
    recipe.cluster.start_voters()
    recipe.trex(recipe.issue)
    for name in ("one", "two"):
        recipe.start_endpoint(name)
    recipe.configure()
    on_trex = {path: path.read_text() for path in recipe.home.glob("db?.yml")}
    reign = "select pg_postmaster_start_time(), timeline_id from pg_control_checkpoint()"

    with real_etcd(tmp_path) as old:
        for path, text in on_trex.items():
            on_etcd = re.sub(r"etcd3:\n(  .*\n)+", f"etcd3:\n  hosts: {old}\n", text)
            path.write_text(on_etcd.replace("ttl: 30", "ttl: 240"))  # for a busy machine
        db1 = recipe.start_patroni("db1")
        leads(db1)
        db2 = recipe.start_patroni("db2")
        recipe.write("db1", 1)
        until(lambda: recipe.rows("db2") == "1")
        db2.wait_for_line("no action.* following a leader", SOON_S)
        before = recipe.sql("db1", reign)
        assert before

        command = f"trex config import --from-etcd {old} --allow-lower-revisions"
        recipe.trex(f"{command} || test $? = 1")
        recipe.patronictl("patronictl -c db1.yml pause --wait")
        for patroni in (db1, db2):
            patroni.terminate(SOON_S)
        recipe.write("db1", 2)
        # As the guide says. Patroni has left a lease behind, which may have to run out first.
        recipe.trex(f"for _ in 1 2 3 4 5 6 7 8; do {command} && exit; sleep 5; done; exit 1")

    with connect_blocking(recipe.cluster.config_path, deadline_s=SOON_S) as native:
        assert native.get(LOCK).value == "db1"
        for path, text in on_trex.items():
            path.write_text(text)
        second = recipe.start_patroni("db2")  # the replica comes first, and finds the lock held
        second.wait_for_line("Lock owner: db1|following a leader \\(db1", SOON_S)
        first = recipe.start_patroni("db1")
        leads(first)
        recipe.patronictl("patronictl -c db1.yml resume --wait")
        leads(first, 3)
        assert native.get(LOCK).value == "db1"
    recipe.write("db1", 3)
    until(lambda: recipe.rows("db2") == "1 2 3")
    assert recipe.sql("db1", reign) == before
    assert not re.search("(?i)demot|promot", first.output + second.output)
