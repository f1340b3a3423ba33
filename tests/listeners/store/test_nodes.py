"""The store at feature level 7: what the log knows of nodes, and the views of their rings."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import asdict

from tests.listeners.feed import GENESIS
from tests.listeners.nodes import NodeFeed
from tests.listeners.sql.test_sql import run
from tests.listeners.store.test_level_4 import assert_survives_a_crash, opened, rows
from trex_paxos.core.metadata.commands import LevelRaise, MemberJoin
from trex_paxos.listeners.store import database

pytestmark = pytest.mark.slow


def eventful(feed):
    """Leave a node in each status, and one that has lost its data."""
    names = feed.form("aabbcc")
    feed.down(names[0])
    feed.down(names[2])
    feed.hold(names[2], has_data=False)
    feed.hold("s/new", "a")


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
