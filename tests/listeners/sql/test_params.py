"""Parameters of queries: in both kinds of listeners and over HTTP, behind the same guard."""

from __future__ import annotations

from contextlib import closing
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum

import anyio
import pytest

from tests.helpers.credentials import folder
from tests.listeners.feed import AWKWARD, CLUSTER_ID, GENESIS, Feed
from tests.listeners.http.served import DEADLINE_S, backbone, serving, storing
from tests.listeners.store.reading import opened, run
from tests.listeners.workload import put
from trex_paxos.core.metadata.commands import ConfigPut
from trex_paxos.listeners import open_listener_blocking
from trex_paxos.listeners.sql import queries
from trex_paxos.listeners.sql.queries import (
    SQL_BYTES_MAX,
    HistoryError,
    SqlInvalidError,
    SqlRefusedError,
    SqlTooLargeError,
)
from trex_paxos.listeners.store.database import Store

__all__ = ["backbone"]
TEXTS = (*AWKWARD, "' OR true --", "'; DROP TABLE config; --", "?", "$key", "12", "2027-01-03", "")
VALUE = "SELECT value FROM config WHERE key = ?"


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    """Slot 3 was written 3 ms after 2023-11-14 22:13:20 UTC."""
    feed = Feed()
    with opened(tmp_path_factory.mktemp("params")) as store:
        store.write(feed.batch([*feed.start(), feed.command(ConfigPut("k", "v"))]))
        yield store


def test_text_stays_text(store):
    sql = f"SELECT {', '.join('?' * len(TEXTS))}"
    result = run(store, sql, params=TEXTS)
    assert (result.rows, set(result.types)) == ((TEXTS,), {"VARCHAR"})
    assert run(store, VALUE, params=["' OR true --"]).rows == ()
    assert run(store, VALUE, params=["k"]).rows == (("v",),)


def test_values_are_bound_by_place_or_by_name(store):
    values = (None, True, 2**64 - 1, -1.5, b"\xff", Decimal("1.10"), timedelta(1), ["a", "b"])
    assert run(store, f"SELECT {', '.join('?' * len(values))}", params=values).rows == (values,)
    sql = "SELECT value FROM config_at(slot_at($time)) WHERE key IN $keys OR key = $time::VARCHAR"
    there = datetime(2023, 11, 15, 0, 13, 21, tzinfo=timezone(timedelta(hours=2)))
    for time in (there, there.isoformat(), there.astimezone(UTC).replace(tzinfo=None)):
        assert run(store, sql, params={"time": time, "keys": ("k",)}).rows == (("v",),)
    with pytest.raises(SqlInvalidError, match="before the history"):
        run(store, sql, params={"time": there - timedelta(seconds=2), "keys": ["k"]})


@pytest.mark.parametrize(
    ("params", "words"),
    [
        ("k", "must be a list"),
        ({1: "k"}, "must be a list"),
        ([object()], "cannot be or contain"),
        ([{"a": 1}], "cannot be or contain"),
        ([[["k"]]], "cannot be or contain"),
        ([2**64], "64 bits"),
        (["\ud800"], "surrogates"),
        (None, "parameter"),
        (["k", "more"], "parameter"),
    ],
)
def test_wrong_parameters_are_explained(store, params, words):
    with pytest.raises(SqlInvalidError, match=words):
        run(store, VALUE, params=params)


def test_they_pass_the_same_guard_and_limits(store):
    for sql in ("FROM read_csv(?)", "FROM query(?)", "DELETE FROM config WHERE key = ?"):
        with pytest.raises(SqlRefusedError):
            run(store, sql, params=["SELECT 1"])
    with pytest.raises(SqlTooLargeError, match="with its parameters"):
        run(store, VALUE, params=["x" * SQL_BYTES_MAX])
    with pytest.raises(SqlInvalidError, match="product of the lengths"):
        run(store, "SELECT levenshtein($a, $a)", params={"a": "x" * 2000})


