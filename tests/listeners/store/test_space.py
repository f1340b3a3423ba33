"""A store has a bound by default, gives space back, and leaves a voter its part of the disk."""

from __future__ import annotations

import shutil
from contextlib import ExitStack, closing
from types import SimpleNamespace

import duckdb
import pytest

from tests.listeners.feed import Feed
from tests.listeners.store.test_database import open_store, rows
from tests.listeners.store.test_history_size import assert_newest_are_kept, checkpoint, puts
from trex_paxos.core.cluster import JournalConfig
from trex_paxos.core.metadata.commands import ConfigPut, LevelRaise
from trex_paxos.listeners.store import blocks, database, shrinking, space
from trex_paxos.listeners.store.file import StoreDiskError

MIB = 1 << 20
JOURNAL = JournalConfig(segment_bytes=MIB, retain_bytes=16 * MIB, free_bytes_min=2 * MIB)
RESERVE_BYTES = 20 * MIB


@pytest.fixture
def path(tmp_path, monkeypatch):
    monkeypatch.setattr(database, "HISTORY_BYTES", 4 * MIB)
    monkeypatch.setattr(space, "HEADROOM_BYTES", 8 * MIB)  # the tests make frequent checkpoints
    monkeypatch.setattr(space, "SMALL_BYTES", 8 * MIB)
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
        store._file.checkpoint()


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


@pytest.mark.usefixtures("disk")
def test_a_store_with_a_limit_drops_its_oldest_history_to_leave_the_reserve(path, caplog):
    feed, store = Feed(), open_store(path, history_bytes=1000 * MIB, journal=JOURNAL)
    for _ in range(25):
        grow(store, feed, 1)
        assert store.disk().free_bytes >= RESERVE_BYTES
    assert_newest_are_kept(store, feed)
    assert "listener.history.dropped" in caplog.text
    store.close()


def leave_free(disk, store, free_bytes):
    disk.other_bytes += store.disk().free_bytes - free_bytes


def test_a_store_that_is_short_of_space_drops_only_what_new_rows_need(path, disk):
    feed, limits = Feed(), {"history_bytes": 1000 * MIB, "journal": JOURNAL}
    with closing(open_store(path, **limits)) as store:
        grow(store, feed, 8)
        leave_free(disk, store, 12 * MIB)
        store.write(feed.batch(puts(feed, 1, 2)))
    with closing(tidied(open_store(path, **limits))) as store:
        assert store.held.oldest_slot == 1
        slots, size_bytes = feed.slot, store.size_bytes
        for _ in range(10):
            grow(store, feed, 1)
            assert feed.slot - store.held.oldest_slot >= slots * 0.8
        assert store.size_bytes < size_bytes + space.HEADROOM_BYTES
        assert_newest_are_kept(store, feed)
        disk.other_bytes, oldest = -100 * MIB, store.held.oldest_slot
        grow(store, feed, 2)
        assert store.held.oldest_slot == oldest


@pytest.mark.parametrize("limit", [None, 1000 * MIB])
def test_a_small_store_works_until_a_voter_would_stop(path, disk, limit):
    feed = Feed()
    with closing(open_store(path, history_bytes=limit, journal=JOURNAL)) as store:
        for _ in range(3):
            leave_free(disk, store, 12 * MIB if limit else 3 * MIB)
            grow(store, feed, 1)
        leave_free(disk, store, JOURNAL.free_bytes_min)
        with pytest.raises(StoreDiskError, match="MiB free"):
            grow(store, feed, 1)
        assert store.held.oldest_slot == 1


@pytest.mark.parametrize("is_stuck", [False, True])
def test_a_long_query_cannot_make_the_file_outgrow_its_bound(path, monkeypatch, is_stuck):
    monkeypatch.setattr("trex_paxos.listeners.store.file.LET_GO_S", 0)
    feed = Feed()
    with closing(open_store(path, history_bytes=2 * MIB)) as store, ExitStack() as query:
        grow(store, feed, 1)
        query.enter_context(store.connect()).execute("BEGIN READ ONLY; FROM listener").fetchall()
        if is_stuck:
            with pytest.raises(StoreDiskError, match="cannot be interrupted"):
                grow(store, feed, 10)
            query.close()
            store.resume()
        else:
            store.relieve = query.close
            grow(store, feed, 10)
        assert store.size_bytes < 3 * MIB + space.HEADROOM_BYTES


def test_rows_are_moved_by_their_size_in_memory(path, monkeypatch):
    monkeypatch.setattr(shrinking, "MOVE_BYTES", MIB)
    feed = Feed()
    with closing(open_store(path)) as store:
        grow(store, feed, 5)
        compressible = [feed.command(ConfigPut("k", f"{n}" + "v" * 100_000)) for n in range(20)]
        store.write(feed.batch(compressible))
    with closing(tidied(open_store(path, history_bytes=2 * MIB))) as store:
        assert_newest_are_kept(store, feed)
        table = blocks.log_tables(store._file.level)[-1].name
        newest = blocks.row_groups(store._file, table)[-1]
        assert newest.last_slot - newest.first_slot <= 5  # each move has made one group


def test_history_that_cannot_be_measured_is_reported_and_kept(path, monkeypatch, caplog):
    monkeypatch.setattr(blocks, "_GROUPS", blocks._GROUPS.replace("BIGINT", "RENAMED"))
    with closing(open_store(path, history_bytes=MIB)) as store:
        grow(store, Feed(), 2)
        assert store.held.oldest_slot == 1
    assert "cannot be measured" in caplog.records[-1].trex_fields["why"]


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
    monkeypatch.setattr(space, "history_by_block", pytest.fail)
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
