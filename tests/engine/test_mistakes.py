"""What ``open_engine`` does about a user's mistakes."""

import asyncio
import runpy

import psycopg
import pytest

from tests.conftest import ROOT
from tests.core.engine.group import CLUSTER, Tape
from tests.engine.test_open_engine import TICK_S, Storage, alone
from tests.helpers.postgres import needs_postgres, postgres
from tests.helpers.waiting import SOON_S, until_async
from trex_paxos.engine import (
    EngineFailedError,
    EngineStorageError,
    MemoryNetwork,
    format_storage,
    open_engine,
)


async def test_another_voters_storage_is_refused_and_left_alone():
    storage = Storage()
    before = storage.records
    with pytest.raises(EngineStorageError, match="storage of voter 1, not of voter 2"):
        async with open_engine(Tape(), storage, MemoryNetwork().endpoint(2), voter=2):
            pass
    assert storage.records is before


async def test_a_call_from_another_thread_says_how_to_make_it():
    async with alone(Storage()) as voter:
        with pytest.raises(RuntimeError, match="run_coroutine_threadsafe"):
            await asyncio.to_thread(lambda: voter.leader)


class Locked(Storage):
    checks = 0
    is_lost = False

    def check_lock(self):
        self.checks += 1
        if self.is_lost:
            raise OSError("the lock has ended")


async def test_a_warning_is_logged_once(caplog):
    memory, storages = MemoryNetwork(), {voter: Locked(voter, (1, 2)) for voter in (1, 2)}

    def opened(voter, data):
        return open_engine(Tape(data), storages[voter], memory.endpoint(voter), tick_s=TICK_S)

    async with opened(1, b"old") as one, opened(2, b"new") as two:
        await until_async(lambda: one.status().warnings and two.status().warnings)
        # Each check of the lock follows a report.
        enough = max(storage.checks for storage in storages.values()) + 3
        await until_async(lambda: all(each.checks > enough for each in storages.values()))
    logged = [message for message in caplog.messages if "engine.mistake.found" in message]
    assert len(logged) == 2
    assert "at its first start differed" in logged[0]


async def idle_until_it_fails(storage, lose_lock):
    with pytest.raises(EngineFailedError, match="its storage raised") as raised:  # noqa: PT012
        async with asyncio.timeout(50), alone(storage) as voter:
            await voter.query(b"", SOON_S)
            await lose_lock()
            await asyncio.Event().wait()
    return raised.value.__cause__


async def test_an_idle_voter_ends_when_its_lock_does():
    storage = Locked()

    async def lose_lock():
        enough = storage.checks + 2
        await until_async(lambda: storage.checks > enough, 20)
        storage.is_lost = True

    assert isinstance(await idle_until_it_fails(storage, lose_lock), OSError)


@pytest.mark.e2e
@pytest.mark.full
@needs_postgres
async def test_the_examples_lock_in_postgresql_outlives_neither_side():
    example = runpy.run_path(str(ROOT / "examples" / "engine" / "postgres_storage.py"))
    with postgres() as url, psycopg.connect(url, autocommit=True) as admin:
        storage = example["PostgresStorage"](url)
        format_storage(storage, CLUSTER, voter=1, voters=[1])
        idle, interval, count = (
            int(storage.db.execute(f"SHOW tcp_keepalives_{name}").fetchone()[0])
            for name in ("idle", "interval", "count")
        )
        assert idle + count * interval == 30
        process = storage.db.info.backend_pid
        checks, check_lock = [], storage.check_lock
        storage.check_lock = lambda: checks.append(check_lock())

        async def lose_lock():
            await until_async(lambda: len(checks) > 3)  # by then, all is written
            admin.execute("SELECT pg_terminate_backend(%s)", [process])

        assert isinstance(await idle_until_it_fails(storage, lose_lock), psycopg.Error)
        storage.close()
