"""Services in the cluster of ``trex_paxos.testing``, and ``current`` in their unit tests."""

import sqlite3
from dataclasses import dataclass

import pytest

from tests.voters.here import SOON_S
from trex_paxos.service import ServiceError, command, current, query
from trex_paxos.testing import open_cluster, open_cluster_blocking, set_current
from trex_paxos.voters import Rejected


class Dice:
    @command
    def roll(self) -> tuple[int, float, int, float]:
        return current.slot, current.time, current.level, current.random.random()

    @command(level=3)
    def newest(self) -> int:
        return current.level


class Notes:
    database: sqlite3.Connection

    def __init__(self) -> None:
        self.database = sqlite3.connect(":memory:")
        self.database.execute("create table notes (text)")

    @command
    def add(self, text: str) -> None:
        self.database.execute("insert into notes values (?)", (text,))

    @query
    def count(self) -> int:
        return self.database.execute("select count(*) from notes").fetchone()[0]


@pytest.mark.trex(voters=3, service=Dice)
def test_a_service_begins_at_the_level_of_its_class(trex_cluster):
    trex_cluster.stop_leader()
    assert trex_cluster.service(deadline_s=SOON_S).newest() == 3


@pytest.mark.trex(service=Dice, level=2)
def test_a_service_may_begin_lower_and_be_raised(trex_cluster):
    dice = trex_cluster.service(deadline_s=SOON_S)
    assert dice.roll()[2] == 2
    with pytest.raises(Rejected, match="needs level 3"):
        dice.newest()
    with pytest.raises(ValueError, match="from 1 to 3 for Dice, not 4"):
        trex_cluster.raise_service_level(4)
    trex_cluster.raise_service_level()
    assert dice.newest() == 3


@pytest.mark.trex(service=Dice)
def test_set_current_repeats_what_a_replica_saw(trex_cluster):
    slot, time, level, _ = rolled = trex_cluster.service(deadline_s=SOON_S).roll()
    with set_current(slot=slot, time=time, level=level):
        assert Dice().roll() == rolled
    with pytest.raises(RuntimeError, match="only while a replica runs a command"):
        Dice().roll()


async def test_a_class_inside_a_test_has_proxies_and_replicas():
    @dataclass
    class Item:
        name: str

    class Stack:
        items: list[Item]

        def __init__(self) -> None:
            self.items = []

        @command
        def push(self, item: Item) -> None:
            self.items.append(item)

        @query
        def top(self) -> Item:
            return self.items[-1]

    async with open_cluster(3, service=Stack) as cluster:
        stack = await cluster.service(deadline_s=SOON_S)
        await stack.push(Item("a"))
        await cluster.stop_leader()
        assert await stack.top() == (await cluster.replica()).local.top() == Item("a")


@pytest.mark.trex(service=Notes)
def test_a_database_is_made_in_the_thread_of_the_voters(trex_cluster):
    trex_cluster.service(deadline_s=SOON_S).add("a")
    trex_cluster.start(trex_cluster.stop_leader())
    assert trex_cluster.replica().local.count() == 1


def test_a_class_that_cannot_work_is_refused():
    class Vague(Dice):
        things: object

    with pytest.raises(ServiceError, match="things"):
        open_cluster_blocking(service=Vague)
