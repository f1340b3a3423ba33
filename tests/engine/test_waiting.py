"""``wait_changed`` and local queries, for asyncio and for threads."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from tests.core.engine.group import Tape, serving
from tests.engine import test_blocking
from tests.engine.test_open_engine import TICK_S, Storage, alone
from tests.helpers.waiting import SOON_S
from trex_paxos.engine import (
    EngineFailedError,
    MemoryNetwork,
    OutcomeUnknown,
    Unavailable,
    open_engine,
)

NEVER = 1 << 40


async def test_a_waiter_gets_the_new_slot_or_its_own_at_the_deadline():
    async with alone(Storage()) as voter:
        await voter.submit(b"a", SOON_S)
        slot = voter.status().applied
        assert await voter.wait_changed(0, 0) >= slot
        assert await voter.wait_changed(NEVER, 0.01) == NEVER
        cancelled, *waiters = (
            asyncio.create_task(voter.wait_changed(slot, SOON_S)) for _ in range(100)
        )
        await asyncio.sleep(0)
        cancelled.cancel()
        await voter.submit(b"b", SOON_S)
        assert all(slot < each <= voter.status().applied for each in await asyncio.gather(*waiters))
        with pytest.raises(TypeError, match="slot must be an int"):
            await voter.wait_changed(None)
        with pytest.raises(ValueError, match="deadline_s"):
            await voter.wait_changed(0, -1)


async def test_the_install_of_a_snapshot_wakes_a_waiter():
    group, memory, storage = serving(1), MemoryNetwork(), Storage()
    group.submit(1, b"a")
    group.close(1)
    storage.records, machine = group.disks[1], Tape()
    async with (
        # Without ticks, voter 1 is never elected, so no slot follows its snapshot.
        open_engine(Tape(), storage, memory.endpoint(1), tick_s=SOON_S),
        open_engine(machine, Storage(2), memory.endpoint(2), tick_s=TICK_S) as joining,
    ):
        assert await joining.wait_changed(0, 20) == group[1].applied
        assert machine.data == b"a"


@pytest.mark.parametrize("error", [Unavailable, EngineFailedError])
async def test_a_waiter_raises_when_the_voter_ends(error):
    storage = Storage()
    with suppress(EngineFailedError, OutcomeUnknown):
        async with alone(storage) as voter:
            waiter = asyncio.create_task(voter.wait_changed(NEVER, SOON_S))
            await voter.submit(b"a", SOON_S)
            if error is EngineFailedError:
                storage.error = OSError("no disk")
                await voter.submit(b"b", SOON_S)
    with pytest.raises(error):
        await waiter
    with pytest.raises(Unavailable):
        await voter.wait_changed(0)


def test_threads_miss_no_change_and_read_without_a_majority():
    def follow(voter):
        slot = voter.status().applied
        while len(voter.query(b"", SOON_S, read="local")) < 20:
            before, slot = slot, voter.wait_changed(slot, SOON_S)
            assert slot > before

    with ThreadPoolExecutor(8) as threads, test_blocking.cluster(2, (1, 2)) as voters:
        one, two = voters.values()
        two.query(b"", SOON_S)
        followers = threads.map(follow, [two] * 8)
        for count in range(1, 21):
            one.submit(b"a", SOON_S)
            assert len(two.query(b"", SOON_S, read="local", at_least=one.status().applied)) == count
        list(followers)
        one.close()
        assert two.query(b"", SOON_S, read="local") == b"a" * 20
        with pytest.raises(Unavailable, match="needs slot"):
            two.query(b"", 0.01, read="local", at_least=NEVER)
