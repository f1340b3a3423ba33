"""The store commits seldom, and yet no reader waits for its timer."""

from __future__ import annotations

import anyio
import pytest

from tests.helpers.waiting import until_async
from tests.listeners.backbone import BALLOT, backbone, following  # noqa: F401 - a fixture
from tests.listeners.feed import Feed
from tests.listeners.store.test_database import open_store
from trex_paxos.core.wire.messages import Kind, Value
from trex_paxos.listeners.store import writer as writing
from trex_paxos.listeners.store.writer import StoreWriter

pytestmark = pytest.mark.anyio


@pytest.fixture
async def writer(tmp_path):
    store = open_store(tmp_path / "store.duckdb")
    writer = StoreWriter(store)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(writer.run)
        yield writer
        tasks.cancel_scope.cancel()
    store.close()


async def add_singly(writer, feed, count):
    for _ in range(count):
        writer.add(feed.batch([feed.noop()]))
        await anyio.wait_all_tasks_blocked()


async def test_slots_are_stored_although_nobody_asks(writer, monkeypatch):
    monkeypatch.setattr(writing, "COMMIT_S", 0.05)
    feed = Feed()
    writer.add(feed.batch(feed.start()))
    await until_async(lambda: writer.stored == 2)
    await add_singly(writer, feed, 1)
    await until_async(lambda: writer.stored == 3)


async def test_a_query_and_a_stop_see_all_that_is_applied(backbone, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.setattr(writing, "COMMIT_S", 1e6)
    async with following(backbone, directory=tmp_path) as listener:
        await listener.wait_ready(60)
        for _ in range(3):
            backbone.stream(slot := backbone.append(Value(Kind.NOOP, BALLOT)), slot)
            await listener.wait_applied(slot, 60)
            assert (await listener.sql("SELECT 1")).slot == slot
        backbone.stream(slot := backbone.append(Value(Kind.NOOP, BALLOT)), slot)
        await listener.wait_applied(slot, 60)
        assert listener.stored < slot
    assert listener.stored == slot
