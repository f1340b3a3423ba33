"""How ``TcpNetwork`` makes, replaces and ends its connections."""

import asyncio
import itertools
import socket
import subprocess
import sys
from contextlib import suppress

import anyio
import pytest

from tests.engine.tcp_site import (
    KEY,
    OTHER_KEY,
    VOTERS,
    link_of,
    on_both_loops,
    open_sockets,
    passes,
    passes_in_the_end,
    received,
)
from tests.helpers.network import ip, own_network
from tests.helpers.stream_server import StreamServer
from tests.helpers.waiting import SOON_S, until_async
from trex_paxos.engine import MESSAGE_BYTES_MAX, TcpNetwork, TrexError, connection
from trex_paxos.runtime.net import resolver

pytestmark = on_both_loops


async def let_pass(passes_of_the_loop):
    for _ in range(passes_of_the_loop):
        await asyncio.sleep(0)


async def fill(network, voter):
    """Send until the link takes no more, since the other end does not read. Returns how often."""
    for sent in range(200):
        if not network.send_now(voter, bytes([sent]) * MESSAGE_BYTES_MAX):
            return sent
    raise AssertionError("the link takes data without a limit")


@pytest.mark.parametrize("head_start", [0, 1, 2, 3, 5, 8])
@pytest.mark.parametrize("first", [1, 2])
async def test_voters_that_dial_each_other_lose_nothing_and_agree_on_one_connection(
    site, first, head_start
):
    networks = {voter: await site.network(voter) for voter in (1, 2)}
    early, late = networks[first], networks[3 - first]
    sending = asyncio.create_task(early.send(late.voter, b"early"))
    await let_pass(head_start)
    await passes(late, early)
    await sending
    assert await received(late) == b"early"
    await until_async(
        lambda: all(it.is_ready for each in networks.values() for it in each._connections)
    )
    await passes(networks[1], networks[2])
    await passes(networks[2], networks[1])
    assert link_of(networks[1], 2).is_dialled != link_of(networks[2], 1).is_dialled


async def test_ipv6(site):
    with own_network():
        try:
            socket.create_server(("::1", 0), family=socket.AF_INET6).close()
        except OSError:
            pytest.skip("this machine has no IPv6")
        addresses = {1: "[::1]:7001", 2: "[0:0::1]:7002"}
        one, two = [await site.enter(TcpNetwork(voter, addresses, KEY)) for voter in (1, 2)]
        await passes(one, two)
        await passes(two, one)


async def test_a_name_is_looked_up_again(site, monkeypatch):
    hosts = ["127.0.0.1"]
    monkeypatch.setattr(resolver, "_ask", lambda *_: (hosts[-1:], ""))
    addresses = {1: "127.0.0.1:7001", 2: "two.test:7002"}
    with own_network():
        one = await site.enter(TcpNetwork(1, addresses, KEY))
        for host in ("127.0.0.2", "127.0.0.3"):
            hosts.append(host)
            async with TcpNetwork(2, addresses, KEY, listen=f"{host}:7002") as two:
                await passes_in_the_end(one, two)


async def test_a_link_to_a_machine_that_has_vanished_ends(site, monkeypatch):
    monkeypatch.setattr(connection, "DEAD_PEER_S", 0.5)
    addresses = {1: "127.0.0.1:7001", 2: "10.0.0.2:7002"}
    with own_network():
        ip("address add 10.0.0.2/32 dev lo")
        one, two = [await site.enter(TcpNetwork(voter, addresses, KEY)) for voter in (1, 2)]
        await passes(one, two)
        ip("address del 10.0.0.2/32 dev lo")
        new = await site.enter(TcpNetwork(2, {2: "127.0.0.1:7003"}, KEY))
        one.set_address(2, "127.0.0.1:7003")
        await passes_in_the_end(one, new)


