"""Client connections: queues, backpressure, refusals, and unauthenticated connections."""

from __future__ import annotations

import asyncio
import datetime as dt
import select
import socket
import ssl
from collections import Counter
from contextlib import AsyncExitStack

import pytest

from tests.helpers.credentials import folder, issue, papers
from tests.helpers.waiting import until_async
from tests.voters.client_server import client_server
from tests.voters.here import SOON_S, some_cluster
from trex_paxos.admin import authority
from trex_paxos.core.access import Grant, holder_of
from trex_paxos.core.credentials import AUTHORITY_FILE, CERTIFICATE_FILE, PRIVATE_FILE
from trex_paxos.core.machine import METADATA, OWN_MACHINE
from trex_paxos.core.metadata.commands import ConfigPut, encode_command
from trex_paxos.core.wire.frames import (
    Channel,
    FrameBuffer,
    Identity,
    decode_reply,
    encode_body,
    frame,
)
from trex_paxos.core.wire.messages import (
    COMMAND_BYTES_MAX,
    KV_COMMAND_BYTES_MAX,
    RENEW_LEASES_MAX,
    Answer,
    HandOverRequest,
    Kind,
    Overload,
    Query,
    Refusal,
    RefusalReason,
    Renew,
    StatusRequest,
    Submit,
)
from trex_paxos.runtime.net import acceptor
from trex_paxos.runtime.net.progress import PROGRESS_BYTES
from trex_paxos.voters import StartError
from trex_paxos.voters.net import clients as gateway
from trex_paxos.voters.net import frame_server
from trex_paxos.voters.net.clients import REQUEST_BODY_BYTES_MAX
from trex_paxos.voters.net.frame_server import FRAME_S_MAX, IDLE_S_MIN, STRANGER_S_MAX

pytestmark = pytest.mark.anyio


def submit(number, size=10):
    return Submit(number, Kind.COMMAND, 1, number, 1, bytes(size))


class Client:
    """A client's end of a connection."""

    def __init__(self, cluster, reader, writer):
        self.cluster_id = cluster.cluster_id_bytes
        self.reader = reader
        self.writer = writer
        self.buffer = FrameBuffer(self.cluster_id, Channel.CLIENT)
        self.replies = []

    def send(self, *messages):
        me = Identity(self.cluster_id)
        self.writer.write(
            b"".join(frame(me, Channel.CLIENT, encode_body(message)) for message in messages)
        )

    async def receive(self, count=1):
        async with asyncio.timeout(SOON_S):
            while len(self.replies) < count:
                data = await self.reader.read(1 << 18)
                if not data:
                    raise EOFError
                self.replies += [decode_reply(f.body) for f in self.buffer.feed(data)]
        taken, self.replies = self.replies[:count], self.replies[count:]
        return taken

    async def closed(self):
        async with asyncio.timeout(SOON_S):
            try:
                while await self.reader.read(1 << 18):
                    pass
            except ConnectionError:
                pass
        return True


