"""Sockets between voters: messages arrive, and foreign input is counted and harmless."""

from __future__ import annotations

import asyncio
import logging
import select
import socket
import subprocess
from collections import Counter
from contextlib import AsyncExitStack, ExitStack
from pathlib import Path
from unittest.mock import patch

import msgspec
import pytest

from tests.helpers.credentials import issue, on_stream, papers, stream_opener
from tests.helpers.network import ip, make_interface, own_network
from tests.helpers.slow import SlowTurns
from tests.helpers.stream_server import StreamServer
from tests.helpers.waiting import until_async
from tests.voters.here import SOON_S, some_cluster
from trex_paxos.core.access import Grant, voter_name
from trex_paxos.core.paxos.state import Receive
from trex_paxos.core.stream.read_batching import ALONE_MAX
from trex_paxos.core.wire.crypto import Sealer
from trex_paxos.core.wire.frames import (
    DATAGRAM_BODY_BYTES_MAX,
    Channel,
    Frame,
    Identity,
    decode_stream,
    encode_body,
    frame,
)
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    PROMISE_PAIRS_MAX,
    Accept,
    Accepted,
    Ballot,
    Era,
    Eras,
    Fetch,
    Heartbeat,
    ListenerReport,
    Pairs,
    Promise,
    RepairRequest,
    SealTold,
    Seat,
    StaleJournal,
    StreamTip,
    Tip,
    VoterDigest,
)
from trex_paxos.runtime.net import keepalive
from trex_paxos.runtime.net.fanout import Detail
from trex_paxos.runtime.net.sockets import AddressError
from trex_paxos.runtime.output.logs import event_of
from trex_paxos.voters import StartError
from trex_paxos.voters.net import archive_channel, frame_server, multicast
from trex_paxos.voters.net import links as tls_links
from trex_paxos.voters.net import peers as transport
from trex_paxos.voters.net.address_book import AddressBook, seat_of
from trex_paxos.voters.net.detail_filter import PASSES_ONE_IN
from trex_paxos.voters.net.frame_server import FRAME_S_MAX, STRANGER_S_MAX, NotYetStartError
from trex_paxos.voters.net.multicast import multicast_receiver, multicast_sender
from trex_paxos.voters.net.peers import Transport, check_sockets

pytestmark = pytest.mark.anyio

BALLOT = Ballot(0, 3, 1)
BEAT = Heartbeat(BALLOT, 1, Tip(7, bytes(32), 1), 0)


def accept(size):
    return Accept(BALLOT, 8, (bytes(size),), Tip(7, bytes(32), 1))


class Peer:
    """A transport, what it heard, and what it counted."""

    def __init__(self):
        self.heard = []
        self.repairs = []
        self.reports = []
        self.reports_max = 8
        self.counted = Counter()
        self.changed = asyncio.Event()
        self.transport = None

    def on_input(self):
        self.heard += self.transport.drain(64)
        repairs, reports = self.transport.drain_repairs(16, self.reports_max)
        self.repairs += repairs
        self.reports += reports
        self.reports_max -= len(reports)
        self.changed.set()

    def count(self, name):
        self.counted[name] += 1
        self.changed.set()

    async def until(self, holds):
        await until_async(holds, SOON_S, woken_by=self.changed)


@pytest.fixture
async def peers():
    """Opens transports of a cluster of three; ``peers(2)`` opens that of voter 2."""
    async with AsyncExitStack() as stack:
        cluster = stack.enter_context(some_cluster())

        async def opened(voter, holder=0, cluster=cluster, eras=None):
            peer = Peer()
            peer.voter = voter
            identity = Identity(cluster.cluster_id_bytes, voter, 100 + voter, voter)
            peer.transport = Transport(
                identity,
                cluster,
                AddressBook(cluster, seat_of(cluster.voter(voter), 100 + voter, bytes(32)), eras),
                papers(cluster, voter_name(holder or voter)),
                peer.count,
                peer.on_input,
                lambda other: peer.count(f"ended {other}"),
                peer.on_input,
            )
            stack.push_async_callback(peer.transport.aclose)
            await peer.transport.bind()
            return peer

        opened.cluster = cluster
        yield opened


async def linked(cluster, entry, name="voter-2"):
    """A connection to a voter's peer port by who holds those credentials."""
    return await asyncio.open_connection(
        entry.host, entry.peer_port, ssl=papers(cluster, name).client
    )


async def met(*peers):
    """Wait until each of ``peers`` was told by all others what they seal with."""
    voters = {peer.voter for peer in peers}
    for peer in peers:
        await peer.until(lambda peer=peer: voters <= {peer.voter, *peer.transport._opener._told})


def spoken(peer, cluster, identity, *, counter=1):
    """Seals bodies as ``identity``, which told ``peer`` how: what a voter does at its start."""
    ring = papers(cluster, "voter-1").keys.voter
    secret = bytes(range(32))
    sealer = Sealer(Channel.PEER, identity, ring.first, secret)
    sealer.counter = counter
    peer.transport._opener.told(identity, ring.first.epoch, secret, counter)
    return sealer.datagrams


def udp_to(cluster, voter, *datagrams):
    entry = cluster.voter(voter)
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        for data in datagrams:
            sock.sendto(data, (entry.host, entry.peer_port))


def fragments_made():
    """By IPv4, in the network of this thread."""
    names, counts = Path("/proc/thread-self/net/snmp").read_text().splitlines()[:2]
    return int(counts.split()[names.split().index("FragCreates")])


