"""The JSON gateway."""

import asyncio
import json
from contextlib import AsyncExitStack

import msgspec
import pytest

from tests.add_ons.etcd.wire.raw_http import CREATED, WATCH_ONE, http
from tests.add_ons.etcd.wire.served import RANGE, WATCH, connected, staged, until
from trex_paxos.core.access import Grant
from trex_paxos.etcd.rpc import Code, RpcError
from trex_paxos.etcd.wire import calls, gateway, mapping, messages
from trex_paxos.etcd.wire.mapping import JsonCutter, as_json


@pytest.fixture(autouse=True)
def _often(monkeypatch):
    monkeypatch.setattr(calls, "AGAIN_S", 0.01)


def read(text, kind=messages.RangeRequest):
    return JsonCutter().cut(bytearray(text), kind)


@pytest.mark.parametrize("version", ["v3", "v3beta", "v3alpha"])
async def test_a_call_is_answered_whatever_its_content_type(version):
    async with staged() as stage, http(stage) as client:
        for kind in ("application/json", "application/x-www-form-urlencoded"):
            answer = await client.ask(
                f"/{version}/kv/range", b'{"key":"YQ=="}', [("content-type", kind)]
            )
            found = {"key": "YQ==", "value": "aHR0cDovL2hlcmU6MQ=="}  # http://here:1
            assert answer == (200, {"header": {}, "kvs": [found], "count": "1"})
        assert (await client.ask(f"/{version}/kv/range"))[0] == 200
        assert stage.requests[-1] == messages.RangeRequest()
        await until(lambda: stage.ended == [(RANGE, Code.OK)] * 3)


@pytest.mark.parametrize(
    ("text", "fields"),
    [
        (
            b'{"range_end": "+/+/", "key": "-_-_"}',
            {"range_end": b"\xfb\xff\xbf", "key": b"\xfb\xff\xbf"},
        ),
        (rb'{"key": "YWJj\nYQ==\n"}', {"key": b"abca"}),
        (b'{"keysOnly": true, "count_only": false}', {"keys_only": True}),
        (b'{"limit": 9223372036854775807, "revision": "-5"}', {"limit": 2**63 - 1, "revision": -5}),
        (b'{"sort_order": "DESCEND", "sortTarget": 3}', {"sort_order": 2, "sort_target": 3}),
        (b'{"sort_order": 9}', {"sort_order": 9}),
        (rb' {"new": [{"}": "\"]\\"}], "key": null}', {}),
    ],
)
def test_a_request_is_read_however_it_is_cut(text, fields):
    assert read(text) == messages.RangeRequest(**fields)
    cutter, inbox = JsonCutter(), bytearray()
    for byte in text:
        inbox.append(byte)
        request = cutter.cut(inbox, messages.RangeRequest)
    assert request == messages.RangeRequest(**fields) and not inbox


def test_what_is_empty_or_zero_still_chooses_among_alternatives():
    assert read(b'{"progress_request": {}}', messages.WatchRequest).HasField("progress_request")
    watch = read(b'{"create_request": {"filters": ["NOPUT", 1]}}', messages.WatchRequest)
    assert watch.create_request.filters == [0, 1]
    txn = read(
        b'{"compare": [{"version": 0}], "success": [{"requestTxn": {}}]}', messages.TxnRequest
    )
    assert as_json(txn) == {"compare": [{"version": "0"}], "success": [{"request_txn": {}}]}


def test_a_response_has_the_names_of_etcd_and_no_defaults():
    events = [messages.Event(type=0, kv={"mod_revision": 3}), messages.Event(type=1)]
    response = messages.WatchResponse(header={"member_id": 2**64 - 1}, watch_id=-1, events=events)
    assert as_json(response) == {
        "header": {"member_id": "18446744073709551615"},
        "watch_id": "-1",
        "events": [{"kv": {"mod_revision": "3"}}, {"type": "DELETE"}],
    }


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (b"{", "not whole"),
        (b"[]", "JSON object"),
        (b"key=a", "JSON object"),
        (b"{key: 1}", "malformed"),
        (b'{"key": "\xff"}', "UTF-8"),
        (b'{"key": "YQ"}', "key must be a text in base64"),
        (b'{"key": "a b!YQ=="}', "base64"),
        (b'{"key": 5}', "base64"),
        (b'{"limit": 1.5}', "whole number"),
        (b'{"limit": true}', "whole number"),
        (b'{"limit": "1_0"}', "whole number"),
        (b'{"limit": 9223372036854775808}', "64 bits"),
        (b'{"keys_only": "true"}', "true or false"),
        (b'{"sort_order": "UP"}', "one of NONE, ASCEND, DESCEND"),
        (b'{"sort_order": 4294967297}', "one of"),
        pytest.param(b'{"a":' + b"[" * 100_000, "JSON_DEPTH_MAX", id="deep"),
        pytest.param(b'{"a":[' + b"0," * 140_000, "JSON_PARTS_MAX", id="wide"),
    ],
)
async def test_bad_json_gets_a_clear_400(text, words):
    async with staged() as stage, http(stage) as client:
        status, answer = await client.ask("/v3/kv/range", text)
        assert (status, answer.get("code")) == (400, 3) and words in answer["error"]
        assert not stage.requests
        assert (await client.ask("/v3/kv/range"))[0] == 200


