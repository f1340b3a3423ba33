"""The bounds of relays, at the follower and at the leader."""

# ruff: noqa: F811 - fixtures are imported
import asyncio
from contextlib import AsyncExitStack

import pytest

from tests.helpers.waiting import until_async
from tests.voters.cut_clients import SOON_S, trio  # noqa: F401
from trex_paxos.client.driver.connection import _LinkLost
from trex_paxos.core.metadata.commands import ConfigGet, encode_question
from trex_paxos.core.wire.messages import Answer, Query, RefusalReason, RelayRequest, StatusRequest
from trex_paxos.voters.net import relay
from trex_paxos.voters.net.clients import SIGN_OF_LIFE

pytestmark = pytest.mark.anyio
BUFFER_BYTES_MAX = 2 << 20


async def test_a_crowd_of_relays_counts_as_clients_and_evicts_no_link(trio):
    links = trio.leader._transport._tls._server
    await until_async(lambda: sum(each.known for each in links.connections) == 2)
    before, crowd = set(links.connections), 2 * links.holder_connections_max
    links.holder_connections_max = relay.OPENINGS_MAX + 1
    async with AsyncExitStack() as stack:
        outers = [
            await stack.enter_async_context(trio.direct(trio.follower_id)) for _ in range(crowd)
        ]
        asked = [each.ask(RelayRequest(1, trio.leader_id)) for each in outers]
        assert {type(each) for each in await asyncio.gather(*asked)} == {Answer}
        assert set(links.connections) == before
        assert len(trio.follower._clients.connections) == 2 * crowd
    await until_async(lambda: not trio.follower._clients.connections)
    await until_async(lambda: not trio.leader._relays._greetings)


async def test_a_follower_without_a_free_file_refuses_a_relay(trio):
    trio.follower._clients.connections_max = 3
    async with trio.relayed(), trio.direct(trio.follower_id) as link:
        refusal = await link.ask(RelayRequest(1, trio.leader_id))
        assert "too many client connections" in refusal.detail


async def test_the_limit_of_the_leader_holds_for_relayed_clients(trio):
    trio.leader._clients.connections_max = 1
    reader = trio.cluster.credentials("listener")
    async with trio.relayed(reader) as first:
        await first.ask(StatusRequest(1))
        async with trio.relayed(reader) as second:
            assert (await second.ask(Query(1, b"", True))).reason == RefusalReason.BUSY


async def test_the_oldest_unfinished_handshake_makes_way_for_a_new_one(trio, monkeypatch):
    monkeypatch.setattr(relay, "HANDSHAKES_MAX", 1)
    async with trio.direct(trio.follower_id) as mute:
        await mute.ask(RelayRequest(1, trio.leader_id))
        async with trio.relayed() as link:
            await link.ask(StatusRequest(1))
            assert not trio.leader._relays._greetings
            with pytest.raises(_LinkLost):
                await mute.receive(SOON_S)


async def test_a_slow_leader_pauses_the_client_and_commits_go_on(trio):
    async with trio.relayed() as link:
        await link.ask(StatusRequest(1))
        (there,) = trio.leader._clients.relayed
        onward = next(iter(trio.follower._clients.connections)).relayed_to
        there.set_reading(False)
        sent = [Query(number, bytes(1 << 20), False) for number in range(1, 41)]
        link.write(sent)
        await until_async(lambda: not onward._client.transport.is_reading())
        await trio.client.put("a", "1")
        assert onward.transport.get_write_buffer_size() < BUFFER_BYTES_MAX
        there.set_reading(True)
        await _until_answered(link, len(sent))


async def test_a_slow_client_pauses_the_leader_and_commits_go_on(trio):
    await trio.client.put("large", "x" * 50_000)
    async with trio.relayed() as link:
        await link.ask(StatusRequest(1))
        here = next(iter(trio.follower._clients.connections))
        link.transport.pause_reading()
        question, count = encode_question(ConfigGet("large")), 300
        link.write([Query(number, question, False) for number in range(1, count + 1)])
        await until_async(lambda: not here.relayed_to.transport.is_reading())
        await trio.client.put("a", "1")
        assert here.transport.get_write_buffer_size() < BUFFER_BYTES_MAX
        link.transport.resume_reading()
        await _until_answered(link, count)


async def _until_answered(link, count: int) -> None:
    answered = set()
    async with asyncio.timeout(SOON_S):
        while len(answered) < count:
            answered |= {reply.id for reply in await link.receive()} - {SIGN_OF_LIFE.id}


async def test_the_leader_shows_life_while_a_relayed_frame_arrives(trio):
    async with trio.relayed() as link:
        whole = link._framer.frame(Query(1, bytes(90_000), False))
        for start in (0, 30_000):
            link.transport.write(whole[start : start + 30_000])
            assert SIGN_OF_LIFE in await link.receive(SOON_S)
            (there,) = trio.leader._clients.relayed
            await until_async(lambda start=start, there=there: there.unfinished == start + 30_000)
            there._sign_due_s = 0.0
        link.transport.write(whole[60_000:])
        await _until_answered(link, 1)
