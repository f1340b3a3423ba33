"""Named rings through a client: their plans, limited certificates, and older clusters."""

from __future__ import annotations

import gc
from functools import partial
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tests.client.clients import client_of, here, pretend_level, wait_long_for_answers  # noqa: F401 - a fixture
from tests.core.metadata.applied import create, log_of, together
from tests.helpers.credentials import issue
from tests.voters.here import SOON_S
from trex_paxos.client.plans.hand_run import finished, prepared
from trex_paxos.client.plans.view import look
from trex_paxos.core.access import Grant
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.plans import PLAN_PREFIX
from trex_paxos.core.request_errors import Behind, Rejected, Unauthorized
from trex_paxos.core.wire.messages import Query
from trex_paxos.voters import connect, do
from trex_paxos.voters.server.sliced.ring_reads import RingReads

pytestmark = pytest.mark.anyio
CACHE = Grant("cache", "writer", ("cache/",), ("cache/",))


@pytest.fixture
async def admin(here):  # noqa: F811 - the fixture
    """A client of a cluster with two members in each of three rings."""
    async with client_of(here) as client:
        for name in ("cache", "store"):
            await client.rings.create(name, prefix=f"{name}/", replicas=1, tokens_per_weight=16)
        await client.put("ring/replication_factor", "1")
        ids = ("a", "z", "cache/1", "cache/2", "store/1", "store/2")
        await client.txn(then=[do.join(each) for each in ids])
        yield client


@pytest.fixture
def holder(here):  # noqa: F811 - the fixture
    return lambda grant: connect(here.cluster, issue(here.cluster, grant), deadline_s=SOON_S)


async def owners(client, ring):
    return {(await client.owner(f"k{n}", ring=ring)).replicas for n in range(30)}


async def reason(call):
    with pytest.raises(Rejected) as caught:
        await call
    return caught.value.reason


async def test_each_ring_has_its_own_owners(admin):
    assert await owners(admin, "") == {("a",), ("z",)}
    assert await owners(admin, "cache") == {("cache/1",), ("cache/2",)}
    assert [each.id for each in await admin.members(ring="")] == ["a", "z"]
    assert [each.name for each in await admin.rings.list()] == ["", "cache", "store"]
    assert await reason(admin.rings.create("cache", prefix="other/")) == "exists"
    assert await reason(admin.rings.create("new", prefix="a")) == "invalid"
    assert await reason(admin.rings.delete("")) == "invalid"
    assert await reason(admin.rings.delete("cache")) == "invalid"
    await admin.txn(then=[do.leave("cache/1"), do.leave("cache/2")])
    await admin.put("ring-fetched/cache/3@fault", "of a node whose join was cut short")
    await admin.rings.delete("cache")
    assert not await admin.list("ring/cache/") and not await admin.list("ring-fetched/cache/")
    assert await reason(admin.rings.delete("cache")) == "not_found"
    assert await reason(admin.owner("k", ring="cache")) == "not_found"
    assert await reason(admin.members(ring="cache")) == "not_found"
    assert await reason(admin.plans.list(ring="cache")) == "not_found"


async def test_a_lower_level_says_how_to_raise_it(here):  # noqa: F811 - the fixture
    async with client_of(here) as client:
        await client.put("ready", "")
        for level in (4, 1):
            pretend_level(here, level)
            with pytest.raises(Rejected, match=r"feature level 5.*`trex upgrade raise`") as caught:
                await client.rings.create("cache", prefix="cache/")
            assert caught.value.reason == "level"


async def test_a_ring_is_created_with_the_settings_for_nodes_or_not_at_all(here):  # noqa: F811
    settings = {"min_current": 1, "remove_after_s": 600}
    async with client_of(here) as client:
        done = await client.rings.create("store", prefix="store/", **settings)
        written = [(each.key, each.value, each.slot) for each in await client.list("ring/")]
        assert written == [
            ("ring/store/min_current", "1", done.slot),
            ("ring/store/prefix", "store/", done.slot),
            ("ring/store/remove_after_s", "600", done.slot),
        ]
        pretend_level(here, 6)
        for part, value in settings.items():
            with pytest.raises(Rejected, match="settings for nodes need feature level 7") as caught:
                await client.rings.create("other", prefix="other/", **{part: value})
            assert caught.value.reason == "level"
            assert not list(await client.list("ring/other/"))


