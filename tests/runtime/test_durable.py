"""Replacing a file: the order of the syncs, failures, owner and mode."""

from __future__ import annotations

import errno
import os

import pytest

from trex_paxos.dashboard.admin.authority import _write_private
from trex_paxos.runtime import durable
from trex_paxos.runtime.durable import make_folder, move_whole, write_whole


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
