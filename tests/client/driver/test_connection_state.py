"""The state of a client's connection (CONNECTED, SUSPENDED or LOST), and what causes each."""

from __future__ import annotations

import threading
from types import SimpleNamespace

import anyio
import pytest

from tests.helpers.credentials import folder
from tests.voters.fake_gateway import FakeCluster
from tests.voters.held_clock import HeldClock
from tests.voters.here import SOON_S, Here, some_cluster
from trex_paxos.client.driver import connection_state as states_module
from trex_paxos.client.driver import driver as driver_module
from trex_paxos.client.driver.connection_state import StateRecord, States, clock_s
from trex_paxos.client.leases import LeaseKeeper
from trex_paxos.core.wire.messages import Kind
from trex_paxos.voters import ConnectionState, Unavailable, connect, connect_blocking

pytestmark = pytest.mark.anyio
CONNECTED, SUSPENDED, LOST = ConnectionState
IDLE_S = 0.2


@pytest.fixture
async def fake(monkeypatch):
    """Scripted voters, and clients that ask an idle leader often."""
    monkeypatch.setattr(driver_module, "LOOK_S", IDLE_S)
    async with FakeCluster() as cluster:
        yield cluster


def opened(fake):
    return connect(fake.config, folder(fake.config))


async def reaches(states, *wanted):
    """Read ``states`` until these came, in this order and with no other."""
    with anyio.fail_after(SOON_S):
        assert [await anext(states) for _ in wanted] == list(wanted)


# --- which event causes which state ---------------------------------------------------------


async def test_a_client_that_sends_nothing_connects_once_it_is_asked_for_its_state(fake):
    async with opened(fake) as client:
        await reaches(client.states(), SUSPENDED, CONNECTED)
        assert client.state == "CONNECTED"
        assert fake.seen == [], "nothing is proposed to find out"


async def test_each_end_of_a_connection_suspends_until_the_leader_answers(fake):
    async with opened(fake) as client:
        states = client.states()
        await reaches(states, SUSPENDED, CONNECTED)
        fake.cut(1)
        await reaches(states, SUSPENDED, CONNECTED)
        await fake.stop(1)
        await reaches(states, SUSPENDED)
        fake.leader = 2
        await reaches(states, CONNECTED)
        assert client.driver.leader == 2


async def test_an_idle_client_notices_a_leader_that_fell_silent_or_leads_no_more(fake):
    async with opened(fake) as client:
        states = client.states()
        await reaches(states, SUSPENDED, CONNECTED)
        fake.silent = {1}
        await reaches(states, SUSPENDED)
        fake.leader = 2
        await reaches(states, CONNECTED)
        fake.leader = 0
        await reaches(states, SUSPENDED)
        fake.leader = 3
        await reaches(states, CONNECTED)


async def test_a_lease_that_the_cluster_dropped_is_a_loss(fake, monkeypatch):
    clock = HeldClock(monkeypatch)
    async with opened(fake) as client:
        states = client.states()
        await reaches(states, SUSPENDED, CONNECTED)
        async with client.lease(60_000) as lease:
            fake.alive = lambda _: ()
            clock.now_s += 21
            await reaches(states, LOST)
            assert lease.lost.is_set()
            await reaches(states, CONNECTED)


async def test_a_lease_that_nobody_could_renew_is_a_loss_by_the_clock_of_its_holder(
    fake, monkeypatch
):
    clock = HeldClock(monkeypatch)
    async with opened(fake) as client:
        states = client.states()
        async with client.lease(1500) as lease:
            await reaches(states, CONNECTED)
            fake.leader = 0
            clock.now_s += 0.6
            await reaches(states, SUSPENDED)
            assert lease.held
            clock.now_s += 0.5
            await reaches(states, LOST)
            assert not lease.held and client.state == LOST, "until the leader answers"
            fake.leader = 2
            await reaches(states, CONNECTED)


async def test_a_lease_is_over_by_the_clock_before_any_task_notices(fake, monkeypatch):
    async with opened(fake) as client, client.lease(60_000) as lease:
        assert client.state == CONNECTED
        slept_until_s = states_module.clock_s() + 100
        for module in ("driver.connection_state", "client.leases"):
            monkeypatch.setattr(f"trex_paxos.voters.{module}.clock_s", lambda: slept_until_s)
        assert client.state == LOST and lease.lost.is_set()


async def test_a_machine_that_slept_loses_its_lease_without_being_asked(fake, monkeypatch):
    async with opened(fake) as client, client.lease(600_000):
        states = client.states()
        await reaches(states, CONNECTED)
        await client.put("a", "b")  # meanwhile the keeper begins to wait for the next renewal
        slept_until_s = states_module.clock_s() + 1000
        monkeypatch.setattr("trex_paxos.client.leases.clock_s", lambda: slept_until_s)
        await reaches(states, LOST, CONNECTED)


async def test_a_lease_whose_block_ended_during_its_renewal_is_no_loss(fake):
    asked, answered, losses = anyio.Event(), anyio.Event(), []

    async def renew(_leases, _deadline_s):
        asked.set()
        await answered.wait()
        return ()

    keeper = LeaseKeeper(
        SimpleNamespace(cluster=fake.config, renew=renew, lose=lambda: losses.append(1))
    )
    async with anyio.create_task_group() as group:
        async with keeper.keep(7, 60_000, clock_s()):
            group.start_soon(keeper._renew, clock_s())
            await asked.wait()
        answered.set()
    assert not losses


