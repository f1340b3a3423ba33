"""Runs users' SELECT queries in such a way that they cannot harm the listener or its DuckDB file
(the *store*).

All SQL from users runs through this module. Each of these threats has a defence and a test:

- Calling a function with side effects, or naming a file as a table: the parsed query may use only
  the clauses, functions and tables on an allowlist (see ``allowed``).
- A write disguised as a query: the same allowlist, and ``BEGIN TRANSACTION READ ONLY``.
- SQL injection: DuckDB binds parameters as plain values (see ``params``).
- Text that is slow to parse: its length and its open brackets are limited before DuckDB sees it.
- Other statements: only a single statement of type SELECT is passed to DuckDB.
- Access to files, the network or extensions: the store sets ``enable_external_access=false``, and
  turns off the automatic loading of extensions.
- Changing settings: the store sets ``lock_configuration=true``.
- Keeping state between requests: each query has its own connection, which is closed afterwards.
- A query that never finishes: it is interrupted at its deadline. Functions that compute an edit
  distance accept only short strings.
- A query that ignores the interrupt: it counts as *stuck*, gets the lowest priority, and stops
  counting against the limit on concurrent queries (up to STUCK_MAX of them). Retries are rejected,
  and the same caller's other queries are restricted.
- Using too much memory: the store sets ``memory_limit``, and nothing spills to disk. DuckDB counts
  sorts, joins and aggregates against that limit, but not a single huge string or list, such as
  ``repeat('x', 4000000000)``. :func:`contain_memory` stops those.
- A query that keeps disk space from being reused: it is interrupted before the file outgrows its
  limit (see ``store.space``).
- A huge result: rows and bytes are counted while they are fetched, not afterwards.
- A deeply nested value: the SQL socket rejects more than NESTING_MAX levels.
- Access by another local user: the directory has mode 0700, the socket has mode 0600, and the
  peer's uid is checked.

``duckdb`` is imported only when a query runs, so clients of ``unix_socket`` do not load DuckDB.
"""

from __future__ import annotations

import asyncio
import difflib
import functools
import json
import logging
import math
import os
import re
import resource
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, suppress
from itertools import pairwise
from typing import TYPE_CHECKING, Any, Final, Literal, TypeAlias

import anyio
import anyio.abc
import msgspec

from trex_paxos.core.eras import slots_between
from trex_paxos.core.errors import BaseTrexError
from trex_paxos.runtime.aio.thread_pool import Workers, tell
from trex_paxos.runtime.interpreter.failures import drop_frames
from trex_paxos.runtime.output.logs import flush_log, log_event
from trex_paxos.runtime.system.portable import IS_LINUX

if TYPE_CHECKING:
    import duckdb
from trex_paxos.listeners.sql.allowed import (
    Unlisted,
    could_be_file,
    depth_of,
    distances_in,
    first_unlisted,
)
from trex_paxos.listeners.sql.memory import _mapped_bytes
from trex_paxos.listeners.sql.names import FUNCTIONS, SCHEMAS, TABLE_FUNCTIONS, TABLES
from trex_paxos.listeners.sql.offsets import (
    AMBIGUOUS_ADVICE,
    ambiguous_zone,
    cast_to_timestamp,
    cast_to_zoned,
    compared,
    zoned_texts,
)
from trex_paxos.listeners.sql.params import (
    Params,
    by_name,
    params_bytes,
    plain_params,
    with_literals,
)