class Desk:
    """A gateway, what it counted, and a way to wait for its input."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.counted = Counter()
        self.changed = asyncio.Event()

    def count(self, name):
        self.counted[name] += 1
        self.changed.set()

    async def until(self, holds):
        await until_async(holds, SOON_S, woken_by=self.changed)

    async def until_gone(self):
        async with asyncio.timeout(SOON_S):
            while self.gateway.connections:
                self.gateway.changed.clear()
                await self.gateway.changed.wait()

    async def connect(self, name="admin"):
        entry = self.cluster.voter(1)
        client = Client(
            self.cluster,
            *await asyncio.open_connection(
                entry.host, entry.client_port, ssl=papers(self.cluster, name).client
            ),
        )
        self.stack.callback(client.writer.close)
        self.stack.callback(client.writer.transport.abort)  # first, or the close waits for us
        return client


@pytest.fixture
async def desk():
    async with AsyncExitStack() as stack:
        cluster = stack.enter_context(some_cluster())
        held = Desk(cluster)
        held.stack = stack
        held.gateway = client_server(
            Identity(cluster.cluster_id_bytes, 1, 5, 6),
            cluster.voter(1),
            papers(cluster, "voter-1"),
            held.count,
            held.changed.set,
        )
        stack.push_async_callback(held.gateway.aclose)
        await held.gateway.bind()
        admit = held.gateway.admit
        held.gateway.admit = lambda connection: (admit(connection), held.changed.set())
        yield held


async def test_requests_are_queued_by_kind_and_replies_reach_who_asked(desk):
    one, two = await desk.connect(), await desk.connect()
    one.send(submit(1), Query(2, b"?", True), submit(3))
    two.send(submit(1))
    held = desk.gateway
    await desk.until(lambda: (len(held.submits), len(held.others)) == (3, 1))
    asked = [(client, message.id) for client, message in held.take_submits(10, 1 << 20)]
    for client, number in asked:
        client.reply(Answer(number, 7, b"%d" % number))
    for client, request in held.others:
        client.reply(Answer(request.id, 7, b"read"))
    held.flush()
    assert sorted(reply.id for reply in await one.receive(3)) == [1, 2, 3]
    assert [reply.body for reply in await two.receive(1)] == [b"1"]


async def test_what_a_certificate_does_not_allow_is_refused_and_never_queued(desk):
    bob = issue(desk.cluster, Grant("bob", "writer", ("app/",)))
    client = await desk.connect("bob")

    def put(number, key):
        command = encode_command(ConfigPut(key, "v"))
        return Submit(number, Kind.COMMAND, 1, number, 1, command)

    held = desk.gateway
    client.send(put(1, "app/a"), put(2, "other"), HandOverRequest(3, 0), Query(4, b"?", True))
    await desk.until(lambda: len(held.others) == 1 or len(held.submits) == 2)
    held.flush()
    assert [message.id for _, message in held.submits] == [1]
    assert [(each.id, each.reason) for each in await client.receive(2)] == [
        (number, RefusalReason.UNAUTHORIZED) for number in (2, 3)
    ]
    certificate = (bob / CERTIFICATE_FILE).read_bytes()
    held.revoke(frozenset({holder_of(certificate, desk.cluster.cluster_id_bytes).serial}))

    def queued():
        return len(held.submits) + len(held.others)

    asked = queued()
    client.send(put(5, "app/a"))
    await desk.until(lambda: desk.counted["client.revoked"] or queued() > asked)
    assert queued() == asked
    (told,) = await client.receive(1)
    assert told.reason == RefusalReason.UNAUTHORIZED and "was revoked" in told.detail


async def test_clients_whose_certificate_is_not_valid_yet_are_counted_until_one_connects(
    desk, monkeypatch
):
    with monkeypatch.context() as patch:
        patch.setattr(authority, "CLOCK_SLACK", dt.timedelta(minutes=-10))
        issue(desk.cluster, Grant("early", "reader"))
    entry = desk.cluster.voter(1)
    early = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    early.check_hostname = False
    place = folder(desk.cluster, "early")
    early.load_verify_locations(place / AUTHORITY_FILE)
    early.load_cert_chain(place / CERTIFICATE_FILE, place / PRIVATE_FILE)
    for count in (1, 2):
        reader, writer = await asyncio.open_connection(entry.host, entry.client_port, ssl=early)
        with pytest.raises((OSError, EOFError)):
            await reader.readexactly(1)
        writer.close()
        await desk.until(lambda n=count: desk.counted["client.tls_refused"] == n)
        assert desk.gateway.too_early == count
    await desk.connect()
    await desk.until(lambda: desk.gateway.connections)
    assert desk.gateway.too_early == 0


async def test_as_many_commands_are_taken_as_fit_slots_and_bytes(desk):
    client = await desk.connect()
    client.send(*(submit(number, 100) for number in range(1, 11)))
    held = desk.gateway
    await desk.until(lambda: len(held.submits) == 10)
    assert [m.id for _, m in held.take_submits(3, 10_000)] == [1, 2, 3]
    assert [m.id for _, m in held.take_submits(10, 250)] == [4, 5]
    assert held.take_submits(0, 10_000) == []
    assert [m.id for _, m in held.take_all_submits()] == [6, 7, 8, 9, 10]
    assert held.submits.bytes == 0


async def test_the_replies_of_a_turn_leave_in_one_write(desk, monkeypatch):
    client = await desk.connect()
    client.send(*(submit(number) for number in range(1, 51)))
    held = desk.gateway
    await desk.until(lambda: len(held.submits) == 50)
    writes = []
    real = gateway.ClientConnection.write
    monkeypatch.setattr(
        gateway.ClientConnection,
        "write",
        lambda self, data: writes.append(data) or real(self, data),
    )
    for connection, message in held.take_submits(50, 1 << 20):
        connection.reply(Answer(message.id, 1, b""))
    held.flush()
    assert len(await client.receive(50)) == 50
    assert len(writes) == 1


async def test_who_asks_for_much_waits_behind_itself_alone(desk, monkeypatch):
    """A reader's certificate must not keep others out, by however many requests."""
    monkeypatch.setattr(gateway, "INBOX_REQUESTS_MAX", 20)
    monkeypatch.setattr(gateway, "INBOX_REQUESTS_BUSY", 30)
    issue(desk.cluster, Grant("eyes", "reader"))
    flood, admin = await desk.connect("eyes"), await desk.connect()
    held = desk.gateway
    flood.send(*(Query(number, b"?", True) for number in range(100)))
    await desk.until(lambda: desk.counted["client.busy"] == 70)
    assert held.held
    admin.send(Query(1, b"!", True), submit(2), submit(3), Query(4, b"!", True))
    await desk.until(lambda: len(held.submits) == 2 and len(held.others) == 32)
    assert len(held.held) == 1, "and who asks for little is read"
    assert [request.query for _, request in (held.others.take() for _ in range(5))] == [
        b"?", b"!", b"?", b"!", b"?",
    ]  # fmt: skip
    assert [request.id for _, request in held.submits] == [2, 3]
    held.flush()
    assert held.held
    while held.others:
        held.others.take()
    held.flush()
    assert not held.held
    assert desk.counted == {"client.busy": 70}


