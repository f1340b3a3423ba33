"""A listener's store is only a copy: a damaged one is set aside, and no other one is."""

from __future__ import annotations

import errno
import os
import random
import shutil
from contextlib import closing
from functools import partial

import anyio
import duckdb
import pytest

from tests.helpers.waiting import until_async
from tests.listeners.disk import full_disk
from tests.listeners.feed import CLUSTER_ID, GENESIS, Feed
from trex_paxos.core.metadata.commands import ConfigPut
from trex_paxos.listeners.store import file as store_file
from trex_paxos.listeners.store import writer as store_writer
from trex_paxos.listeners.store.database import Store
from trex_paxos.listeners.store.file import FORMAT_MAX, StoreError
from trex_paxos.listeners.store.load import Stored
from trex_paxos.runtime.output.logs import event_of

open_store = partial(Store.open, cluster_id=CLUSTER_ID, name="one", replaces_damaged=True)
FILE, LOG = "store.duckdb", "store.duckdb.wal"
CHECKPOINT, LAST = 10, 40


@pytest.fixture(scope="module")
def crashed(tmp_path_factory):
    """The folder of a store after a crash, and the state at each slot."""
    running, copy = tmp_path_factory.mktemp("running"), tmp_path_factory.mktemp("crashed")
    feed, states = Feed(), {}
    slots = feed.start()
    for last in (CHECKPOINT, LAST):
        with closing(open_store(running / FILE)) as store:
            while feed.slot < last:
                slots.append(feed.command(ConfigPut(f"k{feed.slot}", "v" * 100)))
                if feed.slot % 10 == 0:
                    store.write(feed.batch(slots))
                    slots, states[feed.slot] = [], feed.metadata
            shutil.copytree(running, copy, dirs_exist_ok=True)
    return copy, states


@pytest.fixture
def path(crashed, tmp_path):
    shutil.copytree(crashed[0], tmp_path, dirs_exist_ok=True)
    return tmp_path / FILE


def tear(file):
    file.write_bytes(file.read_bytes()[:-4096] + bytes(4096))


def contents(folder):
    return {each.name: each.read_bytes() for each in folder.iterdir()}


def reports(caplog):
    return [
        each.trex_fields for each in caplog.records if event_of(each) == "listener.store.damaged"
    ]


def test_a_torn_log_costs_only_what_came_after_the_checkpoint(path, caplog):
    tear(path.with_name(LOG))
    torn = path.with_name(LOG).read_bytes()
    with closing(open_store(path)) as store:
        assert (store.slot, store.history_from_slot, store.refusal) == (CHECKPOINT, 1, None)
    (report,) = reports(caplog)
    assert report["moved_to"] == f"{path}.damaged.wal" and "history" in report["lost"]
    assert contents(path.parent)[f"{FILE}.damaged.wal"] == torn


@pytest.mark.parametrize("interruptions", [1, 2])
def test_a_log_that_goes_on_after_an_interrupted_checkpoint_stops_no_start(path, interruptions):
    log = path.with_name(LOG)
    before = log.read_bytes()
    with duckdb.connect(path) as connection:
        connection.execute("UPDATE internal.cursor SET tip = tip + 1")
        committed = log.read_bytes()
        connection.execute("SET debug_checkpoint_abort = 'before_header'")
        with pytest.raises(duckdb.Error, match="aborted"):
            connection.execute("CHECKPOINT")
    marker, transaction = log.read_bytes()[len(committed) :], committed[len(before) :]
    assert marker and transaction
    log.write_bytes(before + marker * interruptions + transaction)  # as DuckDB 1.5.3 leaves it
    with closing(open_store(path)) as store:
        assert store.slot >= CHECKPOINT
        assert (store.history_from_slot, store.refusal) == (1, None)


def test_a_damaged_file_is_set_aside_and_replaces_no_earlier_one(path, caplog):
    whole = path.read_bytes()
    aside = {
        f"{FILE}.damaged": whole[: len(whole) // 2],
        f"{FILE}.damaged-2": b"",
        f"{FILE}.damaged-3": bytes(len(whole)),
    }
    kept = aside | {f"{FILE}.damaged.wal": path.with_name(LOG).read_bytes()}
    for damaged in aside.values():
        path.write_bytes(damaged)
        with closing(open_store(path)) as store:
            assert (store.slot, store.refusal) == (0, None)
    found = contents(path.parent)
    assert set(found) == {FILE, f"{FILE}.lock", *kept}
    assert all(found[name] == data for name, data in kept.items())
    assert [each["moved_to"] for each in reports(caplog)] == [str(path.parent / n) for n in aside]


def test_a_torn_log_replaces_no_earlier_log(path):
    earlier = path.with_name(f"{FILE}.damaged.wal")
    earlier.write_bytes(b"earlier")
    tear(path.with_name(LOG))
    open_store(path).close()
    assert earlier.read_bytes() == b"earlier"
    assert path.with_name(f"{FILE}.damaged-2.wal").exists()


def test_a_store_that_this_program_has_open_is_left_until_it_is_closed(path):
    before = contents(path.parent)
    with duckdb.connect(path, read_only=True), pytest.raises(StoreError, match="Close that conn"):
        open_store(path)
    assert contents(path.parent) == before
    with closing(open_store(path)) as store:
        assert store.slot == LAST


@pytest.mark.parametrize(
    ("error", "words"),
    [
        (duckdb.Error("Failure while replaying WAL file: std::bad_alloc"), "too little memory"),
        (duckdb.InternalException("Allocation failure"), "too little memory"),
        (duckdb.Error("Failure while replaying WAL file: something new"), "left in place"),
        (duckdb.InternalException("something new"), "left in place"),
    ],
)
def test_an_error_that_proves_no_damage_moves_nothing(path, monkeypatch, error, words):
    def attached(*_):
        raise error

    monkeypatch.setattr(store_file, "_attached", attached)
    before = contents(path.parent)
    with pytest.raises(StoreError, match=words):
        open_store(path)
    assert contents(path.parent) == before


@pytest.mark.parametrize(
    "seed", [pytest.param(n, marks=[pytest.mark.long] * (n >= 4)) for n in range(60)]
)
def test_after_any_damage_it_opens_with_a_state_that_the_cluster_had(path, crashed, seed):
    chance = random.Random(seed)
    file = path.with_name((FILE, LOG)[seed % 2])
    data = bytearray(file.read_bytes())
    at = chance.randrange(chance.choice((24, min(12_288, len(data)), len(data))))
    size = min(chance.choice((1, 512, 4096)), len(data) - at)
    data[at : at + size] = chance.choice((bytes(size), chance.randbytes(size)))
    file.write_bytes(data)
    with closing(open_store(path)) as store:
        assert store.refusal is None
        assert store.slot == 0 or store.load().metadata.config == crashed[1][store.slot].config


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"cluster_id": b"x" * 16}, "belongs to cluster"),
        ({"name": "two"}, "belongs to listener"),
        ({"replaces_damaged": False}, "is damaged"),
        ({}, "Upgrade TRex"),
    ],
)
def test_a_store_that_is_not_ours_to_replace_is_left_as_it_is(path, options, words):
    if not options:
        with duckdb.connect(path) as connection:
            connection.execute(f"UPDATE internal.identity SET format = {FORMAT_MAX + 1}")
    else:
        tear(path.with_name(LOG))
    before = contents(path.parent)
    with pytest.raises(StoreError, match=words):
        open_store(path, **options)
    assert contents(path.parent) == before