SQL_BYTES_MAX: Final = 1 << 16
"""Maximum length of a query with its parameters, in bytes of UTF-8. DuckDB holds the GIL while
parsing, which blocks the event loop and cannot be interrupted. For some texts the time is quadratic
in their length."""
BRACKETS_MAX: Final = 64
"""Maximum number of brackets, ``( [ {``, that are open at once in a query. DuckDB's parser needs
cubic time for them: seconds for a thousand unclosed parentheses, a minute for four thousand.
DuckDB's binder needs a gigabyte and seconds for nested lists, and cannot be interrupted."""
TREE_DEPTH_MAX: Final = 975
"""Maximum number of levels of a parsed query. An operator in a chain takes three. The limit is
fixed, so that it does not depend on how deep a tree Python can decode."""
DISTANCE_MAX: Final = 1_000_000
"""Largest product of the lengths, in bytes, of two texts whose distance a query computes."""
ROWS_MAX: Final = 200_000
"""Maximum number of rows in one result."""
RESULT_BYTES_MAX: Final = 32 << 20
"""Largest result, in encoded bytes."""
DEADLINE_MS: Final = 10_000
"""Default deadline of a query, in milliseconds."""
DEADLINE_MS_MAX: Final = 600_000
"""Longest deadline a query may ask for, in milliseconds."""
QUERIES_MAX: Final = 4
"""Maximum number of queries that run at once. Further queries wait, until their deadline."""
STUCK_S: Final = 1.0
"""A query that still runs this many seconds after being interrupted is stuck: DuckDB does not look
for an interrupt within one call of a function, which may take hours."""
STUCK_MAX: Final = 8
"""Maximum number of stuck queries that do not count against QUERIES_MAX."""
STUCK_CALLER_QUERIES_MAX: Final = 2
"""A named caller with a stuck query may start another query only while fewer than this many of the
caller's queries run.
"""
RELIEVE_S: Final = 2.0
"""How long a store that lacks memory waits for interrupted queries, in seconds."""
CLOSE_S: Final = 2.0
"""How long closing waits for interrupted queries, in seconds."""
HEADROOM_BYTES_MIN: Final = 256 << 20
"""Address space that must be left, in a process with a limit, to start a query while others are
running."""

_FETCH_ROWS: Final = 2048
_PLAN: Final = f"SELECT left(system.main.json_serialize_plan($1, optimize := false), {8 << 20})"
"""A larger plan is cut off, and so counts as no plan. Decoding it would block the event loop."""
_TAKEN: Final = "other queries are using all the memory; try again later"
_TOO_DEEP: Final = "a value of the result is nested too deeply; select a part of it"
_QUERY_TOO_DEEP: Final = (
    "the query is nested too deeply; split its longest chain of operators or joins"
)
_INTERRUPT_AGAIN_S: Final = 0.05
_LITERALS: Final = re.compile(r"'[^']*'|\b\d[\w.]*|\s+")
_log: Final = logging.getLogger("trex.listener")
FILLING_FORMAT: Final = 1 << 16
"""The format number of a store is at least this while ``commits`` and ``history`` are being
filled."""
_FILLED_LATER: Final = frozenset(("commits", "history", "earlier_history"))


# --- errors ---------------------------------------------------------------------------------


class SqlError(BaseTrexError):
    """A query failed, and nothing was changed. The subclass gives the reason, and the message what
    to do."""


class SqlRefusedError(SqlError):
    """The text is not exactly one SELECT, or it uses something that is not allowed: writes, files,
    extensions, settings, or a function that may have such effects."""


class SqlInvalidError(SqlError):
    """DuckDB rejected the query: bad syntax, an unknown name, a wrong type or a failed
    conversion."""


class SqlDeadlineError(SqlError):
    """The query did not finish by its deadline, or the store did not reach the requested slot in
    time."""


class SqlTooLargeError(SqlError):
    """The query text or the result is over the limit. Add a LIMIT, or aggregate."""


class SqlMemoryError(SqlError):
    """The query needs more memory than the store's limit, or the store needed the memory or the
    disk space that the query held."""


class SqlBusyError(SqlError):
    """There are too many connections or queries at once. Try again later."""


class SqlUnavailableError(SqlError):
    """The listener is not running, is stopping or closed the connection, or its store stopped."""


class HistoryError(SqlError):
    """The query reads ``commits`` or ``history``, which are still being filled. With ``begin`` the
    query only reads the first slot of these tables, which is not known yet. The listener waits and
    retries, so users never see this error."""

    def __init__(self, *, begin: bool) -> None:
        super().__init__("commits and history are still being filled")
        self.begin: Final = begin


# --- what is asked and answered ----------------------------------------------------------------