@pytest.mark.parametrize("stays", [1, 2])
@pytest.mark.parametrize("has_dialled", [True, False])
async def test_a_voter_that_returns_replaces_its_dead_link_at_once(
    site, monkeypatch, stays, has_dialled
):
    monkeypatch.setattr(connection, "DEAD_PEER_S", 10 * SOON_S)
    leaves = 3 - stays
    relay = await site.relay(leaves if has_dialled else stays)
    staying = await site.network(stays)
    async with site.new_network(leaves) as leaving:
        await (passes(staying, leaving) if has_dialled else passes(leaving, staying))
        relay.flows.clear()
    site.addresses[stays] = site.address(stays)

    async def send_for_ever():
        while True:
            await staying.send(leaves, bytes(MESSAGE_BYTES_MAX))

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(send_for_ever)
        await let_pass(50)  # so that it waits for the dead link
        returned = await site.network(leaves)
        await passes(returned, staying)
        assert await received(returned) == bytes(MESSAGE_BYTES_MAX)
        tasks.cancel_scope.cancel()


async def test_a_reader_that_stalls_takes_bounded_memory_and_delays_no_other(site, monkeypatch):
    monkeypatch.setattr(connection, "DEAD_PEER_S", 10 * SOON_S)
    relay = await site.relay(2)
    one, two, three = [await site.network(voter) for voter in VOTERS]
    await passes(one, two)
    relay.flows.clear()
    sent = await fill(one, 2)
    waiting = asyncio.create_task(one.send(2, b"waits"))
    await passes(one, three)
    buffered = link_of(one, 2)._transport.get_write_buffer_size()
    assert buffered < connection.BUFFERED_BYTES_MAX + 2 * MESSAGE_BYTES_MAX
    relay.flows.set()
    for number in range(sent):
        assert await received(two) == bytes([number]) * MESSAGE_BYTES_MAX
    assert await received(two) == b"waits"
    await waiting


async def test_a_cluster_commits_while_a_voter_reads_nothing(site):
    await site.start(*VOTERS)
    await site.voters[1].submit(b"", SOON_S)
    leader = await site.leader()
    stalled = leader % 3 + 1
    await site.voters[stalled].submit(b"", SOON_S)
    for each in site.networks[stalled]._connections:
        each._transport.pause_reading()
    for count in range(1, 31):
        assert await site.voters[leader].submit(b"x".ljust(400_000), SOON_S) == b"%d" % count


async def test_a_send_to_a_voter_that_has_just_gone_raises_connection_error(site, caplog):
    one = await site.network(1)
    async with site.new_network(2) as two:
        await passes(one, two)
        link_of(one, 2)._transport.pause_reading()  # so that a write is the first to notice
    await let_pass(3)
    with pytest.raises(ConnectionError):  # noqa: PT012
        for number in range(1000):
            await one.send(2, b"lost")
            await let_pass(number % 10 == 9)
    assert not caplog.text


async def test_dialling_backs_off(site):
    dials = []

    async def hang_up(*_):
        dials.append(asyncio.get_running_loop().time())

    await site.enter(StreamServer(hang_up, site.ports[2]))
    one = await site.network(1)
    while len(dials) < 4:
        with pytest.raises(ConnectionError, match="Check the address and the keys"):
            await one.send(2, b"")
        await asyncio.sleep(0.002)
    assert dials[3] - dials[2] > 0.19


async def test_a_new_voter_joins_at_an_address_that_is_set_while_running(site):
    await site.start(*VOTERS)
    assert await site.voters[1].submit(b"a", SOON_S) == b"1"
    for network in site.networks.values():
        await asyncio.to_thread(network.set_address, 4, site.address(4))
    await site.start(4)
    await site.voters[1].change_voters(add=[4], remove=[3])
    await site.stop(3)
    await site.stop(2)
    assert await site.voters[4].submit(b"b", SOON_S) == b"2"
    assert await site.voters[1].query(b"", SOON_S) == b"ab"