def answering(stage, count):
    """Have a transaction answer with ``count`` keys in a nested range. Returns that response."""
    keys = [{"key": b"%d" % number, "value": bytes(100), "version": 1} for number in range(count)]
    inner = [{"response_range": {"kvs": keys, "count": count}}, {"response_put": {}}]
    response = messages.TxnResponse(
        header={}, succeeded=True, responses=[{"response_txn": {"responses": inner}}]
    )

    async def txn(_request, _caller):
        return response.SerializeToString()

    stage.handlers["/etcdserverpb.KV/Txn"] = txn
    return response


async def test_a_large_response_becomes_json_in_many_turns(monkeypatch):
    async with staged() as stage, http(stage) as client:
        expected = msgspec.json.encode(as_json(answering(stage, 5000)))
        in_turn, most = [], []

        def noting(message):
            if not in_turn:
                asyncio.get_running_loop().call_soon(in_turn.clear)
            in_turn.append(None)
            most.append(len(in_turn))
            return as_json(message)

        monkeypatch.setattr(mapping, "as_json", noting)
        monkeypatch.setattr(gateway, "as_json", noting)
        mapping._writer.cache_clear()
        try:
            client.begin("/v3/kv/txn")
            client.send(b"{}", end=True)
            assert await client.rest() == expected
        finally:
            mapping._writer.cache_clear()
        assert len(most) >= 5000 and max(most) < 500


async def test_a_response_counts_as_unread_while_it_becomes_json(monkeypatch):
    monkeypatch.setattr(calls, "QUEUED_BYTES_MAX", 100_000)
    async with staged() as stage, http(stage) as client:
        answering(stage, 2000)
        status, answer = await client.ask("/v3/kv/txn", b"{}")
        assert status == 503 and "QUEUED_BYTES_MAX" in answer["error"]


async def test_the_size_of_a_request_is_limited_as_with_grpc():
    async with staged() as stage, http(stage) as client:
        for size, status, words in (
            (2_796_000, 200, "2097000"),
            (2_800_000, 429, "larger than max"),
            (4_000_000, 429, "JSON_BYTES_MAX"),
        ):
            answer = await client.ask("/v3/kv/put", b'{"value": "%s"}' % (b"A" * size))
            assert answer[0] == status and words in str(answer[1])
        _, answer = await client.ask("/v3/kv/range", b'{"limit": 3000000}')
        assert answer["kvs"][0]["value"] == "A" * 4_000_000


async def test_each_code_has_its_status():
    statuses = {2: 500, 3: 400, 5: 404, 7: 403, 8: 429, 9: 400, 11: 400, 12: 501, 13: 500, 14: 503}
    async with staged() as stage, http(stage) as client:
        for code, status in (statuses | {4: 504}).items():
            body = b'{"key": "ZmFpbA==", "range_end": "d2h5", "limit": %d}' % code
            expected = {"error": "why", "message": "why", "code": code}
            assert await client.ask("/v3/kv/range", body) == (status, expected)
        assert (await client.ask("/v3/kv/txn"))[0] == 501
        assert (await client.ask("/v2/keys"))[0] == 404
        assert (await client.ask("/v3/kv/range", verb="GET"))[0] == 405


async def test_pages_are_served_for_get():
    async def version(_request, _caller):
        return b'{"etcdserver": "3"}'

    async def health(_request, _caller):
        raise RpcError(Code.UNAVAILABLE, '{"health": "false"}')

    async with staged() as stage, http(stage) as client:
        stage.handlers |= {"/version": version, "/health": health}
        assert await client.ask("/version", verb="GET") == (200, {"etcdserver": "3"})
        assert await client.ask("/health?a=b", verb="GET") == (503, {"health": "false"})
        assert (await client.ask("/version"))[0] == 405
        stage.refusal = RpcError(Code.PERMISSION_DENIED, "no")
        assert (await client.ask("/version", [], [("origin", "http://a")], "GET"))[0] == 403
        assert stage.visitors[-1][:4] == (None, "here:1", "http://a", False)


async def test_a_stream_has_a_line_for_each_response_and_ends_with_its_handler():
    async with staged() as stage, http(stage) as client:
        client.begin("/v3/lease/keepalive")
        client.send(b'{"ID": 1}{"ID": "2"}\n{"ID"')
        assert [(await client.line())["result"]["ID"] for _ in range(2)] == ["1", "2"]
        assert client.headers[b"transfer-encoding"] == b"chunked"
        client.send(b": 3}\n", end=True)
        assert await client.rest() == b'{"result":{"ID":"3","TTL":"5"}}\n'
        client.begin("/v3/lease/keepalive")
        client.send(b"", end=True)
        assert (await client.rest(), client.status) == (b"", 200)


