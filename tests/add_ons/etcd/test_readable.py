"""Limits on reading at an endpoint: to such a caller, other keys do not exist."""

from __future__ import annotations

import itertools
import random
from contextlib import asynccontextmanager

import pytest

from tests.add_ons.etcd.here import PATIENT_S, URL, endpoint_of, open_here
from tests.add_ons.etcd.lagging import refusal
from trex_paxos.admin.authority import read_authority
from trex_paxos.client.driver.driver import open_driver
from trex_paxos.core.access import Grant
from trex_paxos.etcd.api import gate
from trex_paxos.etcd.rpc import Code, RpcCaller, RpcError
from trex_paxos.etcd.store.readable import is_hidden, readable_by
from trex_paxos.etcd.watch import batches, streams
from trex_paxos.etcd.wire.messages import METHODS, PROBES, Unserved
from trex_paxos.runtime.identity.cluster_file import read_cluster

APP = Grant("app", "writer", ("app/",), ("pub/", "ä"))
LOOK = Grant("look", "reader", (), ("app/", "pub/", "ä"))
DENIED = (Code.PERMISSION_DENIED, "permission denied")
SEEN = (
    b"app/",
    b"app/a",
    b"app/b",
    b"app/\xff",
    b"pub/a",
    b"pub/b",
    "äb".encode(),
    b"\xc3\xa4\xff",
)
HIDDEN = (b"a", b"app", b"app0", b"b", b"pub.", b"secret", b"\xc3", "å".encode(), b"\xff")
ALL = {"key": b"\0", "range_end": b"\0"}


@pytest.fixture
async def here():
    async with open_here() as made:
        yield made


async def fill(here, keys=SEEN + HIDDEN, **fields):
    """Put ``keys`` in one revision, and return it."""
    puts = [{"request_put": {"key": key, "value": key[::-1], **fields}} for key in keys]
    return (await here.call("Txn", success=puts)).header.revision


def keys_of(response):
    return tuple(each.key for each in response.kvs)


def headless(response):
    response.ClearField("header")
    return response


@asynccontextmanager
async def driver_with(cluster, grant):
    config, base = read_cluster(cluster.config_path)
    read_authority(base, config).issue(grant, cluster.credentials(grant.name))
    async with open_driver(config, cluster.credentials(grant.name)) as driver:
        yield driver


# --- ranges and transactions --------------------------------------------------------------------


async def test_a_named_key_is_refused_whether_it_exists_or_not(here):
    old = await fill(here)
    for key, grant in itertools.product((*HIDDEN, b"missing"), (APP, LOOK)):
        for more in ({}, {"serializable": True}, {"count_only": True}, {"revision": old}):
            assert await refusal(here.call("Range", grant, key=key, **more)) == DENIED
    for key in SEEN:
        assert keys_of(await here.call("Range", LOOK, key=key)) == (key,)
        assert keys_of(await here.call("Range", APP, key=key, revision=old)) == (key,)


async def test_a_range_or_watch_with_no_readable_part_is_refused(here):
    await fill(here)
    async with here.stream("Watch", APP) as stream:
        for key, end in ((b"secret", b"secreu"), (b"app0", b"pub/"), (b"\xff", b"\0")):
            span = {"key": key, "range_end": end}
            for more in ({}, {"serializable": True}, {"count_only": True}):
                assert await refusal(here.call("Range", APP, **span, **more)) == DENIED
            assert await refusal(here.call("Txn", APP, failure=[{"request_range": span}])) == DENIED
            stream.ask(create_request=span)
            answer = await stream.answer()
            assert (answer.canceled, answer.cancel_reason) == (True, streams.DENIED)
    for key, end in ((b"app/x", b"app/y"), (b"app/a", b"app/a")):  # readable, but without keys
        assert keys_of(await here.call("Range", APP, key=key, range_end=end)) == ()


