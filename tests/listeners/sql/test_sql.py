from __future__ import annotations

import errno
import os
import socket
import subprocess
import sys
import threading
from collections import Counter
from functools import partial

import anyio
import anyio.to_thread
import msgspec
import pytest

import trex_paxos.listeners.sql.memory
import trex_paxos.listeners.sql.queries
import trex_paxos.listeners.sql.unix_socket
from tests.conftest import ROOT
from tests.listeners.feed import CLUSTER_ID, Feed
from tests.listeners.store.reading import run
from trex_paxos.core.metadata.commands import ConfigPut, MemberJoin
from trex_paxos.listeners.sql.queries import (
    SQL_BYTES_MAX,
    Queries,
    QueryResult,
    SqlBusyError,
    SqlDeadlineError,
    SqlError,
    SqlInvalidError,
    SqlMemoryError,
    SqlRefusedError,
    SqlTooLargeError,
    SqlUnavailableError,
)
from trex_paxos.listeners.sql.unix_socket import (
    CONNECTIONS_MAX,
    FailureReply,
    Request,
    RowsReply,
    query_socket,
    query_socket_async,
    serve_sql,
)
from trex_paxos.listeners.store.database import Store
from trex_paxos.runtime.net import unix
from trex_paxos.runtime.output.logs import event_of
from trex_paxos.version import VERSION

ENDLESS = "SELECT sum(range) FROM range(100_000_000_000_000_000)"
NAP_S = 90


@pytest.fixture
def store(tmp_path):
    store = Store.open(tmp_path / "store.duckdb", CLUSTER_ID, "one")
    feed = Feed()
    slots = feed.start()
    slots += [feed.command(MemberJoin(f"m{n}", attributes={"n": str(n)})) for n in range(3)]
    slots.append(feed.command(ConfigPut("k", "v")))
    store.write(feed.batch(slots, tip=8))
    yield store
    store.close()


def contents(store: Store) -> list:
    tables = ("members", "config", "history", "commits", "ring", "internal.cursor")
    return [run(store, f"SELECT * FROM {table} ORDER BY ALL").rows for table in tables]


# --- one query ---------------------------------------------------------------------------------


def test_a_select_says_which_slot_it_is_at(store):
    result = run(store, "SELECT id, attributes FROM members ORDER BY id LIMIT 1;")
    assert result == QueryResult(
        ("id", "attributes"), ("VARCHAR", "JSON"), (("m0", '{"n":"0"}'),), 6, 2
    )
    assert run(store, "FROM config").rows == (("k", "v", 6),)
    assert [name for (name,) in run(store, "SHOW TABLES").rows] == [
        "ballots", "commits", "config", "history", "history_gaps", "leases", "listener",
        "member_events", "member_health", "members", "partitions", "ring", "voters",
    ]  # fmt: skip
    assert run(store, "WITH a AS (SELECT 1 AS n) SELECT n FROM a WHERE n > 1").rows == ()


ZONES = """
import sys
from pathlib import Path
from tests.listeners.feed import CLUSTER_ID, Feed
from trex_paxos.listeners.sql.queries import run_select
from trex_paxos.listeners.store.database import Store
feed = Feed()
with Store.open(Path(sys.argv[1]), CLUSTER_ID, "one").connect() as connection:
    print(*run_select(connection, sys.argv[2]).rows[0])
"""


@pytest.mark.parametrize("zone", ["Asia/Tokyo", "America/New_York"])
def test_now_and_today_are_utc_on_any_machine(tmp_path, zone):
    """As the times in the tables are: nothing of the last hour is missed, or too much."""
    sql = (
        "SELECT now()::TIMESTAMP = now() AT TIME ZONE 'UTC',"
        " epoch_ms(epoch_ms(now())) <= now() + INTERVAL 1 MILLISECOND,"
        " epoch_ms(epoch_ms(now())) > now() - INTERVAL 1 SECOND,"
        " current_date = (now() AT TIME ZONE 'UTC')::DATE, localtimestamp = now()"
    )
    done = subprocess.run(
        [sys.executable, "-c", ZONES, str(tmp_path / "store.duckdb"), sql],
        capture_output=True, text=True, cwd=ROOT, env={**os.environ, "TZ": zone},
    )  # fmt: skip
    assert done.stdout == "True True True True True\n", done.stderr


