"""The columns ``writer`` and ``caller``, which a store gains at feature level 6."""

from __future__ import annotations

import pytest

from tests.core.test_replica import FIRST, OPEN, START, run_of
from tests.core.test_who import LONGEST, raised, sent
from tests.listeners.store.test_level_4 import opened, rows
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.replica import MachineReplica
from trex_paxos.listeners.store import database
from trex_paxos.listeners.store.database import StoreBatch
from trex_paxos.listeners.store.schema import AppliedSlot

pytestmark = pytest.mark.slow


def batch(replica, *values):
    slots, machine = [], replica.machine
    for _, data, _ in replica.apply(run_of(replica, *values)):
        changes, machine.changes = machine.changes, ()
        slots.append(AppliedSlot.of(replica, data, changes))
    return StoreBatch(tuple(slots), replica.sessions, machine.state)


def test_a_store_gains_the_columns_and_keeps_its_rows(tmp_path, monkeypatch):
    replica = MachineReplica(MetadataMachine(), START)
    with opened(tmp_path) as store:
        store.write(batch(replica, FIRST, OPEN, raised(5), sent(2, 1)))
        assert [len(rows(store, f"FROM {name}")[0]) for name in ("commits", "history")] == [8, 6]
    with opened(tmp_path) as store:
        store.write(batch(replica, sent(2, 2), raised(6), sent(2, 3, "o'neil \\")))
    monkeypatch.setattr(database, "GARBAGE_BYTES_MIN", 0)  # the state is written afresh
    monkeypatch.setattr(database, "GARBAGE_RATIO", 0)
    with opened(tmp_path) as store:
        store.write(batch(replica, sent(2, 4), sent(2, 5, LONGEST)))
        wanted = [(4, None, None), (5, None, None), (7, "ann", "o'neil \\"), (8, "ann", None)]
        for table in ("commits WHERE key = 'k'", "history"):
            found = [(row[0], *row[-2:]) for row in rows(store, f"FROM {table} ORDER BY slot")]
            assert found == [*wanted, (9, "ann", LONGEST)]