async def test_report_after_ms_needs_level_8(here):  # noqa: F811 - the fixture
    async with client_of(here) as client:
        await client.rings.create("store", prefix="store/", report_after_ms=500)
        assert (await client.get("ring/store/report_after_ms")).value == "500"
        await client.rings.delete("store")
        assert not list(await client.list("ring/"))
        settings = {"report_after_ms": 500, "min_current": 1, "spread": "balanced"}
        for level in (7, 6):  # the message names the highest level that the settings need
            pretend_level(here, level)
            with pytest.raises(Rejected, match="report_after_ms needs feature level 8") as caught:
                await client.rings.create("store", prefix="store/", **settings)
            assert caught.value.reason == "level"
            assert not list(await client.list("ring/"))


async def test_a_balanced_ring_needs_level_7(here):  # noqa: F811 - the fixture
    async with client_of(here) as client:
        await client.rings.create("store", prefix="store/", spread="balanced")
        zones = {"store/1": "a", "store/2": "a", "store/3": "a", "store/4": "b"}
        await client.txn(then=[do.join(name, zone=zone) for name, zone in zones.items()])
        assert all("store/4" in replicas for replicas in await owners(client, "store"))
        assert [each.spread for each in await client.rings.list()] == ["zone", "balanced"]
        for level in (6, 4):
            pretend_level(here, level)
            with pytest.raises(Rejected, match='"balanced" needs feature level 7') as caught:
                await client.rings.create("cache", prefix="cache/", spread="balanced")
            assert caught.value.reason == "level"


async def test_below_level_4_a_writer_with_prefixes_may_revoke_no_lease(here):  # noqa: F811
    async with connect(here.cluster, issue(here.cluster, CACHE), deadline_s=SOON_S) as client:
        lease = (await client.grant(60_000)).slot
        pretend_level(here, 3)
        with pytest.raises(Unauthorized, match="Let it expire") as caught:
            await client.revoke(lease)
        assert caught.value.__cause__.reason == "refused"


@pytest.mark.parametrize(
    ("member", "other", "ring"), [("cache/3", "m", "cache"), ("m", "cache/3", "")]
)
async def test_a_plan_depends_on_its_own_ring_only(admin, member, other, ring, monkeypatch):
    wait_long_for_answers(monkeypatch)

    async def holds(edit):
        return (await admin.txn(compare=edit[1])).held

    plan = await admin.plans.join(member)
    assert {each for move in plan.moves for each in move.before} <= {
        each.id for each in await admin.members(ring=ring)
    }
    with pytest.raises(Behind) as caught:
        await admin.plans.run(member, deadline_s=0)
    assert set(caught.value.members) == {each.id for each in await admin.members(ring=ring)}
    await admin.plans.fetched(await admin.plans.start(plan))
    view = await look(admin, member)
    finish = finished(view, member)
    prepare = prepared(replace(view, plans={}), replace(plan, slot=0), do.update(member))
    prepare[1].pop(-2)  # that this plan is absent
    await admin.plans.join(other)
    await admin.put("ring/store/spread", "none")
    await admin.put(PLAN_PREFIX + "store/9", "no plan")
    await admin.rings.create("new", prefix="new/")
    assert await holds(finish) and await holds(prepare)
    assert [each.member for each in await admin.plans.list(ring=ring)] == [member]
    await admin.put(PLAN_PREFIX + member + "0", "{}")
    assert not await holds(prepare)
    await admin.join(member + "0")
    assert not await holds(finish)


async def test_a_plan_notices_members_where_a_ring_was(admin):
    await admin.plans.fetched(await admin.plans.start(await admin.plans.join("m")))
    _, compare, _ = finished(await look(admin, "m"), "m")
    await admin.txn(
        then=[do.leave("store/1"), do.leave("store/2"), do.delete_all("ring/store/")],
    )
    await admin.join("store/1")
    assert not (await admin.txn(compare=compare)).held


