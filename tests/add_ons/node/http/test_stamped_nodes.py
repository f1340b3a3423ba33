"""Nodes and gateways that use only HTTP, and carry stamps."""

from __future__ import annotations

import base64
import itertools
from contextlib import contextmanager

import anyio
import msgspec
import pytest

from tests.add_ons.node.http.stamped_nodes import body_of, open_stamped
from tests.add_ons.node.stores import KEYS, SOON_S, open_stores
from tests.listeners.writes.answers import FORBIDDEN, INVALID, has_copies, is_current, prefixes_of
from tests.listeners.writes.served import holding, serving
from trex_paxos.core.access import Grant
from trex_paxos.core.levels import STAMPS_LEVEL
from trex_paxos.core.metadata.commands import NodeUpdate
from trex_paxos.core.metadata.nodes import faults
from trex_paxos.core.metadata.plans import failure_key
from trex_paxos.listeners.listener import DeadlineError, replica_of
from trex_paxos.node.core.stamps import answer_in
from trex_paxos.node.http import hold
from trex_paxos.node.http.work import WorkRequest

pytestmark = pytest.mark.anyio
REFUSED, NOT_NOW, ENDED = (409, "refused"), (409, "exists"), (404, "lease_not_found")
SOME_KEYS = KEYS[:6]
_numbers = itertools.count(1)


@pytest.fixture(scope="module")
async def reads(cluster, tmp_path_factory):
    """A service without --http-write."""
    async with serving(cluster, tmp_path_factory.mktemp("reads"), writer=False) as made:
        yield made


@pytest.fixture(scope="module")
async def secure(cluster, tmp_path_factory):
    async with serving(cluster, tmp_path_factory.mktemp("secure"), tls=True) as made:
        yield made


@pytest.fixture
async def store(cluster, web, reads):
    async with open_stores(cluster, f"ring-{next(_numbers)}") as stores:
        await reads.listener.barrier(SOON_S)
        async with open_stamped(stores, web, reads) as made:
            yield made


@contextmanager
def stuck(web, store):
    """A block in which the listener of ``web`` keeps the view that it has now."""
    view = replica_of(web.listener).nodes.node_ring(store.stores.name)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(replica_of(web.listener).nodes, "node_ring", lambda _name: view)
        yield


def without_voters(monkeypatch, web):
    async def cut_off(_deadline_s):
        raise DeadlineError("no majority")

    monkeypatch.setattr(web.listener, "barrier", cut_off)


# --- the life of a store -----------------------------------------------------------------------


async def test_nodes_join_return_and_leave_and_keep_every_write(store):
    await store.serve(*"abc")
    for key in SOME_KEYS:
        await store.put(key, "old")
    await store.serve("d")
    await store.until(lambda: sum(map(len, store.disks.values())) == 3 * len(SOME_KEYS))
    label = store.labels[store.stores.id("b")]
    await store.stop("b")
    for key in SOME_KEYS:
        await store.put(key, "new")
    (back,) = await store.serve("b")
    assert back.label == label
    await store.stop("a")
    await store.stores.remove("a")
    assert [await store.get(key) for key in SOME_KEYS] == ["new"] * len(SOME_KEYS)
    assert {value for _, value in store.disks[back.name].values()} == {"new"}
    removed = await store.node("a").hold()
    assert removed.error == INVALID and "was removed" in removed.json["message"]


async def test_a_diverged_listener_checks_no_answer_and_takes_no_step(store, monkeypatch):
    (node,) = await store.serve("a")
    store.pause(node)
    differences = replica_of(store.web.listener).differences
    with monkeypatch.context() as patch:
        differences.set_other_history(True)
        patch.setattr(differences, "_conclude", lambda: None)
        try:
            answers = await store.step("write", "k", web=store.web), await node.begin(stamp="any")
        finally:
            patch.undo()
            differences.set_other_history(False)
    assert [each.error for each in answers] == [(503, "not_ready")] * 2


