"""etcd's Lease service: never a false "alive", and never a false "gone"."""

from __future__ import annotations

import asyncio

import pytest

from tests.add_ons.etcd.here import PATIENT_S, endpoint_of, open_here
from trex_paxos.client.driver import driver as drivers
from trex_paxos.core.access import Grant
from trex_paxos.core.metadata.kv.commands import TTL_S_MAX
from trex_paxos.core.request_errors import NoQuorum, Rejected
from trex_paxos.etcd.api import leases
from trex_paxos.etcd.rpc import Code, RpcError
from trex_paxos.etcd.store.keyspace import Keyspace

LONG_S = 600


@pytest.fixture
async def here():
    async with open_here() as opened:
        yield opened


async def grant(here, ttl_s=LONG_S, **fields):
    return (await here.call("LeaseGrant", TTL=ttl_s, **fields)).ID


async def error_of(call):
    with pytest.raises(RpcError) as raised:
        await call
    return raised.value.args


async def kept(here, *ids, grant=None):
    async with here.stream("LeaseKeepAlive", grant) as stream:
        for each in ids:
            stream.ask(ID=each)
        stream.close_half()
        answers = [await stream.answer() for _ in ids]
        assert await stream.answer() is None
    assert tuple(each.ID for each in answers) == ids
    return [each.TTL for each in answers]


def lag(monkeypatch, here, state):
    """Let the endpoint see ``state`` until it passes a barrier."""
    fresh, barrier, stale = Keyspace.state.fget, here.listener.barrier, [state]

    async def catch_up(deadline_s):
        stale.clear()
        return await barrier(deadline_s)

    monkeypatch.setattr(Keyspace, "state", property(lambda its: stale[0] if stale else fresh(its)))
    monkeypatch.setattr(here.listener, "barrier", catch_up)


async def test_grants_with_their_bounds_and_chosen_ids(here):
    revision = await here.put(b"a")
    for asked_s, given_s in ((-5, 2), (0, 2), (1, 2), (3, 3), (TTL_S_MAX, TTL_S_MAX)):
        granted = await here.call("LeaseGrant", TTL=asked_s)
        assert (granted.TTL, granted.header.revision) == (given_s, revision)
    too_large = Code.OUT_OF_RANGE, "etcdserver: too large lease TTL"
    assert await error_of(grant(here, TTL_S_MAX + 1)) == too_large
    for chosen in (-(1 << 63), -1, (1 << 63) - 1):
        assert await grant(here, ID=chosen) == chosen
        assert await kept(here, chosen) == [LONG_S]
    for taken in (-1, granted.ID):
        exists = Code.FAILED_PRECONDITION, "etcdserver: lease already exists"
        assert await error_of(grant(here, ID=taken)) == exists
    listed = {each.ID for each in (await here.call("LeaseLeases")).leases}
    assert listed >= {-(1 << 63), -1, granted.ID, (1 << 63) - 1}
    assert await kept(here, granted.ID) == [TTL_S_MAX]
    left = await here.call("LeaseTimeToLive", ID=granted.ID)
    assert TTL_S_MAX - LONG_S < left.TTL < left.grantedTTL == TTL_S_MAX
    assert 1000 * TTL_S_MAX in [
        each.ttl_ms for each in await (await here.cluster.client()).leases()
    ]


async def test_a_lease_shows_its_keys_and_deletes_them_in_their_order(here):
    lease, keys = await grant(here), [b"z", b"\xff", b"a", b"m\x80", b"\xc3\xa9", b"u"]
    for key in keys:
        await here.put(key, lease=lease)
    assert not (await here.call("LeaseTimeToLive", ID=lease)).keys
    assert (await here.call("LeaseTimeToLive", ID=lease, keys=True)).keys == sorted(keys)
    revision = (await here.call("LeaseRevoke", ID=lease)).header.revision
    gone = await here.call("LeaseTimeToLive", ID=lease, keys=True)
    assert (gone.ID, gone.TTL, gone.grantedTTL, gone.keys) == (lease, -1, 0, [])
    assert [each.key for each in next(here.history.since(revision)).events] == sorted(keys)
    missing = Code.NOT_FOUND, "etcdserver: requested lease not found"
    assert await error_of(here.call("LeaseRevoke", ID=lease)) == missing


async def test_time_runs_out_unless_the_client_renews(here):
    ends, stays = await grant(here, 2), await grant(here)

    async def left_s(lease):
        return (await here.call("LeaseTimeToLive", ID=lease)).TTL

    async with asyncio.timeout(PATIENT_S):
        while await left_s(ends) != -1 or await left_s(stays) > LONG_S - 3:
            await asyncio.sleep(0.05)
        while True:  # once, unless the test was stalled in between
            assert await kept(here, ends, stays) == [0, LONG_S]
            if await left_s(stays) == LONG_S - 1:
                break


