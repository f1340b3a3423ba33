"""Opening a listener's store, and asking it in SQL."""

from __future__ import annotations

import shutil
from contextlib import closing

from tests.listeners.feed import CLUSTER_ID
from trex_paxos.core.metadata.commands import ConfigPut
from trex_paxos.core.metadata.encoding import state_chunks
from trex_paxos.core.metadata.kv.commands import (
    TTL_S_MAX,
    KvCompact,
    KvDelete,
    KvGrant,
    KvPut,
    KvRevoke,
    KvTxn,
)
from trex_paxos.listeners.sql.queries import QueryResult, run_select
from trex_paxos.listeners.store.database import Store

KEYS = (b"a", b"b", b"a\0b", b"\xff\0", b"k1")


def run(store: Store, sql: str, **limits) -> QueryResult:
    with store.connect() as connection:
        return run_select(connection, sql, **limits)


def opened(folder):
    return closing(Store.open(folder / "store.duckdb", CLUSTER_ID, "l"))


def rows(store, sql):
    with store.connect() as connection:
        return connection.execute(sql).fetchall()


def assert_survives_a_crash(folder, feed):
    """A copy of the open store, with its write-ahead log, has the state of ``feed``."""
    copy = shutil.copytree(folder, folder.with_name(f"copy-{feed.slot}"))
    with opened(copy) as store:
        assert [*state_chunks(store.load().metadata)] == [*state_chunks(feed.metadata)]


def some(feed):
    draw = feed.random
    key, alias = draw.choice(KEYS), draw.choice((7, -1, -(1 << 63), feed.slot + 1))
    commands = (
        KvPut(key, draw.choice((b"", b"text", b"\xfe"))),
        KvPut(key, b"leased", 7),
        KvTxn((), (KvPut(key, b"x"), KvDelete(draw.choice(KEYS)))),
        KvGrant(TTL_S_MAX, alias),
        KvRevoke(alias),
        KvCompact(feed.metadata.revision),
        ConfigPut("a", "older command"),
    )
    return feed.command(draw.choice(commands))
