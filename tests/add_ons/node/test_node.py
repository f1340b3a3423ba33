"""``open_node`` and the operator's calls, on a real cluster."""

from __future__ import annotations

import anyio
import pytest

from tests.add_ons.node.stores import KEYS, SOON_S, open_stores
from trex_paxos.client.plans import may_stop
from trex_paxos.core.metadata.nodes.view import holder_key
from trex_paxos.core.metadata.plans import failure_key
from trex_paxos.node import NotAcknowledged, NotCurrent
from trex_paxos.node.lease import NodeLease
from trex_paxos.testing import open_cluster
from trex_paxos.voters import Behind, Fenced, Rejected

pytestmark = pytest.mark.anyio


@pytest.fixture(scope="module")
async def cluster():
    async with open_cluster(voters=1) as opened:
        yield opened


@pytest.fixture
async def stores(cluster, request):
    async with open_stores(cluster, request.node.name[5:60]) as opened:
        yield opened


async def test_a_node_returns_with_what_it_has_missed_and_nothing_moves(stores):
    await stores.serve(*"abcd")
    owners = await stores.owners()
    await stores.put_all("a", "old")
    await stores.stop("b")
    member = await stores.client.member(stores.id("b"))
    assert (member.state, member.lease) == ("down", 0) and member.node.since_ms > 0
    await stores.put_all("a", "new")
    await stores.serve("b")
    assert stores.values() == {"new"} and await stores.get("b", KEYS[0]) == "new"
    assert await stores.owners() == owners


async def test_a_lost_lease_is_followed_by_a_return_in_the_same_block(stores, cluster):
    await stores.serve(*"ab")
    await stores.serve("c", ttl_ms=6000)
    node = stores.nodes["c"]
    lease = (await stores.client.member(node.name)).lease
    with pytest.raises(Rejected, match="a node of a store relies on this lease"):
        await stores.client.revoke(lease)
    await stores.client.update(node.name, attributes={"load": "7"})
    await cluster.end_lease(lease)
    await stores.settle()
    await stores.current("c")
    member = await stores.client.member(node.name)
    assert member.lease > lease and member.attributes == {"load": "7"}


async def test_an_old_disk_is_no_source_after_the_node_has_run_on_a_new_one(stores, caplog):
    await stores.serve(*"ab")
    await stores.serve("c")
    await stores.put_all("a", "old")
    await stores.stop("c")
    first = stores.disks[stores.id("c")]
    await stores.serve("c", is_empty=True)
    await stores.put_all("a", "new")
    await stores.stop("a", "b", "c")
    stores.disks[stores.id("c")] = first
    await stores.start("c")
    with pytest.raises(Behind, match=r"newest writes are at \S+b$"):
        await stores.client.plans.run(stores.id("c"), deadline_s=0)
    assert "node.disk.outdated" in caplog.text
    await stores.serve("b", "a")
    await stores.current("c")
    assert stores.values() == {"new"}


async def test_a_paused_process_is_no_source_after_another_has_been_the_node(
    stores, cluster, monkeypatch
):
    await stores.serve(*"ab")
    await stores.serve("c", ttl_ms=6000)
    name, resumed = stores.id("c"), anyio.Event()
    await stores.put_all("a", "old")
    grant = NodeLease.grant

    async def paused(lease):
        if lease._holding.has_joined:
            await resumed.wait()
        return await grant(lease)

    monkeypatch.setattr(NodeLease, "grant", paused)
    await cluster.end_lease((await stores.client.member(name)).lease)
    first = stores.nodes.pop("c"), stores.blocks.pop("c"), stores.disks[name]
    await stores.serve("c", is_empty=True)
    await stores.put_all("a", "new")
    await stores.stop("a", "b", "c")
    stores.nodes["c"], stores.blocks["c"], stores.disks[name] = first
    resumed.set()
    await stores.until(lambda: stores.nodes["c"].status != "down")
    with pytest.raises(Behind, match=r"newest writes are at \S+b$"):
        await stores.client.plans.run(name, deadline_s=0)
    await stores.serve("b", "a")
    await stores.current("c")
    assert stores.values() == {"new"}


async def test_a_stale_node_waits_for_a_source_until_the_loss_is_accepted(stores):
    plans = stores.client.plans
    await stores.serve(*"abc")
    await stores.put_all("a", "old")
    await stores.stop("c")
    await stores.put_all("a", "new")
    await stores.stop("a", "b")
    stale = await stores.start("c")
    with pytest.raises(Behind, match=r"newest writes are at \S+a and \S+b") as caught:
        await plans.run(stale.name, deadline_s=0)
    assert caught.value.members == (stores.id("a"), stores.id("b"))
    with pytest.raises(Behind, match="still returning"):
        await stale.wait_current(deadline_s=0)
    with pytest.raises(NotCurrent, match="No current owner"):
        await stores.get("c", KEYS[0], deadline_s=0.01)
    with pytest.raises(NotCurrent, match="not a current owner"):
        async with stale.reading(KEYS[0]):
            pass
    await stores.start("a", is_empty=True)
    with pytest.raises(Behind, match=r"newest writes are at \S+b$"):
        await plans.run(stale.name, deadline_s=0)
    assert await plans.accept_loss(stale.name) == (stale.name,)
    await stores.current("c", "a")
    assert stores.values() == {"old"}
    assert await plans.accept_loss(ring=stores.name) == ()


