"""``trex snapshot save --from-listener``: the copy that it opens, and the time that it records."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
from contextlib import closing
from types import SimpleNamespace

import pytest
from anyio.to_thread import run_sync

from tests.helpers.releases import VERSIONS, check_out, environment_of
from tests.listeners.feed import CLUSTER_ID, GENESIS, Feed
from tests.listeners.http.served import backbone
from tests.listeners.store.test_saving import content_of, running
from trex_paxos.admin.backup import take_stored
from trex_paxos.core.cluster import ConfigError, JournalConfig
from trex_paxos.core.metadata.commands import ConfigPut
from trex_paxos.core.metadata.encoding import state_from
from trex_paxos.core.seed import decode_seed
from trex_paxos.listeners.listener import replica_of
from trex_paxos.listeners.store import saving
from trex_paxos.listeners.store.database import Store

__all__ = ["backbone"]
CLUSTER = SimpleNamespace(cluster_id_bytes=CLUSTER_ID, name="test", journal=JournalConfig())


def saved(directory):
    return decode_seed("saved", take_stored(CLUSTER, directory, "l"))


@pytest.fixture(scope="module")
def killed(tmp_path_factory):
    """The directory of a listener whose rows are only in the write-ahead log, and its last slot."""
    live, feed = tmp_path_factory.mktemp("live"), Feed()
    with closing(Store.open(live / "store.duckdb", CLUSTER_ID, "l")) as store:
        slots = [*feed.start(), feed.command(ConfigPut("colour", "green"))]
        store.write(feed.batch(slots))
        return shutil.copytree(live, live.with_name("killed")), slots[-1]


@pytest.fixture
def spare(tmp_path, monkeypatch):
    """The system's temporary directory."""
    (path := tmp_path / "spare").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(path))
    return path


def test_only_a_copy_is_opened_and_the_backup_has_the_time_of_its_last_write(killed):
    directory, last = killed
    before, seed = content_of(directory), saved(directory)
    assert before["store.duckdb.wal"] and content_of(directory) == before
    assert (seed.slot, seed.snapshot.chain) == (last.slot, last.chain)
    assert seed.tail.time_ms == last.value.time_ms > 0


def test_a_store_without_its_newest_history_is_saved_with_an_unknown_time(tmp_path):
    feed = Feed()
    with closing(Store.open(tmp_path / "store.duckdb", CLUSTER_ID, "l", fills=True)) as store:
        store.write(feed.batch(feed.start()))
        store.reset(5000, feed.chain, GENESIS, feed.sessions, feed.metadata)
        assert store.filled is not None
    seed = saved(tmp_path)
    assert (seed.slot, seed.tail.time_ms) == (5000, 0)


@pytest.mark.anyio
async def test_a_running_listener_is_saved_even_while_it_backfills(backbone, tmp_path):
    async with running(backbone, tmp_path) as (listener, apply):
        slot = await apply("not stored yet")
        await listener.wait_stored(slot, 50)
        store = replica_of(listener).storage.store
        store._filled = 1
        data = await run_sync(take_stored, backbone.cluster, tmp_path / "s", listener.name)
        store._filled = None
        state = state_from(decode_seed("", data).snapshot.machine)
        assert state.config["key"].value == "not stored yet"
        await listener.wait_stored(await apply("later"), 50)


def fill(monkeypatch, *full):
    """Leave only a voter's reserve on the disks of the directories ``full``."""

    def usage(path):
        is_full = any(path.is_relative_to(each) for each in full)
        return SimpleNamespace(
            total=1 << 40, free=CLUSTER.journal.free_bytes_min if is_full else 1 << 39
        )

    monkeypatch.setattr(shutil, "disk_usage", usage)


def test_the_copy_goes_to_another_disk_if_it_would_fill_the_stores(killed, spare, monkeypatch):
    directory, last = killed
    fill(monkeypatch, directory)
    assert saved(directory).slot == last.slot and not content_of(spare)


def test_the_copy_fills_no_disk(killed, spare, monkeypatch):
    directory, _ = killed
    before = content_of(directory)
    fill(monkeypatch, directory, spare)
    with pytest.raises(ConfigError, match=f"{directory} has .*{spare} has .*set TMPDIR"):
        saved(directory)
    assert content_of(directory) == before and not content_of(spare)


def test_the_copy_of_a_killed_command_is_deleted_but_not_that_of_a_running_one(tmp_path):
    (left := tmp_path / "trex-store-copy.abc.writing").mkdir()
    (left / "store.duckdb").touch()
    with saving._scratch(tmp_path) as first, saving._scratch(tmp_path) as second:
        assert set(tmp_path.iterdir()) == {first, second}
    assert not content_of(tmp_path)


def test_a_damaged_store_is_named_and_nobody_is_told_to_move_it_away(tmp_path):
    (tmp_path / "store.duckdb").write_bytes(b"perhaps the last copy")
    with pytest.raises(ConfigError, match=f"of {tmp_path}/store.duckdb is damaged") as refused:
        saved(tmp_path)
    assert "away" not in str(refused.value)


@pytest.mark.full
def test_release_0_15_0_verifies_a_backup_with_a_time_and_starts_from_it(killed, tmp_path):
    def old(*words):
        ran = subprocess.run((sys.executable, "-P", "-m", *words), **where)
        assert ran.returncode == 0, ran.stderr
        return ran.stdout

    release = environment_of(check_out(VERSIONS["0.15.0"], tmp_path / "old"))
    where = {"cwd": tmp_path, "env": os.environ | release, "capture_output": True, "text": True}
    (tmp_path / "backup").write_bytes(take_stored(CLUSTER, killed[0], "l"))
    assert "stopped listener" in " ".join(
        old("trex_paxos.cli", "snapshot", "save", "--help").split()
    )
    (row,) = json.loads(old("trex_paxos.cli", "snapshot", "verify", "backup", "--json"))
    assert (row["slot"], row["keys"], row["cluster_id"]) == (killed[1].slot, 1, CLUSTER_ID.hex())
    old("trex_paxos.cli", "init", "new", "--voters", "1", "--seed", "backup")
