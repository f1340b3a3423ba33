"""The limits on how much an archive sends to listeners."""

from __future__ import annotations

import asyncio
from contextlib import closing

import pytest

from tests.voters.archive.scenes import SIGNER, play, scene
from trex_paxos.core.wire.messages import (
    RUN_BYTES_MAX,
    AskOther,
    CatchupEntries,
    SnapshotChunk,
    SnapshotRequest,
)
from trex_paxos.listeners.source.catchup import ANSWER_DEADLINE_S
from trex_paxos.runtime.net.progress import PROGRESS_BYTES
from trex_paxos.voters.archive import downloads, rate_limit
from trex_paxos.voters.archive.answers import SNAPSHOT_CHUNK_BYTES
from trex_paxos.voters.archive.rate_limit import (
    BYTES_PER_S_MAX,
    LARGE_BYTES,
    REPEAT_S,
    Bandwidth,
    Pace,
)
from trex_paxos.voters.archive.server import CONNECTIONS_MAX

TIP = SIGNER.signed_tip(1, bytes(32))
LATER = SIGNER.signed_tip(2, bytes(32))


def entries(first, tip=LATER):
    return CatchupEntries(first, b"", (), TIP, tip)


def test_new_connections_get_no_more_than_the_limit_and_all_get_it_in_time():
    shared = Bandwidth()
    waits = [Pace(shared).wait_s(entries(1), RUN_BYTES_MAX, 7.0) for _ in range(1000)]
    each_s = RUN_BYTES_MAX / BYTES_PER_S_MAX
    assert waits[:CONNECTIONS_MAX] == pytest.approx([n * each_s for n in range(CONNECTIONS_MAX)])
    urgent = [Pace(shared).wait_s(entries(1, TIP), RUN_BYTES_MAX, 7.0) for _ in range(2)]
    assert urgent == pytest.approx([0, each_s])
    assert max(waits) < ANSWER_DEADLINE_S
    assert Pace(shared).wait_s(entries(1), LARGE_BYTES - 1, 7.0) == 0
    assert Pace(shared).wait_s(entries(1), RUN_BYTES_MAX, 7.0 + ANSWER_DEADLINE_S) == 0


@pytest.mark.parametrize("answer", [entries, lambda at: SnapshotChunk(9, at, b"")])
def test_only_a_step_that_leads_no_further_waits(answer):
    pace = Pace(Bandwidth())
    waits = [pace.wait_s(answer(at), LARGE_BYTES, s) for s, at in enumerate((1, 9, 9, 2, 3))]
    assert waits == pytest.approx([0, 0, REPEAT_S, REPEAT_S, 0])


def test_answers_that_repeat_do_not_leave_in_a_burst():
    shared = Bandwidth()
    waits = [shared.repeat_wait_s(7.0) for _ in range(CONNECTIONS_MAX)]
    assert waits[:2] == pytest.approx([REPEAT_S, 2 * REPEAT_S]) and max(waits) < ANSWER_DEADLINE_S


def test_a_listener_that_repeats_itself_waits_and_nobody_else_does(tmp_path, monkeypatch):
    monkeypatch.setattr(rate_limit, "REPEAT_S", 3600.0)
    monkeypatch.setattr(rate_limit, "WAIT_S_MAX", 3600.0)

    async def story():
        async with scene(tmp_path) as stage:
            stage.voter.fix(40, 1000)
            greedy, voter = await stage.follower(), await stage.follower("voter-1")
            first = await greedy.entries(1)
            again = asyncio.create_task(greedy.entries(1))
            for _ in range(3):
                assert await voter.entries(1) == first
                assert await (await stage.follower()).entries(1) == first
            assert not again.done()
            again.cancel()
        assert not stage.server._tasks, "no wait outlives the archive"

    play(story())


def test_a_download_that_has_paused_gives_its_place_to_a_new_one(tmp_path, monkeypatch):
    async def story():
        paths = [tmp_path / str(number) for number in range(downloads.OPEN_MAX + 1)]
        with closing(downloads.Downloads()) as files:
            for path in paths:
                path.write_bytes(b"ab")
                files.read(path, 0, 1)
                path.unlink()
            assert files.read(paths[-1], 1, 1) == b"b"
            with pytest.raises(FileNotFoundError):
                files.read(paths[0], 1, 1)

    monkeypatch.setattr(downloads, "YIELD_S", 0)
    play(story())


def test_a_file_stays_open_for_the_slowest_download_that_makes_progress():
    assert SNAPSHOT_CHUNK_BYTES / PROGRESS_BYTES * ANSWER_DEADLINE_S < downloads.OPEN_S


def test_downloads_outlive_their_files_within_a_limit(tmp_path):
    async def story():
        async with scene(tmp_path) as stage:
            stage.voter.fix(9)
            follower, slots = await stage.follower(), range(1, downloads.OPEN_MAX + 2)
            await follower.entries(1)
            data = {slot: stage.voter.snapshot(slot, 1000) for slot in (*slots, 9)}
            for slot in slots:
                await follower.ask(SnapshotRequest(slot, 0))
            stage.voter.snapshots.keep(1)
            *kept, last = [await follower.ask(SnapshotRequest(slot, 7)) for slot in slots]
            assert kept == [SnapshotChunk(slot, 7, data[slot][7:]) for slot in slots[:-1]]
            assert isinstance(last, AskOther)
            assert isinstance(await follower.ask(SnapshotRequest(1, 0)), AskOther)

    play(story())
