"""One-shot events, and the deadlines of their waiters."""

from __future__ import annotations

import asyncio

import anyio
import pytest

from trex_paxos.client.driver.deadlines import Deadlines, OneShot


@pytest.fixture
def deadlines():
    return Deadlines()


def after(seconds):
    return asyncio.get_running_loop().time() + seconds


async def test_all_who_wait_go_on_when_it_happens(deadlines):
    once = OneShot()
    async with anyio.create_task_group() as group:
        for _ in range(3):
            group.start_soon(once.wait, deadlines, after(60))
        await asyncio.sleep(0)
        assert not once.is_set()
        once.set()
    await once.wait(deadlines, after(60))
    assert once.is_set()


async def test_each_waits_for_its_own_time(deadlines):
    once = OneShot()
    await once.wait(deadlines, after(0))
    await once.wait(deadlines, after(-1))
    assert not once.is_set()
    with anyio.move_on_after(0.01) as scope:
        await once.wait(deadlines, after(60))
    assert scope.cancelled_caught
    assert once._waiting == [], "who gave up is forgotten"
    assert not deadlines.ends


async def test_one_timer_serves_deadlines_in_any_order(deadlines):
    now = after(0)
    never, late, second, first = (
        deadlines.future(now + s) for s in (float("inf"), 600, 0.02, 0.01)
    )
    await asyncio.wait_for(second, 30)
    assert (first.done(), late.done(), never.done()) == (True, False, False)