async def test_the_largest_promise_needs_no_fragments(peers):
    most = (1 << 63) - 1
    pairs = (Pairs(most, most, Ballot(most, most, 1)),) * PROMISE_PAIRS_MAX
    promise = Promise(BALLOT, 1, 0, pairs)
    with own_network():
        ip("link set lo mtu 1280")
        one, two = await peers(1), await peers(2)
        await met(one, two)
        one.transport.send(2, promise)
        await two.until(lambda: two.heard)
        assert fragments_made() == 0
    assert two.heard == [Receive(1, 101, 1, promise)]
    assert len(encode_body(promise)) > 1280


@pytest.mark.parametrize(
    "message",
    [BEAT, accept(100), accept(DATAGRAM_BODY_BYTES_MAX), accept(9_000)],
    ids=["small", "one datagram", "two datagrams", "eight datagrams"],
)
async def test_a_message_travels_by_datagram_with_its_senders_identity(peers, message):
    one, two = await peers(1), await peers(2)
    await met(one, two)
    one.transport.send(2, message)
    await two.until(lambda: two.heard)
    assert two.heard == [Receive(1, 101, 1, message)]


@pytest.mark.parametrize(
    "message",
    [accept(20_000), accept(1 << 20), Fetch(BALLOT, (Pairs(1, 2, BALLOT),))],
    ids=["20 KB", "1 MiB", "fetch"],
)
async def test_a_large_message_and_a_fetch_travel_by_tcp(peers, message):
    one, two = await peers(1), await peers(2)
    await met(one, two)
    one.transport.send(2, message)
    one.transport.send(2, BEAT)
    await two.until(lambda: len(two.heard) == 2)
    assert Receive(1, 101, 1, message) in two.heard
    assert one.transport._links[2]._transport


async def test_a_small_message_can_be_sent_behind_large_ones(peers):
    one, two = await peers(1), await peers(2)
    await met(one, two)
    one.transport.send(2, accept(1 << 20))
    one.transport.send(2, accept(100), by_tcp=True)
    await two.until(lambda: len(two.heard) == 2)
    assert [each.message for each in two.heard] == [accept(1 << 20), accept(100)]


async def test_a_link_is_sending_until_the_peer_has_all_bytes(peers):
    one, two = await peers(1), await peers(2)
    await met(one, two)
    for _ in range(12):
        one.transport.send(2, accept(1 << 20))
    assert one.transport.is_sending(2)
    await two.until(lambda: len(two.heard) == 12)
    await until_async(lambda: not one.transport.is_sending(2))


async def test_frames_that_come_together_ask_for_one_turn_after_the_last(peers):
    two, turns = await peers(2), []
    two.transport._on_messages = lambda: turns.append(len(two.transport.drain(64)))
    body = encode_body(BEAT)
    for frames_read in (3, 1):
        for _ in range(frames_read):
            two.transport._on_frame(Frame(Channel.PEER, 1, 101, 1, 0, 0, 0, 1, body), "")
        await asyncio.sleep(0)
    assert turns == [3, 1]


async def test_one_message_to_several_is_encoded_once(peers, monkeypatch):
    one, two, three = await peers(1), await peers(2), await peers(3)
    await met(one, two, three)
    encoded = []
    real = transport.encode_body
    monkeypatch.setattr(transport, "encode_body", lambda m: encoded.append(m) or real(m))
    for voter in (2, 3):
        one.transport.send(voter, BEAT)
    await two.until(lambda: two.heard)
    await three.until(lambda: three.heard)
    assert len(encoded) == 1


@pytest.mark.parametrize("message", [BEAT, accept(100)])
async def test_a_repeated_message_is_not_taken_for_a_replay(peers, message):
    one, two, three = await peers(1), await peers(2), await peers(3)
    await met(one, two, three)
    for voter in (2, 3, 2, 2):
        one.transport.send(voter, message)
    await two.until(lambda: len(two.heard) + two.counted["peer_udp.dropped.replay"] == 3)
    assert len(two.heard) == 3


async def test_a_voter_that_has_heard_nothing_sends_a_detail_that_passes_its_filter(peers):
    stream = (await peers(1)).transport._stream
    for counter in range(1, PASSES_ONE_IN + 1):
        stream._sealer.counter, stream._repairs_taken = 1_024 * counter + counter, 0
        stream.publish(Detail(b"detail"))
        assert select.select([stream._repairs], [], [], 10)[0], "it would join the group again"
        stream._repairs.recv(1)


async def test_interleaved_senders_are_put_together_each_for_itself(peers):
    one, two, three = await peers(1), await peers(2), await peers(3)
    await met(one, two, three)
    for _ in range(5):
        one.transport.send(3, accept(9_000))
        two.transport.send(3, accept(8_000))
    await three.until(lambda: len(three.heard) == 10)
    sizes = Counter((r.sender, len(r.message.values[0])) for r in three.heard)
    assert sizes == {(1, 9_000): 5, (2, 8_000): 5}


async def test_a_voter_with_slow_turns_does_not_read_one_datagram_in_each(peers, monkeypatch):
    one = await peers(1)
    datagrams = spoken(one, peers.cluster, Identity(peers.cluster.cluster_id_bytes, 2, 102, 2))
    monkeypatch.setattr(one.transport, "_loop", SlowTurns())
    turns = 0
    monkeypatch.setattr(one.transport, "_on_messages", lambda: None)  # the turns are those here
    heard = 0
    for burst in range(1, 4):
        udp_to(peers.cluster, 1, *(datagrams(encode_body(BEAT))[0] for _ in range(50)))
        while heard < burst * 50:
            await asyncio.sleep(0)  # a turn of the loop, not time
            heard += len(one.transport.drain(64))
            turns += 1
            assert turns < burst * (ALONE_MAX + 5), heard