async def test_a_range_is_answered_as_if_the_other_keys_did_not_exist(here):
    rng = random.Random(1)
    for key in rng.choices(SEEN + HIDDEN, k=20) + list(SEEN + HIDDEN):
        old = await here.put(key, rng.randbytes(1))
    bounds = (b"\0", b"\0", b"\0", b"pub0", b"app/\xff\xff", *SEEN, *HIDDEN)
    requests = [
        {
            "key": rng.choice(bounds),
            "range_end": rng.choice(bounds),
            "limit": rng.choice((0, 0, 1, 2, 4, len(SEEN))),
            "sort_order": rng.randrange(3),
            "sort_target": rng.choice((0, 0, 0, 1, 2, 3, 4)),
            "count_only": rng.random() < 0.1,
            "min_mod_revision": rng.choice((0, 0, old - 14)),
            "serializable": True,
        }
        for _ in range(500)
    ]
    readable = readable_by(LOOK)
    requests = [it for it in requests if not is_hidden(readable, it["key"], it["range_end"])]
    cut = [headless(await here.call("Range", LOOK, **each)) for each in requests]
    assert {each.count for each in cut} == set(range(len(SEEN) + 1))
    for key in HIDDEN:
        await here.call("DeleteRange", key=key)
    for request, response in zip(requests, cut, strict=True):
        assert headless(await here.call("Range", **request)) == response, request
        assert headless(await here.call("Range", APP, revision=old, **request)) == response


@pytest.mark.parametrize("writes", [False, True])
async def test_the_reads_of_a_transaction_are_cut(here, writes):
    old = await fill(here)
    await here.put(b"secret")
    reads = [{"request_range": ALL}, {"request_range": {**ALL, "revision": old}}]
    put = [{"request_put": {"key": b"app/a", "prev_kv": True}}] * writes
    done = await here.call("Txn", APP, success=[*put, *reads, {"request_txn": {"success": reads}}])
    *_, now, then, nested = done.responses
    for each in (now, then, *nested.response_txn.responses):
        assert (keys_of(each.response_range), each.response_range.count) == (SEEN, len(SEEN))


async def test_a_transaction_that_names_another_key_anywhere_is_refused_and_not_proposed(here):
    await fill(here)
    outside = [
        {"key": b"secret", "target": "VALUE", "value": b"terces"},
        {"key": b"secret", "target": "VALUE", "value": b"wrong"},
        {"key": b"missing"},
        {"key": b"app/", "range_end": b"app1"},
        {"key": b"app", "range_end": b"app0"},
        {"key": b"app/", "range_end": b"pub0"},
        {"key": b"app/", "range_end": b"\0"},
    ]
    inner = [{"compare": [{"key": b"app/a"}, each]} for each in outside]
    for branch in ("success", "failure"):
        inner += [{branch: [{"request_range": {"key": key}}]} for key in (b"secret", b"missing")]
        inner += [{branch: [{"request_put": {"key": b"secret", "prev_kv": True}}]}]
    put = {"request_put": {"key": b"app/new"}}
    tip = await here.listener.barrier(PATIENT_S)
    for txn in inner:
        nested = {"request_txn": {"failure": [{"request_txn": txn}]}}
        for request in (txn, {"success": [nested]}, {"success": [put], "failure": [nested]}):
            assert await refusal(here.call("Txn", APP, **request)) == DENIED, request
    assert await here.listener.barrier(PATIENT_S) == tip
    inside = [
        {"key": b"pub/a", "target": "VALUE", "value": b"a/bup"},
        {"key": b"pub/", "range_end": b"pub0", "version": 1},
        {"key": "ä".encode(), "range_end": "å".encode(), "version": 1},
    ]
    assert (await here.call("Txn", LOOK, compare=inside)).succeeded
    assert (await here.call("Txn", APP, compare=inside, success=[put])).succeeded


async def test_a_write_shows_no_old_value_of_another_key(here):
    await fill(here)
    for key in (b"secret", b"missing", b"pub/a"):
        assert await refusal(here.call("Put", APP, key=key, prev_kv=True)) == DENIED
        assert await refusal(here.call("Put", APP, key=key, ignore_value=True)) == DENIED
        assert await refusal(here.call("DeleteRange", APP, key=key, prev_kv=True)) == DENIED
    assert await refusal(here.call("DeleteRange", APP, prev_kv=True, **ALL)) == DENIED
    done = await here.call("DeleteRange", APP, key=b"app/", range_end=b"app0", prev_kv=True)
    assert tuple(each.key for each in done.prev_kvs) == SEEN[:4]


