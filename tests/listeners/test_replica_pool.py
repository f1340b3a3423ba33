"""Listeners of one event loop that share a replica."""

from __future__ import annotations

import asyncio
import random
from contextlib import AsyncExitStack
from functools import partial

import anyio
import pytest

from tests.helpers.credentials import folder
from tests.listeners.backbone import Backbone, make_cluster
from tests.listeners.workload import put, workload
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.stream import roster
from trex_paxos.listeners import ListenerOptions, SlotChanges, open_listener
from trex_paxos.listeners.listener import Listener, ListenerStoppedError
from trex_paxos.listeners.replica_pool import _running

pytestmark = pytest.mark.anyio

DEADLINE_S = 90


@pytest.fixture
async def backbone(monkeypatch):
    monkeypatch.setattr(roster, "REPORT_MS_MIN", 60)
    made = Backbone(make_cluster())
    try:
        async with made.serving(heartbeat_s=0.02):
            yield made
    finally:
        made.close()


def following(backbone, name, **arguments):
    cluster = backbone.cluster
    return open_listener(cluster, folder(cluster, "listener"), name=name, **arguments)


async def test_they_follow_once_and_each_reports(backbone):
    backbone.append(*workload(random.Random(1), 60))
    async with AsyncExitStack() as stack:
        many = [await stack.enter_async_context(following(backbone, f"n{n}")) for n in range(20)]
        (follower,) = {each._replica for each in many}
        for each in many:
            await each.wait_ready(DEADLINE_S)
        follows = [each.changes() for each in many]
        slot = backbone.append(put("a", "1"))
        with anyio.fail_after(DEADLINE_S):
            told = [await anext(each) for each in follows]
        assert {id(each) for each in told} == {id(told[0])}, "told of it with the same object"
        assert isinstance(told[0], SlotChanges) and told[0].slot == slot
        assert len({id(each.state) for each in many}) == 1
        names = {each.name for each in many}
        await backbone.until(lambda: names <= {report.name for report in backbone.reports})
        assert {report.instance for report in backbone.reports} == {follower.source.instance}
        assert many[0].status.listeners_known == 20
    assert not _running[asyncio.get_running_loop()], "nothing is left of it"


async def test_one_that_is_closed_ends_nothing_but_its_own(backbone):
    async def waits(listener):
        with pytest.raises(ListenerStoppedError, match="listener goes was closed"):
            await listener.wait_applied(1 << 40, DEADLINE_S)

    async with following(backbone, "stays") as stays, anyio.create_task_group() as tasks:
        async with following(backbone, "goes") as goes:
            assert goes._replica is stays._replica
            mine = goes.changes()
            tasks.start_soon(waits, goes)
            await backbone.until(lambda: any(each.name == "goes" for each in backbone.reports))
        with pytest.raises(StopAsyncIteration):
            await anext(mine)
        await backbone.until(lambda: any(each.leaving for each in backbone.reports))
        await stays.wait_applied(backbone.append(put("a", "1")), DEADLINE_S)
        assert stays.status.listeners_known == 1


async def test_one_that_is_closed_while_it_reads_disturbs_no_other(backbone):
    async with following(backbone, "stays") as stays, anyio.create_task_group() as tasks:
        await stays.wait_ready(DEADLINE_S)
        backbone.accepted = backbone.tip + 1

        async def read(listener, *, ends):
            if ends:
                assert await listener.barrier(DEADLINE_S) == backbone.tip
            else:
                with pytest.raises(ListenerStoppedError):
                    await listener.barrier(DEADLINE_S)

        async with following(backbone, "goes") as goes:
            tasks.start_soon(partial(read, stays, ends=True))
            tasks.start_soon(partial(read, goes, ends=False))
            await backbone.until(lambda: "was not applied" in stays._replica.barrier.missing())
        await stays.wait_applied(backbone.append(put("a", "1")), DEADLINE_S)


