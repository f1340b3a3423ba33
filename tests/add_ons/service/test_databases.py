"""A service's SQLite connection: its transactions, and what it holds beside its pages."""

import sqlite3
import threading

import pytest

from tests.add_ons.service.local import Local
from trex_paxos.core.levels import SERVICES_LEVEL
from trex_paxos.core.metadata.commands import LevelRaise, encode_command
from trex_paxos.service import command
from trex_paxos.service.definition.databases import begun, ended, load_pages, settings_of, why_lost

pytestmark = pytest.mark.compatibility


class Bank:
    db: sqlite3.Connection

    def __init__(self):
        self.db = sqlite3.connect(":memory:")
        self.db.execute("create table t (n unique)")
        self.db.execute("insert into t values (1)")  # and no commit

    @command
    def run(self, statements: list[str]) -> tuple[int, list[int]]:
        for statement in statements:
            cursor = self.db.execute(statement)
        return cursor.lastrowid, [number for (number,) in cursor]


def bank_at(level):
    local = Local(Bank)
    local.apply(encode_command(LevelRaise(level)))
    return local


def test_a_snapshot_has_nothing_of_a_deleted_row():
    local = bank_at(SERVICES_LEVEL)
    local("run", ["pragma secure_delete = 0", "insert into t values ('forgotten'), (2)"])
    assert b"forgotten" in local.snapshot()
    local("run", ["delete from t where n = 'forgotten'"])
    assert b"forgotten" in local.machine.instance.db.serialize()
    assert b"forgotten" not in local.snapshot()


@pytest.mark.parametrize(("level", "kept"), [(5, [1, 2, 3, 4]), (SERVICES_LEVEL, [1, 3])])
def test_a_command_that_raises_loses_only_what_it_has_not_committed(level, kept):
    local = bank_at(level)
    two, three, four = (f"insert into t values ({number})" for number in (2, 3, 4))
    for statements in ([two, two], [three, "commit", four, four]):
        assert local.result("run", statements).name == "IntegrityError"
    assert local("run", ["select n from t"])[1] == kept


@pytest.mark.parametrize(
    "statement", ["insert or ignore into t values (1)", "select changes()", "select 0"]
)
def test_a_command_does_not_see_the_counters_of_the_one_before(statement):
    live = bank_at(SERVICES_LEVEL)
    assert live("run", ["insert into t values (2), (3)"]) == (3, [])
    assert live.restored()("run", [statement]) == live("run", [statement])


def test_a_transaction_is_ended_with_autocommit_too():
    db = sqlite3.connect(":memory:", autocommit=True)
    db.execute("create table t (n)")
    for is_kept in (True, False):
        db.execute("begin").execute("insert into t values (?)", [is_kept])
        ended([db], is_kept=is_kept)
        assert not db.in_transaction
    assert db.execute("select n from t").fetchall() == [(1,)]


def bank_with(autocommit, level=7):
    def init(self):
        self.db = sqlite3.connect(":memory:", autocommit=True)
        self.db.executescript("pragma foreign_keys = on; pragma journal_mode = memory; begin")
        self.db.autocommit = autocommit
        self.db.execute("create table t (n unique)")
        self.db.execute("create table child (n references t (n) deferrable initially deferred)")
        self.db.execute("insert into t values (1)")  # and no commit

    return Local(type("Bank", (Bank,), {"__init__": init}), level)


@pytest.mark.parametrize("autocommit", [False, True])
def test_with_autocommit_a_replica_that_is_restored_before_each_command_is_as_the_live_one(
    autocommit,
):
    live, other = bank_with(autocommit), bank_with(autocommit)
    begin = ["begin"] if autocommit else []
    for statements, error in [
        (["insert into t values (2)"], None),
        (["insert into t values (3)", "insert into t values (3)"], "IntegrityError"),
        (["insert into t values (4)", "insert into child values (99)"], "IntegrityError"),
        (["insert into t values (5)", "insert or rollback into t values (1)"], "IntegrityError"),
        (["insert into t values (6)", "commit"], None),
        (["insert into t values (7)", "insert into t values (7)"], "IntegrityError"),
        (["create table more (n)", "insert into t values (8)"], None),
    ]:
        other = other.restored()
        result = live.result("run", begin + statements)
        assert getattr(result, "name", None) == error, statements
        assert other.result("run", begin + statements) == result
        assert other.snapshot() == live.snapshot()
    assert live("run", ["select n from t"])[1] == [1, 2, 6, 8]
    assert other.machine.instance.db.autocommit is autocommit


def test_below_level_7_a_command_that_ends_the_transaction_by_sql_keeps_its_result():
    assert bank_with(False, 6).result("run", ["commit"]).name == "OperationalError"


class Own(sqlite3.Connection):
    __slots__ = ("__dict__", "slot")


def connection():
    """One with something of every kind."""
    db = sqlite3.connect(":memory:", factory=Own)
    db.slot, db.lock, db.tags = 1, threading.Lock(), {"a": [lambda: db]}
    db.create_function("twice", 1, lambda number: 2 * number)
    db.executescript(
        """pragma foreign_keys = on; pragma max_page_count = 50; pragma journal_mode = off;
        create table t (n); create temp table seen (n); insert into seen values (1);
        create temp trigger copy after insert on t begin insert into seen values (new.n); end;
        attach ':memory:' as other; create table other.o (n primary key) without rowid"""
    )
    db.row_factory, db.text_factory = lambda _, row: list(row), bytes
    return db


CHANGES = {
    "has the temporary table x,": "create temp table x (n)",
    "has the temporary view x,": "create temp view x as select 1",
    "change to the temporary table seen,": "update seen set n = 1.0",
    "lacks the temporary trigger copy,": "drop trigger copy",
    "has the attached database x,": "attach ':memory:' as x",
    "change to the attached database other,": "insert into o values (cast(x'ff' as text))",
    "pragma foreign_keys": "pragma foreign_keys = off",
    "pragma max_page_count": "pragma max_page_count = 60",
    "pragma case_sensitive_like": "pragma case_sensitive_like = on",
    "function twice(?, ?)": lambda db: db.create_function("twice", 2, max),
    "collation x": lambda db: db.create_collation("x", max),
    "option row_factory": lambda db: setattr(db, "row_factory", lambda _, row: row),
    "option text_factory": lambda db: setattr(db, "text_factory", str),
    "option isolation_level": lambda db: setattr(db, "isolation_level", None),
    "option setlimit": lambda db: db.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, 10_000),
    "callback": lambda db: db.set_authorizer(lambda *_: sqlite3.SQLITE_OK),
    "attribute slot": lambda db: setattr(db, "slot", 2),
    "attribute tags": lambda db: db.tags["a"].append(1),
}


@pytest.mark.parametrize("words", CHANGES)
def test_what_a_restore_would_lose_is_named(words):
    live, change = connection(), CHANGES[words]
    new = settings_of(live)
    change(live) if callable(change) else live.execute(change)
    why = why_lost("Shop.db", settings_of(live), new)
    assert why.startswith("Shop.db ") and words in why


def test_a_connection_that_only_init_has_set_up_loses_nothing():
    live, restored = connection(), connection()
    begun([live])
    live.executescript(
        """create temp table x (n); drop table x; create table more (n);
        insert into t values (2); delete from seen where n = 2"""
    )
    load_pages(restored, live.serialize())
    for each in (live, restored):
        assert why_lost("Shop.db", settings_of(each), settings_of(connection())) == ""
    restored.execute("insert into t values (twice(2))")
    found = restored.execute("select n from t union all select n from seen union all select 'a'")
    assert found.fetchall() == [[2], [4], [1], [4], [b"a"]]
