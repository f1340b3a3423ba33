"""``SqliteStorage``: one engine at a time, whole replacements, and files of earlier versions."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.core.engine.group import Tape
from tests.waiting import SOON_S
from trex_paxos.engine import EngineStorageError, MemoryNetwork, SqliteStorage, open_engine

SAMPLE = Path(__file__).parents[1] / "core/engine/samples/storage.sqlite"


@pytest.fixture
def path(tmp_path):
    return tmp_path / "voter.sqlite"


def in_another_process(path, then=""):
    program = "import os, sys; from trex_paxos.engine import SqliteStorage\n"
    program += f"storage = SqliteStorage(sys.argv[1]); {then}"
    command = [sys.executable, "-c", program, path]
    return subprocess.run(command, capture_output=True, text=True, check=False)


async def test_a_stored_file_opens_and_opens_again(path):
    shutil.copy(SAMPLE, path)
    for state in (b"abc", b"abcd"):
        with SqliteStorage(path) as storage:
            network = MemoryNetwork().endpoint(1)
            async with open_engine(Tape(), storage, network, tick_s=0.002) as voter:
                assert await voter.query(b"", SOON_S) == state
                await voter.submit(b"d", SOON_S)


@pytest.mark.parametrize("exists", [False, True])
def test_a_second_engine_is_refused_here_and_in_another_process(path, exists):
    if exists:
        SqliteStorage(path).close()
    link = path.with_name("link")
    link.symlink_to(path)
    with SqliteStorage(path) as storage:
        for name in (path, link):
            with pytest.raises(EngineStorageError, match="close its storage"):
                SqliteStorage(name)
        assert "one engine at a time" in in_another_process(path).stderr
        storage.append([b"a"])
    with SqliteStorage(path) as storage:
        assert storage.load() == [b"a"]


def test_the_lock_holds_after_the_program_has_read_the_file(path):
    """Closing any descriptor of a file ends all POSIX locks that the process has on it."""
    with SqliteStorage(path):
        path.read_bytes()
        assert "one engine at a time" in in_another_process(path).stderr


def test_a_process_that_is_killed_in_a_replacement_leaves_the_old_records(path):
    records = "os.kill(os.getpid(), 9) if n == 4 else bytes(1 << 20) for n in range(5)"
    then = f"storage.append([b'a', b'b']); storage.replace({records})"
    assert in_another_process(path, then).returncode == -9
    with SqliteStorage(path) as storage:
        assert storage.load() == [b"a", b"b"]


def test_each_commit_syncs(path):
    with SqliteStorage(path) as storage:
        assert storage._db.execute("PRAGMA synchronous").fetchone() == (2,)


def test_another_file_is_refused_and_left_alone(path):
    text = "not a database\n" * 100
    path.write_text(text)
    with pytest.raises(EngineStorageError, match="path is wrong, or the file is damaged"):
        SqliteStorage(path)
    assert path.read_text() == text


def test_the_folder_must_exist_and_the_storage_must_be_open(path):
    with pytest.raises(EngineStorageError, match="folder must exist"):
        SqliteStorage(path / "file")
    path.mkdir()
    with SqliteStorage(path / "file") as storage:
        assert storage.load() == []
    with pytest.raises(EngineStorageError, match="must be open"):
        storage.load()


@pytest.mark.parametrize("name", ["", ":memory:"])
def test_a_database_in_memory_is_refused(name):
    with pytest.raises(ValueError, match="must be durable"):
        SqliteStorage(name)


def test_the_exit_of_a_forked_child_loses_no_later_record(path):
    then = "storage.append([b'a']); os.fork() or sys.exit(); os.wait(); "
    then += "storage.append([b'b']); os.kill(os.getpid(), 9)"
    assert in_another_process(path, then).returncode == -9
    with SqliteStorage(path) as storage:
        assert storage.load() == [b"a", b"b"]


def test_no_write_succeeds_after_the_wal_was_deleted(path):
    with SqliteStorage(path) as storage:
        Path(f"{path}-wal").unlink()
        for write in (storage.append, storage.replace):
            with pytest.raises(EngineStorageError, match="was deleted"):
                write([b"a"])
