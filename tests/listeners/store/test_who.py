"""The columns ``writer`` and ``caller``, which a store gains at feature level 6."""

from __future__ import annotations

from contextlib import closing

import duckdb
import pytest

from tests.core.runs import FIRST, OPEN, START, run_of
from tests.core.test_who import LONGEST, raised, sent
from tests.listeners.feed import CLUSTER_ID, GENESIS
from tests.listeners.store.reading import opened, rows
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.replica import MachineReplica
from trex_paxos.dashboard.key_history import _PREVIEW, _VERSIONS
from trex_paxos.listeners.http.history import _PAGE
from trex_paxos.listeners.sql.queries import HistoryError, _check_filled
from trex_paxos.listeners.store import database
from trex_paxos.listeners.store.database import Store, StoreBatch
from trex_paxos.listeners.store.schema import AppliedSlot


def batch(replica, *values):
    slots, machine = [], replica.machine
    for _, data, _ in replica.apply(run_of(replica, *values)):
        changes, machine.changes = machine.changes, ()
        slots.append(AppliedSlot.of(replica, data, changes))
    return StoreBatch(tuple(slots), replica.sessions, machine.state)


def test_a_store_gains_the_columns_and_keeps_its_rows(tmp_path):
    replica = MachineReplica(MetadataMachine(), START)
    with opened(tmp_path) as store:
        store.write(batch(replica, FIRST, OPEN, raised(5), sent(2, 1)))
        assert [len(rows(store, f"FROM {name}")[0]) for name in ("commits", "history")] == [8, 6]
    with opened(tmp_path) as store:
        store.write(batch(replica, sent(2, 2), raised(6), sent(2, 3, "o'neil \\")))
    with opened(tmp_path) as store:
        store.write(batch(replica, sent(2, 4), sent(2, 5, LONGEST)))
        wanted = [(4, None, None), (5, None, None), (7, "ann", "o'neil \\"), (8, "ann", None)]
        for table in ("commits WHERE key = 'k'", "history"):
            found = [(row[0], *row[-2:]) for row in rows(store, f"FROM {table} ORDER BY slot")]
            assert found == [*wanted, (9, "ann", LONGEST)]


@pytest.mark.parametrize("way", ["limit", "jump"])
def test_the_earlier_rows_are_removed_like_any_others(tmp_path, monkeypatch, way):
    monkeypatch.setattr(database, "SURPLUS_SLOTS", 1)
    replica = MachineReplica(MetadataMachine(), START)
    limit = 4 if way == "limit" else None
    with closing(Store.open(tmp_path / "s", CLUSTER_ID, "l", history_slots=limit)) as store:
        store.write(batch(replica, FIRST, OPEN, sent(2, 1), sent(2, 2)))
        later = batch(replica, raised(6), sent(2, 3), sent(2, 4))
        if way == "limit":
            store.write(later)
        else:
            store.reset(7, replica.chain, GENESIS, later.sessions, later.metadata)
        store.write(batch(replica, sent(2, 5)))
        kept = [(6,), (7,), (8,)] if way == "limit" else [(3,), (4,), (8,)]
        assert rows(store, "SELECT slot FROM history") == kept
        assert rows(store, "SELECT min(slot) FROM commits") == [(store.held.oldest_slot,)]


def test_the_raise_needs_no_memory_for_the_rows_that_are_there(tmp_path):
    """With ADD COLUMN, DuckDB 2.0 takes 16 bytes for each row of a table, and DuckDB 1.5 512."""

    def growth_bytes(count):
        replica = MachineReplica(MetadataMachine(), START)
        with opened(tmp_path / str(count)) as store:
            store.write(batch(replica, FIRST, OPEN))
            rows(store, f"INSERT INTO commits (slot) SELECT 1 FROM range({count})")
            rows(store, "CHECKPOINT")
            used = "SELECT sum(memory_usage_bytes) FROM duckdb_memory()"
            ((before,),) = rows(store, used)
            store.write(batch(replica, raised(6)))
            return rows(store, used)[0][0] - before

    assert growth_bytes(200_000) - growth_bytes(1) < 1 << 20


@pytest.mark.parametrize("level", [5, 6])
def test_queries_of_the_past_wait_for_a_backfill(tmp_path, level):
    queries = (
        _PAGE.format(first=1, last=2, wanted="true"),
        _VERSIONS.format(key="61", preview=_PREVIEW),
        *("FROM commits", "FROM ballots", "FROM config_at(1)", "FROM diff(1, 2)"),
        "SELECT writer, count(*) FROM history GROUP BY ALL",
    )
    with opened(tmp_path) as store:
        store.write(batch(MachineReplica(MetadataMachine(), START), FIRST, raised(level)))
        with store.connect() as connection:
            connection.execute("BEGIN TRANSACTION READ ONLY")
            for query in queries:
                with pytest.raises(HistoryError):
                    _check_filled(connection, query, ())
            with pytest.raises(duckdb.BinderException, match="absent"):
                _check_filled(connection, "FROM commits JOIN history USING (absent)", ())