async def test_the_store_serves_while_the_voters_are_away(store, cluster, secure):
    nodes = await store.serve(*"abc")
    nodes[0].answers_at = holding(cluster, secure, Grant("w", "writer"))
    await store.put("k", "before")
    before = await store.row("a")
    for each in (secure, store.gateway):
        await each.listener.barrier(SOON_S)
    await cluster.stop(1)
    store.web.watch.written = store.web.listener.applied + 1  # it had not got their last write
    try:
        renewal = f"leases/{nodes[0].lease}/renew"
        assert (await store.web.post(f"{renewal}?wait=50ms")).error == (503, "unavailable")
        await store.put("k", "meanwhile", web=store.web)
        assert await store.get("k") == "meanwhile"
    finally:
        await cluster.start(1)
        await store.web.grant()
    assert (await store.web.post(renewal)).status == 200
    after = await store.row("a")
    assert (after["lease"], after["node"]) == (before["lease"], before["node"])


async def test_a_node_whose_listener_is_cut_off_learns_so_from_a_peer(store, monkeypatch):
    a, b, c = await store.serve(*"abc")
    for node in a, b, c:
        store.pause(node)
    await a.turn()
    with monkeypatch.context() as patch:
        without_voters(patch, store.web)
        turns = [await a.turn() for _ in range(3)]
        assert {each["status"] for each in turns} == {"current"}, "all voters may be away"
        assert {each["copies"][0]["id"] for each in turns} == {b.name, c.name}
        b.heard = c.heard = store.web.listener.applied + 1
        await a.turn()
        for _ in range(2):
            work = await a.turn()
            assert work["status"] == "down" and not work["copies"] and "voters" in work["waits_for"]
    assert (await a.turn())["status"] == "current"


async def test_a_listener_that_has_only_the_stream_says_that_its_node_is_down(store, monkeypatch):
    a, _ = await store.serve("a", "b")
    await store.stop("a")
    await store.web.listener.barrier(SOON_S)
    without_voters(monkeypatch, store.web)
    assert (await a.turn())["status"] == "down"


@pytest.mark.parametrize("silent", "abc")
async def test_a_read_does_not_wait_for_an_owner_that_hangs(store, silent):
    await store.serve(*"abc")
    await store.put("k", "value")
    store.hung.add(store.stores.id(silent))
    assert await store.get("k", wait="30s") == "value"


async def test_one_ring_has_nodes_in_python_and_over_http(store):
    python = await store.serve_in_python("a")
    b, _ = await store.serve("b", "c")
    await store.put("k", "1")
    assert await python.read("k", lambda peer: store.call_peer(peer, "read", "k")) == "1"
    await python.write(
        "k",
        lambda peer: store.call_peer(peer, "write", ("k", "2")),
        version_of=lambda peer: store.call_peer(peer, "version", "k"),
    )
    await store.stop("b", "c")
    store.wipe("b")
    await store.serve("b")
    assert store.disks[b.name]["k"][1] == await store.get("k") == "2"


async def test_one_ring_has_programs_with_and_without_stamps(store, monkeypatch):
    _, b = await store.serve("a", "b")
    await store.without_stamps(b)
    await store.put("k", "1")
    await store.stop("a")
    store.wipe("a")
    await store.serve("a")
    assert await store.get("k") == "1"
    assert [store.disks[store.stores.id(each)]["k"][1] for each in "ab"] == ["1", "1"]
    without_voters(monkeypatch, store.gateway)
    assert not await store.calls_after_versions("k"), "no stamp would tell of a newer view"
    step, _ = await store.run("write", "k", "2", wait="1ms")
    assert step["status"] == "failed" and "not safe in time" in step["why"]


async def test_a_write_is_newer_than_one_that_has_failed(store):
    a, b, c = await store.serve(*"abc")
    for node in (a, a, b, b, b):  # each gateway dies when its write has reached one owner
        calls = await store.calls_after_versions("k")
        call = next(each for each in calls if each["id"] == node.name)
        await store.call(call, "write", ("k", "failed"))
    failed, _ = store.disks[b.name]["k"]
    await store.put("k", "acknowledged")
    assert [store.disks[each.name]["k"][1] for each in (a, b, c)] == ["acknowledged"] * 3
    acknowledged, _ = store.disks[b.name]["k"]
    # A version ends in a random id, by which the write could have won by luck.
    assert acknowledged.rpartition("-")[0] > failed.rpartition("-")[0]


