"""A voter under full load skips some snapshots of a large state, and never the last one."""

from __future__ import annotations

import itertools
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from trex_paxos.voters.server import snapshot_writer
from trex_paxos.voters.server.snapshot_writer import SnapshotWriter
from trex_paxos.voters.storage.snapshots import Snapshots

EVERY = 10


@pytest.fixture
def clock(monkeypatch):
    """Each piece of a snapshot takes a millisecond of processor time; no other time passes."""
    made = Mock(thread_time=itertools.count(0, 0.001).__next__, monotonic=Mock(return_value=0.0))
    monkeypatch.setattr(snapshot_writer, "time", made)
    return made


def capture(slot, pieces):
    return SimpleNamespace(slot=slot, encode=lambda: [b"x"] * pieces)


async def written(folder, pieces, last):
    files = Snapshots(folder)
    writer = SnapshotWriter(files, 99, Mock(), Mock(snapshot_slot=0), 1, Mock())
    for slot in range(EVERY, last + 1, EVERY):
        writer.add(capture(slot, pieces), EVERY)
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
