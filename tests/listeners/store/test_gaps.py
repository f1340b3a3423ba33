"""A listener that has missed slots for good keeps its older history, and says what it lacks."""

from __future__ import annotations

import duckdb
import pytest

from tests.listeners.feed import GENESIS, Feed
from tests.listeners.store.test_database import open_store, rows
from tests.listeners.store.test_history_size import checkpoint, puts
from trex_paxos.core.eras import GENERATION_SLOTS
from trex_paxos.core.metadata.commands import ConfigDelete, ConfigPut, LevelRaise, MemberJoin
from trex_paxos.listeners.changes import difference
from trex_paxos.listeners.store.history import Bridge
from trex_paxos.listeners.store.load import Stored

CONFIG = "SELECT key, value FROM config_at({}) ORDER BY key"
RECOVERY = 36_000_000 * GENERATION_SLOTS


class Absences:
    """A store that is away at times, with the keys that the cluster had at each slot."""

    def __init__(self, path, level=1, **arguments):
        self.feed, self.keys = Feed(), {}
        self.store = open_store(path, **{"fills": True} | arguments)
        first = self.feed.start()
        if level > 1:
            first.append(self.feed.command(LevelRaise(level)))
        self.store.write(self.feed.batch(first))

    def slots(self, count):
        feed, slots = self.feed, []
        for _ in range(count):
            key = f"k{feed.random.randrange(6)}"
            put = ConfigPut(key, str(feed.slot))
            slots.append(feed.command(feed.random.choice((put, put, ConfigDelete(key)))))
            config = feed.metadata.config
            self.keys[feed.slot] = sorted((key, config[key].value) for key in config)
        return slots

    def follow(self, count):
        self.store.write(self.feed.batch(self.slots(count)))

    def miss(self, count, *, bridged=True):
        """Miss ``count`` slots for good, and three more that the voters still have."""
        feed = self.feed
        last, before = feed.slot, feed.metadata
        self.slots(count)
        past = Stored(feed.slot, feed.chain, GENESIS, feed.sessions, feed.metadata)
        later = self.slots(3)
        self.store.reset(feed.slot, feed.chain, GENESIS, feed.sessions, feed.metadata)
        bridge = Bridge(last, difference(before, past.metadata)) if bridged else None
        assert self.store.fill(past.slot + 1, past, later, bridge)
        return last + 1, past.slot

    def recover(self, slot):
        """Follow a recovery, which continues at ``slot``."""
        self.feed.slot = slot
        past = Stored(slot, self.feed.chain, GENESIS, self.feed.sessions, self.feed.metadata)
        self.store.reset(*past[:5])
        assert self.store.fill(slot + 1, past, [])

    def held(self):
        return [slot for (slot,) in rows(self.store, "SELECT slot FROM commits ORDER BY slot")]


@pytest.mark.parametrize("level", [1, 6])
def test_old_rows_stay_and_time_travel_crosses_the_gaps(tmp_path, level, caplog):
    life = Absences(tmp_path / "store.duckdb", level)
    life.follow(5)
    gaps = [life.miss(6)]
    life.follow(2)
    gaps.append(life.miss(4))
    assert "listener.history.gap" in caplog.text
    life.store.close()
    store = open_store(tmp_path / "store.duckdb", fills=True)
    assert rows(store, "FROM history_gaps") == gaps
    missing = {slot for first, last in gaps for slot in range(first, last + 1)}
    held = [slot for (slot,) in rows(store, "SELECT slot FROM commits ORDER BY slot")]
    assert held == [slot for slot in range(1, life.feed.slot + 1) if slot not in missing]
    assert store.held == (1, gaps[-1][1] + 1, 10, 0)
    for slot, keys in life.keys.items():
        if slot in missing and slot + 1 in missing:
            with pytest.raises(duckdb.Error, match=f"slot {slot} is in a gap of history"):
                rows(store, CONFIG.format(slot))
        else:
            assert rows(store, CONFIG.format(slot)) == keys, slot
    early, late = dict(life.keys[gaps[0][0] - 1]), dict(life.keys[life.feed.slot])
    differing = rows(store, f"SELECT key FROM diff({gaps[0][0] - 1}, {life.feed.slot})")
    assert {key for (key,) in differing} == {key for key, _ in early.items() ^ late.items()}
    store.close()


def test_a_member_that_joined_in_a_gap_was_not_there_before_it(tmp_path):
    life = Absences(tmp_path / "store.duckdb")
    feed, store = life.feed, life.store
    last, before = feed.slot, feed.metadata
    feed.command(MemberJoin("new"))
    past = Stored(feed.slot, feed.chain, GENESIS, feed.sessions, feed.metadata)
    store.reset(*past[:5])
    assert store.fill(feed.slot + 1, past, [], Bridge(last, difference(before, feed.metadata)))
    assert rows(store, f"SELECT id FROM members_at({last})") == []
    assert rows(store, f"SELECT id FROM members_at({feed.slot})") == [("new",)]
    store.close()