# --- watches ------------------------------------------------------------------------------------


async def events_of(stream):
    """The key and the old key of each event of the next revision, from all of its fragments."""
    responses = [await stream.answer()]
    while responses[-1].fragment:
        responses.append(await stream.answer())
    return [(event.kv.key, event.prev_kv.key) for each in responses for event in each.events]


@pytest.mark.parametrize("fragment", [False, True])
async def test_a_watch_is_cut_live_and_on_replay(here, monkeypatch, fragment):
    monkeypatch.setattr(batches, "FRAGMENT_BYTES", 150)
    first = await fill(here)
    create = {**ALL, "prev_kv": True, "fragment": fragment}
    async with here.stream("Watch") as whole, here.stream("Watch", LOOK) as cut:
        for stream in (whole, cut):  # they have the same range, but must not share responses
            stream.ask(create_request=create)
            assert (await stream.answer()).created
        await fill(here)
        assert len(await events_of(whole)) == len(SEEN + HIDDEN)
        assert await events_of(cut) == [(key, key) for key in SEEN]
        await here.put(b"secret")
        await here.call("DeleteRange", **ALL)
        assert await events_of(cut) == [(key, key) for key in SEEN], "not even an empty response"
        cut.ask(create_request={**create, "start_revision": first})
        assert (await cut.answer()).created
        assert tuple(key for key, _ in await events_of(cut)) == 3 * SEEN


async def test_a_watch_of_another_key_is_refused_and_its_stream_goes_on(here):
    await fill(here)
    async with here.stream("Watch", APP) as stream:
        for key in (b"secret", b"missing", b""):
            stream.ask(create_request={"key": key})
            answer = await stream.answer()
            assert (answer.canceled, answer.cancel_reason) == (True, streams.DENIED)
        stream.ask(create_request={"key": b"pub/a"})
        assert not (await stream.answer()).canceled
        await fill(here)
        assert await events_of(stream) == [(b"pub/a", b"")]


# --- leases, locks, maintenance -----------------------------------------------------------------


async def test_a_lease_shows_only_its_readable_keys(here):
    mixed, other, empty = [(await here.call("LeaseGrant", TTL=600)).ID for _ in range(3)]
    await fill(here, lease=mixed)
    await here.put(b"secret", lease=other)
    assert [each.ID for each in (await here.call("LeaseLeases", LOOK)).leases] == [mixed]
    assert len((await here.call("LeaseLeases")).leases) == 3
    for lease, keys in ((mixed, SEEN), (other, ()), (empty, ())):
        found = await here.call("LeaseTimeToLive", LOOK, ID=lease, keys=True)
        assert (tuple(found.keys), found.grantedTTL) == (keys, 600)
    for lease in (mixed, other):
        assert await refusal(here.call("LeaseRevoke", APP, ID=lease)) == DENIED
    await here.call("LeaseRevoke", APP, ID=empty)


async def test_locks_and_elections_need_their_whole_queue(here):
    lease = (await here.call("LeaseGrant", TTL=600)).ID
    for name in (b"secret", b"pub"):
        await here.call("Campaign", name=name, lease=lease, value=name)
    for name in (b"secret", b"missing", b"pu"):
        assert await refusal(here.call("Leader", LOOK, name=name)) == DENIED
        async with here.stream("Observe", LOOK) as stream:
            stream.ask(name=name)
            assert await refusal(stream.answer()) == DENIED
    assert (await here.call("Leader", LOOK, name=b"pub")).kv.value == b"pub"
    async with here.stream("Observe", LOOK) as stream:
        stream.ask(name=b"pub")
        assert (await stream.answer()).kv.value == b"pub"
    own_key = Grant("narrow", "writer", (f"lock/{lease:x}",), ("pub/",))
    for method in ("Lock", "Campaign"):
        assert await refusal(here.call(method, own_key, name=b"lock", lease=lease)) == DENIED
        await here.call(method, APP, name=b"app", lease=lease)


