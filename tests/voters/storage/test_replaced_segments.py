"""A start skips the segments that its snapshot replaces, and checks all others in full."""

from __future__ import annotations

import errno
import shutil
from contextlib import closing

import msgspec
import pytest

from tests.voters.archive.scenes import Voter
from tests.voters.storage.journals import CLUSTER, SEGMENT_BYTES, VOTER
from trex_paxos.core.paxos.state import PromiseRecord, first_state
from trex_paxos.core.wire.messages import Ballot
from trex_paxos.voters.storage.disk import Disk
from trex_paxos.voters.storage.journal import Journal, format_journal, verify
from trex_paxos.voters.storage.segments import JournalError, segment_name

DAMAGES = {
    "entry": lambda data: data[:9000] + bytes([data[9000] ^ 1]) + data[9001:],
    "header": lambda data: data[:70] + bytes([data[70] ^ 1]) + data[71:],
    "zeros": lambda data: bytes(len(data)),
    "short": lambda data: data[:9000],
    "missing": lambda _data: None,
}


def damage(voter, number, kind):
    path = voter.paths.journal / segment_name(number)
    if (data := DAMAGES[kind](path.read_bytes())) is None:
        path.unlink()
    else:
        path.write_bytes(data)


def stopped_voter(folder):
    """A voter with segments 1 to 8, and a promise and an uncommitted value at the end.
    ``slot_in[n]`` is a slot in segment n."""
    voter = Voter(folder)
    voter.slot_in = {}
    for number in range(2, 9):
        voter.fix_segments(number)
        voter.slot_in[number] = voter.tip
        voter.fix(30, 400)
    voter.writer.commit(voter.writer.records(1)[0], PromiseRecord(Ballot(0, 9, 1)))
    voter.close()
    return voter


@pytest.fixture
def voter(tmp_path):
    return stopped_voter(tmp_path / "voter")


def opened(voter, snapshot_slot, **options):
    options |= {"segment_bytes": SEGMENT_BYTES, "snapshot_slot": snapshot_slot}
    return closing(Journal.open(voter.paths.journal, CLUSTER, VOTER, **options))


def replayed(voter, journal, slot):
    state = msgspec.structs.replace(first_state(CLUSTER), fixed=slot, chain=voter.chains[slot])
    return [state for state, _ in journal.replay(state)][-1]


def test_replaced_segments_are_not_read_and_may_have_bad_sectors(voter):
    class BadSectors(Disk):
        def read(self, path):
            assert int(path.stem) >= 6, f"{path.name} is read"
            return super().read(path)

        def read_start(self, path, size_bytes):
            if int(path.stem) == 3:
                raise OSError(errno.EIO, "Input/output error")
            return super().read_start(path, size_bytes)

    with opened(voter, voter.slot_in[6], disk=BadSectors()) as journal:
        assert replayed(voter, journal, voter.slot_in[6]) == voter.writer.state


@pytest.mark.parametrize("kind", DAMAGES)
def test_damage_in_a_replaced_segment_stops_verify_but_not_a_start(voter, kind):
    damage(voter, 5, kind)
    with opened(voter, voter.slot_in[6]) as journal:
        assert replayed(voter, journal, voter.slot_in[6]) == voter.writer.state
    with pytest.raises(JournalError, match=segment_name(5)):
        verify(voter.paths.journal, CLUSTER, VOTER)


@pytest.mark.parametrize("kind", DAMAGES)
@pytest.mark.parametrize("number", [6, 7, 8])
def test_damage_after_the_snapshot_stops_a_start(voter, number, kind):
    damage(voter, number, kind)
    with pytest.raises(JournalError, match=segment_name(number)):
        opened(voter, voter.slot_in[6])


@pytest.mark.parametrize("kind", DAMAGES)
@pytest.mark.parametrize("loaded", ["older", "none"])
def test_without_the_newest_snapshot_the_segments_before_it_are_checked(voter, loaded, kind):
    slot = voter.slot_in[4] if loaded == "older" else 0
    with opened(voter, voter.slot_in[6]) as journal:
        assert replayed(voter, journal, slot) == voter.writer.state
    damage(voter, 5, kind)
    with (
        opened(voter, voter.slot_in[6]) as journal,
        pytest.raises(JournalError, match=segment_name(5)),
    ):
        replayed(voter, journal, slot)


def test_a_segment_with_an_uncommitted_value_is_not_replaced(tmp_path):
    voter = Voter(tmp_path)
    while voter.writer.journal.segments < 3:
        voter.fix(30, 400)
        voter.writer.commit(voter.writer.records(30, 400)[0])
    while voter.writer.journal.segments < 4:
        voter.writer.commit(*[PromiseRecord(Ballot(0, 9, 1))] * 1000)
    voter.close()
    segments = verify(voter.paths.journal, CLUSTER, VOTER).segments
    assert segments[-1].header.fixed == voter.tip < segments[-1].header.last_slot
    damage(voter, segments[-2].number, "entry")
    with pytest.raises(JournalError, match=segment_name(segments[-2].number)):
        opened(voter, voter.tip)


def test_the_newest_segments_of_another_journal_are_rejected(voter, tmp_path):
    other = stopped_voter(tmp_path / "other")
    for number in (6, 7, 8):
        shutil.copy(other.paths.journal / segment_name(number), voter.paths.journal)
    with pytest.raises(JournalError, match="from a different journal"):
        opened(voter, voter.slot_in[6])


def test_skipped_segments_are_deleted_up_to_the_oldest_snapshot(voter):
    damage(voter, 3, "header")
    with opened(voter, voter.slot_in[7], retain_bytes=0) as journal:
        journal.start(replayed(voter, journal, voter.slot_in[7]))
        assert journal.segments == 9
        assert journal.size_bytes > 6 * SEGMENT_BYTES
        journal.delete_below(voter.slot_in[5])
    assert verify(voter.paths.journal, CLUSTER, VOTER).segments[0].number == 5


def test_the_errors_about_a_corrupt_journal_say_how_to_replace_the_voter(voter):
    damage(voter, 7, "entry")
    with pytest.raises(JournalError, match="move the voter's directory aside"):
        opened(voter, 0)
    with pytest.raises(JournalError, match="move the voter's directory aside"):
        format_journal(voter.paths.journal, CLUSTER, VOTER)