async def test_who_was_held_is_read_again_when_all_commands_were_refused(desk, monkeypatch):
    monkeypatch.setattr(gateway, "INBOX_REQUESTS_MAX", 2)
    client = await desk.connect()
    held = desk.gateway
    client.send(submit(1), submit(2), submit(3))
    await desk.until(lambda: held.held)
    assert [message.id for _, message in held.take_all_submits()] == [1, 2, 3]
    held.flush()
    assert not held.held and held.submits.bytes == 0
    client.send(submit(4))
    await desk.until(lambda: held.submits)


async def test_a_command_over_the_limit_is_refused_and_the_connection_stays(desk):
    client = await desk.connect()
    client.send(submit(1, COMMAND_BYTES_MAX + 1))
    await desk.until(lambda: desk.gateway.dirty)
    desk.gateway.flush()
    (reply,) = await client.receive()
    assert (reply.id, reply.reason) == (1, RefusalReason.TOO_LARGE)
    assert str(COMMAND_BYTES_MAX) in reply.detail
    client.send(submit(2, COMMAND_BYTES_MAX))
    await desk.until(lambda: desk.gateway.submits)


@pytest.mark.parametrize(
    ("machine", "kind", "level", "limit"),
    [
        (METADATA, Kind.COMMAND, 4, KV_COMMAND_BYTES_MAX),
        ("service:Diary", Kind.COMMAND, 4, KV_COMMAND_BYTES_MAX),
        ("service:Diary", Kind.COMMAND, 0xFF, COMMAND_BYTES_MAX),
        (METADATA, Kind.COMMAND, 3, COMMAND_BYTES_MAX),
        (METADATA, Kind.SKIP, 4, COMMAND_BYTES_MAX),
        (OWN_MACHINE, Kind.COMMAND, 4, COMMAND_BYTES_MAX),
    ],
)
async def test_only_etcds_commands_have_the_higher_limit(desk, machine, kind, level, limit):
    desk.gateway.machine.name = machine
    client = await desk.connect()
    for number, size in ((1, limit + 1), (2, limit)):
        client.send(Submit(number, kind, 1, number, 1, bytes((0xC1, level)).ljust(size)))
    await desk.until(lambda: desk.gateway.submits)
    assert [each.id for _, each in desk.gateway.take_all_submits()] == [2]
    desk.gateway.flush()
    (reply,) = await client.receive()
    assert reply.reason == RefusalReason.TOO_LARGE and reply.detail.endswith(f"limit is {limit}")


async def test_a_frame_beyond_all_bounds_closes_at_its_header(desk):
    client = await desk.connect()
    me = Identity(desk.cluster.cluster_id_bytes)
    whole = frame(me, Channel.CLIENT, bytes(REQUEST_BODY_BYTES_MAX + 1))
    client.writer.write(whole[:100])
    assert await client.closed()
    assert desk.counted == {"client.dropped.length": 1}


@pytest.mark.parametrize(
    ("data", "reason"),
    [(b"GET / HTTP/1.1\r\n\r\n" + bytes(80), "magic"), (None, "checksum"), (bytes(200), "magic")],
    ids=["http", "flipped bit", "zeros"],
)
async def test_garbage_is_counted_and_its_connection_closed(desk, data, reason):
    client, other = await desk.connect(), await desk.connect()
    me = Identity(desk.cluster.cluster_id_bytes)
    good = frame(me, Channel.CLIENT, encode_body(submit(1)))
    client.writer.write(good[:-1] + b"\xff" if data is None else data)
    assert await client.closed()
    assert desk.counted == {f"client.dropped.{reason}": 1}
    other.send(submit(1))
    await desk.until(lambda: len(desk.gateway.submits) == 1)


async def test_another_cluster_is_turned_away(desk):
    client = await desk.connect()
    stranger = Identity(bytes(16))
    client.writer.write(frame(stranger, Channel.CLIENT, encode_body(submit(1))))
    assert await client.closed()
    assert desk.counted == {"client.dropped.cluster": 1}