async def test_the_first_may_leave_before_the_others(backbone):
    async with AsyncExitStack() as later:
        async with following(backbone, "first") as first:
            second = await later.enter_async_context(following(backbone, "second"))
            assert first._replica is second._replica
        await second.wait_applied(backbone.append(put("a", "1")), DEADLINE_S)
        third = await later.enter_async_context(following(backbone, "third"))
        await third.wait_applied(backbone.tip, DEADLINE_S)


async def test_who_comes_later_may_read_from_where_the_others_began(backbone):
    async with following(backbone, "early") as early:
        last = backbone.append(*(put(f"k{n}", "1") for n in range(5)))
        await early.wait_applied(last, DEADLINE_S)
        async with following(backbone, "late") as late:
            assert late.applied == last and late.ready == early.ready
            assert late.ring == early.ring
            changes = late.changes(since=last - 2)
            assert [(await anext(changes)).slot for _ in range(2)] == [last - 1, last]


@pytest.mark.parametrize(
    "arguments",
    [{"seed": 1}, {"options": ListenerOptions(helps=False)}, {"keep": lambda _: True}],
    ids=["seed", "options", "keep"],
)
async def test_who_wants_something_else_has_a_follower_of_its_own(backbone, arguments, tmp_path):
    async with (
        following(backbone, "a") as a,
        following(backbone, "b", **arguments) as b,
        following(backbone, "a") as twin,
        following(backbone, "c", directory=tmp_path) as stored,
    ):
        assert len({each._replica for each in (a, b, twin, stored)}) == 4


async def test_what_stops_the_follower_stops_each_of_them(backbone):
    ended = []

    async def follow(name):
        async with following(backbone, name) as listener:
            ended.append(listener)
            await anyio.sleep_forever()

    async def expect_failure(name):
        with pytest.raises(OSError, match="the disk is gone"):
            await follow(name)

    async with anyio.create_task_group() as tasks:
        for name in ("a", "b", "c"):
            tasks.start_soon(expect_failure, name)
        with anyio.fail_after(DEADLINE_S):
            while len(ended) < 3:
                await anyio.lowlevel.checkpoint()
        follower = ended[0]._replica

        def fail():
            raise OSError("the disk is gone")

        follower.source.take = fail
        follower.source.wake()
    async with following(backbone, "a") as again:
        await again.wait_ready(DEADLINE_S)


async def test_who_comes_just_after_the_end_follows_anew(backbone):
    """The others have not left yet."""
    late, ready, followers = [], [], []

    async def come(name):
        async with following(backbone, name) as listener:
            await listener.wait_ready(DEADLINE_S)
            ready.append(name)

    class First:
        """Hears of the end before the others."""

        def moved(self, *, plans_changed):
            pass

        def ended(self, failure):
            if failure is not None and not late:
                late.append("late")
                tasks.start_soon(come, *late)

    def fail():
        raise OSError("the disk is gone")

    async def follow():
        async with following(backbone, "a") as listener:
            followers.append(listener._replica)
            followers[0]._sharing.listeners = {First(): True, **followers[0]._sharing.listeners}
            followers[0].source.take = fail
            followers[0].source.wake()
            await anyio.sleep_forever()

    async with anyio.create_task_group() as tasks:
        with pytest.raises(OSError, match="the disk is gone"):
            await follow()
    assert ready == late == ["late"]
    with anyio.fail_after(DEADLINE_S):
        async with Listener("later", None, followers[0]).running():
            await anyio.sleep_forever()  # the block is cancelled


async def test_a_start_that_fails_fails_for_all_who_wait_for_it(backbone, tmp_path):
    async def follow(name):
        with pytest.raises(ConfigError):
            async with open_listener(backbone.cluster, tmp_path, name=name):
                pytest.fail("it has no credentials")

    async with anyio.create_task_group() as tasks:
        for name in ("a", "b"):
            tasks.start_soon(follow, name)