def test_only_a_query_of_history_waits_while_that_is_filled(tmp_path):
    feed = Feed()
    feed.start()
    feed.command(ConfigPut("k", "v"))
    with closing(Store.open(tmp_path / "store.duckdb", CLUSTER_ID, "l", fills=True)) as store:
        store.reset(feed.slot, feed.chain, GENESIS, feed.sessions, feed.metadata)
        for sql, params in (
            ("SELECT value FROM config WHERE 'é?' <> '$a' AND key=? LIMIT ?", ["k", 1]),
            ("SELECT value FROM config, listener WHERE key=$clé", {"clé": "k"}),
            ("SELECT value FROM config WHERE key IN $1", [["k"]]),
        ):
            assert run(store, sql, params=params).rows == (("v",),)
        for sql in (
            "FROM history WHERE key = ?",
            "SELECT slot_at(?)",
            "FROM member_health_at(slot_at(?))",
            "FROM member_events WHERE time < ?",
            "SELECT history_from_slot, ? FROM listener",
        ):
            with pytest.raises(HistoryError):
                run(store, sql, params=["2030-01-01"])


def test_a_zone_that_duckdb_would_drop_is_an_error(store):
    there, count = "2023-11-14 23:13:19+01", "SELECT count(*) FROM commits WHERE "
    for condition, params in (
        (f"time <= '{there}'", None),
        (f"'{there}' >= commits.TIME", None),
        (f"time BETWEEN '2000-01-01' AND '{there}'", None),
        (f"time IN ('{there}')", None),
        (f"time + INTERVAL 1 SECOND <= TIMESTAMP '{there}'", None),
        ("time <= ?", [there]),
        ("key<>? AND slot>?+? AND time<=? LIMIT ?", ["'\0", 1, -1.5, there, 1]),
        ("key IN $2 AND $a$?$a$ <> $3 AND time = ANY($1::TIMESTAMP[])", [[there], ["k"], ""]),
        (f"coalesce(time, '{there}') IS NULL", None),
        (f"date_diff('hour', time, '{there}') > 0", None),
        (f"EXISTS (FROM (SELECT lead(time) OVER () AS t FROM commits) WHERE t < '{there}')", None),
        ("EXISTS (FROM range(?::TIMESTAMP, '2023-11-15', INTERVAL 1 DAY))", [there]),
        (f"date_trunc('second', time) <= '{there}'", None),
        (f"true HAVING max(time) <= '{there}'", None),
        (f"EXISTS (SELECT max(time) AS last FROM commits HAVING last <= '{there}')", None),
        (f"EXISTS (FROM (SELECT time AS t FROM commits) WHERE t <= '{there}')", None),
        ("time <= $Until", {"until": "2023-11-14T23:13:19.5 Europe/Berlin"}),
    ):
        with pytest.raises(SqlInvalidError, match="would ignore the zone"):
            run(store, count + condition, params=params)
    for condition in (
        f"time <= TIMESTAMPTZ '{there}'",
        "time <= '2023-11-14 22:13:19+00:00'",
        "time <= '2023-11-14T22:13:19Z'",
        f"key = '{there}'",
        f"EXISTS (FROM (SELECT key AS since FROM commits) WHERE since = '{there}')",
        f"EXISTS (FROM (SELECT time::TIMESTAMPTZ AS time FROM commits) WHERE time <= '{there}')",
        f"time::VARCHAR = '{there}'",
    ):
        assert run(store, count + condition).rows == ((0,),)


def test_a_query_without_a_plan_must_cast_the_times_that_it_compares(store, monkeypatch):
    there = ["2023-11-14 23:13:19+01"]
    with pytest.raises(SqlInvalidError, match="nope"):
        run(store, "SELECT nope FROM commits WHERE time < ?", params=there)
    monkeypatch.setattr(queries, "_PLAN", "SELECT left($1, 0)")
    with pytest.raises(SqlInvalidError, match="cannot be checked"):
        run(store, "FROM commits WHERE time < ?", params=there)
    assert run(store, "FROM commits WHERE time < ?::TIMESTAMPTZ", params=there).rows == ()


