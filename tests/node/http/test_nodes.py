"""Nodes of a store that use only HTTP, and carry no stamps."""

from __future__ import annotations

import base64
import itertools

import msgspec
import pytest

from tests.node.http.http_nodes import REFUSED, HttpNode, HttpStore, is_in
from tests.node.stores import KEYS, open_stores
from tests.writes.answers import FORBIDDEN, INVALID, has_copies, is_current, prefixes_of
from tests.writes.served import holding, issued, serving
from trex_paxos.core.access import Grant
from trex_paxos.core.metadata.commands import NodeHold
from trex_paxos.listeners.listener import DeadlineError
from trex_paxos.listeners.writes.sender import WriteSender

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
    made = HttpStore(stores, web)
    yield made
    await made.close()


async def returning(store):
    """The node c of three, as it begins to return with an empty disk."""
    await store.serve(*"abc")
    await store.stop("c")
    return await store.start("c")


# --- the life of a store -----------------------------------------------------------------------


async def test_a_node_goes_down_with_its_lease_and_returns_with_what_it_missed(store, cluster):
    await store.serve(*"abcd")
    owners = await store.stores.owners()
    await store.put_all("old")
    dead = store.kill("b")
    assert not all([await store.put(key, "old") for key in KEYS]), "it counts until its lease ends"
    await cluster.end_lease(dead.lease)
    assert (await dead.ask()).error == (404, "lease_not_found")
    row = await store.row("b")
    assert (row["state"], row["lease"], row["node"]["status"]) == ("down", None, "down")
    await store.put_all("new")
    await store.serve("b", has_data=True)
    assert await store.values() == {"new"}
    await store.stop("c")
    await store.serve("c", has_data=False)
    assert await store.values() == {"new"} and await store.stores.owners() == owners


async def test_a_join_and_a_leave_copy_first_and_delete_afterwards(store):
    await store.serve(*"abc")
    await store.put_all("kept")
    await store.serve("d")
    await store.until(lambda: sum(map(len, store.disks.values())) == 3 * len(KEYS))
    assert await store.values() == {"kept"}
    leaver = store.kill("a")
    await store.web.delete(f"leases/{leaver.lease}")
    await store.stores.remove("a")
    assert await store.values() == {"kept"}
    assert (await leaver.ask(lease=await store.web.grant(), ticket="")).error == (404, "not_found")


@pytest.mark.compatibility
async def test_after_a_power_failure_only_those_that_were_current_last_are_sources(store):
    await store.serve(*"abc")
    await store.put_all("old")
    await store.stop("c")
    await store.put_all("new")
    await store.stop("b")
    found = await store.look("k")
    assert not found["enough"] and store.stores.id("b") in found["why_too_few"]
    await store.stop("a")
    stale = await store.start("c", has_data=True)
    assert await stale.status_after_turns() == "returning"
    assert "no source" in stale.last["waits_for"] and not (await store.look("k"))["readers"]
    await store.serve("b", has_data=True)
    await stale.turns_until(is_current)
    assert await store.values() == {"new"}


async def test_nodes_of_python_and_of_http_copy_from_each_other(store, stores):
    await stores.serve("a")
    await store.serve("b", "c")
    await store.put_all("1")
    await store.stop("b", "c")
    await store.serve("b", "c", has_data=False)
    assert await store.values() == {"1"}
    await stores.stop("a")
    await store.put_all("2")
    await stores.serve("a", "d", has_data=False)
    assert await store.values() == {"2"}


async def test_a_watch_through_the_port_has_the_state_of_a_node(store, web, client):
    (node,) = await store.serve("a")
    member = await client.member(node.name)
    via = f"http://127.0.0.1:{web.address}"
    async with client.watch(node.name, kind="member", via=via, since=0) as watch:
        (change,) = (await anext(aiter(watch))).changes
    assert change.new == member and not member.node.listens


# --- never a false yes -------------------------------------------------------------------------


async def test_a_write_is_not_acknowledged_if_an_owner_has_begun_a_return_since(store):
    await store.serve(*"abc")
    written = store.send("k", "v", (await store.look("k"))["writers"])
    assert await store.may_acknowledge("k", written)
    await store.stop("c")
    back = await store.start("c")
    assert not await store.may_acknowledge("k", written)
    found = await store.look("k")
    assert back.name in [each["id"] for each in found["writers"]]
    assert back.name not in [each["id"] for each in found["readers"]]


async def test_only_the_process_that_is_current_answers_a_read(store, cluster):
    a, _, c = await store.serve(*"abc")
    assert await store.put("k", "old") and await store.read(c, "k") == "old"
    store.kill("c")
    restarted = HttpNode(store, c.name, store.web)
    assert (await restarted.hold(has_data=True)).error == (409, "exists")
    assert await store.read(restarted, "k") == REFUSED, "its predecessor counts as the reader"
    await cluster.end_lease(c.lease)
    assert await store.put("k", "new") and await store.read(a, "k") == "new"
    assert await store.read(c, "k") == REFUSED, "as if it had only been paused"
    back = await store.start("c", has_data=True)
    assert await store.read(back, "k") == REFUSED
    await back.turns_until(is_current)
    assert await store.read(back, "k") == "new"