ReadLevel: TypeAlias = Literal["local", "linearizable", "stale"]
"""How fresh a result is: "local" reflects what the listener has, and "linearizable" includes every
write that was acknowledged to any client before the query. "stale" is as "local", but a store that
has stopped answers with what it holds, where "local" fails."""


class QueryResult(msgspec.Struct, frozen=True):
    """The result of a SQL query.

    - ``columns``, ``types``: the name of each column, and DuckDB's name for its type.
    - ``rows``: one tuple of values for each row.
    - ``slot``: the stored slot whose state the query saw.
    - ``lag``: how far ``slot`` is behind the newest slot that is known to be committed.
    """

    columns: tuple[str, ...]
    types: tuple[str, ...]
    rows: tuple[tuple[Any, ...], ...]
    slot: int
    lag: int


_Select: TypeAlias = Callable[["duckdb.DuckDBPyConnection"], QueryResult]


# --- one query ------------------------------------------------------------------------------


def checked_params(sql: str, params: Params | None) -> Params:
    """A copy of ``params`` for the query ``sql``. Raises :class:`SqlError` if they are no plain
    values, or if both together are too long."""
    try:
        plain = plain_params(() if params is None else params)
        size_bytes = len(sql.encode()) + params_bytes(plain)
    except ValueError as error:
        raise SqlInvalidError(str(error)) from error
    if size_bytes > SQL_BYTES_MAX:
        what = "the query with its parameters" if plain else "the query"
        raise SqlTooLargeError(f"{what} is longer than {SQL_BYTES_MAX} bytes")
    return plain


def run_select(
    connection: duckdb.DuckDBPyConnection,
    sql: str,
    *,
    params: Params | None = None,
    rows_max: int = ROWS_MAX,
    bytes_max: int = RESULT_BYTES_MAX,
    known_until_ms: int | None = None,
) -> QueryResult:
    """Run one SELECT on ``connection``, a cursor of the store that is used only for this query.
    Blocks.

    The transaction is read-only, sees the state at exactly one stored slot, and is rolled back.
    ``interrupt()`` on the connection from another thread ends the query with
    :class:`SqlDeadlineError`. Raises :class:`SqlError` if the query is not allowed or fails, or if
    its result has more than ``rows_max`` rows or ``bytes_max`` bytes. With ``known_until_ms``, in
    milliseconds since 1970, ``slot_at`` refuses a time after both that and the newest commit.
    """
    import duckdb

    params = checked_params(sql, params)
    try:
        if _brackets(sql) > BRACKETS_MAX:
            raise SqlTooLargeError(f"the query nests brackets more than {BRACKETS_MAX} deep")
        if known_until_ms is not None:
            connection.execute(f"SET VARIABLE known_until = epoch_ms({known_until_ms:d})")
        _check_zones(connection, sql, params, _check_allowed(connection, sql))
        connection.execute("BEGIN TRANSACTION READ ONLY")
        # The first read pins what the transaction sees, so that `slot` belongs to the rows.
        here = connection.execute(
            "SELECT stored, lag, format FROM main.listener, internal.identity"
        ).fetchone()
        assert here is not None
        if here[2] >= FILLING_FORMAT:
            _check_filled(connection, sql, params)
        connection.execute(sql, params)
        described = connection.description or []
        for column, kind, *_ in described:
            if "WITH TIME ZONE" in str(kind):  # DuckDB would need another package for this
                raise SqlRefusedError(
                    f"column {column!r} has a time zone, which cannot be sent. Cast it to "
                    "TIMESTAMP: that is the time in UTC."
                )
        rows: list[tuple[Any, ...]] = []
        size_bytes = 0
        while chunk := connection.fetchmany(_FETCH_ROWS):
            rows.extend(chunk)
            size_bytes += sum(map(_size_bytes, chunk))
            if len(rows) > rows_max:
                raise SqlTooLargeError(f"the result has more than {rows_max} rows; add a LIMIT")
            if size_bytes > bytes_max:
                raise SqlTooLargeError(f"the result is larger than {bytes_max} bytes; select less")
        connection.rollback()
    except (duckdb.Error, MemoryError, RecursionError, ValueError, OverflowError) as error:
        raise _translated(error) from error
    columns = tuple(str(column[0]) for column in described)
    types = tuple(str(column[1]) for column in described)
    return QueryResult(columns, types, tuple(rows), int(here[0]), int(here[1]))


