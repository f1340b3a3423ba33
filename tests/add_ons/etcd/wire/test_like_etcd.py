"""The gateway against etcd's own: both are put in front of the same real etcd."""

import asyncio
import json
import shutil
import subprocess

import grpc
import pytest

from tests.add_ons.etcd.wire.raw_http import http
from tests.add_ons.etcd.wire.served import SOON_S, Stage, channel_to, staged, stub, until
from trex_paxos.etcd.rpc import Code, RpcError

ALL = '"key": "AA==", "range_end": "AA=="'
READS = [
    ("kv/range", ""),
    ("kv/range", "{" + ALL + "}"),
    (
        "kv/range",
        "{" + ALL + ', "keysOnly": true, "limit": "1", "sort_order": "DESCEND", "a": [1]}',
    ),
    ("kv/range", "{" + ALL + ', "count_only": true, "sort_target": 1, "limit": null} trailing'),
    ("kv/range", "{" + ALL + ', "revision": 99}'),
    ("kv/txn", '{"success": [{"requestRange": {"key": "YQ=="}}, {"request_txn": {}}]}'),
    ("kv/txn", '{"compare": [{"key": "YQ==", "target": "MOD", "mod_revision": 0}]}'),
    ("lease/timetolive", '{"ID": 5}'),
    ("kv/lease/revoke", '{"ID": "5"}'),
    ("kv/lease/leases", "{}"),
    ("cluster/member/list", "{}"),
    ("election/leader", '{"name": "YQ=="}'),
]
PATHS = (
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.KV/Txn",
    "/etcdserverpb.Lease/LeaseTimeToLive",
    "/etcdserverpb.Lease/LeaseRevoke",
    "/etcdserverpb.Lease/LeaseLeases",
    "/etcdserverpb.Cluster/MemberList",
    "/v3electionpb.Election/Leader",
)


@pytest.fixture
def real(tmp_path, monkeypatch):
    """An etcd on unix sockets in ``tmp_path``."""
    monkeypatch.chdir(tmp_path)
    client, peer = "unix://client:1", "unix://peer:1"
    command = [
        "etcd",
        *(f"--{name}={client}" for name in ("listen-client-urls", "advertise-client-urls")),
        *(f"--{name}={peer}" for name in ("listen-peer-urls", "initial-advertise-peer-urls")),
        f"--initial-cluster=default={peer}",
        "--heartbeat-interval=10",
        "--election-timeout=100",
    ]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
        stage = Stage()
        stage.name, stage.address, stage.file = "client:1", "unix:client:1", tmp_path / "client:1"
        yield stage
        process.kill()


def passed_on(call):
    async def handler(request, _caller):
        try:
            response = await call(request, wait_for_ready=True, timeout=SOON_S)
        except grpc.aio.AioRpcError as error:
            raise RpcError(Code(error.code().value[0]), error.details()) from None
        return response.SerializeToString()

    return handler


@pytest.mark.skipif(not shutil.which("etcd"), reason="needs etcd")
async def test_the_gateway_answers_as_that_of_etcd(real):
    await until(real.file.exists)
    async with staged() as stage, channel_to(real) as channel:
        await asyncio.wait_for(channel.channel_ready(), SOON_S)
        stage.handlers |= {path: passed_on(stub(channel, path)) for path in PATHS}
        async with http(stage) as ours, http(real) as theirs:
            for body in (b'{"key": "YQ==", "value": "+/8="}', b'{"key": "Yg=="}'):
                assert (await theirs.ask("/v3/kv/put", body))[0] == 200
            for path, body in READS:
                both = [await each.ask(f"/v3/{path}", body.encode()) for each in (ours, theirs)]
                assert json.dumps(both[0]) == json.dumps(both[1])
