"""Equal states with different bytes are equal, and different states are still found."""

import collections
import json
import os
import pickle
import sqlite3
import subprocess
import sys
import threading
from dataclasses import dataclass, field
from itertools import count

import pytest

from tests.add_ons.service.groups import KEY, LocalGroup
from tests.add_ons.service.local import Local
from trex_paxos.core.monitoring.fingerprints import OwnHashes, StateHash
from trex_paxos.core.sessions import NO_SESSIONS
from trex_paxos.service import command
from trex_paxos.service.snapshots.comparing import own_snapshots
from trex_paxos.service.snapshots.comparing.own_snapshots import basis_of

ticks = count()


def verdict(*states):
    """What two replicas conclude from the chunks of their states."""
    one, other = OwnHashes("machine"), OwnHashes("machine")
    for own, chunks in zip((one, other), states, strict=True):
        hashed = StateHash(NO_SESSIONS, chunks).read()
        own.add_state(1, hashed.value, hashed.basis)
    assert one.shape == other.shape
    if one.is_same_state(one.states[1], other.states[1]):
        return "equal"
    return "unsure" if one.basis.is_loose or other.basis.is_loose else "different"


# --- a class's own snapshot -----------------------------------------------------------------


def own_chunks(cls, data):
    return own_snapshots.own_chunks(cls, data, lambda: basis_of(cls, data))


class Pickled:
    def __init__(self):
        self.value = None
        self.started, self.lock, self.callback = next(ticks), threading.Lock(), self.restore

    def restore(self, data):
        self.value = pickle.loads(data)


@dataclass
class Item:
    tags: object
    owner: object = field(default=None, compare=False)


class Tags(set):
    pass


def in_order(*items, cls=set):
    """0 and 8 collide in a small set, so it gives them in the order in which they came."""
    return cls(items)


def in_cycle(tags):
    item = Item(tags)
    item.owner = [item]
    return item


def of_values(one, other, cls=Pickled):
    one, other = pickle.dumps(one), pickle.dumps(other)
    assert one != other
    return verdict(own_chunks(cls, one), own_chunks(cls, other))


@pytest.mark.parametrize(
    "wrap",
    [
        lambda it: it,
        lambda it: [Item(it), 10**5000],
        lambda it: {frozenset(it): (it,)},
        dict.fromkeys,
        lambda it: collections.defaultdict(list, {"a": it}),
        collections.Counter,
        lambda it: collections.deque([it], 5),
        lambda it: in_order(*it, cls=Tags),
    ],
)
def test_the_order_of_a_set_does_not_count_and_its_members_do(wrap):
    assert of_values(wrap(in_order(0, 8)), wrap(in_order(8, 0))) == "equal"
    assert of_values(wrap(in_order(0, 8)), wrap(in_order(0, 16))) == "different"


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ([1, 2], [2, 1]),
        ([1, 2], (1, 2)),
        ([1], [1.0]),
        (["1"], [b"1"]),
        ([[1], 2], [1, [2]]),
        (collections.OrderedDict(a=1, b=2), collections.OrderedDict(b=2, a=1)),
        (collections.deque([1], 5), collections.deque([1], 6)),
        (collections.defaultdict(list), collections.defaultdict(set)),
    ],
)
def test_other_orders_and_types_are_differences(one, other):
    assert of_values(one, other) == "different"


class Stamped(Pickled):
    def restore(self, data):
        self.value = next(ticks), pickle.loads(data)


class Opaque(Pickled):
    def restore(self, data):
        self.value = memoryview(data)


class Mapped(dict):
    def restore(self, data):
        self["value"] = pickle.loads(data)


@pytest.mark.parametrize("cls", [Stamped, Opaque, Mapped])
def test_if_the_objects_have_no_sure_hash_only_equal_bytes_prove_anything(cls):
    assert of_values(1, 2, cls) == "unsure"
    assert verdict(*(own_chunks(cls, pickle.dumps(1)) for _ in range(2))) == "equal"


def test_a_cycle_or_a_large_snapshot_proves_no_difference(monkeypatch):
    assert of_values(in_cycle(in_order(0, 8)), in_cycle(in_order(8, 0))) == "equal"
    assert of_values(in_cycle(1), in_cycle(2)) == "unsure"
    monkeypatch.setattr(own_snapshots, "CONTENT_BYTES_MAX", 3)
    assert of_values(in_order(0, 8), in_order(8, 0)) == "unsure"


