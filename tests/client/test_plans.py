"""Plans of the ring: concurrent operators and nodes, and refused steps."""

# ruff: noqa: F811 - fixtures are imported
from __future__ import annotations

import asyncio
from collections import Counter
from functools import partial

import anyio
import anyio.lowlevel
import msgspec
import pytest

from tests.client.clients import (
    client_of,
    here,  # noqa: F401
    wait_long_for_answers,
)
from tests.core.stream.reports import report
from tests.helpers.credentials import folder
from tests.voters import chaos
from tests.voters.here import SOON_S
from trex_paxos.client import wait_applied
from trex_paxos.client.plans import api as plans_module
from trex_paxos.client.plans import hand_run, view
from trex_paxos.core.metadata.commands import LEVEL
from trex_paxos.core.request_errors import Behind, NoQuorum, Rejected, Unavailable
from trex_paxos.core.stream.roster import Roster
from trex_paxos.core.wire.messages import AppliedWait
from trex_paxos.listeners import open_listener
from trex_paxos.voters import do, when
from trex_paxos.voters.server import listener_waits

ANYIO = pytest.mark.anyio
WITH_LISTENERS = pytest.mark.parametrize("here", ["archives"], indirect=True)


def test_each_range_is_held_by_all_its_owners_whatever_happens():
    counts = sum((chaos.play(seed) for seed in range(8)), Counter())
    assert min(counts[each] for each in ("join", "move", "run", "cancel", "deaths")) > 0


def test_a_large_cluster_looks_at_the_members_near_by_only(monkeypatch):
    monkeypatch.setattr(hand_run, "ALL_MAX", 0)
    for seed in (20060, 20115, 20116):
        chaos.play(seed, level=2)


@pytest.mark.long
def test_each_range_is_held_by_all_its_owners_for_long():
    for seed in range(1000, 1600):
        chaos.play(seed)


# --- a real cluster


async def store(cluster, name, held, client):
    """A data node: it fetches what a plan moves to it, and says so."""
    async with open_listener(cluster, folder(cluster, "listener"), name=name) as listener:
        async for plan in listener.fetches():
            held.setdefault(name, []).extend(plan.fetches(name))
            assert await client.plans.fetched(plan, name)


@ANYIO
@WITH_LISTENERS
async def test_a_node_joins_once_it_has_its_data_and_one_leaves_once_others_have(here):
    held = {}
    async with client_of(here) as client, anyio.create_task_group() as group:
        for name in ("a", "b", "c", "d"):
            group.start_soon(store, here.cluster, name, held, client)
        for name in ("a", "b", "c"):
            await client.join(name, attributes={"role": "store"})
        await client.join("elsewhere")
        await client.update("elsewhere", state="draining")
        plan = await client.plans.join("d", attributes={"role": "store"})
        assert plan.gainers == ("d",) and not held
        assert "d" not in (await client.owner("key")).replicas
        with anyio.fail_after(SOON_S):
            done = await client.plans.run("d", where={"role": "store"})
        assert tuple(held["d"]) == plan.moves
        assert (await client.member("d")).updated_slot == done.slot
        leaving = await client.plans.leave("a")
        with anyio.fail_after(SOON_S):
            await client.plans.run("a", where={"role": "store"})
        assert await client.member("a") is None
        assert all(
            leaving.fetches(name) == tuple(held[name][-len(leaving.fetches(name)) :])
            for name in leaving.gainers
        )
        assert not await client.list("ring-")
        group.cancel_scope.cancel()