WRITES = (
    "WITH gone AS (DELETE FROM members RETURNING *) SELECT * FROM gone",
    "WITH new AS (INSERT INTO config VALUES ('x', 'y', 1) RETURNING *) SELECT * FROM new",
    "WITH new AS (UPDATE members SET zone = 'x' RETURNING *) SELECT * FROM new",
    "WITH gone AS (DELETE FROM internal.cursor RETURNING *) SELECT 1",
    "SELECT * FROM query('DELETE FROM members RETURNING *')",
    "SELECT 1; DELETE FROM members",
    "DELETE FROM members RETURNING *",
    "INSERT INTO config VALUES ('x', 'y', 1)",
    "CREATE TABLE t (a INTEGER)",
    "CREATE TEMP TABLE t AS SELECT 1",
    "CREATE OR REPLACE MACRO main.lower(x) AS 'gotcha'",
    "DROP VIEW listener",
    "EXPLAIN ANALYZE DELETE FROM members",
    "COMMIT",
    "ROLLBACK",
    "BEGIN",
    "CHECKPOINT",
    "VACUUM",
    "CALL force_checkpoint()",
    "SELECT * FROM force_checkpoint()",
    "PREPARE p AS DELETE FROM members",
    "SET VARIABLE x = 1",
    "MERGE INTO config USING (SELECT 1) ON true WHEN MATCHED THEN DELETE",
)


@pytest.mark.parametrize("sql", WRITES)
def test_nothing_is_written(store, sql):
    before = contents(store)
    with pytest.raises(SqlError) as refused:
        run(store, sql)
    assert isinstance(refused.value, SqlRefusedError | SqlInvalidError)
    assert contents(store) == before


def outside(tmp_path) -> tuple[str, ...]:
    secret = tmp_path / "secret.csv"
    secret.write_text("a,b\n1,2\n")
    target = tmp_path / "made"
    return (
        f"SELECT * FROM read_csv('{secret}')",
        f"SELECT * FROM '{secret}'",
        f"SELECT * FROM read_text('{secret}')",
        f"SELECT * FROM read_blob('{secret}')",
        f"SELECT * FROM read_json('{secret}')",
        f"SELECT * FROM read_parquet('{secret}')",
        f"SELECT * FROM glob('{tmp_path}/*')",
        f"SELECT * FROM sniff_csv('{secret}')",
        f"SELECT * FROM parquet_metadata('{secret}')",
        "SELECT * FROM read_csv('https://localhost/x.csv')",
        "SELECT * FROM duckdb_extensions()",
        f"COPY members TO '{target}'",
        f"EXPORT DATABASE '{target}'",
        f"ATTACH '{target}' AS other",
        "ATTACH ':memory:' AS other",
        f"IMPORT DATABASE '{tmp_path}'",
        "INSTALL httpfs",
        "LOAD json",
        f"LOAD '{target}'",
        "SELECT getenv('HOME')",
        "CREATE SECRET s (TYPE s3)",
        "USE memory",
        "DETACH store",
    )


@pytest.mark.parametrize("number", range(23))
def test_nothing_outside_is_reached(store, tmp_path, number):
    sql = outside(tmp_path)[number]
    before = sorted(tmp_path.iterdir())
    with pytest.raises(SqlError) as refused:
        run(store, sql)
    assert isinstance(refused.value, SqlRefusedError | SqlInvalidError)
    assert sorted(tmp_path.iterdir()) == before


def test_python_variables_are_no_tables(store):
    secret_rows = [1, 2, 3]
    with pytest.raises(SqlInvalidError, match="secret_rows does not exist"):
        run(store, "SELECT * FROM secret_rows")
    assert secret_rows


@pytest.mark.parametrize(
    "sql",
    [
        "SET memory_limit = '10GB'",
        "SET GLOBAL enable_external_access = true",
        "RESET lock_configuration",
        "PRAGMA memory_limit = '10GB'",
        "PRAGMA enable_profiling",
        "SET threads = 64",
    ],
)
def test_settings_stay(store, sql):
    settings = "SELECT name, value FROM duckdb_settings() ORDER BY name"
    before = run(store, settings)
    with pytest.raises(SqlRefusedError):
        run(store, sql)
    assert run(store, settings) == before
    with store.connect() as connection, pytest.raises(Exception, match="locked"):
        connection.execute("SET enable_external_access = true")


@pytest.mark.parametrize(
    "sql", ["", " ", ";", "-- nothing", "SELECT 1; SELECT 2", "EXPLAIN SELECT 1"]
)
def test_exactly_one_select(store, sql):
    with pytest.raises(SqlRefusedError, match="exactly one SELECT"):
        run(store, sql)


