"""An archive with a long journal: corrupt old segments, and a long time without a request."""

from __future__ import annotations

import errno
from contextlib import closing

import pytest

from tests.voters.archive.scenes import SIGNER, Voter, play
from tests.voters.storage.journals import CLUSTER, VOTER, Writer
from tests.voters.storage.test_replaced_segments import DAMAGES, damage, stopped_voter
from trex_paxos.core.wire.messages import (
    AcceptedRequest,
    AcceptedSlot,
    AskOther,
    CatchupEntries,
    CatchupRequest,
    SnapshotOffer,
)
from trex_paxos.voters.archive import answers
from trex_paxos.voters.archive.answers import Archive
from trex_paxos.voters.storage import reader
from trex_paxos.voters.storage.journal import Journal
from trex_paxos.voters.storage.segments import segment_name


@pytest.fixture
def logged(monkeypatch):
    events = []
    monkeypatch.setattr(answers, "log", lambda _level, event, why: events.append((event, why)))
    monkeypatch.setattr(answers, "PAST_REST", 0)
    return events


def on_read(monkeypatch, call):
    read = reader._read
    monkeypatch.setattr(reader, "_read", lambda path, *rest: call(str(path)) or read(path, *rest))


def bad_sectors(monkeypatch, number):
    def fail(path):
        if path.endswith(segment_name(number)):
            raise OSError(errno.EIO, "Input/output error")

    on_read(monkeypatch, fail)


def offers_until_the_tip(voter, *, past, on_corrupt=lambda _segment: None):
    """Follow the log from slot 1 and check each value. Returns the slots of the offers."""
    archive, offers = Archive(voter.paths, CLUSTER, SIGNER), []
    archive.on_corrupt = on_corrupt

    async def follow():
        first, cursor = 1, None
        while first <= voter.tip:
            request = CatchupRequest("test", first, past=past)
            answer, cursor = await archive.answer(request, cursor)
            if isinstance(answer, AskOther):  # a follower retries
                answer, cursor = await archive.answer(request, cursor)
            if isinstance(answer, SnapshotOffer):
                offers.append(answer.slot)
                first = answer.slot + 1
                continue
            assert isinstance(answer, CatchupEntries), answer
            assert answer.tip.slot == voter.tip
            for value in answer.values:
                assert value == voter.values[first]
                first += 1

    play(follow())
    return offers


@pytest.mark.parametrize("kind", [*DAMAGES, "bad sectors"])
@pytest.mark.parametrize("past", [False, True])
def test_a_snapshot_is_offered_for_a_corrupt_segment(tmp_path, monkeypatch, logged, past, kind):
    voter = stopped_voter(tmp_path)
    older, newer = voter.slot_in[5], voter.slot_in[7]
    voter.snapshot(older, 10)
    voter.snapshot(newer, 10)
    if kind == "bad sectors":
        bad_sectors(monkeypatch, 3)
    else:
        damage(voter, 3, kind)
    corrupt = set()
    offers = offers_until_the_tip(voter, past=past, on_corrupt=corrupt.add)
    assert (offers, corrupt) == ([older if past else newer], {3})
    expected = ["archive.disk.failed"] * (kind == "bad sectors") + ["archive.journal.damaged"]
    assert list(dict(logged)) == expected
    assert all(segment_name(3) in why for _, why in logged[: len(expected)])


def test_the_log_continues_after_a_snapshot_at_the_corrupt_end_of_a_segment(tmp_path, logged):
    voter = Voter(tmp_path)
    voter.fix(300)
    voter.snapshot(300, 10)
    voter.close()
    voter.writer = Writer(Journal.open(voter.paths.journal, CLUSTER, VOTER))
    voter.fix(5)
    voter.close()
    path = voter.paths.journal / segment_name(2)
    path.write_bytes(path.read_bytes()[:-1])  # the record of the clean stop
    assert offers_until_the_tip(voter, past=True) == []
    assert logged


def test_no_older_tip_is_reported_if_the_newest_segment_cannot_be_read(tmp_path, monkeypatch):
    voter = stopped_voter(tmp_path)
    bad_sectors(monkeypatch, 8)

    async def story():
        answer, _ = await Archive(voter.paths, CLUSTER, SIGNER).answer(AcceptedRequest(), None)
        assert isinstance(answer, AskOther)

    play(story())


def test_the_first_request_after_a_long_time_reads_only_the_newest_segments(tmp_path, monkeypatch):
    async def story():
        with closing(Voter(tmp_path)) as voter:
            archive = Archive(voter.paths, CLUSTER, SIGNER)
            await archive.tip()
            voter.fix_segments(12)
            voter.writer.commit(voter.writer.records(3)[0])
            archive.files.refresh()  # reads each header
            paths = set()
            on_read(monkeypatch, paths.add)
            answer, _ = await archive.answer(AcceptedRequest(), None)
            assert answer == AcceptedSlot(voter.tip + 3)
            assert await archive.tip() == (voter.tip, voter.chains[voter.tip])
            assert not any(segment_name(n) in path for n in range(3, 11) for path in paths)

    play(story())