async def test_a_request_nobody_understands_is_answered_before_the_end(desk):
    client = await desk.connect()
    me = Identity(desk.cluster.cluster_id_bytes)
    client.writer.write(frame(me, Channel.CLIENT, b"\x92\xcc\xff\x01"))
    (reply,) = await client.receive()
    assert (reply.id, reply.reason) == (0, RefusalReason.MALFORMED)
    assert await client.closed()
    assert desk.counted == {"client.dropped.body": 1}


async def test_a_renewal_of_too_many_leases_is_refused_before_it_is_read(desk):
    client = await desk.connect()
    client.send(Renew(1, tuple(range(RENEW_LEASES_MAX))))
    await desk.until(lambda: desk.gateway.renewals)
    client.send(Renew(2, (7,) * 2_000_000))
    (reply,) = await client.receive()
    assert (reply.id, reply.reason) == (0, RefusalReason.MALFORMED)
    assert await client.closed()
    assert desk.counted == {"client.dropped.body": 1}
    assert len(desk.gateway.renewals) == 1


async def test_with_a_full_inbox_clients_are_slowed_down_and_none_is_refused(desk, monkeypatch):
    monkeypatch.setattr(gateway, "INBOX_REQUESTS_MAX", 20)
    client = await desk.connect()
    held = desk.gateway
    size = 30_000
    for number in range(1, 401):
        client.send(submit(number, size))
    await desk.until(lambda: held.held)
    waiting = len(held.submits)
    assert 20 <= waiting < 400, "the rest stays in the sockets' buffers"
    taken = []
    while len(taken) < 400:
        await desk.until(lambda: held.submits)
        taken += [message.id for _, message in held.take_submits(15, 1 << 30)]
        held.flush()
    assert taken == list(range(1, 401))
    assert desk.counted == {}


async def test_bytes_slow_clients_down_too(desk, monkeypatch):
    monkeypatch.setattr(gateway, "INBOX_BYTES_MAX", 100_000)
    client = await desk.connect()
    client.send(*(submit(number, 60_000) for number in range(1, 21)))
    held = desk.gateway
    await desk.until(lambda: held.held)
    while len(held.submits) > 1:
        held.take_submits(1, 1 << 30)
    held.flush()
    assert held.held, "one command is still more than half of the bytes"
    assert held.take_all_submits()
    held.flush()
    assert not held.held
    await desk.until(lambda: held.submits)


@pytest.mark.parametrize(
    "large", [Query(1, bytes(60_000), True), Renew(1, tuple(range(1000)))], ids=["query", "renewal"]
)
async def test_bytes_of_what_is_no_command_slow_clients_down_too(desk, monkeypatch, large):
    monkeypatch.setattr(gateway, "INBOX_BYTES_MAX", 100_000)
    client = await desk.connect()
    client.send(*[large] * 20)
    held = desk.gateway
    await desk.until(lambda: held.held)
    inbox = held.held[0].held_by
    assert inbox.bytes >= 100_000
    while inbox:
        assert inbox.take()[1] == large
    assert inbox.bytes == 0
    held.flush()
    assert not held.held


async def test_far_above_the_limit_requests_are_refused_as_busy(desk, monkeypatch):
    monkeypatch.setattr(gateway, "INBOX_REQUESTS_BUSY", 5)
    client = await desk.connect()
    client.send(*(submit(number) for number in range(1, 8)))
    held = desk.gateway
    await desk.until(lambda: desk.counted["client.busy"] == 2)
    held.flush()
    refused = await client.receive(2)
    assert [(reply.id, reply.reason) for reply in refused] == [(6, 2), (7, 2)]
    assert len(held.submits) == 5


async def test_a_reader_that_reads_nothing_is_dropped(desk):
    client, good = await desk.connect(), await desk.connect()
    client.send(StatusRequest(1))
    good.send(StatusRequest(1))
    held = desk.gateway
    await desk.until(lambda: len(held.urgent) == 2)
    asked = list(held.urgent)
    held.write_bytes_max = 1 << 20
    slow = next(c for c, _ in asked if c.transport.get_extra_info("peername")[1] == _port(client))
    other = next(c for c, _ in asked if c is not slow)
    client.writer.transport.pause_reading()
    for number in range(1000):
        slow.reply(Answer(number, 1, bytes(100_000)))
        held.flush()
        if not slow.open:
            break
    assert desk.counted == {"client.slow_reader": 1}
    other.reply(Refusal(1, 1, 0, ""))
    held.flush()
    assert await good.receive()
    slow.reply(Answer(1, 1, b"nobody is there any more"))
    held.flush()