async def test_a_lost_part_loses_its_message_only(peers):
    two = await peers(2)
    cluster = peers.cluster
    identity = Identity(cluster.cluster_id_bytes, 1, 101, 1)
    say = spoken(two, cluster, identity)
    torn = say(encode_body(accept(5_000)))
    whole = say(encode_body(accept(6_000)))
    udp_to(cluster, 2, *torn[1:], *reversed(whole))
    await two.until(lambda: two.heard)
    assert [len(r.message.values[0]) for r in two.heard] == [6_000]


async def test_the_link_is_made_again_when_the_peer_is_back(peers):
    one, two = await peers(1), await peers(2)
    one.transport.send(2, accept(20_000))
    await two.until(lambda: two.heard)
    await two.transport.aclose()
    await one.until(lambda: one.transport._links[2]._transport is None)
    again = await peers(2)
    await one.until(lambda: one.transport._links[2]._transport is not None)
    one.transport.send(2, accept(30_000))
    await again.until(lambda: again.heard)
    assert again.heard[0].message == accept(30_000)


async def test_a_peer_that_has_ended_is_told_of_once_and_a_lost_connection_is_no_end(peers):
    one, two = await peers(1), await peers(2)
    await met(one, two)
    before = set(two.transport._tls._server.connections)
    for connection in before:
        connection.close("lost")
    await two.until(lambda: set(two.transport._tls._server.connections) - before)
    assert one.counted["ended 2"] == 0
    await two.transport.aclose()
    await one.until(lambda: one.counted["ended 2"])
    failed = one.counted["peer_tcp.connect_failed"]
    await one.until(lambda: one.counted["peer_tcp.connect_failed"] >= failed + 6)
    assert one.counted["ended 2"] == 1


async def test_for_a_peer_that_is_away_nothing_is_hoarded(peers, monkeypatch):
    one = await peers(1)
    monkeypatch.setattr(tls_links, "LINK_QUEUE_BYTES_MAX", 100_000)
    for _ in range(10):
        one.transport.send(2, accept(30_000))
    assert one.counted["peer_tcp.queue_full"] == 7
    await one.until(lambda: one.counted["peer_tcp.connect_failed"])
    assert one.transport._links[2]._queued_bytes == 0


async def test_what_is_no_message_of_a_peer_is_counted_by_reason(peers):
    two = await peers(2)
    cluster = peers.cluster
    mine = Identity(cluster.cluster_id_bytes, 1, 101, 1)
    say = spoken(two, cluster, mine)
    body = encode_body(BEAT)
    good, again = say(body)[0], say(body)[0]
    key = papers(cluster, "voter-1").keys.stream.first
    on_stream = Sealer(Channel.STREAM, mine, key, b"salt").datagrams(body)[0]
    foreign = Sealer(Channel.PEER, Identity(bytes(16), 1, 101, 1), key, bytes(32))
    bad = {
        "short": b"x",
        "magic": b"GET / HTTP/1.1" + bytes(80),
        "version": good[:2] + b"\x09" + good[3:],
        "cluster": foreign.datagrams(body)[0],
        "length": good + b"!",
        "tag": again[:-1] + bytes([again[-1] ^ 1]),
        "channel": on_stream,
        "sealed": frame(mine, Channel.PEER, body),
        "sender": spoken(two, cluster, Identity(cluster.cluster_id_bytes, 9, 1, 1))(body)[0],
        "epoch": foreign_key(cluster, Identity(cluster.cluster_id_bytes, 3, 103, 3), body),
        "body": say(b"\x93\x01")[0],
        "part": say(bytes(200 * DATAGRAM_BODY_BYTES_MAX))[7],
        "replay": good,
        "receiver": say(body, receiver=3)[0],
    }
    unknown = say(msgspec.msgpack.encode([15, 1]))[0]  # no message has this tag
    told = say(encode_body(SealTold(1, bytes(32), 1)))[0]
    udp_to(cluster, 2, good, *bad.values(), unknown, told, again)
    await two.until(lambda: len(two.heard) == 2)
    assert two.heard == [Receive(1, 101, 1, BEAT)] * 2
    expected = {f"peer_udp.dropped.{reason}": 1 for reason in bad}
    expected["peer_udp.dropped.body"] += 2
    assert dict(udp(two)) == expected


def foreign_key(cluster, identity, body):
    """A datagram of a voter that told nobody anything."""
    ring = papers(cluster, "voter-1").keys.voter
    return Sealer(Channel.PEER, identity, ring.first, bytes(32)).datagrams(body)[0]


def udp(peer):
    return {name: n for name, n in peer.counted.items() if name.startswith("peer_udp")}


async def test_a_voter_takes_nothing_from_itself(peers):
    two = await peers(2)
    me = Identity(peers.cluster.cluster_id_bytes, 2, 102, 2)
    udp_to(peers.cluster, 2, *spoken(two, peers.cluster, me)(encode_body(BEAT)))
    await two.until(lambda: udp(two))
    assert udp(two) == {"peer_udp.dropped.sender": 1}