async def test_a_renewal_counts_from_when_it_was_asked_for(fake, monkeypatch):
    now_s = 1000.0

    async def renew(leases, _deadline_s):
        nonlocal now_s
        now_s += 5
        return leases

    monkeypatch.setattr("trex_paxos.client.leases.clock_s", lambda: now_s)
    keeper = LeaseKeeper(SimpleNamespace(cluster=fake.config, renew=renew))
    async with keeper.keep(7, 60_000, now_s - 10) as held:
        before_s = held.sure_until_s
        await keeper._renew(now_s)
        assert held.sure_until_s == before_s + 10


async def test_a_renewal_that_is_answered_too_late_extends_nothing(fake, monkeypatch):
    now_s = 1000.0

    async def renew(leases, _deadline_s):
        nonlocal now_s
        now_s = held.sure_until_s
        return leases

    monkeypatch.setattr("trex_paxos.client.leases.clock_s", lambda: now_s)
    keeper = LeaseKeeper(SimpleNamespace(cluster=fake.config, renew=renew, lose=lambda: None))
    async with keeper.keep(7, 60_000, now_s - 10) as held:
        await keeper._renew(now_s)
        assert held.lost.is_set() and held.sure_until_s == now_s


async def test_who_waited_long_for_a_grant_has_all_of_its_time(fake, monkeypatch):
    alive = (7,)

    async def renew(_leases, _deadline_s):
        return alive

    monkeypatch.setattr("trex_paxos.client.leases.clock_s", lambda: 1000.0)
    keeper = LeaseKeeper(SimpleNamespace(cluster=fake.config, renew=renew, lose=lambda: None))
    async with keeper.keep(7, 60_000, 900.0) as late, keeper.keep(7, 60_000, 1000.0) as soon:
        assert late.held and late.sure_until_s == soon.sure_until_s
    alive = ()
    async with keeper.keep(7, 60_000, 900.0) as gone:
        assert not gone.held


async def test_an_expired_session_is_no_loss_while_a_lease_is_alive(fake):
    async with opened(fake) as client, client.lease(60_000) as lease:
        await client.put("a", "b")
        states = client.states()
        await reaches(states, CONNECTED)
        fake.expire_sessions()
        await client.put("a", "c")
        assert lease.held and [submit.kind for submit in fake.log].count(Kind.OPEN) == 2
        fake.cut(1)
        await reaches(states, SUSPENDED, CONNECTED)  # a LOST would have come first


async def test_an_expired_session_is_a_loss_when_it_is_used_again(fake):
    async with opened(fake) as client:
        await client.put("a", "b")
        states = client.states()
        await reaches(states, CONNECTED)
        fake.expire_sessions()
        await client.put("a", "c")
        await reaches(states, LOST, CONNECTED)
        assert [submit.kind for submit in fake.log].count(Kind.OPEN) == 2


async def test_an_answer_of_long_ago_is_no_reason_to_say_connected(fake, monkeypatch):
    async with opened(fake) as client:
        await client.put("a", "b")
        assert client.state == CONNECTED
        slept_until_s = states_module.clock_s() + 100
        monkeypatch.setattr(states_module, "clock_s", lambda: slept_until_s)
        assert client.state == SUSPENDED
        await reaches(client.states(), SUSPENDED, CONNECTED)


# --- whoever reads them ---------------------------------------------------------------------


async def test_a_slow_reader_gets_the_newest_state_and_misses_no_loss():
    record = StateRecord(sure_s=60)
    states = States(record, check=lambda: None)
    await reaches(states, SUSPENDED)
    record.connected()
    record.suspended()
    record.connected()
    await reaches(states, CONNECTED)
    record.lost()
    record.connected()
    record.suspended()
    await reaches(states, LOST, SUSPENDED)
    record.lost()
    await reaches(states, LOST)
    record.connected()
    record.lost()
    await reaches(states, LOST)
    record.lost()
    record.close()
    assert [state async for state in states] == [LOST]


async def test_all_readers_end_with_the_client(fake):
    read = []

    async def follow(states):
        read.append([state async for state in states])

    async with anyio.create_task_group() as group, opened(fake) as client:
        for _ in range(2):
            group.start_soon(follow, client.states())
        await reaches(client.states(), SUSPENDED, CONNECTED)
    assert read == [[SUSPENDED, CONNECTED]] * 2
    assert client.state == LOST


async def test_threads_read_the_states_of_a_blocking_client(fake):
    def work():
        connected = threading.Event()
        read = []

        def follow(client):
            for state in client.states():
                read.append(state)
                if state == CONNECTED:
                    connected.set()

        with connect_blocking(fake.config, folder(fake.config)) as client:
            thread = threading.Thread(target=follow, args=(client,))
            thread.start()
            assert connected.wait(SOON_S) and client.state == CONNECTED
        thread.join(SOON_S)
        assert not thread.is_alive() and read == [SUSPENDED, CONNECTED]
        assert client.state == LOST and list(client.states()) == []
        with pytest.raises(Unavailable):
            client.get("a")

    await anyio.to_thread.run_sync(work)


# --- real voters ----------------------------------------------------------------------------


async def test_without_a_majority_a_client_is_suspended_until_it_is_back(tmp_path, monkeypatch):
    monkeypatch.setattr(driver_module, "LOOK_S", IDLE_S)
    with some_cluster() as cluster:
        async with Here(cluster, tmp_path) as here:
            await here.start()
            leader = await here.leader()
            async with connect(cluster, folder(cluster)) as client:
                states = client.states()
                await reaches(states, SUSPENDED, CONNECTED)
                followers = [voter for voter in cluster.voter_ids if voter != leader.config.voter]
                for voter in followers:
                    await here.stop(voter)
                await reaches(states, SUSPENDED)
                await here.start(followers[0])
                await reaches(states, CONNECTED)