@pytest.mark.parametrize(
    ("sql", "words"),
    [
        ("SELEC 1", "syntax error"),
        ("SELECT nothing FROM members", '"nothing" not found'),
        ("SELECT * FROM nowhere", "nowhere does not exist"),
        ("SELECT 'x'::INTEGER", "Could not convert"),
        ("SELECT ?", "parameters"),
        ("SELECT " + "1 + " * 5000 + "1", "depth"),
        ("SELECT '\ud800'", "surrogates not allowed"),
    ],
)
def test_what_is_wrong_is_said(store, sql, words):
    with pytest.raises(SqlInvalidError, match=words):
        run(store, sql)


def test_a_query_text_over_the_limit(store):
    with pytest.raises(SqlTooLargeError, match=f"longer than {SQL_BYTES_MAX} bytes"):
        run(store, "SELECT '" + "x" * SQL_BYTES_MAX + "'")


def test_a_huge_result_is_cut_off_while_it_is_made(store):
    with pytest.raises(SqlTooLargeError, match="more than 1000 rows; add a LIMIT"):
        run(store, "FROM range(1e9::BIGINT)", rows_max=1000)
    with pytest.raises(SqlTooLargeError, match="larger than 100000 bytes"):
        run(store, "SELECT repeat('x', 1000) FROM range(1e9::BIGINT)", bytes_max=100_000)
    with pytest.raises(SqlTooLargeError, match="larger than 100000 bytes"):
        run(store, "SELECT [{'a': repeat('x', 200_000)}]", bytes_max=100_000)
    assert len(run(store, "FROM range(1000)", rows_max=1000).rows) == 1000


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT list(range) FROM range(1e8::BIGINT)",
        "SELECT * FROM range(1e8::BIGINT) ORDER BY random()",
        "SELECT count(DISTINCT range) FROM range(1e8::BIGINT)",
        "SELECT string_agg(repeat('x', 1000)) FROM range(1e7::BIGINT)",
    ],
)
def test_a_query_that_wants_memory_fails_alone(tmp_path, sql):
    store = Store.open(tmp_path / "small.duckdb", CLUSTER_ID, "one", memory_bytes=64 << 20)
    with pytest.raises(SqlMemoryError, match="needs more memory than it may have"):
        run(store, sql)
    feed = Feed()
    store.write(feed.batch(feed.start()))
    assert run(store, "SELECT stored FROM listener").rows == ((2,),)
    left = sorted(entry.name for entry in tmp_path.iterdir())
    assert left == ["small.duckdb", "small.duckdb.lock", "small.duckdb.wal"], "nothing is spilled"
    store.close()


BOMBS = """
import sys, threading
from pathlib import Path
from trex_paxos.listeners.sql.memory import contain_memory, use_frugal_allocators
from trex_paxos.listeners.sql.queries import SqlError, run_select
use_frugal_allocators()
from trex_paxos.listeners.store.database import Store
from tests.listeners.feed import CLUSTER_ID, Feed
def mapped_mb():
    return int(Path("/proc/self/statm").read_text().split()[0]) >> 8
store, feed = Store.open(Path(sys.argv[1]), CLUSTER_ID, "one"), Feed()
store.write(feed.batch(feed.start()))
before = mapped_mb()
contain_memory({margin_mb} << 20)
for sql in {bombs}:
    connection = store.connect()
    with connection as cursor:
        alarm = threading.Timer(0.4, cursor.interrupt)
        alarm.start()
        try:
            run_select(cursor, sql)
        except SqlError as error:
            print(type(error).__name__, flush=True)
        alarm.cancel()
        alarm.join()
store.write(feed.batch([feed.noop()]))
with store.connect() as connection:
    print(run_select(connection, "SELECT stored FROM listener").rows)
print("kept", mapped_mb() - before)
"""


