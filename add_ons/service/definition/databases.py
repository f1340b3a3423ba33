"""The SQLite connections of a service: transactions, and the state outside the database pages.

A snapshot has only the pages of the main database, and a restore loads them into the connection of
a new instance. Call these functions in the thread of the connection. They import ``sqlite3``
themselves, so that other services do not need that module.
"""

from __future__ import annotations

import gc
import hashlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from types import FunctionType, MethodType
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from trex_paxos.core.levels import BEGINS_AGAIN_LEVEL, SERVICES_LEVEL

if TYPE_CHECKING:
    from sqlite3 import Connection

Settings: TypeAlias = dict[str, object]
"""A connection's state outside the pages.

Each key is a name for messages, such as "the temporary table x".
"""
_Ask: TypeAlias = Callable[[str], list[Any]]

_OURS: Final = "trex_scratch"
"""The name of a scratch database that TRex attaches, and of the table in that database."""
_PRAGMAS: Final = (
    *("analysis_limit", "automatic_index", "count_changes", "foreign_keys", "full_column_names"),
    *("ignore_check_constraints", "journal_mode", "legacy_alter_table", "max_page_count"),
    *("query_only", "recursive_triggers", "reverse_unordered_selects", "short_column_names"),
    *("trusted_schema", "writable_schema"),
)
"""The pragmas that change results, and are not stored in the pages."""
_RESET_BY_LOADING: Final = ("cache_size", "journal_mode", "max_page_count", "writable_schema")
_OPTIONS: Final = ("row_factory", "text_factory", "isolation_level", "autocommit")
_OR: Final = "or undo it before the command ends. Data belongs in the main database"
_DEPTH_MAX: Final = 8
"""How deep the containers in an attribute of a connection are compared."""


# --- around a command -----------------------------------------------------------------------


def begun(databases: Sequence[Connection]) -> None:
    """Prepare for a command.

    Commit what ``__init__`` left open, or a rollback would undo that work. Reset
    ``last_insert_rowid()`` and ``changes()``, which no snapshot holds: an INSERT that adds no row
    would give the ``lastrowid`` of an earlier command, but not after a restore.
    """
    import sqlite3

    # Only an insert resets these values. Python opens no transaction for a statement that begins
    # with WITH.
    reset = f"with _ as (select 0) replace into {_OURS}.{_OURS} (rowid) values (0)"  # noqa: S608
    for database in databases:
        execute = sqlite3.Cursor(database).execute
        try:
            execute(reset)
        except sqlite3.DatabaseError:
            attach = f"attach ':memory:' as {_OURS}"
            for sql in (attach, f"create table {_OURS}.{_OURS} (unused)", reset):
                with suppress(sqlite3.DatabaseError):
                    # Done before, or the class forbids the statement.
                    execute(sql)
        if database.in_transaction:
            ended([database], is_kept=True)


def ended(databases: Sequence[Connection], *, is_kept: bool, level: int = SERVICES_LEVEL) -> None:
    """Commit the transactions that a command has left open if ``is_kept``, and else roll them back.

    If the feature ``level`` is below SERVICES_LEVEL, they are always committed. A commit that fails
    raises, and leaves no transaction open.
    """
    is_old = level < SERVICES_LEVEL
    for database in databases if level >= BEGINS_AGAIN_LEVEL else ():
        _begin_again(database)
    try:
        for database in databases if is_kept or is_old else ():
            database.commit()
            if not is_old and _is_left_open(database):
                database.execute("commit")
    finally:
        for database in databases:
            database.rollback()
            if not is_old and _is_left_open(database):
                database.execute("rollback")


def _begin_again(database: Connection) -> None:
    """Open a transaction if ``autocommit=False`` and none is open.

    In that mode, Python takes an open transaction for granted. Once SQL has ended the transaction,
    as ``INSERT OR ROLLBACK`` does, the methods ``commit`` and ``rollback`` fail for good.
    """
    if not database.in_transaction and getattr(database, "autocommit", None) is False:
        database.execute("begin")


def _is_left_open(database: Connection) -> bool:
    """True if a transaction is open with ``autocommit=True``.

    In that mode, the methods ``commit`` and ``rollback`` do nothing.
    """
    return database.in_transaction and getattr(database, "autocommit", None) is True


# --- snapshots ------------------------------------------------------------------------------


def file_of(connection: Connection) -> str:
    """The file of the main database, or "" if the database is in memory."""
    with _asking(connection) as ask:
        return "".join(file for _, name, file in ask("pragma database_list") if name == "main")


def size_of(connection: Connection) -> int:
    """The size of the main database in bytes. Raises if the connection refuses the query."""
    with _asking(connection) as ask:
        ((count,),), ((size,),) = ask("pragma page_count"), ask("pragma page_size")
    return int(count * size)


def load_pages(connection: Connection, image: bytes) -> None:
    """Replace the main database with the serialised database ``image``.

    An open transaction is committed first. The pragmas that ``deserialize`` alone would reset are
    kept.
    """
    with _outside_a_transaction(connection), _asking(connection) as ask:
        before = {name: ask(f"pragma main.{name}") for name in _RESET_BY_LOADING}
        connection.deserialize(image)
        ask("pragma writable_schema = reset")  # temporary triggers still point to the old schema
        for name, rows in before.items():
            for (value,) in rows:
                ask(f"pragma main.{name} = {value}")


