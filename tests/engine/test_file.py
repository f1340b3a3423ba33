"""``FileStorage`` on real files: its lock, damage, ordinary mistakes, and disks that fail."""

import errno
import os
import shutil
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from uuid import uuid4

import pytest

from tests.adversary.journal import byte_cases, sector_cases
from tests.core.engine.group import CLUSTER, Tape
from tests.helpers.waiting import SOON_S
from trex_paxos.engine import (
    EngineStorageError,
    FileStorage,
    MemoryNetwork,
    file_format,
    format_storage,
    open_engine_blocking,
    salvage,
)
from trex_paxos.engine.storage import ShortenedError
from trex_paxos.testing import check_storage

SAMPLE = Path(__file__).parents[1] / "core/engine/samples/storage.file"
REPLACED = [b"first", b"second" * 20]
APPENDS = [[b"a"], [b"b" * 600, b""], [b"c" * 9], [b"last" * 150]]
RECORDS = REPLACED + [record for records in APPENDS for record in records]


@pytest.fixture
def path(tmp_path):
    return tmp_path / "voter"


def loaded(path):
    with FileStorage(path) as storage:
        return storage.load()


def filled(path, appends=APPENDS):
    with FileStorage(path) as storage:
        storage.replace(REPLACED)
        for records in appends:
            storage.append(records)
    return path.read_bytes()


def in_another_process(path, then="", before=()):
    program = "import os, sys; from trex_paxos.engine import *\n"
    program += f"storage = FileStorage(sys.argv[1])\n{then}"
    command = [*before, sys.executable, "-c", program, path]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=SOON_S)


def alone(storage):
    return open_engine_blocking(Tape(), storage, MemoryNetwork().endpoint(1), tick_s=0.002)


def test_it_passes_the_check_of_storages(path):
    assert "has passed" in check_storage(lambda: FileStorage(path))


def test_a_stored_file_opens_and_opens_again(path):
    shutil.copy(SAMPLE, path)
    for state in (b"abc", b"abcd"):
        with FileStorage(path) as storage, alone(storage) as voter:
            assert voter.query(b"", SOON_S) == state
            voter.submit(b"d", SOON_S)


def test_a_newer_format_is_refused(path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(file_format, "VERSION", 2)
        filled(path)
    with pytest.raises(EngineStorageError, match=r"format version is 2\. Install the newer"):
        loaded(path)


def test_an_append_syncs_once(path, monkeypatch):
    syncs = []
    with FileStorage(path) as storage:
        storage.replace([])
        storage.append([bytes(5000)])  # the file grows
        monkeypatch.setattr("trex_paxos.engine.file.sync_data", syncs.append)
        for _ in range(100):
            storage.append([bytes(1000), b"a"])
    assert len(syncs) == 100


def test_a_short_write_is_continued(path, monkeypatch):
    write = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda file, data, at: write(file, data[:100], at))
    assert outcome(filled(path)) == "harmless"


# --- one engine at a time ---


def test_a_second_engine_is_refused_here_and_in_another_process(path):
    link = path.with_name("link")
    link.symlink_to(path)
    with FileStorage(link) as storage:
        storage.replace([b"a"])
        for name in (path, link):
            with pytest.raises(EngineStorageError, match="close its storage"):
                FileStorage(name)
        assert "Only one engine can use a storage" in in_another_process(path).stderr
    assert loaded(path) == [b"a"]


@pytest.mark.parametrize("call", ["load()", "append([b'child'])", "replace([b'child'])"])
def test_a_forked_child_is_refused_and_the_parent_goes_on(path, call):
    then = f"""
storage.append([b'a'])
if not os.fork():
    with storage:
        storage.{call}
    sys.exit()
os.wait()
storage.append([b'b'])
FileStorage(sys.argv[1])
"""
    errors = in_another_process(path, then).stderr
    assert "was forked from it" in errors
    assert "close its storage" in errors  # the child's close has not ended the lock
    assert loaded(path) == [b"a", b"b"]


def test_a_child_that_was_forked_as_by_uwsgi_may_use_only_its_own_storage(path):
    then = """
import ctypes
if not ctypes.PyDLL(None).fork():  # runs none of Python's hooks
    with FileStorage(sys.argv[1] + '-own') as own:
        own.append([b'own'])
    storage.append([b'child'])
    sys.exit()
os.wait()
storage.append([b'parent'])
"""
    assert "was forked from it" in in_another_process(path, then).stderr
    assert loaded(path) == [b"parent"]
    assert loaded(Path(f"{path}-own")) == [b"own"]


