"""What a client's retries cost the voters, and what its errors say about a slow leader."""

import asyncio
import random
from contextlib import AsyncExitStack

import anyio
import pytest

from tests.helpers.credentials import folder
from tests.voters.fake_gateway import Do, FakeCluster
from trex_paxos.client.driver import dialer
from trex_paxos.client.driver import driver as driver_module
from trex_paxos.client.driver.deadlines import OUTAGE_PAUSE_S, Pacing
from trex_paxos.core.wire.messages import RefusalReason
from trex_paxos.etcd.store.keyspace import error_of
from trex_paxos.voters import NoQuorum, connect

pytestmark = pytest.mark.anyio
NEVER_S = 3600


async def test_a_search_of_any_length_costs_each_voter_one_handshake(monkeypatch):
    monkeypatch.setattr(Pacing, "jittered", lambda _self, _pause_s: 0.0)
    async with FakeCluster(patient=True) as fake, connect(fake.config, folder(fake.config)) as one:
        asked, status, fake.leader = [], fake.status, 0
        fake.status = lambda voter, number: asked.append(voter) or status(voter, number)
        write = asyncio.ensure_future(one.put("a", "1", deadline_s=NEVER_S))
        await fake.until(lambda: len(asked) > 30)
        fake.leader = 2
        await write
        assert fake.connections == 3
        await fake.until(lambda: not (fake._writers[1] or fake._writers[3]))


async def test_after_the_end_of_the_leader_its_successor_is_tried_first():
    async with FakeCluster(5, patient=True) as fake, AsyncExitStack() as opened:
        fake.leader = 2
        connecting = (connect(fake.config, folder(fake.config)) for _ in range(4))
        clients = [await opened.enter_async_context(each) for each in connecting]
        for client in clients:
            await client.put("a", "1", deadline_s=NEVER_S)
        before, fake.leader = fake.connections, 3
        await fake.stop(2)
        for client in clients:
            await client.put("a", "2", deadline_s=NEVER_S)
        assert fake.connections - before == len(clients)


def test_pauses_stay_short_for_an_election_and_grow_in_an_outage():
    pacing = Pacing(1, 1, 1, driver_module.PAUSE_S_MIN, driver_module.PAUSE_S_MAX, random.Random(1))
    pauses = [pacing.pause_s_min]
    while sum(pauses) < 30:
        pauses.append(pacing.grown(pauses[-1]))
    assert pauses == sorted(pauses) and pauses[-1] == OUTAGE_PAUSE_S
    assert sum(pause for pause in pauses if pause < 0.4) > 2


async def test_attempts_at_a_voter_that_does_not_answer_become_rare(monkeypatch):
    began, now_s = [], 0.0
    monkeypatch.setattr(dialer, "loop_time", lambda: now_s)

    async def greet(_place):
        began.append(now_s)
        await anyio.sleep_forever()

    async with anyio.create_task_group() as group:
        dialing = dialer.Dialer(group, greet, 1.0)
        for _ in range(60):
            dialing._begin("slow")
            await anyio.lowlevel.checkpoint()
            now_s += 1
        group.cancel_scope.cancel()
    assert 2 <= began[1] <= 4 and 8 <= len(began) <= 18


@pytest.mark.parametrize(("took_s", "waits"), [(1.0, 1), (3.0, dialer.LATE_WAITS_MAX)])
async def test_a_process_that_is_slow_itself_waits_longer_for_a_voter(monkeypatch, took_s, waits):
    pauses = []
    monkeypatch.setattr(dialer, "loop_time", lambda: took_s * len(pauses))

    async def pause(pause_s):
        pauses.append(pause_s)

    async with anyio.create_task_group() as group:
        dialing = dialer.Dialer(group, lambda _place: anyio.sleep_forever(), 1.0)
        dialing.pause = pause
        await dialing.dial("slow")
        group.cancel_scope.cancel()
    assert len(pauses) == waits


async def test_a_renewal_does_not_wait_for_the_pause_after_a_refused_write(monkeypatch):
    async with FakeCluster(1) as fake, connect(fake.config, folder(fake.config)) as client:
        await client.put("a", "1")
        monkeypatch.setattr(Pacing, "jittered", lambda _self, _pause_s: NEVER_S)
        fake.script = lambda _voter, _submit: RefusalReason.BUSY
        ticket = await client.driver.begin(b"refused")
        while not client.driver._dispatcher._connection._pause_timer:
            await anyio.lowlevel.checkpoint()
        seen = len(fake.seen)
        assert await client.driver.renew((7,)) == (7,)
        assert len(fake.seen) == seen
        fake.script = lambda _voter, _submit: Do.APPLY
        with pytest.raises(NoQuorum, match="voter 1 leads, but is busy"):
            await client.driver.finish(ticket, 0.0)


async def test_a_late_answer_is_not_blamed_on_a_missing_leader(monkeypatch):
    monkeypatch.setattr(driver_module._random, "choice", lambda places: places[-1])  # a follower
    async with FakeCluster(patient=True) as fake, connect(fake.config, folder(fake.config)) as one:
        await one.put("a", "1")
        fake.alive = lambda _leases: None
        with pytest.raises(NoQuorum, match="voter 1 leads, but has not answered") as caught:
            await one.driver.renew((7,), 0.01)
    assert "majority" not in str(caught.value)
    assert error_of(caught.value).text == "etcdserver: request timed out"
