"""A connection that has just ended causes no exception and no log line, on either event loop."""

import asyncio
import socket
import struct
from collections import Counter

import pytest

from tests.helpers.credentials import papers
from tests.listeners.backbone import make_cluster
from tests.voters.here import SOON_S
from trex_paxos.core.wire.frames import Channel
from trex_paxos.runtime.identity.credentials import other_end
from trex_paxos.runtime.net.keepalive import keep_alive
from trex_paxos.voters.net import links
from trex_paxos.voters.net.frame_server import FrameConnection, FrameServer

CLUSTER = make_cluster()


@pytest.mark.parametrize("reset", [False, True])
@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_a_connection_may_be_used_until_its_end_is_reported(loop, reset, caplog):
    async def main():
        running, counted = asyncio.get_running_loop(), Counter()
        context = papers(CLUSTER, "voter-1").server
        limits = {"connections_max": 8, "body_bytes_max": 99, "write_bytes_max": 99}
        server = FrameServer(
            "test", CLUSTER.cluster_id_bytes, Channel.CLIENT, context, counted.update, **limits
        )
        server.identify = lambda session: other_end(session, papers(CLUSTER))
        listening = await running.create_server(
            lambda: FrameConnection(server), "127.0.0.1", 0, ssl=context
        )
        async with listening, asyncio.timeout(SOON_S):
            client, _ = await running.create_connection(
                asyncio.Protocol,
                *listening.sockets[0].getsockname(),
                ssl=papers(CLUSTER, "admin").client,
            )
            while not server.connections:
                await asyncio.sleep(0)
            (connection,) = server.connections
            if reset:
                linger = (socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                client.get_extra_info("socket").setsockopt(*linger)
            (client if reset else connection.transport).abort()
            while connection.open:
                for _ in range(1 if reset else 10):
                    connection.write(b"late")
                keep_alive(connection.transport)
                assert not links._unanswered(connection.transport)
                await asyncio.sleep(0)
            client.abort()
            await asyncio.sleep(0)

    pytest.importorskip(loop).run(main())
    assert not caplog.records


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_the_socket_of_an_aborted_connection_may_be_asked(loop):
    """With uvloop it is closed at once, and then raises ``ValueError`` instead of ``OSError``."""

    async def main():
        with socket.create_server(("127.0.0.1", 0)) as server:
            running = asyncio.get_running_loop()
            transport, _ = await running.create_connection(asyncio.Protocol, *server.getsockname())
            keep_alive(transport)
            transport.abort()
            for _ in range(3):
                keep_alive(transport)
                assert not links._unanswered(transport)
                await asyncio.sleep(0)

    pytest.importorskip(loop).run(main())