def test_a_forked_child_does_not_keep_the_lock(path):
    then = """
(from_child, to_parent), (from_parent, to_child) = os.pipe(), os.pipe()
if not os.fork():
    os.close(to_child), os.write(to_parent, b'!'), os.read(from_parent, 1), os._exit(0)
os.read(from_child, 1)
storage.close()
FileStorage(sys.argv[1])
"""
    assert in_another_process(path, then).stderr == ""


@pytest.mark.parametrize("method", ["append", "replace"])
def test_a_write_that_hangs_keeps_its_files_after_a_close(path, monkeypatch, method):
    """Else it would go on with descriptors that belong to other files by then."""
    hangs, may_go_on = threading.Event(), threading.Event()

    def hang(_descriptor):
        hangs.set()
        assert may_go_on.wait(SOON_S)

    with FileStorage(path) as storage, ThreadPoolExecutor(1) as thread:
        storage.replace([])
        monkeypatch.setattr("trex_paxos.engine.file.sync_data", hang)
        monkeypatch.setattr("trex_paxos.runtime.system.durable.sync_file", hang)
        write = thread.submit(getattr(storage, method), [b"a"])
        try:
            assert hangs.wait(SOON_S)
            storage.close()
            with pytest.raises(EngineStorageError, match="Only one engine can use a storage"):
                FileStorage(path)
        finally:
            may_go_on.set()
        write.result()
    assert loaded(path) == [b"a"]


def test_storages_with_long_names_share_no_draft(tmp_path, monkeypatch):
    first, second = (tmp_path / f"orders-{CLUSTER}-engine-voter-{voter}" for voter in (1, 2))

    def write_the_other(_descriptor):
        monkeypatch.undo()
        filled(second)

    monkeypatch.setattr("trex_paxos.runtime.system.durable.sync_file", write_the_other)
    filled(first, [])
    assert (loaded(first), loaded(second)) == (REPLACED, RECORDS)


# --- damage ---


def outcome(data):
    """What a start does with these bytes if the lock file knows nothing."""
    try:
        content = file_format.read(data)
    except ValueError:
        return "refused"
    assert content.records == RECORDS[: len(content.records)]  # ``salvage`` uses them
    if content.damage:
        return "refused"
    return "harmless" if content.records == RECORDS else "lost"


def test_each_damaged_byte_and_each_cut_is_refused_or_harmless(path):
    data = filled(path)
    end = len(data.rstrip(b"\0"))
    for at in range(end + 600):
        is_used = at < end and not file_format.HEAD_BYTES - 4 <= at < file_format.HEAD_BYTES
        for name, _, damaged in byte_cases(data, 0, [at], bits=8):
            if name != "zeros from here":  # which may look like writes that were never made
                allowed = {"refused"} if is_used else {"refused", "harmless"}
                assert outcome(damaged) in allowed, (name, at)


def test_zeros_before_a_later_write_are_not_taken_for_a_torn_end(path):
    data = filled(path)
    last = data.rindex(data[8:16])
    for start in range(file_format.HEAD_BYTES, last, 8):
        assert outcome(data[:start] + bytes(last - start) + data[last:]) == "refused", start


def test_a_replacement_is_never_taken_for_torn(path):
    data = filled(path, [])
    for at in range(len(data.rstrip(b"\0"))):
        assert outcome(data[:at].ljust(len(data), b"\0")) == "refused", at


def test_with_the_lock_file_no_lost_or_misplaced_sector_goes_unnoticed(path):
    stranger = filled(path.with_name("other"), [[b"x" * 700]] * 2)
    # A sector of zeros in the last record makes any damage of it look like a torn write.
    data = filled(path, [*APPENDS, [bytes(1100)]])
    cases = [*sector_cases(data, 0, [stranger]), *byte_cases(data, 0, range(1, 3000, 47), bits=2)]
    for name, _, damaged in cases:
        path.write_bytes(damaged)
        try:
            assert loaded(path) == [*RECORDS, bytes(1100)], name
        except EngineStorageError as error:
            assert str(path) in str(error)  # noqa: PT017 - either outcome is allowed


@pytest.mark.parametrize("method", ["append", "replace"])
@pytest.mark.parametrize("kind", ["damaged", "of something else"])
def test_a_refused_file_is_left_alone(path, method, kind):
    data = filled(path).replace(b"bbb", b"bxb", 1) if kind == "damaged" else b"a letter\n" * 99
    path.write_bytes(data)
    Path(f"{path}-lock").unlink(missing_ok=True)
    with FileStorage(path) as storage:
        for _ in range(2):
            with pytest.raises(EngineStorageError, match="is damaged"):
                getattr(storage, method)([b"a"])
    assert path.read_bytes() == data


