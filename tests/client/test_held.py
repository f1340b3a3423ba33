"""A lock or a lease never counts as held when another client may have it."""

from __future__ import annotations

import anyio
import pytest

from tests.client.test_locks import LONG_MS, client_of, here  # noqa: F401 - a fixture
from tests.helpers.credentials import folder, issue
from tests.voters.held_clock import HeldClock
from tests.voters.here import SOON_S
from trex_paxos.client import locks
from trex_paxos.core.access import Grant
from trex_paxos.voters import (
    ConnectionState,
    Fenced,
    Rejected,
    Unauthorized,
    connect,
    connect_blocking,
    do,
    when,
)

# ruff: noqa: F811 - the fixture
pytestmark = pytest.mark.anyio


def claims_of(client):
    return (
        client.lock("l", ttl_ms=LONG_MS),
        client.read_lock("r", ttl_ms=LONG_MS),
        client.semaphore("s", 2, ttl_ms=LONG_MS),
        client.election("e", ttl_ms=LONG_MS),
        client.barrier("b", ttl_ms=LONG_MS),
    )


async def test_a_block_that_outlasts_its_lease_without_a_pause_is_fenced(here, monkeypatch):
    clock = HeldClock(monkeypatch)
    monkeypatch.setattr("trex_paxos.client.leases.SLEPT_S", 600)  # no timer finds it

    def in_a_thread():
        with connect_blocking(here.cluster, folder(here.cluster), deadline_s=SOON_S) as client:
            for claim in claims_of(client):
                with pytest.raises(Fenced), claim:
                    clock.now_s += LONG_MS / 1000

    async with client_of(here) as client:
        for claim in claims_of(client):
            with pytest.raises(Fenced):
                async with claim:
                    clock.now_s += LONG_MS / 1000
    await anyio.to_thread.run_sync(in_a_thread)


async def test_lost_is_set_while_the_loop_is_blocked(here, monkeypatch):
    clock = HeldClock(monkeypatch)
    async with client_of(here) as client:
        states = client.states()
        async with client.lease(LONG_MS) as held:
            assert not held.lost.is_set()
            clock.now_s += LONG_MS / 1000
            assert held.lost.is_set()
        assert await anext(states) == ConnectionState.LOST


async def test_no_block_begins_with_a_lease_that_has_run_out(here, monkeypatch):
    clock = HeldClock(monkeypatch)
    async with client_of(here) as client:
        execute, late = client.execute, []

        async def answer_late(command, **options):
            result = await execute(command, **options)
            if isinstance(command, locks.ClaimPut) and not late:
                late.append(result.token)
                clock.now_s += LONG_MS / 1000
            return result

        monkeypatch.setattr(client, "execute", answer_late)
        async with client.lock("l", ttl_ms=LONG_MS) as lock:
            assert lock.ensure() > late[0]


async def test_a_revocation_whose_notice_has_not_come_is_fenced(here, monkeypatch):
    monkeypatch.setattr(locks, "_watch", lambda *_: anyio.sleep_forever())
    limited = issue(here.cluster, Grant("bob", "writer", ("l",)))
    async with client_of(here) as other:
        for credentials in (folder(here.cluster), limited):
            async with connect(here.cluster, credentials, deadline_s=SOON_S) as client:
                with pytest.raises(Fenced):
                    async with client.lock("l", ttl_ms=LONG_MS):
                        await other.revoke((await other.locks()).rows[0].lease)


async def test_a_block_whose_client_was_closed_is_fenced(here):
    def work():
        client = connect_blocking(here.cluster, folder(here.cluster), deadline_s=SOON_S)
        with pytest.raises(Fenced, match="was closed"), client.lock("l"):
            client.close()

    await anyio.to_thread.run_sync(work)


async def test_a_lease_is_not_held_when_its_revocation_is_sent(here, monkeypatch):
    async with client_of(here) as client:
        submit, watched, seen = client.driver.submit, [], []

        async def look(*arguments):
            seen.extend(each.held for each in watched)
            return await submit(*arguments)

        monkeypatch.setattr(client.driver, "submit", look)
        for revoke in (None, client.revoke, lambda lease: client.txn(then=[do.revoke(lease)])):
            async with client.lease(LONG_MS) as held, client.keep_alive(held.id, LONG_MS) as twin:
                watched += held, twin
                if revoke is not None:
                    await revoke(held.id)
                    assert held.lost.is_set() and twin.lost.is_set()
            assert seen == [False, False]
            with pytest.raises(Fenced):
                held.ensure()
            watched.clear()
            seen.clear()


async def test_a_revocation_that_was_not_done_leaves_the_lease_held(here):
    limited = issue(here.cluster, Grant("bob", "writer", ("l",)))
    async with client_of(here) as client, client.lease(LONG_MS) as held:
        await client.txn(compare=[when.config("a", exists=True)], then=[do.revoke(held.id)])
        with pytest.raises(Rejected):
            await client.txn(then=[do.revoke(held.id), do.delete("a")])
        assert held.held
    async with connect(here.cluster, limited, deadline_s=SOON_S) as bob, bob.lease(LONG_MS) as held:
        async with client_of(here) as client:
            await client.put("not bob's", "", lease=held.id)
        with pytest.raises(Unauthorized):
            await bob.revoke(held.id)
        assert held.held


async def test_a_lease_is_kept_by_its_own_time_to_live(here):
    async with client_of(here) as client:
        lease = (await client.grant(LONG_MS)).slot
        async with client.keep_alive(lease, 10 * LONG_MS) as held:
            assert held.ttl_ms == LONG_MS
