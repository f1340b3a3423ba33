"""Time limits in a task that is cleaning up after a cancellation."""

from __future__ import annotations

import asyncio

import pytest

from trex_paxos.runtime.aio.time_limits import time_limit

pytestmark = pytest.mark.anyio


async def outcome(work, *, is_cancelled):
    """How ``work`` ends in a task of its own, which may have been cancelled before."""

    async def run():
        if is_cancelled:
            asyncio.current_task().cancel()
            with pytest.raises(asyncio.CancelledError):
                await asyncio.Event().wait()
        try:
            return await work()
        except (TimeoutError, asyncio.CancelledError) as error:
            return type(error)

    return await asyncio.create_task(run())


@pytest.fixture(params=[False, True], ids=["running", "cancelled"])
def is_cancelled(request):
    return request.param


async def test_a_limit_that_expires_raises_a_timeout(is_cancelled):
    async def work():
        async with time_limit(0):
            await asyncio.Event().wait()

    assert await outcome(work, is_cancelled=is_cancelled) is TimeoutError


async def test_a_limit_can_be_set_later(is_cancelled):
    async def work():
        async with time_limit(None) as limit:
            limit.reschedule(asyncio.get_running_loop().time())
            await asyncio.Event().wait()

    assert await outcome(work, is_cancelled=is_cancelled) is TimeoutError


@pytest.mark.parametrize("limit_s", [0, 60])
async def test_a_new_cancellation_is_passed_on_even_if_the_limit_expires_too(is_cancelled, limit_s):
    async def work():
        async with time_limit(limit_s):
            asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)
            await asyncio.Event().wait()

    assert await outcome(work, is_cancelled=is_cancelled) is asyncio.CancelledError


async def test_awaiting_a_cancelled_future_is_no_timeout(is_cancelled):
    async def work():
        future = asyncio.get_running_loop().create_future()
        future.cancel()
        async with time_limit(60):
            await future

    assert await outcome(work, is_cancelled=is_cancelled) is asyncio.CancelledError