async def test_what_was_recorded_before_a_restart_opens_nothing_after_it(peers):
    one, two = await peers(1), await peers(2)
    await met(one, two)
    recorded = []
    one.transport._udp = Recorded(one.transport._udp, recorded)
    one.transport.send(2, BEAT)
    await two.until(lambda: two.heard)
    await one.transport.aclose()
    await two.transport.aclose()
    for boots in ((1, 2), (1, 3)):  # both are new, then only who is replayed
        again = await peers(boots[0])
        fresh = await peers(2)
        await met(again, fresh)
        again.transport.send(2, BEAT)
        await fresh.until(lambda fresh=fresh: fresh.heard)
        udp_to(peers.cluster, 2, *recorded * 3)
        await fresh.until(lambda fresh=fresh: sum(udp(fresh).values()) >= 3 * len(recorded))
        assert fresh.heard == [Receive(1, 101, 1, BEAT)]
        await again.transport.aclose()
        await fresh.transport.aclose()


async def test_who_answers_with_another_voters_certificate_is_told_nothing(peers):
    """Whoever sits at a voter's address must prove to be that voter before it learns a secret."""
    one, impostor = await peers(1), await peers(2, holder=3)
    told = impostor.transport._opener._told
    noticed = [
        asyncio.create_task(one.until(lambda: one.counted["peer_tcp.wrong_voter"])),
        asyncio.create_task(impostor.until(lambda: 1 in told)),
    ]
    await asyncio.wait(noticed, timeout=SOON_S, return_when=asyncio.FIRST_COMPLETED)
    for task in noticed:
        task.cancel()
    await asyncio.gather(*noticed, return_exceptions=True)
    assert one.counted["peer_tcp.wrong_voter"] and 1 not in told


async def test_what_is_said_to_one_voter_is_nothing_to_another(peers):
    """Who records that one voter is told to stop must not stop the others with it."""
    one, two, three = await peers(1), await peers(2), await peers(3)
    await met(one, two, three)
    recorded = []
    one.transport._udp = Recorded(one.transport._udp, recorded)
    one.transport.send(3, StaleJournal(2, 9))
    one.transport.send(3, BEAT)
    await three.until(lambda: len(three.heard) == 2)
    udp_to(peers.cluster, 2, *recorded)
    await two.until(lambda: len(two.heard) + len(udp(two)) > 1)
    assert two.heard == [Receive(1, 101, 1, BEAT)], "a heartbeat is for everybody"
    assert udp(two) == {"peer_udp.dropped.receiver": 1}
    again = StaleJournal(2, 9)  # the same object to two: sealed for each
    for voter in (2, 3):
        one.transport.send(voter, again)
    await two.until(lambda: len(two.heard) == 2)
    await three.until(lambda: len(three.heard) == 3)


async def test_a_later_boot_closes_the_links_of_the_earlier_one_and_it_is_not_heard_again(peers):
    two = await peers(2)
    cluster = peers.cluster
    ring = papers(cluster, "voter-1").keys.voter

    def greeting(boot):
        told = SealTold(ring.first.epoch, bytes([boot]) * 32, 1)
        who = Identity(cluster.cluster_id_bytes, 1, 101, boot)
        return frame(who, Channel.PEER, encode_body(told))

    links = {
        name: await linked(cluster, cluster.voter(2), name.partition(" ")[0])
        for name in ("voter-1 of boot 5", "voter-3", "voter-1 of boot 6")
    }
    (old, old_writer), (other, other_writer), (_, new_writer) = links.values()
    old_writer.write(greeting(5))
    await two.until(lambda: two.transport._opener._told)
    new_writer.write(greeting(6))
    assert await asyncio.wait_for(old.read(), SOON_S) == b""
    assert two.counted["peer_tcp.earlier_run"] == 1
    late, late_writer = await linked(cluster, cluster.voter(2), "voter-1")
    late_writer.write(greeting(5))
    assert await asyncio.wait_for(late.read(), SOON_S) == b""
    assert two.counted["peer_tcp.dropped.replay"] == 1
    alive = sorted(each.holder.grant.name for each in two.transport._tls._server.connections)
    assert alive == ["voter-1", "voter-3"] and not other.at_eof()
    for writer in (old_writer, other_writer, new_writer, late_writer):
        writer.transport.abort()
        writer.close()


async def test_a_revoked_voter_is_neither_heard_nor_told_anything(peers):
    one, two, three = await peers(1), await peers(2), await peers(3)
    await met(one, two, three)
    serial = papers(peers.cluster, "voter-1").holder.serial
    known_to_one = two.transport._secret
    two.transport.revoke(frozenset({serial}))
    one.transport.send(2, BEAT)
    await two.until(lambda: two.counted["peer_udp.dropped.epoch"])
    await two.until(lambda: two.counted["peer_tcp.denied"])
    await two.until(lambda: two.counted["peer_tcp.revoked"] >= 3)  # both closed, one not made again
    assert two.heard == []
    assert two.transport._links[1]._holder is None
    # What it was told before seals nothing any more, and the others know better.
    assert two.transport._secret != known_to_one
    assert one.transport._opener._told[2][102, 1].secret == known_to_one
    heard = three.transport._opener._told[2]
    await three.until(lambda: heard[102, 1].secret == two.transport._secret)
    two.transport.send(3, BEAT)
    three.transport.send(2, BEAT)
    await three.until(lambda: three.heard)
    await two.until(lambda: two.heard)
    # With a new certificate it is a voter again, by itself.
    issue(peers.cluster, Grant("voter-1", "voter"))
    assert one.transport._links[2]._credentials.refresh()
    one.transport.use(one.transport._keys)
    await two.until(lambda: two.transport._opener._told[1])
    await one.until(lambda: one.transport._opener._told[2][102, 1].secret == two.transport._secret)
    one.transport.send(2, BEAT)
    await two.until(lambda: len(two.heard) == 2)
    assert two.heard[1] == Receive(1, 101, 1, BEAT)


