"""Users' SQL may use what is listed and nothing else, and every name of DuckDB has been judged."""

from __future__ import annotations

import json
import re
from fnmatch import fnmatchcase

import duckdb
import pytest

from tests.conftest import ROOT
from tests.listeners.feed import CLUSTER_ID, Feed
from tests.listeners.sql.test_sql import contents
from tests.listeners.store.reading import run
from trex_paxos.core.metadata.commands import LEVEL, ConfigPut, LevelRaise, MemberJoin
from trex_paxos.listeners.sql.allowed import depth_of, first_unlisted
from trex_paxos.listeners.sql.names import COLLATIONS, DISTANCES, FUNCTIONS, TABLE_FUNCTIONS, TABLES
from trex_paxos.listeners.sql.queries import SqlInvalidError, SqlRefusedError, SqlTooLargeError
from trex_paxos.listeners.store.database import Store

REFUSED_FUNCTIONS = {
    "has an effect": "currval nextval setval setseed write_log",
    "parses or binds text as SQL": "json_serialize_sql json_deserialize_sql json_serialize_plan",
    "trusts its input to be DuckDB's own": """__* combine combine_aggr finalize to_aggregate_state
        index_key remap_struct parse_duckdb_log_message variant_bytes_to_variant variant_comparator
        variant_to_parquet_variant""",
    "is written as a keyword, not called": "is?distinct?from is?not?distinct?from",
}
REFUSED_TABLE_FUNCTIONS = {
    "runs text as SQL, or opens it as a file": """json_execute_serialized_sql query query_table
        histogram histogram_values""",
    "opens files": "glob parquet_* read_* sniff_csv duckdb_extensions which_secret",
    "takes a pointer": "arrow_scan arrow_scan_dumb pandas_scan python_* seq_scan",
    "has an effect": """checkpoint force_checkpoint enable_* disable_* truncate_duckdb_logs
        *_grammar_extension *_external_resource register_external_resource_type""",
    "shows the queries of others": """duckdb_logs duckdb_logs_parsed duckdb_log_contexts
        duckdb_live_query_metrics""",
    "is about DuckDB's inner workings": """duckdb_approx_database_count duckdb_available_metrics
        duckdb_connection_count duckdb_coordinate_systems duckdb_dialects duckdb_eviction_queues
        duckdb_extension_repositories duckdb_external_* duckdb_grammar_extensions duckdb_optimizers
        duckdb_profiling_settings duckdb_secret_type* duckdb_table_sample pragma_metadata_info
        pragma_user_agent test_all_types test_vector_types""",
}
REFUSED_TABLES = {"shows the queries of others": "duckdb_logs"}


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    store = Store.open(tmp_path_factory.mktemp("allowed") / "store.duckdb", CLUSTER_ID, "one")
    feed = Feed()
    slots = feed.start()
    slots += [feed.command(LevelRaise(level)) for level in range(2, LEVEL + 1)]
    slots += [
        feed.command(MemberJoin("m", attributes={"n": "1"})),
        feed.command(ConfigPut("k", "v")),
    ]
    store.write(feed.batch(slots))
    assert feed.metadata.level == LEVEL
    yield store
    store.close()


def catalog(store: Store, sql: str) -> list[tuple]:
    with store.connect() as connection:
        return connection.execute(sql).fetchall()


NAMED = "SELECT DISTINCT lower(function_name) FROM duckdb_functions() WHERE function_type "
KINDS = {
    "function": (
        NAMED + "NOT IN ('table', 'table_macro', 'pragma')",
        FUNCTIONS, REFUSED_FUNCTIONS, 'SELECT "{}"()',
    ),
    "table function": (
        NAMED + "IN ('table', 'table_macro')",
        TABLE_FUNCTIONS, REFUSED_TABLE_FUNCTIONS, 'FROM "{}"()',
    ),
    "table": (
        "SELECT view_name FROM duckdb_views() UNION SELECT table_name FROM duckdb_tables()",
        TABLES, REFUSED_TABLES, 'FROM "{}"',
    ),
}  # fmt: skip


