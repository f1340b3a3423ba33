"""A client that cannot reach the leader, with real voters."""

# ruff: noqa: F811 - fixtures are imported
import asyncio

import pytest

from tests.helpers.outside import authority
from tests.helpers.stream_server import StreamServer
from tests.helpers.waiting import until_async
from tests.voters.cut_clients import SOON_S, close_client_port, trio  # noqa: F401
from trex_paxos.client.driver import dispatcher, renewal
from trex_paxos.core.access.outside import RULE_PREFIX, rule_text
from trex_paxos.health.gather.replies import evidence_of
from trex_paxos.health.judge.rules import apply_rules
from trex_paxos.health.show.status_report import status_words
from trex_paxos.listeners.listener import open_listener, replica_of
from trex_paxos.voters import Unavailable

pytestmark = pytest.mark.anyio


def carriers(leader) -> list[int]:
    return [each.relayed_by for each in leader._clients.relayed]


async def test_a_client_writes_through_a_follower_and_returns_to_the_direct_way(trio):
    client, leader = trio.client, trio.leader
    async with client.lease(60_000) as lease:
        await close_client_port(leader)
        await client.put("a", "x" * 50_000)
        assert (await client.get("a")).value == "x" * 50_000
        (carrier,) = carriers(leader)

        await trio.cluster._group.crash(carrier)
        await client.put("a", "2")
        assert set(carriers(leader)) - {carrier}

        await leader._clients.bind()
        async with asyncio.timeout(SOON_S):
            while carriers(leader):
                await client.put("a", "3")
        assert lease.held and await client.driver.renew((lease.id,)) == (lease.id,)


async def test_the_tools_reach_the_leader_and_say_through_whom(trio):
    driver, leader = trio.client.driver, trio.leader
    me = leader.identity.sender
    await close_client_port(leader)
    found = await driver.statuses()
    assert found[me].relayed_clients == 0, "the tool does not count itself"
    words = status_words(evidence_of(trio.config, found))[1]
    assert f"only through voter {found[me].relayed_by}" in words and "silent" not in words

    await trio.client.put("a", "1")
    await until_async(lambda: leader.status().relayed_clients == 1)
    findings = apply_rules(evidence_of(trio.config, await driver.statuses()))
    (warning,) = (each for each in findings if each.code == "clients_relayed")
    assert warning.level == "warn" and "by 1 client only through other" in warning.words

    successor = await driver.hand_over()  # its answer passes the relay after the hand-over
    assert successor != me
    await trio.client.put("a", "2")
    with pytest.raises(Unavailable, match="Connection refused"):
        await driver.status(me)  # only the leader is reached through others


async def test_a_leader_that_is_only_busy_attracts_no_relay(trio, monkeypatch):
    knocks, is_cut_off = [], dispatcher.is_cut_off

    async def knock(host, port):
        knocks.append(await is_cut_off(host, port))
        return knocks[-1]

    monkeypatch.setattr(dispatcher, "is_cut_off", knock)
    acceptor = trio.leader._clients._acceptor
    acceptor.stop_accepting()  # the kernel still completes each connection
    write = asyncio.ensure_future(trio.client.put("a", "1"))
    await until_async(lambda: knocks)
    with pytest.raises(Unavailable, match="no answer"):
        await trio.client.driver.status(trio.leader_id, 1.0)
    assert not any(knocks) and not write.done()
    assert not any(each.status().counters.get("relay.opened") for each in trio.followers)
    await close_client_port(trio.leader)
    await write


async def test_the_clients_of_a_leader_spread_over_its_followers(trio):
    searcher = trio.client.driver._dispatcher
    place, first, later = trio.config.voter(trio.leader_id), set(), set()
    for _ in range(200):
        searcher._named = trio.leader_id
        first.add(searcher._after(place).id)
        later.add(searcher._after(place))
    assert first == {trio.follower_id, trio.other_id}
    assert later == {searcher._topology.after(place)}, "or a dead voter could be drawn for ever"
    for _ in range(50):
        searcher._named, searcher._carrier = trio.leader_id, trio.follower_id
        assert searcher._after(place).id == trio.other_id


async def test_a_relayed_client_tries_the_direct_way_ever_more_rarely(trio, monkeypatch):
    pauses = []

    async def sleep_about(pause_s):
        pauses.append(pause_s)
        if len(pauses) == 6:
            await asyncio.Event().wait()

    monkeypatch.setattr(renewal, "sleep_about", sleep_about)
    await close_client_port(trio.leader)
    await trio.client.put("a", "1")
    await until_async(lambda: len(pauses) == 6)
    assert pauses == [1, 2, 4, 8, 16, 16]


async def test_a_listener_fetches_the_stream_key_and_a_member_joins(trio):
    company = authority("company")
    rule = trio.rule("*.web.example.com", company)
    await close_client_port(trio.leader)
    await trio.client.put(RULE_PREFIX + "fleet", rule_text(rule))
    await until_async(lambda: all(each._clients.gate.rules.rules for each in trio.voters.values()))
    machine = trio.folder(company.issue("web-1.web.example.com"))  # it has no key
    async with open_listener(trio.config, machine, name="web-1") as listener:
        await asyncio.wait_for(replica_of(listener).source.keys.has_stream_key.wait(), SOON_S)
    fresh = await trio.cluster.client(deadline_s=SOON_S)
    assert (await fresh.driver.find_leader()).relayed_by
    await fresh.join("web-1", address="127.0.0.1:80")
    assert await fresh.member("web-1")


@pytest.mark.parametrize("read_bytes", [0, 1 << 16], ids=["at-once", "after-the-hello"])
async def test_a_proxy_that_hangs_up_is_a_cut(trio, read_bytes):
    async def hang_up(reader, writer):
        await reader.read(read_bytes)
        writer.close()

    company = authority("company")
    await close_client_port(trio.leader)
    async with StreamServer(hang_up, trio.config.voter(trio.leader_id).client_port):
        await trio.client.put(RULE_PREFIX + "a", rule_text(trio.rule("*.web.example.com", company)))
        assert (await trio.client.driver.find_leader()).relayed_by
        await until_async(lambda: all(v._clients.gate.rules.rules for v in trio.voters.values()))
        machine = trio.folder(company.issue("web-1.web.example.com"))
        async with open_listener(trio.config, machine, name="web-1") as listener:
            await asyncio.wait_for(replica_of(listener).source.keys.has_stream_key.wait(), SOON_S)
