"""The store at feature level 4. States are compared as bytes, because ``==`` overlooks counts."""

from __future__ import annotations

import json

import pytest

from tests.listeners.feed import GENESIS, Feed
from tests.listeners.store.reading import KEYS, assert_survives_a_crash, opened, rows, some
from trex_paxos.core.metadata.commands import ConfigPut, LeaseGrant, LevelRaise
from trex_paxos.core.metadata.kv.commands import (
    TTL_S_MAX,
    KvCompact,
    KvDelete,
    KvGrant,
    KvPut,
    KvRevoke,
    KvTxn,
)
from trex_paxos.listeners.store import database


def shown(state):
    entries = state.config.values()
    return sorted((each.key, each.slot, each.created, each.version) for each in entries)


@pytest.mark.parametrize("level", [1, 2, 3])
def test_a_store_of_each_level_is_raised_and_has_the_bytes_of_a_voter(tmp_path, level):
    feed, folder, past = Feed(level), tmp_path / "l", {}
    slots = [*feed.start(), *(feed.command(LevelRaise(n)) for n in range(2, level + 1))]
    slots += [feed.command(ConfigPut(key, "old")) for key in ("a", "a", "b", "untouched")]
    slots.append(feed.command(LeaseGrant(1000)))
    past[feed.slot] = feed.metadata
    with opened(folder) as store:
        store.write(feed.batch(slots))
    with opened(folder) as store:
        slots = [feed.command(LevelRaise(4)), feed.command(ConfigPut("a", "new"))]
        store.write(feed.batch(slots))
        assert_survives_a_crash(folder, feed)
        for _ in range(4):
            store.write(feed.batch([some(feed) for _ in range(25)]))
            past[feed.slot] = feed.metadata
        assert feed.metadata.aliases and feed.metadata.compacted
        assert_survives_a_crash(folder, feed)
        columns = "SELECT key, slot, created, version FROM"
        assert sorted(rows(store, f"{columns} config")) == shown(feed.metadata)
        for slot, state in past.items():
            assert sorted(rows(store, f"{columns} config_at({slot})")) == shown(state)
        assert rows(store, "SELECT format FROM internal.identity") == [(5,)]


@pytest.mark.parametrize("way", ["batches", "snapshot", "written afresh"])
def test_the_deleted_keys_stay_until_the_next_revision(tmp_path, monkeypatch, way):
    feed, folder = Feed(), tmp_path / "l"
    slots = [*feed.start(), feed.command(LevelRaise(4)), feed.command(KvGrant(5, 7))]
    slots += [feed.command(KvPut(key, b"\xfe", 7)) for key in KEYS * 2]
    slots += [feed.command(KvDelete(b"a", b"c")), feed.command(KvCompact(feed.slot - 1))]
    assert len(feed.metadata.deleted) == 3
    if way == "written afresh":
        monkeypatch.setattr(database, "GARBAGE_BYTES_MIN", 0)
        monkeypatch.setattr(database, "GARBAGE_RATIO", 0)
    with opened(folder) as store:
        if way == "snapshot":
            store.reset(feed.slot, feed.chain, GENESIS, feed.sessions, feed.metadata)
        else:
            store.write(feed.batch(slots))
        for command in (KvGrant(5), KvPut(b"a", b"")):
            store.write(feed.batch([feed.command(command)]))
            assert_survives_a_crash(folder, feed)


def test_a_store_keeps_that_too_many_keys_were_deleted(tmp_path, monkeypatch):
    monkeypatch.setattr("trex_paxos.core.metadata.commands.TXN_ROWS_MAX", 2)
    feed, folder = Feed(), tmp_path / "l"
    slots = [*feed.start(), feed.command(LevelRaise(6))]
    slots += [feed.command(KvPut(key, b"")) for key in KEYS]
    with opened(folder) as store:
        store.write(feed.batch([*slots, feed.command(KvDelete(b"a", b"c"))]))
    with opened(folder) as store:
        assert store.load().metadata.deleted is None


def test_sql_shows_what_etcds_commands_wrote(tmp_path):
    feed, large = Feed(), b"\xff" * (3 << 19)
    commands = (
        LevelRaise(4),
        KvGrant(TTL_S_MAX, -7),
        KvPut(b"a\0b", b"same"),
        KvPut(b"a\0b", b"same"),
        KvPut(b"\xff", large, -7),
        KvTxn(),
        KvDelete(b"none"),
        KvCompact(6),
        KvRevoke(8),
    )
    with opened(tmp_path) as store:
        store.write(feed.batch([*feed.start(), *map(feed.command, commands)]))
        assert rows(
            store,
            "SELECT * REPLACE (from_base64(value_base64) AS value_base64) FROM config ORDER BY key",
        ) == [
            ("a\0b", "same", 6, None, 5, 2),
            ("trex/bytes/ff", None, 7, large, 7, 1),
        ]
        assert rows(store, "FROM leases") == [(4, 1000 * TTL_S_MAX, 4, -7)]
        assert rows(store, "FROM leased") == [("trex/bytes/ff", 4)]
        assert rows(store, "FROM diff(5, 6)") == []
        ((old, new),) = rows(store, "SELECT old, new FROM history WHERE slot = 6")
        assert json.loads(old) == {"key": "a\0b", "value": "same", "slot": 5}
        assert json.loads(new) == json.loads(old) | {"slot": 6, "created": 5, "version": 2}
        kinds = "lease_grant put put put txn delete compact lease_revoke"
        assert rows(store, "SELECT kind FROM commits WHERE slot > 3 ORDER BY slot") == [
            (f"etcd_{kind}",) for kind in kinds.split()
        ]
