"""An archive whose disk hangs goes on with all that needs no disk."""

from __future__ import annotations

import asyncio
import os
import socket
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from tests.core.monitoring.test_vitals import VOTER_2
from tests.helpers.credentials import held
from tests.helpers.waiting import until_async
from tests.voters.archive.scenes import CONFIG, WHO, scene
from tests.voters.hanging import Hang
from trex_paxos.core.monitoring.vitals import encode_vitals
from trex_paxos.core.wire.messages import (
    AcceptedRequest,
    AcceptedSlot,
    AskOther,
    CatchupRequest,
    Follow,
    SnapshotRequest,
)
from trex_paxos.runtime.http.binding import Site
from trex_paxos.runtime.net.fanout import open_feed
from trex_paxos.voters.archive import reading
from trex_paxos.voters.archive.monitoring import Monitoring
from trex_paxos.voters.config import VoterPaths

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize(
    ("call", "asked"),
    [
        ("scandir", CatchupRequest("test", 1)),
        ("pread", CatchupRequest("test", 1)),
        ("pread", AcceptedRequest()),
        ("pread", SnapshotRequest(5, 0)),
    ],
    ids=["folder", "journal", "barrier", "snapshot"],
)
async def test_the_stream_passes_a_read_that_hangs(tmp_path, monkeypatch, call, asked):
    monkeypatch.setattr(reading, "LOOK_S", 1000)
    voters_end, archives_end = socket.socketpair(type=socket.SOCK_DGRAM)
    async with scene(tmp_path, archives_end.detach()) as stage:
        stage.voter.fix(5)
        stage.voter.snapshot(5)
        follower = await stage.follower()
        await follower.entries(1)
        relay = asyncio.create_task(stage.server.relay.run())
        with voters_end, Hang(monkeypatch, os, call) as hang:
            answer = asyncio.create_task(follower.ask(asked))
            await hang.begun()
            follow = Follow("listener", 1 << 20)
            feed = await open_feed("127.0.0.1", stage.port, held(CONFIG), lambda _: "", WHO, follow)
            voters_end.send(b"a datagram of the voter")
            while b"a datagram of the voter" not in await feed.receive():
                pass
            feed.leave()
            relay.cancel()
            await asyncio.wait([relay])
            assert not answer.done()
        assert not isinstance(await answer, AskOther)


async def test_followers_are_sent_elsewhere_until_the_disk_answers(tmp_path, monkeypatch, caplog):
    async with scene(tmp_path) as stage:
        stage.voter.fix(5)
        follower = await stage.follower()
        await follower.entries(1)
        with Hang(monkeypatch, os, "scandir") as hang:
            monkeypatch.setattr(reading, "LOOK_S", 0.01)
            for asked in (CatchupRequest("test", 1), AcceptedRequest()):
                assert await follower.ask(asked) == AskOther(0, reading.STALLED)
            await hang.begun()
            assert "archive.disk.stalled" in caplog.text
        await until_async(stage.server._reading._has_moved.is_set, 50)
        monkeypatch.setattr(reading, "LOOK_S", 1000)
        assert len((await follower.entries(1)).values) == 5


async def test_barriers_share_only_a_read_that_begins_after_them():
    reader, begun, slots = reading.Reading(Mock()), asyncio.Queue(), asyncio.Queue()

    async def read(*_):
        begun.put_nowait(None)
        return AcceptedSlot(await slots.get()), None

    reader.answer = read
    first = asyncio.create_task(reader.answer_barrier(AcceptedRequest()))
    await begun.get()
    later = [asyncio.create_task(reader.answer_barrier(AcceptedRequest())) for _ in range(3)]
    await asyncio.sleep(0)  # they begin to wait
    for slot in range(1, 5):
        slots.put_nowait(slot)
    assert [each.slot for each in await asyncio.gather(first, *later)] == [1, 2, 2, 2]


async def test_health_gets_its_figures_while_the_snapshots_hang(tmp_path, monkeypatch):
    monkeypatch.setattr("trex_paxos.runtime.aio.disk_calls.BRIEF_S", 0.05)
    paths = VoterPaths(tmp_path, tmp_path, tmp_path)
    monitoring = Monitoring(CONFIG, tmp_path, Site(), frozenset, paths)
    with Hang(monkeypatch, Path, "stat", lambda path: path.parent == tmp_path) as hang:
        for pid in (1, 2):
            monitoring.take(encode_vitals(replace(VOTER_2, pid=pid)).rstrip())
            assert monitoring._monitor.vitals.pid == pid
        await hang.begun()
        assert hang.calls == 1