def test_a_time_that_is_cast_to_timestamptz_needs_no_plan(store, monkeypatch):
    monkeypatch.setattr(queries, "_PLAN", "SELECT error('planned ' || $1)")
    there = "2023-11-14 23:13:19+01"
    assert run(store, f"SELECT TIMESTAMPTZ '{there}' = ?::TIMESTAMPTZ", params=[there]).rows
    for sql, value in (
        ("FROM commits WHERE time < $1::TIMESTAMPTZ AND time < $1", there),
        ("SELECT len($1::TIMESTAMPTZ[])", [datetime.fromisoformat("2023-01-01"), there]),
    ):
        with pytest.raises(SqlInvalidError, match="planned"):
            run(store, sql, params=[value])


def test_a_plan_that_runs_out_of_memory_counts_as_no_plan(store):
    there = ["2023-11-14 23:13:19+01"]
    seconds = "range(TIMESTAMP '2027-01-01', TIMESTAMP '2027-01-11', INTERVAL 1 SECOND)"
    sql = f"SELECT count(*) FROM unnest({seconds}), commits WHERE slot = 3 AND "
    assert run(store, sql + "key <> ?::VARCHAR", params=there).rows == ((864_000,),)
    with pytest.raises(SqlInvalidError, match="cannot be checked"):
        run(store, sql + "time < ?", params=there)


@pytest.mark.parametrize(
    "value",
    [
        timedelta(days=1),
        timedelta(days=-1, seconds=5, microseconds=7),
        Decimal("1E+20"),
        Decimal("12345678901234567890.5"),
        Decimal("1" * 40),
        Decimal("NaN"),
        float("nan"),
        Enum("Level", {"HIGH": 2}, type=int).HIGH,
    ],
    ids=repr,
)
def test_other_parameters_do_not_prevent_the_check_of_zones(store, value):
    sql = "SELECT count(*) FROM unnest([?]), commits WHERE "
    params = [value, "2023-11-14 23:13:19+01"]
    assert run(store, sql + "key = ?", params=params).rows == ((0,),)
    with pytest.raises(SqlInvalidError, match="would ignore the zone"):
        run(store, sql + "time < ?", params=params)


def test_only_a_query_with_a_zone_is_planned_and_within_its_limits(store, monkeypatch):
    planned = "SELECT error('planned ' || levenshtein(repeat($1, 100), repeat($1, 100)))"
    monkeypatch.setattr(queries, "_PLAN", planned)
    sql = "SELECT levenshtein('a', 'b'), ?"
    assert run(store, sql, params=["2023-11-14 23:13:19 Etc/UTC"]).rows
    with pytest.raises(SqlInvalidError, match="product of the lengths"):
        run(store, sql, params=["2023-11-14 23:13:19+01"])


@pytest.mark.anyio
async def test_a_listener_and_its_http_port_take_them(backbone, tmp_path):
    backbone.append(put("it's", "mine"))
    async with (
        storing(backbone, tmp_path) as (listener, socket),
        serving(backbone, tmp_path / "http", socket) as here,
    ):
        assert (await listener.sql(VALUE, params=["it's"])).rows == (("mine",),)
        assert (await here.web.sql(VALUE, params=["it's"])).json["rows"] == [["mine"]]
        texts = {f"p{number}": text for number, text in enumerate(TEXTS)}
        answer = await here.web.sql(f"SELECT ${', $'.join(texts)}", params=texts)
        assert answer.json["rows"] == [list(TEXTS)]
        for params, status in (("k", 400), ([{}], 400), ([2**70], 400), (["x" * 70_000], 413)):
            assert (await here.web.sql(VALUE, params=params)).status == status


@pytest.mark.anyio
async def test_a_blocking_listener_takes_them(backbone, tmp_path):
    slot = backbone.append(put("it's", "mine"))

    def ask():
        credentials = folder(backbone.cluster, "listener")
        with open_listener_blocking(
            backbone.cluster, credentials, name="b", directory=tmp_path / "b"
        ) as listener:
            return listener.sql(VALUE, params=["it's"], at_least=slot, deadline_s=DEADLINE_S).rows

    assert await anyio.to_thread.run_sync(ask) == (("mine",),)