class Recorded:
    """A socket that keeps what it sends."""

    def __init__(self, sock, sent):
        self._sock = sock
        self._sent = sent

    def sendto(self, data, address):
        self._sent.append(data)
        return self._sock.sendto(data, address)

    def __getattr__(self, name):
        return getattr(self._sock, name)


async def test_garbage_on_the_link_port_closes_that_connection_only(peers):
    one, two = await peers(1), await peers(2)
    entry = peers.cluster.voter(2)
    reader, writer = await linked(peers.cluster, entry, "voter-1")
    writer.write(b"\x16\x03\x01 hello, is this TLS?" + bytes(100))
    assert await asyncio.wait_for(reader.read(), SOON_S) == b""
    writer.transport.abort()
    writer.close()
    assert two.counted["peer_tcp.dropped.magic"] == 1
    one.transport.send(2, accept(20_000))
    await two.until(lambda: two.heard)


async def test_half_open_and_half_told_connections_are_closed_in_time(peers, monkeypatch):
    one, two = await peers(1), await peers(2)
    entry = peers.cluster.voter(2)
    one.transport.send(2, accept(20_000))
    await two.until(lambda: two.heard)
    _silent, silent_writer = await linked(peers.cluster, entry, "voter-1")
    _slow, slow_writer = await linked(peers.cluster, entry, "voter-1")
    mine = Identity(peers.cluster.cluster_id_bytes, 1, 101, 1)
    data = frame(mine, Channel.PEER, encode_body(accept(20_000)))
    slow_writer.write(data + data[:-1])
    await two.until(lambda: len(two.heard) == 2)
    server = two.transport._tls._server
    held = list(server.connections)
    assert len(held) == 3
    now = server.loop.time()
    assert [c.overdue(now) for c in held] == [None] * 3
    assert sorted(str(c.overdue(now + STRANGER_S_MAX + 1)) for c in held) == [
        "None",
        "None",
        "stranger_closed",
    ]
    assert sorted(str(c.overdue(now + FRAME_S_MAX + 1)) for c in held) == [
        "None",
        "stranger_closed",
        "unfinished_closed",
    ]
    monkeypatch.setattr(frame_server, "STRANGER_S_MAX", -1.0)
    monkeypatch.setattr(frame_server, "FRAME_S_MAX", -1.0)
    two.transport.sweep()
    assert two.counted["peer_tcp.stranger_closed"] == 1
    assert two.counted["peer_tcp.unfinished_closed"] == 1
    for writer in (silent_writer, slow_writer):
        writer.transport.abort()
        writer.close()
    one.transport.send(2, accept(40_000))
    await two.until(lambda: len(two.heard) == 3)


async def test_strangers_cannot_keep_peers_out(peers, monkeypatch):
    monkeypatch.setattr(tls_links, "LINK_CONNECTIONS_MAX", 2 * frame_server.HOLDER_SHARE)
    one, two = await peers(1), await peers(2)
    entry = peers.cluster.voter(2)
    opened = [await linked(peers.cluster, entry, "voter-1") for _ in range(6)]
    one.transport.send(2, accept(20_000))
    await two.until(lambda: two.heard)
    await two.until(lambda: two.counted["peer_tcp.too_many_of_one_holder"] >= 4)
    assert len(two.transport._tls._server.connections) <= 2
    for _, writer in opened:
        writer.transport.abort()
        writer.close()


async def test_the_stream_reaches_whoever_joined_the_group(peers):
    one = await peers(1)
    stream = peers.cluster.stream
    listener = multicast_receiver(stream, stream.port, 1 << 16)
    try:
        digest = VoterDigest("leader", BALLOT, 7, 7, 7, 1, 1, 1, "0")
        tip = StreamTip(NO_BALLOT, True, 7, bytes(32), digest)
        for _ in range(2):
            one.transport.publish(encode_body(tip))
        loop = asyncio.get_running_loop()
        got = [
            stream_opener(peers.cluster).open(await loop.sock_recv(listener, 2048))
            for _ in range(2)
        ]
        assert [decode_stream(f.body) for f in got] == [tip, tip]
        assert [f.sender for f in got] == [1, 1]
        assert got[0].counter + 1 == got[1].counter
    finally:
        listener.close()


async def test_only_repair_requests_that_name_the_voter_are_taken(peers):
    two = await peers(2)
    cluster = peers.cluster
    anybody = Identity(cluster.cluster_id_bytes)
    with multicast_sender(cluster.stream) as sock:
        address = (cluster.stream.group, cluster.stream.repair_port)
        for data in (
            b"noise",
            *on_stream(cluster, anybody, encode_body(BEAT)),
            *on_stream(cluster, anybody, encode_body(RepairRequest("x", 1, 5, 9))),
            *on_stream(cluster, anybody, encode_body(RepairRequest("x", 2, 5, 9))),
        ):
            sock.sendto(data, address)
    await two.until(lambda: two.repairs)
    assert two.repairs == [RepairRequest("x", 2, 5, 9)]
    assert two.counted == {"repair.dropped.short": 1, "repair.dropped.body": 1}


