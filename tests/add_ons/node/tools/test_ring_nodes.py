"""``trex ring`` and ``trex doctor`` with nodes of a store. Their advice is run as it is printed."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import anyio.from_thread
import pytest

from tests.add_ons.node.stores import SOON_S, open_stores
from tests.admin.with_machine import running
from tests.helpers.command import Ran, advised, patient, said
from trex_paxos import connect
from trex_paxos.cli.commands import watch
from trex_paxos.client.plans import may_stop
from trex_paxos.core.metadata.commands import Change
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.nodes.notes import zone_key
from trex_paxos.core.metadata.nodes.view import holder_key
from trex_paxos.health.gather import probes
from trex_paxos.testing import open_cluster

DOCS = Path(__file__).parents[4] / "docs"


@pytest.fixture
def portal(monkeypatch):
    monkeypatch.setenv("TREX_DEADLINE", str(SOON_S))
    monkeypatch.setenv("TREX_RING_DEADLINE", str(SOON_S))
    monkeypatch.setenv("TREX_RING_NAME", "s")
    monkeypatch.delenv("TREX_CREDENTIALS", raising=False)
    monkeypatch.setattr(probes, "RINGS_S", SOON_S)
    monkeypatch.setattr(probes, "STATUS_S", SOON_S)
    monkeypatch.setattr(may_stop, "RUNNING_S", SOON_S)
    with anyio.from_thread.start_blocking_portal() as portal:
        yield portal


@pytest.fixture
def stores(portal, monkeypatch):
    """The ring "s", with the nodes a, b and c in zones of the same names."""
    with (
        portal.wrap_async_context_manager(open_cluster(voters=1)) as cluster,
        portal.wrap_async_context_manager(open_stores(cluster, "s")) as stores,
    ):
        monkeypatch.setenv("TREX_CONFIG", str(portal.call(lambda: cluster.config_path)))
        for name in "abc":
            portal.call(partial(stores.start, name, zone=name))
        portal.call(stores.current, *"abc")
        portal.call(stores.put_all, "a", "old")
        yield stores


def doctor():
    """The level and the text of each finding on rings."""
    found = json.loads(Ran("doctor", "--seconds", "1.2", "--json").out)
    rings = (each for each in found if each["check"] == "rings")
    return [(each["level"], f"{each['words']}. {each['advice']}") for each in rings]


def statuses():
    return {row["member"]: row["status"] for row in Ran("ring", "--json").rows}


def test_a_node_that_is_down_is_shown_and_replaced(portal, stores):
    assert "Every range has 3 current copies. A write needs 2." in said("ring")
    assert "If any one zone failed, every range could still be written." in said("ring")
    assert [level for level, _ in doctor()] == ["ok"]
    assert "Without stamps" not in said("ring")
    assert Ran("ring", "may-stop", "s/a", "s/b").code == 1
    assert Ran("ring", "may-stop", "s/a", "--json").rows[0]["may_stop"] is True
    assert "no member s/x" in Ran("ring", "may-stop", "s/x").err

    portal.call(stores.client.delete, holder_key("s/a"))  # an older node writes no such key
    assert "Without stamps: s/a. So writes need the voters" in said("ring")
    up = portal.call(stores.client.member, "s/a")
    portal.call(stores.stop, "a")
    assert statuses() == {"s/a": "down", "s/b": "current", "s/c": "current"}
    since_ms = portal.call(stores.client.member, "s/a").node.since_ms
    assert Ran("ring", "--json").rows[0]["since_ms"] == since_ms > 0
    text = said("ring")
    assert "100% of the ring has fewer than 3 current copies. s/a has been down for" in text
    assert "Without stamps: s/a" not in text
    assert "If zone b failed, 100% could not be written" in text
    health = [[*row.values()] for row in Ran("ring", "health", "--json").rows]
    assert health[:3] == [[None, 1, 0, 0, 0], ["a", 1, 0, 0, None], ["b", 1, 1, 0, None]]
    assert any(level == "warn" and "s/a has been down" in words for level, words in doctor())
    refused = Ran("ring", "may-stop", "s/b", "--wait", "0.1")
    assert refused.code == 1 and "Wait for s/a" in refused.err

    down = Ran("members", "--json").rows[0]
    assert (down["state"], down["status"], down["node"]["since_ms"]) == ("down", "down", since_ms)
    assert said("members").count("current") == 2
    assert Ran("locks").code == 0
    change = Change("member", "s/a", up, portal.call(stores.client.member, "s/a"))
    line = json.loads(watch._change_json(9, change, None, None))
    assert (line["old"]["status"], line["new"]["node"]) == ("current", down["node"])
    assert "current weight 1 -> down weight 1" in watch._change_words(9, change, None, None)

    replace = advised(text, "replace")
    assert replace == advised(Ran("ring", "leave", "s/a").err, "replace")
    waiting = patient(*replace[:-1], "s/d", until=lambda ran: "is not done" in ran.err)
    assert waiting.code == 4
    (plan,) = Ran("ring", "plans", "--json").rows
    assert (plan["change"], plan["waits_for"], plan["stuck"]) == ("replace", ["s/d"], True)
    assert Ran(*advised(said("ring", "plans"), "cancel")).code == 0
    assert Ran("ring", "plans", "--json").rows == []

    async def start_when_planned():
        await stores.client.wait_changed("ring-plans/s/a", 0, deadline_s=SOON_S)
        await stores.serve("d")

    started = portal.start_task_soon(start_when_planned)
    assert Ran(*replace[:-1], "s/d", "--json").rows[0]["step"] == "finished"
    started.result()
    assert statuses() == dict.fromkeys(("s/b", "s/c", "s/d"), "current")
    assert stores.values() == {"old"}


def test_the_status_counts_the_ring(portal, stores):
    def status():
        ran = Ran("status", "--json")
        (voter,) = json.loads(ran.out)
        (ring,) = voter["rings"]
        assert voter["writes"] is True and ring["ring"] == "s"
        return ran.code, ring["state"]

    assert status() == (0, "healthy") and "ring" not in said("status")
    rows = Ran("ring", "--json").rows
    assert {row["stores"] for row in rows} == {"100.0000%"} != {row["share"] for row in rows}
    portal.call(stores.stop, "a")
    assert status() == (0, "degraded")
    assert "The ring s is degraded: 1 of 3 nodes not current." in said("status")
    portal.call(stores.stop, "b")
    assert status() == (0, "unwritable"), "scripts wait for 0 before they start the nodes"
    text = " ".join(Ran("status").out.split())
    assert "The ring s does not work: 100% of the keys cannot be written" in text
    assert "Start s/a and s/b again" in said(*advised(text, "--ring"))
    assert Ran("doctor", "--seconds", "1.2").code == 1


def test_a_removal_that_is_held_back_and_another_zone_are_shown(portal, stores):
    portal.call(stores.client.put, "ring/s/remove_after_s", "1")
    portal.call(stores.stop, "a")
    kept = "The automatic removal of s/a is held back. More than a quarter"
    patient("ring", until=lambda ran: kept in " ".join(ran.out.split()))
    assert any(level == "warn" and kept in words for level, words in doctor())

    portal.call(partial(stores.start, "a", zone="x"))
    portal.call(partial(stores.client.wait_changed, zone_key("s/a"), 0, deadline_s=SOON_S))
    portal.call(stores.current, "a")
    elsewhere = "s/a runs in zone x, but its copies are placed as if in zone a"
    assert elsewhere in said("ring")
    ((level, words),) = doctor()
    assert level == "warn" and elsewhere in words
    assert Ran(*advised(words, "move")).code == 0
    Ran("ring", "run", "s/a")  # it finds no plan if the nodes were quicker
    assert "runs in zone" not in said("ring")


def test_a_transaction_shows_the_status_of_nodes(stores, tmp_path):
    (tmp_path / "txn.json").write_text('{"then": [{"members": {}}]}')
    assert said("txn", str(tmp_path / "txn.json")).count("status=current") == len(stores.nodes)
    assert '"since_ms"' in said("txn", str(tmp_path / "txn.json"), "--json")


def test_a_failing_copy_is_named_and_plans_of_nodes_finish(portal, stores):
    stores.broken.add("s/d")
    portal.call(stores.start, "d")
    stuck = patient("ring", "run", "s/d", until=lambda ran: "disk is full" in ran.err)
    assert stuck.code == 4
    failure = "stuck: s/d fails to copy: OSError: the disk is full"
    assert failure in said("ring")
    assert any(level == "warn" and failure in words for level, words in doctor())
    stores.broken.clear()
    portal.call(stores.current, "d")

    assert Ran("ring", "move", "s/d", "--weight", "2").code == 0
    Ran("ring", "run", "s/d")  # it finds no plan if the nodes were quicker
    assert portal.call(stores.client.member, "s/d").weight == 2
    portal.call(stores.stop, *"abcd")
    assert any(level == "bad" and "100% none" in words for level, words in doctor())
    assert Ran("ring", "leave", "s/d", "--accept-loss").code == 0
    assert Ran(*advised(said("ring"), "run")).code == 0
    assert sorted(statuses()) == ["s/a", "s/b", "s/c"]


def test_a_return_without_a_source_waits_until_the_loss_is_accepted(portal, stores):
    portal.call(stores.stop, "c")
    portal.call(stores.put_all, "a", "new")
    portal.call(stores.stop, "a", "b")
    portal.call(stores.start, "c")
    text = said("ring")
    assert statuses()["s/c"] == "returning" and "Start s/a and s/b again" in text
    assert any(level == "warn" and "Return of s/c" in words for level, words in doctor())
    assert Ran("ring", "hold-out", "s/a").code == 0
    held = said("ring")
    assert "Start s/b again. End the hold on s/a" in held
    assert Ran(*advised(held, "let-in")).code == 0
    assert Ran("ring", "run").code == 2
    accepted = Ran(*advised(text, "run"))
    assert accepted.code == 0 and "Accepted the loss for s/c" in accepted.err
    assert statuses()["s/c"] == "current"


def test_the_script_of_a_rolling_restart_waits_for_each_node(portal, stores):
    page = (DOCS / "operations.md").read_text().partition("## Restart the nodes of a store")[2]
    script = 'restart() { echo "restart $1"; read -r _; }\n' + page.split("```")[1][len("sh") :]
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    command = ["sh", "-c", script, "sh", "s/a", "s/b"]
    with subprocess.Popen(command, env=os.environ | {"PATH": path}, text=True, **pipes) as shell:

        def until(text):
            line = next(line for line in shell.stdout if text in line or "restart" in line)
            assert text in line

        until("restart s/a")
        portal.call(stores.stop, "a")
        print(file=shell.stdin, flush=True)
        until("Wait for s/a")
        portal.call(stores.serve, "a")
        until("restart s/b")
        print(file=shell.stdin, flush=True)
        assert shell.wait(SOON_S) == 0


@contextmanager
def stores_of(portal, config):
    with portal.wrap_async_context_manager(connect(config, deadline_s=SOON_S)) as client:

        async def get_client():
            return client

        cluster = SimpleNamespace(config_path=config, client=get_client)
        with portal.wrap_async_context_manager(open_stores(cluster, "s")) as stores:
            yield stores


@pytest.mark.compatibility
def test_the_advice_of_the_manual_brings_nodes_back_after_a_restore(
    portal, stores, tmp_path, monkeypatch
):
    backup = str(tmp_path / "backup")
    assert Ran("snapshot", "save", backup).code == 0
    portal.call(stores.stop, "c")  # the backup has it as current
    portal.call(stores.put_all, "a", "new")
    portal.call(stores.stop, "a", "b")
    text = (DOCS / "add-ons" / "changing-ring.md").read_text()
    page = text.partition("### After a restore")[2]
    with (
        running(tmp_path / "new", 1, MetadataMachine, "--seed", backup) as new,
        stores_of(portal, new.config) as restored,
    ):
        monkeypatch.setenv("TREX_CONFIG", str(new.config))
        assert set(statuses().values()) == {"down"}
        restored.disks = stores.disks
        for name in "abc":
            portal.call(restored.start, name)
        assert set(statuses().values()) == {"returning"}
        assert "`trex ring run --accept-loss --ring s`" in said("ring")
        assert Ran(*advised(page, "run")).code == 0
        assert set(statuses().values()) == {"current"}
        portal.call(restored.settle)
        assert restored.values() == {"new"}
