"""A voter's handling of requests and reports from listeners of a copy of its cluster."""

from __future__ import annotations

import asyncio
import socket
from collections import Counter

from tests.helpers.credentials import papers, stream_ring
from tests.voters.here import SOON_S, some_cluster
from trex_paxos.core.cluster import address_mark
from trex_paxos.core.wire.address_marks import Marks
from trex_paxos.core.wire.crypto import Sealer
from trex_paxos.core.wire.frames import Channel, Identity, encode_body
from trex_paxos.core.wire.messages import ListenerReport, RepairRequest
from trex_paxos.voters.net.address_book import AddressBook, seat_of
from trex_paxos.voters.net.peers import Transport


async def test_a_voter_repairs_nothing_for_listeners_of_a_copy_and_does_not_list_them():
    heard, counted, last = [], Counter(), asyncio.Event()

    def on_input():
        for each in transport.drain_repairs(16, 16):
            heard.extend(each)
        if any(message == wanted("last") for message in heard):
            last.set()

    def wanted(name):
        return RepairRequest(name, 1, 1, 1)

    with some_cluster() as cluster, socket.socket(type=socket.SOCK_DGRAM) as sender:
        sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton("127.0.0.1"))
        me, who = Identity(cluster.cluster_id_bytes, 1, 1, 1), Identity(cluster.cluster_id_bytes)
        transport = Transport(
            me,
            cluster,
            AddressBook(cluster, seat_of(cluster.voter(1), 1), None),
            papers(cluster, "voter-1"),
            lambda name: counted.update([name]),
            on_input,
            lambda _voter: None,
            on_input,
        )
        await transport.bind()
        report = ListenerReport("a", 1, 1, 1, 1, 0, True, 0, 0, 0, 0, 1, "1", stream_epochs=(1,))
        own = address_mark(cluster)
        try:
            for mark, message in (
                (own + 1, wanted("copy")),
                (own + 1, report),
                (own, report),
                (0, wanted("of an older version")),
                (own, wanted("last")),
            ):
                key = stream_ring(cluster).first
                sealer = Sealer(Channel.STREAM, who, key, mark.to_bytes(5, "big")[1:], Marks(mark))
                (data,) = sealer.datagrams(encode_body(message))
                sender.sendto(data, (cluster.stream.group, cluster.stream.repair_port))
            async with asyncio.timeout(SOON_S):
                await last.wait()
        finally:
            await transport.aclose()
    assert set(heard) == {
        wanted("of an older version"),
        wanted("last"),
        report,
    }
    assert counted["repair.dropped.copy"] == 2
