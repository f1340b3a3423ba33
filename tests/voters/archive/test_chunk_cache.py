"""The chunk cache: one read of the journal serves all requests for the same chunk."""

from __future__ import annotations

import asyncio

from tests.voters.archive.scenes import scene
from trex_paxos.voters.archive import answers, chunk_cache

CHUNK = (b"before", (b"value",) * chunk_cache.KEPT_SLOTS_MIN, b"after")


async def test_a_crowd_costs_one_reading_of_each_chunk(tmp_path, monkeypatch):
    read, take = [], answers._take
    monkeypatch.setattr(answers, "_take", lambda *given: read.append(given[1]) or take(*given))
    async with scene(tmp_path) as stage:
        for _ in range(200):
            stage.voter.fix(3)
        crowd = [await stage.follower() for _ in range(8)]
        await asyncio.gather(*(each.follow(stage.voter, 1) for each in crowd))
        assert read == [1, 513]
        stage.voter.fix(2)
        await crowd[0].follow(stage.voter, 1)
        assert read == [1, 513, 601], "a kept chunk hides nothing that came later"
        assert len((await crowd[0].entries(1, bytes_max=1)).values) == 1


async def test_when_the_reader_is_cancelled_the_next_one_reads():
    kept, begun = chunk_cache.Chunks(), asyncio.Event()

    async def hangs():
        begun.set()
        await asyncio.Event().wait()

    async def reads():
        return CHUNK

    first, second = (asyncio.create_task(kept.get(1, each)) for each in (hangs, reads))
    await begun.wait()
    first.cancel()
    assert await second == CHUNK


async def test_what_is_kept_is_bounded_in_bytes_and_time(monkeypatch):
    monkeypatch.setattr(chunk_cache, "KEPT_BYTES_MAX", sum(map(len, CHUNK[1])))
    monkeypatch.setattr(chunk_cache, "KEPT_S", 0)
    kept, read = chunk_cache.Chunks(), []

    async def reads():
        read.append(key)
        return CHUNK

    for key in (1, 1, 2, 2):
        await kept.get(key, reads)
    later = asyncio.Event()
    asyncio.get_running_loop().call_later(0.001, later.set)  # timers run in order
    await later.wait()
    for key in (3, 3, 1):
        await kept.get(key, reads)
    assert read == [1, 2, 2, 3, 1]