def report(name, instance=1):
    return ListenerReport(name, instance, 5, 4, 5, 0, True, 0, 0, 0, 0, 1, "1", stream_epochs=(1,))


async def test_reports_are_taken_by_every_voter_and_bad_ones_are_counted(peers):
    one, two = await peers(1), await peers(2)
    cluster = peers.cluster
    identity = Identity(cluster.cluster_id_bytes)
    (whole,) = on_stream(cluster, identity, encode_body(report("a")))
    with multicast_sender(cluster.stream) as sock:
        address = (cluster.stream.group, cluster.stream.repair_port)
        for data in (
            *on_stream(cluster, identity, encode_body(report("x" * 129))),
            *on_stream(cluster, identity, encode_body(report("x", -1))),
            *on_stream(cluster, identity, encode_body(report(17))),
            *on_stream(cluster, identity, encode_body(report("x"))[:-1]),
            whole[:-1] + bytes([whole[-1] ^ 1]),
            whole,
        ):
            sock.sendto(data, address)
    for peer in (one, two):
        await peer.until(lambda peer=peer: peer.reports)
        assert peer.reports == [report("a")]
        dropped = {name: n for name, n in peer.counted.items() if ".dropped" in name}
        assert dropped == {"report.dropped.body": 4, "repair.dropped.tag": 1}


async def test_reports_beyond_what_is_allowed_cost_a_request_nothing(peers):
    two = await peers(2)
    two.reports_max = 3
    cluster = peers.cluster
    identity = Identity(cluster.cluster_id_bytes)
    with multicast_sender(cluster.stream) as sock:
        address = (cluster.stream.group, cluster.stream.repair_port)
        for index in range(10):
            (data,) = on_stream(cluster, identity, encode_body(report("a", index)))
            sock.sendto(data, address)
        wanted = RepairRequest("x", 2, 5, 9)
        sock.sendto(on_stream(cluster, identity, encode_body(wanted))[0], address)
    await two.until(lambda: two.repairs)
    assert two.repairs == [wanted]
    assert two.reports == [report("a", index) for index in range(3)]
    assert two.counted == {"report.too_many": 7}


@pytest.mark.parametrize("kind", [socket.SOCK_DGRAM, socket.SOCK_STREAM], ids=["udp", "tcp"])
async def test_a_taken_port_is_named_with_its_key(peers, kind):
    entry = peers.cluster.voter(1)
    with socket.socket(type=kind) as taken:
        taken.bind((entry.host, entry.peer_port))
        if kind == socket.SOCK_STREAM:
            taken.listen()
        text = rf"peer_port of voter 1 = {entry.peer_port}: 127.0.0.1:{entry.peer_port} is in use"
        with pytest.raises(StartError, match=text):
            await peers(1)
    assert await peers(1), "nothing is left bound"


@pytest.fixture
def no_names(monkeypatch):
    """A name service that knows no name; none outside of this machine is asked."""

    def look_up(*_arguments, **_more):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", look_up)


@pytest.mark.usefixtures("no_names")
async def test_a_host_that_is_not_here_yet_is_told_apart_and_named(peers):
    cluster = peers.cluster
    one, *others = cluster.voters

    async def why(**changed):
        voters = (msgspec.structs.replace(one, **changed), *others)
        with pytest.raises(NotYetStartError) as caught:
            await check_sockets(msgspec.structs.replace(cluster, voters=voters), 1)
        assert isinstance(caught.value, StartError) and isinstance(caught.value, AddressError)
        return str(caught.value)

    assert "`listen_host`" in await why(host="203.0.113.7")
    assert "nobody.invalid cannot be resolved" in await why(listen_host="nobody.invalid")
    stream = msgspec.structs.replace(cluster.stream, interface="eth99", mode="multicast")
    with pytest.raises(NotYetStartError, match='no interface "eth99"'):
        await check_sockets(msgspec.structs.replace(cluster, stream=stream), 1)
    await check_sockets(cluster, 1)
    behind = msgspec.structs.replace(one, host="203.0.113.7", listen_host="127.0.0.1")
    await check_sockets(msgspec.structs.replace(cluster, voters=(behind, *others)), 1)


@pytest.mark.usefixtures("no_names")
async def test_a_name_that_others_cannot_use_or_nobody_knows_is_logged(peers, caplog):
    one, two, three = peers.cluster.voters
    two = msgspec.structs.replace(two, host="nobody.invalid")
    cluster = msgspec.structs.replace(peers.cluster, voters=(one, two, three))
    peer = await peers(1, cluster=cluster)
    await peer.until(lambda: peer.counted["peer_udp.host_unknown"])
    await asyncio.sleep(0)  # it is logged after it was counted
    events = {event_of(record): record.trex_fields for record in caplog.records}
    assert "listen_host" in events["voter.host.loopback"]["why"]
    assert "nobody.invalid cannot be resolved" in events["voter.peer.unknown"]["why"]
    assert events["voter.peer.unknown"]["peer"] == 2


async def test_a_group_that_was_lost_is_joined_again(peers, monkeypatch):
    monkeypatch.setattr(multicast, "JOIN_AGAIN_S", 0.1)
    two = await peers(2)
    stream = peers.cluster.stream
    member = socket.inet_aton(stream.group) + socket.inet_aton("127.0.0.1")
    two.transport._stream._repairs.setsockopt(socket.IPPROTO_IP, socket.IP_DROP_MEMBERSHIP, member)
    wanted = RepairRequest("x", 2, 5, 9)
    anybody = Identity(peers.cluster.cluster_id_bytes)
    (data,) = on_stream(peers.cluster, anybody, encode_body(wanted))
    with multicast_sender(stream) as sock:
        async with asyncio.timeout(SOON_S):
            while not two.repairs:
                sock.sendto(data, (stream.group, stream.repair_port))
                await asyncio.sleep(0.02)