@pytest.mark.parametrize("gets_it_back", [False, True])
async def test_a_read_is_refused_if_the_key_was_given_away_meanwhile(store, gets_it_back):
    node, *_ = await store.serve(*"abc")
    await store.put_all("kept")
    before = {key: await store.epoch_as_reader(node, key) for key in KEYS}
    await store.serve("d")
    await store.until(lambda: sum(map(len, store.disks.values())) == 3 * len(KEYS))
    key = next(key for key in KEYS if key not in store.disks[node.name])
    if gets_it_back:
        await store.stop("d")
        await store.stores.remove("d")
        assert await store.read(node, key) == "kept"
    assert before[key] is not None
    assert await store.epoch_as_reader(node, key) != before[key], "step 3 must differ from step 1"


async def test_nothing_is_answered_without_the_voters(store, web, monkeypatch):
    node = await store.start("a")
    await node.turns_until(is_current)
    path = f"ring/nodes?ring={store.stores.name}&key=k"
    headers = (await web.get(path)).headers
    assert headers["cache-control"] == "no-store" and "etag" not in headers

    async def cut_off(_deadline_s):
        raise DeadlineError("no majority")

    monkeypatch.setattr(web.listener, "barrier", cut_off)
    assert (await web.get(path)).error == (503, "behind")
    assert (await web.get(f"{path}&read=local")).error == INVALID
    assert (await node.ask()).error == (503, "behind")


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
    node.copied = [other["id"]]
    work = await node.turns_until(lambda answer: answer["copies"] or answer["status"] == "current")
    assert work["copies"] == [other | {"ranges": failed["ranges"]}]
    node.copied = []
    assert await node.status_after_turns() == "returning"


async def test_a_copy_does_not_count_if_its_source_has_been_restarted(store):
    node = await returning(store)
    await node.turns_until(has_copies)
    await store.stop("a", "b")
    await store.start("a")
    await store.start("b")
    assert await node.status_after_turns() == "returning"
    assert "lost their data" in node.last["waits_for"]


@pytest.mark.parametrize("is_replaced", [False, True])
async def test_a_source_with_a_listener_must_show_that_it_outlived_the_copy(
    store, stores, monkeypatch, is_replaced
):
    await stores.serve("a")
    await store.serve("b")
    await store.stop("b")
    node = await store.start("b")
    await node.turns_until(has_copies)

    async def behind(_sender, _slot, members, _wait_s):
        if not is_replaced:
            return tuple(each.id for each in members)
        await stores.stop("a")
        await stores.start("a", has_data=False)
        return ()

    monkeypatch.setattr(WriteSender, "behind", behind)
    assert await node.status_after_turns() == "returning"


async def test_a_report_of_an_earlier_life_or_of_another_node_does_not_count(store):
    old = await returning(store)
    await old.turns_until(has_copies)
    report = {"ticket": old.last["ticket"], "copied": old.copied}
    assert (await old.ask(copied=[*old.copied, old.name])).error == INVALID
    await store.stop("c")
    new = await store.start("c")
    assert (await old.ask()).error == (404, "lease_not_found")
    assert (await new.ask(**report)).error == INVALID
    assert (await new.ask(copied=old.copied)).error == INVALID
    other = store.nodes[store.stores.id("a")]
    assert (await new.ask(lease=other.lease)).error == (409, "not_held")
    assert (await other.ask(lease=old.lease, **report)).error == INVALID
    assert await new.status_after_turns() == "returning"


async def test_a_copy_for_a_plan_counts_only_in_an_epoch_that_its_own_request_began(store):
    await store.serve(*"abc")
    node = await store.start("d")
    gains = (await node.turns_until(has_copies))["copies"]
    key = next(key for key in KEYS if any(is_in(key, each["ranges"]) for each in gains))
    written = store.send(key, "v", (await store.look(key))["writers"])
    assert await store.may_acknowledge(key, written)
    lost = HttpNode(store, node.name, store.web)  # as a request that the program has given up
    lost.lease = node.lease
    await lost.turns_until(has_copies)
    assert not await store.may_acknowledge(key, written)
    assert await node.status_after_turns() == "joining"
    await node.turns_until(is_current)


async def test_nothing_is_deleted_while_a_return_may_be_copying_it(store):
    await store.serve(*"abcd")
    await store.stop("c", "d")
    node = await store.start("c", has_data=True)
    other = await store.start("d", has_data=True)
    assert not (await node.turns_until(is_current))["delete"]
    await other.turns_until(is_current)
    assert (await node.turn())["delete"] and not (await node.turn())["delete"]