async def test_a_watch_outlasts_its_body_and_ends_with_its_connection():
    async with staged() as stage:
        async with http(stage) as client:
            client.begin("/v3/watch")
            client.send(WATCH_ONE, end=True)
            assert await client.line() == CREATED
            await until(lambda: stage.waiting)
        await until(lambda: stage.cancelled)
        assert stage.ended == [(WATCH, Code.CANCELLED)]


async def test_an_error_in_a_stream_is_its_last_line():
    needs = [("Grpc-Metadata-hasleader", "true")]
    async with staged() as stage, http(stage) as client:
        assert (await client.ask("/v3/watch", b"{"))[0] == 400
        client.begin("/v3/watch", needs)
        client.send(WATCH_ONE, end=True)
        assert await client.line() == CREATED
        stage.has_leader = False
        assert (await client.line())["error"] == {
            "grpc_code": 14,
            "http_code": 503,
            "message": "etcdserver: no leader",
            "http_status": "Service Unavailable",
        }
        assert await client.rest() == b""
        assert (await client.ask("/v3/kv/range", b"", needs))[0] == 503


async def test_a_client_that_never_reads_takes_little_memory_and_gets_no_more_once_refused():
    async with staged() as stage, http(stage) as deaf, http(stage) as other:
        deaf.begin("/v3/watch")
        deaf.send(b'{"create_request": {"key": "Zmxvb2Q="}}', end=True)
        await until(lambda: stage.sent)
        (call,), before = stage.board.open, None
        while before != stage.sent:
            before = stage.sent
            assert (await other.ask("/v3/kv/range"))[0] == 200
        assert len(call.outbox) + call.transport.get_write_buffer_size() < 1 << 20
        stage.refusal = RpcError(Code.PERMISSION_DENIED, "revoked")
        await until(lambda: not stage.board.tasks)
        assert not call.outbox


async def test_a_body_is_read_only_as_fast_as_its_handler_takes_it():
    async with staged() as stage, http(stage) as client:
        client.begin("/v3/watch")
        client.send(b'{"create_request": {"key": "ZGVhZg=="}}')
        await client.line()
        client.send(b"{}" * 1_000_000)
        (call,) = stage.board.open
        await until(lambda: not call.transport.is_reading())
        assert stage.board.received.total < 1000


async def test_a_call_too_many_is_told_so(monkeypatch):
    monkeypatch.setattr(calls, "JSON_CALLS_MAX", 1)
    async with staged() as stage, http(stage) as first, http(stage) as second:
        first.begin("/v3/watch")
        first.send(WATCH_ONE, end=True)
        await first.line()
        status, answer = await second.ask("/v3/kv/range")
        assert status == 429 and "JSON_CALLS_MAX" in answer["error"]
        stage.release.set()
        await first.rest()
        assert (await second.ask("/v3/kv/range"))[0] == 200


async def test_a_caller_that_leaks_watches_leaves_room_for_others_and_for_probes(monkeypatch):
    async def health(_request, _caller):
        return b"{}"

    async def watch():
        client = await stack.enter_async_context(http(stage))
        client.begin("/v3/watch")
        client.send(WATCH_ONE, end=True)
        await client.event()
        return client.status

    monkeypatch.setattr(calls, "JSON_CALLS_MAX", 32)
    monkeypatch.setattr(calls, "AGAIN_S", 3600)  # the stage gives all callers its newest grant
    async with staged() as stage, http(stage) as client, AsyncExitStack() as stack:
        stage.handlers["/health"] = health
        assert [await watch() for _ in range(33)] == 32 * [200] + [429]
        assert (await client.ask("/v3/kv/put"))[0] == 200
        for number in range(8):
            stage.grant = Grant(f"other-{number}", "reader")
            assert [await watch(), await watch()] == [200, 429]
        assert (await client.ask("/v3/kv/put"))[0] == 429
        assert (await client.ask("/health", verb="GET"))[0] == 200


async def test_each_response_of_a_stream_is_one_chunk():
    sizes = (1, 2, 200_000, 3)

    async def watch(stream, _caller):
        for size in sizes:
            stream.send(messages.WatchResponse(cancel_reason="x" * size).SerializeToString())
        raise RpcError(Code.OUT_OF_RANGE, "too old")

    async with staged() as stage, connected(stage) as (reader, writer):
        stage.handlers[WATCH] = watch
        writer.write(b"POST /v3/watch HTTP/1.1\r\nHost: here\r\n\r\n")
        await reader.readuntil(b"\r\n\r\n")
        chunks = []
        while size := int(await reader.readline(), 16):
            chunks.append(json.loads(await reader.readexactly(size + 2)))
        assert chunks.pop()["error"]["message"] == "too old"
        assert tuple(len(each["result"]["cancel_reason"]) for each in chunks) == sizes
        writer.write(b"POST /v3/watch HTTP/1.0\r\n\r\n")  # it has no chunks
        lines = (await reader.read()).split(b"\r\n\r\n")[1].splitlines()
        assert [len(json.loads(each)) for each in lines] == 5 * [1]