async def test_a_slow_reader_is_told_to_ask_again_and_keeps_its_connection(desk):
    client = await desk.connect()
    client.send(StatusRequest(1))
    await desk.until(lambda: desk.gateway.urgent)
    slow, _ = desk.gateway.urgent.take()
    client.writer.transport.pause_reading()
    for number in range(1, 41):
        slow.reply(Answer(number, 1, bytes(1 << 20)))
        desk.gateway.flush()
    slow.reply(Answer(41, 1, b"a renewal"))
    desk.gateway.flush()
    client.writer.transport.resume_reading()
    first, *_, refused, small = await client.receive(41)
    assert len(first.body) == 1 << 20 and small.body == b"a renewal"
    assert (refused.id, refused.reason) == (40, RefusalReason.BUSY)


@pytest.mark.parametrize("slots_max", [2, 100])
async def test_large_commands_of_a_closed_connection_are_not_proposed(desk, slots_max):
    gone, stays = await desk.connect(), await desk.connect()
    gone.send(submit(1, 60_000), submit(2))
    await desk.until(lambda: len(desk.gateway.submits) == 2)
    stays.send(submit(3, 60_000))
    await desk.until(lambda: len(desk.gateway.submits) == 3)
    next(iter(desk.gateway.submits))[0].close("test")
    taken = await until_async(lambda: desk.gateway.take_submits(slots_max, 1 << 20))
    assert [each.id for _, each in taken] == [2, 3]


async def test_a_paused_client_hears_that_the_voter_runs_and_is_not_overdue(desk, monkeypatch):
    monkeypatch.setattr(gateway, "INBOX_BYTES_MAX", 100_000)
    monkeypatch.setattr(gateway, "HELD_SIGN_S", 0)
    client = await desk.connect()
    client.send(submit(1, 100_000))
    await desk.until(lambda: desk.gateway.held)
    desk.gateway.flush()
    assert await client.receive() == [gateway.SIGN_OF_LIFE]
    [paused] = desk.gateway.held
    paused.data_received(framed_submit(desk)[:100])
    assert paused.overdue(desk.gateway.loop.time() + FRAME_S_MAX + 1) is None


def framed_submit(desk):
    me = Identity(desk.cluster.cluster_id_bytes)
    return frame(me, Channel.CLIENT, encode_body(submit(9, 4 * PROGRESS_BYTES)))


@pytest.mark.parametrize(
    ("frames_before", "limit_s", "reason"),
    [(0, STRANGER_S_MAX, "stranger_closed"), (1, FRAME_S_MAX, "unfinished_closed")],
)
async def test_a_frame_may_take_long_if_it_makes_progress(desk, frames_before, limit_s, reason):
    await desk.connect()
    await desk.until(lambda: desk.gateway.connections)
    [connection], data = desk.gateway.connections, framed_submit(desk)

    def overdue_after(piece):
        connection.since -= limit_s + 1
        connection.progress_s -= limit_s + 1
        connection.data_received(piece)
        return connection.overdue(desk.gateway.loop.time())

    for piece in (data[:-1], data[-1:]) * frames_before:
        connection.data_received(piece)
    assert overdue_after(data[:PROGRESS_BYTES]) is None
    assert overdue_after(data[PROGRESS_BYTES : 2 * PROGRESS_BYTES]) is None
    assert overdue_after(data[2 * PROGRESS_BYTES :][:1]) == reason


def _port(client):
    return client.writer.get_extra_info("sockname")[1]


async def test_over_the_limit_the_oldest_stranger_makes_room(desk):
    held = desk.gateway
    held.connections_max = 3
    known = await desk.connect()
    known.send(StatusRequest(1))
    await desk.until(lambda: held.urgent)
    stranger = await desk.connect()
    newer = await desk.connect()
    newest = await desk.connect()
    assert await stranger.closed()
    assert desk.counted == {"client.too_many_connections": 1}
    for number, client in enumerate((known, newer, newest), 2):
        client.send(StatusRequest(number))
    await desk.until(lambda: len(held.urgent) == 4)
    await desk.connect()
    await desk.until(lambda: held.guests)
    assert len(held.connections) == 3, "all others are known: the new one is a guest"


async def test_idle_connections_make_room_when_all_are_known(desk):
    held = desk.gateway
    held.connections_max = 2
    clients = [await desk.connect(), await desk.connect()]
    for number, client in enumerate(clients):
        client.send(StatusRequest(number))
    await desk.until(lambda: len(held.urgent) == 2)
    first, second = held.connections
    await desk.connect()
    await desk.until(lambda: held.guests)  # none was idle for long
    second.since -= IDLE_S_MIN + 2
    first.since -= IDLE_S_MIN + 1
    newer = await desk.connect()
    assert await clients[1].closed(), "it was idle the longest"
    newer.send(StatusRequest(3))
    clients[0].send(StatusRequest(4))
    await desk.until(lambda: len(held.urgent) == 4)
    assert desk.counted == {"client.too_many_connections": 2}


