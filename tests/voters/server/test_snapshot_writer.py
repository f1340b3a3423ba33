"""A voter under full load skips some snapshots of a large state, and never the last one."""

from __future__ import annotations

import asyncio
import itertools
import threading
import time
from unittest.mock import Mock

import pytest

from trex_paxos.core.cluster import JournalConfig
from trex_paxos.core.machine import CaptureAgain
from trex_paxos.core.monitoring.fingerprints import WorkChunk
from trex_paxos.core.replica import Capture
from trex_paxos.core.sessions import NO_SESSIONS
from trex_paxos.core.snapshot import BLOCK_BYTES_MAX, NOT_FORMED
from trex_paxos.voters.server import snapshot_writer
from trex_paxos.voters.server.sliced.state_hasher import StateHasher
from trex_paxos.voters.server.snapshot_writer import (
    Due,
    SnapshotSchedule,
    SnapshotWriter,
)
from trex_paxos.voters.storage.snapshots import Snapshots

EVERY = 10


@pytest.fixture
def clock(monkeypatch):
    """Each piece of a snapshot takes a millisecond of CPU time; no other time passes."""
    made = Mock(thread_time=itertools.count(0, 0.001).__next__, monotonic=Mock(return_value=0.0))
    monkeypatch.setattr(snapshot_writer, "time", made)
    return made


def capture(slot, pieces):
    chunks = [bytes(BLOCK_BYTES_MAX)] * (pieces - 2)
    return Capture(slot, bytes(32), NOT_FORMED, NO_SESSIONS, chunks, None)


async def written(folder, pieces, last, is_service=False):
    files = Snapshots(folder)
    writer = SnapshotWriter(files, 99, Mock(), Mock(snapshot_slot=0), 1, Mock(), Mock())
    for slot in range(EVERY, last + 1, EVERY):
        writer.add(
            Mock(capture=Mock(return_value=capture(slot, pieces)), is_service=is_service),
            SnapshotSchedule(JournalConfig(snapshot_slots=EVERY)).due(slot, 100),
        )
        if task := writer.start():
            await task
    return files, writer


async def test_a_small_state_is_written_each_time_and_at_once(tmp_path, clock):
    files, _ = await written(tmp_path, 3, 50)
    assert files.slots == (10, 20, 30, 40, 50) and not clock.sleep.called


async def test_of_a_large_state_every_fourth_is_written_and_the_last_after_a_rest(tmp_path, clock):
    files, writer = await written(tmp_path, 50, 100)
    assert files.slots == (10, 40, 80) and clock.sleep.called
    clock.monotonic.return_value = 60.0
    await writer.start()
    assert files.slots == (10, 40, 80, 100)


async def test_a_service_is_not_captured_during_a_long_rest(tmp_path, clock):
    files, writer = await written(tmp_path, 50, 100, is_service=True)
    clock.monotonic.return_value = 60.0
    assert files.slots == (10, 40, 80) and writer.start() is None


async def test_a_snapshot_that_is_asked_for_waits_for_no_rest_and_no_pause(tmp_path, clock):
    files, writer = await written(tmp_path, 50, 20)
    clock.sleep.reset_mock()
    reply = Mock()
    writer.add_now(Mock(applied=25, capture=lambda: capture(25, 50)), [reply])
    await writer.start()
    reply.assert_called_once_with(True, "25")
    clock.monotonic.return_value = 60.0
    assert writer.start() is None
    assert files.slots == (10, 25) and not clock.sleep.called


@pytest.mark.parametrize(("worked_s", "rests"), [(0.1, False), (10.0, True)])
async def test_the_work_of_other_processes_counts_for_the_rest(tmp_path, worked_s, rests):
    made = Capture(1, bytes(32), NOT_FORMED, NO_SESSIONS, [b"state", WorkChunk(worked_s)], None)
    replica, report = Mock(applied=1, capture=lambda: made), Mock(snapshot_slot=0)
    writer = SnapshotWriter(Snapshots(tmp_path), 9, Mock(), report, 1, Mock(), Mock())
    hasher = StateHasher(replica, report, Mock(), writer.reader)
    writer.add(replica, Due.SKIPPABLE)
    await writer.start()
    hasher.start()
    await hasher._task
    soon_s = time.monotonic() + 90
    assert (writer._rest_until_s > soon_s) == (hasher._rest_until_s > soon_s) == rests