async def test_rights(here):
    reader, limited = Grant("r", "reader"), Grant("w", "writer", ("mine/",))
    denied = Code.PERMISSION_DENIED, "etcdserver: permission denied"
    lease = await grant(here, grant=limited)
    assert await error_of(grant(here, grant=reader)) == denied
    assert await error_of(kept(here, lease, grant=reader)) == denied
    assert await error_of(here.call("LeaseRevoke", reader, ID=lease)) == denied
    assert (await here.call("LeaseTimeToLive", reader, ID=lease)).grantedTTL == LONG_S
    assert await kept(here, lease, grant=limited) == [LONG_S]
    await here.put(b"mine/a", lease=lease)
    await here.put(b"other", lease=lease)
    assert await error_of(here.call("LeaseRevoke", limited, ID=lease)) == denied
    folder = here.cluster.credentials("listener")
    async with endpoint_of(here.cluster, driver=False) as reading:
        assert "only reads" in (await error_of(kept(reading, lease)))[1]
        assert [each.ID for each in (await reading.call("LeaseLeases")).leases] == [lease]
        async with drivers.open_driver(here.cluster.config_path, folder) as reading.keyspace.reader:
            assert (await reading.call("LeaseTimeToLive", ID=lease)).grantedTTL == LONG_S
    await here.call("DeleteRange", key=b"other")
    await here.call("LeaseRevoke", limited, ID=lease)


async def test_all_that_wait_share_one_renewal_and_are_answered_in_order(here, monkeypatch):
    ids = [await grant(here, LONG_S + n) for n in range(10)]
    await here.keyspace.linearizable()
    renew, sent = here.keyspace.driver.renew, []
    monkeypatch.setattr(here.keyspace.driver, "renew", lambda *its: sent.append(its) or renew(*its))
    found = await asyncio.gather(*(kept(here, each, 0, ids[0], each) for each in ids))
    assert found == [[LONG_S + n, 0, LONG_S, LONG_S + n] for n in range(10)]
    assert len(sent) == 1


async def test_a_renewal_that_was_sent_before_a_request_does_not_answer_it(here, monkeypatch):
    lease, renew = await grant(here), here.keyspace.driver.renew
    before = await here.keyspace.linearizable()
    answered, go_on = asyncio.Event(), asyncio.Event()

    async def slow(*arguments):
        alive = await renew(*arguments)
        answered.set()
        await go_on.wait()
        return alive

    monkeypatch.setattr(here.keyspace.driver, "renew", slow)
    first = asyncio.create_task(kept(here, lease))
    await answered.wait()
    await here.call("LeaseRevoke", ID=lease)
    lag(monkeypatch, here, before)
    second = asyncio.create_task(kept(here, lease))
    for _ in range(10):
        await asyncio.sleep(0)
    first.cancel()  # which must not take the renewal from others
    go_on.set()
    assert await second == [0]


@pytest.mark.parametrize("had_the_id", [False, True])
async def test_an_endpoint_that_is_behind_calls_no_live_lease_gone(here, monkeypatch, had_the_id):
    await grant(here, ID=77 if had_the_id else 78)
    before = await here.keyspace.linearizable()
    await here.call("LeaseRevoke", ID=77 if had_the_id else 78)
    await grant(here, LONG_S + 1, ID=77)
    lag(monkeypatch, here, before)
    assert await kept(here, 77) == [LONG_S + 1]


async def test_a_lease_whose_expiry_is_only_proposed_is_not_gone(here, monkeypatch):
    lease, renew, refusals = await grant(here), here.keyspace.driver.renew, [(), ()]

    async def expiring(*arguments):
        return refusals.pop() if refusals else await renew(*arguments)

    monkeypatch.setattr(here.keyspace.driver, "renew", expiring)
    assert await kept(here, lease) == [LONG_S]


async def test_without_a_leader_a_lease_is_neither_alive_nor_gone(here, monkeypatch):
    lease = await grant(here)

    async def fail(*_):
        raise NoQuorum("no voter leads")

    monkeypatch.setattr(here.keyspace.driver, "renew", fail)
    assert await error_of(kept(here, lease)) == (Code.UNAVAILABLE, "etcdserver: no leader")


async def test_a_client_that_only_sends_is_no_longer_read(here, monkeypatch):
    monkeypatch.setattr(leases, "KEEP_ALIVES_MAX", 4)
    lease = await grant(here)
    async with here.stream("LeaseKeepAlive") as stream:
        stream.block()
        for _ in range(50):
            stream.ask(ID=lease)
        for _ in range(3):
            assert await kept(here, lease) == [LONG_S]
        assert stream._requests.qsize() >= 50 - 2 * 4 - 1
        assert stream.responses.empty()
        stream.block(False)
        assert {(await stream.answer()).TTL for _ in range(50)} == {LONG_S}


async def test_a_lease_of_trex_that_is_shorter_than_a_second_does_not_look_gone():
    assert leases._ttl_s(leases.Lease(500, 1)) == 1


async def test_voters_that_may_not_know_the_question_are_not_asked(here, monkeypatch):
    monkeypatch.setattr(drivers, "LEASE_QUERY_LEVEL", 1000)
    with pytest.raises(Rejected, match="a lease, the cluster needs feature level 1000"):
        await drivers.lease_left_ms(here.keyspace.driver, 1, PATIENT_S)


async def test_a_new_leader_renews_and_tells_the_time():
    async with open_here(3) as here:
        lease = await grant(here, ID=5)
        await here.cluster.stop_leader()
        assert 0 < (await here.call("LeaseTimeToLive", ID=lease)).TTL < LONG_S
        assert await kept(here, lease) == [LONG_S]