async def test_a_write_needs_enough_current_owners(stores):
    plans = stores.client.plans
    await stores.serve(*"abc")
    assert await plans.why_not_stop(stores.id("a")) == ""
    assert "Stop fewer nodes" in await plans.why_not_stop(stores.id("a"), stores.id("b"))
    await stores.stop("a")
    assert f"Wait for {stores.id('a')}" in await plans.why_not_stop(stores.id("b"))
    await stores.stop("b")
    with pytest.raises(NotAcknowledged, match="1 of the 2 current owners"):
        await stores.put("c", "key", "value", deadline_s=0.01)
    node = stores.nodes["c"]
    assert "key" not in stores.disks[node.name], "it was not even sent"
    await stores.client.put(f"ring/{stores.name}/min_current", "1")
    assert [each.id for each in await stores.put("c", "key", "value")] == [node.name]
    with pytest.raises(Rejected, match="no member"):
        await plans.why_not_stop(stores.id("z"))


async def test_a_dead_node_without_stamps_does_not_let_another_stop(stores, monkeypatch):
    """Its lease has not ended, so the log still shows it as current."""
    monkeypatch.setattr(may_stop, "RUNNING_S", 1.0)
    await stores.serve(*"abc")
    await stores.client.delete(holder_key(stores.id("a")))  # an older node writes no such key
    stores.nodes["a"].listener._reports.end()
    assert stores.id("a") in await stores.client.plans.why_not_stop(stores.id("b"))


async def test_nodes_leave_move_and_are_replaced_by_plans_that_wait_their_turn(stores):
    plans, client = stores.client.plans, stores.client
    await stores.serve(*"abcde")
    await stores.put_all("a", "value")
    await stores.stop("d")
    for old in "de":
        with pytest.raises(Rejected, match="has ranges already"):
            await plans.replace(stores.id(old), stores.id("a"))
    replacing = await plans.replace(stores.id("d"), stores.id("f"))
    assert (await plans.replace(stores.id("d"), stores.id("f"))).slot == replacing.slot
    assert await plans.waits_for(stores.id("d")) == (stores.id("f"),)
    with pytest.raises(Rejected, match="another plan"):
        await plans.leave(stores.id("d"))
    assert (await plans.leave(stores.id("e"))).moves, "it passes the plan that waits"
    with anyio.fail_after(SOON_S):
        await stores.nodes["e"].wait_removed()
    with pytest.raises(Fenced, match="was removed"):
        await stores.nodes["e"].wait_current()
    await stores.stop("e")
    before = await stores.owners()
    await stores.serve("f")
    swapped = [{name.replace("/d", "/f") for name in each} for each in before]
    assert list(map(set, await stores.owners())) == swapped
    await plans.move(stores.id("a"), weight=3)
    await stores.until(lambda: stores.nodes["a"].listener.state.members[stores.id("a")].weight == 3)
    await stores.settle()
    assert stores.values() == {"value"}
    await stores.until(
        lambda: sum(len(stores.disks[stores.id(x)]) for x in "abcf") == 3 * len(KEYS)
    )
    assert not await client.list(f"ring-plans/{stores.name}/")


async def test_a_client_finishes_a_plan_while_no_node_runs(stores):
    plans, name = stores.client.plans, stores.id("a")
    await stores.serve(*"abc")
    await stores.stop(*"abc")
    with pytest.raises(Rejected, match="is needed"):
        await plans.leave(name)
    await plans.move(name, weight=2)
    await plans.cancel(name)
    for short in "abc":
        await plans.leave(stores.id(short), accept_loss=True)
        assert (await plans.run(stores.id(short), deadline_s=SOON_S)).change == "leave"
    await stores.client.rings.delete(stores.name)


async def test_a_copy_that_fails_is_shown_and_tried_again(stores):
    client, name = stores.client, stores.id("d")
    await stores.serve(*"abc")
    await stores.put_all("a", "value")
    stores.broken.add(name)
    await stores.start("d")
    await client.wait_changed(failure_key(name), 0, deadline_s=SOON_S)
    with pytest.raises(Behind, match="fails to copy: OSError: the disk is full"):
        await client.plans.run(name, deadline_s=0)
    (plan,) = await client.plans.list(ring=stores.name)
    assert plan.gainers == (name,)
    writers = stores.nodes["a"].listener.writers
    with pytest.warns(UserWarning, match="open_gateway"):
        assert any(len(writers(key, ring=stores.name)) == 4 for key in KEYS)
    for step in (client.plans.fetched, client.plans.start, client.plans.finish, client.plans.join):
        with pytest.raises(Rejected, match="by themselves"):
            await step(name)
    with pytest.raises(Rejected, match="Stop its program"):
        await client.plans.cancel(name)
    stores.broken.clear()
    await stores.current("d")
    assert stores.values() == {"value"} and await client.get(failure_key(name)) is None


async def test_a_dead_node_is_removed_by_itself_if_the_ring_is_set_so(stores):
    await stores.serve(*"abcd")
    await stores.put_all("a", "value")
    await stores.client.put(f"ring/{stores.name}/remove_after_s", "1")
    await stores.stop("d")
    await stores.until(lambda: stores.id("d") not in stores.nodes["a"].listener.state.members)
    assert stores.values() == {"value"}


async def test_a_start_that_could_lose_data_is_refused(stores):
    await stores.client.join(stores.id("plain"))
    with pytest.raises(Rejected, match="members that are not nodes"):
        await stores.start("a")
    with pytest.raises(Rejected, match="exists without a lease"):
        await stores.start("plain")
    await stores.client.leave(stores.id("plain"))
    await stores.serve("a")
    with pytest.raises(Rejected, match="of another process"):
        await stores.start("a", ttl_ms=1000, deadline_s=5)
    node = await stores.start("b", copy=lambda *_: None)
    await stores.client.wait_changed(failure_key(node.name), 0, deadline_s=SOON_S)
    assert "`async def`" in (await stores.client.get(failure_key(node.name))).value