@pytest.mark.compatibility
async def test_a_ticket_of_0_3_0_counts_as_none(store):
    node = await returning(store)
    copies = (await node.turns_until(has_copies))["copies"]
    everything = [[0, (1 << 64) - 1]]
    progress = {
        "task": [(await store.row("c"))["node"]["epoch"], 0],
        "is_seen": True,
        "offered": [[each["id"], each["lease"], everything] for each in copies],
        "have": everything,
        "failed": [copies[0]["id"]],
    }
    old = {"name": node.name, "lease": node.lease, "status": "returning", "progress": progress}
    node.last["ticket"] = base64.b64encode(msgspec.msgpack.encode(old)).decode()
    again = await node.turns_until(lambda answer: has_copies(answer) or is_current(answer))
    assert again["copies"] == copies


async def test_data_that_the_ring_does_not_know_is_refused(store, stores, web):
    await store.serve("a")
    refused = await HttpNode(store, stores.id("b"), web).hold(has_data=True, disk="of-staging")
    assert refused.error == INVALID and "no member" in refused.json["message"]


# --- bad input ---------------------------------------------------------------------------------


async def test_a_hold_may_be_repeated_but_takes_no_other_lease_or_member(store, stores, web):
    node = HttpNode(store, stores.id("a"), web)
    assert (await node.hold(has_data=True)).error == INVALID, "data must not found a ring"
    node = await store.start("a")
    before = await store.row("a")
    assert (await web.put(node.path, {"lease": node.lease, "has_data": False})).status == 200
    assert (await store.row("a"))["node"] == before["node"]
    assert (await HttpNode(store, node.name, web).hold(has_data=False)).error == (409, "exists")
    await web.put("members/plain")
    plain = HttpNode(store, "plain", web)
    assert (await plain.hold(has_data=False)).error == (409, "exists")
    assert (await plain.ask()).error == (409, "not_held")
    assert (await web.get("ring/nodes?key=k")).error == (409, "no_nodes")


async def test_nobody_reports_over_http_for_a_node_with_a_listener(store, stores, web):
    await stores.serve("a")
    node = HttpNode(store, stores.id("a"), web)
    assert (await node.ask(lease=(await store.row("a"))["lease"])).error == (409, "not_held")


async def test_bad_input_is_refused(store, web):
    node = await store.start("a")
    good = {"lease": node.lease, "has_data": False}
    wrong = ({"has_data": "no"}, {"lease": -1}, {"weight": 0}, {"state": "up"}, {"listens": True})
    for body in (b"", b"[", {"lease": node.lease}, *(good | each for each in wrong)):
        assert (await web.put(f"{node.path}-2", body)).error == INVALID, body
    assert (await web.put(node.path + "x" * 2000, good)).status in (400, 413)
    assert (await web.put(f"{node.path}-2", good | {"lease": 1 << 40})).error[0] == 404
    for instead in ({"ticket": "é"}, {"ticket": "AAAA"}, {"copied": "a"}, {"status": "current"}):
        assert (await node.ask(**instead)).error == INVALID, instead
    assert (await web.get("ring/nodes")).error == INVALID
    assert (await web.get("ring/nodes?key=k&ring=none")).error == (404, "not_found")


# --- rights ------------------------------------------------------------------------------------


async def test_a_caller_that_may_not_write_a_node_neither_holds_nor_reports(store, secure, cluster):
    node = await returning(store)
    await node.turns_until(has_copies)
    for grant in (Grant("r", "reader"), Grant("w", "writer", ("other/",))):
        node.web = holding(cluster, secure, grant)
        assert (await node.ask(copied=[])).error == (await node.ask()).error == FORBIDDEN
        hold = {"lease": node.lease, "has_data": False}
        assert (await node.web.put(f"{node.path}-2", hold)).error == FORBIDDEN
        assert (await node.web.get(f"ring/nodes?ring={store.stores.name}&key=k")).status == 200
    assert (await store.row("c"))["node"]["status"] == "returning"


async def test_a_caller_must_be_able_to_read_the_whole_ring(store, stores, secure, cluster):
    node = await store.start("a")
    node.web = holding(cluster, secure, Grant("w", "writer", (node.name,), ("other/",)))
    assert (await node.ask()).error == FORBIDDEN
    assert (await node.web.get(f"ring/nodes?ring={stores.name}&key=k")).error == FORBIDDEN


async def test_a_plan_is_run_with_the_rights_of_the_caller(store, stores, secure, cluster):
    web = holding(cluster, secure, Grant("w", "writer", (f"{stores.name}/",)))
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
        await stores.serve("c", credentials=folder)
        await store.put_all("v")
        await store.stop("a", "b")
        await store.serve("a", web=holding(cluster, secure, limited))
        await store.serve("b", web=web)
        await stores.stop("c")
        await stores.serve("c", credentials=folder, has_data=False)
        assert await store.values() == {"v"}
        await store.stop("b")