async def test_a_limited_writer_uses_its_ring_and_no_other(admin, holder):
    async with holder(CACHE) as client:
        await client.join("cache/3")
        assert len(await owners(client, "cache")) == 3 == len(await client.members(ring="cache"))
        assert [each.name for each in await client.rings.list()] == ["cache"]
        for call in (
            lambda: client.owner("k"),
            lambda: client.owner("k", ring="store"),
            lambda: client.owner("k", ring="none"),
            lambda: client.members(ring="store"),
            lambda: client.members(ring=""),
            lambda: client.join("store/3"),
            lambda: client.put("ring/cache/spread", "none"),
            lambda: client.rings.create("mine", prefix="mine/"),
            lambda: client.rings.delete("store"),
            lambda: client.plans.join("cache/4"),
            client.plans.list,
            *(partial(client.plans.list, ring=ring) for ring in ("cache", "store", "none", "")),
        ):
            with pytest.raises(Unauthorized):
                await call()
    assert await admin.member("cache/4") is None


async def test_a_limited_writer_revokes_a_lease_that_holds_nothing_else(admin, holder):
    async with holder(CACHE) as client, client.lease(600_000) as held:
        await client.join("cache/3", lease=held.id)
        await admin.put("other", "", lease=held.id)
        with pytest.raises(Unauthorized, match="has a name that begins with 'cache/'"):
            await client.revoke(held.id)
        assert held.held and await admin.member("cache/3")
        await admin.delete("other")
        await client.revoke(held.id)
        assert not held.held and await admin.member("cache/3") is None
        with pytest.raises(Rejected) as gone:
            await client.revoke(held.id)
        assert gone.value.reason == "lease_not_found"


async def test_plans_need_the_prefixes_that_the_manual_names(admin, holder):
    writes = ("cache/", "ring-plans/cache/", "ring-fetched/cache/")
    await admin.plans.start(await admin.plans.join("store/3"))
    async with holder(Grant("planner", "writer", writes, ("ring/cache/",))) as client:
        await client.plans.fetched(await client.plans.start(await client.plans.join("cache/3")))
        for ring in ("cache", None):
            assert [each.member for each in await client.plans.list(ring=ring)] == ["cache/3"]
        await client.plans.finish("cache/3")
        assert len(await owners(client, "cache")) == 3
    async with holder(Grant("reads-all", "writer", writes)) as client:
        for step in (client.plans.fetched, client.plans.cancel):
            with pytest.raises(Unauthorized):
                await step("store/3")
    assert not await admin.list("ring-fetched/")


def test_building_a_ring_leaves_the_garbage_collector_no_heap_of_work():
    machine = MetadataMachine(log_of(create("cache", "cache/"), do.join("cache/1")).state)
    reads = RingReads(SimpleNamespace(machine=machine, applied=9), None)
    caller = SimpleNamespace(holder=SimpleNamespace(grant=CACHE), reply=lambda _: None)
    reads.take(caller, Query(1, c.encode_question(c.NamedOwner("cache", "k")), True))
    reads.answer(lambda: False)
    chunks = set(map(id, machine.ring_named("cache").parts()))
    assert chunks.isdisjoint(map(id, gc.get_objects(0)))


@pytest.mark.parametrize("then", [(), (create("cache", "secret/"), do.join("secret/1"))])
def test_a_waiting_question_learns_that_its_ring_is_gone(then):
    machine = MetadataMachine(log_of(create("cache", "cache/")).state)
    reads, answers = RingReads(SimpleNamespace(machine=machine, applied=9), None), []
    caller = SimpleNamespace(holder=SimpleNamespace(grant=CACHE), reply=answers.append)
    assert reads.take(caller, Query(1, c.encode_question(c.NamedOwner("cache", "k")), True))
    machine.apply(9, c.encode_command(together(do.delete_all("ring/cache/"), *then)))
    assert not reads.answer(lambda: False)
    assert [(each.slot, c.decode_reply(each.body)) for each in answers] == [(9, None)]
