"""One socket for both protocols: TCP or unix, with or without TLS, on either event loop."""

import asyncio
import shutil
import socket
import tempfile

import anyio
import pytest

from tests.add_ons.etcd.wire.raw_http import http
from tests.add_ons.etcd.wire.served import PREFACE, Raw, connected, raw, staged, until
from tests.helpers.credentials import papers
from tests.listeners.backbone import make_cluster
from trex_paxos.etcd.wire import port
from trex_paxos.etcd.wire.messages import RangeResponse
from trex_paxos.runtime.http.credentials import Tls
from trex_paxos.runtime.identity.credentials import Credentials, other_end


@pytest.fixture(params=[False, True], ids=["asyncio", "uvloop"])
def anyio_backend(request):
    return "asyncio", {"use_uvloop": request.param}


async def test_a_unix_socket_serves_both():
    with tempfile.TemporaryDirectory() as folder:
        sock = socket.create_server(f"{folder}/s", family=socket.AF_UNIX)
        async with staged(sock) as stage, raw(stage) as grpc, http(stage) as json:
            assert await grpc.ask() == (0, "")
            assert RangeResponse.FromString(grpc.data[1][5:]).kvs[0].value.decode() == stage.address
            assert (await json.ask("/v3/kv/range"))[0] == 200


async def test_with_tls_both_see_the_certificate_and_each_gets_its_protocol():
    cluster = make_cluster()
    mine, theirs = (
        Credentials(each.folder, cluster.cluster_id_bytes)
        for each in (papers(cluster, "listener"), papers(cluster))
    )
    async with staged(tls=Tls(mine, None)) as stage:
        theirs.client.set_alpn_protocols(["http/1.1", "h2"])  # as a proxy may
        async with raw(stage, theirs.client, window=1 << 30) as grpc:
            assert await grpc.ask() == await grpc.ask(limit=3 << 20) == (0, "")
            assert b"https://localhost" in grpc.data[1]
            theirs.client.set_alpn_protocols(["http/1.1"])
            async with http(stage, theirs.client) as json:
                assert (await json.ask("/v3/kv/range"))[0] == 200
                sessions = {visitor.is_grpc: visitor.session for visitor in stage.visitors}
                assert sessions[True].selected_alpn_protocol() == "h2"
                assert sessions[False].selected_alpn_protocol() == "http/1.1"
                for session in sessions.values():
                    assert other_end(session, mine) == theirs.holder


async def test_the_first_bytes_may_come_one_by_one():
    async with staged() as stage, connected(stage) as ends, raw(stage) as other:
        client = Raw(*ends)
        for byte in PREFACE + b"\0\0\0\4\0\0\0\0\0":
            client.writer.write(bytes([byte]))
            await other.settled()
        assert await client.ask() == (0, "")


async def test_silent_connections_are_limited_in_number_and_time(monkeypatch):
    monkeypatch.setattr(port, "SILENT_MAX", 1)
    monkeypatch.setattr(port, "IDLE_S", 3600)
    async with staged() as stage, raw(stage) as client:
        await client.settled()
        async with connected(stage) as (one, _), connected(stage) as (two, _):
            reads = [asyncio.create_task(each.read()) for each in (one, two)]
            await until(lambda: any(each.done() for each in reads))
            monkeypatch.setattr(port, "IDLE_S", 0.01)
            async with connected(stage) as (three, _):
                assert await asyncio.gather(three.read(), *reads) == [b""] * 3
        assert await client.ask() == (0, "")


@pytest.mark.skipif(not shutil.which("etcdctl"), reason="needs etcdctl")
async def test_etcdctl_is_answered():
    async with staged() as stage:
        command = [
            "etcdctl",
            "--endpoints",
            stage.address,
            "--dial-timeout=60s",
            "--command-timeout=60s",
        ]
        done = await anyio.run_process([*command, "get", "a"])
        assert done.stdout.decode() == f"a\nhttp://{stage.address}\n"
        done = await anyio.run_process([*command, "del", "a"], check=False)
        assert b"code = Unimplemented" in done.stderr
