"""Locks and elections with real voters: their holders, their order, and the clean-up afterwards."""

from __future__ import annotations

import itertools
import threading

import anyio
import pytest
from anyio.lowlevel import checkpoint

from tests.helpers.credentials import folder, issue
from tests.voters.here import SOON_S, Here, no_archive, some_cluster
from trex_paxos.client.base import keeper_of
from trex_paxos.client.driver.connection_state import clock_s
from trex_paxos.client.locks import hold
from trex_paxos.core.access import Grant
from trex_paxos.core.metadata.commands import ClaimPut, LeaseGrant
from trex_paxos.voters import (
    ConnectionState,
    Fenced,
    NotGranted,
    OutcomeUnknown,
    Rejected,
    TokenGuard,
    Unauthorized,
    connect,
    connect_blocking,
    do,
)
from trex_paxos.voters.server import voter

pytestmark = pytest.mark.anyio
HAPPENS_S = 30
"""A test that waits longer fails, before its own time is over."""
LONG_MS = 600_000
"""No lease of this length ends by itself during a test."""


@pytest.fixture
async def here(tmp_path, monkeypatch):
    monkeypatch.setattr(voter.ArchiveChild, "run", no_archive)
    with some_cluster() as cluster:
        async with Here(cluster, tmp_path) as voters:
            await voters.start()
            yield voters


async def reaches(here, holds):
    """Wait until ``holds()``."""
    with anyio.fail_after(HAPPENS_S):
        await here.until(holds)


def client_of(here, **options):
    return connect(here.cluster, folder(here.cluster), deadline_s=SOON_S, **options)


def claims(here):
    """All claims, as the leader knows them; None without one."""
    leader = here.leading()
    return None if leader is None else tuple(leader.replica.machine.state.claims.rows.values())


async def test_waiters_are_served_in_the_order_of_their_slots_though_the_leader_dies(here):
    served, count = [], 50
    async with client_of(here) as client, client_of(here) as other:

        async def work(user):
            async with user.lock("l", ttl_ms=60_000) as lock:
                served.append((lock.token, lock.ensure(), here.leading()))

        async with anyio.create_task_group() as group, client.lock("l") as first:
            for user in itertools.islice(itertools.cycle((client, other)), count):
                group.start_soon(work, user)
            await reaches(here, lambda: len(claims(here) or ()) == count + 1)
            order = sorted(claim.id for claim in claims(here))
            assert order[0] == first.token
            old = await here.leader()
            await here.stop(old.config.voter)
            await reaches(here, lambda: here.leading() not in (None, old))
            await here.start(old.config.voter)
        tokens = [token for token, _, _ in served]
        assert tokens == sorted(tokens) and len(set(tokens)) == count and tokens[0] > first.token
        await reaches(here, lambda: claims(here) == ())


async def test_who_gives_up_leaves_the_queue_at_once(here):
    async with client_of(here) as client, client_of(here) as other, client.lock("l") as lock:
        with pytest.raises(NotGranted):
            async with other.lock("l", ttl_ms=LONG_MS, deadline_s=0):
                pytest.fail("it is taken")
        async with anyio.create_task_group() as group:
            group.start_soon(other.lock("l", ttl_ms=LONG_MS).__aenter__)
            await reaches(here, lambda: len(claims(here)) == 2)
            group.cancel_scope.cancel()
        await reaches(here, lambda: [claim.token for claim in claims(here)] == [lock.token])
        assert len(await client.leases()) == 1
        with pytest.raises(NotGranted, match="'l' was not free within") as refused:
            async with other.lock("l", deadline_s=0.3):
                pytest.fail("it is taken")
        assert isinstance(refused.value, TimeoutError) and refused.value.retry_safe


async def test_who_stood_still_before_its_claim_left_asks_again(here, monkeypatch):
    async with client_of(here) as client, client_of(here) as other:
        execute, late = client.execute, []

        async def stand_still(command, **options):
            if isinstance(command, ClaimPut) and not late:
                late.append(command.lease)
                await other.revoke(command.lease)
            return await execute(command, **options)

        monkeypatch.setattr(client, "execute", stand_still)
        async with client.lock("l") as lock:
            assert lock.held and late and len(await client.leases()) == 1


@pytest.mark.parametrize("lost", [ClaimPut, LeaseGrant])
async def test_a_claim_without_an_answer_is_not_granted_at_the_deadline(here, monkeypatch, lost):
    async with client_of(here) as client:
        execute = client.execute

        async def unanswered(command, *, deadline_s):
            if not isinstance(command, lost):
                return await execute(command, deadline_s=deadline_s)
            await anyio.sleep(deadline_s)
            raise OutcomeUnknown("no answer", None, "")

        await client.put("there is", "a leader")
        monkeypatch.setattr(client, "execute", unanswered)
        with pytest.raises(NotGranted):
            async with client.lock("l", deadline_s=3):
                pytest.fail("nobody said so")


