"""``TcpNetwork`` against those who lack the key: they read, connect, and replay."""

import asyncio
import random
import resource
import ssl
from collections import Counter
from contextlib import closing, suppress

import anyio
import pytest

from tests.doors.sites import context_of
from tests.engine.tcp_site import (
    KEY,
    OTHER_KEY,
    VOTERS,
    link_of,
    on_both_loops,
    open_sockets,
    passes,
    passes_in_the_end,
    say_until_closed,
)
from tests.helpers.outside import authority, trust_everywhere
from tests.helpers.stream_server import StreamServer
from tests.helpers.waiting import SOON_S, until_async
from trex_paxos.engine import connection, tcp
from trex_paxos.engine.shared_key import contexts

pytestmark = on_both_loops
CALLERS = 100
"""At a time. Beyond the backlog, the kernel may forget a silent one, which would wait for ever."""
FORGED = b"\0\0\0\x0aTxNet\x01\0\1\0\2" + b"\0\0\0\x06forged"
"""Voter 1's greeting to voter 2, and a message."""


def trusting_all(context):
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


async def forge(port, context):
    """Returns what the voter has sent inside TLS."""
    with suppress(ConnectionError, ssl.SSLError):
        reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
        with closing(writer):
            writer.write(FORGED)
            return await reader.read(1)
    return b""


async def test_a_capture_shows_no_command_and_no_key(site):
    relays = [await site.relay(voter) for voter in VOTERS]
    await site.start(*VOTERS)
    command = b"a secret command" * 1000
    for voter in site.voters.values():
        await voter.submit(command, SOON_S)
        assert command in await voter.query(b"", SOON_S)
    captured = b"".join(b"".join(both) for relay in relays for both in relay.streams)
    assert len(captured) > 6 * len(command)
    for plain in (b"a secret", b"TxNet", KEY.encode()):
        assert plain not in captured


@pytest.mark.parametrize("has", ["no certificate", "a different key", "the key, but TLS 1.2"])
async def test_a_caller_that_does_not_prove_the_key_hears_and_delivers_nothing(site, has):
    one, two = await site.network(1), await site.network(2)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if has == "a different key":
        context, _ = contexts([OTHER_KEY])
    elif has == "the key, but TLS 1.2":
        context, _ = contexts([KEY])
        context.minimum_version = context.maximum_version = ssl.TLSVersion.TLSv1_2
    assert await forge(site.ports[2], trusting_all(context)) == b""
    await passes(one, two)


async def test_a_server_without_the_key_is_sent_nothing(site):
    async def greet(reader, writer):
        writer.write(b"\0\0\0\x0aTxNet\x01\0\2\0\0")
        await reader.read()

    await site.enter(StreamServer(greet, site.ports[2], ssl=trusting_all(contexts([OTHER_KEY])[1])))
    with pytest.raises(ConnectionError, match="it has a different key"):
        await (await site.network(1)).send(2, b"secret")


@pytest.fixture
def of_system(tmp_path, monkeypatch):
    """A folder with a certificate that every context of the process trusts."""
    system = authority("system")
    trust_everywhere(monkeypatch, system)
    return system.issue().write(tmp_path / "printer", b"")


async def test_an_authority_of_the_system_admits_no_caller(site, of_system):
    one, two = await site.network(1), await site.network(2)
    assert await forge(site.ports[2], context_of(of_system)) == b""
    await passes(one, two)


async def test_an_authority_of_the_system_admits_no_server(site, of_system):
    async def greet(reader, writer):
        writer.write(b"\0\0\0\x0aTxNet\x01\0\2\0\0")
        await reader.read()

    context = context_of(of_system, ssl.PROTOCOL_TLS_SERVER)
    await site.enter(StreamServer(greet, site.ports[2], ssl=context))
    with pytest.raises(ConnectionError, match="it has a different key"):
        await (await site.network(1)).send(2, b"secret")


async def test_a_silent_connection_is_closed_and_a_proved_one_is_not(site, monkeypatch):
    one, two = await site.network(1), await site.network(2)
    await passes(one, two)
    assert link_of(two, 1)._timer.cancelled()
    monkeypatch.setattr(connection, "GREETING_S", 0.05)
    await asyncio.wait_for(say_until_closed(site.ports[2], b""), 20)


async def test_the_oldest_unproved_connection_gives_way_and_never_a_voter(site, monkeypatch):
    monkeypatch.setattr(connection, "GREETING_S", SOON_S)
    monkeypatch.setattr(tcp, "UNAUTHENTICATED_MAX", 3)
    one, two, three = [await site.network(voter) for voter in VOTERS]
    await passes(one, two)
    link, readers = link_of(two, 1), []
    for _ in range(5):
        reader, writer = await asyncio.open_connection("127.0.0.1", site.ports[2])
        site.opened.callback(writer.close)
        readers.append(reader)
    await passes(three, two)
    assert link.is_ready
    assert sum(not each.is_ready for each in two._connections) == 2
    await until_async(lambda: [each.at_eof() for each in readers] == [True] * 3 + [False] * 2, 20)


