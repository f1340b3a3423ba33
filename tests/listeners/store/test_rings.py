"""The store at feature level 5: the tables of all rings, whatever way the state came."""

from __future__ import annotations

import shutil

import pytest

from tests.listeners.feed import GENESIS, Feed
from tests.listeners.store.reading import opened, rows, run
from trex_paxos.core.metadata.commands import (
    ConfigDelete,
    ConfigPut,
    LevelRaise,
    MemberJoin,
    MemberLeave,
    MemberUpdate,
)
from trex_paxos.core.metadata.rings import members_of, ring_of, settings_in
from trex_paxos.listeners.store import database, rings
from trex_paxos.listeners.store.rings import StoredRings

PREFIXES = ("cache/", "c%_'", "é")


def names(state):
    return {"default": "", **{name: name for name in state.rings}}


def memberships(state):
    return sorted(
        (shown, each.id) for shown, name in names(state).items() for each in members_of(state, name)
    )


def assert_holds(store, state):
    expected = {shown: ring_of(state, name) for shown, name in names(state).items()}
    assert sorted(rows(store, "FROM ring_ranges")) == sorted(
        (shown, row.start, row.end, list(row.replicas))
        for shown, ring in expected.items()
        for row in ring.ranges()
    )
    assert rows(store, "FROM ring ORDER BY 1") == [
        (row.end, row.start, list(row.replicas)) for row in expected["default"].ranges()
    ]
    assert sorted(rows(store, "FROM rings")) == sorted(
        (shown, name and state.rings[name].prefix, it.replication_factor, it.spread,
         it.tokens_per_weight)
        for shown, name in names(state).items()
        for it in [settings_in(state, name)]
    )  # fmt: skip
    assert sorted(rows(store, "SELECT ring, id FROM ring_members")) == memberships(state)


def some(feed):
    """A few commands that change the rings. Some are rejected."""
    draw, state = feed.random, feed.metadata
    name, prefix = draw.choice("xy"), draw.choice(PREFIXES)
    member = f"{prefix}{draw.randrange(3)}"
    match draw.randrange(8):
        case 0 | 1:
            commands = [MemberLeave(each) for each in state.ids if each.startswith(prefix)]
            commands += [
                ConfigPut(f"ring/{name}/prefix", prefix),
                ConfigPut(f"ring/{name}/tokens_per_weight", draw.choice("25")),
            ]
        case 2 if name in state.rings:
            commands = [MemberLeave(each.id) for each in members_of(state, name)]
            parts = ("tokens_per_weight", "replication_factor", "prefix")
            commands += [ConfigDelete(f"ring/{name}/{part}") for part in parts]
        case 3:
            ring = draw.choice(("ring", f"ring/{name}"))
            commands = [ConfigPut(f"{ring}/replication_factor", draw.choice("12"))]
        case 4:
            commands = [MemberUpdate(member, state="draining")]
        case _:
            commands = [MemberJoin(member, zone=draw.choice("ab"))]
    return [feed.command(command) for command in commands]


@pytest.mark.parametrize("way", ["batches", "snapshots", "written afresh", "rewritten"])
def test_the_tables_follow_rings_that_come_and_go(tmp_path, monkeypatch, way):
    if way == "written afresh":
        monkeypatch.setattr(database, "GARBAGE_BYTES_MIN", 0)
        monkeypatch.setattr(database, "GARBAGE_RATIO", 0)
    if way == "rewritten":
        monkeypatch.setattr(rings, "REWRITE_MEMBERS_MIN", 0)
    feed, past = Feed(3), {}
    slots = [*feed.start(), feed.command(LevelRaise(5))]
    for _ in range(2):
        with opened(tmp_path) as store:
            for size in (1, 2, 3, 12, 1, 20, 4) if way in ("batches", "rewritten") else (12, 20):
                slots += [slot for _ in range(size) for slot in some(feed)]
                if way == "snapshots":
                    store.reset(feed.slot, feed.chain, GENESIS, feed.sessions, feed.metadata)
                else:
                    store.write(feed.batch(slots))
                slots, past[feed.slot] = [], feed.metadata
                assert_holds(store, feed.metadata)
    assert len({tuple(state.rings.prefixes) for state in past.values()}) > 1
    if way == "batches":
        with opened(tmp_path) as store:
            for slot, state in list(past.items())[::3]:
                found = run(store, f"SELECT ring, id FROM ring_members_at({slot})")
                assert sorted(map(tuple, found.rows)) == memberships(state)


@pytest.mark.parametrize("level", [1, 2, 3, 4])
def test_a_store_of_each_level_is_raised_and_survives_a_crash(tmp_path, level):
    feed, folder = Feed(), tmp_path / "l"
    slots = [*feed.start(), feed.command(LevelRaise(level)), feed.command(MemberJoin("a"))]
    with opened(folder) as store:
        store.write(feed.batch(slots))
    with opened(folder) as store:
        commands = LevelRaise(5), ConfigPut("ring/x/prefix", "x/"), MemberJoin("x/1")
        store.write(feed.batch([*map(feed.command, commands)]))
        copy = shutil.copytree(folder, tmp_path / "copy")
    with opened(copy) as store:
        assert rows(store, "SELECT format FROM internal.identity") == [(6,)]
        store.write(feed.batch([feed.command(MemberJoin("x/2"))]))
        assert_holds(store, feed.metadata)


def test_shares_are_those_of_each_ring(tmp_path):
    feed, quarter = Feed(), 1 << 62
    commands = (
        LevelRaise(5),
        ConfigPut("ring/x/prefix", "x/"),
        ConfigPut("ring/empty/prefix", "e/"),
        MemberJoin("a", tokens=(7,)),
        MemberJoin("x/1", tokens=(quarter - 1,)),
        MemberJoin("x/2", tokens=(2 * quarter - 1, 4 * quarter - 1)),
    )
    with opened(tmp_path) as store:
        store.write(feed.batch([*feed.start(), *map(feed.command, commands)]))
        assert [*map(tuple, run(store, "FROM ring_shares").rows)] == [
            ("default", "a", 2, 1.0, 1.0),
            ("x", "x/1", 1, 0.25, 1.0),
            ("x", "x/2", 2, 0.75, 1.0),
        ]


def test_a_join_writes_only_the_ranges_near_its_tokens():
    feed = Feed()
    feed.start()
    for command in (LevelRaise(5), ConfigPut("ring/x/prefix", "x/"), MemberJoin("a")):
        feed.command(command)
    for at in range(40):
        feed.command(MemberJoin(f"x/{at}"))
    before = StoredRings.of(feed.metadata)
    edits = before.after(feed.command(MemberJoin("x/new")).changes, feed.metadata)
    tokens = edits.after.rings["x"].tokens_held("x/new")
    assert tokens > 200 and edits.ranges < 5 * tokens
    assert len([*edits.statements()]) == 2 and edits.after.rings[""] is before.rings[""]


@pytest.mark.parametrize("prefix", ["", "x/"])
def test_many_moves_rewrite_a_ring_and_other_changes_do_not(prefix):
    feed = Feed()
    feed.start()
    for command in (LevelRaise(5), ConfigPut("ring/x/prefix", "x/")):
        feed.command(command)

    def edits(commands):
        before = StoredRings.of(feed.metadata)
        changes = [each for command in commands for each in feed.command(command).changes]
        return before.after(changes, feed.metadata)

    ids = [f"{prefix}{at}" for at in range(40)]
    joins = edits(map(MemberJoin, ids))
    assert joins.rewritten == [prefix[:1]] and not joins.deltas
    assert not [*edits(MemberUpdate(each, state="down") for each in ids).statements()]