def replica_with(*states):
    captures = [Capture(9, bytes(32), NOT_FORMED, NO_SESSIONS, each, None) for each in states]
    return Mock(capture=Mock(side_effect=captures), applied=9, is_service=True)


async def test_a_stop_gives_up_a_state_that_only_waits(tmp_path):
    def waiting():
        while not is_over.is_set():
            yield b""

    is_over = threading.Event()
    files, writer = await written(tmp_path, 0, 0)
    try:
        why = await writer.write_last(replica_with(waiting()), time.monotonic() + 0.05)
        assert await writer._ends(time.monotonic() + 30)
    finally:
        is_over.set()
    assert why == snapshot_writer.LATE and not files.slots


async def test_a_stop_captures_again_if_the_machine_asks_for_that(tmp_path):
    def failing():
        yield b""
        raise CaptureAgain

    files, writer = await written(tmp_path, 0, 0)
    assert not await writer.write_last(replica_with(failing(), [b"a"]), time.monotonic() + 60)
    assert files.slots == (9,)


async def test_requests_do_not_pile_up_captures_and_all_get_an_answer(tmp_path):
    files, writer = await written(tmp_path, 0, 0)
    reply = Mock()
    for slot in range(1, 11):
        writer.add_now(Mock(capture=Mock(return_value=capture(slot, 3)), applied=slot), [reply])
    await writer.start()
    assert files.slots == (7, 8, 9, 10) and reply.call_count == 10


async def test_a_snapshot_waits_for_a_hash_that_is_being_computed(tmp_path):
    order, has_begun = [], threading.Event()
    writer = SnapshotWriter(
        Snapshots(tmp_path), 9, Mock(), Mock(snapshot_slot=0), 1, Mock(), Mock()
    )

    def hashed_chunks():
        has_begun.set()
        for _ in range(1_000_000):
            if writer.reader.is_wanted or order:
                break
            yield b""
        order.append("hash")

    def written_chunks():
        order.append("snapshot")
        yield b"state"

    def replica(chunks):
        made = Capture(1, bytes(32), NOT_FORMED, NO_SESSIONS, chunks, None)
        return Mock(applied=1, capture=lambda: made)

    hasher = StateHasher(replica(hashed_chunks()), Mock(), Mock(), writer.reader)
    assert hasher.start()
    hashing = hasher._task
    assert await asyncio.to_thread(has_begun.wait, 60)
    writer.add_now(replica(written_chunks()), [Mock()])
    await asyncio.gather(writer.start(), hashing)
    assert order == ["hash", "snapshot"]


def test_small_values_are_cut_by_their_slots_alone():
    schedule = SnapshotSchedule(JournalConfig())
    due = {slot: schedule.due(slot, 4096) for slot in range(1, 70_000)}
    assert {slot: each for slot, each in due.items() if each} == {
        16384: Due.SKIPPABLE, 32768: Due.SKIPPABLE, 49152: Due.SKIPPABLE, 65536: Due.FIRM,
    }  # fmt: skip


@pytest.mark.parametrize("size", [70_000, 1 << 20])
@pytest.mark.parametrize("period", [1, 2, 3, 4, 5, 8, 10, 16, 100])
def test_large_values_are_cut_by_their_bytes_in_any_regular_pattern(size, period):
    """One of ``period`` slots has a large value. Only firm snapshots count, as under full load."""
    journal = JournalConfig()
    schedule, count = SnapshotSchedule(journal), 3 * journal.retain_bytes // size
    firm, due = [0], 0
    for number in range(count):
        found = schedule.due(1 + period * number, size)
        due += found is not None
        if found is Due.FIRM or period * number % (4 * schedule.every) < period:
            firm.append(number)
    kept = max(later - earlier for earlier, later in zip(firm, [*firm[2:], count], strict=False))
    assert kept * size <= 1.25 * journal.retain_bytes
    assert due * schedule.step_bytes < 1.2 * count * size
