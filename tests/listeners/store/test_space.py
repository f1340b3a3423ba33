"""A store has a bound by default, gives space back, and leaves a voter its part of the disk."""

from __future__ import annotations

import shutil
from types import SimpleNamespace

import duckdb
import pytest

from tests.listeners.feed import Feed
from tests.listeners.store.test_database import open_store, rows
from tests.listeners.store.test_history_size import assert_newest_are_kept, checkpoint, puts
from trex_paxos.core.cluster import JournalConfig
from trex_paxos.core.metadata.commands import LevelRaise
from trex_paxos.listeners.store import database, space
from trex_paxos.listeners.store.file import StoreDiskError

MIB = 1 << 20
JOURNAL = JournalConfig(segment_bytes=MIB, retain_bytes=16 * MIB, free_bytes_min=2 * MIB)
RESERVE_BYTES = 20 * MIB


@pytest.fixture
def path(tmp_path, monkeypatch):
    monkeypatch.setattr(database, "HISTORY_BYTES", 4 * MIB)
    monkeypatch.setattr(space, "HEADROOM_BYTES", 8 * MIB)  # the tests make frequent checkpoints
    return tmp_path / "store.duckdb"


@pytest.fixture
def disk(path, monkeypatch):
    """A disk of 50 MiB that holds the store, and ``other_bytes`` of somebody else."""
    disk = SimpleNamespace(other_bytes=0)

    def usage(_):
        used = disk.other_bytes + sum(file.stat().st_size for file in path.parent.iterdir())
        return SimpleNamespace(total=50 * MIB, free=50 * MIB - used)

    monkeypatch.setattr(shutil, "disk_usage", usage)
    return disk


def grow(store, feed, turns):
    """Store about 2 MiB in each turn."""
    if not feed.slot:
        store.write(feed.batch([*feed.start(), feed.command(LevelRaise(6))]))
    for _ in range(turns):
        store.write(feed.batch(puts(feed, 8, 125_000)))
        checkpoint(store)


def tidied(store):
    for _ in range(100):
        if not store.is_untidy:
            return store
        store.tidy()
    raise AssertionError("it never ends")


def as_of_an_older_version(path):
    open_store(path).close()
    with duckdb.connect(str(path)) as connection:
        connection.execute("DROP TABLE internal.retention")


def test_a_new_store_has_a_limit_by_default_also_after_a_restart(path, caplog):
    feed = Feed()
    for _ in range(2):
        store = open_store(path, is_default=True)
        grow(store, feed, 5)
        assert store.held.oldest_slot > feed.slot - 40
        store.close()
    assert "listener.history.unlimited" not in caplog.text


@pytest.mark.parametrize("earlier", ["older version", "all", "more"])
def test_a_store_that_may_be_meant_to_keep_more_keeps_all_and_warns(path, caplog, earlier):
    if earlier == "older version":
        as_of_an_older_version(path)
    feed, store = Feed(), open_store(path, history_bytes=99 * MIB if earlier == "more" else None)
    grow(store, feed, 5)
    store.close()
    store = tidied(open_store(path, is_default=True))
    grow(store, feed, 2)
    assert rows(store, "SELECT min(slot), count(*) FROM commits") == [(1, feed.slot)]
    assert "listener.history.unlimited" in caplog.text
    store.close()


@pytest.mark.parametrize("limit", [{"history_bytes": 4 * MIB}, {"history_slots": 8}])
def test_a_lowered_limit_gives_the_space_back_without_a_write(path, limit, monkeypatch):
    monkeypatch.setattr(database, "SURPLUS_SLOTS", 1)
    feed, store = Feed(), open_store(path)
    grow(store, feed, 16)
    config = rows(store, "FROM config")
    store.close()
    before = path.stat().st_size
    store = tidied(open_store(path, **limit))
    assert store.size_bytes < before / 2
    assert_newest_are_kept(store, feed)
    assert rows(store, "FROM config") == config
    grow(store, feed, 1)
    store.close()
    store = open_store(path, **limit)
    assert store.load().metadata.config["k"] == feed.metadata.config["k"]
    store.close()


def test_a_store_with_a_limit_drops_its_oldest_history_to_leave_the_reserve(path, disk, caplog):
    feed, store = Feed(), open_store(path, history_bytes=1000 * MIB, journal=JOURNAL)
    for _ in range(25):
        grow(store, feed, 1)
        assert store.disk().free_bytes >= RESERVE_BYTES
    assert_newest_are_kept(store, feed)
    assert "listener.history.dropped" in caplog.text
    disk.other_bytes = 16 * MIB  # the voter's journal has grown
    assert store.disk().free_bytes < RESERVE_BYTES
    store.write(feed.batch(puts(feed, 1, 2)))
    assert tidied(store).disk().free_bytes >= RESERVE_BYTES
    store.close()


@pytest.mark.parametrize("is_older", [False, True])
@pytest.mark.usefixtures("disk")
def test_a_store_that_must_lose_nothing_stops_at_the_reserve(path, is_older):
    if is_older:
        as_of_an_older_version(path)
    limit = 1000 * MIB if is_older else None
    feed, store = Feed(), open_store(path, history_bytes=limit, journal=JOURNAL)
    with pytest.raises(StoreDiskError, match=r"less than 2\d MiB free.*lower --history"):
        grow(store, feed, 40)
    assert store.disk().free_bytes > RESERVE_BYTES - 4 * MIB
    assert rows(store, "SELECT min(slot), count(*) FROM commits") == [(1, store.slot)]
    store.close()
    store = tidied(open_store(path, history_bytes=4 * MIB, journal=JOURNAL))  # as it advises
    assert store.disk().free_bytes > RESERVE_BYTES + 10 * MIB
    store.close()


def test_a_limit_below_the_size_of_a_row_group_keeps_the_newest_part_of_it(path):
    feed, store = Feed(), open_store(path)
    store.write(feed.batch([*feed.start(), *puts(feed, 100, 50_000)]))
    store.close()
    store = tidied(open_store(path, history_bytes=2 * MIB))
    assert_newest_are_kept(store, feed)
    assert 15 <= feed.slot - store.history_from_slot <= 60
    store.close()


def test_a_late_limit_is_measured_once(path, monkeypatch):
    feed, store = Feed(), open_store(path)
    grow(store, feed, 6)
    store.close()
    store = tidied(open_store(path, history_bytes=2 * MIB))
    monkeypatch.setattr(space, "_oldest_that_fits", pytest.fail)
    for _ in range(5):
        store.write(feed.batch(puts(feed, 1, 2)))
    store.close()


def test_many_slots_make_few_row_groups(path):
    """DuckDB keeps each row group's metadata in memory."""
    feed, store = Feed(), open_store(path)
    store.write(feed.batch(feed.start()))
    for _ in range(5):
        store.write(feed.batch([feed.noop() for _ in range(2000)]))
    checkpoint(store)
    groups = "SELECT count(DISTINCT row_group_id) FROM pragma_storage_info('commits')"
    assert store._file.rows(groups)[0][0] <= 2
    store.close()
