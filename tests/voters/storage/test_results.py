"""The files of recorded results: what is read back is right or unknown, never wrong."""

from __future__ import annotations

import errno
from hashlib import blake2b
from unittest.mock import Mock

from trex_paxos.voters.storage import results
from trex_paxos.voters.storage.results import ENTRY_BYTES, FILE_SLOTS, RESULTS_FOLDER, ResultFiles

INCARNATION = 7


def chain(slot):
    return blake2b(b"%d" % slot, digest_size=32).digest()


def record(directory, slots, oldest_snapshot=0):
    files = ResultFiles(directory, INCARNATION, lambda: oldest_snapshot)
    for slot in slots:
        files.add(slot, chain(slot), slot + 1)
    files.flush()
    files.close()


def known(directory, slots, incarnation=INCARNATION):
    files = ResultFiles(directory, incarnation)
    found = {slot: files.earlier(slot, chain(slot)) for slot in slots}
    assert all(value in (None, slot + 1) for slot, value in found.items())
    return [slot for slot, value in found.items() if value is not None]


def test_entries_are_read_back_across_files_and_only_for_their_log_and_journal(tmp_path):
    slots = range(FILE_SLOTS - 2, FILE_SLOTS + 2)
    record(tmp_path, slots)
    assert known(tmp_path, range(FILE_SLOTS - 5, FILE_SLOTS + 5)) == list(slots)
    assert ResultFiles(tmp_path, INCARNATION).earlier_end == slots.stop
    assert known(tmp_path, slots, INCARNATION + 1) == []
    assert ResultFiles(tmp_path, INCARNATION).earlier(FILE_SLOTS, chain(0)) is None


def test_a_damaged_or_cut_entry_is_unknown(tmp_path):
    record(tmp_path, range(3))
    (path,) = (tmp_path / RESULTS_FOLDER).iterdir()
    whole = path.read_bytes()
    for at in range(len(whole)):
        path.write_bytes(whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :])
        assert known(tmp_path, range(3)) == [s for s in range(3) if s != at // ENTRY_BYTES]
        for rest in (b"", b"\xff" * len(whole)) if whole[at] != 0xFF else ():
            path.write_bytes(whole[:at] + rest)
            assert known(tmp_path, range(3)) == list(range(at // ENTRY_BYTES))


def test_a_file_is_deleted_only_below_the_oldest_snapshot(tmp_path):
    firsts = [number * FILE_SLOTS for number in range(4)]
    for first in firsts[:3]:
        record(tmp_path, [first])
    record(tmp_path, firsts[3:], oldest_snapshot=FILE_SLOTS + 1)
    assert known(tmp_path, firsts) == firsts[1:]


def test_notes_that_a_full_disk_refused_are_never_left_outdated(tmp_path, monkeypatch):
    def note_after(slot):
        files.add(slot, chain(slot), 0)
        files.flush()
        return ResultFiles(tmp_path, INCARNATION).notes["meaning"]

    record(tmp_path, [1])
    ResultFiles(tmp_path, INCARNATION).keep_notes({"meaning": b"old"})
    files = ResultFiles(tmp_path, INCARNATION)
    with monkeypatch.context() as full:
        full.setattr(results, "write_whole", Mock(side_effect=OSError(errno.ENOSPC, "full")))
        files.keep_notes({"meaning": b"new"})
        assert note_after(1) == b"old", "only the old code has run new slots so far"
        assert note_after(2) == b""
    assert note_after(3) == b"new"
    files.close()


def test_a_folder_that_cannot_be_written_is_only_logged(tmp_path, caplog):
    (tmp_path / RESULTS_FOLDER).touch()
    record(tmp_path, [1])
    assert known(tmp_path, [1]) == []
    assert caplog.text.count("voter.results.unrecorded") == 1
