"""Connecting with TLS on a machine so busy that the server answers between two turns of a loop."""

from __future__ import annotations

import asyncio
import socket
import ssl
from contextlib import suppress

import pytest
from msgspec.structs import replace

from tests.helpers.credentials import papers
from tests.listeners.backbone import make_cluster
from trex_paxos.client.driver.connection import _link_to
from trex_paxos.runtime.net.catchup_client import connect_checked

CLUSTER = make_cluster()


@pytest.fixture(params=[False, True], ids=["asyncio", "uvloop"])
def anyio_backend(request):
    return "asyncio", {"use_uvloop": request.param}


async def as_listener(place, held):
    await connect_checked(*place, held, str, 60)


async def as_client(place, held):
    entry = replace(CLUSTER.voters[0], host=place[0], client_port=place[1])
    await _link_to(entry, CLUSTER.cluster_id_bytes, held, 60)


@pytest.mark.parametrize("connect", [as_listener, as_client])
async def test_giving_up_as_the_server_answers_leaves_nothing_in_the_log(connect, monkeypatch):
    loop, logged = asyncio.get_running_loop(), []
    usual = loop.get_exception_handler()
    loop.set_exception_handler(lambda _, context: logged.append(context["message"]))
    held, hello, answer = papers(CLUSTER, "listener"), ssl.MemoryBIO(), ssl.MemoryBIO()
    server = held.server.wrap_bio(hello, answer, server_side=True)
    wrap_bio, accepted = held.client.wrap_bio, []

    def answered_at_once(incoming, outgoing, **more):
        session = wrap_bio(incoming, outgoing, **more)
        with suppress(ssl.SSLWantReadError):
            session.do_handshake()
        hello.write(outgoing.read())
        with suppress(ssl.SSLWantReadError):
            server.do_handshake()
        accepted.append(listening.accept()[0])
        accepted[0].sendall(answer.read())
        connecting.cancel()
        return session

    monkeypatch.setattr(held.client, "wrap_bio", answered_at_once)
    with socket.create_server(("127.0.0.1", 0)) as listening:
        connecting = loop.create_task(connect(listening.getsockname(), held))
        await asyncio.wait([connecting])
    with accepted[0] as end, suppress(ConnectionResetError):
        end.setblocking(False)
        while await loop.sock_recv(end, 4096):  # until the client has closed its socket
            pass
    loop.set_exception_handler(usual)
    assert connecting.cancelled()
    assert not logged