# --- nodes that do not work --------------------------------------------------------------------


@pytest.mark.parametrize(("fault", "why"), [("full", "disk is full"), ("hung", "does not answer")])
async def test_an_owner_that_fails_is_taken_out_and_returns(store, client, monkeypatch, fault, why):
    monkeypatch.setattr(faults, "PAUSES_MS", (3_600_000,))
    _, _, c = await store.serve(*"abc")
    await client.put(f"ring/{store.stores.name}/report_after_ms", "1000")
    await store.gateway.listener.barrier(SOON_S)
    getattr(store, fault).add(c.name)
    await store.put("k", "v", wait="25s")
    await store.until(c.task.done)
    assert c.last["error"] == "lease_not_found" and why in c.last["message"]
    assert (await store.web.post(f"leases/{c.lease}/renew")).error == ENDED
    getattr(store, fault).clear()
    paused = await c.hold()
    assert paused.error == NOT_NOW and int(paused.headers["retry-after"]) > 1
    monkeypatch.setattr(faults, "PAUSES_MS", (0,))
    await store.serve("c")
    assert store.disks[c.name]["k"][1] == "v"


async def test_a_node_steps_down_and_an_operator_holds_one_out(store, client):
    *_, c = await store.serve(*"abc")
    store.pause(c)
    held = faults.Fault("ann", "a new disk", is_held=True)
    await client.put(faults.fault_key(c.name), msgspec.json.encode(held))
    assert (await c.ask()).error == ENDED
    refused = await c.hold()
    assert refused.error == NOT_NOW and "a new disk" in refused.json["message"]
    a = store.nodes[store.stores.id("a")]
    store.pause(a)
    gone = await a.ask(step_down="too hot")
    assert gone.error == ENDED and "too hot" in gone.json["message"]


async def test_probation_ends_although_no_request_lasts_that_long(store, client, monkeypatch):
    monkeypatch.setattr(faults, "PROBATION_MS", 300)
    node = await store.start("a")
    await node.turns_until(is_current)
    key = faults.fault_key(node.name)
    await client.put(key, msgspec.json.encode(faults.Fault("b", "on an earlier lease")))
    await store.web.listener.barrier(SOON_S)
    await node.turns_until(lambda _: key not in store.web.listener.state.config)


async def test_a_copy_counts_only_with_its_stamp_and_its_error_is_shown(store):
    await store.serve("a")
    node, config = await store.start("b"), lambda: store.web.listener.state.config
    (source,) = (await node.turns_until(has_copies))["copies"]
    for answer, why in (({"stamp": source["stamp"]}, "no stamp"), ({"error": "full"}, "full")):
        node.answers = [{"id": source["id"]} | answer]
        work = await node.turns_until(lambda work: has_copies(work) or is_current(work))
        assert work["copies"] and why in work["waits_for"]
        assert why in config()[failure_key(node.name)].value
    await node.turns_until(is_current)
    assert failure_key(node.name) not in config()


# --- stamps ------------------------------------------------------------------------------------


@pytest.mark.parametrize("has_stamps", [True, False])
async def test_a_copy_stops_a_writer_with_an_older_view(store, secure, cluster, has_stamps):
    a, b, _ = await store.serve(*"abc")
    await store.stop("c")
    for each in (secure, store.gateway):
        await each.listener.barrier(SOON_S)
    store.pause(a)
    store.pause(b)
    store.wipe("c")
    with stuck(secure, store), stuck(store.gateway, store):
        c = await store.start("c")
        if has_stamps:
            await c.turns_until(is_current)
        else:  # the requests for copies that an older node makes
            for source in (a, b):
                await source.answer({"lease": source.lease}, "copy", [])
        a.answers_at = b.answers_at = holding(cluster, secure, Grant("w", "writer"))
        assert not await store.calls_after_versions("k"), "the write would not go to c"


