"""A client's connection delivers every reply that arrived before it ended."""

from __future__ import annotations

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor
from threading import Event

from tests.helpers.credentials import papers
from tests.voters.archive.scenes import CONFIG, WHO
from tests.voters.storage.journals import CLUSTER
from trex_paxos.client.driver.connection import _Link
from trex_paxos.core.wire.frames import Channel, Framer
from trex_paxos.core.wire.messages import Answer


async def test_a_large_reply_just_before_the_end_is_not_lost(monkeypatch):
    monkeypatch.setattr(
        "trex_paxos.client.driver.connection.keep_alive", lambda _: None
    )  # it is for TCP
    answer, link, connected = Answer(1, 1, bytes(250_000)), _Link(CLUSTER), Event()
    here, there = socket.socketpair()
    there.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 20)
    there.settimeout(60)
    server, client = papers(CONFIG, "voter-1").server, papers(CONFIG, "admin").client

    def serve():
        with server.wrap_socket(there, server_side=True) as tls:
            tls.sendall(Framer(WHO, Channel.CLIENT).frame(Answer(0, 0, b"")))
            assert connected.wait(60)
            tls.sendall(Framer(WHO, Channel.CLIENT).frame(answer))

    with ThreadPoolExecutor() as pool:
        served = pool.submit(serve)
        await asyncio.get_running_loop().create_connection(
            lambda: link, sock=here, ssl=client, server_hostname="voter"
        )
        while not await link.receive():
            pass
        connected.set()
        served.result()  # the loop reads nothing until the connection has ended
    while not (replies := await link.receive()):
        pass
    link.close()
    assert replies == [answer]
