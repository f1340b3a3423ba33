"""A lock is not handed over before the block that it protects has ended."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor

import anyio
import pytest

from tests.client.test_held import claims_of
from tests.client.test_locks import (  # noqa: F401 - `here` is a fixture
    HAPPENS_S,
    LONG_MS,
    client_of,
    here,
)
from tests.helpers.credentials import folder
from tests.voters.here import SOON_S
from trex_paxos.client import locks
from trex_paxos.client.base import keeper_of
from trex_paxos.voters import Fenced, Unauthorized, connect_blocking

# ruff: noqa: F811 - the fixture
pytestmark = pytest.mark.anyio


def blocking_client(here):
    return connect_blocking(here.cluster, folder(here.cluster), deadline_s=SOON_S)


def lose_in_thread(client, held):
    """Lose ``held`` as after a pause, and wait for any revocation that follows immediately."""

    async def lose():
        held.lost.set()
        await anyio.wait_all_tasks_blocked()
        await client.client.put("after", "")

    client.run(lose)


@pytest.fixture(autouse=True)
def patient_release(monkeypatch):
    monkeypatch.setattr(locks, "RELEASE_S", SOON_S)


async def test_a_lost_block_is_cancelled_first_and_its_lease_is_revoked_last(here):
    async with client_of(here) as client:

        async def work(claim):
            async with claim as held:
                try:
                    held.lost.set()
                    await anyio.sleep_forever()
                finally:
                    await client.put("after", "")  # an earlier revocation would be applied by now
                    assert await client.lease_info(held.lease)
                    assert not keeper_of(client)._held, "the lease is still being renewed"

        for claim in claims_of(client):
            with pytest.raises(Fenced), anyio.fail_after(HAPPENS_S):
                await work(claim)
            assert len(await client.leases()) == 0
            assert not asyncio.current_task().cancelling()


async def test_a_lost_lease_is_revoked_when_the_thread_has_left_the_block(here):
    def work():
        with blocking_client(here) as client:
            for claim in claims_of(client):
                with pytest.raises(Fenced), claim as held:  # noqa: PT012 - its exit raises
                    lose_in_thread(client, held)
                    assert client.lease_info(held.lease)
                assert len(client.leases()) == 0

    await anyio.to_thread.run_sync(work)


@pytest.mark.parametrize("is_lost", [False, True])
async def test_closing_a_blocking_client_releases_without_waiting_for_the_block(here, is_lost):
    def work():
        with blocking_client(here) as other, blocking_client(here) as client:  # noqa: SIM117
            with pytest.raises(Fenced), client.lock("l", ttl_ms=LONG_MS) as held:  # noqa: PT012
                if is_lost:
                    lose_in_thread(client, held)
                client.close()
                assert len(other.locks()) == 0

    await anyio.to_thread.run_sync(work)


async def test_without_voters_a_lost_block_is_cancelled_before_any_request(here, monkeypatch):
    monkeypatch.setattr(locks, "RELEASE_S", 0.1)
    order = []
    async with client_of(here) as client:
        revoke = client.revoke

        async def note_revoke(lease, deadline_s):
            order.append(deadline_s)
            return await revoke(lease, deadline_s=deadline_s)

        async def work():
            async with client.lock("l", ttl_ms=LONG_MS) as held:
                await here.crash()
                try:
                    held.lost.set()
                    await anyio.sleep_forever()
                finally:
                    order.append("stopped")

        monkeypatch.setattr(client, "revoke", note_revoke)
        with pytest.raises(Fenced), anyio.fail_after(HAPPENS_S):
            await work()
    assert order == ["stopped", 0.1]


async def test_a_thread_learns_that_its_lock_can_no_longer_be_watched(here, monkeypatch):
    async def refuse(*_):
        raise Unauthorized("the certificate was revoked")

    def work():
        with blocking_client(here) as client:
            monkeypatch.setattr(client.client.driver, "changed", refuse)
            with pytest.raises(Unauthorized), client.lock("l", ttl_ms=LONG_MS) as held:  # noqa: PT012
                assert held.lost.wait(HAPPENS_S)
                client.put("after", "")
                assert client.lease_info(held.lease)
            assert len(client.locks()) == 0

    await anyio.to_thread.run_sync(work)


async def test_tasks_that_share_a_barrier_each_release_their_own_hold(here):
    entered, may_leave = asyncio.Queue(), anyio.Event()
    async with client_of(here) as client, anyio.create_task_group() as tasks:
        barrier = client.barrier("b", ttl_ms=LONG_MS)

        async def stay():
            async with barrier as held:
                entered.put_nowait(held)
                await may_leave.wait()

        async with barrier:
            tasks.start_soon(stay)
            second = await entered.get()
        left = [each.lease for each in await client.locks()]
        may_leave.set()
    assert left == [second.lease]


async def test_threads_that_share_a_barrier_each_release_their_own_hold(here):
    def work():
        with blocking_client(here) as client, ThreadPoolExecutor(1) as other:
            barrier = client.barrier("b", ttl_ms=LONG_MS)
            with barrier:
                second = other.submit(barrier.__enter__).result()
            assert second.held
            barrier.__exit__(None, None, None)  # a block may end in another thread
            assert len(client.locks()) == 0

    await anyio.to_thread.run_sync(work)
