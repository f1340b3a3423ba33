"""The store at feature level 7: what the log knows of nodes, and the views of their rings."""

from __future__ import annotations

import json
from datetime import UTC, datetime

import pytest
from msgspec.structs import asdict, astuple

from tests.listeners.feed import GENESIS
from tests.listeners.nodes import NOW_MS, NodeFeed
from tests.listeners.store.reading import assert_survives_a_crash, opened, rows, run
from trex_paxos.core.metadata.commands import (
    ConfigDelete,
    ConfigPut,
    LevelRaise,
    MemberJoin,
    MemberLeave,
    MemberUpdate,
)
from trex_paxos.core.metadata.nodes import health
from trex_paxos.core.metadata.nodes.steps import request
from trex_paxos.core.metadata.plans import KeptPlans, Plan, fetched_key, plan_text
from trex_paxos.core.metadata.rings.ring import Move
from trex_paxos.listeners.store import database


def eventful(feed):
    """Leave a node in each status, and one that has lost its data."""
    names = feed.form("aabbcc")
    feed.down(names[0])
    feed.down(names[2])
    feed.hold(names[2], has_data=False)
    feed.hold("s/new", "a")


def assert_agrees_with_health(store, feed, ring="s"):
    def asked(columns, table, rest=""):
        sql = f"SELECT {columns} FROM {table} WHERE ring = '{ring or 'default'}' {rest}"
        return [*map(tuple, run(store, sql).rows)]

    view, shares = feed.view(ring), "degraded, unwritable, unreadable"
    wanted = view.min_current, *astuple(health.short_shares(view))
    assert asked(f"min_current, {shares}", "ring_health") == [pytest.approx(wanted)]
    assert asked(f"zone, {shares}", "ring_zone_loss") == [
        pytest.approx((zone, *astuple(loss))) for zone, loss in health.zone_losses(view).items()
    ]
    plans = health.plan_waits(view)
    assert asked("member, change, step, waits_for, why, stuck", "ring_plans") == [
        (w.plan.member, w.plan.change, w.plan.step, list(w.members), w.why, w.is_stuck)
        for w in plans
    ]
    columns = "id, status, since_slot, epoch_ms(since)"
    assert asked(columns, "ring_nodes", "AND status != 'current'") == [
        astuple(wait)[:4] for wait in health.node_waits(view, plans)
    ]


@pytest.mark.parametrize("way", ["batches", "snapshots", "written afresh"])
def test_a_raised_store_keeps_its_members_and_then_its_nodes(tmp_path, monkeypatch, way):
    if way == "written afresh":
        monkeypatch.setattr(database, "GARBAGE_BYTES_MIN", 0)
        monkeypatch.setattr(database, "GARBAGE_RATIO", 0)
    feed, folder = NodeFeed(6), tmp_path / "l"
    feed.command(MemberJoin("plain"))
    with opened(folder) as store:
        feed.store_in(store)
        assert rows(store, "SELECT format FROM internal.identity") == [(7,)]
        (before,) = rows(store, "FROM ring_members")
    feed.command(LevelRaise(7))
    eventful(feed)
    with opened(folder) as store:
        if way == "snapshots":
            store.reset(feed.slot, feed.chain, GENESIS, feed.sessions, feed.metadata)
        else:
            feed.store_in(store)
        assert rows(store, "SELECT format FROM internal.identity") == [(8,)]
        assert rows(store, "FROM ring_members WHERE id = 'plain'") == [(*before, None)]
        assert_agrees_with_health(store, feed)
        assert_survives_a_crash(folder, feed)
    feed.down("s/a1")
    with opened(folder) as store:
        feed.store_in(store)
        assert_survives_a_crash(folder, feed)


