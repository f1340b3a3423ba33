"""examples/sql_fencing on a real PostgreSQL, and with real workers."""

import os
import runpy
import signal
import subprocess
import sys
import threading
from pathlib import Path
from types import SimpleNamespace

import psycopg
import pytest

from tests.conftest import ROOT
from tests.e2e.harness import Child, LocalCluster, wait_for_leader
from tests.helpers.postgres import INITDB, needs_postgres, postgres
from tests.helpers.waiting import SOON_S, until

EXAMPLE = ROOT / "examples" / "sql_fencing"
pytestmark = [pytest.mark.e2e, pytest.mark.full, needs_postgres]


@pytest.fixture(scope="module")
def url():
    with postgres() as url:
        yield url


@pytest.fixture
def database(url):
    with psycopg.connect(url, autocommit=True) as database:
        database.execute("DROP TABLE IF EXISTS fences, ticks")
        psql = [INITDB.with_name("psql"), url, "-f", EXAMPLE / "schema.sql"]
        subprocess.run(psql, check=True, timeout=SOON_S)
        yield database


@pytest.fixture
def call(url, monkeypatch):
    """Calls the example's function with a token, and stops it after one transaction."""
    monkeypatch.setenv("DATABASE_URL", url)
    work = runpy.run_path(str(EXAMPLE / "worker.py"))["work"]

    def call(token, name="0"):
        stopped = threading.Event()
        stopping = SimpleNamespace(is_set=stopped.is_set, wait=lambda _: stopped.set())
        work(SimpleNamespace(name=name, token=token, stopping=stopping))

    return call


def ticks(database):
    return database.execute("SELECT name, token FROM ticks ORDER BY id").fetchall()


def test_only_a_former_owner_is_refused(database, call):
    restored = 2**32 + 7
    call(7)  # the partition has no row yet
    call(7)  # as after the function has raised
    call(restored)
    with pytest.raises(RuntimeError, match="newer token than 7"):
        call(7)
    call(5, name="1")
    assert ticks(database) == [("0", 7), ("0", 7), ("0", restored), ("1", 5)]


def test_a_lock_that_stays_makes_the_function_raise(database, call):
    call(7)
    with database.transaction():
        database.execute("SELECT FROM fences FOR UPDATE")
        with pytest.raises(psycopg.errors.LockNotAvailable):
            call(8)


def test_the_next_owner_gets_past_one_that_is_frozen_in_its_transaction(url, database, tmp_path):
    def start(name):
        environment = {"TREX_CONFIG": str(cluster.config_path), "DATABASE_URL": url}
        command = [sys.executable, EXAMPLE / "worker.py"]
        cluster.children[name] = Child(name, command, tmp_path / f"{name}.log", environment)
        return cluster.children[name]

    def count_waiting():
        return database.execute("SELECT count(*) FROM pg_locks WHERE NOT granted").fetchone()[0]

    with LocalCluster(tmp_path, 1) as cluster:
        cluster.start_voters()
        wait_for_leader(cluster)
        first = start("first")
        until(lambda: len(dict(ticks(database))) == 4)
        with database.transaction():
            database.execute("LOCK TABLE ticks")  # holds each function up after its fence
            until(lambda: count_waiting() == 4)
            first.pause()
            os.waitid(os.P_PID, first.pid, os.WSTOPPED)
            before = ticks(database)
        old_tokens = dict(before)

        def new_ticks():
            return ticks(database)[len(before) :]

        second = start("second")
        until(lambda: len(dict(new_ticks())) == 4)
        first.resume()
        assert first.terminate(SOON_S) == 0
        # After a pause, any thread may get a signal. Linux prefers the thread that kill names.
        _main, other, *_ = Path(f"/proc/{second.pid}/task").iterdir()
        os.kill(int(other.name), signal.SIGTERM)
        assert second.wait(SOON_S) == 0
    assert all(token > old_tokens[name] for name, token in new_ticks())