def _check_allowed(connection: duckdb.DuckDBPyConnection, sql: str) -> object:
    """Parse ``sql``. Raises :class:`SqlError` unless it is one SELECT that uses only what is
    allowed. No part of the query is evaluated. (``extract_statements`` would evaluate the arguments
    of a PRAGMA.)"""

    ((text,),) = connection.execute("SELECT system.main.json_serialize_sql($1)", (sql,)).fetchall()
    try:
        parsed = json.loads(text)  # msgspec refuses the Infinity that 1e999 becomes
    except RecursionError:
        raise SqlTooLargeError(_QUERY_TOO_DEEP) from None
    if depth_of(parsed) > TREE_DEPTH_MAX:
        raise SqlTooLargeError(_QUERY_TOO_DEEP)
    if parsed.get("error_type") == "parser":
        connection.extract_statements(sql)  # fails in the same way, and shows the place
    statements = parsed.get("statements")
    if statements is None or len(statements) != 1:
        why = f"the query must be exactly one SELECT statement, but it is: {_first_words(sql)}"
        if "pivot" in sql.lower():  # DuckDB splits a PIVOT into several statements
            why += ". A PIVOT must list its values: ON zone IN ('a', 'b')"
        raise SqlRefusedError(why)
    unlisted = first_unlisted(statements)
    if unlisted is not None:
        raise _refusal(connection, unlisted)
    for name in distances_in(statements):
        connection.execute(_limited_distance(name))
    return statements


def _check_zones(
    connection: duckdb.DuckDBPyConnection, sql: str, params: Params, tree: object
) -> None:
    """Raise :class:`SqlInvalidError` if DuckDB would drop or guess the zone of a time in ``sql``,
    which is parsed as ``tree``. Planning evaluates constants, so the query's limits must be in
    force."""
    import duckdb

    values = by_name(params)
    _check_unambiguous(tree, values)
    # A list that also holds a datetime loses its zones before it is cast.
    texts = {name: value for name, value in values.items() if isinstance(value, str)}
    if len(zoned_texts(tree, values)) == len(zoned_texts(cast_to_zoned(tree), texts)):
        return  # no zone can be lost, and a plan can cost far more than the query
    connection.execute("BEGIN TRANSACTION READ ONLY")  # running out of memory aborts it
    try:
        copy = with_literals(sql, duckdb.tokenize(sql), params)  # parameters often prevent a plan
        ((text,),) = connection.execute(_PLAN, (copy,)).fetchall()
        plans = json.loads(text)["plans"]
    except KeyError, ValueError, RecursionError, duckdb.OutOfMemoryException:
        plans = None
    connection.rollback()
    _check_unambiguous(plans, values)
    # A plan lacks the casts that were evaluated while planning, such as in the arguments of range.
    if dropped := zoned_texts(cast_to_timestamp([tree, plans]), values):
        raise SqlInvalidError(
            f"DuckDB would ignore the zone of {dropped[0]!r:.80}, and treat it as UTC. Write the "
            "time in UTC, or cast it to TIMESTAMPTZ"
        )
    if plans is None and (unclear := zoned_texts(compared(tree), values)):
        connection.execute("BEGIN TRANSACTION READ ONLY")
        connection.execute(f"EXPLAIN {sql}", params)  # if the query is wrong, this says why
        raise SqlInvalidError(
            f"DuckDB might ignore the zone of {unclear[0]!r:.80}, and this query cannot be checked "
            "for that. Cast the text to TIMESTAMPTZ if it is a time, or else to VARCHAR"
        )


def _check_unambiguous(tree: object, values: Mapping[str, object]) -> None:
    if zone := ambiguous_zone(tree, values):
        raise SqlInvalidError(f"the abbreviation {zone} is ambiguous. {AMBIGUOUS_ADVICE}")


