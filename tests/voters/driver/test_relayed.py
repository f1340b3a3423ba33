"""A client that cannot reach the leader, with real voters."""

import asyncio
from collections import Counter
from types import SimpleNamespace

import pytest

from tests.credentials import folder
from tests.voters.cut_clients import SOON_S, close_client_port
from tests.voters.here import Here, no_archive, some_cluster
from tests.waiting import until_async
from trex_paxos.dashboard.health.gather.replies import evidence_of
from trex_paxos.dashboard.health.show.status_report import status_words
from trex_paxos.voters import Unavailable, connect
from trex_paxos.voters.driver import dispatcher, renewal
from trex_paxos.voters.server import voter as server

pytestmark = pytest.mark.anyio
STEADY = {"election_ticks_min": 300, "election_ticks_max": 310}
"""No election happens on a busy machine, once there is a leader."""


@pytest.fixture
async def site(tmp_path, monkeypatch):
    monkeypatch.setattr(server.ArchiveChild, "run", no_archive)
    with some_cluster(timing=STEADY) as cluster:
        async with Here(cluster, tmp_path) as here:
            await here.start()
            leader = await here.leader()
            followers = [each for each in here.running.values() if each is not leader]
            await until_async(lambda: all(each._relays.is_offered for each in followers))
            async with connect(cluster, folder(cluster), deadline_s=SOON_S) as client:
                yield SimpleNamespace(
                    here=here, cluster=cluster, leader=leader, followers=followers, client=client
                )


def carriers(leader) -> list[int]:
    return [each.relayed_by for each in leader._clients.relayed]


async def test_a_client_writes_through_a_follower_and_returns_to_the_direct_way(site):
    client, leader = site.client, site.leader
    async with client.lease(60_000) as lease:
        await close_client_port(leader)
        await client.put("a", "x" * 50_000)
        assert (await client.get("a")).value == "x" * 50_000
        (carrier,) = carriers(leader)

        await site.here.crash(carrier)
        await client.put("a", "2")
        assert set(carriers(leader)) - {carrier}

        await leader._clients.bind()
        async with asyncio.timeout(SOON_S):
            while carriers(leader):
                await client.put("a", "3")
        assert lease.held and await client.driver.renew((lease.id,)) == (lease.id,)


async def test_the_tools_reach_the_leader_and_say_through_whom(site):
    driver, leader = site.client.driver, site.leader
    me = leader.identity.sender
    await close_client_port(leader)
    found = await driver.statuses()
    assert found[me].relayed_clients == 0, "the tool does not count itself"
    words = status_words(evidence_of(site.cluster, found))[1]
    assert f"only through voter {found[me].relayed_by}" in words and "silent" not in words

    await site.client.put("a", "1")
    await until_async(lambda: leader.status().relayed_clients == 1)
    assert (await driver.status(me)).relayed_clients == 1

    successor = await driver.hand_over()  # its answer passes the relay after the hand-over
    assert successor != me
    await site.client.put("a", "2")
    with pytest.raises(Unavailable, match="Connection refused"):
        await driver.status(me)  # only the leader is reached through others


async def test_a_leader_that_is_only_busy_attracts_no_relay(site, monkeypatch):
    knocks, is_cut_off = [], dispatcher.is_cut_off

    async def knock(host, port):
        knocks.append(await is_cut_off(host, port))
        return knocks[-1]

    monkeypatch.setattr(dispatcher, "is_cut_off", knock)
    acceptor = site.leader._clients._acceptor
    acceptor.stop_accepting()  # the kernel still completes each connection
    write = asyncio.ensure_future(site.client.put("a", "1"))
    await until_async(lambda: knocks)
    with pytest.raises(Unavailable, match="no answer"):
        await site.client.driver.status(site.leader.identity.sender, 1.0)
    assert not any(knocks) and not write.done()
    assert not any(each.status().counters.get("relay.opened") for each in site.followers)
    await close_client_port(site.leader)
    await write


async def test_the_clients_of_a_leader_spread_over_its_followers(site):
    searcher = site.client.driver._dispatcher
    searcher._named = site.leader.identity.sender
    place = site.cluster.voter(searcher._named)
    chosen = Counter(searcher._after(place).id for _ in range(200))
    assert set(chosen) == {each.identity.sender for each in site.followers}


async def test_a_relayed_client_tries_the_direct_way_ever_more_rarely(site, monkeypatch):
    pauses = []

    async def sleep_about(pause_s):
        pauses.append(pause_s)
        if len(pauses) == 6:
            await asyncio.Event().wait()

    monkeypatch.setattr(renewal, "sleep_about", sleep_about)
    await close_client_port(site.leader)
    await site.client.put("a", "1")
    await until_async(lambda: len(pauses) == 6)
    assert pauses == [1, 2, 4, 8, 16, 16]
