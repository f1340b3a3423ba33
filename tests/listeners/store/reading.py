"""Opening a listener's store, and asking it in SQL."""

from __future__ import annotations

from contextlib import closing

from tests.listeners.feed import CLUSTER_ID
from trex_paxos.listeners.sql.queries import QueryResult, run_select
from trex_paxos.listeners.store.database import Store


def run(store: Store, sql: str, **limits) -> QueryResult:
    with store.connect() as connection:
        return run_select(connection, sql, **limits)


def opened(folder):
    return closing(Store.open(folder / "store.duckdb", CLUSTER_ID, "l"))