@pytest.mark.parametrize(
    "reason",
    [*map(os.strerror, (errno.ENOSPC, errno.EIO, errno.EMFILE)), "Could not set lock on file"],
)
def test_trouble_with_the_machine_is_no_damage(path, monkeypatch, reason):
    def attached(*_):
        raise duckdb.IOException(f"IO Error: {reason}")

    monkeypatch.setattr(store_file, "_attached", attached)
    before = contents(path.parent)
    try:
        with closing(open_store(path)) as store:
            said = str(store.refusal)
    except StoreError as error:
        said = str(error)
    assert reason in said and "damaged" not in said
    assert contents(path.parent) == before


async def store_whole_state(writer, feed):
    """Wait until the writer asks for the whole state, and answer as a listener does."""
    with anyio.fail_after(60):
        while await writer.wait_for_capacity():
            await writer._change()
        writer.reset(Stored(feed.slot, feed.chain, GENESIS, feed.sessions, feed.metadata))
        await writer.wait_stored(feed.slot)


async def test_damage_that_only_a_later_transaction_meets_is_set_aside_too(
    tmp_path, monkeypatch, caplog
):
    monkeypatch.setattr(store_writer, "RETRY_S", 0.01)
    path, feed, chance = tmp_path / FILE, Feed(), random.Random(1)
    with closing(open_store(path)) as store:
        old = [chance.randbytes(20_000).hex() for _ in range(20)]
        puts = feed.start() + [feed.command(ConfigPut("k", value)) for value in (*old, "small")]
        store.write(feed.batch(puts))
    with closing(open_store(path)) as store:
        with path.open("r+b") as file:  # each block that was not read yet
            for at in range(12_288, path.stat().st_size, 256 << 10):
                os.pwrite(file.fileno(), b"damage", at + 64)
        writer = store_writer.StoreWriter(store)
        transact = store._file.transact
        with monkeypatch.context() as patch:  # it reads old rows, as a checkpoint does
            read = store_file.Statement("SELECT max(new) FROM history", ())
            patch.setattr(store._file, "transact", lambda some: transact([*some, read]))
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(writer.run)
                writer.add(feed.batch([feed.command(ConfigPut("k", "new"))]))
                await store_whole_state(writer, feed)
                tasks.cancel_scope.cancel()
        with store.connect() as connection:
            assert connection.execute("SELECT value FROM config").fetchall() == [("new",)]
    assert [report["moved_to"] for report in reports(caplog)] == [f"{path}.damaged"]


async def test_a_store_that_a_full_disk_has_torn_is_replaced_when_there_is_room(
    tmp_path, monkeypatch, caplog
):
    """A checkpoint overwrites blocks that are in use. A full copy-on-write file system, such as
    btrfs, may take only the first part of such a write."""
    monkeypatch.setattr(store_writer, "RETRY_S", 0.01)
    monkeypatch.setattr(store_writer, "COMMIT_S", 0.01)
    path, feed = tmp_path / FILE, Feed()
    with closing(open_store(path)) as store:
        store.write(feed.batch(feed.start()))
    with closing(open_store(path)) as store:
        writer = store_writer.StoreWriter(store)
        async with anyio.create_task_group() as tasks:
            # The checkpoint's mark in the log fits, but only the beginning of the first block.
            with full_disk(path.with_name(LOG).stat().st_size + 4096):
                tasks.start_soon(writer.run)
                await until_async(lambda: writer.refusal)
            writer.add(feed.batch([feed.command(ConfigPut("k", "new"))]))
            await store_whole_state(writer, feed)
            tasks.cancel_scope.cancel()
        with store.connect() as connection:
            assert connection.execute("SELECT value FROM config").fetchall() == [("new",)]
    assert [report["moved_to"] for report in reports(caplog)] == [f"{path}.damaged"]
