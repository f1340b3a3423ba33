"""Files with the cluster's data are private, even in a directory that all users can read."""

import os
import stat

import pytest

from tests.listeners.feed import CLUSTER_ID
from trex_paxos.engine import SqliteStorage
from trex_paxos.listeners.store.file import StoreFile
from trex_paxos.listeners.store.schema import Statement


@pytest.fixture
def shared(tmp_path):
    tmp_path.chmod(0o755)
    before = os.umask(0o022)
    yield tmp_path
    os.umask(before)
    assert stat.S_IMODE(tmp_path.stat().st_mode) == 0o755


def modes(directory):
    return {each.name: stat.S_IMODE(each.stat().st_mode) for each in directory.iterdir()}


def test_only_the_owner_can_read_a_store_and_each_of_its_logs(shared):
    file = StoreFile(shared / "store", CLUSTER_ID, "one", None, 1)
    file.open(lambda: None)
    try:
        for _ in range(2):
            file.transact([Statement("UPDATE internal.cursor SET slot = slot + 1", ())])
            assert file.log_bytes
            assert modes(shared) == dict.fromkeys(("store", "store.wal", "store.lock"), 0o600)
            assert file.checkpoint()
    finally:
        file.close()


def test_only_the_owner_can_read_the_files_of_a_sqlite_storage(shared):
    with SqliteStorage(shared / "log") as storage:
        storage.append([b"secret"])
        assert {"log", "log-wal"} <= modes(shared).keys()
        assert set(modes(shared).values()) == {0o600}