@pytest.fixture
def many_files():
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(limits[0], 2048), limits[1]))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)


async def test_a_thousand_connections_without_the_key_cost_no_commit(site):
    await site.start(*VOTERS)
    leader = await site.leader()
    for voter in site.voters.values():
        await voter.submit(b"", SOON_S)
    port, network = site.ports[leader], site.networks[leader]
    links, rng = [link_of(network, each) for each in network._links], random.Random(0)
    wrong = trusting_all(contexts([OTHER_KEY])[0])
    kinds = {
        "silent": lambda: say_until_closed(port, b""),
        "garbage": lambda: say_until_closed(port, rng.randbytes(rng.randrange(1, 20_000))),
        "half a hello": lambda: say_until_closed(port, b"\x16\3\1\x3f\xff\1\0\x3f\xfb"),
        "a wrong key": lambda: forge(port, wrong),
    }
    at_once, ended = asyncio.Semaphore(CALLERS), Counter()

    async def call(kind):
        async with at_once:
            assert not await kinds[kind]()
        ended[kind] += 1

    before, commits, most = len(open_sockets()), 0, 0
    async with anyio.create_task_group() as calls:
        for kind in [*kinds] * 270:
            calls.start_soon(call, kind)
        while ended.total() < 1000:
            commits += 1
            voter = site.voters[VOTERS[commits % 3]]
            assert await voter.submit(b"x", SOON_S) == b"%d" % commits
            most = max(most, len(open_sockets()) - before - CALLERS)
            await asyncio.sleep(0.1)
        calls.cancel_scope.cancel()
    assert all(link.is_ready for link in links)
    assert 0 < most <= tcp.UNAUTHENTICATED_MAX + 8  # some are being accepted or closed


@pytest.mark.usefixtures("many_files")
async def test_a_voter_gets_in_while_a_thousand_silent_connections_keep_coming_back(site):
    one, two = await site.network(1), await site.network(2)
    closed = asyncio.Event()

    async def come_back():
        while True:
            with suppress(OSError):
                await say_until_closed(site.ports[2], b"")
            closed.set()

    async with anyio.create_task_group() as calls:
        for _ in range(1000):
            calls.start_soon(come_back)
        await closed.wait()
        await passes_in_the_end(one, two, within_s=3 * SOON_S)
        calls.cancel_scope.cancel()


@pytest.mark.parametrize("fault", ["repeated", "changed", "reflected"])
async def test_a_connection_ends_at_a_record_that_its_voter_has_not_sent(site, fault):
    relay = await site.relay(2)
    one, two = await site.network(1), await site.network(2)
    await passes(one, two)
    (there, back), link = relay.streams[0], link_of(two, 1)
    sent, returned = len(there), len(back)
    await passes(one, two, b"recorded")
    await passes(two, one, b"returned")
    record = {
        "repeated": there[sent:],
        "changed": there[sent:-1] + bytes([there[-1] ^ 1]),
        "reflected": back[returned:],
    }[fault]
    relay.change = lambda _: record
    await one.send(2, b"replaced")
    await until_async(lambda: link.close_reason)
    relay.change = bytes
    assert await passes_in_the_end(one, two) == []


async def test_a_replayed_connection_delivers_nothing_and_displaces_no_voter(site):
    relay = await site.relay(2)
    one, two = await site.network(1), await site.network(2)
    await passes(one, two, b"recorded")
    await passes(two, one, b"returned")
    link = link_of(two, 1)
    for stream in relay.streams[0]:
        for voter in (1, 2):
            await say_until_closed(site.ports[voter], bytes(stream))
    await passes(one, two)
    await passes(two, one)
    assert link.is_ready


async def test_a_dead_leaders_replayed_traffic_does_not_hold_off_the_election(site):
    relays = [await site.relay(voter) for voter in VOTERS]
    await site.start(*VOTERS)
    for voter in site.voters.values():
        await voter.submit(b"x", SOON_S)
    leader = await site.leader()
    streams = [bytes(each) for relay in relays for both in relay.streams for each in both]
    await site.stop(leader)
    replays = Counter()

    async def replay(voter, stream):
        while True:
            await say_until_closed(site.ports[voter], stream)
            replays[voter, stream] += 1

    async def replay_to_caller(reader, writer):
        replays[leader] += 1
        writer.write(streams[replays[leader] % len(streams)])
        await reader.read()

    await site.enter(StreamServer(replay_to_caller, site.ports[leader]))
    async with asyncio.TaskGroup() as tasks:
        pairs = [(voter, stream) for voter in site.voters for stream in streams]
        replaying = [tasks.create_task(replay(*pair)) for pair in pairs]
        new = await site.leader()
        assert await site.voters[new].submit(b"x", SOON_S) == b"4"
        await until_async(lambda: all(replays[each] for each in (leader, *pairs)))
        # So no replayed byte has reached an engine, where it could have restarted a timer.
        assert all(leader not in site.networks[voter]._links for voter in site.voters)
        for task in replaying:
            task.cancel()
