"""Accepting connections: a server that stops closes each of them, however new it is."""

from __future__ import annotations

import asyncio
import errno
import os
import socket
import ssl
from collections import Counter
from contextlib import ExitStack, asynccontextmanager
from functools import partial

import anyio
import pytest

from tests.helpers.credentials import papers
from tests.helpers.waiting import until_async
from tests.listeners.backbone import Backbone, make_cluster
from tests.listeners.source.test_relay import relaying, trusting
from tests.voters.archive.scenes import CONFIG, scene
from tests.voters.here import SOON_S, some_cluster
from trex_paxos.core.wire.frames import Channel
from trex_paxos.listeners.sql.unix_socket import serve_sql
from trex_paxos.runtime.http import connection
from trex_paxos.runtime.http.credentials import Tls
from trex_paxos.runtime.http.server import serving
from trex_paxos.runtime.identity.credentials import other_end
from trex_paxos.runtime.net import acceptor
from trex_paxos.runtime.net.sockets import server_socket
from trex_paxos.runtime.output.logs import event_of
from trex_paxos.voters.net import frame_server
from trex_paxos.voters.net.frame_server import FrameConnection, FrameServer, accept_tls

PASSES = 12
"""After so many passes of the loop, each server here has finished with a new connection."""
CLOSING_PASSES = 10
"""So many passes of the loop may lie between the stop and the end of a connection."""
HERE = "127.0.0.1"


@asynccontextmanager
async def voter_port(_folder):
    with some_cluster() as cluster:
        limits = {"connections_max": 8, "body_bytes_max": 100, "write_bytes_max": 100}
        context = papers(cluster, "voter-1").server
        server = FrameServer(
            "test", cluster.cluster_id_bytes, Channel.PEER, context, Counter().update, **limits
        )
        server.connection = lambda: FrameConnection(server)
        server.identify = lambda session: other_end(session, papers(cluster))
        await server.listen(HERE, cluster.voter(1).peer_port, "peer_port")
        yield (HERE, cluster.voter(1).peer_port), papers(cluster).client
        await server.aclose()


@asynccontextmanager
async def archive(folder):
    async with scene(folder) as stage:
        yield (HERE, stage.port), papers(CONFIG, "listener").client


@asynccontextmanager
async def relay(_folder):
    backbone = Backbone(make_cluster())
    async with relaying(backbone, trusting(backbone), Counter()) as made:
        port = int(made.address.rpartition(":")[2])
        yield (HERE, port), papers(backbone.cluster, "listener").client
    backbone.close()


async def unasked(_request, _receive=None, _send=None):
    raise AssertionError("no client here sends a request")


@asynccontextmanager
async def http(_folder):
    sock = server_socket(HERE, 0, 8)
    async with serving(unasked, sock):
        yield sock.getsockname(), None


@asynccontextmanager
async def https(_folder):
    sock = server_socket(HERE, 0, 8)
    async with serving(unasked, sock, Tls(papers(CONFIG, "listener"), None)):
        yield sock.getsockname(), papers(CONFIG).client


@asynccontextmanager
async def sql(folder):
    async with anyio.create_task_group() as tasks:
        yield str(await tasks.start(serve_sql, folder / "sql.sock", unasked)), None
        tasks.cancel_scope.cancel()


def connected(address, context):
    sock = socket.socket(socket.AF_UNIX if isinstance(address, str) else socket.AF_INET)
    sock.connect(address)
    sock.setblocking(False)
    return context.wrap_socket(sock, do_handshake_on_connect=False) if context else sock


def has_ended(client):
    """Also takes the next step of the client's handshake."""
    try:
        return not client.recv(1)
    except BlockingIOError, ssl.SSLWantReadError:
        return False
    except OSError:
        return True


@pytest.fixture
def accepted(monkeypatch):
    """The sockets that were accepted. They are kept, or the garbage collector would close them."""
    kept, accept = [], socket.socket.accept

    def keep(listening):
        sock, address = accept(listening)
        kept.append(sock)
        return sock, address

    monkeypatch.setattr(socket.socket, "accept", keep)
    return kept


async def let_pass(passes):
    for _ in range(passes):
        await asyncio.sleep(0)


async def still_open(accepted):
    await let_pass(CLOSING_PASSES)
    return [sock for sock in accepted if sock.fileno() >= 0]


until = partial(until_async, within_s=SOON_S, every_s=0)


@pytest.mark.parametrize("server", [voter_port, archive, relay, http, https, sql])
async def test_no_connection_outlives_its_server(server, tmp_path_factory, accepted):
    for passes in range(PASSES):
        async with server(tmp_path_factory.mktemp("s")) as (address, context):
            client = connected(address, context)
            for _ in range(passes):
                assert not has_ended(client)
                await asyncio.sleep(0)
        with client:
            assert not await still_open(accepted), f"after {passes} passes"
    assert len(accepted) > PASSES // 2