async def test_the_stream_goes_on_when_its_interface_got_another_address(peers, monkeypatch):
    monkeypatch.setattr(multicast, "JOIN_AGAIN_S", 0.1)
    with own_network():
        make_interface("10.9.0.1")
        stream = msgspec.structs.replace(peers.cluster.stream, interface="10.9.0.0/24")
        cluster = msgspec.structs.replace(peers.cluster, stream=stream)
        two = await peers(2, cluster=cluster)
        ip("address del 10.9.0.1/24 dev v0")
        ip("address add 10.9.0.2/24 dev v0")
        with multicast_sender(stream, "10.9.0.2") as listener:
            two.transport.publish(b"lost")
            async with asyncio.timeout(SOON_S):
                while two.counted["stream.send_failed"]:
                    two.counted.clear()
                    listener.sendto(b"it hears all the time", (stream.group, stream.repair_port))
                    await asyncio.sleep(0.02)
                    two.transport.publish(b"sent")


@pytest.mark.parametrize("interface", ["eth99", "10.9.0.0/24"])
async def test_a_machine_without_multicast_begins_without_and_joins_later(
    peers, monkeypatch, caplog, interface
):
    caplog.set_level(logging.INFO, "trex.voter")
    monkeypatch.setattr(multicast, "JOIN_AGAIN_S", 0.05)
    with own_network():
        stream = msgspec.structs.replace(peers.cluster.stream, interface=interface)
        cluster = msgspec.structs.replace(peers.cluster, stream=stream)
        await check_sockets(cluster, 2)
        two = await peers(2, cluster=cluster)
        two.transport.publish(b"to nobody")
        if interface == "eth99":
            return
        make_interface("10.9.0.1")
        async with asyncio.timeout(SOON_S):
            while two.transport._stream._multicast is None:
                await asyncio.sleep(0.02)
        two.transport.publish(b"to all")
        assert not {name for name in two.counted if name.startswith("stream")}
    events = Counter(event_of(record) for record in caplog.records)
    assert events == {"voter.stream.unavailable": 1, "voter.stream.joined": 1}


async def test_an_archive_that_hangs_or_has_ended_costs_the_voter_nothing(peers, monkeypatch):
    monkeypatch.setattr(archive_channel, "DOWN_BYTES", 1 << 16)
    two = await peers(2)
    link = archive_channel.ArchiveChannel()
    two.transport.use_pair(link)
    two.transport.publish(b"nobody follows")
    link._other.send(archive_channel.RENEWAL)
    await two.until(lambda: link.followed(asyncio.get_running_loop().time()))
    for _ in range(3000):
        two.transport.publish(bytes(1000))
    assert two.counted["stream.archive_behind"]
    waits = list(archive_channel.waiting(link._other, 3000))
    assert len(waits) + two.counted["stream.archive_behind"] == 3000
    monkeypatch.setattr(link, "_followed_until_s", 0.0)  # it was not renewed
    two.transport.publish(b"nobody follows any more")
    assert list(archive_channel.waiting(link._other, 1)) == []


async def test_a_machine_that_is_gone_is_noticed_though_data_waits_for_it(peers):
    one, two = await peers(1), await peers(2)
    await met(one, two)
    (inbound,) = (
        each
        for each in two.transport._tls._server.connections
        if each.holder.grant.name == "voter-1"
    )
    for end, gone_s in (
        (one.transport._links[2]._transport, tls_links.PEER_GONE_S),
        (inbound.transport, keepalive.GONE_S),
    ):
        sock = end.get_extra_info("socket")
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == gone_s * 1000


async def test_a_connection_that_ended_just_now_waits_for_nothing(peers):
    one, two = await peers(1), await peers(2)
    await met(one, two)
    ended = one.transport._links[2]._transport
    ended.abort()
    async with asyncio.timeout(SOON_S):
        while ended.get_extra_info("socket") is not None:
            await asyncio.sleep(0)
    assert not tls_links._unanswered(ended)


class OtherMachine:
    """A network beside the one of this thread. An interface can be moved there."""

    def __init__(self, stack):
        self._holder = subprocess.Popen(["sleep", "60"])  # the network lives as long as it does
        stack.callback(self._holder.wait)
        stack.callback(self._holder.kill)
        self.name = str(self._holder.pid)

    def ip(self, command):
        subprocess.run(["nsenter", "-n", "-t", self.name, "ip", *command.split()], check=True)


