"""A read replica waits for the next change of its service."""

import asyncio

import anyio.lowlevel
import pytest

from tests.add_ons.service.listener.stage import Pair, pretended
from tests.listeners.workload import put
from trex_paxos.listeners import DeadlineError, ListenerStoppedError


async def test_a_change_ends_the_wait_whether_it_comes_before_or_after_its_start():
    async with pretended(Pair) as voters, voters.read_replica() as replica:
        await replica.wait_ready()
        seen = replica.applied
        await replica.wait_applied(slot := voters.call("bump"))
        assert await replica.wait_changed(seen, 0) == slot
        waiting = asyncio.create_task(replica.wait_changed(slot))
        await anyio.lowlevel.checkpoint()
        assert not waiting.done()
        assert voters.call("bump") == await waiting
        assert replica.local.both() == (2, 2)


async def test_a_write_of_a_key_is_no_change_of_the_service():
    async with pretended(Pair) as voters, voters.read_replica() as replica:
        await replica.wait_applied(seen := voters.call("bump"))
        await replica.wait_applied(voters.fix(put("a", "b").command))
        assert "a" in replica.state.config
        with pytest.raises(DeadlineError, match=f"has not changed since slot {seen}"):
            await replica.wait_changed(seen, 0.01)


async def test_a_snapshot_is_a_change():
    async with pretended(Pair) as voters, voters.read_replica() as replica:
        await replica.wait_applied(seen := voters.call("bump"))
        slot = voters.call("bump")
        voters.cut_log()
        await replica.wait_applied(slot)
        assert replica.counters["resets"] == 1
        assert await replica.wait_changed(seen, 0) == slot


async def test_closing_ends_the_wait_and_is_no_change():
    async with pretended(Pair) as voters:
        async with voters.read_replica() as replica:
            await replica.wait_applied(seen := voters.call("bump"))
            await replica.wait_applied(voters.fix(put("a", "b").command))
            waiting = asyncio.create_task(replica.wait_changed(seen))
            await anyio.lowlevel.checkpoint()
        with pytest.raises(ListenerStoppedError, match="closed"):
            await waiting
