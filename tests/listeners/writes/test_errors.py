"""The manual's tables "When a write fails", for both ports, against what the log has."""

from __future__ import annotations

import asyncio
import base64
import json

import pytest

from tests.add_ons.etcd.here import endpoint_of
from tests.add_ons.etcd.lagging import late_outcome
from tests.add_ons.etcd.wire.raw_http import http
from tests.add_ons.etcd.wire.served import staged
from tests.listeners.writes.answers import table_of
from tests.listeners.writes.served import PATIENT_S, answers_withheld
from trex_paxos.etcd.rpc import Code, RpcError
from trex_paxos.etcd.store import errors, ranges
from trex_paxos.etcd.wire import calls
from trex_paxos.etcd.wire.messages import METHODS
from trex_paxos.listeners.writes import orders, sender

pytestmark = pytest.mark.anyio


async def logged(client, listener, since):
    """The keys that the log has changed after ``since``, up to a write that is made now."""
    await client.put("last", "")
    await listener.barrier(PATIENT_S)
    changes = listener.changes(since)
    return {change.key for each in iter(changes.take, None) for change in each.changes}


def b64(text):
    return base64.b64encode(text.encode()).decode()


async def test_the_errors_of_etcds_port(cluster, client, monkeypatch):
    monkeypatch.setattr(calls, "AGAIN_S", 0.01)
    answers = {}

    async def put(key, path="kv/put", headers=(), body=None, **more):
        data = json.dumps(body or {"key": b64(key), **more}).encode()
        async with http(stage) as caller:
            answers[key] = await caller.ask(f"/v3/{path}", data, headers)

    async def txn(key, **read):
        steps = [{"request_put": {"key": b64(key)}}, {"request_range": {"key": b64(key), **read}}]
        await put(key, "kv/txn", body={"success": steps})

    async def interrupted(key, interrupt):
        with late_outcome(here) as (came, _):
            putting = asyncio.create_task(put(key))
            await came.wait()
            interrupt()
            await putting

    async def unanswered(*arguments):
        await write(*arguments)
        raise errors.timed_out()

    def shed():
        (call,) = (each for each in stage.board.open if each.status is None)
        stage.board.received.hold(call, calls.RECEIVED_BYTES_MAX + 1)

    def pass_deadline():
        (call,) = (each for each in stage.board.open if each.status is None)
        call.end(RpcError(Code.DEADLINE_EXCEEDED, "context deadline exceeded"))

    async with endpoint_of(cluster) as here, staged() as stage:
        stage.handlers |= here.handlers
        since, write = await here.listener.barrier(PATIENT_S), here.keyspace.write
        await put("invalid", ignore_value=True)
        await put("encoded", headers=[("content-encoding", "gzip")])
        await put("no lease", lease=12345)
        await put("large", value="A" * 2_800_000)
        await put("unserved", "auth/user/add")
        await put("not leader", "election/proclaim", body={"leader": {"key": b64("not leader")}})
        await txn("future", revision=1 << 40)
        stage.has_leader = False
        await put("no leader", headers=[("grpc-metadata-hasleader", "true")])
        await interrupted("done: shed", shed)
        await interrupted("done: revoked", lambda: setattr(stage, "refusal", errors.denied()))
        await put("revoked")
        stage.refusal = None
        await interrupted("done: late", pass_deadline)
        with monkeypatch.context() as patch:
            patch.setattr(here.keyspace, "write", unanswered)
            await put("done: unanswered")
        with monkeypatch.context() as patch:
            patch.setattr(ranges, "RESPONSE_BYTES_MAX", 1)
            await txn("done: long response")
        with monkeypatch.context() as patch:
            patch.setattr(stage.board.queued, "_limit", 1)
            await put("done: response dropped")
        keys = await logged(client, here.listener, since)

    table, used = table_of("add-ons/etcd.md"), set()
    for key, (status, answer) in answers.items():
        name = f"`{Code(answer['code']).name.title().replace('_', '')}`"
        row = next(
            row
            for row in table
            if (row[0] == "any" or name in row[0]) and row[2].strip("`") in answer["message"]
        )
        used.add(table.index(row))
        assert not row[1] or str(status) in row[1], key
        assert (key in keys) == (row[3] == "may be done") == key.startswith("done"), (key, answer)
    assert len(used) == len(table)


def test_each_call_of_etcd_is_known_to_write_or_not():
    served = (path for path, method in METHODS.items() if "Unserved" not in repr(method.request))
    others = {path.rpartition("/")[2] for path in served if not calls.WRITES.fullmatch(path)}
    assert " ".join(sorted(others)) == (
        "Alarm AuthStatus Authenticate Check Defragment Leader LeaseKeepAlive LeaseLeases "
        "LeaseTimeToLive MemberList Observe Range Snapshot Status Watch"
    )


async def test_the_errors_of_the_http_service(web, client, monkeypatch):
    since, answers = await web.listener.barrier(PATIENT_S), {}

    async def put(key, query="", body=b"", **headers):
        answers[key] = (await web.put(f"config/{key}{query}", body, **headers)).status

    def broken(*_):
        raise KeyError

    async def not_ready(_wait_s):
        raise sender.ListenerStoppedError

    await put("invalid", "?lease=x")
    await put("part", content_range="bytes 0-0/2")
    await put("trex/own")
    await put("no-lease", "?lease=12345")
    await put("unmet", if_match="*")
    await put("large", body=bytes((1 << 20) + 1))
    await put("encoded", content_encoding="gzip")
    with monkeypatch.context() as patch:
        patch.setattr(web.watch, "ready", not_ready)
        await put("stopped")
    with monkeypatch.context() as patch:
        patch.setattr(orders, "decode_result", broken)
        await put("done-failed")
    async with answers_withheld(monkeypatch):
        while answers.get("done-unknown", 503) == 503:  # a busy machine may not send it in time
            await put("done-unknown", "?wait=50ms")
    assert list(answers.values()) == [400, 400, 403, 404, 412, 413, 415, 503, 500, 504]
    keys, table = await logged(client, web.listener, since), table_of("http.md")
    for key, status in answers.items():
        (row,) = (row for row in table if str(status) in row[0] or f"{status // 100}xx" in row[0])
        assert row[1].startswith("may be done" if key.startswith("done") else "not done")
        assert key not in keys or key.startswith("done")
    assert "done-failed" in keys