def unlisted_in(store: Store, sql: str):
    with store.connect() as connection:
        ((text,),) = connection.execute("SELECT json_serialize_sql($1)", (sql,)).fetchall()
    return first_unlisted(json.loads(text)["statements"])


@pytest.mark.parametrize("kind", KINDS)
def test_every_name_has_been_judged(store, kind):
    """If this fails after an upgrade of DuckDB, read what the new names do. Then add each to
    ``listeners/sql/names.py``, or to the refused ones above. Until then users cannot use them."""
    sql, allowed, reasons, use = KINDS[kind]
    patterns = " ".join(reasons.values()).split()
    names = {name for (name,) in catalog(store, sql) if not name.startswith(COLLATIONS)}
    refused = {name for name in names if any(fnmatchcase(name, each) for each in patterns)}
    assert refused
    assert sorted(names - allowed - refused) == [], "not judged"
    assert sorted(refused & allowed) == [], "judged both ways"
    for name in refused:
        assert unlisted_in(store, use.format(name)) == (kind, name)


def test_allowed_macros_and_views_use_only_what_is_allowed(store):
    bodies = [
        f"SELECT {body}" if kind == "macro" else body
        for kind, name, body in catalog(
            store, "SELECT function_type, function_name, macro_definition FROM duckdb_functions()"
        )
        if (kind == "macro" and name in FUNCTIONS)
        or (kind == "table_macro" and name in TABLE_FUNCTIONS)
    ]
    for name, sql in catalog(store, "SELECT view_name, sql FROM duckdb_views()"):
        if name in TABLES:
            bodies.append(sql.split(" AS ", 1)[1])
    assert len(bodies) > 150
    assert {body: found for body in bodies if (found := unlisted_in(store, body))} == {}


def test_no_allowed_function_has_an_effect_that_duckdb_knows_of(store):
    harmless = """current_connection_id current_query current_query_id current_transaction_id error
        gen_random_uuid random sleep_ms stats uuid uuidv4 uuidv7 vector_type"""
    volatile = {name for (name,) in catalog(store, NAMED + "= 'scalar' AND has_side_effects")}
    assert "nextval" in volatile
    assert sorted(volatile & FUNCTIONS - set(harmless.split())) == []


PLACES = (
    "FROM {}",
    "FROM config, {}",
    "FROM config JOIN (FROM {}) ON true",
    "FROM config, LATERAL (FROM {})",
    "SELECT (FROM {})",
    "SELECT 1 WHERE EXISTS (FROM {})",
    "SELECT 1 WHERE 1 IN (FROM {})",
    "SELECT 1 ORDER BY (FROM {})",
    "SELECT 1 LIMIT (FROM {})",
    "SELECT count(*) FILTER (WHERE (FROM {}))",
    "SELECT sum(1) OVER (ORDER BY 1 ROWS (FROM {}) PRECEDING)",
    "SELECT * REPLACE ((FROM {}) AS key) FROM config",
    "SELECT list_transform([1], lambda x: (FROM {}))",
    "SELECT 1 UNION ALL FROM {}",
    "VALUES ((FROM {}))",
    "WITH unused AS (FROM {}) SELECT 1",
    "WITH RECURSIVE r AS (SELECT 1 UNION ALL FROM {}) FROM r",
    "FROM range((FROM {}))",
    "FROM config_at((FROM {}))",
    "FROM config AT (VERSION => (FROM {}))",
    "FROM (FROM {}) PIVOT (count(*) FOR a IN (1))",
    "UNPIVOT (FROM {}) ON a",
    "DESCRIBE FROM {}",
    "SUMMARIZE FROM {}",
)
UPDATE = "WITH x AS (UPDATE store.main.config SET value = ''wrong'' RETURNING key) FROM x"


@pytest.mark.parametrize(
    "source",
    [
        f"json_execute_serialized_sql(json_serialize_sql('{UPDATE}'))",
        "system.main.\"Enable_Logging\"(storage = 'memory')",
        "read_blob('{store}')",
        "'{store}'",
        "(SELECT write_log('x'))",
        "(SELECT (0.5).setseed())",
    ],
)
def test_what_is_not_listed_is_refused_wherever_it_stands(store, source):
    before = contents(store)
    for place in PLACES:
        with pytest.raises(SqlRefusedError, match="is not allowed"):
            run(store, place.format(source.format(store=store.path)))
    assert contents(store) == before