def _limited_distance(name: str) -> str:
    """The SQL of a macro that replaces the text distance function ``name`` in one connection. The
    macro fails if the product of the lengths of the two texts is above DISTANCE_MAX."""
    why = (
        f"{name}: the two strings are too long: the product of the lengths in bytes is over "
        f"{DISTANCE_MAX}. Shorten them with left()"
    )
    first = f"CASE WHEN strlen(a) * strlen(b) > {DISTANCE_MAX} THEN error('{why}') ELSE a END"
    forms = (f"(a, b{more}) AS system.main.{name}({first}, b{more})" for more in ("", ", cutoff"))
    return f"CREATE OR REPLACE TEMP MACRO {name}{', '.join(forms)}"


def _first_words(sql: str) -> str:
    """The first word of each statement, for a message."""
    import duckdb

    text = sql.encode()
    tokens = [text[offset : offset + 16] for offset, _ in duckdb.tokenize(sql)]
    firsts = (token for before, token in pairwise([b";", *tokens]) if before.startswith(b";"))
    words = (word[0].decode().upper() for token in firsts if (word := re.match(rb"\w+", token)))
    return ", ".join(words) or "nothing"


def _refusal(connection: duckdb.DuckDBPyConnection, unlisted: Unlisted) -> SqlError:
    """The error for a part of a query that is not allowed. A name that DuckDB does not know is
    probably a typing error.
    """
    kind, name = unlisted
    if kind == "clause":
        return SqlRefusedError(f"a query may only read, so {name} is not allowed in it")
    known = connection.execute(
        "SELECT 1 FROM duckdb_views() WHERE view_name = $1"
        if kind == "table"
        else "SELECT 1 FROM duckdb_functions() WHERE lower(function_name) = $1",
        (name,),
    ).fetchall()
    if known or (could_be_file(name) and name.partition(".")[0] not in SCHEMAS):
        return SqlRefusedError(
            f"the {kind} {name} is not allowed: a query may only read the listener's tables and "
            "compute values. All else is disabled: see docs/sql.md"
        )
    listed = {"table": TABLES, "table function": TABLE_FUNCTIONS, "function": FUNCTIONS}[kind]
    similar = difflib.get_close_matches(name.rpartition(".")[2], listed, 1)
    hint = f'. Did you mean "{similar[0]}"?' if similar else ""
    return SqlInvalidError(f"the {kind} {name} does not exist{hint}")


def _check_filled(connection: duckdb.DuckDBPyConnection, sql: str, params: Params) -> None:
    """Raise :class:`HistoryError` if the answer to ``sql`` depends on slots that are still being
    fetched into the tables ``commits`` and ``history``."""
    import duckdb

    try:
        # This looks through views and macros, but takes no parameters.
        tables = connection.get_table_names(with_literals(sql, duckdb.tokenize(sql)))
    except duckdb.BinderException, duckdb.ParserException:  # as at some valid joins
        connection.rollback()  # DuckDB 2 has aborted the transaction
        connection.execute("BEGIN TRANSACTION READ ONLY")
        connection.execute(f"EXPLAIN {sql}", params)  # a real error need not wait
        raise HistoryError(begin=False) from None
    names = set(map(str.casefold, tables))
    if not _FILLED_LATER.isdisjoint(names):
        raise HistoryError(begin=False)
    if "cursor" in names:  # the view ``listener`` reads this table
        begun = connection.execute("SELECT begun FROM internal.filling").fetchone()
        plan = connection.execute(f"EXPLAIN (FORMAT json) {sql}", params).fetchall()
        if begun == (False,) and "history_from_slot" in str(plan):
            raise HistoryError(begin=True)


def _brackets(sql: str) -> int:
    """An upper bound on the brackets that are open at once. Above BRACKETS_MAX, DuckDB's tokenizer
    is used, so that brackets in strings and comments do not count."""
    count = sum(map(sql.count, "([{"))
    if count <= BRACKETS_MAX:
        return count
    import duckdb

    text = sql.encode()
    held = most = 0
    for offset, _ in duckdb.tokenize(sql):
        token = text[offset : offset + 1]
        if token in (b"(", b"[", b"{"):
            held += 1
            most = max(most, held)
        elif token in (b")", b"]", b"}"):
            held -= 1
    return most