async def test_the_key_is_changed_under_load_by_three_rolling_restarts(site):
    await site.start(*VOTERS)
    answered, numbers = [], itertools.count()

    async def call():
        while True:
            number = next(numbers)
            with suppress(TrexError, KeyError):  # that voter is restarting
                await site.voters[VOTERS[number % 3]].submit(b"%d," % number, SOON_S)
                answered.append(b"%d" % number)
            await asyncio.sleep(0.01)

    async with anyio.create_task_group() as callers:
        for _ in range(3):
            callers.start_soon(call)
        for keys, voter in itertools.product(
            ([KEY, OTHER_KEY], [OTHER_KEY, KEY], [OTHER_KEY]), VOTERS
        ):
            await site.stop(voter)
            await site.start(voter, key=keys)
            for each in VOTERS:
                await site.voters[each].submit(b"", SOON_S)
        callers.cancel_scope.cancel()
    applied = (await site.voters[1].query(b"", SOON_S)).split(b",")
    assert len(applied) == len(set(applied))
    assert set(applied) >= set(answered) != set()
    with pytest.raises(ConnectionError, match="it has a different key"):
        await (await site.network(4, KEY)).send(1, b"")


@pytest.mark.parametrize("host", ["127.0.0.1", "two.test"])
@pytest.mark.parametrize("end", ["cancel", "close the caller", "close the called"])
async def test_an_end_at_any_step_of_a_dial_leaves_no_socket_or_task(site, monkeypatch, host, end):
    monkeypatch.setattr(resolver, "_ask", lambda *_: (["127.0.0.1"], ""))
    site.addresses[2] = f"{host}:{site.ports[2]}"
    one, two = site.new_network(1), site.new_network(2)
    sockets, tasks = open_sockets(), asyncio.all_tasks()
    for steps in range(25):
        one._failures.clear()
        outer, inner = (two, one) if end == "close the caller" else (one, two)
        async with outer, inner:
            sending = asyncio.create_task(one.send(2, b"hello"))
            await let_pass(steps + 1)
            if end == "cancel":
                sending.cancel()
        await asyncio.wait([sending])
        assert sending.cancelled() or isinstance(sending.exception(), ConnectionError | None)
        # Sooner than the timer of a greeting would close a forgotten connection.
        await until_async(lambda: open_sockets() <= sockets and asyncio.all_tasks() <= tasks, 4)


async def test_a_cancelled_voter_leaves_no_socket_or_task(site):
    sockets, tasks = open_sockets(), asyncio.all_tasks()
    with anyio.CancelScope() as scope:
        try:
            await site.start(*VOTERS)
            await site.voters[1].submit(b"", SOON_S)
            scope.cancel()
        finally:
            await site.opened.aclose()
    await until_async(lambda: open_sockets() <= sockets and asyncio.all_tasks() <= tasks, 20)


FORKS = """
import asyncio, os, sys
from trex_paxos.engine import TcpNetwork

async def main():
    addresses = {1: sys.argv[2], 2: sys.argv[3]}
    one, two = (TcpNetwork(voter, addresses, "k" * 32) for voter in (1, 2))
    ended, lives = os.pipe()
    async with one:
        async with two:
            await one.send(2, b"before")
            print(await two.receive())
            if not os.fork():
                os.close(lives)
                os.read(ended, 1)
                os._exit(0)
            await two.send(1, b"after")
            print(await one.receive())
        while one.send_now(2, b"lost"):  # for ever, if the child holds the connection open
            await asyncio.sleep(0.01)
        async with two:  # which fails if the child holds the port
            await one.send(2, b"again")
            print(await two.receive())

__import__(sys.argv[1]).run(main())
"""


async def test_a_forked_child_holds_neither_port_nor_connection(site, anyio_backend):
    loop = "uvloop" if anyio_backend[1]["use_uvloop"] else "asyncio"
    command = [sys.executable, "-c", FORKS, loop, site.address(1), site.address(2)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=SOON_S)  # noqa: ASYNC221
    assert done.stdout.split() == ["b'before'", "b'after'", "b'again'"], done.stderr