@pytest.mark.parametrize(
    "sql",
    [
        "DESCRIBE '{store}'",
        'SHOW "{store}"',
        "SUMMARIZE '{store}'",
        "TABLE '{store}'",
        'FROM "{stem}".duckdb',
        'FROM "{store}?".config',
        'FROM (WITH "{store}" AS (SELECT 1) SELECT 1), "{store}"',
        'WITH duckdb AS (SELECT 1) FROM "{stem}".duckdb',
        "FROM (WITH duckdb_logs AS (SELECT 1) SELECT 1), duckdb_logs",
        "FROM histogram('{store}', key)",
    ],
)
def test_only_listed_tables_are_tables(store, sql):
    """DuckDB allows access to a file that is attached, whatever its settings say."""
    with pytest.raises(SqlRefusedError, match="is not allowed"):
        run(store, sql.format(store=store.path, stem=store.path.with_suffix("")))


def test_a_write_in_a_with_clause_is_refused_before_it_is_bound(store):
    with pytest.raises((SqlRefusedError, SqlInvalidError), match=r"may only read|needs a SELECT"):
        run(store, "WITH x AS (DELETE FROM config RETURNING *) FROM x")


def test_the_arguments_of_a_pragma_are_not_evaluated(store):
    with pytest.raises(SqlRefusedError, match="exactly one SELECT statement, but it is: PRAGMA"):
        run(store, "PRAGMA table_info(error('evaluated'))")


@pytest.mark.parametrize(
    ("sql", "words"),
    [
        ("SELECT lenght(key) FROM config", 'function lenght does not exist. Did you mean "length"'),
        ("FROM member", 'table member does not exist. Did you mean "members"'),
        ("FROM main.member", 'table main.member does not exist. Did you mean "members"'),
        ("FROM member_at(1)", 'member_at does not exist. Did you mean "members_at"'),
    ],
)
def test_a_typing_error_is_called_one(store, sql, words):
    with pytest.raises(SqlInvalidError, match=words):
        run(store, sql)


def levels_per_operator():
    """In the tree of a parsed query. This differs between the versions of DuckDB."""
    with duckdb.connect() as connection:
        parse = "SELECT json_serialize_sql('SELECT 1 + 1'), json_serialize_sql('SELECT 1 + 1 + 1')"
        one, two = map(json.loads, connection.execute(parse).fetchone())
    return depth_of(two) - depth_of(one)


@pytest.mark.parametrize("levels", [972, 1800])
def test_a_query_too_deep_to_be_checked_is_not_run(store, levels):
    """Every Python can decode the tree of the first, and only newer ones that of the second."""
    operators = levels // levels_per_operator()
    with pytest.raises(SqlTooLargeError, match="nested too deeply"):
        run(store, "SELECT " + "1 + " * operators + "1")


def test_the_longest_chain_that_the_manual_allows_is_run(store):
    assert run(store, "SELECT " + "1 + " * 300 + "1").rows == ((301,),)