async def test_a_lost_lease_cancels_the_block_and_frees_the_lock(here):
    async with client_of(here) as client, client_of(here) as other:
        locks, states = [], []

        async def work():
            async with client.lock("l") as lock:
                locks.append(lock)
                states.append(client.states())
                (claim,) = await other.locks()
                await other.revoke(claim.lease)
                await anyio.sleep_forever()

        with pytest.raises(Fenced, match="may belong to"), anyio.fail_after(HAPPENS_S):
            await work()
        assert not locks[0].held
        with pytest.raises(Fenced):
            locks[0].ensure()
        assert await anext(states[0]) == ConnectionState.LOST
        async with other.lock("l", deadline_s=0) as newer:
            assert newer.token > locks[0].token


async def test_a_holder_that_stood_still_writes_nothing_past_the_token_check(here):
    guard, written = TokenGuard(), []
    standing, go_on = anyio.Event(), threading.Event()

    def write(lock, what):
        guard.check(lock.token)
        written.append(what)

    def work():
        async def stand_still():
            anyio.from_thread.run_sync(standing.set, token=token)
            go_on.wait(SOON_S)

        with (
            connect_blocking(here.cluster, folder(here.cluster), deadline_s=SOON_S) as client,
            client.lock("l", ttl_ms=1000) as lock,
        ):
            write(lock, "first")
            client.run(stand_still)  # and with it, whatever renews the lease
            assert not lock.held
            write(lock, "stale")

    token = anyio.lowlevel.current_token()
    async with client_of(here) as other, anyio.create_task_group() as group:

        async def expect_fenced():
            with pytest.raises(Fenced, match="the newer token"):
                await anyio.to_thread.run_sync(work)

        group.start_soon(expect_fenced)
        await standing.wait()
        async with other.lock("l") as newer:
            write(newer, "second")
            go_on.set()
    assert written == ["first", "second"]


async def test_readers_share_and_a_writer_waits_for_all_of_them(here):
    async with client_of(here) as client:
        async with client.read_lock("l"), client.read_lock("l"):
            with pytest.raises(NotGranted):
                async with client.write_lock("l", deadline_s=0):
                    pytest.fail("readers hold it")
        async with client.write_lock("l"):
            with pytest.raises(NotGranted):
                async with client.read_lock("l", deadline_s=0):
                    pytest.fail("a writer holds it")
        async with client.semaphore("s", 2), client.semaphore("s", 2):
            with pytest.raises(NotGranted):
                async with client.semaphore("s", 2, deadline_s=0):
                    pytest.fail("both permits are taken")
            with pytest.raises(Rejected, match="permits: must be 2"):
                async with client.semaphore("s", 3):
                    pytest.fail("all say the same number")
        assert claims(here) == () and len(await client.leases()) == 0


async def test_a_writer_with_prefixes_releases_what_it_holds(here):
    papers = issue(here.cluster, Grant("bob", "writer", ("app/",)))
    async with client_of(here) as client, connect(here.cluster, papers) as bob:
        async with bob.lock("app/l", ttl_ms=60_000) as lock:
            assert lock.held
        assert not lock.held, "what is released is not held, though its lease lives on"
        async with client.lock("app/l", deadline_s=SOON_S) as newer:
            assert newer.token > lock.token
        with pytest.raises(Unauthorized):
            async with bob.lock("other"):
                pytest.fail("it may not")


async def test_an_election_has_one_leader_whom_all_can_see(here):
    won = anyio.Event()
    async with client_of(here) as client, client_of(here) as other:

        async def stand():
            async with other.election("e", "node-2"):
                won.set()

        async with anyio.create_task_group() as group, client.election("e", "node-1") as led:
            group.start_soon(stand)
            await reaches(here, lambda: len(claims(here)) == 2)
            first, second = await client.elections("e")
            assert (first.value, first.token) == ("node-1", led.token)
            assert (second.value, second.token) == ("node-2", 0)
            assert len(await client.locks()) == 0 and not won.is_set()
        assert won.is_set()


