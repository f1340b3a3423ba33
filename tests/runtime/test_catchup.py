"""The shared catch-up client and server loop, against each other over TLS on this machine."""

from __future__ import annotations

import asyncio
import errno
import socket
from contextlib import aclosing, asynccontextmanager

import pytest

from tests.helpers.credentials import papers
from tests.listeners.backbone import make_cluster
from tests.voters.here import SOON_S
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.wire.frames import (
    Channel,
    FrameError,
    Identity,
    decode_catchup,
    encode_body,
    frame,
)
from trex_paxos.core.wire.messages import AskOther, CatchupRequest
from trex_paxos.runtime.net.acceptor import HandshakeLimits, TlsAcceptor
from trex_paxos.runtime.net.catchup_client import CatchupLink
from trex_paxos.runtime.net.catchup_requests import request_reader
from trex_paxos.runtime.net.catchup_server import serve_connection
from trex_paxos.runtime.net.gate import Gate
from trex_paxos.runtime.net.sockets import server_socket
from trex_paxos.version import VERSION

CLUSTER = make_cluster()
WHO = Identity(CLUSTER.cluster_id_bytes)
HERE = "127.0.0.1"
REQUEST = CatchupRequest("test", 7)


def framed(reason):
    return frame(WHO, Channel.CATCHUP, encode_body(AskOther(0, reason)))


class Service:
    """Answers with the number of the requested slot, and records what the loop reports."""

    def __init__(self):
        self.admits = True
        self.timeout_s = SOON_S
        self.reply = lambda request: framed(str(request.first))
        self.events = []
        self.ended = asyncio.Event()

    async def admit(self, session):
        assert not session.has_asked
        if not self.admits:
            session.writer.write(framed("full"))
        return self.admits

    def request_timeout_s(self, _session):
        return self.timeout_s

    async def answer(self, session, request):
        assert session.has_asked
        session.writer.write(self.reply(request))
        return True

    def release(self, session):
        self.events.append(f"released {session.holder.grant.role}")

    def count(self, name):
        self.events.append(name)

    def io_failed(self, error):
        self.events.append(error.errno)

    async def serve(self, reader, writer):
        await serve_connection(
            self, WHO.cluster_id, Gate(papers(CLUSTER, "voter-1")), reader, writer, graceful=True
        )
        self.ended.set()

    async def link(self, *before, check=lambda _holder: ""):
        own = papers(CLUSTER, "listener")
        return await CatchupLink.open((*before, self.place), own, WHO, check)


@asynccontextmanager
async def serving():
    service, sock = Service(), server_socket(HERE, 0, 8)
    service.place = sock.getsockname()
    acceptor = TlsAcceptor(
        sock,
        lambda: asyncio.StreamReaderProtocol(request_reader(), service.serve),
        papers(CLUSTER, "voter-1").server,
        HandshakeLimits(1000),
        lambda _name: None,
    )
    try:
        async with asyncio.timeout(SOON_S):
            yield service
            await service.ended.wait()
    finally:
        await acceptor.aclose()


async def reason_of(link, request=REQUEST, **options):
    return decode_catchup((await link.ask(request, SOON_S, **options)).body).reason


async def test_one_connection_answers_request_after_request():
    sizes = []
    async with serving() as service, aclosing(await service.link()) as link:
        assert link.holder.grant.name == "voter-1"
        for slot in (1, 2):
            request = CatchupRequest("test", slot)
            assert await reason_of(link, request, on_read=sizes.append) == str(slot)
    assert sum(sizes) == 2 * len(framed("1"))
    assert service.events.count("released listener") == 1


async def test_the_next_address_is_tried_when_one_refuses():
    with socket.socket() as closed:
        closed.bind((HERE, 0))
        async with serving() as service, aclosing(await service.link(closed.getsockname())) as link:
            assert await reason_of(link) == "7"


async def test_a_certificate_that_the_check_rejects_gets_no_connection():
    async with serving() as service:
        with pytest.raises(ConfigError, match="not voter-1"):
            await service.link(check=lambda holder: f"not {holder.grant.name}")
        service.ended.set()  # the server may not have finished its handshake


async def test_a_refusal_is_read_although_the_server_has_closed_the_connection():
    async with serving() as service:
        service.admits = False
        async with aclosing(await service.link()) as link:
            await service.ended.wait()
            assert await reason_of(link) == "full"
            with pytest.raises(ConnectionError, match="closed the connection"):
                await reason_of(link)
    assert service.events == ["released listener"]


async def test_after_an_abort_an_answer_that_has_arrived_is_not_returned():
    async with serving() as service:
        service.admits = False
        async with aclosing(await service.link()) as link:
            await service.ended.wait()
            link.abort()
            with pytest.raises(ConnectionError):
                await reason_of(link)


async def test_a_request_has_the_version_of_its_sender():
    async with serving() as service, aclosing(await service.link()) as link:
        service.reply = lambda request: framed(request.sender_version)
        assert await reason_of(link) == VERSION


async def test_two_answers_to_one_request_are_an_error():
    async with serving() as service, aclosing(await service.link()) as link:
        service.reply = lambda _request: 2 * framed("twice")
        with pytest.raises(FrameError):
            await reason_of(link)


async def test_a_request_without_an_answer_times_out():
    async with serving() as service, aclosing(await service.link()) as link:
        service.reply = lambda _request: b""
        with pytest.raises(TimeoutError):
            await link.ask(REQUEST, 0.01)


async def test_a_client_that_sends_no_request_is_counted_and_closed():
    async with serving() as service:
        service.timeout_s = 0.01
        async with aclosing(await service.link()):
            await service.ended.wait()
    assert service.events == ["released listener", "too_slow"]


@pytest.mark.parametrize(
    ("error", "event"),
    [
        (FrameError("body"), "garbage.body"),
        (ConnectionResetError(), "broken"),
        (OSError(errno.EIO, "I/O error"), errno.EIO),
    ],
)
async def test_an_error_ends_the_session_and_is_reported_by_its_kind(error, event):
    def fail(_request):
        raise error

    async with serving() as service, aclosing(await service.link()) as link:
        service.reply = fail
        with pytest.raises(ConnectionError):
            await reason_of(link)
    assert service.events == ["released listener", event]
