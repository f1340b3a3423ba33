"""An archive under the read barriers of many listeners: nobody starves."""

from __future__ import annotations

import asyncio
import os
import resource
import socket
import struct
from pathlib import Path

import pytest

from tests.voters.archive.scenes import WHO, Follower, Scene, play, scene
from tests.voters.storage.journals import VOTER
from trex_paxos.core.wire.frames import Channel, encode_body, frame
from trex_paxos.core.wire.messages import (
    AcceptedRequest,
    AcceptedSlot,
    AskOther,
    CatchupRequest,
    Follow,
    FollowAccepted,
)
from trex_paxos.listeners.read_barrier import KEEP_S
from trex_paxos.listeners.source.catchup import ANSWER_DEADLINE_S
from trex_paxos.runtime.net.catchup_client import CONNECT_S
from trex_paxos.voters.archive import server
from trex_paxos.voters.net.archive_channel import ArchiveChannel
from trex_paxos.voters.net.frame_server import GREETINGS_PER_S


@pytest.fixture(autouse=True)
def one_place(monkeypatch: pytest.MonkeyPatch) -> None:
    """There is one place for catch-up, and every connection counts as busy."""
    monkeypatch.setattr(server, "CONNECTIONS_MAX", 1)
    monkeypatch.setattr(server, "REST_S", 1000.0)


async def reader(stage: Scene) -> Follower:
    """A new connection that has been answered one barrier."""
    new = await stage.follower()
    assert await new.ask(AcceptedRequest()) == AcceptedSlot(0)
    return new


def test_busy_readers_keep_nobody_out(tmp_path: Path) -> None:
    pair = ArchiveChannel()

    async def story() -> None:
        async with scene(tmp_path, os.dup(pair.inherited)) as stage:
            relaying = asyncio.create_task(stage.server.relay.run())
            readers = [await reader(stage) for _ in range(3)]
            subscriber = await stage.follower()
            assert await subscriber.ask(Follow("f", 1 << 20)) == FollowAccepted((VOTER,))
            stage.voter.fix(2)
            assert (await (await stage.follower()).entries(1)).values
            for each in readers:
                assert await each.ask(AcceptedRequest()) == AcceptedSlot(2)
            assert not stage.server.counters
            relaying.cancel()
            await asyncio.wait([relaying])

    play(story())
    pair.close()


@pytest.mark.parametrize("limit", ["readers", "files"])
def test_one_reader_too_many_is_answered_and_the_longest_idle_one_leaves(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    if limit == "readers":
        monkeypatch.setattr(server, "READERS_MAX", 2)
    else:
        monkeypatch.setattr(resource, "getrlimit", lambda _kind: (4, 4))

    async def story() -> None:
        async with scene(tmp_path) as stage:
            first, second = await reader(stage), await reader(stage)
            await first.ask(AcceptedRequest())
            third = await reader(stage)
            assert stage.server.counters["too_many_readers"] == 1
            assert await second.closed()
            for each in (first, third):
                assert await each.ask(AcceptedRequest()) == AcceptedSlot(0)

    play(story())


def test_a_reader_that_catches_up_needs_a_place(tmp_path: Path) -> None:
    async def story() -> None:
        async with scene(tmp_path) as stage:
            first, second = await reader(stage), await reader(stage)
            await first.entries(1)
            assert isinstance(await second.ask(CatchupRequest("test", 1)), AskOther)
            assert await second.closed()

    play(story())


def test_readers_above_the_rate_wait_and_nobody_else_does(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "BARRIERS_PER_S_MAX", 0.001)

    async def story() -> None:
        async with scene(tmp_path) as stage:
            eager = await reader(stage)
            eager.writer.write(frame(WHO, Channel.CATCHUP, encode_body(AcceptedRequest())))
            waiting = asyncio.create_task(eager.receive())
            await reader(stage)
            await (await stage.follower()).entries(1)
            assert not waiting.done()
            waiting.cancel()
            await asyncio.wait([waiting])

    play(story())


def test_no_more_connections_wait_than_get_their_turn_in_time(tmp_path: Path) -> None:
    """The kernel of a node repeats a dropped attempt after a second, which leaves one more."""

    async def story() -> None:
        async with scene(tmp_path) as stage:
            assert stage.server._acceptor is not None
            listening = stage.server._acceptor._listening
            info = listening.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 32)
            (backlog,) = struct.unpack_from("I", info, 28)  # tcpi_sacked
            assert 0 < backlog / GREETINGS_PER_S < CONNECT_S - 1

    play(story())


def test_the_limits_of_readers_fit_their_deadlines() -> None:
    assert server.READERS_MAX / server.BARRIERS_PER_S_MAX < ANSWER_DEADLINE_S
    assert 10_000 / GREETINGS_PER_S < KEEP_S < server.IDLE_S
