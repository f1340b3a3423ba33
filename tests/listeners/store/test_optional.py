"""The store of an agent, which may be another listener's or another cluster's."""

from __future__ import annotations

import shutil
from contextlib import closing
from pathlib import Path

import anyio
import pytest

from tests.helpers.waiting import until_async
from tests.listeners.feed import CLUSTER_ID, Feed
from tests.listeners.store.reading import rows
from trex_paxos.core.metadata.commands import ConfigPut
from trex_paxos.listeners.sql.queries import SqlUnavailableError
from trex_paxos.listeners.store import optional as optional_module
from trex_paxos.listeners.store.database import Store
from trex_paxos.listeners.store.file import ForeignStoreError, StoreError
from trex_paxos.listeners.store.optional import OptionalStore
from trex_paxos.listeners.store.writer import StoreWriter

FILE, OTHER_CLUSTER = "store.duckdb", bytes(reversed(CLUSTER_ID))[:-1] + b"x"


@pytest.fixture(scope="module")
def crashed(tmp_path_factory):
    """The folder of the listener `one` after a crash. Its key is only in the write-ahead log."""
    running, copy = tmp_path_factory.mktemp("running"), tmp_path_factory.mktemp("crashed")
    feed = Feed()
    with closing(Store.open(running / FILE, CLUSTER_ID, "one")) as store:
        store.write(feed.batch([*feed.start(), feed.command(ConfigPut("audit", "trail"))]))
        shutil.copytree(running, copy, dirs_exist_ok=True)
    (copy / "side").write_text("kept")
    return copy


@pytest.fixture
def path(crashed, tmp_path):
    shutil.copytree(crashed, tmp_path, dirs_exist_ok=True)
    return tmp_path / FILE


def open_other(path, has_reached_voters=lambda: True):
    optional = OptionalStore(("side", "absent"), has_reached_voters)
    return Store.open(path, OTHER_CLUSTER, "one", replaces_damaged=True, optional=optional)


def check_is_whole(old):
    assert Path(f"{old}.side").read_text() == "kept"
    with closing(Store.open(old, CLUSTER_ID, "one")) as store:
        assert store.load().metadata.config["audit"].value == "trail"


def test_the_store_of_another_name_is_used(path):
    optional = OptionalStore((), lambda: False)
    with closing(Store.open(path, CLUSTER_ID, "two", optional=optional)) as store:
        assert store.refusal is None and "audit" in store.load().metadata.config


@pytest.mark.parametrize(
    ("owner", "before", "limit", "is_ignored"),
    [
        ("audit", None, {"history_slots": 0}, True),
        ("audit", None, {"history_slots": 1}, True),
        ("audit", None, {"history_bytes": 1 << 20}, True),
        ("audit", None, {"history_slots": 10**9}, False),
        ("audit", 0, {"history_slots": 0}, False),
        ("agent-old", None, {"history_slots": 0}, False),
        ("mine", None, {"history_slots": 0}, False),
    ],
)
def test_an_agent_keeps_a_listeners_history(tmp_path, caplog, owner, before, limit, is_ignored):
    feed, path, optional = Feed(), tmp_path / FILE, OptionalStore((), bool)
    with closing(Store.open(path, CLUSTER_ID, owner, history_slots=before)) as store:
        store.write(feed.batch([*feed.start(), feed.command(ConfigPut("audit", "trail"))]))
    agents = Store.open(path, CLUSTER_ID, "mine", fills=True, optional=optional, **limit)
    with closing(agents) as store:
        store.write(feed.batch([feed.command(ConfigPut("audit", "later"))]))
        is_kept = is_ignored or limit.get("history_slots") != 0
        assert len(rows(store, "FROM history WHERE key = 'audit'")) == (2 if is_kept else 0)
        assert store.fills == is_kept
    assert ("listener.history.kept" in caplog.text) == is_ignored


@pytest.mark.parametrize(("slots", "kept"), [(100, "all history"), (None, "the default amount")])
def test_a_renamed_agent_logs_how_much_history_it_keeps(tmp_path, caplog, slots, kept):
    feed, path = Feed(), tmp_path / FILE
    limit = {"history_slots": slots} if slots else {"history_bytes": 1 << 20}

    def opened(name):
        optional = OptionalStore((), bool)
        return closing(Store.open(path, CLUSTER_ID, name, optional=optional, **limit))

    with opened("web-1") as store:
        store.write(feed.batch(feed.start()))
    with opened("web-2"):
        assert f"keeps {kept}" in caplog.text and "set `name` back to 'web-1'" in caplog.text
        assert ("listener.history.unlimited" in caplog.text) == (kept == "all history")
    caplog.clear()
    with opened("web-1"):
        assert "listener.history" not in caplog.text


def test_another_clusters_store_is_never_read_and_stays_until_the_voters_answer(path):
    reached = []
    with closing(open_other(path, lambda: bool(reached))) as store:
        assert store.load() is None
        with pytest.raises(ForeignStoreError):
            store.resume()
        with pytest.raises(SqlUnavailableError, match="belongs to cluster"), store.connect():
            pass
        assert not list(path.parent.glob("*.old*"))
        reached.append(True)
        store.resume()
        assert (store.slot, store.refusal) == (0, None)
    check_is_whole(path.with_name(f"{FILE}.old"))


def test_no_earlier_file_is_overwritten_and_a_crash_parts_no_files(path, monkeypatch):
    def crash_at_the_store(old, new):
        if old == path:
            raise KeyboardInterrupt
        old.rename(new)

    (first := path.with_name(f"{FILE}.old")).write_text("of the last restore")
    monkeypatch.setattr(optional_module, "move_whole", crash_at_the_store)
    with pytest.raises(KeyboardInterrupt):
        open_other(path)
    monkeypatch.undo()
    open_other(path).close()
    second = path.with_name(f"{FILE}.old-2")
    optional = OptionalStore((), bool)
    optional.find_old(path)
    assert optional.old == [first, second] and first.read_text() == "of the last restore"
    check_is_whole(second)


async def test_a_store_that_fails_for_good_holds_up_no_listener(tmp_path, monkeypatch):
    def fail(_batch):
        raise StoreError("it is broken")

    feed, optional = Feed(), OptionalStore((), bool)
    monkeypatch.setattr("trex_paxos.listeners.store.writer.PENDING_SLOTS_MAX", 1)
    monkeypatch.setattr("trex_paxos.listeners.store.writer.COMMIT_S", 0)
    with closing(Store.open(tmp_path / FILE, CLUSTER_ID, "one", optional=optional)) as store:
        monkeypatch.setattr(store, "write", fail)
        writer = StoreWriter(store)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(writer.run)
            writer.add(feed.batch(feed.start()))
            await until_async(lambda: writer.refusal)
            assert "it is broken" in str(writer.refusal)
            assert not await writer.wait_for_capacity()
            tasks.cancel_scope.cancel()