def contained(tmp_path, margin_mb: int, bombs: tuple[str, ...]) -> list[str]:
    """What a process prints that is bounded to ``margin_mb`` and meets ``bombs``, line by line."""
    done = subprocess.run(
        [sys.executable, "-c", BOMBS.format(margin_mb=margin_mb, bombs=bombs),
         str(tmp_path / "store.duckdb")],
        capture_output=True, text=True, cwd=ROOT, timeout=100,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def test_one_vast_value_fails_alone_in_a_contained_process(tmp_path):
    bombs = ("SELECT repeat('x', 4_000_000_000)", "SELECT len(range(1_000_000_000))")
    *told, rows, _ = contained(tmp_path, 512, bombs)
    assert (told, rows) == (["SqlMemoryError"] * 2, "((3,),)")


def test_queries_that_wanted_much_leave_address_space_to_others(tmp_path):
    """What DuckDB's allocator once mapped it keeps, unless told otherwise: after a few such queries
    none was left to start a thread with."""
    bombs = (
        "SELECT list(range) FROM range(1e9::BIGINT)",
        "SELECT repeat('x', 10_000_000) FROM range(100_000)",
        "FROM range(1e9::BIGINT) ORDER BY random()",
        "SELECT count(*) FROM range(1e7::BIGINT) a, range(1e7::BIGINT) b WHERE a.range < b.range",
    ) * 3
    *told, rows, kept = contained(tmp_path, 1024, bombs)
    assert len(told) == len(bombs)
    assert rows == "((3,),)"
    assert int(kept.split()[1]) < 512


def test_a_query_sees_one_stored_slot_whole_while_the_store_goes_on(store):
    feed = Feed()
    feed.start()
    for n in range(3):
        feed.command(MemberJoin(f"m{n}", attributes={"n": str(n)}))
    feed.command(ConfigPut("k", "v"))
    stop = threading.Event()

    def write():
        while not stop.is_set():
            key = f"k{feed.slot}"
            store.write(feed.batch([feed.command(ConfigPut(key, "v")), feed.noop()]))

    writer = threading.Thread(target=write)
    writer.start()
    try:
        for _ in range(30):
            result = run(
                store,
                "SELECT (SELECT max(slot) FROM commits), (SELECT count(*) FROM commits),"
                " (SELECT stored FROM listener), (SELECT count(*) FROM config)",
            )
            ((newest, count, stored, keys),) = result.rows
            assert newest == count == stored == result.slot
            assert keys == 1 + (stored - 6) // 2
    finally:
        stop.set()
        writer.join()
    assert store.slot > 6


# --- queries beside the store -------------------------------------------------------------------


async def test_an_endless_query_ends_at_its_deadline_and_holds_up_nobody(store):
    queries = Queries(store.connect)
    feed = Feed()
    feed.start()
    for n in range(3):
        feed.command(MemberJoin(f"m{n}", attributes={"n": str(n)}))
    feed.command(ConfigPut("k", "v"))
    with anyio.fail_after(NAP_S):
        async with anyio.create_task_group() as tasks:

            async def endless():
                with pytest.raises(SqlDeadlineError, match="did not finish within 500 ms"):
                    await queries.run(ENDLESS, deadline_ms=500)

            tasks.start_soon(endless)
            await begun(queries)
            assert queries.running == 1
            await anyio.to_thread.run_sync(store.write, feed.batch([feed.noop()]))
            result = await queries.run("SELECT stored FROM listener")
            assert result.rows == ((7,),)
            assert queries.running == 1, "the endless one runs on meanwhile"
        await drained(queries)


async def begun(queries: Queries) -> None:
    """A query is running in its thread."""
    with anyio.fail_after(NAP_S):
        while not any(running._connection for running in queries._running):
            await anyio.lowlevel.checkpoint()


async def drained(queries: Queries) -> None:
    with anyio.fail_after(NAP_S):
        for running in tuple(queries._running):
            await running.done.wait()
    assert queries.running == 0


async def test_a_query_in_one_long_call_is_given_up_at_its_deadline(store):
    queries = Queries(store.connect)
    with anyio.fail_after(NAP_S), pytest.raises(SqlDeadlineError):
        await queries.run("SELECT sleep_ms(3_600_000)", deadline_ms=100)
    await drained(queries)


async def test_a_cancelled_query_is_interrupted(store):
    queries = Queries(store.connect)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(partial(queries.run, ENDLESS, deadline_ms=600_000))
        await begun(queries)
        assert queries.running == 1
        tasks.cancel_scope.cancel()
    await drained(queries)


async def test_places_are_limited_and_given_back(store):
    queries = Queries(store.connect, queries_max=1)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(partial(queries.run, ENDLESS, deadline_ms=600_000))
        await begun(queries)
        with pytest.raises(SqlBusyError, match="too many other queries were running for 50 ms"):
            await queries.run("SELECT 1", deadline_ms=50)
        tasks.cancel_scope.cancel()
    await drained(queries)
    assert (await queries.run("SELECT 1")).rows == ((1,),)


async def test_a_store_that_lacks_memory_interrupts_queries_and_goes_on(store, monkeypatch):
    queries = Queries(store.connect)
    store.relieve = queries.relieve
    feed = Feed()
    feed.start()
    for n in range(3):
        feed.command(MemberJoin(f"m{n}", attributes={"n": str(n)}))
    feed.command(ConfigPut("k", "v"))
    inner = store._file.transact
    attempts = []

    def transact(statements):
        """There is no memory while the query's thread is at it."""
        attempts.append(any(not query._finished.is_set() for query in queries._running))
        if attempts[-1]:
            raise MemoryError
        inner(statements)

    monkeypatch.setattr(store._file, "transact", transact)

    async def endless():
        with pytest.raises(SqlMemoryError, match="the store needed its memory"):
            await queries.run(ENDLESS, deadline_ms=600_000)

    with anyio.fail_after(NAP_S):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(endless)
            await begun(queries)
            await anyio.to_thread.run_sync(store.write, feed.batch([feed.noop()]))
    assert attempts == [True, False]
    assert store.slot == 7


async def test_the_store_goes_on_beside_queries_that_take_all_memory(tmp_path):
    store = Store.open(tmp_path / "small.duckdb", CLUSTER_ID, "one", memory_bytes=48 << 20)
    queries = Queries(store.connect)
    store.relieve = queries.relieve
    feed = Feed()
    store.write(feed.batch(feed.start()))
    refused = Counter()

    async def hog():
        while True:
            try:
                await queries.run("FROM range(1e8::BIGINT) ORDER BY random()", deadline_ms=60_000)
            except SqlError as error:
                refused[type(error)] += 1

    with anyio.fail_after(60):
        async with anyio.create_task_group() as tasks:
            for _ in range(2):
                tasks.start_soon(hog)
            await begun(queries)
            while refused.total() < 6 or store.slot < 200:
                commands = [feed.command(MemberJoin(f"n{feed.slot}-{n}")) for n in range(20)]
                await anyio.to_thread.run_sync(store.write, feed.batch(commands))
            tasks.cancel_scope.cancel()
    await queries.close()
    assert set(refused) <= {SqlMemoryError}
    assert run(store, "SELECT count(*), max(slot) FROM commits").rows == ((feed.slot, feed.slot),)
    store.close()


async def test_no_query_begins_where_one_more_could_take_what_the_loop_needs(store, monkeypatch):
    queries = Queries(store.connect, queries_max=2)
    bound = (
        trex_paxos.listeners.sql.memory._mapped_bytes()
        + trex_paxos.listeners.sql.queries.HEADROOM_BYTES_MIN
    )

    async def may_begin(mapped: int) -> bool:
        monkeypatch.setattr(
            trex_paxos.listeners.sql.queries.resource, "getrlimit", lambda _: (mapped, mapped)
        )
        try:
            assert (await queries.run("SELECT 1")).rows == ((1,),)
        except SqlMemoryError as error:
            assert "try again" in str(error)  # noqa: PT017 - some do, some do not
            return False
        return True

    # Alone it always may: what the allocators keep of those before it is not given back otherwise.
    assert [await may_begin(bound - (200 << 20)) for _ in range(3)] == [True] * 3
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(partial(queries.run, ENDLESS, deadline_ms=NAP_S * 1000))
        with anyio.fail_after(NAP_S):
            while not queries.running:
                await anyio.sleep(0.001)
        # The place is given back.
        assert [await may_begin(bound - 1) for _ in range(4)] == [False] * 4
        assert [await may_begin(bound + (64 << 20)) for _ in range(3)] == [True] * 3
        tasks.cancel_scope.cancel()
    await queries.close()


async def test_a_query_that_cannot_even_say_why_is_told_of_memory(store, monkeypatch):
    def run(running):
        trex_paxos.listeners.sql.queries.tell(
            running._loop, partial(running._queries.ended, running)
        )
        raise MemoryError

    queries = Queries(store.connect, queries_max=1)
    with monkeypatch.context() as patch:
        patch.setattr(trex_paxos.listeners.sql.queries._Running, "run", run)
        with pytest.raises(SqlMemoryError, match="try again"):
            await queries.run("SELECT 1")
    assert (await queries.run("SELECT 1")).rows == ((1,),), "thread and place are free"


async def test_a_lack_of_memory_is_an_answer_and_the_next_one_may_have_it(tmp_path):
    async def answer(request: Request) -> QueryResult:
        if request.sql == "much":
            raise MemoryError
        return QueryResult(("n",), ("INTEGER",), ((1,),), 1, 0)

    async with Service(tmp_path, answer) as service:
        with pytest.raises(SqlMemoryError, match="try again"):
            await query_socket_async(service.path, "much")
        assert (await query_socket_async(service.path, "little")).rows == ((1,),)


async def test_closing_interrupts_and_refuses(store):
    queries = Queries(store.connect)

    async def endless():
        with pytest.raises(SqlDeadlineError):
            await queries.run(ENDLESS, deadline_ms=600_000)

    with anyio.fail_after(NAP_S):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(endless)
            await begun(queries)
            await queries.close()
    assert queries.running == 0
    with pytest.raises(SqlUnavailableError, match="closed"):
        await queries.run("SELECT 1")


async def test_the_lag_is_told_from_the_newest_tip(store):
    assert (await Queries(store.connect).run("SELECT 1")).lag == 2
    assert (await Queries(store.connect, tip=lambda: 16).run("SELECT 1")).lag == 10


def test_a_program_ends_while_a_query_runs(tmp_path):
    code = (
        "import sys, anyio\nfrom pathlib import Path\n"
        "from trex_paxos.listeners.sql.queries import Queries\n"
        "from trex_paxos.listeners.store.database import Store\n"
        "async def main():\n"
        "    store = Store.open(Path(sys.argv[1]), bytes(16), 'one')\n"
        "    with anyio.move_on_after(0.3):\n"
        f"        await Queries(store.connect).run({ENDLESS!r})\n"
        "anyio.run(main)\nprint('ended')\n"
    )
    done = subprocess.run(
        [sys.executable, "-c", code, str(tmp_path / "store.duckdb")],
        capture_output=True, text=True, cwd=ROOT, timeout=NAP_S,
    )  # fmt: skip
    assert (done.returncode, done.stdout) == (0, "ended\n"), done.stderr


# --- the socket --------------------------------------------------------------------------------


class Service:
    """A served socket; ``requests`` were answered by ``answer``."""

    def __init__(self, tmp_path, answer) -> None:
        self.path = tmp_path / "listener" / "sql.sock"
        self.counters: Counter[str] = Counter()
        self.requests: list[Request] = []
        self._answer = answer

    async def run_query(self, request: Request) -> QueryResult:
        self.requests.append(request)
        return await self._answer(request)

    async def __aenter__(self):
        self._tasks = anyio.create_task_group()
        await self._tasks.__aenter__()
        await self._tasks.start(
            partial(serve_sql, self.path, self.run_query, counters=self.counters)
        )
        return self

    async def __aexit__(self, *raised):
        self._tasks.cancel_scope.cancel()
        await self._tasks.__aexit__(*raised)


@pytest.fixture
async def service(store, tmp_path):
    queries = Queries(store.connect)

    async def answer(request: Request) -> QueryResult:
        return await queries.run(request.sql, deadline_ms=request.deadline_ms)

    async with Service(tmp_path, answer) as service:
        yield service
    await queries.close()


async def test_a_client_gets_columns_rows_slot_and_lag(service):
    sql = (
        "SELECT id, updated_slot, attributes, [1, NULL], {'a': 1.5}, DATE '2024-02-29',"
        " 2::HUGEINT ** 100, 1.10::DECIMAL(4,2), encode('é'), true, NULL,"
        " 340282366920938463463374607431768211455::UHUGEINT FROM members WHERE id = 'm1'"
    )
    result = await query_socket_async(service.path, sql, at_least_slot=6, deadline_ms=5000)
    assert service.requests == [Request(sql, 5000, 6, sender_version=VERSION)]
    assert result.columns[:3] == ("id", "updated_slot", "attributes")
    assert result.types[:4] == ("VARCHAR", "BIGINT", "JSON", "INTEGER[]")
    assert (result.slot, result.lag) == (6, 2)
    ((*values, huge),) = result.rows
    assert values == [
        "m1", 4, '{"n":"1"}', [1, None], {"a": "1.5"}, "2024-02-29", 2.0**100, "1.10",
        "é".encode(), True, None,
    ]  # fmt: skip
    assert huge == "340282366920938463463374607431768211455"
    blocking = await anyio.to_thread.run_sync(query_socket, service.path, sql)
    assert blocking == result
    assert service.counters == Counter(sql_requests=2)


async def test_errors_come_back_as_what_they_are(service):
    for sql, error in (
        ("DELETE FROM members", SqlRefusedError),
        ("SELEC", SqlInvalidError),
        ("FROM range(1e9::BIGINT)", SqlTooLargeError),
    ):
        with pytest.raises(error):
            await query_socket_async(service.path, sql)
    with pytest.raises(SqlDeadlineError, match="did not finish within 100 ms"):
        await anyio.to_thread.run_sync(
            partial(query_socket, service.path, ENDLESS, deadline_ms=100)
        )
    assert service.counters == Counter(sql_requests=4, sql_failures=4)


async def test_a_large_result_arrives_whole(service):
    result = await query_socket_async(
        service.path, "SELECT range, repeat('x', 90) FROM range(150_000)"
    )
    assert len(result.rows) == 150_000
    assert result.rows[-1] == (149_999, "x" * 90)


async def test_the_socket_is_its_owners_only(service):
    assert service.path.stat().st_mode & 0o777 == 0o600
    assert service.path.parent.stat().st_mode & 0o777 == 0o700


async def test_a_peer_with_another_uid_is_turned_away(service, monkeypatch):
    monkeypatch.setattr(
        trex_paxos.listeners.sql.unix_socket, "_peer_uid", lambda _: os.geteuid() + 4711
    )
    with pytest.raises(SqlUnavailableError):
        await query_socket_async(service.path, "SELECT 1")
    assert service.requests == []
    assert service.counters == Counter(sql_foreign=1)


async def test_the_peers_uid_is_the_kernels_word(service, monkeypatch):
    seen = []
    peer_uid = trex_paxos.listeners.sql.unix_socket._peer_uid
    monkeypatch.setattr(
        trex_paxos.listeners.sql.unix_socket,
        "_peer_uid",
        lambda writer: seen.append(peer_uid(writer)) or seen[-1],
    )
    await query_socket_async(service.path, "SELECT 1")
    assert seen == [os.geteuid()]


async def test_an_open_directory_or_a_long_path_is_refused(tmp_path):
    async def answer(request):
        raise AssertionError(request)

    (tmp_path / "open").mkdir(mode=0o755)
    with pytest.raises(SqlUnavailableError, match="with mode 0700"):
        await serve_sql(tmp_path / "open" / "sql.sock", answer)
    with pytest.raises(SqlUnavailableError, match="use a shorter directory"):
        await serve_sql(tmp_path / ("d" * 100) / "sql.sock", answer)


async def test_the_file_goes_with_the_service(tmp_path):
    async def answer(request):
        raise SqlInvalidError(request.sql)

    service = Service(tmp_path, answer)
    async with service:
        assert service.path.exists()
    assert not service.path.exists()
    with pytest.raises(SqlUnavailableError, match="no listener answers at"):
        await query_socket_async(service.path, "SELECT 1")
    with pytest.raises(SqlUnavailableError, match="no listener answers at"):
        query_socket(service.path, "SELECT 1")
    # One that was killed leaves its file; the next takes its place.
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(os.fspath(service.path))
    async with Service(tmp_path, answer) as again:
        with pytest.raises(SqlInvalidError, match="hello"):
            await query_socket_async(again.path, "hello")


async def test_a_socket_that_disappears_is_made_again(service, monkeypatch):
    monkeypatch.setattr("trex_paxos.listeners.sql.unix_socket.SOCKET_AGAIN_S", 0.01)
    service.path.unlink()
    service.path.parent.rmdir()
    with anyio.fail_after(60):
        while not service.path.exists():
            await anyio.sleep(0.01)
    result = await query_socket_async(service.path, "SELECT 1", deadline_ms=60_000)
    assert result.rows == ((1,),)
    assert service.path.parent.stat().st_mode & 0o777 == 0o700


async def test_a_disk_without_room_for_the_socket_ends_nothing(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr("trex_paxos.listeners.sql.unix_socket.SOCKET_AGAIN_S", 0.01)
    private, full = unix.make_private, [True, True, True]

    def no_room(path):
        if full:
            full.pop()
            path.unlink()
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return private(path)

    async def answer(request):
        raise SqlInvalidError(request.sql)

    monkeypatch.setattr(unix, "make_private", no_room)
    async with Service(tmp_path, answer) as service:
        with anyio.fail_after(60):
            while full or not service.path.exists():
                await anyio.sleep(0.01)
        with pytest.raises(SqlInvalidError, match="hello"):
            await query_socket_async(service.path, "hello", deadline_ms=60_000)
    assert [event_of(record) for record in caplog.records] == ["listener.sql.failed"]


GARBAGE = (
    b"\x00\x00\x00\x01\xc1",
    b"\xff\xff\xff\xff",
    b"GET / HTTP/1.1\r\n\r\n",
    b"\x00\x00\x00\x00",
    b"\x00\x00\x00\x02\x91\x01",
    b"\x00\x00\x00\x06" + b"\x91" * 6,
    b"\x00\x00\x00\x05\x92\x01\xa2\xff\xfe",
)


async def test_garbage_is_counted_and_harmless(service):
    for number, garbage in enumerate(GARBAGE, 1):
        async with await anyio.connect_unix(service.path) as stream:
            await stream.send(garbage)
            received = b""
            with anyio.fail_after(NAP_S):
                async for part in stream:
                    received += part
            failure = msgspec.msgpack.decode(received[4:], type=RowsReply | FailureReply)
            assert (type(failure), failure.error) == (FailureReply, "SqlInvalidError")
        assert service.counters["sql_malformed"] == number
    assert (await query_socket_async(service.path, "SELECT 1")).rows == ((1,),)


async def test_half_open_clients_time_out_and_are_counted(service, monkeypatch):
    monkeypatch.setattr(trex_paxos.listeners.sql.unix_socket, "REQUEST_S", 0.05)
    monkeypatch.setattr(trex_paxos.listeners.sql.unix_socket, "IDLE_S", 0.05)
    with anyio.fail_after(NAP_S):
        for sent, counted in ((b"\x00\x00\x00\x10half", {"sql_slow": 1}), (b"", {"sql_slow": 1})):
            async with await anyio.connect_unix(service.path) as stream:
                if sent:
                    await stream.send(sent)
                with pytest.raises(anyio.EndOfStream):
                    await stream.receive()
            assert service.counters == Counter(counted)


async def test_connections_are_limited(service):
    streams = [await anyio.connect_unix(service.path) for _ in range(CONNECTIONS_MAX)]
    try:
        # Each of them is being served: it answers.
        for stream in streams:
            await stream.send(trex_paxos.listeners.sql.unix_socket._framed(Request("SELECT 1")))
            await stream.receive()
        with pytest.raises((SqlBusyError, SqlUnavailableError)):
            await query_socket_async(service.path, "SELECT 1")
        assert service.counters["sql_over_limit"] == 1
        await streams[0].send(trex_paxos.listeners.sql.unix_socket._framed(Request("SELECT 1")))
        assert await streams[0].receive()
    finally:
        for stream in streams:
            await stream.aclose()
    with anyio.fail_after(NAP_S):
        while True:
            try:
                await query_socket_async(service.path, "SELECT 1")
                break
            except SqlBusyError, SqlUnavailableError:
                await anyio.lowlevel.checkpoint()


async def test_a_client_that_hangs_up_ends_its_query(tmp_path):
    begun, ended = anyio.Event(), anyio.Event()

    async def answer(_):
        begun.set()
        try:
            await anyio.sleep_forever()
        finally:
            ended.set()

    async with Service(tmp_path, answer) as service:
        async with await anyio.connect_unix(service.path) as stream:
            await stream.send(trex_paxos.listeners.sql.unix_socket._framed(Request("SELECT 1")))
            with anyio.fail_after(NAP_S):
                await begun.wait()
        with anyio.fail_after(NAP_S):
            await ended.wait()


async def test_a_client_gives_up_on_a_listener_that_hangs(tmp_path):
    async def answer(_):
        await anyio.sleep_forever()

    async with Service(tmp_path, answer) as service:
        with anyio.fail_after(NAP_S):
            with pytest.raises(SqlDeadlineError, match="no answer at"):
                await query_socket_async(service.path, "SELECT 1", deadline_ms=-1900)
            with pytest.raises(SqlDeadlineError, match="no answer at"):
                await anyio.to_thread.run_sync(
                    partial(query_socket, service.path, "SELECT 1", deadline_ms=-1900)
                )


def test_a_time_with_a_zone_says_what_to_do(store):
    with pytest.raises(SqlRefusedError, match="Cast it to TIMESTAMP"):
        run(store, "SELECT now() AS t")
    assert run(store, "SELECT now()::TIMESTAMP AS t").columns == ("t",)


async def test_a_bug_in_a_query_does_not_end_the_listener(tmp_path, caplog):
    async def answer(_request: Request) -> QueryResult:
        raise KeyError("a bug")

    async with Service(tmp_path, answer) as service:
        for _ in range(2):
            with pytest.raises(SqlError, match="failed with KeyError"):
                await query_socket_async(service.path, "SELECT 1")
    assert [event_of(each) for each in caplog.records] == ["listener.part.failed"] * 2