def test_the_bound_on_the_work_is_for_all_buckets_together(monkeypatch):
    def buckets(*values):
        return [chunk for each in values for chunk in own_chunks(Pickled, pickle.dumps(each))]

    monkeypatch.setattr(own_snapshots, "CONTENT_BYTES_MAX", 2 * len(pickle.dumps(1)))
    assert verdict(buckets(1, 1), buckets(1, 2)) == "different"
    assert verdict(buckets(1, 1, 1), buckets(1, 1, 2)) == "unsure"


def test_a_database_that_restore_fills_counts_by_its_rows():
    class Scripted:
        def __init__(self):
            self.db = sqlite3.connect(":memory:")

        def restore(self, data):
            self.db.executescript(pickle.loads(data))

    table = "create table t as select 1"
    assert of_values(table, f"{table}; -- remark", Scripted) == "equal"
    assert of_values(table, f"{table}; delete from t", Scripted) == "different"


class Done:
    def __init__(self):
        self.done = set()

    def snapshot(self):
        return json.dumps(list(self.done)).encode()

    def restore(self, data):
        self.done = set(json.loads(data))


@pytest.mark.parametrize("is_sharded", [False, True])
def test_a_service_and_its_buckets_are_compared_by_what_their_snapshots_mean(is_sharded):
    class Tasks(Done):
        @command(key="name" if is_sharded else None)
        def finish(self, name: str, numbers: list[int]) -> None:
            self.done.update([*numbers, len(name)])

    def after(*numbers):
        local = LocalGroup(Tasks, "a") if is_sharded else Local(Tasks)
        local("finish", KEY, list(numbers))
        return list(local.machine.snapshot())

    one, other = after(0, 8), after(8, 0)
    assert one != other and verdict(one, other) == "equal"
    assert verdict(after(0, 8), after(0, 16)) == "different"


def test_the_hash_of_pickled_texts_does_not_depend_on_the_process():
    program = (
        f"from {__name__} import *\n"
        "data = pickle.dumps(Item(set('abcdefghijkl')))\n"
        "print(data.hex(), own_chunks(Pickled, data)[0].compute(0)[0].content.hex())"
    )
    ones, others = (
        subprocess.check_output(
            [sys.executable, "-c", program], env=os.environ | {"PYTHONHASHSEED": seed}
        ).split()
        for seed in "12"
    )
    assert ones[0] != others[0] and ones[1] == others[1]


# --- SQLite ---------------------------------------------------------------------------------

SCHEMA = """
create table notes (id integer primary key autoincrement, title text collate backwards, score real);
create index by_title on notes (title);
create table "odd "" name" (a, b, primary key (b, a)) without rowid;
create table plain (a);
create virtual table words using fts5(text);
create view titles as select title from notes;
insert into notes (title, score) values ('a', 1), ('b', 2.5);
insert into "odd "" name" values (1, 2), (2, 1);
insert into plain values ('x');
insert into words values ('one two');
insert into words values ('three');
"""


class Notes:
    db: sqlite3.Connection

    def __init__(self) -> None:
        self.db = sqlite3.connect(":memory:")
        self.db.create_collation("backwards", lambda a, b: (a < b) - (a > b))
        self.db.create_function("twice", 1, lambda a: 2 * a, deterministic=True)

    @command
    def run(self, script: str) -> None:
        self.db.executescript(script)


def of_scripts(*scripts):
    replicas = [Local(Notes), Local(Notes)]
    for each, script in zip(replicas, scripts, strict=True):
        each("run", script)
    assert replicas[0].snapshot() != replicas[1].snapshot()
    return verdict(*(each.machine.snapshot() for each in replicas))


def test_other_pages_with_the_same_rows_are_equal():
    repacked = "insert into words (words) values ('optimize'); analyze;"
    assert of_scripts(SCHEMA, f"pragma page_size = 512; {SCHEMA} {repacked}") == "equal"


@pytest.mark.parametrize(
    "change",
    [
        "update notes set score = 3 where id = 2",
        "update plain set rowid = 7",
        "update plain set a = cast(a as blob)",
        'update "odd "" name" set a = 3 where b = 1',
        "update words set text = 'four' where rowid = 2",
        "update sqlite_sequence set seq = 9",
        "drop index by_title",
        "drop view titles",
        "pragma user_version = 2",
    ],
)
def test_each_change_to_the_rows_or_the_schema_is_a_difference(change):
    assert of_scripts(SCHEMA, SCHEMA + change) == "different"


def test_a_table_that_only_the_class_can_read_proves_no_difference():
    table = "create table t (a, b as (twice(a))); insert into t values (1);"
    assert of_scripts(table, f"pragma page_size = 512; {table}") == "unsure"