async def test_the_size_of_the_state_is_not_shown(here):
    before = await here.call("Status", LOOK)
    await fill(here, HIDDEN)
    await here.listener.barrier(PATIENT_S)
    after = await here.call("Status", LOOK)
    assert (after.dbSize, after.dbSizeInUse) == (before.dbSize, before.dbSizeInUse)
    assert 0 < after.dbSize < (await here.call("Status")).dbSize


async def test_each_method_keeps_to_the_limit_or_is_not_served_and_a_new_one_is_closed(here):
    served = {path for path in here.handlers if path not in METHODS} | {
        path for path, method in METHODS.items() if method.request is not Unserved
    }
    assert {
        path.rpartition(".")[2] for path in served if path not in PROBES
    } == gate.OPEN_TO_LIMITED | {"Maintenance/Snapshot"}
    snapshot = here.handlers["/etcdserverpb.Maintenance/Snapshot"]
    assert await refusal(snapshot(None, RpcCaller(LOOK, URL))) == DENIED
    for path in METHODS.keys() - served:  # hashes are among them
        with pytest.raises(RpcError) as caught:
            await here.handlers[path](Unserved(), RpcCaller(LOOK, URL))
        assert caught.value.code == Code.UNIMPLEMENTED

    async def tell_all(*_):
        return b"secret"

    async def ask(grant):
        return await gate.gated(here.keyspace, {"/new": tell_all})["/new"](
            None, RpcCaller(grant, URL)
        )

    assert await ask(Grant("all", "reader")) == b"secret"
    assert await refusal(ask(LOOK)) == DENIED


# --- the endpoint's own credentials -------------------------------------------------------------


def test_two_limits_leave_what_both_allow():
    def reader(*prefixes):
        return Grant("a", "reader", (), prefixes)

    assert readable_by(None, reader()) is None
    assert readable_by(reader(), reader("b", "a")) == (b"a", b"b")
    assert readable_by(reader("a", "bb", "c", "d"), reader("aa", "b", "c")) == (b"aa", b"bb", b"c")
    assert readable_by(reader("a"), reader("b")) == ()


async def test_the_limit_of_the_endpoints_credentials_holds_for_all_callers(here):
    lease = (await here.call("LeaseGrant", TTL=600)).ID
    await fill(here, lease=lease)
    async with (
        driver_with(here.cluster, APP) as driver,
        endpoint_of(here.cluster, driver=driver) as its,
    ):
        for grant, keys in (
            (None, SEEN),
            (Grant("all", "admin"), SEEN),
            (Grant("some", "reader", (), ("pub/a", "secret")), (b"pub/a",)),
            (Grant("none", "reader", (), ("secret",)), ()),
        ):
            if keys:
                assert keys_of(await its.call("Range", grant, **ALL)) == keys
            else:
                assert await refusal(its.call("Range", grant, **ALL)) == DENIED
            assert await refusal(its.call("Range", grant, key=b"secret")) == DENIED
            found = await its.call("LeaseTimeToLive", grant, ID=lease, keys=True)
            assert tuple(found.keys) == keys
        compare = [{"key": b"pub/", "range_end": b"pub0", "version": 1}]
        steps = [{"request_put": {"key": b"app/a"}}, {"request_range": ALL}]
        done = await its.call("Txn", compare=compare, success=steps)
        assert keys_of(done.responses[1].response_range) == SEEN
        assert (await its.call("Lock", name=b"app/lock")).key


async def test_a_stream_ends_when_new_credentials_change_its_limit(here):
    async with (
        driver_with(here.cluster, APP) as driver,
        here.stream("Watch") as wide,
        here.stream("Watch", LOOK) as same,
    ):
        for stream in (wide, same):
            stream.ask(create_request=ALL)
            await stream.answer()
        here.keyspace.driver = driver
        await here.put(b"app/a")
        assert (await refusal(wide.answer()))[0] == Code.UNAVAILABLE
        assert await events_of(same) == [(b"app/a", b"")]
        assert here.endpoint.watches.watchers == 1