def _size_bytes(value: object) -> int:
    """The approximate encoded size of a value; exact enough to bound a result."""
    match value:
        case str() | bytes():
            return 5 + len(value)
        case list() | tuple():
            return 5 + sum(map(_size_bytes, value))
        case dict():
            return 5 + sum(_size_bytes(key) + _size_bytes(item) for key, item in value.items())
        case _:
            return 9


def _translated(error: Exception) -> SqlError:
    import duckdb

    # DuckDB's messages show the query with the error's position. Keep that, but cut the advice
    # about settings.
    text = str(error).split("\n\nPossible solutions")[0].strip() or type(error).__name__
    match error:
        case duckdb.InterruptException():
            return SqlDeadlineError(
                "the query was interrupted, at its deadline or because the store needed its memory"
            )
        case RecursionError():
            return SqlTooLargeError(_TOO_DEEP)
        case duckdb.OutOfMemoryException() | MemoryError():
            return SqlMemoryError(
                f"the query needs more memory than it may have ({text.splitlines()[0]})"
            )
        case duckdb.PermissionException() | duckdb.TransactionException():
            return SqlRefusedError(text)
        case duckdb.FatalException() | duckdb.ConnectionException():
            return SqlUnavailableError(text)
        case _:
            return SqlInvalidError(text)


