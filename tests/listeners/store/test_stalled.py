"""A store whose disk stalls counts as stopped, and one whose disk is slow does not."""

from __future__ import annotations

import threading
from contextlib import closing, contextmanager

import anyio
import pytest

from tests.helpers.hung_disk import hanging
from tests.helpers.waiting import SOON_S, until, until_async
from tests.listeners.feed import Feed
from tests.listeners.http.served import DEADLINE_S, backbone, storing
from tests.listeners.store.test_database import open_store
from tests.listeners.workload import put
from trex_paxos.listeners import __main__ as program
from trex_paxos.listeners.listener import replica_of
from trex_paxos.listeners.sql.queries import SqlUnavailableError
from trex_paxos.listeners.store import file as store_file
from trex_paxos.listeners.store import stalls
from trex_paxos.listeners.store import writer as writing
from trex_paxos.listeners.store.file import StoreDiskError
from trex_paxos.listeners.store.writer import StoreWriter

__all__ = ["backbone"]
pytestmark = pytest.mark.anyio


@contextmanager
def stalled(folder):
    with pytest.MonkeyPatch.context() as patch, hanging(folder) as hung:
        patch.setattr(stalls, "STALL_S", 0.01)
        yield hung


@pytest.fixture(autouse=True)
def _quick(monkeypatch):
    monkeypatch.setattr(stalls, "LOOK_S", 0.01)
    monkeypatch.setattr(writing, "COMMIT_S", 0)
    monkeypatch.setattr(writing, "STALLED_S", 10 * SOON_S)
    monkeypatch.setattr("trex_paxos.listeners.sql.unix_socket.SOCKET_AGAIN_S", 0.01)


async def test_the_ring_goes_on_and_the_store_recovers(backbone, tmp_path, monkeypatch):
    monkeypatch.setattr(writing, "PENDING_SLOTS_MAX", 2)
    async with storing(backbone, tmp_path) as (listener, _), anyio.create_task_group() as tasks:
        storage = replica_of(listener).storage
        folder, size_bytes = storage.store.path.parent, storage.vitals().size_bytes
        tasks.start_soon(program._keep_status_file, listener, folder, 0.01)
        with stalled(folder):
            for number in range(10):
                slot = backbone.append(put("key", str(number)))
                backbone.stream(slot, slot)
                await listener.wait_applied(slot, DEADLINE_S)
            assert "does not answer" in listener.status.store_error
            assert storage.vitals().size_bytes == size_bytes
            with pytest.raises(SqlUnavailableError, match=r"has stopped.*does not answer"):
                await listener.sql("SELECT 1")
        await listener.wait_stored(slot, DEADLINE_S)
        assert (await listener.sql("SELECT value FROM config")).rows == (("9",),)
        await until_async(lambda: listener.status.store_error is None)
        await until_async((folder / program.STATUS_FILE).exists)
        tasks.cancel_scope.cancel()


async def test_a_listener_ends_during_a_stall_and_its_store_is_closed_later(backbone, tmp_path):
    opened = storing(backbone, tmp_path)
    listener, _ = await opened.__aenter__()
    path = replica_of(listener).storage.store.path
    with stalled(path.parent):
        slot = backbone.append(put("key", "new"))
        backbone.stream(slot, slot)
        await until_async(lambda: listener.status.store_error)
        await opened.__aexit__(None, None, None)
        assert path in store_file._in_use and path.parent in stalls.left_open
        stalls.left_open.clear()
    until(lambda: path not in store_file._in_use)


async def test_a_long_transaction_on_a_disk_that_answers_is_no_stall(tmp_path, monkeypatch):
    feed, probes, may_end = Feed(), [], threading.Event()
    monkeypatch.setattr(stalls, "STALL_S", SOON_S)
    monkeypatch.setattr(stalls, "sync_file", probes.append)
    with closing(open_store(tmp_path / "store.duckdb")) as store:
        write, writer = store.write, StoreWriter(store)
        monkeypatch.setattr(store, "write", lambda batch: (may_end.wait(SOON_S), write(batch)))
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(writer.run)
            writer.add(feed.batch(feed.start()))
            await until_async(lambda: len(probes) >= 5)
            assert writer.refusal is None
            tasks.cancel_scope.cancel()
            may_end.set()
        assert store.slot == feed.slot, "a cancellation waits for the transaction"


async def test_a_stall_that_ends_with_an_error_does_not_delay_the_next_try(tmp_path, monkeypatch):
    monkeypatch.setattr(writing, "REST_RATIO", 1e6)
    monkeypatch.setattr(writing, "RETRY_S", 0)
    feed = Feed()
    with closing(open_store(tmp_path / "store.duckdb")) as store:
        write, writer = store.write, StoreWriter(store)

        def fail_once(_):
            store.write = write
            tmp_path.stat()
            raise StoreDiskError("I/O error")

        store.write = fail_once
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(writer.run)
            with stalled(tmp_path):
                writer.add(feed.batch(feed.start()))
                await until_async(lambda: writer.refusal)
            await until_async(lambda: store.slot == feed.slot)
            tasks.cancel_scope.cancel()