def test_time_travel_has_the_nodes_as_they_were(tmp_path):
    feed = NodeFeed(6)
    feed.command(MemberJoin("plain"))
    feed.command(LevelRaise(7))
    eventful(feed)
    with opened(tmp_path) as store:
        feed.store_in(store)
    with opened(tmp_path) as store:
        for slot in (6, *range(feed.slot - 8, feed.slot + 1, 2)):
            members = feed.states[slot].members
            wanted = {name: each.node and asdict(each.node) for name, each in members.items()}
            for macro in ("members_at", "ring_members_at"):
                found = rows(store, f"SELECT id, node FROM {macro}({slot})")
                assert {name: node and json.loads(node) for name, node in found} == wanted
        lost = "SELECT key FROM history WHERE (old->>'$.node.has_data') > (new->>'$.node.has_data')"
        assert [*map(tuple, run(store, lost).rows)] == [("s/b2",)]


@pytest.mark.parametrize(
    ("ring", "zones", "settings"),
    [
        ("s", "aabbcc", {}),
        ("s", "aa-b-", {"replication_factor": 2}),
        ("", "aaab-c", {"replication_factor": 5, "min_current": 4}),
    ],
)
def test_sql_gives_the_answers_of_the_health_rules(tmp_path, ring, zones, settings):
    feed = NodeFeed()
    for name, value in settings.items():
        feed.accepted(ConfigPut(f"ring/{ring}/{name}".replace("//", "/"), str(value)))
    with opened(tmp_path) as store:

        def check():
            feed.store_in(store)
            assert_agrees_with_health(store, feed, ring)

        check()
        names = feed.form(zones, ring)
        leave = Plan("leave", "prepared", (), member=names[0])
        feed.accepted(request(feed.view(ring), leave, NOW_MS))
        check()
        feed.step(ring)
        check()
        ((since, awaited),) = rows(store, "SELECT since, waits_for FROM ring_plans")
        assert since.replace(tzinfo=UTC) == datetime.fromtimestamp(NOW_MS / 1000, UTC)
        feed.report(awaited[0])
        check()
        for name in names[:4]:
            feed.down(name)
            check()
        feed.hold(names[1], has_data=False)
        feed.hold(f"{ring}/it's, new".lstrip("/"), "d")
        check()
        assert rows(store, "SELECT id FROM ring_nodes WHERE NOT has_data AND since_slot > 0")
        assert rows(store, "SELECT max(unwritable) > 0 FROM ring_health") == [(True,)]


def test_the_plan_of_an_ordinary_member_is_shown_from_the_raise_on(tmp_path):
    feed = NodeFeed(6)
    for name in ("old", "new"):
        feed.accepted(MemberJoin(name))
    moves = (Move(0, 9, ("old",), ("new",)),)
    feed.accepted(ConfigPut("ring-plans/new", plan_text(Plan("move", "started", moves))))
    (plan,) = KeptPlans().of(feed.metadata)
    with opened(tmp_path) as store:
        feed.store_in(store)
        for command, wanted in (
            (LevelRaise(7), [(["new"], False)]),
            (MemberUpdate("old", state="down"), [(["old"], True)]),
            (MemberUpdate("old", state="up"), [(["new"], False)]),
            (ConfigPut(fetched_key(plan, "new"), ""), [([], False)]),
            (MemberLeave("new"), [([], True)]),
            (ConfigDelete(plan.key), []),
        ):
            feed.command(command)
            feed.store_in(store)
            assert rows(store, "SELECT waits_for, stuck FROM ring_plans") == wanted, command


@pytest.mark.parametrize(
    ("fields", "wanted"),
    [
        ({"step": "prepared", "weight": -1}, []),
        ({"step": "started", "places": [["s/a0", None, 1 << 40, None]]}, []),
        ({"step": "prepared", "weight": 2, "time_ms": 1 << 62}, [("s/a0", None)]),
    ],
)
def test_a_damaged_plan_does_not_stop_the_store(tmp_path, fields, wanted):
    feed = NodeFeed()
    feed.form("abc")
    text = json.dumps({"change": "move", "of_nodes": True, **fields})
    with opened(tmp_path) as store:
        feed.accepted(ConfigPut("ring-plans/s/a0", text))
        feed.store_in(store)
        assert rows(store, "SELECT member, since FROM ring_plans") == wanted
