"""History that is limited to a size keeps the newest slots, and the file stops growing."""

from __future__ import annotations

import pytest

from tests.listeners.feed import GENESIS, Feed
from tests.listeners.store.test_database import assert_holds, open_store, rows
from trex_paxos.core.chain import chain_start
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.metadata.commands import ConfigPut, LevelRaise
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.core.sessions import NO_SESSIONS
from trex_paxos.core.snapshot import NOT_FORMED
from trex_paxos.listeners.options import ListenerOptions, store_limits
from trex_paxos.listeners.store.database import Store
from trex_paxos.listeners.store.load import Stored

LIMIT_BYTES = 6 << 20


def puts(feed: Feed, count: int, value_bytes: int) -> list:
    values = (feed.random.randbytes(value_bytes // 2).hex() for _ in range(count))
    return [feed.command(ConfigPut("k", value)) for value in values]


def checkpoint(store: Store) -> None:
    """As DuckDB makes one for every 16 MiB: so a test needs less data."""
    store._file.rows("CHECKPOINT")


def assert_newest_are_kept(store: Store, feed: Feed) -> None:
    first = store.history_from_slot
    assert 3 < first < feed.slot
    assert rows(store, "SELECT history_from_slot FROM listener") == [(first,)]
    for table in ("commits", "history"):
        found = rows(store, f"SELECT min(slot), max(slot), count(*) FROM {table}")
        assert found == [(first, feed.slot, feed.slot - first + 1)]
    assert rows(store, f"SELECT slot FROM config_at({first - 1})") == [(first - 1,)]


@pytest.mark.parametrize(("count", "value_bytes", "level"), [(500, 1000, 1), (4, 125_000, 6)])
def test_the_file_stops_growing(tmp_path, count, value_bytes, level):
    path, feed = tmp_path / "store.duckdb", Feed()
    store = open_store(path, history_bytes=LIMIT_BYTES)
    store.write(feed.batch(feed.start()))
    for turn in range(24):
        if turn == 3 and level > 1:  # from then on the rows go to other tables
            store.write(feed.batch([feed.command(LevelRaise(level))]))
        store.write(feed.batch(puts(feed, count, value_bytes)))
        checkpoint(store)
        if turn == 12:
            store.close()
            store = open_store(path, history_bytes=LIMIT_BYTES)
    assert_newest_are_kept(store, feed)
    assert 3 * count <= feed.slot - store.history_from_slot < 12 * count
    assert path.stat().st_size < LIMIT_BYTES + (12 << 20)
    assert rows(store, "SELECT value FROM config") == [(feed.metadata.config["k"].value,)]
    store.close()


def test_a_store_without_a_limit_keeps_all_and_is_cut_once_it_gets_one(tmp_path):
    path, feed = tmp_path / "store.duckdb", Feed()
    store = open_store(path)
    store.write(feed.batch(feed.start()))
    for _ in range(5):
        store.write(feed.batch(puts(feed, 4, 125_000)))
        checkpoint(store)
    assert_holds(store, feed)
    assert store.history_from_slot == 1
    store.close()
    store = open_store(path, history_bytes=2 << 20)
    store.write(feed.batch(puts(feed, 1, 2)))
    assert_newest_are_kept(store, feed)
    store.close()


def test_the_limit_holds_while_history_is_being_filled(tmp_path):
    feed = Feed()
    past = Stored(0, chain_start(bytes(16)), NOT_FORMED, NO_SESSIONS, EMPTY)
    parts = [feed.start(), *(puts(feed, 4, 125_000) for _ in range(8))]
    store = open_store(tmp_path / "store.duckdb", history_bytes=2 << 20, fills=True)
    store.reset(feed.slot, feed.chain, GENESIS, feed.sessions, feed.metadata)
    for part in parts:
        assert store.fill(1, past._replace(slot=part[0].slot - 1), part)
        checkpoint(store)
    assert store.filled is None
    assert_newest_are_kept(store, feed)
    store.close()


@pytest.mark.parametrize(
    ("given", "limits"),
    [
        ({}, (None, None, None)),
        ({"history": "all"}, (None, None, None)),
        ({"history": "none"}, (0, None, None)),
        ({"history": 500}, (500, None, None)),
        ({"history": "2GiB"}, (None, 2 << 30, None)),
        ({"history": "1.5 gb"}, (None, 1_500_000_000, None)),
        ({"memory": "1GiB"}, (None, None, 1 << 30)),
        ({"memory": 1 << 28}, (None, None, 1 << 28)),
    ],
)
def test_sizes_are_read(given, limits):
    assert store_limits(ListenerOptions(**given)) == (*limits, "history" not in given)


@pytest.mark.parametrize("option", ["history", "memory"])
@pytest.mark.parametrize("text", ["", "GiB", "-1GiB", "2G", "2GiBs", "1e9B", "1.5", "100KiB", -1])
def test_what_is_no_size_is_refused(option, text):
    with pytest.raises(ConfigError, match=f"{option} must be .* at least"):
        store_limits(ListenerOptions(**{option: text}))


def test_a_number_of_slots_that_is_too_long_is_rejected():
    assert store_limits(ListenerOptions(history=2**64)).history_slots == 2**64
    with pytest.raises(ConfigError, match="history has 5000 digits, and the limit is 20"):
        store_limits(ListenerOptions(history="9" * 5000))


def test_long_values_are_packed_by_zstandard_and_none_by_the_slow_fsst(tmp_path):
    feed, store = Feed(), open_store(tmp_path / "store.duckdb")
    store.write(feed.batch(feed.start()))
    store.write(feed.batch(puts(feed, 300, 2000)))
    checkpoint(store)
    found = store._file.rows("SELECT DISTINCT compression FROM pragma_storage_info('history')")
    assert ("ZSTD",) in found and "FSST" not in str(found)
    store.close()