@pytest.mark.parametrize("method", ["append", "replace"])
def test_a_restored_copy_is_refused(path, method):
    with FileStorage(path) as storage:
        storage.replace([b"a"])
        storage.append([b"b"])
        copy = path.read_bytes()
        getattr(storage, method)([b"c"])
    path.write_bytes(copy)
    with pytest.raises(ShortenedError, match="is missing its last 1 writes") as caught:
        loaded(path)
    assert caught.value.records == [b"a", b"b"]


def test_an_emptied_file_does_not_start_and_can_be_formatted(path):
    filled(path)
    path.write_bytes(b"")
    with FileStorage(path) as storage:
        with pytest.raises(EngineStorageError, match="format"):
            alone(storage)
        format_storage(storage, CLUSTER, voter=1, voters=[1])
    with FileStorage(path) as storage, alone(storage) as voter:
        assert voter.submit(b"a", SOON_S) == b"1"


def test_salvage_uses_what_is_before_the_damage(path, caplog):
    with FileStorage(path) as storage:
        format_storage(storage, CLUSTER, voter=1, voters=[1])
        with alone(storage) as voter:
            for command in (b"<kept>", b"<hurt>", b"<later>"):
                voter.submit(command, SOON_S)
            # As after a crash. The close puts all commands into one snapshot.
            data = path.read_bytes().replace(b"<hurt>", b"<HURT>")
    path.write_bytes(data)
    with FileStorage(path) as storage:
        with pytest.raises(EngineStorageError, match="is damaged at byte"):
            alone(storage)
        state = salvage(Tape(), storage)
    assert "engine.salvage.doubt" in caplog.text
    assert path.read_bytes() == data
    with FileStorage(path.with_name("new")) as storage:
        format_storage(storage, uuid4(), voter=1, voters=[1], state=state)
        with alone(storage) as voter:
            assert voter.query(b"", SOON_S) == b"<kept>"


# --- mistakes, and disks that fail ---


def test_the_path_must_be_a_file_in_a_folder_and_the_storage_must_be_open(path):
    with pytest.raises(EngineStorageError, match="folder must exist"):
        FileStorage(path / "file")
    path.mkdir()
    with FileStorage(path) as storage, pytest.raises(EngineStorageError, match="Is a directory"):
        storage.load()
    with pytest.raises(EngineStorageError, match="is closed"):
        storage.load()


@pytest.mark.parametrize("mistake", ["deleted", "restored by a rename"])
def test_no_append_succeeds_in_a_file_that_is_gone(path, mistake):
    with FileStorage(path) as storage:
        storage.append([b"a"])
        if mistake == "deleted":
            path.unlink()
        else:
            shutil.copy(path, path.with_name("copy")).replace(path)
        for _ in range(2):
            with pytest.raises(EngineStorageError, match="deleted while in use"):
                storage.append([b"b"])


@pytest.mark.parametrize("method", ["append", "replace"])
def test_no_write_succeeds_after_a_failed_sync(path, monkeypatch, method):
    def fail(_descriptor):
        monkeypatch.undo()
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    with FileStorage(path) as storage:
        storage.append([b"a"])
        monkeypatch.setattr("trex_paxos.engine.file.sync_data", fail)
        monkeypatch.setattr("trex_paxos.runtime.system.durable.sync_file", fail)
        with pytest.raises(EngineStorageError, match="The disk has failed"):
            getattr(storage, method)([b"b"])
        for write in (storage.append, storage.replace):
            with pytest.raises(EngineStorageError, match="a write has failed"):
                write([b"c"])


@pytest.mark.parametrize("write", ["append([record])", "replace([*stored, record])"])
def test_a_full_disk_is_named_and_loses_nothing(path, tmp_path, write):
    mount = 'mount -t tmpfs -o size=3m tmpfs "$0" && exec "$@"'
    on_small_disk = ["unshare", "--map-root-user", "--mount", "sh", "-c", mount, tmp_path]
    if not shutil.which("unshare") or subprocess.run([*on_small_disk, "true"]).returncode:
        pytest.skip("a small disk cannot be mounted here")
    then = f"""
stored = []
try:
    for number in range(100):
        record = bytes([number]) * 100_000
        storage.{write}
        stored.append(record)
except EngineStorageError as error:
    print(error)
assert sorted(os.listdir(os.path.dirname(sys.argv[1]))) == ['voter', 'voter-lock']
with FileStorage(sys.argv[1]) as storage:
    assert storage.load() == stored != []
    assert os.system('mount -o remount,size=9m --options-mode ignore {tmp_path}') == 0
    storage.append([b'more'])
    assert storage.load() == [*stored, b'more']
"""
    ran = in_another_process(path, then, on_small_disk)
    assert ran.returncode == 0, ran.stderr
    assert "The disk is probably full" in ran.stdout
