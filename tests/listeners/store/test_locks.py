"""Locks, elections and leased keys in the listener's store."""

from __future__ import annotations

import random

from tests.listeners.feed import CLUSTER_ID, GENESIS, Feed
from trex_paxos.core.metadata.commands import (
    ClaimEnd,
    ClaimPut,
    ConfigPut,
    KeyPut,
    LeaseGrant,
    LeaseRevoke,
    LevelRaise,
)
from trex_paxos.listeners.sql.queries import run_select
from trex_paxos.listeners.store.database import Store


def opened(path) -> Store:
    return Store.open(path, CLUSTER_ID, "one")


def select(store, sql):
    with store.connect() as connection:
        return run_select(connection, sql).rows


def some_command(chance: random.Random, metadata):
    """Something that makes, grants or ends claims and leased keys."""
    lease = chance.choice([*metadata.leases, 0])
    claim = chance.choice([*metadata.claims.rows.values(), None])
    match chance.randrange(9):
        case 0:
            return LeaseGrant(1000)
        case 1 if chance.random() < 0.4:
            return LeaseRevoke(lease)
        case 2 if claim is not None:
            return ClaimEnd(claim.id, claim.name)
        case 3:
            return KeyPut(chance.choice("kl"), "it's\n\\", lease)
        case 4:
            return ConfigPut(chance.choice("kl"), "v")
        case 5:
            return ClaimPut("election", "a'b", lease, value="n\x001")
    return ClaimPut("lock", chance.choice("ab"), lease, chance.random() < 0.5, value="é😀")


def assert_tells(store, metadata):
    claims = metadata.claims.rows.values()
    for table, kind in (("locks", "lock"), ("elections", "election")):
        assert select(store, f"SELECT * FROM {table}") == tuple(
            (c.name, c.id, c.value, c.lease, c.shared, c.permits, c.token or None, not c.token)
            for c in sorted(claims, key=lambda claim: (claim.name, claim.id))
            if c.kind == kind
        )
    leased = [(key, row.lease) for key, row in sorted(metadata.config.items()) if row.lease]
    assert select(store, "SELECT * FROM leased ORDER BY key") == tuple(leased)


def test_every_slot_is_told_also_after_a_restart_and_a_reset(tmp_path):
    feed, store = Feed(1), opened(tmp_path / "store.duckdb")
    store.write(feed.batch([*feed.start(), feed.command(LeaseGrant(1000))]))
    # The tables and what is in them may come in one transaction.
    store.write(feed.batch([feed.command(LevelRaise(2)), feed.command(ClaimPut("lock", "a", 3))]))
    ended = 0
    for turn in range(90):
        if turn == 30:
            store.close()
            store = opened(tmp_path / "store.duckdb")
            assert store.load().metadata.claims.rows == feed.metadata.claims.rows
        if turn == 60:
            store.close()
            store = opened(tmp_path / "other.duckdb")
            store.reset(feed.slot, feed.chain, GENESIS, feed.sessions, feed.metadata)
        slots = [
            feed.command(some_command(feed.random, feed.metadata)) for _ in range(1 + turn % 3)
        ]
        ended += sum(change.new is None for slot in slots for change in slot.changes)
        store.write(feed.batch(slots))
        assert_tells(store, feed.metadata)
    assert ended > 20
    config = feed.metadata.config
    store.close()
    store = opened(tmp_path / "other.duckdb")
    assert store.load().metadata.config == config
    store.close()
