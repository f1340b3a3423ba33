"""Replacing a file: the order of the syncs, failures, owner and mode."""

from __future__ import annotations

import errno
import os
from types import SimpleNamespace

import pytest

from trex_paxos.admin.authority import _write_private
from trex_paxos.runtime.system import durable
from trex_paxos.runtime.system.durable import SyncedSteps, make_folder, move_whole, write_whole


@pytest.fixture
def syncs(monkeypatch, tmp_path):
    """For each sync: the inode, and what ``tmp_path / "file"`` held at that moment."""
    seen, file = [], tmp_path / "file"
    file.write_bytes(b"old")
    monkeypatch.setattr(
        durable, "sync_file", lambda fd: seen.append((os.fstat(fd).st_ino, file.read_bytes()))
    )
    return seen


@pytest.mark.parametrize("how", ["written", "moved", "a key"])
def test_the_file_is_synced_before_it_gets_its_name_and_the_folder_after(tmp_path, syncs, how):
    file = tmp_path / "file"
    if how == "written":
        assert write_whole(file, [b"n", b"ew"]) == 3
    elif how == "a key":
        _write_private(file, "new")
    else:
        (tmp_path / "other").write_bytes(b"new")
        move_whole(tmp_path / "other", file)
    assert syncs == [(file.stat().st_ino, b"old"), (tmp_path.stat().st_ino, b"new")]
    assert list(tmp_path.iterdir()) == [file]


def test_each_new_folder_is_synced_into_its_parent(tmp_path, syncs):
    make_folder(tmp_path / "a" / "b")
    assert {inode for inode, _ in syncs} == {p.stat().st_ino for p in (tmp_path, tmp_path / "a")}


def test_a_failure_names_the_file_and_leaves_the_old_one_alone(tmp_path):
    def pieces():
        yield b"new"
        raise OSError(errno.ENOSPC, "full")

    file = tmp_path / ("x" * 255)
    write_whole(file, [b"old"])
    with pytest.raises(OSError, match=f"full: '{file}'"):
        write_whole(file, pieces())
    assert [each.read_bytes() for each in tmp_path.iterdir()] == [b"old"]


def test_the_only_writer_removes_the_draft_of_a_crash(tmp_path):
    (tmp_path / ".file.writing").write_bytes(b"half")
    write_whole(tmp_path / "file", [b"new"], only_writer=True)
    assert [each.name for each in tmp_path.iterdir()] == ["file"]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ((1234, 1234, 0o600), (1234, 1234, 0o600)),
        ((0, 1234, 0o640), (0, 1234, 0o640)),
        ((0, 1234, 0o644), (0, os.getegid(), 0o600)),
    ],
)
def test_a_key_that_root_replaces_stays_readable_for_its_node_only(tmp_path, before, after):
    key = tmp_path / "key"
    key.touch()
    os.chown(key, *before[:2])
    key.chmod(before[2])
    _write_private(key, "new")
    found = key.stat()
    assert (found.st_uid, found.st_gid, found.st_mode & 0o777) == after


def syncs_of_30_mb(monkeypatch, latency_s, bytes_per_s):
    """The duration of each sync of a file of 30 MB on a simulated disk."""
    unsynced, took_s = [], []

    def sync():
        took_s.append(latency_s + sum(unsynced) / bytes_per_s(len(took_s)))
        unsynced.clear()

    monkeypatch.setattr(durable, "time", SimpleNamespace(monotonic=lambda: sum(took_s)))
    SyncedSteps(lambda part: unsynced.append(len(part)), sync).add(bytes(30_000_000))
    sync()
    return took_s


def test_no_sync_of_a_large_file_holds_a_slow_disk_for_long(monkeypatch):
    assert max(syncs_of_30_mb(monkeypatch, 0.001, lambda _: 10e6)) < 0.06


def test_the_steps_shrink_at_once_when_a_disk_is_throttled(monkeypatch):
    took_s = syncs_of_30_mb(monkeypatch, 0.001, lambda count: 1e9 if count < 6 else 10e6)
    assert took_s[6] < 0.5 and max(took_s[7:]) < 0.06


@pytest.mark.parametrize("latency_s", [0, 0.001, 0.02, 0.2])
def test_a_fast_disk_gets_few_syncs_however_far_away_it_is(monkeypatch, latency_s):
    assert len(syncs_of_30_mb(monkeypatch, latency_s, lambda _: 500e6)) <= 12


@pytest.mark.parametrize("synced", [True, False])
def test_a_large_file_is_synced_as_it_is_written(tmp_path, monkeypatch, synced):
    sizes, data = [], os.urandom(3 * durable.STEP_BYTES_MIN + 1)
    monkeypatch.setattr(durable, "STEP_BYTES_MAX", durable.STEP_BYTES_MIN)
    monkeypatch.setattr(durable, "sync_data", lambda fd: sizes.append(os.fstat(fd).st_size))
    assert write_whole(tmp_path / "file", [data[:5], b"", data[5:]], synced=synced) == len(data)
    assert (tmp_path / "file").read_bytes() == data
    assert sizes == [count * durable.STEP_BYTES_MIN for count in (1, 2, 3) if synced]