async def test_a_node_that_deletes_has_heard_of_the_view_that_lets_it(store):
    await store.serve(*"bc")
    a = await store.start("a")
    await a.turns_until(is_current)
    await store.serve("d")
    await a.turns_until(lambda work: work["delete"])
    assert a.heard >= (await store.row("d"))["node"]["since_slot"]


async def test_a_read_is_never_sure_and_a_request_is_for_one_process(store):
    (node,) = await store.serve("a")
    (call,) = body_of(await store.step("read", "k"))["calls"]
    _, stamp = await store.call(call, "read", "k")
    assert not answer_in(stamp, call["stamp"]).is_sure
    begun = body_of(await node.begin(stamp=call["stamp"]))
    for stamp in ("", "00", call["stamp"][:-2]):
        assert (await node.begin(stamp=stamp)).error == REFUSED
    await store.stop("a")
    assert (await node.end(begun)).error == REFUSED
    (successor,) = await store.serve("a")
    assert (await successor.begin(stamp=call["stamp"])).error == REFUSED


async def test_a_request_without_a_stamp_asks_the_voters(store, monkeypatch):
    a, b = await store.serve("a", "b")
    read = {"named_lease": a.lease, "read_key": "k"}
    assert (await a.begin(named_lease=b.lease)).error == REFUSED
    begun = body_of(await a.begin(**read))
    assert (await a.end(begun)).json == {"stamp": ""}
    with monkeypatch.context() as patch:
        without_voters(patch, store.web)
        assert (await a.begin(named_lease=a.lease)).error == (503, "behind")
        assert (await a.end(begun)).error == (503, "behind")
    await store.stores.client.txn(then=[NodeUpdate(a.name, "new_epoch")])
    assert (await a.end(begun)).error == REFUSED
    begun = body_of(await a.begin(named_lease=a.lease))
    store.pause(a)
    store.wipe("a")
    assert (await a.end(begun)).error == REFUSED
    await store.stop("a")
    a = await store.start("a")
    assert (await a.begin(named_lease=a.lease, read_key="k")).error == REFUSED, "it is not current"


# --- labels ------------------------------------------------------------------------------------


async def test_a_node_whose_data_is_gone_answers_nothing_and_copies_again(store, monkeypatch):
    monkeypatch.setattr(faults, "PAUSES_MS", (0,))
    a, b, _ = await store.serve(*"abc")
    await store.put("k", "v")
    store.pause(a)
    label = a.label
    store.wipe("a")
    calls = body_of(await store.step("write", "k"))["calls"]
    begun = body_of(await a.begin(stamp=next(c["stamp"] for c in calls if c["id"] == a.name)))
    assert (await a.end(begun)).error == REFUSED
    store.labels[a.name] = b.label
    assert (await a.end(begun)).error == REFUSED
    del store.labels[a.name]
    assert (await a.hold(lease=a.lease)).error == NOT_NOW, "it would be current without its data"
    gone = await a.ask()
    assert gone.error == ENDED and "its data is gone" in gone.json["message"]
    (a,) = await store.serve("a")
    assert a.label != label and store.disks[a.name]["k"][1] == "v"


async def test_a_hold_judges_the_label(store, monkeypatch):
    a, _ = await store.serve("a", "b")
    foreign = "trex:cluster=00:ring=:node=x:disk=1:slot=1"
    for label, why in ((foreign, "cluster 00"), (a.label, a.name), ("text", "neither")):
        refused = await store.node("c").hold(label=label)
        assert refused.error == INVALID and why in refused.json["message"]
    assert (await store.node("a").hold()).error == NOT_NOW
    label = a.label
    await store.stop("a")
    a = await store.start("a", restored=True)
    assert a.label != label and not (await store.row("a"))["node"]["has_data"]
    assert (await a.hold(lease=a.lease, label=label, restored=True)).status == 200, "a repetition"
    await a.turns_until(is_current)
    assert (await store.node("c").hold(label=None)).error == INVALID
    monkeypatch.setattr(hold, "STAMPS_LEVEL", STAMPS_LEVEL + 100)
    assert (await store.node("c").hold()).error == (409, "level")


