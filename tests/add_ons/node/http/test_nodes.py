"""The work of nodes that use only HTTP: what counts as a report, bad input, and rights."""

from __future__ import annotations

import itertools

import pytest

from tests.add_ons.node.http.stamped_nodes import StampedNode, open_stamped
from tests.add_ons.node.stores import open_stores
from tests.listeners.writes.answers import FORBIDDEN, INVALID, has_copies, is_current, prefixes_of
from tests.listeners.writes.served import holding, issued, serving
from trex_paxos.core.access import Grant
from trex_paxos.core.metadata.commands import NodeHold
from trex_paxos.core.metadata.nodes import faults
from trex_paxos.listeners.listener import DeadlineError

pytestmark = pytest.mark.anyio
_numbers = itertools.count(1)


@pytest.fixture(scope="module")
async def secure(cluster, tmp_path_factory):
    async with serving(cluster, tmp_path_factory.mktemp("secure"), tls=True) as made:
        yield made


@pytest.fixture
async def stores(cluster):
    async with open_stores(cluster, f"ring-{next(_numbers)}") as opened:
        yield opened


@pytest.fixture
async def store(stores, web):
    async with open_stamped(stores, web, web) as made:
        yield made


async def returning(store):
    """The node c of three, as it begins to return with an empty disk."""
    await store.serve(*"abc")
    await store.stop("c")
    store.wipe("c")
    return await store.start("c")


# --- the life of a store -----------------------------------------------------------------------


async def test_after_a_power_failure_only_those_that_were_current_last_are_sources(store):
    await store.serve(*"abc")
    await store.put("k", "old")
    await store.stop("c")
    await store.put("k", "new")
    await store.stop("b", "a")
    stale = await store.start("c")
    assert await stale.status_after_turns() == "returning"
    assert "no source" in stale.last["waits_for"]
    await store.serve("b")
    await stale.turns_until(is_current)
    assert store.disks[stale.name]["k"][1] == "new"


async def test_a_watch_through_the_port_has_the_state_of_a_node(store, web, client):
    (node,) = await store.serve("a")
    member = await client.member(node.name)
    via = f"http://127.0.0.1:{web.address}"
    async with client.watch(node.name, kind="member", via=via, since=0) as watch:
        (change,) = (await anext(aiter(watch))).changes
    assert change.new == member and not member.node.listens


# --- never a false yes -------------------------------------------------------------------------


async def test_no_work_is_given_without_the_voters(store, web, monkeypatch):
    node = await store.start("a")
    headers = (await node.ask()).headers
    assert headers["cache-control"] == "no-store" and "etag" not in headers

    async def cut_off(_deadline_s):
        raise DeadlineError("no majority")

    monkeypatch.setattr(web.listener, "barrier", cut_off)
    assert (await node.ask()).error == (503, "behind")


async def test_a_node_without_stamps_is_told_how_to_move_and_loses_nothing(store, web):
    (node,) = await store.serve("a")
    await store.without_stamps(node)
    before = await store.row("a")
    for refused in (
        await web.put(f"nodes/{node.id}-2", {"lease": await web.grant(), "has_data": False}),
        await web.post(f"nodes/{node.id}/work", {"lease": node.lease, "copied": []}),
        await web.post(f"nodes/{node.id}/work", {"lease": node.lease}),
    ):
        assert refused.error == INVALID and "Moving to stamps" in refused.json["message"]
    assert (await store.row("a"))["node"] == before["node"]
    assert await store.stores.client.get(faults.fault_key(node.name)) is None


async def test_no_copy_begins_before_the_nodes_with_a_listener_know_of_it(store, client, cluster):
    await store.serve(*"abc")
    await store.stop("b", "c")
    silent, lease = store.stores.id("b"), await store.web.grant()
    await client.txn(then=[NodeHold(silent, lease, True, True)])
    node = await store.start("c")
    assert await node.status_after_turns() == "returning"
    assert not node.last["copies"] and silent in node.last["waits_for"]
    await cluster.end_lease(lease)
    await node.turns_until(is_current)


async def test_a_copy_that_is_not_reported_is_asked_of_another_source(store):
    node = await returning(store)
    failed, other = (await node.turns_until(has_copies))["copies"]
    node.answers = node.answers[1:]
    work = await node.turns_until(lambda answer: answer["copies"] or answer["status"] == "current")
    assert [(each["id"], each["ranges"]) for each in work["copies"]] == [
        (other["id"], failed["ranges"])
    ]
    node.answers = []
    assert await node.status_after_turns() == "returning"


async def test_a_source_that_has_lost_its_data_gives_no_copy(store):
    node = await returning(store)
    await node.turns_until(has_copies)
    await store.stop("a", "b")
    store.wipe("a")
    store.wipe("b")
    node.answers = []
    await store.start("a")
    await store.start("b")
    assert await node.status_after_turns() == "returning"
    assert "lost their data" in node.last["waits_for"]


async def test_a_report_of_an_earlier_life_or_of_another_node_does_not_count(store):
    old = await returning(store)
    await old.turns_until(has_copies)
    report = {"ticket": old.last["ticket"], "answers": old.answers}
    assert (await old.ask(answers=[*old.answers, {"id": old.name}])).error == INVALID
    await store.stop("c")
    new = await store.start("c")
    assert (await old.ask()).error == (404, "lease_not_found")
    assert (await new.ask(**report)).error == INVALID
    assert (await new.ask(answers=old.answers)).error == INVALID
    other = store.nodes[store.stores.id("a")]
    assert (await new.ask(lease=other.lease)).error == (409, "not_held")
    assert (await other.ask(lease=old.lease, **report)).error == INVALID
    assert await new.status_after_turns() == "returning"