async def test_a_barrier_opens_when_the_last_has_left_and_a_counter_counts_each(here):
    async with client_of(here) as client, client_of(here) as other:
        barrier, passed = other.barrier("b"), anyio.Event()
        await barrier.wait()

        async def go_through():
            await barrier.wait()
            passed.set()

        async with anyio.create_task_group() as group, client.barrier("b"):
            async with other.barrier("b"):
                group.start_soon(go_through)
                with pytest.raises(NotGranted):
                    await barrier.wait(deadline_s=0.1)
            assert not passed.is_set()
        assert passed.is_set()

        async with client.counter("c") as counter, anyio.create_task_group() as group:
            for user in (client, other) * 3:
                group.start_soon(user.counter("c").add, 2)
        assert await counter.value() == 12
        for odd in ("many", b"\xff"):
            await client.put("c", odd)
            with pytest.raises(Rejected, match="'c' is not a counter"):
                await counter.add()
        with pytest.raises(TypeError, match="must be an integer"):
            await counter.add(1.5)


async def test_a_key_lives_on_a_lease(here):
    async with client_of(here) as client:
        async with client.lease(60_000) as lease:
            await client.put("alone", "1", lease=lease.id)
            await client.txn(then=[do.put("together", "1", lease=lease.id)])
            assert [entry.key for entry in await client.list()] == ["alone", "together"]
        assert len(await client.list()) == 0


async def test_threads_use_the_same_recipes(here):
    def work():
        order = []
        with connect_blocking(here.cluster, folder(here.cluster), deadline_s=SOON_S) as client:

            def second():
                with client.lock("l") as lock:
                    order.append(lock.token)

            thread = threading.Thread(target=second)
            with client.lock("l") as lock:
                order.append(lock.ensure())
                thread.start()
                with pytest.raises(NotGranted), client.lock("l", deadline_s=0.1):
                    pytest.fail("it is taken")
            thread.join(SOON_S)
            assert len(order) == 2 and order[0] < order[1]
            again = client.lock("l")
            for _ in range(2):
                with again as lock:
                    order.append(lock.ensure())
            assert order == sorted(order)
            with client.read_lock("r"), client.semaphore("s", 2), client.election("e"):
                assert len(client.locks()) == 2 and len(client.elections()) == 1
            with client.barrier("b"), pytest.raises(NotGranted):
                client.barrier("b").wait(deadline_s=0.1)
            client.barrier("b").wait()
            with client.counter("c") as counter:
                assert (counter.add(), counter.add(-3), counter.value()) == (1, -2, -2)
            with pytest.raises(Fenced), client.lock("l") as lock:
                revoke(client, lock)

    def revoke(client, lock):
        client.revoke(client.locks().rows[0].lease)
        for _ in range(1000):  # the notice comes after the answer
            if not lock.held:
                break
            client.locks()

    await anyio.to_thread.run_sync(work)
    assert claims(here) == ()


async def test_a_block_that_ends_just_as_its_lock_is_lost_is_fenced(here):
    """The block and the watch of the lock may notice it in any order, or both."""
    async with client_of(here) as client:
        for before, after in itertools.product((0, 8), range(8)):
            with pytest.raises(Fenced):  # noqa: PT012 - only the block raises
                async with client.lock("l") as lock:
                    for _ in range(before):
                        await checkpoint()
                    lock.lost.set()
                    for _ in range(after):
                        await checkpoint()


def test_a_guard_remembers_the_newest_holder():
    guard = TokenGuard(highest=5)
    for token in (5, 7, 7):
        guard.check(token)
    with pytest.raises(Fenced, match="token 6 is out of date"):
        guard.check(6)
    assert guard.highest == 7


async def test_the_holder_does_not_count_on_the_time_that_it_needs_to_stop(here):
    async with client_of(here) as client:
        block = hold(client, keeper_of(client), "lock", "l", ttl_ms=LONG_MS, stop_s=LONG_MS / 1000)
        async with block as lock:
            assert (await client.lease_info(lock.lease)).ttl_ms == 2 * LONG_MS
            assert lock._lease.lost_at_s < clock_s() + LONG_MS / 1000


@pytest.mark.parametrize("as_given", [str, lambda token: b"%d" % token])
def test_tokens_that_arrive_as_text_are_compared_as_numbers(as_given):
    guard = TokenGuard(as_given(100))
    with pytest.raises(Fenced, match="token 99 is out of date"):
        guard.check(as_given(99))
    guard.check(as_given(1000))
    with pytest.raises(ValueError, match="invalid literal"):
        guard.check("")
    assert guard.highest == 1000


async def test_an_empty_prefix_leaves_the_clusters_keys_and_their_own_prefix_does_not(here):
    async with client_of(here) as client:
        await client.txn(then=[do.put("ring/replication_factor", "2"), do.put("trex/note", "")])
        with pytest.raises(Unauthorized, match="would also delete the cluster's keys"):
            await client.txn(then=[do.delete_all("")])
        assert len(await client.list()) == 2
        await client.txn(then=[do.delete_all("ring/"), do.delete_all("trex/")])
        assert len(await client.list()) == 0