def settings_of(connection: Connection) -> Settings:
    """The state of ``connection`` outside the pages of the main database.

    Only what Python can see is included. The result may be compared in any thread.
    """
    found: Settings = {
        f"the option {name}": _outline(getattr(connection, name, None)) for name in _OPTIONS
    }
    slots = (name for base in type(connection).__mro__ for name in vars(base).get("__slots__", ()))
    for name in (*getattr(connection, "__dict__", ()), *slots):
        found[f"the attribute {name}"] = _outline(getattr(connection, name, None))
    for each in gc.get_referents(connection):  # an authorizer or progress handler has no getter
        if isinstance(each, FunctionType | MethodType | partial):
            found[f"the callback {getattr(each, '__name__', 'partial')}"] = _outline(each)
    found["the option setlimit"] = [connection.getlimit(category) for category in range(12)]
    with _asking(connection) as ask:
        found |= {f"the pragma {name}": ask(f"pragma {name}") for name in _PRAGMAS}
        found["the pragma case_sensitive_like"] = ask("select 'a' like 'A'")
        functions = "select name, narg, type, flags from pragma_function_list where not builtin"
        for name, count, *kind in ask(functions):
            found[f"the function {name}({', '.join('?' * count) if count >= 0 else '...'})"] = kind
        found |= {f"the collation {name}": True for _, name in ask("pragma collation_list")}
        for _, schema, file in ask("pragma database_list"):
            if schema == "temp":
                found.update(_contents(ask, schema, "the temporary {} "))
            elif schema not in ("main", _OURS):
                held = file or dict(_contents(ask, schema, "{} "))
                found[f"the attached database {schema}"] = held
    return found


def why_lost(path: str, live: Settings, new: Settings) -> str:
    """What a restore would lose of the connection at ``path``, or "" if nothing.

    ``live`` has the settings of that connection, and ``new`` has the settings of a new instance's
    connection.
    """
    for what in live | new:
        if what not in new:
            return f"{path} has {what}, which a snapshot would lose. Make it in __init__, {_OR}"
        if what not in live:
            return f"{path} lacks {what}, which a restore would bring back. Do not remove it"
        if live[what] != new[what]:
            return (
                f"{path} has a change to {what}, which a snapshot would lose. Make that change in "
                f"__init__, {_OR}"
            )
    return ""


@contextmanager
def _outside_a_transaction(connection: Any) -> Iterator[None]:  # noqa: ANN401 - of any Python
    """Commit, and open no transaction within the block.

    With ``autocommit=False``, the method ``commit`` would open the next transaction at once, and
    with ``autocommit=True`` that method does nothing.
    """
    mode = getattr(connection, "autocommit", None)
    if not isinstance(mode, bool):
        connection.commit()
        yield
        return
    connection.autocommit = True  # this commits
    try:
        yield
    finally:
        connection.autocommit = mode


@contextmanager
def _asking(connection: Connection) -> Iterator[_Ask]:
    """Yield a function that runs SQL without the user's factories and methods.

    The function returns no rows for a statement that is refused, for example by an authorizer.
    """
    import sqlite3

    def ask(sql: str) -> list[Any]:
        try:
            return sqlite3.Cursor(connection).execute(sql).fetchall()
        except sqlite3.DatabaseError:
            return []

    factory = connection.text_factory
    connection.text_factory = partial(str, errors="surrogateescape")
    try:
        yield ask
    finally:
        connection.text_factory = factory


def _contents(ask: _Ask, schema: str, title: str) -> Iterator[tuple[str, object]]:
    """The tables, indexes, views and triggers of a database, with a digest of each table's rows.

    Yields (label, (SQL, digest)) for each. The label is ``title``, formatted with the kind (such as
    "table"), followed by the name. ``ask`` runs SQL.
    """
    schema = _quoted(schema)
    for kind, name, sql in ask(f"select type, name, sql from {schema}.sqlite_master"):  # noqa: S608
        rows = []
        if kind == "table":
            table = f"{schema}.{_quoted(name)}"
            columns = ask(f"pragma {schema}.table_info({_quoted(name)})")
            values = ", ".join(f"+{_quoted(each[1])}" for each in columns)  # + skips converters
            rows = [ask(f"select {each} from {table}") for each in (values, "rowid")]  # noqa: S608
        yield title.format(kind) + name, (sql, hashlib.blake2b(repr(rows).encode()).digest())


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def _outline(value: object, depth: int = _DEPTH_MAX) -> object:
    """A copy of ``value`` that is equal for the values that two calls of ``__init__`` create.

    An object that can only be compared by identity, such as a lock, is replaced by the name of its
    type. Containers are entered down to ``depth`` levels.
    """
    if isinstance(value, FunctionType | MethodType):
        return getattr(value, "__code__", None)
    if isinstance(value, dict | list | tuple) and depth:
        items = value.items() if isinstance(value, dict) else value
        return type(value), [_outline(each, depth - 1) for each in items]
    if isinstance(value, set):
        return frozenset(value)
    if isinstance(value, type):
        return value.__qualname__
    is_value = type(value).__eq__ is not object.__eq__ and type(value).__hash__ is not None
    return value if is_value and not callable(value) else type(value).__qualname__