async def test_a_relay_sends_small_answers_at_once(accepted):
    async with relay(None) as (address, _):
        with connected(address, None):
            await until(lambda: accepted)
            assert accepted[0].getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)


@pytest.mark.parametrize("passes", range(5))
async def test_http_that_is_cancelled_while_it_stops_closes_its_connections(passes, accepted):
    sock, stop = server_socket(HERE, 0, 8), asyncio.Event()

    async def serve():
        async with serving(unasked, sock):
            await stop.wait()

    task = asyncio.create_task(serve())
    with connected(sock.getsockname(), None):
        await until(lambda: accepted)
        assert await still_open(accepted)
        stop.set()
        await let_pass(passes)
        task.cancel()
        await asyncio.wait([task])
        assert not await still_open(accepted)


async def test_a_server_that_stops_leaves_a_crowd_to_its_successor(accepted):
    with ExitStack() as stack:
        async with http(None) as (address, _):
            for _ in range(8):
                stack.enter_context(connected(address, None))
            await until(lambda: accepted)
    assert len(accepted) <= 2


async def test_a_crowd_does_not_exceed_the_limit_of_http_connections(accepted, monkeypatch):
    """Also if all of them get their protocol in one pass, as after their TLS handshakes."""

    async def no_pause(_acceptor):
        pass

    monkeypatch.setattr(acceptor.Acceptor, "pause", no_pause)
    monkeypatch.setattr(connection, "CONNECTIONS_MAX", 2)
    with ExitStack() as stack:
        async with http(None) as (address, _):
            for _ in range(8):
                stack.enter_context(connected(address, None))
            await until(lambda: len(accepted) == 8)
            assert len(await still_open(accepted)) == 2


@pytest.mark.parametrize("error", [MemoryError(), OSError(errno.EMFILE, os.strerror(errno.EMFILE))])
async def test_a_lack_of_memory_or_descriptors_is_logged_once_and_passes(
    error, accepted, monkeypatch, caplog
):
    errors, accept = [error] * 3, socket.socket.accept

    def failing(listening):
        if errors:
            raise errors.pop()
        return accept(listening)

    monkeypatch.setattr(socket.socket, "accept", failing)
    monkeypatch.setattr(acceptor, "ACCEPT_AGAIN_S", 0)
    async with http(None) as (address, _):
        with connected(address, None):
            await until(lambda: accepted)
    assert [event_of(record) for record in caplog.records] == ["connection.accept.failed"]


@asynccontextmanager
async def greeting():
    """A voter's port; what it counts comes in a queue."""
    listening, counted = server_socket(HERE, 0, 8), asyncio.Queue()
    context = papers(CONFIG, "listener").server
    greeter = accept_tls("port", listening, context, asyncio.Protocol, counted.put_nowait)
    try:
        async with asyncio.timeout(SOON_S):
            yield listening.getsockname(), counted, greeter
    finally:
        await greeter.aclose()
    assert counted.empty()


async def test_the_oldest_handshakes_make_room_for_new_ones(monkeypatch):
    monkeypatch.setattr(frame_server, "GREETINGS_MAX", 1)
    monkeypatch.setattr(acceptor, "HANDSHAKE_S", 2 * SOON_S)
    with ExitStack() as stack:
        async with greeting() as (address, counted, greeter):
            *old, new = (stack.enter_context(connected(address, None)) for _ in range(3))
            for client in old:
                assert await counted.get() == "port.too_many_greetings"
                assert len(greeter.new) == 1
                await anyio.wait_readable(client)
                assert has_ended(client)
            assert not has_ended(new)


async def test_a_handshake_that_does_not_end_in_time_is_closed(monkeypatch):
    monkeypatch.setattr(acceptor, "HANDSHAKE_S", 0.01)
    async with greeting() as (address, counted, _):
        with connected(address, None) as client:
            assert await counted.get() == "port.tls_unfinished"
            await anyio.wait_readable(client)
            assert has_ended(client)


async def test_accepting_may_be_cancelled_as_a_connection_comes():
    """With ``loop.sock_accept`` the callback fails, which ends this test."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setblocking(False)
        task = asyncio.create_task(acceptor.accept(server))
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        with socket.create_connection(server.getsockname()):
            asyncio.get_running_loop().call_soon(task.cancel)
            with pytest.raises(asyncio.CancelledError):
                await task
            again = await acceptor.accept(server)
            assert again.getblocking() is False
            again.close()