def test_time_travel_refuses_to_cross_a_gap_without_a_bridge(tmp_path):
    life = Absences(tmp_path / "store.duckdb")
    life.follow(5)
    first, _ = life.miss(4)
    _, last = life.miss(4, bridged=False)
    assert rows(life.store, "SELECT min(slot) FROM commits") == [(1,)]
    with pytest.raises(duckdb.Error, match=f"history begins at slot {last + 1} here"):
        rows(life.store, CONFIG.format(first - 1))
    life.store.close()


def test_the_limit_removes_the_rows_before_a_gap_and_then_the_gap(tmp_path, monkeypatch):
    monkeypatch.setattr("trex_paxos.listeners.store.database.SURPLUS_SLOTS", 1)
    life = Absences(tmp_path / "store.duckdb", history_slots=15)
    life.follow(8)
    first, last = life.miss(4)
    life.follow(3)
    assert life.store.held == (life.feed.slot - 14 - 4, last + 1, 4, 0)
    assert rows(life.store, CONFIG.format(first - 2)) == life.keys[first - 2]
    life.follow(12)
    assert life.store.held == (life.feed.slot - 14, life.feed.slot - 14, 0, 0)
    assert rows(life.store, "FROM history_gaps") == rows(life.store, "FROM internal.bridges") == []
    life.store.close()


@pytest.mark.parametrize("fills", [True, False])
def test_a_recovery_pushes_no_rows_out_of_a_limit_in_slots(tmp_path, monkeypatch, caplog, fills):
    monkeypatch.setattr("trex_paxos.listeners.store.database.SURPLUS_SLOTS", 1)
    life = Absences(tmp_path / "store.duckdb", history_slots=15, fills=fills)
    life.follow(6)
    slots = life.held()
    for recovery in (RECOVERY, RECOVERY + 8 * GENERATION_SLOTS):
        life.recover(recovery)
        life.follow(2)
        slots += [recovery + 1, recovery + 2]
        assert life.held() == slots
    assert "a recovery or restore has skipped slots" in caplog.text
    life.store.close()
    life.store = open_store(tmp_path / "store.duckdb", history_slots=15, fills=fills)
    for count in (5, 6, 4):
        slots += range(life.feed.slot + 1, life.feed.slot + count + 1)
        life.follow(count)
        life.store.tidy()
        assert life.held() == slots[-15:]
    assert not life.store.held.has_gaps
    life.store.close()


def test_only_the_slots_after_a_recovery_count_as_missed(tmp_path):
    life = Absences(tmp_path / "store.duckdb")
    life.miss(4)
    life.recover(RECOVERY + 5)
    assert life.store.held.missing_slots - life.store.held.skipped_slots == 4 + 5
    life.store.close()


def test_slots_that_a_limit_does_not_want_leave_no_gap(tmp_path):
    life = Absences(tmp_path / "store.duckdb", history_slots=3)
    life.recover(RECOVERY)
    life.follow(2)
    life.miss(20)
    assert life.held() == [life.feed.slot - 2, life.feed.slot - 1, life.feed.slot]
    assert not life.store.held.has_gaps
    life.store.close()


def test_a_recovery_pushes_no_rows_out_of_a_limit_in_bytes(tmp_path):
    life = Absences(tmp_path / "store.duckdb")
    life.store.write(life.feed.batch(puts(life.feed, 32, 125_000)))
    life.recover(RECOVERY)
    life.follow(1)
    checkpoint(life.store)
    life.store.close()
    life.store = open_store(tmp_path / "store.duckdb", history_bytes=3 << 20)
    life.store.tidy()
    assert 8 < len(life.held()) < 32
    life.store.close()


def test_a_gap_is_forgotten_if_an_older_version_has_deleted_the_rows_before_it(tmp_path):
    life = Absences(tmp_path / "store.duckdb")
    life.follow(5)
    first, last = life.miss(4)
    life.store.close()
    with duckdb.connect(str(tmp_path / "store.duckdb")) as older:
        older.execute(f"DELETE FROM commits WHERE slot <= {last}")
        older.execute(f"DELETE FROM history WHERE slot <= {last}")
    store = open_store(tmp_path / "store.duckdb", fills=True)
    with pytest.raises(duckdb.Error, match="history begins at slot"):
        rows(store, CONFIG.format(first - 2))
    assert rows(store, "SELECT count(*) FROM commits") == [(3,)]
    store.close()
