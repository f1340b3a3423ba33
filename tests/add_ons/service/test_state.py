"""A service's snapshots: a restored replica equals a live one, or the snapshot is not written."""

import json
import sqlite3
from dataclasses import make_dataclass

import msgspec
import pytest

from tests.add_ons.service.local import Local
from tests.add_ons.service.test_codec import Tagged
from trex_paxos.core.machine import StateUnwritable, TooOld
from trex_paxos.core.metadata.calls import joined_state, split_state
from trex_paxos.core.metadata.encoding import pieces_in
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.state import StateError
from trex_paxos.service import command, query
from trex_paxos.service.snapshots.typed import PIECE_ITEMS

pytestmark = [pytest.mark.filterwarnings("ignore::ResourceWarning"), pytest.mark.compatibility]


class Shelves:
    rows: dict[int, Tagged]
    numbers: set[int]
    frozen: frozenset[int]
    order: list[int] | None
    total: int

    def __init__(self):
        self.rows, self.numbers, self.frozen, self.order, self.total = {}, set(), frozenset(), [], 0

    @command
    def fill(self, numbers: list[int]) -> None:
        self.rows = {each: Tagged({"b", "a"}) for each in sorted(numbers, reverse=True)}
        self.order = list(self.rows)
        self.numbers.update(numbers)
        self.frozen = frozenset(numbers)
        self.total += 10**30


@pytest.mark.parametrize("count", [3, PIECE_ITEMS, 2 * PIECE_ITEMS + 1])
def test_equal_states_give_equal_bytes_and_come_back_whole(count):
    one, other = Local(Shelves), Local(Shelves)
    numbers = [each << 20 for each in range(count)]  # they collide, so the order of adding shows
    one("fill", numbers)
    other("fill", numbers[::-1])
    assert list(one.machine.instance.numbers) != list(other.machine.instance.numbers)
    back = one.restored()
    assert one.snapshot() == other.snapshot() == back.snapshot()
    assert vars(back.machine.instance) == vars(one.machine.instance)
    assert list(back.machine.instance.rows) == numbers[::-1]
    assert type(back.machine.instance.frozen) is frozenset
    pieces = list(pieces_in(split_state(one.snapshot())[2]))
    assert len(pieces) == 1 + 4 * -(-count // PIECE_ITEMS), "no thread decodes much at once"


def test_a_snapshot_is_of_the_moment_of_the_call():
    local = Local(Shelves)
    before, chunks = local.snapshot(), local.machine.snapshot()
    local("fill", [1])
    assert b"".join(chunks) == before


def test_a_prepared_restore_is_used_only_for_its_own_bytes():
    local, other = Local(Shelves), Local(Shelves)
    empty = local.snapshot()
    local("fill", [1])
    for prepared, data in ((empty, local.snapshot()), (empty, empty), (None, local.snapshot())):
        other.machine.prepare_restore(prepared)
        other.machine.restore(data)
        assert other.snapshot() == data


@pytest.mark.parametrize(
    ("name", "value", "words"),
    [
        ("total", None, "Shelves.total is not of the type int"),
        ("order", [*range(PIECE_ITEMS), "a"], r"order\[1000\] is not of the type int: it is a str"),
        ("rows", {1: Tagged({"\ud800"})}, "Shelves.rows cannot be written"),
        ("cache", {}, "Shelves.cache has no annotation"),
    ],
)
def test_a_state_that_would_not_load_fails_in_the_writer_with_its_attribute(name, value, words):
    local = Local(Shelves)
    setattr(local.machine.instance, name, value)
    chunks = local.machine.snapshot()
    with pytest.raises(StateUnwritable, match=words):
        b"".join(chunks)


def test_a_large_set_that_cannot_be_encoded_is_a_fault_of_the_typed_form():
    class Words:
        words: set[str]

        def __init__(self):
            self.words = set()

        @query
        def get(self) -> None: ...

    local = Local(Words)
    local.machine.instance.words = {*map(str, range(PIECE_ITEMS)), "\ud800"}
    with pytest.raises(StateUnwritable, match=r"Words\.words cannot be written"):
        local.snapshot()


def test_a_snapshot_that_does_not_fit_the_class_is_refused_and_changes_nothing():
    class Less:
        service_name = "Shelves"
        total: int = 5

        @query
        def get(self) -> None: ...

    class Other(Less):
        service_name = "Other"

    data = Local(Shelves).snapshot()
    for cls, given, words in (
        (Less, data, r"Less\.frozen cannot be loaded"),
        (Other, data, "holds the service 'Shelves'"),
        (Less, b"".join(MetadataMachine().snapshot()), "holds no service"),
    ):
        machine = Local(cls).machine
        with pytest.raises(StateError, match=words):
            machine.restore(given)
        assert machine.instance.total == 5


class Own:
    def __init__(self):
        self.anything = []

    @command
    def add(self, item: str) -> int:
        self.anything.append(item)
        return len(self.anything)

    def snapshot(self):
        yield json.dumps(self.anything).encode()

    def restore(self, data):
        self.anything = json.loads(data)
        assert "bad" not in self.anything


def test_a_class_may_write_its_own_snapshots_and_they_are_checked_too():
    local = Local(Own)
    local("add", "a")
    chunks = local.machine.snapshot()
    assert local.restored()("add", "b") == 2
    local("add", "bad")
    assert b"".join(chunks).endswith(b'["a"]')
    with pytest.raises(StateUnwritable, match=r"Own\.restore"):
        local.snapshot()


class Database:
    db: sqlite3.Connection

    def __init__(self):
        self.db = sqlite3.connect(":memory:")
        self.db.execute("pragma foreign_keys = on")
        self.db.create_function("twice", 1, lambda number: 2 * number)

    @command
    def run(self, statements: list[str]) -> None:
        for statement in statements:
            self.db.execute(statement)

    @query
    def numbers(self) -> list[int]:
        return [number for (number,) in self.db.execute("select n from t order by n")]


def test_a_database_is_committed_after_every_command_and_restored_into_its_connection():
    live = Local(Database)
    other = live.restored()  # from an empty one
    child = "create table c (n references t (n) deferrable initially deferred)"
    for statements, fails in (
        (["create table t (n integer primary key)", child], False),
        (["insert into t values (twice(1))"], False),
        (["insert into t values (3)", "insert into t values (3)"], True),
        (["insert into t values (4)", "insert into c values (9)"], True),  # at the commit
        (["with r(n) as (values (5)) insert into t select n from r"], False),
    ):
        results = [each.result("run", statements) for each in (live, other)]
        assert results[0] == results[1] and hasattr(results[0], "message") == fails
        assert not live.machine.instance.db.in_transaction
        assert live.snapshot() == other.snapshot()
        other = other.restored()
    assert live("numbers") == other("numbers") == [2, 3, 5]


def test_a_renamed_field_is_refused_in_a_snapshot_and_in_the_log():
    def version(field):
        job = make_dataclass("Job", [(field, str, "")])

        class Jobs:
            last: job | None = None

            @command
            def add(self, new: job) -> None:
                self.last = new

        return Local(Jobs)

    old, new = version("owner"), version("user")
    call = old.machine.service.methods["add"].encode_call([{"owner": "ann"}], {})
    old.apply(call)
    head, metadata, own = split_state(old.snapshot())
    without_layout = joined_state(msgspec.structs.replace(head, layout=b""), [metadata], [own])
    for data in (old.snapshot(), b"".join(without_layout)):
        with pytest.raises(StateError, match=r"Jobs\.last .*no field 'owner'"):
            new.machine.restore(data)
    with pytest.raises(TooOld, match="no field 'owner'"):
        new.apply(call)
