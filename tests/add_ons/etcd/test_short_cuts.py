"""A get that is answered at once is answered as its handler would, and to the same callers."""

from __future__ import annotations

import socket
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
from hyperframe import frame as frames

from tests.add_ons.etcd.here import URL, open_here
from tests.add_ons.etcd.wire.served import RANGE, framed, raw, until
from trex_paxos.core.access import Grant
from trex_paxos.etcd.rpc import AT_ONCE_BYTES_MAX, Code, RpcCaller, RpcError
from trex_paxos.etcd.wire.messages import RangeRequest, RangeResponse
from trex_paxos.etcd.wire.port import serving

CALLER = RpcCaller(None, URL)


@pytest.fixture
async def here():
    async with open_here() as opened:
        await opened.put(b"a", b"1")
        await opened.keyspace.linearizable()
        yield opened


@asynccontextmanager
async def served(here, window=None):
    """A client, and a port that counts the calls which reach the handler."""
    sock = socket.create_server(("127.0.0.1", 0))
    port = SimpleNamespace(
        name=sock.getsockname(), opened=0, admit=lambda: None, led=True, ended=[]
    )

    def handler(*arguments):
        port.opened += 1
        return here.handlers[RANGE](*arguments)

    async with (
        serving(
            {RANGE: handler},
            sock,
            None,
            lambda _: port.admit(),
            has_leader=lambda: port.led,
            ended=lambda _, status, __: port.ended.append(status.code),
            short_cuts=here.endpoint.short_cuts,
        ),
        raw(port, window=window) as client,
    ):
        yield port, client


async def test_only_a_plain_serializable_get_of_a_small_value_has_a_short_cut(here):
    lease = (await here.call("LeaseGrant", TTL=600)).ID
    await here.call("Put", key=b"k" * 1000, value=bytes(4096), lease=lease)
    await here.put(b"large", "€".encode() * 4096)
    await here.keyspace.linearizable()
    for fields, is_short in (
        ({"key": b"a"}, True),
        ({"key": b"k" * 1000}, True),
        ({"key": b"missing"}, True),
        ({"key": b"trex/revoked"}, True),
        ({"key": b"large"}, False),
        ({"key": b""}, False),
        ({"key": b"a", "serializable": False}, False),
        ({"key": b"a", "serializable": False, "keys_only": True}, False),
        ({"key": b"a", "keys_only": True}, False),
        ({"key": b"a", "range_end": b"z"}, False),
        ({"key": b"a", "revision": 1}, False),
    ):
        request = RangeRequest(**{"serializable": True} | fields)
        response = here.endpoint.short_cuts[RANGE](request, CALLER)
        assert (response is not None) is is_short, fields
        if is_short:
            assert response == await here.handlers[RANGE](request, CALLER)
            assert len(response) <= AT_ONCE_BYTES_MAX


async def test_it_waits_for_a_write_that_this_endpoint_has_answered(here):
    request = RangeRequest(key=b"a", serializable=True)
    here.keyspace._written = here.listener.applied + 1000
    assert here.endpoint.short_cuts[RANGE](request, CALLER) is None


async def test_it_keeps_to_the_guard_the_limit_on_reading_and_the_headers(here):
    def refuse():
        raise RpcError(Code.PERMISSION_DENIED, "revoked")

    get = {"key": b"a", "serializable": True}
    async with served(here) as (port, client):
        assert await client.ask({"grpc-timeout": "60S"}, **get) == (0, "")
        assert RangeResponse.FromString(client.data[1][5:]).kvs[0].value == b"1"
        assert (port.opened, port.ended) == (0, [Code.OK])
        for more, code in (
            ({"grpc-timeout": "soon"}, 13),
            ({"grpc-encoding": "gzip"}, 12),
            ({":method": "GET"}, 3),
        ):
            assert (await client.ask(more, **get))[0] == code
        port.led = False
        assert await client.ask({"hasleader": "true"}, **get) == (14, "etcdserver: no leader")
        port.admit = lambda: Grant("look", "reader", (), ("b/",))
        assert await client.ask(**get) == (7, "etcdserver: permission denied")
        port.admit = refuse
        assert await client.ask(**get) == (7, "revoked")
        assert list(client.data) == [1] and len(port.ended) == 7


async def test_it_keeps_to_the_windows(here):
    async with served(here, window=0) as (port, client):
        stream = client.call(RANGE, framed(RangeRequest(key=b"a", serializable=True)))
        await until(lambda: port.opened)
        await client.settled()
        assert not client.data
        client.send(frames.WindowUpdateFrame(stream, 1000))
        assert await client.status(stream) == (0, "")
