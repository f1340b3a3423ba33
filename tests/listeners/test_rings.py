"""Named rings at a listener: owners, plans and writers, through restarts and jumps."""

from __future__ import annotations

import anyio
import anyio.to_thread
import pytest

from tests.helpers.credentials import folder
from tests.listeners.backbone import DEADLINE_S, QUICK, backbone, following  # noqa: F401
from tests.listeners.workload import (
    cut_snapshot,
    engine,
    put,
)
from trex_paxos.core.metadata.commands import ConfigDelete, LevelRaise, MemberJoin, MemberLeave
from trex_paxos.core.metadata.plans import Plan, plan_text
from trex_paxos.core.metadata.rings.ring import TOKEN_MAX, Move
from trex_paxos.listeners import BlockingListener, NoRingError

TO_2 = Plan("join", "started", (Move(0, TOKEN_MAX, ("cache/1",), ("cache/2",)),), member="cache/2")
TWO_RINGS = (
    engine(LevelRaise(5)),
    put("ring/cache/prefix", "cache/"),
    engine(MemberJoin("a")),
    engine(MemberJoin("cache/1")),
    engine(MemberJoin("cache/2", state="joining")),
    put(TO_2.key, plan_text(TO_2)),
)


def assert_apart(listener):
    assert list(listener.rings) == ["cache"] and "cache" in listener.rings
    assert listener.rings["cache"].replicas("k") == ("cache/1",)
    assert listener.ring.replicas("k") == listener.writers("k") == ("a",)
    assert listener.rings["default"] is listener.ring
    assert listener.writers("k", ring="cache") == ("cache/1", "cache/2")
    assert listener.plans == () and listener.plans_of("cache")[0].moves == TO_2.moves
    assert listener.rings.get("cash") is None and "cash" not in listener.rings
    for ask in (listener.rings.__getitem__, listener.plans_of):
        with pytest.raises(NoRingError, match=r"^there is no ring 'cash' .*: cache\)\. Create it"):
            ask("cash")
    with pytest.raises(NoRingError):
        listener.writers("k", ring="cash")


async def test_each_ring_has_its_own_owners_plans_and_writers(backbone):  # noqa: F811
    backbone.append(*TWO_RINGS)
    async with following(backbone, "cache/2") as listener:
        await listener.wait_ready(DEADLINE_S)
        assert_apart(listener)
        with anyio.fail_after(DEADLINE_S):
            assert (await anext(listener.fetches())).member == "cache/2"


async def test_a_program_with_threads_has_the_rings_too(backbone):  # noqa: F811
    backbone.append(*TWO_RINGS)

    def use():
        place = backbone.cluster, folder(backbone.cluster, "listener")
        with BlockingListener(*place, name="b", options=QUICK) as listener:
            listener.wait_ready(DEADLINE_S)
            assert_apart(listener)

    await anyio.to_thread.run_sync(use)


async def test_rings_come_and_go_while_it_runs(backbone):  # noqa: F811
    async def add(*values):
        first, last = backbone.tip + 1, backbone.append(*values)
        backbone.stream(first, last)
        await listener.wait_applied(last, DEADLINE_S)

    async with following(backbone) as listener:
        await listener.wait_ready(DEADLINE_S)
        rings = listener.rings
        assert not rings
        await add(*TWO_RINGS)
        assert_apart(listener)
        await add(engine(MemberLeave("cache/1")), engine(MemberLeave("cache/2")))
        assert rings["cache"].owner("k") is None
        await add(engine(ConfigDelete("ring/cache/prefix")), engine(MemberJoin("cache/1")))
        assert not rings and set(listener.ring.replicas("k")) == {"a", "cache/1"}
        await add(put("ring/cache/prefix", "c2/"), engine(MemberJoin("c2/1")))
        assert rings["cache"].replicas("k") == ("c2/1",)


async def test_a_plan_from_before_a_ring_brings_no_other_members_into_it(backbone):  # noqa: F811
    left = Plan("leave", "started", (Move(0, TOKEN_MAX, ("cache/0",), ("a",)),), member="cache/0")
    backbone.append(put(left.key, plan_text(left)), *TWO_RINGS[:4])
    async with following(backbone) as listener:
        await listener.wait_ready(DEADLINE_S)
        assert listener.writers("k", ring="cache") == ("cache/1",)


async def test_the_rings_are_there_after_a_jump_and_after_a_restart(backbone, tmp_path):  # noqa: F811
    first = backbone.append(engine(MemberJoin("cache/1")))
    async with following(backbone, directory=tmp_path) as listener:
        await listener.wait_stored(first, DEADLINE_S)
    last = backbone.append(engine(MemberLeave("cache/1")), *TWO_RINGS)
    cut_snapshot(backbone)
    for resets in (1, 0):
        async with following(backbone, directory=tmp_path) as listener:
            await listener.wait_ready(DEADLINE_S)
            assert_apart(listener)
            assert listener.counters["resets"] == resets
            owners = await listener.sql(
                "SELECT ring, member FROM ring_shares", at_least=last, deadline_s=DEADLINE_S
            )
            assert [*map(tuple, owners.rows)] == [("cache", "cache/1"), ("default", "a")]