@ANYIO
@WITH_LISTENERS
async def test_who_waits_hears_who_is_behind(here, monkeypatch):
    wait_long_for_answers(monkeypatch)
    monkeypatch.setattr(wait_applied, "ASK_S", 0.2)
    async with client_of(here) as client:
        slot = (await client.join("a", zone="x", attributes={"role": "store"})).slot
        await client.join("b", state="down")
        with pytest.raises(Behind, match="a has not applied slot") as caught:
            await client.wait_applied(slot, deadline_s=0)
        assert caught.value.members == ("a",) and caught.value.retry_safe
        await client.wait_applied(slot, {"zone": "elsewhere"}, deadline_s=0)
        with pytest.raises(Rejected, match="No member has an attribute 'rôle'"):
            await client.wait_applied(slot, {"rôle": "store"})
        async with (
            open_listener(here.cluster, folder(here.cluster, "listener"), name="a"),
            anyio.create_task_group() as group,
        ):
            with anyio.fail_after(SOON_S):
                await client.wait_applied(slot, {"zone": "x", "role": "store"})
            group.start_soon(client.wait_applied, slot + 1000)
            await here.until(lambda: any(map(waits_at, here.running.values())))
            await client.leave("a")  # it is not waited for any more


@ANYIO
async def test_a_plan_goes_on_when_a_leader_dies(here, monkeypatch):
    async def applied(*_, **__):
        """Nobody listens here."""

    monkeypatch.setattr(plans_module, "wait_applied", applied)
    async with client_of(here) as client:
        await client.join("a")
        await client.plans.join("b")
        write, lost = client.txn, [NoQuorum("the leader died")]

        async def txn(**asked):
            if lost:
                raise lost.pop()
            return await write(**asked)

        async def wait_changed(*_, **__):
            await client.plans.fetched("b")
            raise NoQuorum("the next leader died")

        monkeypatch.setattr(client, "txn", txn)
        monkeypatch.setattr(client, "wait_changed", wait_changed)
        with anyio.fail_after(SOON_S):
            await client.plans.run("b")
        assert (await client.member("b")).state == "up" and not lost


def waits_at(voter):
    return len(voter._applied_waits)


@ANYIO
async def test_each_step_says_what_has_to_come_first(here):
    async with client_of(here) as client:
        plans = client.plans
        for number in range(4):
            await client.join(f"n{number}", tokens=(number * 100,))

        async def refused(step, why):
            with pytest.raises(Rejected, match=why):
                await step

        await refused(plans.start("n0"), "There is no plan for n0")
        await refused(plans.join("n0"), "n0 already has ranges of the ring")
        await refused(plans.leave("n9"), "There is no member n9")
        await refused(plans.move("n0", weight=200), "weight: must be 1 to 128")
        first = await plans.join("n4", tokens=(50,))
        assert await plans.join("n4", tokens=(50,)) == first, "it may be repeated"
        await client.leave("n4")
        first = await plans.join("n4", tokens=(50,))
        assert await client.member("n4") is not None, "it is there again"
        await refused(plans.move("n0"), "weight, zone or tokens")
        await refused(plans.leave("n4"), "another plan for n4: join.*trex ring cancel n4")
        await refused(plans.join("n4", weight=2), "n4 is a member already, with other values")
        await refused(plans.leave("n0"), "n0 has to wait: the plan for n4")
        async with anyio.create_task_group() as group:
            group.start_soon(partial(plans.leave, "n0", wait_s=SOON_S))
            leader = await here.leader()
            await here.until(lambda: len(leader._leadership.awaits) == 1)
            await plans.cancel("n4")  # now it is the turn of n0
        assert [each.member for each in await plans.list()] == ["n0"]
        await plans.cancel("n0")
        first = await plans.join("n4", tokens=(50,))
        await refused(plans.finish("n4"), "Start the plan for n4 first")
        await refused(plans.fetched("n4"), "is not started")
        second = await plans.start(first)
        assert await plans.start(first) == second == (await plans.list())[0]
        await refused(plans.finish("n4"), "still have to fetch ranges: n4")
        await refused(plans.fetched("n4", "n0"), "n0 gains no ranges")
        assert await plans.fetched(second, "n4")
        assert await plans.fetched("n4"), "it may be repeated"
        await client.update("n1", tokens=(40,))
        await refused(plans.finish("n4"), "ring has changed.*repeat its `trex ring join`")
        third = await plans.join("n4")
        assert third.step == "prepared" and not await plans.fetched(second, "n4")
        await refused(plans.start(first), "has changed meanwhile")
        assert await plans.waits_for("n4") == ("n4",)
        await plans.cancel("n4")
        assert await client.member("n4") is None, "it was there for the plan only"
        assert not await client.list("ring-")
        await client.leave("n1")
        await refused(plans.leave("n0"), "n0 is needed: 3 members have ranges")
        await client.put("ring-plans/n0", "by hand")
        await refused(plans.list(), "'ring-plans/n0' holds no plan")