async def test_one_certificate_holds_its_share_of_the_connections_and_no_more(desk):
    held = desk.gateway
    assert held.holder_connections_max == held.connections_max * 3 // 4
    held.holder_connections_max = 2
    clients = [await desk.connect("listener") for _ in range(2)]
    for client in clients:
        client.send(StatusRequest(1))
    await desk.until(lambda: len(held.urgent) == 2)
    await desk.connect("listener")
    await desk.until(lambda: held.guests)
    assert desk.counted == {"client.too_many_of_one_holder": 1}
    for client in (await desk.connect(), *clients):
        client.send(StatusRequest(2))
    await desk.until(lambda: len(held.urgent) == 5)


async def test_who_asks_only_for_what_is_denied_stays_a_stranger(desk):
    client = await desk.connect("listener")
    client.send(submit(1))
    await desk.until(lambda: desk.counted["client.unauthorized"])
    (connection,) = desk.gateway.connections
    connection.since -= STRANGER_S_MAX + 1
    client.send(submit(2))
    await desk.until(lambda: desk.counted["client.unauthorized"] == 2)
    desk.gateway.sweep()
    assert await client.closed()
    assert desk.counted["client.stranger_closed"] == 1


async def test_who_was_revoked_is_told_once_and_its_connections_end(desk):
    held = desk.gateway
    serial = papers(desk.cluster, "listener").holder.serial
    asking, idle = await desk.connect("listener"), await desk.connect("listener")
    other = await desk.connect()
    for client in (asking, idle, other):
        client.send(StatusRequest(1))
    await desk.until(lambda: len(held.urgent) == 3)
    held.revoke(frozenset({serial}))
    held.sweep()  # as the voter does, each second
    asking.send(StatusRequest(7), StatusRequest(8))
    (told,) = await asking.receive()
    assert (told.id, told.reason) == (7, RefusalReason.UNAUTHORIZED)
    assert serial in told.detail and "was revoked" in told.detail
    assert await asking.closed()
    assert asking.replies == [], "told once"
    held.sweep()
    (told,) = await idle.receive()
    assert (told.id, told.reason) == (0, RefusalReason.UNAUTHORIZED)
    assert await idle.closed()
    new = await desk.connect("listener")
    new.send(StatusRequest(9))
    assert [reply.id for reply in await new.receive()] == [9]
    assert await new.closed()
    silent = await desk.connect("listener")
    await desk.until(lambda: len(held.connections) == 2)
    held.sweep()
    assert await silent.closed()
    assert desk.counted == {"client.revoked": 4}
    other.send(StatusRequest(2))
    await desk.until(lambda: len(held.urgent) == 4)


async def test_who_was_revoked_pushes_nobody_out(desk):
    held = desk.gateway
    held.connections_max = 1
    stranger = await desk.connect()
    await desk.until(lambda: held.connections)
    held.revoke(frozenset({papers(desk.cluster, "listener").holder.serial}))
    assert await (await desk.connect("listener")).closed()
    stranger.send(StatusRequest(1))
    await desk.until(lambda: held.urgent)


async def test_of_unfinished_frames_so_many_bytes_are_held_and_who_holds_most_goes(
    desk, monkeypatch
):
    monkeypatch.setattr(frame_server, "UNFINISHED_BYTES_MAX", 1_000_000)
    held = desk.gateway
    me = Identity(desk.cluster.cluster_id_bytes)
    part = frame(me, Channel.CLIENT, encode_body(submit(1, 500_000)))
    good = await desk.connect()
    good.writer.write(part[:400_000])
    hogs = [await desk.connect("listener") for _ in range(5)]
    for hog, size in zip(hogs, (150_000, 149_000, 148_000, 147_000, 20_000), strict=True):
        hog.writer.write(part[:size])
        await hog.writer.drain()
    assert await hogs[0].closed(), "its certificate holds the most, and it the most of that"
    await desk.until(
        lambda: held.unfinished_bytes == 400_000 + 149_000 + 148_000 + 147_000 + 20_000
    )
    assert desk.counted == {"client.too_much_unfinished": 1}
    good.writer.write(part[400_000:])
    await desk.until(lambda: held.submits)
    for client in (good, *hogs):
        client.writer.transport.abort()
    await desk.until_gone()
    assert held.unfinished_bytes == 0