async def test_a_copy_for_a_plan_counts_only_in_an_epoch_that_its_own_request_began(store):
    await store.serve(*"abc")
    node = await store.start("d")
    await node.turns_until(has_copies)
    lost = StampedNode(store, node.name, store.web)  # as a request that the program has given up
    lost.lease = node.lease
    await lost.turns_until(has_copies)
    assert await node.status_after_turns() == "joining"
    await node.turns_until(is_current)


async def test_nothing_is_deleted_while_a_return_may_be_copying_it(store):
    await store.serve(*"abcd")
    await store.stop("c", "d")
    node = await store.start("c")
    other = await store.start("d")
    assert not (await node.turns_until(is_current))["delete"]
    assert not any([(await node.turn())["delete"] for _ in range(3)])
    await other.turns_until(is_current)
    await node.turns_until(lambda work: work["delete"])
    assert not (await node.turn())["delete"]


# --- bad input ---------------------------------------------------------------------------------


async def test_a_hold_may_be_repeated_but_takes_no_other_lease_or_member(store, web):
    node = await store.start("a")
    before = await store.row("a")
    assert (await node.hold(lease=node.lease)).status == 200
    assert (await store.row("a"))["node"] == before["node"]
    assert (await store.node("a").hold()).error == (409, "exists")
    await web.put("members/plain")
    plain = StampedNode(store, "plain", web)
    assert (await plain.hold()).error == (409, "exists")
    assert (await plain.ask()).error == (409, "not_held")
    assert (await web.post("ring/step?do=read&key=k", b"")).error == (409, "no_nodes")


async def test_nobody_reports_over_http_for_a_node_with_a_listener(store, stores, web):
    await stores.serve("a")
    node = StampedNode(store, stores.id("a"), web)
    assert (await node.ask(lease=(await store.row("a"))["lease"])).error == (409, "not_held")


async def test_bad_input_is_refused(store, web):
    node = await store.start("a")
    good = {"lease": node.lease, "label": ""}
    wrong = ({"restored": "no"}, {"lease": -1}, {"weight": 0}, {"state": "up"}, {"listens": True})
    for body in (b"", b"[", {"lease": node.lease}, *(good | each for each in wrong)):
        assert (await web.put(f"nodes/{node.id}-2", body)).error == INVALID, body
    assert (await web.put("nodes/" + "x" * 2000, good)).status in (400, 413)
    assert (await web.put(f"nodes/{node.id}-2", good | {"lease": 1 << 40})).error[0] == 404
    for instead in ({"ticket": "é"}, {"ticket": "AAAA"}, {"answers": "a"}, {"status": "current"}):
        assert (await node.ask(**instead)).error == INVALID, instead
    assert (await web.post("ring/step", b"")).error == INVALID
    assert (await web.post("ring/step?do=read&key=k&ring=none", b"")).error == (404, "not_found")


# --- rights ------------------------------------------------------------------------------------


async def test_a_caller_that_may_not_write_a_node_neither_holds_nor_reports(store, secure, cluster):
    node = await returning(store)
    await node.turns_until(has_copies)
    for grant in (Grant("r", "reader"), Grant("w", "writer", ("other/",))):
        node.web = holding(cluster, secure, grant)
        assert (await node.ask(answers=[])).error == (await node.ask()).error == FORBIDDEN
        hold = {"lease": node.lease, "label": ""}
        assert (await node.web.put(f"nodes/{node.id}-2", hold)).error == FORBIDDEN
        assert (await store.step("read", "k", web=node.web)).status == 200
    assert (await store.row("c"))["node"]["status"] == "returning"


async def test_a_caller_must_be_able_to_read_the_whole_ring(store, secure, cluster):
    node = await store.start("a")
    node.web = holding(cluster, secure, Grant("w", "writer", (node.name,), ("other/",)))
    assert (await node.ask()).error == FORBIDDEN
    assert (await store.step("read", "k", web=node.web)).error == FORBIDDEN


async def test_a_plan_is_run_with_the_rights_of_the_caller(store, stores, secure, cluster):
    web = holding(cluster, secure, Grant("w", "writer", (f"{stores.name}/", "ring-fetched/")))
    node = await store.start("a", web=web)
    assert await node.status_after_turns() == "joining"
    assert "ring-plans/" in node.last["waits_for"]


async def test_the_rights_in_the_manual_are_enough(store, stores, secure, cluster, tmp_path):
    prefixes = prefixes_of(stores.name)
    limited = Grant("w", "writer", prefixes, (f"ring/{stores.name}/",))
    async with serving(
        cluster, tmp_path, issued(cluster, Grant("etcd", "writer", prefixes))
    ) as web:
        await store.serve("a", web=holding(cluster, secure, limited))
        await store.serve("b", web=web)
        folder = issued(cluster, Grant("python", "writer", prefixes, follows=True))
        await store.serve_in_python("c", credentials=folder)
        await store.put("k", "v")
        await store.stop("a", "b")
        store.wipe("a")
        store.wipe("b")
        await store.serve("a", web=holding(cluster, secure, limited))
        await store.serve("b", web=web)
        assert {disk["k"][1] for disk in store.disks.values()} == {"v"}
        await store.stop("b")