@ANYIO
async def test_a_plan_goes_with_the_lease_of_its_member(here):
    async with client_of(here) as client:
        async with client.lease(10_000) as lease:
            await client.plans.join("a", lease=lease.id)
            await client.plans.start("a")
            await client.plans.fetched("a")
            assert len(await client.list("ring-")) == 2
        assert not await client.list("ring-")


@ANYIO
async def test_who_dies_while_it_leaves_has_not_left_by_its_plan(here, monkeypatch):
    monkeypatch.setattr(plans_module, "LOOK_S", 0.1)
    async with client_of(here) as client:
        for number in range(4):
            await client.join(f"n{number}")
        async with client.lease(10_000) as lease:
            await client.update("n0", lease=lease.id)
            await client.plans.leave("n0")
            await client.plans.start("n0")
            said = []

            async def run():
                with pytest.raises(Rejected, match=r"lease of n0 has ended.*enough copies"):
                    await client.plans.run("n0", waits=said.append)

            async with anyio.create_task_group() as group:
                group.start_soon(run)
                await here.until(lambda: len(said) > 0)
                await client.revoke(lease.id)
        assert said == ["Waiting for n1, n2 and n3 to fetch ranges"]


@ANYIO
@pytest.mark.parametrize(
    "by_hand",
    [
        lambda client: client.leave("n1"),
        lambda client: client.update("n1", state="joining"),
        lambda client: client.put("ring/replication_factor", "2"),
        lambda client: client.put("ring/spread", "none"),
    ],
    ids=["leave", "update", "factor", "spread"],
)
@pytest.mark.parametrize("level", ["old", "new"])
async def test_what_changes_the_ring_at_the_last_moment_is_noticed(
    here, monkeypatch, by_hand, level
):
    if level == "old":
        monkeypatch.setattr(hand_run, "NODES_LEVEL", LEVEL + 1)
    async with client_of(here) as client:
        for number in range(4):
            await client.join(f"n{number}", tokens=(number * 100,), zone="ab"[number // 2])
        await client.plans.join("n4", tokens=(50,), zone="b")
        await client.plans.start("n4")
        await client.plans.fetched("n4")
        write = client.txn

        async def too_late(**edit):
            monkeypatch.setattr(client, "txn", write)
            await by_hand(client)  # the ring was looked at, and is to be written now
            return await write(**edit)

        monkeypatch.setattr(client, "txn", too_late)
        with pytest.raises(Rejected, match="ring has changed"):
            await client.plans.finish("n4")
        assert (await client.member("n4")).state == "joining"


async def started_and_fetched(client, prepare, member):
    await prepare(member)
    await client.plans.start(member)
    await client.plans.fetched(member)


@ANYIO
async def test_what_places_no_data_does_not_hold_up_the_last_step(here, monkeypatch):
    async with client_of(here) as client:
        await client.txn(then=[do.join(f"n{number}") for number in range(5)])
        await started_and_fetched(client, client.plans.join, "new")
        write, lease, writes = client.txn, (await client.grant(60_000)).slot, []

        async def after_others(**edit):
            assert not writes, "the first attempt was void"
            writes.append(edit)
            await client.update("n0", attributes={"load": "1"}, address="elsewhere:1")
            await client.update("n1", lease=lease)
            await client.update("n2", state="down")
            await client.join("next", state="joining")
            return await write(**edit)

        monkeypatch.setattr(client, "txn", after_others)
        await client.plans.finish("new")
        assert (await client.member("new")).state == "up"


@ANYIO
async def test_a_plan_without_a_source_is_finished_only_if_the_loss_is_accepted(here):
    async with client_of(here) as client:
        await client.txn(then=[do.join(name, state="down") for name in "abc"])
        await started_and_fetched(client, client.plans.join, "new")
        with pytest.raises(Rejected, match=r"no source .* \(a, b and c\).* --accept-loss"):
            await client.plans.finish("new")
        with pytest.raises(Behind, match="no source"):
            await client.plans.run("new", where={"role": "nobody"}, deadline_s=0)
        assert await client.plans.accept_loss("new") == ("new",)
        assert await client.plans.waits_for("new") == ("new",)
        await client.plans.fetched("new")
        await client.plans.finish("new")
        assert (await client.member("new")).state == "up"


@ANYIO
async def test_a_plan_is_finished_while_members_are_written_all_the_time(here, monkeypatch):
    async with client_of(here) as client, anyio.create_task_group() as group:
        await client.txn(then=[do.join(f"m{number}") for number in range(300)])
        await client.plans.move("m0", weight=2)
        await client.plans.start("m0")
        await client.plans.fetched("m0")

        async def write():
            while True:
                await client.update("m7", attributes={"load": "1"})
                await anyio.sleep(0.05)

        group.start_soon(write)
        assert (await client.plans.finish("m0")).change == "move"
        group.cancel_scope.cancel()

    async with client_of(here) as client:
        answer = await client.txn(compare=[when.config("none", exists=True)])

        async def too_late(**_):
            return answer

        async def look(client, member, deadline_s, before):
            assert before is None or deadline_s >= plans_module.WRITE_S_MIN
            return await view.look(client, member, deadline_s, before)

        monkeypatch.setattr(plans_module, "look", look)
        monkeypatch.setattr(client, "txn", too_late)
        with pytest.raises(Rejected, match="Members or plans kept changing"):
            await client.plans.move("m1", weight=2, deadline_s=3)


@ANYIO
async def test_a_silent_voter_does_not_put_off_the_deadline(here, monkeypatch):
    given = []

    async def silent(_voter, _slot, _names, wait_s, deadline_s, _holders):
        given.append((wait_s, deadline_s))
        raise Unavailable("it does not answer")

    async with client_of(here) as client:
        await client.join("a")
        monkeypatch.setattr(client.driver, "behind", silent)
        with pytest.raises(Unavailable, match="does not answer"):
            await client.wait_applied(1, deadline_s=0.5)
        with pytest.raises(TypeError, match="slot must be a whole number, not '1'"):
            await client.wait_applied("1")
    assert given and all(wait_s <= 0.5 and within_s <= 1 for wait_s, within_s in given)


class Asker:
    """Keeps the answers that it gets."""

    def __init__(self):
        self.answers = []

    def reply(self, answer):
        self.answers.append(msgspec.msgpack.decode(answer.body, type=tuple[str, ...]))


@ANYIO
async def test_a_voter_answers_once_all_have_reported_or_time_is_over(monkeypatch):
    monkeypatch.setattr(listener_waits, "WAITS_MAX", 2)
    roster, wakes = Roster(), []
    waits = listener_waits.ListenerWaits(roster, lambda: wakes.append(1))
    asker = Asker()

    def hear(name, slot):
        told = report(name, applied=slot)
        roster.heard(told, int(asyncio.get_running_loop().time() * 1000))
        waits.heard(told)

    hear("a", 5)
    waits.take(asker, AppliedWait(1, 5, ("a",), 60_000))
    waits.take(asker, AppliedWait(1, 6, ("a", "b"), 0))
    assert asker.answers == [(), ("a", "b")] and not wakes, "these need not wait"
    waits.take(asker, AppliedWait(2, 6, ("a", "b"), 60_000))
    waits.take(asker, AppliedWait(3, 7, ("a",), 1))
    waits.take(asker, AppliedWait(4, 7, ("b",), 60_000))
    assert asker.answers.pop() == ("b",) and len(waits) == 2, "one too many waits"
    hear("a", 6)
    hear("b", 5)
    assert len(waits) == 2
    while len(waits) == 2:
        await anyio.lowlevel.checkpoint()
    assert asker.answers.pop() == ("a",), "its time was over"
    hear("b", 9)
    assert asker.answers.pop() == () and len(wakes) == 2
    assert not len(waits) and not waits._groups and not waits._waited_for
