"""Queries that ignore their interrupt, and callers that want all of SQL, leave it to the others."""

from __future__ import annotations

import asyncio
import logging
import os
import subprocess
import sys
import threading
from collections import defaultdict
from contextlib import nullcontext
from functools import partial

import anyio
import pytest
from starlette.requests import Request

from tests.conftest import ROOT
from tests.helpers.waiting import until_async
from trex_paxos.listeners.http import queries as http
from trex_paxos.listeners.sql import queries as module
from trex_paxos.listeners.sql.queries import Queries, QueryResult, SqlBusyError
from trex_paxos.listeners.sql.unix_socket import RowsReply, _encoder
from trex_paxos.runtime.http.errors import RefusedError
from trex_paxos.runtime.output.logs import event_of

pytestmark = pytest.mark.anyio
NAP_S = 90


until = partial(until_async, within_s=NAP_S, every_s=0.001)


def priority(thread: threading.Thread) -> int:
    return os.getpriority(os.PRIO_PROCESS, thread.native_id)


class Engine:
    """One place and room for two stuck queries. A query with "slow" blocks until it is let go."""

    def __init__(self) -> None:
        self.queries = Queries(nullcontext, queries_max=1)
        self.gates = defaultdict(threading.Event)
        self.threads = {}

    def select(self, _connection, sql, **_limits) -> QueryResult:
        gate = self.gates[sql]
        self.threads[sql] = threading.current_thread()
        if "slow" in sql:
            gate.wait(NAP_S)
        return QueryResult((), (), (), 1, 0)

    async def stick(self, sql: str, caller: str = "") -> None:
        before = len(self.queries.stuck)
        task = asyncio.create_task(self.queries.run(sql, caller=caller))
        await until(lambda: sql in self.threads or task.done())
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        await until(lambda: len(self.queries.stuck) > before)

    async def let_go(self, sql: str) -> None:
        before = self.queries.running
        self.gates[sql].set()
        await until(lambda: self.queries.running < before)

    @property
    def free(self) -> int:
        return self.queries._places.value


@pytest.fixture
async def engine(monkeypatch):
    for name, value in (("STUCK_S", 0), ("CLOSE_S", 0), ("STUCK_MAX", 2)):
        monkeypatch.setattr(module, name, value)
    made = Engine()
    monkeypatch.setattr(module, "run_select", made.select)
    yield made
    for gate in made.gates.values():
        gate.set()
    await made.queries.close()


async def test_a_stuck_query_gives_up_its_place_and_its_thread(engine, caplog):
    caplog.set_level(logging.INFO, "trex.listener")
    await engine.stick("slow 'secret'")
    thread = engine.threads["slow 'secret'"]
    await engine.queries.run("quick")
    assert priority(thread) == 19
    assert priority(engine.threads["quick"]) == priority(threading.current_thread())
    await engine.let_go("slow 'secret'")
    await until(lambda: not thread.is_alive())
    assert engine.free == 1
    assert [(event_of(record), record.trex_fields) for record in caplog.records] == [
        ("listener.sql.stuck", {"caller": "", "stuck": 1}),
        ("listener.sql.stuck_ended", {"caller": "", "stuck": 0}),
    ]


async def test_stuck_queries_beyond_the_limit_keep_their_places(engine):
    free = []
    for step in (engine.stick, engine.let_go):
        for sql in ("slow a", "slow b", "slow c"):
            await step(sql)
            free.append(engine.free)
    assert free == [1, 1, 0, 1, 1, 1]


async def test_a_stuck_query_keeps_its_place_until_a_thread_can_be_started(engine, monkeypatch):
    start, free = threading.Thread.start, []

    def start_at_last(thread):
        free.append(engine.free)
        if len(free) == 1:
            raise RuntimeError("can't start new thread")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", start_at_last)
    await engine.stick("slow")
    assert (free, engine.free) == ([0, 0], 1)


async def test_retries_are_refused_while_a_query_is_stuck(engine):
    await engine.stick("slow(f1('a', 1e8))")
    with pytest.raises(SqlBusyError, match="a query like this one"):
        await engine.queries.run("SLOW( f1('b', 20) )", caller="another")
    await engine.queries.run("SLOW(f2('a', 1e8))")
    await engine.let_go("slow(f1('a', 1e8))")
    await engine.queries.run("SLOW( f1('b', 20) )")


async def test_a_caller_gets_only_a_few_stuck_queries(engine):
    await engine.stick("slow a", "greedy")
    await engine.stick("slow b", "greedy")
    with pytest.raises(SqlBusyError, match="2 of your queries"):
        await engine.queries.run("quick", caller="greedy")
    await engine.queries.run("quick", caller="another")
    await engine.let_go("slow a")
    await engine.queries.run("quick", caller="greedy")


async def test_an_http_client_gets_a_share_of_each_limit(monkeypatch, tmp_path):
    client, gate, asked = http.SqlSocketClient(tmp_path), asyncio.Event(), []
    reply = _encoder.encode(RowsReply((), (), (), 1, 0))
    monkeypatch.setattr(http, "CLIENT_HELD_BYTES_MAX", 16 * len(reply))

    async def answer_from(_path, request):
        asked.append(request.caller)
        if request.caller == "greedy":
            await gate.wait()
        return reply

    async def receive():
        return {"type": "http.request", "body": b'{"sql": "SELECT 1"}'}

    async def ask(address):
        scope = {"type": "http", "method": "POST", "query_string": b"", "headers": []}
        return await client.answer(None, Request(scope | {"client": (address, 1)}, receive))

    monkeypatch.setattr(http, "answer_from", answer_from)
    with anyio.fail_after(NAP_S):
        crowd = [asyncio.create_task(ask("greedy")) for _ in range(16)]
        await anyio.wait_all_tasks_blocked()
        with pytest.raises(RefusedError, match="16 of your queries"):
            await ask("greedy")
        await ask("another")
        assert asked == ["greedy", "greedy", "another"]
        gate.set()
        await asyncio.gather(*crowd)
        with pytest.raises(RefusedError, match="your earlier queries"):
            await ask("greedy")
        await ask("another")
    assert not client._waiting


PROGRAM = """
import sys, anyio
from pathlib import Path
from tests.listeners.feed import CLUSTER_ID, Feed
from trex_paxos.listeners.sql import queries as module
from trex_paxos.listeners.store.database import Store

async def main():
    module.DISTANCE_MAX, module.STUCK_S, module.CLOSE_S = 1 << 60, 0.2, 0.1
    store, feed = Store.open(Path(sys.argv[1]), CLUSTER_ID, "one"), Feed()
    queries = module.Queries(store.connect, queries_max=1)
    while not queries.stuck:  # again if it was interrupted before the call began
        try:
            sql = "SELECT jaro_similarity(repeat('ab', 2000000), repeat('ba', 2000000))"
            await queries.run(sql, deadline_ms=300)
        except (module.SqlDeadlineError, module.SqlBusyError):
            pass
    store.write(feed.batch(feed.start()))
    print((await queries.run("SELECT stored FROM listener")).rows == ((feed.slot,),))
    await queries.close()
    store.close()
    print(queries.running, flush=True)

anyio.run(main)
module.exit_if_stuck(7)
"""


def test_a_store_is_written_read_and_closed_beside_a_stuck_function(tmp_path):
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, str(tmp_path / "store.duckdb")],
        capture_output=True, text=True, cwd=ROOT, timeout=NAP_S,
    )  # fmt: skip
    assert (done.returncode, done.stdout) == (7, "True\n1\n"), done.stderr
