"""The JSON gateway by HTTP/2, which curl and Go choose when TLS offers it."""

import base64
import json
import shutil

import anyio
import pytest
from hyperframe import frame as frames

from tests.add_ons.etcd.wire.raw_http import CREATED, WATCH_ONE
from tests.add_ons.etcd.wire.served import raw, staged, until
from tests.helpers.credentials import papers
from tests.listeners.backbone import make_cluster
from trex_paxos.core.credentials import CERTIFICATE_FILE, PRIVATE_FILE
from trex_paxos.etcd.rpc import Code, RpcError
from trex_paxos.etcd.wire import calls, grpc
from trex_paxos.runtime.http.credentials import Tls
from trex_paxos.runtime.identity.credentials import Credentials

FORM = {"content-type": "application/x-www-form-urlencoded"}
DENIED = RpcError(Code.PERMISSION_DENIED, "not you")


async def answer(client, stream):
    """The status and the body, once the stream has ended."""
    while "END_STREAM" not in (found := await client.read()).flags or found.stream_id != stream:
        pass
    return int(client.headers[stream][0][":status"]), client.data[stream]


async def test_calls_and_their_errors_are_as_by_http_1():
    async def version(query, _caller):
        return query["say"].encode()

    async with staged() as stage, raw(stage) as client:
        stage.handlers["/version"] = version
        for path, body, more, status, words in (
            ("/v3/kv/range", b'{"key": "YQ=="}', {}, 200, b'"count":"1"'),
            ("/v3/kv/range", b'{"key": "ZmFpbA==", "limit": 5}', {}, 404, b'"code":5'),
            ("/v3/kv/range", b"{", {}, 400, b"EOF"),
            ("/v3/kv/range", b"", {":method": "GET"}, 405, b"use POST"),
            ("/v3/kv/range", b"", {"content-encoding": "gzip"}, 415, b"compression"),
            ("/v2/keys", b"", {}, 404, b"below /v3/"),
            ("/version?say=hello", b"", {":method": "GET"}, 200, b"hello"),
        ):
            found = await answer(client, client.call(path, body, FORM | more))
            assert found[0] == status and words in found[1]
        for path, status in (("/version?say=hello", 200), ("/v3/kv/range", 405)):
            stream = client.call(path, more=FORM | {":method": "HEAD"})
            assert await answer(client, stream) == (status, b"")
        assert await client.ask() == (0, ""), "gRPC shares the connection"


async def test_the_guard_sees_the_headers_and_a_refusal_waits_for_no_window():
    shown = {"origin": "https://site", "authorization": "token", "sec-fetch-site": "none"}
    async with staged() as stage, raw(stage, window=0) as client:
        stage.refusal = DENIED
        assert await answer(client, client.call("/v3/kv/put", b"{}", FORM | shown)) == (403, b"")
        assert stage.visitors[0][1:6] == ("localhost", "https://site", False, True, "token")


async def test_a_refusal_waits_for_the_end_of_the_request_but_not_for_ever(monkeypatch):
    monkeypatch.setattr(grpc, "REFUSAL_S", 3600)
    monkeypatch.setattr(grpc, "STREAMS_MAX", 1)
    async with staged() as stage, raw(stage) as client:
        stage.refusal = DENIED
        first, second = (client.call("/v3/kv/put", b"{", FORM, end=False) for _ in "12")
        assert (await answer(client, second))[0] == 429 and not client.headers[first]
        client.send(*client.data_frames(first, b"}", end=True))
        assert (await answer(client, first))[0] == 403
        monkeypatch.setattr(grpc, "REFUSAL_S", 0)
        assert (await answer(client, client.call("/v3/kv/put", b"{", FORM, end=False)))[0] == 403


async def test_a_stream_ends_with_its_error_or_is_broken_off_within_a_line(monkeypatch):
    monkeypatch.setattr(calls, "AGAIN_S", 0.01)
    async with staged() as stage, raw(stage) as client, raw(stage, window=5) as narrow:
        for each in (client, narrow):
            each.call("/v3/watch", WATCH_ONE, FORM)
            await each.next_of(frames.DataFrame)
        await until(lambda: stage.waiting == 2)
        stage.refusal = DENIED
        first, last = map(json.loads, (await answer(client, 1))[1].splitlines())
        assert (first, last["error"]["message"]) == (CREATED, "not you")
        assert (await narrow.next_of(frames.RstStreamFrame)).error_code


@pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")
async def test_curl_sends_and_gets_more_than_a_window_by_tls():
    cluster, size = make_cluster(), 1 << 20
    mine = Credentials(papers(cluster, "listener").folder, cluster.cluster_id_bytes)
    theirs = papers(cluster).folder
    curl = ["curl", "-qsSk", "--noproxy", "*", "--data-binary", "@-"]
    curl += ["--cert", theirs / CERTIFICATE_FILE, "--key", theirs / PRIVATE_FILE]
    request = json.dumps({"key": base64.b64encode(bytes(size)).decode()}).encode()
    async with staged(tls=Tls(mine, None)) as stage:
        done = await anyio.run_process(
            [*curl, f"https://{stage.address}/v3/kv/range"], input=request
        )
        assert base64.b64decode(json.loads(done.stdout)["kvs"][0]["key"]) == bytes(size)
        assert stage.visitors[0].session.selected_alpn_protocol() == "h2"