async def test_a_port_in_use_is_named_with_its_key():
    with some_cluster() as cluster, socket.socket() as taken:
        port = cluster.voter(2).client_port
        taken.bind(("127.0.0.1", port))
        taken.listen()
        with pytest.raises(StartError, match=rf"client_port of voter 2 = {port}: .*in use"):
            await client_server(
                Identity(bytes(16)),
                cluster.voter(2),
                papers(cluster, "voter-2"),
            ).bind()


async def test_the_first_clients_of_a_large_batch_are_answered_before_its_end(desk, monkeypatch):
    monkeypatch.setattr(gateway, "FLUSH_CLIENTS", 2)
    clients = []
    for number in range(3):
        clients.append(await desk.connect())
        clients[-1].send(submit(number))
        await desk.until(lambda: len(desk.gateway.submits) == len(clients))
    callers = [caller for caller, _ in desk.gateway.take_all_submits()]
    answers = [Answer(number, 1, b"") for number in range(5)]
    for answer in answers:
        for caller in callers:
            caller.reply(answer)
    assert [await each.receive() for each in clients[:2]] == [answers[:1]] * 2
    assert desk.gateway.dirty == callers, "no write for each reply"
    desk.gateway.flush()
    assert [await each.receive(4) for each in clients[:2]] == [answers[1:]] * 2
    assert await clients[2].receive(5) == answers


async def test_renewals_statuses_and_administration_wait_behind_no_reads(desk):
    client, held = await desk.connect(), desk.gateway
    client.send(Query(1, b"", False), Query(2, b"", True), submit(3))
    client.send(Renew(4, (1,)), StatusRequest(5), HandOverRequest(6, 0))
    await desk.until(lambda: len(held.urgent) == 2)
    assert [[each.id for _, each in inbox] for inbox in held.inboxes] == [[4], [5, 6], [2], [1]]


async def test_large_writes_of_others_do_not_pause_a_client_with_a_small_one(desk, monkeypatch):
    monkeypatch.setattr(gateway, "INBOX_BYTES_MAX", 100_000)
    issue(desk.cluster, Grant("bulk", "admin"))
    bulk, node, held = await desk.connect("bulk"), await desk.connect(), desk.gateway
    node.send(submit(1))
    await desk.until(lambda: held.submits)
    bulk.send(submit(1, 150_000))
    await desk.until(lambda: held.held)
    node.send(submit(2))
    await desk.until(lambda: len(held.submits) == 3)
    assert [each.holder.grant.name for each in held.held] == ["bulk"]
    held.sweep()
    assert held.overload.latest == Overload(1, "writes", "bulk")


@pytest.mark.parametrize(
    ("files", "nodes"), [(1024, 384), (4096, 2000), (8192, 4096), (65_536, 12_288), (-1, 12_288)]
)
def test_connections_fit_the_open_files_and_those_the_nodes_of_one_certificate(files, nodes):
    connections, waiting = gateway.connection_limits(files)
    assert files < 0 or connections + waiting + gateway.GUESTS_MAX + gateway.OTHER_FILES <= files
    assert connections * 3 // 4 >= nodes


async def test_a_full_voter_serves_an_admin_and_tells_others_why_until_it_has_capacity(desk):
    held = desk.gateway
    held.connections_max = 1
    issue(desk.cluster, Grant("late", "reader"))
    first = await desk.connect("listener")
    first.send(StatusRequest(1))
    await desk.until(lambda: held.urgent)
    late, admin = await desk.connect("late"), await desk.connect()
    late.send(Query(2, b"", True), StatusRequest(3))
    admin.send(submit(4))
    await desk.until(lambda: len(held.urgent) == 2 and held.submits)
    held.flush()
    why = "too many client connections: the limit is 1"
    assert await late.receive() == [Refusal(2, RefusalReason.BUSY, 0, why)]
    held.sweep()
    assert held.overload.latest == Overload(1, "connections", "listener")
    first.writer.transport.abort()
    await desk.until_gone()
    late.send(Query(5, b"", True))
    await desk.until(lambda: held.others)
    assert (len(held.connections), len(held.guests)) == (1, 1)


async def test_guests_are_bounded_and_an_admin_is_the_last_to_go(desk, monkeypatch):
    monkeypatch.setattr(gateway, "GUESTS_MAX", 2)
    held = desk.gateway
    held.holder_connections_max = 1
    clients = []
    for name in ("admin", "listener", "admin", "listener", "listener"):
        clients.append(await desk.connect(name))
        clients[-1].send(StatusRequest(1))
        await desk.until(lambda: len(held.urgent) == len(clients))
    (told,) = await clients[3].receive()
    assert told.detail.endswith("the limit is 1 for the certificate 'listener'")
    assert await clients[3].closed()
    assert [each.holder.grant.name for each in held.guests] == ["admin", "listener"]