async def test_the_old_link_to_a_voter_that_lost_its_power_is_left_when_it_is_back(peers):
    """Voter 1 is on this machine, voter 2 on another, with a cable between them."""
    with own_network(), ExitStack() as there:
        machine = OtherMachine(there)
        server = there.enter_context(socket.create_server(("0.0.0.0", 0)))
        with own_network():
            make_interface("10.9.0.1")
            ip(f"link set v1 netns {machine.name}")
            machine.ip("address add 10.9.0.2/24 dev v1")
            machine.ip("link set v1 up")
            one, two, three = peers.cluster.voters
            port = server.getsockname()[1]
            one = msgspec.structs.replace(one, host="10.9.0.1")
            two = msgspec.structs.replace(two, host="10.9.0.2", peer_port=port)
            cluster = msgspec.structs.replace(peers.cluster, voters=(one, two, three))
            accepted = asyncio.Queue()

            async def hold(_reader, writer):
                accepted.put_nowait(writer)
                await asyncio.Event().wait()

            listening = StreamServer(hold, sock=server, ssl=papers(cluster, "voter-2").server)
            peer = await peers(1, cluster=cluster)
            async with asyncio.timeout(SOON_S):
                await accepted.get()
                peer.transport._tls._poke(2)
                assert not peer.counted["peer_tcp.forgotten"], "a link that works is kept"
                machine.ip("link set v1 down")
                peer.transport.send(2, accept(20_000))
                assert peer.transport.is_sending(2)
                link, sent = peer.transport._links[2], []
                with patch.object(link, "send", sent.append):
                    for _ in range(20):
                        peer.transport.tick()
                assert len(sent) == tls_links.NUDGES_MAX
                while not tls_links._unanswered(peer.transport._links[2]._transport):
                    await asyncio.sleep(0.05)
                assert not peer.transport.is_sending(2), "a link that is stuck is not at work"
                peer.transport._tls._poke(2)  # as when voter 2 connects
                assert peer.counted["peer_tcp.forgotten"] == 1
                machine.ip("link set v1 up")
                await accepted.get()
            await peer.transport.aclose()
            await listening.aclose()


def seats(*disks, number=0):
    return Era(number, 1, 0, tuple(Seat(voter, incarnation) for voter, incarnation in disks))


async def test_a_disk_without_a_seat_is_not_heard_and_the_other_of_its_voter_is(peers):
    """Voter 2 has a new disk, which takes the seat of the old one later."""
    now, later = seats((1, 101), (2, 102)), seats((1, 101), (2, 202), number=1)
    one = await peers(1, eras=Eras(now))
    old, new = (Identity(peers.cluster.cluster_id_bytes, 2, disk, 1) for disk in (102, 202))
    say = [spoken(one, peers.cluster, each) for each in (old, new)]

    async def heard():
        before = len(one.heard) + sum(udp(one).values())
        udp_to(peers.cluster, 1, *(data for each in say for data in each(encode_body(BEAT))))
        await one.until(lambda: len(one.heard) + sum(udp(one).values()) == before + 2)
        found, one.heard = one.heard, []
        return [each.incarnation for each in found]

    assert await heard() == [102]
    for eras, disks in ((Eras(now, later), [102, 202]), (Eras(later), [202])):
        one.transport._seats.use(eras)
        assert await heard() == disks


async def test_links_open_and_close_with_the_seats(peers):
    three = seats((1, 101), (2, 102), (3, 103))
    one, two = await peers(1, eras=Eras(three)), await peers(2, eras=Eras(three))
    await met(one, two)
    one.transport._seats.use(Eras(seats((1, 101), (3, 103), number=1)))
    one.transport.use_seats()
    assert set(one.transport._links) == {3}
    one.transport.send(2, BEAT)
    assert one.counted["peer.no_seat"] == 1
    await two.until(lambda: two.counted["peer_tcp.connect_failed"] or not two.transport._links)
    one.transport._seats.use(Eras(three))
    one.transport.use_seats()
    one.transport.send(2, accept(20_000))
    await two.until(lambda: two.heard)
    one.transport._seats.use(Eras(seats((2, 102), (3, 103), number=1)))
    one.transport.use_seats()
    assert not one.transport._links, "who has no seat opens none"


async def test_a_voter_is_reached_where_it_says_that_it_is(peers):
    """The file of voter 1 has an address of voter 2 at which nobody is."""
    away = msgspec.structs.replace(peers.cluster.voter(2), host="127.0.0.2")
    others = [voter for voter in peers.cluster.voters if voter.id != 2]
    one = await peers(1, cluster=msgspec.structs.replace(peers.cluster, voters=(*others, away)))
    await one.until(lambda: one.counted["peer_tcp.connect_failed"])
    there = await peers(2)
    one.transport.send(2, accept(20_000))
    await met(one, there)
    one.transport.send(2, accept(20_000))
    one.transport.send(2, BEAT)
    await there.until(lambda: {type(each.message) for each in there.heard} == {Accept, Heartbeat})


async def test_votes_are_as_good_as_any_message(peers):
    one, two = await peers(1), await peers(2)
    await met(one, two)
    for slot in range(1, 101):
        one.transport.send(2, Accepted(BALLOT, slot, slot))
    await two.until(lambda: len(two.heard) == 100)
    assert [r.message.first for r in two.heard] == list(range(1, 101))


async def test_the_loop_goes_on_between_the_handshakes_of_a_crowd(monkeypatch):
    crowd, begun, passes = 40, Counter(), 0

    async def greet(_greeter, sock):
        begun[passes] += 1
        sock.close()

    monkeypatch.setattr(frame_server.TlsAcceptor, "_connect", greet)
    async with AsyncExitStack() as stack, asyncio.timeout(SOON_S):
        listening = frame_server.listening_socket("127.0.0.1", 0, "port")
        for _ in range(crowd):
            stack.enter_context(socket.create_connection(listening.getsockname()))
        stack.push_async_callback(
            frame_server.accept_tls("client", listening, None, None, print).aclose
        )
        while begun.total() < crowd:
            passes += 1
            await asyncio.sleep(0)
    assert max(begun.values()) <= crowd // 2
