"""Two machines under one voter's id, on a ``TcpNetwork``."""

import asyncio

import pytest

from tests.core.engine.group import CLUSTER, Tape
from tests.engine.tcp_site import KEY, TICK_S, VOTERS, link_of, passes, received
from tests.helpers.waiting import SOON_S, until_async
from trex_paxos.core.wire.frames import Channel, Identity, frame
from trex_paxos.engine import (
    FileStorage,
    TcpNetwork,
    connection,
    format_storage,
    open_engine,
)

OLD, NEW = 7, 8


def message_of(voter, incarnation):
    return frame(Identity(CLUSTER.bytes, voter, incarnation), Channel.ENGINE, b"")


async def other_machine(site, voter):
    return await site.enter(TcpNetwork(voter, site.addresses, KEY, listen=site.address(4)))


@pytest.mark.parametrize("stays", [1, 2])
@pytest.mark.parametrize("has_dialled", [True, False])
async def test_a_second_machine_takes_no_message_from_the_first(site, stays, has_dialled):
    twice = 3 - stays
    staying, first = await site.network(stays), await site.network(twice)
    if has_dialled:
        await passes(staying, first)
    await passes(first, staying, message_of(twice, NEW))
    second = await other_machine(site, twice)
    for _ in range(2):
        await passes(second, staying, message_of(twice, OLD))
        await passes(staying, first, b"to both")
        assert await received(second) == b"to both"


@pytest.mark.parametrize("stays", [1, 2])
@pytest.mark.parametrize("returns", [OLD, NEW], ids=["restarted", "successor"])
async def test_a_dead_link_delays_no_machine_that_comes_after(site, monkeypatch, stays, returns):
    monkeypatch.setattr(connection, "DEAD_PEER_S", 10 * SOON_S)
    twice = 3 - stays
    relay = await site.relay(stays)
    staying, dead = await site.network(stays), await site.network(twice)
    await passes(dead, staying, message_of(twice, OLD))
    relay.flows.clear()
    link_of(staying, twice).pause_writing()  # as when its buffer is full
    waiting = asyncio.create_task(staying.send(twice, b"waits"))
    site.addresses[stays] = site.address(stays)
    returned = await other_machine(site, twice)
    await passes(returned, staying, message_of(twice, returns))
    assert await received(returned) == b"waits"
    await waiting
    assert set(staying._links[twice]) == {OLD, returns}


@pytest.mark.parametrize(("stays", "replaced"), [(1, 3), (3, 1)])
async def test_a_replaced_machine_that_boots_is_named_and_stops_no_commit(
    site, caplog, stays, replaced
):
    await site.start(*VOTERS)
    await site.voters[replaced].submit(b"a", SOON_S)
    await site.stop(replaced)
    site.addresses[replaced] = site.address(4)
    for voter in (stays, 2):
        site.networks[voter].set_address(replaced, site.address(4))
    storage = site.opened.enter_context(FileStorage(site.folder / "successor"))
    format_storage(storage, CLUSTER, voter=replaced, voters=VOTERS, joining=True)
    network = TcpNetwork(replaced, site.addresses, KEY)
    successor = await site.enter(open_engine(Tape(), storage, network, tick_s=TICK_S))
    await site.voters[stays].change_voters(add=[replaced])
    await successor.submit(b"b", SOON_S)
    await site.stop(2)
    await site.stop(stays)
    await site.start(stays)
    await site.voters[stays].submit(b"c", SOON_S)

    await site.start(replaced)
    named = f"A replaced machine is still running as voter {replaced}"
    await until_async(lambda: named in caplog.text)
    assert named in " ".join(site.voters[stays].status().warnings)
    await site.voters[stays].change_voters(add=[replaced])  # a repeat keeps the successor
    assert await site.voters[stays].submit(b"d", SOON_S) == b"4"
    assert await successor.query(b"", SOON_S) == b"abcd"
    await until_async(lambda: not site.voters[replaced].status().is_voting)
