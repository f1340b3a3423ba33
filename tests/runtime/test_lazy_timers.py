"""Lazy timers fire when the loop is awake anyway, and otherwise at their latest time."""

from __future__ import annotations

import asyncio

import anyio
import pytest

from trex_paxos.runtime.aio import lazy_timers
from trex_paxos.runtime.aio.lazy_timers import LazyTimer, run_due_timers, sleep_about

pytestmark = pytest.mark.anyio


async def test_a_wake_up_fires_only_the_timers_whose_time_has_come_and_each_once():
    fired = []
    timers = [
        LazyTimer(after_s, 600, lambda name=name: fired.append(name))
        for name, after_s in (("due", -1), ("cancelled", -1), ("later", 300))
    ]
    timers[1].cancel()
    run_due_timers()
    run_due_timers()
    timers[2].cancel()
    assert fired == ["due"]


async def test_without_a_wake_up_a_timer_fires_at_its_latest_time_and_takes_others_along():
    other = asyncio.Event()
    LazyTimer(0, 600, other.set)
    with anyio.fail_after(60):
        await sleep_about(0.01)
    assert other.is_set()


async def test_an_event_ends_a_sleep():
    over = asyncio.Event()
    asyncio.get_running_loop().call_soon(over.set)
    with anyio.fail_after(60):
        await sleep_about(600, over)
    assert over.is_set()


async def test_cancelled_timers_do_not_pile_up():
    for _ in range(100):
        LazyTimer(0, 600, pytest.fail).cancel()
    assert len(lazy_timers._timers[asyncio.get_running_loop()]) <= 2