class Queries:
    """The runner of users' queries. Each query gets its own thread and connection, and so never
    blocks the writer. The threads are started in advance; ``thread_pool`` explains why.

    ``connect`` returns a new cursor of the store. ``tip`` returns the newest slot known to be
    committed, for computing the lag. At most ``queries_max`` queries run at once, and STUCK_MAX
    stuck queries in addition.
    """

    def __init__(
        self,
        connect: Callable[[], AbstractContextManager[duckdb.DuckDBPyConnection]],
        *,
        tip: Callable[[], int] = lambda: 0,
        queries_max: int = QUERIES_MAX,
    ) -> None:
        self.connect: Final = connect
        self._tip = tip
        self._places = anyio.Semaphore(queries_max)
        self._running: set[_Running] = set()
        self.stuck: Final[set[_Running]] = set()
        self._closed = False
        self.runners: Final = Workers("trex-query", queries_max)
        self.interrupters: Final = Workers("trex-interrupt", queries_max + STUCK_MAX)

    @property
    def running(self) -> int:
        """Number of running queries, including abandoned queries that have not stopped yet."""
        return len(self._running)

    async def run(
        self,
        sql: str,
        *,
        params: Params | None = None,
        deadline_ms: int = DEADLINE_MS,
        left_s: float = math.inf,
        rows_max: int = ROWS_MAX,
        bytes_max: int = RESULT_BYTES_MAX,
        caller: str = "",
        known_until_ms: int | None = None,
    ) -> QueryResult:
        """Run one SELECT. Raises :class:`SqlError`. Cancelling the call interrupts the query.

        At the deadline the call raises :class:`SqlDeadlineError`, even if DuckDB is in a call that
        cannot be interrupted, or :class:`SqlBusyError` if the query still waits for its turn. A
        result above ``rows_max`` or ``bytes_max`` is an error too. ``caller`` is the client; local
        callers have "". If the caller has used a part of the deadline, ``left_s`` is the rest.
        ``known_until_ms`` is as in :func:`run_select`.
        """
        self._check_admitted(sql, caller)
        deadline_ms = max(1, min(deadline_ms, DEADLINE_MS_MAX))
        select = functools.partial(
            run_select,
            sql=sql,
            params=params,
            rows_max=rows_max,
            bytes_max=bytes_max,
            known_until_ms=known_until_ms,
        )
        running: _Running | None = None
        try:
            with anyio.move_on_after(min(deadline_ms / 1000, left_s)):
                await self._places.acquire()
                running = self._started(sql, caller, select)
                await running.done.wait()
            if running is None:
                raise SqlBusyError(
                    f"too many other queries were running for {deadline_ms} ms; try again later"
                )
            if not running.done.is_set():
                running.interrupt()
                raise SqlDeadlineError(
                    f"the query did not finish within {deadline_ms} ms and was interrupted"
                )
        except anyio.get_cancelled_exc_class():
            if running is not None:
                running.interrupt()
                with anyio.move_on_after(CLOSE_S, shield=True):
                    await running.done.wait()
            raise
        if running.error is not None:
            try:
                raise running.error
            finally:
                running.error = None  # see runtime/interpreter/failures.py
        result = running.result
        if result is None:  # there was not even memory for the error
            raise SqlMemoryError(_TAKEN)
        tip = max(result.slot + result.lag, self._tip())
        return msgspec.structs.replace(result, lag=slots_between(result.slot, tip))

    def relieve(self) -> None:
        """Interrupt all running queries because the store needs their memory or disk space, and
        wait up to RELIEVE_S until they have stopped. This is ``Store.relieve``, called in the
        store's thread."""
        running = tuple(self._running)
        for query in running:
            query.interrupt(for_the_store=True)
        deadline = time.monotonic() + RELIEVE_S
        for query in running:
            query.wait_finished(max(0.0, deadline - time.monotonic()))

    async def close(self) -> None:
        """Interrupt the running queries, refuse new queries, and wait up to CLOSE_S until all have
        stopped. Call this before the store is closed."""
        self._closed = True
        with anyio.move_on_after(CLOSE_S, shield=True):
            for query in tuple(self._running):
                query.interrupt()
            for query in tuple(self._running):
                await query.done.wait()
        _left_running.update(self._running)
        self.runners.close()
        self.interrupters.close()

    def _check_admitted(self, sql: str, caller: str) -> None:
        if self._closed:
            raise SqlUnavailableError("the store is closed")
        if self.stuck and _shape(sql) in {query.shape for query in self.stuck}:
            raise SqlBusyError(
                "a query like this one could not be interrupted and is still running. Try again "
                "when it has finished, or send a query that differs in more than its numbers and "
                "strings"
            )
        own = {query for query in self._running if query.caller == caller}
        if caller and own & self.stuck and len(own) >= STUCK_CALLER_QUERIES_MAX:
            raise SqlBusyError(
                f"{len(own)} of your queries are still running, of which {len(own & self.stuck)} "
                "could not be interrupted; try again when they have ended"
            )

    def _started(self, sql: str, caller: str, select: _Select) -> _Running:
        """Start a query in a thread, and return its handle. The caller has acquired the semaphore,
        which is released when the query ends. If the query cannot start, the semaphore is released
        at once and the error is raised."""
        try:
            self._check_admitted(sql, caller)
            if self._running:  # otherwise this query can reuse what the allocators have mapped
                _check_headroom()
            running = _Running(self, sql, caller, select)
            self.runners.submit(running.run)
        except BaseException:
            self._places.release()
            raise
        self._running.add(running)
        return running

    def found_stuck(self, running: _Running) -> None:
        """Record that ``running`` ignores its interrupt, so that another query can start."""
        self.stuck.add(running)
        if len(self.stuck) <= STUCK_MAX:
            self._places.release()
        fields = {"caller": running.caller, "stuck": len(self.stuck)}
        log_event(_log, logging.WARNING, "listener.sql.stuck", fields)

    def ended(self, running: _Running) -> None:
        """Record that ``running`` has finished, so that another query can start."""
        self._running.discard(running)
        if running not in self.stuck or len(self.stuck) > STUCK_MAX:
            self._places.release()
        if running in self.stuck:
            self.stuck.remove(running)
            fields = {"caller": running.caller, "stuck": len(self.stuck)}
            log_event(_log, logging.INFO, "listener.sql.stuck_ended", fields)
        running.done.set()