ORDINARY = (
    "SHOW TABLES", "SHOW ALL TABLES", "SHOW DATABASES", "SHOW config", "DESCRIBE members",
    "SHOW TABLES FROM store.main", "DESCRIBE", "SUMMARIZE config", "TABLE Config",
    "FROM store.main.config, store.members", "FROM information_schema.columns",
    "FROM locks, elections, leased, ballots, voters",
    "FROM members_at(3), config_at(3), diff(1, 3)",
    'WITH "My Keys" AS (FROM config) FROM "my keys"',
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 3) FROM n",
    "SELECT attributes->>'n', attributes->'n', attributes.n, id.upper(), id[1:2] FROM members",
    "FROM members, json_each(attributes)", "FROM ring, unnest(replicas)",
    "SELECT unnest(replicas), generate_subscripts(replicas, 1) FROM ring",
    ("SELECT key LIKE 'a', key NOT ILIKE 'a' ESCAPE '!', key SIMILAR TO 'a', key GLOB 'a',"
    " key ~ 'a', key !~ 'a', key ^@ 'a', key COLLATE de, key IS DISTINCT FROM 'a' FROM config"),
    "SELECT 3!, -1, 2 ** 2, 5 // 2, 5 % 2, ~1, 1 << 2, 1 BETWEEN 0 AND 2, 1 = ANY ([1]), 1e999",
    ("SELECT extract(year FROM time), date(time), time - INTERVAL 1 HOUR, INTERVAL (slot) DAY,"
    " (time AT TIME ZONE 'UTC')::TIMESTAMP, current_date, current_user FROM commits"),
    ("SELECT trim(BOTH 'a' FROM 'ab'), substring('ab' FROM 1 FOR 1), position('a' IN 'ab'),"
    " ifnull(1, 2), nullif(1, 2), coalesce(1), if(true, 1, 2), try(1), try_cast('a' AS INT)"),
    "SELECT [x + 1 FOR x IN [1] IF x > 0], {'a': 1}, MAP {1: 2}, (1, 2), ARRAY[1], ARRAY(SELECT 1)",
    ("SELECT row_number() OVER (), lag(slot) OVER w, ntile(2) OVER w FROM commits"
    " WINDOW w AS (ORDER BY slot) QUALIFY rank() OVER w = 1"),
    ("SELECT grouping(kind), count(*), percentile_cont(0.5) WITHIN GROUP (ORDER BY slot),"
    " histogram(slot) FROM commits GROUP BY ROLLUP (kind)"),
    "SELECT jaro_similarity('ab', 'ac', 0.5), jaro_winkler_similarity('ab', 'ac', 0.5)",
    "SELECT max(COLUMNS('slot')) FROM commits USING SAMPLE 1",
    "PIVOT commits ON kind IN ('open') USING count(*)", "UNPIVOT config ON key, value",
    "FROM commits a ASOF JOIN history b ON a.slot >= b.slot POSITIONAL JOIN range(1)",
    """SELECT '{"type": "BASE_TABLE"}', {'function_name': 'query', 'cte_map': 1} AS sample""",
    " UNION ALL ".join(["SELECT 1"] * 200), "SELECT " + " || ".join(["'a'"] * 200),
)  # fmt: skip


@pytest.mark.parametrize("sql", ORDINARY, ids=lambda sql: sql[:40])
def test_ordinary_sql_works(store, sql):
    assert run(store, sql).columns


def test_the_queries_in_the_manual_are_allowed(store):
    pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
    blocks = [
        block
        for page in pages
        for block in re.findall(r"^```sql\n(.*?)^```", page.read_text(), re.DOTALL | re.MULTILINE)
    ]
    assert blocks
    assert [block for block in blocks if unlisted_in(store, block)] == []


def test_a_pivot_without_its_values_is_refused_with_advice(store):
    with pytest.raises(SqlRefusedError, match="A PIVOT must list its values"):
        run(store, "FROM (PIVOT members ON zone USING count(*))")
    run(store, "FROM (PIVOT members ON zone IN ('a', 'b') USING count(*))")


@pytest.mark.parametrize("name", sorted(DISTANCES))
def test_a_distance_takes_only_texts_that_it_compares_soon(store, name):
    """DuckDB cannot interrupt these, and long texts take hours."""
    for sql in (
        f"SELECT {name}(key, 'kk'), key.{name}(NULL) FROM config",
        f"SELECT {name}({{0}}, {{0}})",
    ):
        sql = sql.format("repeat('a', 1000)")  # noqa: PLW2901
        assert list(run(store, sql).rows) == catalog(store, sql)
    for call in (
        "{0}({1}, {1})",
        '"{2}"({1}, {1})',
        "({1}).{0}({1})",
        "[{0}(x, x) FOR x IN [{1}]]",
    ):
        with pytest.raises(SqlInvalidError, match="the product of the lengths"):
            run(store, "SELECT " + call.format(name, "repeat('a', 1001)", name.upper()))
    for schema in (
        "system",
        "Main",
        "system.main",
        "store.main",
        "pg_catalog",
        "temp",
        "temp.main",
    ):
        with pytest.raises((SqlRefusedError, SqlInvalidError)):
            run(store, f"SELECT {schema}.{name}(repeat('a', 1001), repeat('a', 1001))")
