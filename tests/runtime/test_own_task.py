"""A block that begins in one asyncio task and ends in another, and what leaves it."""

from __future__ import annotations

import asyncio
import gc
import os

import anyio
import anyio.lowlevel
import pytest

from trex_paxos.runtime.aio.own_task import in_own_task

pytestmark = pytest.mark.anyio


class Work:
    """What is open: a task group with one task, which can be made to fail."""

    def __init__(self) -> None:
        self.fail = anyio.Event()
        self.ended = ""

    @in_own_task
    async def open(self):
        try:
            async with anyio.create_task_group() as group:
                group.start_soon(self._work)
                yield self
                await anyio.sleep(0.01)
                self.ended = "in order"
                group.cancel_scope.cancel()
        finally:
            self.ended = self.ended or "at once"

    async def _work(self) -> None:
        await self.fail.wait()
        raise LookupError("the work failed")


async def test_a_block_may_begin_in_one_task_and_end_in_another():
    work = Work()
    manager = work.open()
    with anyio.fail_after(5):  # a scope around the beginning alone
        assert await manager.__aenter__() is work
    await asyncio.create_task(manager.__aexit__(None, None, None))
    assert work.ended == "in order"


async def test_a_manager_from_before_a_fork_is_closed_by_the_child_that_enters_it(monkeypatch):
    work = Work()
    with monkeypatch.context() as in_parent:
        in_parent.setattr(os, "getpid", os.getppid)
        manager = work.open()
    async with manager:
        pass
    assert work.ended == "in order"


async def test_a_block_may_be_entered_again_but_not_while_it_is_open():
    work = Work()
    manager = work.open()
    with pytest.raises(TypeError):
        work.open(1)
    for _ in range(3):
        work.ended = ""
        async with manager as opened:
            assert opened is work and not work.ended
            with pytest.raises(RuntimeError, match=r"this open\(\) is already in use"):
                await manager.__aenter__()
        assert work.ended == "in order"


@pytest.mark.parametrize("error", [KeyError("mine"), SystemExit(3), KeyboardInterrupt()])
async def test_what_a_block_raises_leaves_it_unchanged(error):
    work = Work()
    with pytest.raises(type(error)) as caught:
        async with work.open():
            raise error
    assert caught.value is error and work.ended == "in order"


async def test_a_failure_cancels_the_block_and_is_raised_at_its_end():
    work = Work()
    with pytest.raises(LookupError, match="the work failed"):  # noqa: PT012 - from inside the block
        async with work.open():
            work.fail.set()
            await anyio.sleep_forever()
    await anyio.lowlevel.checkpoint()  # nothing of the cancellation is left
    task = asyncio.current_task()
    assert task is not None and task.cancelling() == 0


async def test_a_failure_that_finds_the_block_at_its_end_is_raised_too():
    work = Work()
    with pytest.raises(LookupError):  # noqa: PT012 - from inside the block
        async with work.open():
            work.fail.set()
            while not work.ended:
                await asyncio.sleep(0)
    await anyio.lowlevel.checkpoint()


async def test_a_failure_is_raised_in_the_task_that_ends_the_block():
    work = Work()
    manager = work.open()
    await asyncio.create_task(manager.__aenter__())
    work.fail.set()
    with pytest.raises(LookupError):
        await manager.__aexit__(None, None, None)


async def test_a_deadline_ends_the_block_at_once():
    work = Work()
    with anyio.move_on_after(0.01) as scope:
        async with work.open():
            await anyio.sleep_forever()
    assert scope.cancelled_caught and work.ended == "at once"


async def test_a_deadline_that_comes_while_the_block_ends_is_kept():
    work = Work()
    with anyio.CancelScope() as scope:
        async with work.open():
            asyncio.get_running_loop().call_soon(scope.cancel)
    assert scope.cancelled_caught and work.ended == "at once"


async def test_a_cancelled_task_ends_the_block_and_stays_cancelled():
    work = Work()

    async def use() -> None:
        async with work.open():
            await asyncio.Event().wait()

    task = asyncio.create_task(use())
    while not work.fail.statistics().tasks_waiting:
        await asyncio.sleep(0)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert work.ended == "at once"


async def test_a_cancelled_block_runs_nothing_that_follows_the_yield():
    """That is where a voter hands over, which a simulated crash must not do."""
    steps = []

    @in_own_task
    async def opened():
        try:
            yield
            steps.append("orderly end")
        finally:
            steps.append("clean-up")

    with anyio.CancelScope() as scope:
        async with opened():
            scope.cancel()
            await anyio.sleep_forever()
    assert steps == ["clean-up"]


async def test_what_cannot_be_opened_raises_why():
    @in_own_task
    async def broken():
        raise FileNotFoundError("no cluster file")
        yield

    with pytest.raises(FileNotFoundError, match="no cluster file"):
        async with broken():
            pytest.fail("it was opened")


async def test_a_deadline_while_opening_is_kept():
    @in_own_task
    async def slow():
        await anyio.sleep_forever()
        yield

    with anyio.move_on_after(0.01) as scope:
        async with slow():
            pytest.fail("it was opened")
    assert scope.cancelled_caught


async def test_what_fails_because_it_is_cancelled_is_not_logged():
    @in_own_task
    async def slow():
        try:
            await anyio.sleep_forever()
        except asyncio.CancelledError:
            raise LookupError from None
        yield

    logged = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: logged.append(context))
    with anyio.move_on_after(0.01):
        async with slow():
            pytest.fail("it was opened")
    gc.collect()
    assert not logged


def test_a_block_ends_with_its_event_loop():
    work = Work()
    manager = work.open()

    async def begin() -> None:
        await manager.__aenter__()

    async def end() -> None:
        await manager.__aexit__(None, None, None)

    asyncio.run(begin())
    assert work.ended == "at once"
    asyncio.run(end())  # nothing is left to do


async def test_a_block_cannot_end_in_another_event_loop():
    manager = Work().open()
    async with manager:
        with pytest.raises(RuntimeError, match="entered in another event loop"):
            await anyio.to_thread.run_sync(anyio.run, manager.__aexit__, None, None, None)