@pytest.mark.skipif(not hasattr(select, "POLLRDHUP"), reason="only Linux shows who has hung up")
async def test_the_newest_of_a_crowd_is_served_early_and_who_has_given_up_never(desk, monkeypatch):
    held, entry, served = desk.gateway, desk.cluster.voter(1), []

    def take(sock):
        served.append(sock.getpeername())
        sock.close()
        desk.changed.set()

    monkeypatch.setattr(held._queue, "_take", take)
    assert not held.crowds.keeps_leases(held.loop.time(), held.loop.time())
    crowd = [  # all are connected before the loop runs again
        desk.stack.enter_context(socket.create_connection((entry.host, entry.client_port)))
        for _ in range(40)
    ]
    for sock in crowd[5:15]:
        sock.sendall(b"the beginning of a handshake")
        sock.close()
    waiting = [sock.getsockname() for sock in crowd[:5] + crowd[15:]]
    await desk.until(lambda: served)
    assert held.crowds.keeps_leases(held.loop.time(), held.loop.time())
    await desk.until(lambda: len(served) + desk.counted["client.tls_unfinished"] == 40)
    assert served[:2] == [waiting[0], waiting[-1]]
    assert sorted(served) == sorted(waiting)


@pytest.mark.skipif(not hasattr(select, "POLLRDHUP"), reason="only Linux shows who has hung up")
async def test_clients_that_keep_giving_up_starve_no_handshake(desk, monkeypatch):
    held, entry, served = desk.gateway, desk.cluster.voter(1), []
    monkeypatch.setattr(acceptor, "ACCEPTS_AT_ONCE", 4)
    monkeypatch.setattr(acceptor, "ABANDONED_AT_ONCE", 8)

    def connect():
        return desk.stack.enter_context(socket.create_connection((entry.host, entry.client_port)))

    def take(sock):
        served.append(desk.counted["client.tls_unfinished"])
        sock.close()
        desk.changed.set()

    monkeypatch.setattr(held._queue, "_take", take)
    for _ in range(30):
        connect()
    for _ in range(200):  # they come behind the others, and have given up before they are accepted
        connect().close()
    await desk.until(lambda: len(served) == 30)
    assert served[-1] < 100, "all were served while those were still arriving"


async def test_the_loop_runs_while_a_crowd_is_accepted(desk, monkeypatch):
    held, entry, served = desk.gateway, desk.cluster.voter(1), []
    monkeypatch.setattr(acceptor, "ACCEPTS_AT_ONCE", 4)
    monkeypatch.setattr(acceptor, "ACCEPTS_IN_PASS", 16)
    held._queue._handshakes.spend(-1000)  # as if accepting outlasted the rate limit's pause
    monkeypatch.setattr(type(held._queue._handshakes), "refill", lambda *_: None)
    monkeypatch.setattr(held._queue, "_take", lambda sock: served.append(sock.close()))
    for _ in range(100):
        desk.stack.enter_context(socket.create_connection((entry.host, entry.client_port)))
    while not served:
        await asyncio.sleep(0)
    assert len(served) + held._queue.arriving <= 1 + 16


async def test_a_crowd_may_wait_in_the_files_of_connections_that_are_not_open(desk, monkeypatch):
    held, entry = desk.gateway, desk.cluster.voter(1)
    held.connections_max, held._waiting_max = 10, 4
    for _ in range(3):
        (await desk.connect("listener")).send(StatusRequest(1))
    await desk.until(lambda: len(held.connections) == 3)
    waiting = []
    monkeypatch.setattr(held._queue, "note_waiting", lambda count, _: waiting.append(count))
    for _ in range(20):
        desk.stack.enter_context(socket.create_connection((entry.host, entry.client_port)))
    await until_async(lambda: len(waiting) >= 20, SOON_S)
    assert max(waiting) == 4 + 10 - 3


async def test_a_stop_ends_a_dismissed_connection_whose_client_never_says_goodbye(desk):
    desk.gateway._acceptor._goodbye_s = 3600  # or asyncio's own timeout would end it
    entry, context = desk.cluster.voter(1), papers(desk.cluster, "admin").client
    plain = socket.create_connection((entry.host, entry.client_port), SOON_S)
    desk.stack.enter_context(await asyncio.to_thread(context.wrap_socket, plain))
    await desk.until(lambda: desk.gateway.connections)
    await until_async(lambda: not desk.gateway._acceptor.new, SOON_S)
    (connection,) = desk.gateway.connections
    connection.dismiss("revoked")
    await desk.gateway.aclose()
    await desk.until_gone()
    assert not desk.gateway.all_connections()
