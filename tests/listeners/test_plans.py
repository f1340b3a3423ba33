"""Plans at a listener: which members get a write, and which ranges its node must fetch."""

from __future__ import annotations

import anyio
import anyio.to_thread
import pytest

from tests.helpers.credentials import folder
from tests.listeners.backbone import DEADLINE_S, QUICK, backbone, following  # noqa: F401
from tests.listeners.workload import engine, put
from trex_paxos.core.metadata.commands import ConfigDelete, MemberJoin, MemberLeave
from trex_paxos.core.metadata.plans import Plan, fetched_key, plan_text
from trex_paxos.core.metadata.rings.ring import TOKEN_MAX, Move
from trex_paxos.listeners import BlockingListener, NotReadyError

TO_B = Plan("join", "started", (Move(0, TOKEN_MAX, ("a",), ("b",)),), member="b")


async def test_a_node_is_told_once_what_it_must_fetch_now(backbone):  # noqa: F811 - the fixture
    past = backbone.append(put(TO_B.key, plan_text(TO_B)), engine(ConfigDelete(TO_B.key)))
    told = []

    async def fetch(listener):
        async for plan in listener.fetches():
            assert plan.fetches("b") == TO_B.moves
            told.append(plan.slot)

    def write(key, value):
        slot = backbone.append(put(key, value))
        backbone.stream(slot, slot)
        return slot

    async with following(backbone, "b") as listener, anyio.create_task_group() as group:
        group.start_soon(fetch, listener)
        await listener.wait_applied(past, DEADLINE_S)
        first = write(TO_B.key, plan_text(TO_B))
        await backbone.until(lambda: told == [first])
        write("ring-plans/c", "another one")
        write(fetched_key(listener.plans[0], "b"), "")
        again = write(TO_B.key, plan_text(TO_B))
        await backbone.until(lambda: told == [first, again])
        last = write(fetched_key(listener.plans[0], "b"), "")
        await listener.wait_applied(last, DEADLINE_S)
        group.cancel_scope.cancel()
    async with following(backbone, "b") as listener:
        await listener.wait_ready(DEADLINE_S)
        with anyio.move_on_after(0.1):
            await fetch(listener)
    assert told == [first, again], "it has said that it has these"


async def test_a_quiet_cluster_does_not_keep_a_restarted_node_waiting(backbone, tmp_path):  # noqa: F811
    slot = backbone.append(
        engine(MemberJoin("a")),
        engine(MemberJoin("b", state="joining")),
        put(TO_B.key, plan_text(TO_B)),
    )
    async with following(backbone, "b", directory=tmp_path) as listener:
        await listener.wait_stored(slot, DEADLINE_S)
    async with following(backbone, "b", directory=tmp_path) as listener:
        assert listener.applied == slot and not listener.ready
        with pytest.raises(NotReadyError, match="Call wait_ready"):
            listener.writers("key")
        with pytest.raises(NotReadyError, match="has not caught up"):
            listener.owners("key")
        with anyio.fail_after(DEADLINE_S):
            plan = await anext(listener.fetches())
        assert plan.slot == slot and listener.writers("key") == ("a", "b")
        await listener.wait_applied(backbone.append(engine(MemberLeave("b"))), DEADLINE_S)
        assert listener.writers("key") == ("a",), "a plan may outlive its member"


async def test_a_program_with_threads_knows_the_plans_too(backbone):  # noqa: F811 - the fixture
    backbone.append(
        engine(MemberJoin("a")),
        engine(MemberJoin("b", state="joining")),
        put(TO_B.key, plan_text(TO_B)),
    )

    def use():
        place = backbone.cluster, folder(backbone.cluster, "listener")
        with BlockingListener(*place, name="b", options=QUICK) as listener:
            listener.wait_ready(DEADLINE_S)
            (plan,) = listener.plans
            assert next(listener.fetches()) == plan
            assert listener.writers("key") == ("a", "b")

    await anyio.to_thread.run_sync(use)