class _Running:
    """One query, run in one thread and interrupted from another."""

    def __init__(self, queries: Queries, sql: str, caller: str, select: _Select) -> None:
        self.shape: Final = _shape(sql)
        self.caller: Final = caller
        self.done = anyio.Event()
        self.result: QueryResult | None = None
        self.error: SqlError | None = None
        self._queries = queries
        self._select = select
        self._loop = asyncio.get_running_loop()
        self._connection: duckdb.DuckDBPyConnection | None = None
        self._interrupted = threading.Event()
        self._for_the_store = False
        self._finished = threading.Event()
        self._thread: threading.Thread | None = None
        """The thread that runs the query, until the thread is retired or the query has finished."""
        self._thread_lock = threading.Lock()

    def interrupt(self, *, for_the_store: bool = False) -> None:
        """Interrupt the query. DuckDB ignores an interrupt between two statements, so the interrupt
        is repeated until the query's thread has finished. With ``for_the_store``, the store needs
        the query's memory, and the query fails with :class:`SqlMemoryError`."""
        self._for_the_store = self._for_the_store or for_the_store
        if not self._interrupted.is_set():
            self._interrupted.set()
            self._queries.interrupters.submit(self._insist)

    def wait_finished(self, timeout_s: float) -> bool:
        """True if the query's thread finishes in time. Do not call this on the event loop."""
        return self._finished.wait(timeout_s)

    def _insist(self) -> None:
        stuck_at_s = time.monotonic() + STUCK_S
        while not self._finished.is_set():
            connection = self._connection
            if connection is not None:
                with suppress(Exception):  # the connection may be closed by now
                    connection.interrupt()
            if time.monotonic() >= stuck_at_s:
                self._retire()
            self._finished.wait(_INTERRUPT_AGAIN_S)

    def _retire(self) -> None:
        """Leave this stuck query its thread, and let another query start in a new thread. Does
        nothing if there is no memory for another thread now."""
        with self._thread_lock, suppress(SqlMemoryError, MemoryError, RuntimeError):
            if self._thread is not None:
                _check_headroom()
                self._queries.runners.retire(self._thread)
                self._thread = None
                tell(self._loop, functools.partial(self._queries.found_stuck, self))

    def run(self) -> None:
        """Run the query in the calling thread. Never raises: the outcome is left in ``result`` or
        ``error``."""
        self._thread = threading.current_thread()
        try:
            with self._queries.connect() as connection:
                self._connection = connection
                try:
                    if self._interrupted.is_set():
                        raise SqlDeadlineError("the query was interrupted before it began")
                    self.result = self._select(connection)
                    if self._for_the_store:  # the query may have seen a failed transaction
                        raise SqlDeadlineError("the query was interrupted at its end")
                finally:
                    self._finished.set()
        except (SqlError, MemoryError) as error:
            drop_frames(error)  # they hold the rows that were fetched
            self.error = error if isinstance(error, SqlError) else SqlMemoryError(str(error))
            if self._for_the_store:
                self.error = SqlMemoryError(
                    "the query was interrupted, because the store needed its memory or had to "
                    "free disk space; try again"
                )
        except Exception as error:  # noqa: BLE001 - whatever it is, it is an answer to one query
            self.error = SqlUnavailableError(f"{type(error).__name__}: {error}")
        finally:
            self._finished.set()
            with self._thread_lock:  # so that a query is never found stuck after ending
                self._thread = None
            tell(self._loop, functools.partial(self._queries.ended, self))


_left_running: Final[set[_Running]] = set()
"""The queries that were still running when their store was closed."""


def exit_if_stuck(code: int, *, is_store_open: bool = False) -> None:
    """End the process at once with ``code`` if a query of a closed store still runs. In a normal
    exit, DuckDB would wait for that query. Likewise if a store is still open: its thread would
    abort the process if it woke during the exit."""
    if is_store_open or not all(query.wait_finished(0) for query in _left_running):
        flush_log()
        logging.shutdown()
        os._exit(code)


def _shape(sql: str) -> str:
    """What the retries of a query have in common: the text without numbers, strings and spaces."""
    return _LITERALS.sub("", sql[:SQL_BYTES_MAX]).lower()


def _check_headroom() -> None:
    """Raise :class:`SqlMemoryError` if this process is near its address space limit: one more query
    could take the memory that the event loop needs."""
    bound, _ = resource.getrlimit(resource.RLIMIT_AS)
    if (
        IS_LINUX
        and bound != resource.RLIM_INFINITY
        and bound - _mapped_bytes() < HEADROOM_BYTES_MIN
    ):
        raise SqlMemoryError(_TAKEN)
