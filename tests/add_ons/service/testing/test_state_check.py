"""The test clusters name the method that leaves a state which a snapshot cannot bring back."""

import sqlite3

import pytest

from tests.voters.here import SOON_S
from trex_paxos import connect_service, connect_service_blocking
from trex_paxos.service import command, query
from trex_paxos.service.dev.state_check import SMALL_BYTES
from trex_paxos.service.snapshots import state
from trex_paxos.testing import (
    NotRestorable,
    open_cluster,
    open_cluster_blocking,
    open_shards,
    open_shards_blocking,
)

NAMED = r"^\w+\.put, in slot \d+, has left a state .*\n  \w+\.counts.*\n.*check_state=False"


class Stock:
    counts: dict[str, int]

    def __init__(self) -> None:
        self.counts = {}

    @command
    def put(self, name: str, count: int | None) -> int:
        self.counts[name] = count
        return len(self.counts)

    @command
    def remove(self, name: str) -> None:
        del self.counts[name]

    @command
    def fail(self) -> None:
        self.counts["half"] = None
        raise ValueError("half done")

    @query
    def get(self, name: str) -> int | None:
        return self.counts[name]


class Shelves:
    counts: dict[str, int]

    def __init__(self) -> None:
        self.counts = {}

    @command(key="name")
    def put(self, name: str, count: int | None) -> None:
        self.counts[name] = count


class Tables:
    counts: int = 0
    database: sqlite3.Connection

    def __init__(self) -> None:
        self.database = sqlite3.connect(":memory:")
        for number in range(20):
            self.database.execute(f"create table t{number} (name text primary key)")

    @command
    def put(self, count: int | None) -> None:
        self.counts = count


@pytest.mark.anyio
async def test_the_method_is_named_at_the_end_though_a_later_one_has_mended_the_state():
    results = []
    with pytest.raises(NotRestorable, match=NAMED):  # noqa: PT012
        async with open_cluster(service=Stock) as cluster:
            stock = await cluster.service(deadline_s=SOON_S)
            results += [await stock.put("a", 1), await stock.put("b", None), await stock.get("b")]
            await stock.remove("b")
    assert results == [1, 2, None]


def test_the_next_fault_raises_it_once_also_for_a_method_that_raised():
    with open_cluster_blocking(3, service=Stock) as cluster:
        stock = cluster.service(deadline_s=SOON_S)
        with pytest.raises(ValueError, match="half done"):
            stock.fail()
        stock.put("a", 1)
        with pytest.raises(NotRestorable, match=r"^Stock\.fail, in slot"):
            cluster.stop(1)
        stock.put("b", None)


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_database_of_empty_tables_is_small():
    with open_cluster_blocking(service=Tables) as cluster:
        tables = cluster.service(deadline_s=SOON_S)
        tables.put(1)
        tables.put(None)
        with pytest.raises(NotRestorable, match=NAMED):
            cluster.close()


def test_each_slot_is_checked_once_and_a_large_state_only_at_the_end(monkeypatch):
    checked, check = [], state.why_not_restorable
    with open_cluster_blocking(3, service=Stock) as cluster:
        stock = cluster.service(deadline_s=SOON_S)
        monkeypatch.setattr(state, "why_not_restorable", lambda *a: checked.append(1) or check(*a))
        stock.put("a", 1)
        stock.put("x" * 2 * SMALL_BYTES, 1)
        cluster.heal()  # all voters have applied it
        assert len(checked) == 2
        for _ in range(20):
            stock.put("b", None)
        cluster.stop_leader()
        stock.put("c", 1)
        assert len(checked) == 2
        with pytest.raises(NotRestorable, match=r"^A command after slot .*\n  Stock\.counts"):
            cluster.close()


def test_many_calls_on_a_small_state_end_the_check_too(monkeypatch):
    monkeypatch.setattr("trex_paxos.service.dev.state_check.CHECKS_MAX", 2)
    with open_cluster_blocking(service=Stock) as cluster:
        stock = cluster.service(deadline_s=SOON_S)
        for count in (1, 2, 3, 4, None):
            stock.put("x" * (SMALL_BYTES // 2), count)
        with pytest.raises(NotRestorable, match=r"^A command after slot"):
            cluster.close()


def places_of(groups):
    return [each.config_path for each in groups], [each.credentials() for each in groups]


def put_blocking(**options):
    with (
        open_shards_blocking(Shelves, **options) as groups,
        connect_service_blocking(Shelves, *places_of(groups), deadline_s=SOON_S) as shelves,
    ):
        shelves.put("a", None)


async def put(**options):
    async with (
        open_shards(Shelves, **options) as groups,
        connect_service(Shelves, *places_of(groups), deadline_s=SOON_S) as shelves,
    ):
        await shelves.put("a", None)


@pytest.mark.anyio
async def test_groups_of_shards_are_checked_unless_that_is_turned_off():
    with pytest.raises(NotRestorable, match=NAMED):
        await put()
    with pytest.raises(NotRestorable, match=NAMED):
        put_blocking()
    await put(check_state=False)
    put_blocking(check_state=False)