async def test_nothing_is_deleted_by_a_label_from_before_a_wait(store, monkeypatch):
    await store.serve(*"abcd")
    await store.stop("a", "d")
    d, a = await store.start("d"), await store.start("a")
    await a.turns_until(is_current)
    sleep, sleepers = WorkRequest._sleep, set()

    async def noted(request, *arguments):
        sleepers.add(request._ticket.name)
        await sleep(request, *arguments)

    monkeypatch.setattr(WorkRequest, "_sleep", noted)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(a.turn, "10m")
        await store.until(lambda: a.name in sleepers)
        await d.turns_until(is_current)
    assert not a.last["delete"]
    await a.turns_until(lambda work: work["delete"])


# --- bad input, and rights ---------------------------------------------------------------------


def changed(ticket, *path, to):
    whole = part = msgspec.msgpack.decode(base64.b64decode(ticket))
    for key in path[:-1]:
        part = part.setdefault(key, {})
    part[path[-1]] = to
    return base64.b64encode(msgspec.msgpack.encode(whole)).decode()


async def test_bad_tickets_are_refused(store):
    a, b = await store.serve("a", "b")
    store.pause(a)
    await store.web.put("members/plain")
    begun = body_of(await a.begin(named_lease=a.lease))
    ticket, most = body_of(await store.step("write", "k"))["ticket"], (1 << 64) - 1
    # Each claims a list of 2**32 - 1 items.
    endless = b"\x82\xa4ring\xa1r\xa5write\x81\xa6owners\x81\xa1a\x81\xa4mark\xdd\xff\xff\xff\xff"
    unreadable = ("é", "AAAA", base64.b64encode(endless).decode(), "kZGR" * 20_000)
    for bad in (
        *unreadable,
        a.last["ticket"],
        changed(ticket, "ring", to="other"),
        changed(ticket, "write", "cluster", to=b"other"),
        changed(ticket, "write", "voters", "failures", to=-9),
        changed(changed(ticket, "write", "owners", to={}), "write", "count", to=most),
    ):
        assert (await store.step("write", "k", {"ticket": bad})).error == INVALID, bad[:99]
    for do, key in (("read", "k"), ("write", "other")):
        assert (await store.step(do, key, {"ticket": ticket})).error == INVALID
    own = {"ticket": ticket, "answers": [{"call": 1, "version": "2030-05-01"}]}
    assert (await store.step("write", "k", own)).error == INVALID
    for bad in (
        *unreadable,
        changed(a.last["ticket"], "transfers", "failures", to=-9),
        changed(a.last["ticket"], "transfers", "progress", "probe_slot", to=most),
        changed(a.last["ticket"], "progress", "offered", to=[["plain", 0, []]]),
    ):
        assert (await a.ask(ticket=bad)).error == INVALID, bad[:99]
    assert (await a.ask(answers=[{"id": b.name}])).error == INVALID
    assert (await a.end({"ticket": ticket})).error == (await b.end(begun)).error == INVALID


async def test_a_gateway_only_reads_the_ring_and_a_node_needs_its_rights(store, secure, cluster):
    ring = store.stores.name
    limited = Grant("w", "writer", prefixes_of(ring), (f"ring/{ring}/",))
    a, _ = await store.serve("a", "b", web=holding(cluster, secure, limited))
    reader = holding(cluster, secure, Grant("r", "reader", (), (f"{ring}/",)))
    await store.put("k", "v", web=reader)
    assert await store.get("k", web=reader) == "v"
    outsider = holding(cluster, secure, Grant("r", "reader", (), ("other/",)))
    assert (await store.step("read", "k", web=outsider)).error == FORBIDDEN
    begun = body_of(await a.begin(named_lease=a.lease))
    a.answers_at = reader
    assert (await a.begin(named_lease=a.lease)).error == (await a.end(begun)).error == FORBIDDEN
    store.pause(a)
    assert (await a.ask(step_down="a test")).error == ENDED
    assert (await store.web.post(f"leases/{a.lease}/renew")).error == ENDED
