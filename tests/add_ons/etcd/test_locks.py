"""etcd's Lock and Election services."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack

import pytest

from tests.add_ons.etcd.here import PATIENT_S, endpoint_of, open_here
from tests.add_ons.etcd.lagging import paused
from tests.add_ons.etcd.test_leases import error_of, grant
from trex_paxos.core.access import Grant
from trex_paxos.etcd.api import inboxes, locks
from trex_paxos.etcd.rpc import Code
from trex_paxos.etcd.store import errors

EXPIRED = Code.UNKNOWN, "mutex: session is expired"
NOT_LEADER = Code.UNKNOWN, "election: not leader"


@pytest.fixture
async def here():
    async with open_here() as opened:
        yield opened


async def queue(here):
    found = await here.call("Range", key=b"q/", range_end=b"q0", sort_target=2)
    return [each.lease for each in found.kvs]


async def until_queue(here, *leases):
    async with asyncio.timeout(PATIENT_S):
        while await queue(here) != list(leases):
            pass


async def waiting(here, lease, method="Lock", **fields):
    """A call that has written its key."""
    written = (await here.call("Range", key=b"q")).header.revision
    call = asyncio.create_task(here.call(method, name=b"q", lease=lease, **fields))
    async with asyncio.timeout(PATIENT_S):
        while not (await here.call("Range", key=b"q/%x" % lease, min_mod_revision=written + 1)).kvs:
            pass
    return call


async def settle(here):
    """Wait until the calls and their background tasks have acted on all that has happened."""
    for _ in range(3):
        await here.put(b"settle")
        await here.keyspace.linearizable()


async def granted(here, *ids):
    return [await grant(here, ID=each) for each in ids]


async def test_the_oldest_key_holds_whoever_wrote_it(here):
    await granted(here, 0x9A, 0x5B, -0x1C)
    await here.put(b"q/9a", lease=0x9A)  # as a Go client does
    await here.put(b"q0")
    second, third = await waiting(here, 0x5B), await waiting(here, -0x1C)
    await here.put(b"q/9a", b"again", lease=0x9A)
    repeated = await waiting(here, 0x5B)
    await settle(here)
    assert (second.done(), repeated.done()) == (False, False)
    await here.call("Unlock", key=b"q/9a")
    assert (await second).key == (await repeated).key == b"q/5b"
    assert (await here.call("Lock", name=b"q", lease=0x5B)).key == b"q/5b"
    await settle(here)
    assert not third.done()
    await here.call("LeaseRevoke", ID=0x5B)
    assert (await third).key == b"q/-1c"


async def test_many_callers_at_two_endpoints_hold_one_at_a_time(here):
    holders, revisions = [], []

    async def work(at):
        lease = await grant(at)
        for _ in range(3):
            held = await at.call("Lock", name=b"q", lease=lease)
            holders.append(lease)
            revisions.append(held.header.revision)
            await at.put(b"work")
            assert holders == [lease]
            holders.clear()
            await at.call("Unlock", key=held.key)

    async with endpoint_of(here.cluster) as there:
        await asyncio.gather(*(work(at) for at in (here, there) * 4))
    assert revisions == sorted(set(revisions))


async def test_a_cancelled_call_leaves_and_passes_nothing_on(here):
    await granted(here, 1, 2, 3)
    await here.call("Lock", name=b"q", lease=1)
    second, third = await waiting(here, 2), await waiting(here, 3)
    second.cancel()
    await until_queue(here, 1, 3)
    await settle(here)
    assert not third.done()
    await here.call("Unlock", key=b"q/1")
    await third


async def test_a_call_that_is_cancelled_while_it_joins_leaves_too(here, monkeypatch):
    lease, write, sent = await grant(here), here.keyspace.write, []

    async def cancelling(command, caller):
        call.cancel()
        if len(sent) == 1:
            sent.append(None)
            raise errors.no_leader()
        sent.append(await write(command, caller))
        return sent[-1]

    monkeypatch.setattr(locks, "LEAVE_AGAIN_S", 0)
    monkeypatch.setattr(here.keyspace, "write", cancelling)
    call = asyncio.create_task(here.call("Lock", name=b"q", lease=lease))
    async with asyncio.timeout(PATIENT_S):
        while len(sent) < 3:
            await queue(here)
    assert await queue(here) == []


async def test_a_late_leaving_does_not_take_the_lock_from_a_second_try(here, monkeypatch):
    await granted(here, 1, 2)
    await here.call("Lock", name=b"q", lease=1)
    first_try, write = await waiting(here, 2), here.keyspace.write
    leaving, go_on, left = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def late(command, caller):
        leaving.set()
        await go_on.wait()
        await write(command, caller)
        left.set()

    monkeypatch.setattr(here.keyspace, "write", late)
    first_try.cancel()
    await leaving.wait()
    async with endpoint_of(here.cluster) as there:
        await there.call("Unlock", key=b"q/1")
        await there.call("Lock", name=b"q", lease=2)
    go_on.set()
    await left.wait()
    assert await queue(here) == [2]


async def test_a_cancelled_second_call_leaves_the_queue_but_not_the_lock(here):
    await granted(here, 1, 2)
    await here.call("Lock", name=b"q", lease=1)
    again = asyncio.create_task(here.call("Lock", name=b"q", lease=1))
    await asyncio.sleep(0)
    again.cancel()
    await settle(here)
    assert await queue(here) == [1]
    first, second = await waiting(here, 2), await waiting(here, 2)
    second.cancel()
    first.cancel()
    await until_queue(here, 1)


@pytest.mark.parametrize("method", ["Lock", "Campaign"])
@pytest.mark.parametrize("sees_all_at_once", [False, True])
async def test_a_call_goes_on_when_its_twin_at_another_endpoint_is_cancelled(
    here, method, sees_all_at_once
):
    await granted(here, 1, 2)
    await here.call(method, name=b"q", lease=1)
    call = await waiting(here, 2, method)
    await settle(here)
    async with endpoint_of(here.cluster) as there, AsyncExitStack() as stack:
        if sees_all_at_once:
            await stack.enter_async_context(paused(here))
        (await waiting(there, 2, method)).cancel()
        await until_deleted(there, b"q/2")
        await there.call("Unlock", key=b"q/1")
    await call
    assert await queue(here) == [2]


async def until_deleted(at, key):
    """Wait until ``key``, which was written twice, is gone or has been created again."""
    async with asyncio.timeout(PATIENT_S):
        while any(each.version > 1 for each in (await at.call("Range", key=key)).kvs):
            pass


async def test_a_call_that_never_saw_its_key_joins_again(here):
    await granted(here, 1, 2)
    await here.call("Lock", name=b"q", lease=1)
    async with endpoint_of(here.cluster) as there:
        async with paused(here):
            call = asyncio.create_task(here.call("Lock", name=b"q", lease=2))
            await until_queue(there, 1, 2)
            (await waiting(there, 2)).cancel()
            await until_queue(there, 1)
        await until_queue(there, 1, 2)
        await there.call("Unlock", key=b"q/1")
    assert (await call).key == b"q/2"


async def test_a_forgotten_call_does_not_take_a_released_lock_again(here):
    await granted(here, 1, 2)
    await here.call("Lock", name=b"q", lease=1)
    forgotten = await waiting(here, 2)
    async with endpoint_of(here.cluster) as there, paused(here):
        await there.call("Unlock", key=b"q/1")
        await there.call("Unlock", key=(await there.call("Lock", name=b"q", lease=2)).key)
    assert await error_of(forgotten) == (Code.UNAVAILABLE, locks.KEY_DELETED)
    assert await queue(here) == []


async def test_a_waiter_ends_when_its_key_is_deleted_or_its_shared_lease_ends(here):
    await granted(here, 1, 2, 3)
    await here.call("Lock", name=b"q", lease=1)
    calls = [await waiting(here, lease) for lease in (2, 3, 3)]
    await settle(here)
    await here.call("Unlock", key=b"q/2")
    await here.call("LeaseRevoke", ID=3)
    assert [await error_of(each) for each in calls] == [EXPIRED] * 3


@pytest.mark.parametrize(("method", "error"), [("Lock", EXPIRED), ("Campaign", NOT_LEADER)])
async def test_a_waiter_whose_lease_ends_gets_an_error_at_once(here, method, error):
    await granted(here, 1, 2)
    await here.call(method, name=b"q", lease=1)
    call = await waiting(here, 2, method)
    await here.call("LeaseRevoke", ID=2)
    assert await error_of(call) == error
    missing = Code.UNKNOWN, "etcdserver: requested lease not found"
    assert await error_of(here.call(method, name=b"q", lease=2)) == missing


async def test_an_endpoint_that_is_behind_gives_no_lock_to_an_ended_lease(here, monkeypatch):
    await granted(here, 1, 2)
    await here.call("Lock", name=b"q", lease=1)
    call, barrier = await waiting(here, 2), here.listener.barrier

    async def finds_it_ended(deadline_s):
        await here.call("LeaseRevoke", ID=2)
        return await barrier(deadline_s)

    monkeypatch.setattr(here.listener, "barrier", finds_it_ended)
    await here.call("Unlock", key=b"q/1")
    assert await error_of(call) == EXPIRED


async def test_a_waiter_goes_on_when_the_history_has_a_gap(here, monkeypatch):
    await granted(here, 1, 2)
    await here.call("Lock", name=b"q", lease=1)
    call = await waiting(here, 2)
    monkeypatch.setattr(here.history, "_add", lambda it: here.history._clear(it.revision + 1))
    await here.call("Unlock", key=b"q/1")
    async with asyncio.timeout(PATIENT_S / 2):
        assert (await call).key == b"q/2"


async def test_a_lock_without_a_lease_gets_one_of_a_minute(here):
    key = (await here.call("Lock", name=b"q")).key
    (lease,) = await queue(here)
    assert key == b"q/%x" % lease
    assert (await here.call("LeaseTimeToLive", ID=lease)).grantedTTL == 60


async def test_prefixes_hold(here):
    limited, lease = Grant("w", "writer", ("q/",)), await grant(here)
    for call in (
        here.call("Lock", limited, name=b"other", lease=lease),
        here.call("Lock", Grant("r", "reader"), name=b"q", lease=lease),
        here.call("Lock", name=b"trex", lease=lease),
        here.call("Unlock", limited, key=b"other/1"),
        here.call("Resign", limited, leader={"key": b"other/1", "rev": 1}),
    ):
        assert (await error_of(call))[0] == Code.PERMISSION_DENIED
    await here.call("Lock", limited, name=b"q", lease=lease)
    call = await waiting(here, await grant(here), grant=limited)
    call.cancel()
    await until_queue(here, lease)


async def test_an_election(here):
    await granted(here, 1, 2)
    assert await error_of(here.call("Leader", name=b"q")) == (Code.UNKNOWN, "election: no leader")
    async with here.stream("Observe") as observer:
        observer.ask(name=b"q")
        first = (await here.call("Campaign", name=b"q", lease=1, value=b"a")).leader
        kv = (await observer.answer()).kv
        assert kv == (await here.call("Leader", name=b"q")).kv
        assert (first.name, first.key, first.lease) == (b"q", b"q/1", 1)
        assert (kv.key, kv.value, kv.create_revision) == (b"q/1", b"a", first.rev)
        call = await waiting(here, 2, "Campaign", value=b"x")
        await asyncio.gather(*(here.call("Proclaim", leader=first, value=v) for v in (b"b", b"c")))
        await here.call("Resign", leader={"key": first.key, "rev": first.rev + 1})
        assert await queue(here) == [1, 2]
        await here.call("Resign", leader=first)
        assert (await call).leader.key == b"q/2"
        assert [(await observer.answer()).kv.value for _ in range(3)] == [b"b", b"c", b"x"]
    for leader in (first, {"key": b"q/1", "lease": 1}):
        assert await error_of(here.call("Proclaim", leader=leader)) == NOT_LEADER
    for method in ("Proclaim", "Resign"):
        missing = Code.UNKNOWN, '"leader" field must be provided'
        assert await error_of(here.call(method)) == missing


async def test_an_observer_that_does_not_read_skips_to_the_newest(here):
    leader = (await here.call("Campaign", name=b"q", lease=await grant(here))).leader
    async with here.stream("Observe") as observer:
        observer.ask(name=b"q")
        await observer.answer()
        observer.block()
        for value in (b"a", b"b", b"c"):
            await here.call("Proclaim", leader=leader, value=value)
        await settle(here)
        assert observer.responses.empty()
        observer.block(False)
        assert (await observer.answer()).kv.value == b"c"


async def test_an_inbox_is_bounded_and_says_what_it_lacks():
    inbox = inboxes.KeyInbox()
    for number in range(1000):
        inbox.add(number)
    taken = [await inbox.take() for _ in range(inboxes.INBOX_EVENTS_MAX + 1)]
    assert taken == [*range(inboxes.INBOX_EVENTS_MAX), None]
    assert not inbox._events
