"""``SqliteStorage``: one engine at a time, whole replacements, and files of earlier versions."""

import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.conftest import ROOT
from tests.core.engine.group import CLUSTER, Tape, founded_from
from tests.helpers.waiting import SOON_S
from trex_paxos.engine import (
    EngineStorageError,
    MemoryNetwork,
    SqliteStorage,
    format_storage,
    open_engine,
    salvage,
)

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
        assert "Only one engine can use a storage" in in_another_process(path).stderr
        storage.append([b"a"])
    with SqliteStorage(path) as storage:
        assert storage.load() == [b"a"]


def test_the_lock_holds_after_the_program_has_read_the_file(path):
    """Closing any descriptor of a file ends all POSIX locks that the process has on it."""
    with SqliteStorage(path):
        path.read_bytes()
        assert "Only one engine can use a storage" in in_another_process(path).stderr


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


def test_a_forked_child_can_neither_read_nor_write(path):
    then = """
if not os.fork():
    for call in (storage.load, lambda: storage.append([b'b']), lambda: storage.replace([])):
        try:
            call()
        except Exception as error:
            print(error, flush=True)
    storage.close()
    os._exit(0)
os.wait()
storage.append([b'c'])
os.kill(os.getpid(), 9)"""
    output = in_another_process(path, "storage.append([b'a'])" + then).stdout
    assert output.count("Open a new storage in this process, after the fork") == 3
    with SqliteStorage(path) as storage:
        assert storage.load() == [b"a", b"c"]


def crashed_after_twenty_commands(path):
    with SqliteStorage(path) as storage:
        format_storage(storage, CLUSTER, voter=1, voters=[1])
    then = """
import asyncio
from tests.conftest import ROOT
from tests.core.engine.group import Tape
from trex_paxos.engine import MemoryNetwork, open_engine
async def main():
    async with open_engine(Tape(), storage, MemoryNetwork().endpoint(1), tick_s=0.002) as voter:
        for _ in range(20):
            await voter.submit(b'a', 60)
        os.kill(os.getpid(), 9)
asyncio.run(main())"""
    assert in_another_process(path, f"sys.path.append({str(ROOT)!r})" + then).returncode == -9
    return Path(f"{path}-wal")


def test_a_flipped_bit_in_the_wal_is_refused_for_good_and_the_rest_is_salvaged(path, caplog):
    wal = crashed_after_twenty_commands(path)
    data = bytearray(wal.read_bytes())
    data[len(data) // 2] ^= 1
    wal.write_bytes(data)
    for _ in range(2):
        with SqliteStorage(path) as storage:
            for call in (storage.load, lambda: storage.append([b"a"]), lambda: storage.replace([])):
                with pytest.raises(EngineStorageError, match=r"is missing its last \d+ writes"):
                    call()
            state = salvage(Tape(), storage)
    assert "voter 1 has lost its newest writes" in caplog.text
    assert 0 < len(founded_from(state).read(1)) < 20


def test_salvage_reads_a_crashed_storage_and_changes_no_record(path, caplog):
    crashed_after_twenty_commands(path)
    with SqliteStorage(path) as storage:
        before = storage.load()
        assert founded_from(salvage(Tape(), storage)).read(1) == b"a" * 20
        assert storage.load() == before
    assert not caplog.text


def test_a_wal_that_was_deleted_after_a_crash_is_noticed(path):
    in_another_process(path, "storage.append([b'a']); os.kill(os.getpid(), 9)")
    Path(f"{path}-wal").unlink()
    with SqliteStorage(path) as storage, pytest.raises(EngineStorageError, match="last 1 writes"):
        storage.load()


def appended(path, *records):
    """Append each record in a write of its own. Returns all records."""
    with SqliteStorage(path) as storage:
        for record in records:
            storage.append([record])
        return storage.load()


def test_a_restored_file_is_noticed(path):
    appended(path, b"a")
    backup = path.read_bytes()
    appended(path, b"b", b"c")
    path.write_bytes(backup)
    with pytest.raises(EngineStorageError, match=r"last 2 writes.*restored from a backup"):
        appended(path)


def test_a_lock_file_that_is_old_torn_lost_or_of_another_database_refuses_nothing(path):
    lock, other = Path(f"{path}-lock"), path.with_name("other")
    appended(path, b"a")
    old = lock.read_bytes()
    appended(path, b"b")
    appended(other, b"x", b"y", b"z")
    torn = old[:8] + b"\xff" * 8 + old[16:]
    for content in (old, torn, old[:5], b"", bytes(20), Path(f"{other}-lock").read_bytes()):
        lock.write_bytes(content)
        assert appended(path) == [b"a", b"b"]


def test_a_writer_that_does_not_count_is_no_loss(path):
    """0.7.0 knows only the table of records."""
    appended(path, b"a")
    with closing(sqlite3.connect(path)) as db, db:
        db.execute("INSERT INTO trex_records (data) VALUES (x'62')")
    assert appended(path, b"c") == [b"a", b"b", b"c"]


def test_a_full_disk_is_named(tmp_path):
    unshare = ["unshare", "--map-root-user", "--mount"]
    if not shutil.which("unshare") or subprocess.run([*unshare, "true"], check=False).returncode:
        pytest.skip("a mount namespace is not permitted here")
    program = "from trex_paxos.engine import SqliteStorage; SqliteStorage('disk/voter')"
    script = """
        mkdir disk && mount -t tmpfs -o size=256k none disk || exit
        for free in 0 8 24; do
            rm -f disk/*; head -c $((256 - free))k /dev/zero >disk/filler
            "$0" -c "$1" 2>&1 | tail -n 1
        done
    """
    command = [*unshare, "sh", "-c", script, sys.executable, program]
    output = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)
    assert output.stdout.count("The disk is probably full") == 3, output.stdout
