"""gRPC as clients use it, and as they should not."""

import asyncio
import socket

import grpc
import hpack
import pytest
from hyperframe import frame as frames

from tests.add_ons.etcd.wire.served import (
    KEEP_ALIVE,
    PUT,
    RANGE,
    WATCH,
    Stage,
    channel_to,
    framed,
    raw,
    staged,
    stub,
    until,
    watching,
)
from trex_paxos.core.access import Grant
from trex_paxos.etcd.rpc import Code, RpcError
from trex_paxos.etcd.wire import calls
from trex_paxos.etcd.wire import grpc as wire
from trex_paxos.etcd.wire.messages import (
    LeaseKeepAliveRequest,
    PutRequest,
    RangeRequest,
    RangeResponse,
)
from trex_paxos.runtime.http import server

WAIT = framed(RangeRequest(key=b"wait"))
NO_LEADER = (14, "etcdserver: no leader")


@pytest.fixture(autouse=True)
def _often(monkeypatch):
    monkeypatch.setattr(calls, "AGAIN_S", 0.01)


async def failure(call):
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    return caught.value.code().value[0], caught.value.details()


async def test_large_requests_and_larger_responses_pass_side_by_side():
    async with staged() as stage, channel_to(stage) as channel:
        puts = [stub(channel, PUT)(PutRequest(value=bytes(2_000_000))) for _ in range(10)]
        big, *put = await asyncio.gather(stub(channel, RANGE)(RangeRequest(limit=9 << 20)), *puts)
        assert big.kvs[0].value == bytes(9 << 20)
        assert [each.header.revision for each in put] == [2_000_000] * 10
        assert sorted(stage.ended) == [(PUT, Code.OK)] * 10 + [(RANGE, Code.OK)]


async def test_a_request_above_two_mib_gets_the_status_of_grpc():
    async with staged() as stage, channel_to(stage) as channel:
        put = stub(channel, PUT)
        assert await put(PutRequest(value=bytes((2 << 20) - 4)))
        assert await failure(put(PutRequest(value=bytes((2 << 20) - 3)))) == (
            8,
            "grpc: received message larger than max (2097153 vs. 2097152)",
        )
        assert await put(PutRequest())


async def test_the_text_of_an_error_arrives_as_it_is():
    text = "100%41 of\ngrüne 🦖"
    request = RangeRequest(key=b"fail", limit=11, range_end=text.encode())
    async with staged() as stage, channel_to(stage) as channel, raw(stage) as client:
        assert await failure(stub(channel, RANGE)(request)) == (11, text)
        await client.status(client.call(RANGE, framed(request)))
        (only,) = client.headers[1]
        assert only[":status"] == "200" and only["grpc-message"].startswith("100%2541 of%0Agr%C3")
        request.range_end = "€".encode() * 50_000
        assert await failure(stub(channel, RANGE)(request)) == (11, "€" * 682)


async def test_a_bug_in_a_handler_is_internal_and_logged(caplog):
    async with staged() as stage, raw(stage) as client:
        code, text = await client.ask(key=b"bug")
        assert code == 13 and "KeyError" in text and "secret" not in text
        assert "etcd.call.failed" in caplog.text and "a secret" in caplog.text
        assert await client.ask() == (0, "")


async def test_a_stream_is_answered_in_order_and_ends_after_its_half_is_closed():
    async with staged() as stage, channel_to(stage) as channel:
        call = stub(channel, KEEP_ALIVE)(LeaseKeepAliveRequest(ID=n) for n in range(100))
        assert [each.ID async for each in call] == list(range(100))
        assert await call.code() is grpc.StatusCode.OK


async def test_a_watch_outlasts_its_half_and_ends_when_it_is_cancelled():
    async with staged() as stage, channel_to(stage) as channel:
        call = stub(channel, WATCH)(iter([watching()]))
        assert (await call.read()).created
        await until(lambda: stage.waiting)
        call.cancel()
        await until(lambda: stage.cancelled)
        assert stage.ended == [(WATCH, Code.CANCELLED)]


async def test_responses_before_an_error_are_sent():
    async with staged() as stage, raw(stage) as client:
        body = framed(watching()) + framed(watching(b"fail"))
        assert await client.status(client.call(WATCH, body, end=False)) == (11, "too old")
        assert client.data[1]
        assert (await client.next_of(frames.RstStreamFrame)).error_code == 0


async def test_a_lost_connection_cancels_its_handlers():
    async with staged() as stage:
        async with raw(stage) as client:
            client.call(RANGE, WAIT)
            await until(lambda: stage.waiting)
        await until(lambda: stage.cancelled)


async def test_open_calls_go_on_after_the_goaway_of_their_client():
    async with staged() as stage, raw(stage) as client:
        call = client.call(RANGE, WAIT)
        client.send(frames.GoAwayFrame(0))
        await client.settled()
        stage.release.set()
        assert await client.status(call) == (0, "")


async def test_a_deadline_ends_a_call():
    async with staged() as stage, raw(stage) as client:
        assert await client.ask({"grpc-timeout": "20m"}, key=b"wait") == (
            4,
            "context deadline exceeded",
        )
        await until(lambda: not stage.board.tasks)
        assert await client.ask({"grpc-timeout": "99999999H"}) == (0, "")
    assert [calls.seconds_of(f"2{unit}") for unit in "HMSmun"] == [7200, 120, 2, 2e-3, 2e-6, 2e-9]


@pytest.mark.parametrize(
    ("path", "body", "more", "code", "words"),
    [
        ("/no.Such/Call", bytes(5), {}, 12, "does not serve"),
        ("/etcdserverpb.KV/Txn", bytes(5), {}, 12, "does not serve"),
        (RANGE, bytes(5), {"grpc-encoding": "gzip"}, 12, "compression"),
        (RANGE, b"\1\0\0\0\0", {}, 12, "compression"),
        (RANGE, bytes(5), {"grpc-timeout": "soon"}, 13, "grpc-timeout"),
        (RANGE, bytes(5), {"content-type": "application/json"}, 3, "JSON below /v3/"),
        (RANGE, b"\0\0\0\0\1\xff", {}, 13, "unmarshalling"),
        (RANGE, b"\0\0\0\0\2\0", {}, 3, "not whole"),
        (RANGE, b"", {}, 13, "without a request"),
        (WATCH, b"\0\xff\xff\xff\xff", {}, 8, "larger than max"),
    ],
)
async def test_a_bad_call_is_refused_and_its_connection_goes_on(path, body, more, code, words):
    async with staged() as stage, raw(stage) as client:
        status = await client.status(client.call(path, body, more))
        assert status[0] == code and words in status[1]
        assert not stage.requests
        assert stage.ended == [("" if "Such" in path else path, code)]
        assert await client.ask() == (0, "")


async def test_a_request_that_does_not_come_is_not_waited_for(monkeypatch):
    async with staged() as stage, raw(stage) as client:
        client.call(RANGE, WAIT)
        client.call(WATCH, end=False)
        await until(lambda: stage.waiting)
        monkeypatch.setattr(calls, "REQUEST_S", 0.01)
        code, text = await client.status(client.call(RANGE, b"\0\0", end=False))
        assert code == 4 and "REQUEST_S" in text
        assert len(stage.board.open) == 2
        stage.release.set()


@pytest.mark.parametrize("authority", ["#initially=[127.0.0.1:1]", "", "a b/c", "db.example:2379"])
async def test_an_authority_that_is_no_host_stands_for_the_socket(authority):
    async with staged() as stage, raw(stage) as client:
        assert await client.ask({":authority": authority}) == (0, "")
        url = RangeResponse.FromString(client.data[1][5:]).kvs[0].value.decode()
        assert url == f"http://{authority if 'example' in authority else stage.address}"


@pytest.mark.parametrize("asked", [0, 1 << 30])
async def test_responses_need_no_table_of_headers(asked):
    async with staged() as stage, raw(stage) as client:
        client.decoder.max_allowed_table_size = asked
        client.send(frames.SettingsFrame(0, {1: asked}))
        assert await client.ask() == await client.ask() == (0, "")
        assert client.decoder.header_table_size == 0


async def test_each_ping_is_answered():
    async with staged() as stage, raw(stage) as client:
        client.send(*(frames.PingFrame(0, n.to_bytes(8)) for n in range(300)))
        for n in range(300):
            assert (await client.next_of(frames.PingFrame)).opaque_data == n.to_bytes(8)
        assert await client.ask() == (0, "")


async def test_who_asks_for_a_leader_is_told_when_there_is_none():
    needs = {"hasleader": "true"}
    async with staged() as stage, raw(stage) as client:
        needy, plain = (client.call(WATCH, framed(watching()), more) for more in (needs, None))
        sent = client.call(RANGE, WAIT, needs)
        await until(lambda: stage.waiting == 3)
        stage.has_leader = False
        assert await client.status(needy) == NO_LEADER
        assert await client.ask(needs) == NO_LEADER
        assert await client.ask() == (0, "")
        stage.release.set()
        assert await client.status(plain) == (0, "")
        assert await client.status(sent) == (0, ""), "it may have been a write that was done"


@pytest.mark.parametrize(
    ("refusal", "code"), [(RpcError(Code.PERMISSION_DENIED, "revoked"), 7), (OSError(), 13)]
)
async def test_who_is_no_longer_admitted_loses_open_calls_and_what_they_queued(refusal, code):
    async with staged() as stage, raw(stage, window=0) as client:
        stream = client.call(WATCH, framed(watching(b"flood")))
        await until(lambda: stage.sent)
        stage.refusal = refusal
        assert (await client.status(stream))[0] == code
        assert (await client.ask())[0] == code
        assert not stage.requests and not client.data


async def test_a_stream_gets_nothing_that_is_newer_than_its_revocation(monkeypatch):
    async def revoke_and_send(stream, _caller):
        await stream.receive()
        stage.refusal = RpcError(Code.PERMISSION_DENIED, "revoked")
        stream.send(b"secret")

    monkeypatch.setattr(calls, "AGAIN_S", 3600)
    async with staged() as stage, raw(stage) as client:
        stage.handlers[WATCH] = revoke_and_send
        assert await client.status(client.call(WATCH, framed(watching(b"a")))) == (7, "revoked")
        assert not client.data


async def test_the_answer_to_a_ping_joins_the_next_response_or_ping(monkeypatch):
    monkeypatch.setattr(wire, "PING_S", 3600)
    async with staged() as stage, raw(stage) as client:
        assert await client.ask() == (0, "")
        call = client.call(RANGE, framed(RangeRequest(key=b"wait")))
        client.send(frames.PingFrame(0, b"first..."))
        client.call(RANGE, framed(RangeRequest(key=b"wait")))
        await until(lambda: stage.waiting == 2)
        stage.release.set()
        assert (await client.next_of(frames.PingFrame)).opaque_data == b"first..."
        assert call in client.data
        client.send(frames.PingFrame(0, b"second.."), frames.PingFrame(0, b"third..."))
        for expected in (b"second..", b"third..."):
            pong = await client.next_of(frames.PingFrame)
            assert (pong.opaque_data, set(pong.flags)) == (expected, {"ACK"})


async def test_the_same_bytes_are_other_headers_once_the_table_has_changed():
    async with staged() as stage, raw(stage) as client:
        for host in "abc":
            client.encoder = hpack.Encoder()  # its new entries get the indexes of the last one's
            for _ in range(3):
                assert await client.ask({":authority": host}) == (0, "")
                assert stage.visitors[-1].host == host


async def test_a_response_that_was_dropped_is_not_ok():
    async with staged() as stage, raw(stage, window=0) as client:
        stream = client.call(RANGE, bytes(5))
        await until(lambda: stage.board.queued.total)
        (call,) = stage.board.open
        stage.refusal = RpcError(Code.PERMISSION_DENIED, "revoked")
        await until(lambda: not stage.board.queued.total)
        assert call.status is stage.refusal
        assert await client.status(stream) == (7, "revoked")


async def test_a_stream_without_a_window_is_blocked_and_holds_up_no_other():
    async with staged() as stage, raw(stage, window=1000) as client:
        client.send(frames.WindowUpdateFrame(0, 1 << 30))
        stream = client.call(WATCH, framed(watching(b"flood")))
        assert await client.ask() == await client.ask() == (0, "")
        assert len(client.data[stream]) == 1000 and stage.sent == 3
        client.send(frames.WindowUpdateFrame(stream, 200_000))
        while len(client.data[stream]) < 201_000:
            await client.read()
        client.send(frames.SettingsFrame(0, {4: 2000}))
        while len(client.data[stream]) < 202_000:
            await client.read()


async def test_a_client_that_never_reads_its_socket_takes_little_memory():
    async with staged() as stage, raw(stage, window=1 << 30) as deaf, raw(stage) as other:
        deaf.call(WATCH, framed(watching(b"flood")))
        await until(lambda: stage.sent)
        before = None
        while before != stage.sent:
            before = stage.sent
            assert await other.ask() == (0, "")
        (call,) = stage.board.open
        assert len(call.outbox) + call.transport.get_write_buffer_size() < 1 << 20
        while stage.sent < before + 50:
            await deaf.read()


async def test_calls_wait_while_earlier_responses_of_their_connection_are_unread(monkeypatch):
    monkeypatch.setattr(wire, "BACKLOG_BYTES_MAX", 2500)
    async with staged() as stage, raw(stage, window=0) as slow:
        slow.call(WATCH, framed(watching(b"flood")))
        some = [slow.call(RANGE, framed(RangeRequest(limit=1000))) for _ in range(10)]
        await slow.settled()
        await slow.settled()
        assert len(stage.requests) == 3
        slow.send(frames.RstStreamFrame(some.pop(0), 8))
        await until(lambda: len(stage.requests) == 4)
        slow.send(*(frames.WindowUpdateFrame(each, 2000) for each in some))
        assert [await slow.status(each) for each in some] == [(0, "")] * 9


async def test_a_client_that_reads_no_answers_to_its_pings_is_not_read(monkeypatch):
    monkeypatch.setattr(wire, "WRITE_BYTES", 1000)
    monkeypatch.setattr(wire, "UNREAD_BYTES_MAX", 2000)
    async with staged() as stage, raw(stage, window=1 << 30) as deaf, raw(stage) as other:
        deaf.call(WATCH, framed(watching(b"flood")))
        await until(lambda: stage.sent)
        (call,) = stage.board.open
        while call.transport.is_reading() or call.connection._reading is not None:
            assert call.transport.get_write_buffer_size() < 30_000
            deaf.send(*[frames.PingFrame(0)] * 30)
            assert await other.ask() == (0, "")
        await deaf.settled()


async def test_a_client_may_send_only_a_window_more_than_its_handler_takes():
    async with staged() as stage, raw(stage) as client:
        stream = client.call(WATCH, framed(watching(b"deaf")), end=False)
        await until(lambda: stage.waiting)
        client.send(*client.data_frames(stream, bytes(250_000)))
        await client.settled()
        assert not [f for f in client.frames if f.stream_id and f.type == 8], "a window update"
        assert await client.ask() == (0, "")
        client.send(*client.data_frames(stream, bytes(16_000)))
        assert (await client.next_of(frames.GoAwayFrame)).error_code == 3


async def test_above_the_bytes_of_requests_the_greediest_connection_loses_calls(monkeypatch):
    monkeypatch.setattr(calls, "RECEIVED_BYTES_MAX", 1 << 20)
    async with staged() as stage, raw(stage) as greedy, raw(stage) as other:
        for _ in range(10):
            greedy.call(PUT, (2 << 20).to_bytes(5) + bytes(100_000), end=False)
        await greedy.settled()
        assert await other.status(other.call(PUT, framed(PutRequest(value=bytes(200_000))))) == (
            0,
            "",
        )
        code, text = await greedy.status(1)
        assert code == 8 and "RECEIVED_BYTES_MAX" in text
        assert stage.board.received.total <= 1 << 20


async def test_above_the_bytes_of_responses_the_greediest_connection_loses_calls(monkeypatch):
    monkeypatch.setattr(calls, "QUEUED_BYTES_MAX", 1 << 20)
    async with staged() as stage, raw(stage, window=0) as deaf, raw(stage, window=1 << 30) as other:
        for _ in range(10):
            deaf.call(RANGE, framed(RangeRequest(limit=100_000)))
        await until(lambda: len(stage.requests) == 10)
        assert await other.ask(limit=300_000) == (0, "")
        code, text = await deaf.status(1)
        assert code == 8 and "QUEUED_BYTES_MAX" in text


async def test_streams_without_end_are_refused_and_leave_room_for_others(monkeypatch):
    monkeypatch.setattr(wire, "STREAMS_MAX", 150)
    monkeypatch.setattr(calls, "CALLS_MAX", 170)
    monkeypatch.setattr(calls, "AGAIN_S", 3600)  # the stage gives all callers its newest grant
    async with staged() as stage, raw(stage) as one, raw(stage) as two, raw(stage) as modest:
        for client, count, name in ((one, 150, "STREAMS_MAX"), (two, 20, "CALLS_MAX")):
            for _ in range(count):
                client.call(WATCH, end=False)
            code, text = await client.status(client.call(WATCH, framed(watching())))
            assert code == 8 and name in text
        assert len(stage.board.open) == 170
        assert await two.ask() == (0, ""), "calls that do not stream have their own share"
        assert await modest.status(modest.call(KEEP_ALIVE)) == (0, "")
        stage.grant = Grant("other", "reader")
        assert await two.status(two.call(KEEP_ALIVE)) == (0, "")
        one.send(frames.RstStreamFrame(1, 8), frames.RstStreamFrame(3, 8))
        await one.settled()
        assert await one.ask() == (0, "")


async def test_the_caller_that_holds_most_bytes_loses_calls_on_any_connection(monkeypatch):
    monkeypatch.setattr(calls, "RECEIVED_BYTES_MAX", 100_000)
    monkeypatch.setattr(calls, "AGAIN_S", 3600)  # the stage gives all callers its newest grant
    async with staged() as stage, raw(stage) as one, raw(stage) as two, raw(stage) as other:
        for greedy in (one, two):
            greedy.call(PUT, (2 << 20).to_bytes(5) + bytes(30_000), end=False)
            await greedy.settled()
        stage.grant = Grant("other", "writer")
        assert await other.status(other.call(PUT, framed(PutRequest(value=bytes(50_000))))) == (
            0,
            "",
        )
        assert (await one.status(1))[0] == 8


async def test_the_certificate_with_most_connections_makes_room_for_another(monkeypatch):
    monkeypatch.setattr(wire, "CONNECTIONS_MAX", 2)
    async with staged() as stage, raw(stage) as one, raw(stage) as two:
        for greedy in (one, two):
            greedy.call(WATCH, end=False)
            await greedy.settled()
        for call in stage.board.open:
            call.connection.certificate = b"greedy"
        async with raw(stage) as other:
            assert await other.ask() == await one.ask() == (0, "")
            assert b"CONNECTIONS_MAX" in (await two.next_of(frames.GoAwayFrame)).additional_data


async def test_what_is_not_grpc_does_not_get_the_status_200():
    async with staged() as stage, raw(stage) as client:
        for more, status in (
            ({"content-type": "application/json"}, "415"),
            ({"content-type": "application/grpc-web"}, "415"),
            ({"content-type": "application/grpc+json"}, "415"),
            ({"content-encoding": "gzip"}, "415"),
            ({":method": "GET"}, "405"),
            ({"content-type": "application/grpc+proto"}, "200"),
        ):
            await client.ask(more)
            assert client.headers[client.next_id - 2][0][":status"] == status
        assert len(stage.requests) == 1


async def test_a_client_that_resets_streams_in_a_loop_is_read_slowly(monkeypatch):
    monkeypatch.setattr(wire, "IDLE_FRAMES_BURST", 70)
    monkeypatch.setattr(wire, "IDLE_FRAMES_PER_S", 0.001)
    async with staged() as stage, raw(stage) as wild, raw(stage) as other:
        for _ in range(200):
            wild.send(frames.RstStreamFrame(wild.call(RANGE, WAIT), 8))
        for _ in range(40):  # more frames than the burst, but each call is answered
            assert await other.ask() == (0, "")
        for _ in range(50):
            assert await other.ask(key=b"fail", limit=5) == (5, "")
        assert 20 < stage.ended.count((RANGE, Code.CANCELLED)) < 46
        for call in tuple(stage.board.open):
            call.transport.abort()


async def test_a_connection_gets_one_write_for_a_turn_of_frames_and_forgets_old_streams():
    async with staged() as stage, raw(stage) as client:
        client.call(WATCH, end=False)
        await client.settled()
        (call,) = stage.board.open
        batches, write = [], call.connection._http2.take

        def counted():
            batches.append(len(stage.ended))
            return write()

        call.connection._http2.take = counted
        client.send(*(each for _ in range(320) for each in client.frames_of(RANGE, bytes(5))))
        await client.status(client.next_id - 2)
        assert 10 <= len(set(batches) - {0}) <= 12
        assert len(call.connection._http2.streams) == 1


@pytest.mark.parametrize(
    ("data", "code", "words"),
    [
        (b"\xff\xff\xff\0\0\0\0\0\1", 6, b"FRAME_BYTES_MAX"),
        (
            frames.HeadersFrame(1, bytes(16384)).serialize()
            + frames.ContinuationFrame(1, b"\0").serialize(),
            1,
            b"HEADER_BYTES_MAX",
        ),
        (frames.HeadersFrame(1, b"\x90" * 1000, flags=["END_HEADERS"]).serialize(), 11, b""),
        (
            frames.SettingsFrame(0, dict.fromkeys(range(20, 120), 1)).serialize(),
            11,
            b"SETTINGS_MAX",
        ),
        (frames.DataFrame(7, b"x").serialize(), 1, b""),
    ],
    ids=["frame", "headers", "unpacked headers", "settings", "no stream"],
)
async def test_a_connection_that_breaks_a_limit_is_told_and_closed(data, code, words):
    async with staged() as stage, raw(stage) as client:
        client.writer.write(data)
        last = await client.next_of(frames.GoAwayFrame)
        assert last.error_code == code and words in last.additional_data
        await client.reader.read()


async def test_a_connection_too_many_evicts_an_idle_one_or_is_refused(monkeypatch):
    monkeypatch.setattr(wire, "CONNECTIONS_MAX", 2)
    async with staged() as stage, raw(stage) as busy, raw(stage) as idle:
        busy.call(WATCH, end=False)
        await busy.settled()
        await idle.settled()
        async with raw(stage) as new:
            new.call(WATCH, end=False)
            assert b"CONNECTIONS_MAX" in (await idle.next_of(frames.GoAwayFrame)).additional_data
            await new.settled()
            async with raw(stage) as last:
                assert (await last.next_of(frames.GoAwayFrame)).error_code == 11
            assert await busy.ask() == await new.ask() == (0, "")


async def test_at_shutdown_clients_are_told_streams_end_and_calls_finish(monkeypatch):
    monkeypatch.setattr(server, "STOP_S", 60)
    stage, sock, stop = Stage(), socket.create_server(("127.0.0.1", 0)), asyncio.Event()
    stage.name = sock.getsockname()

    async def serve():
        async with stage.serving(sock):
            await stop.wait()

    serving = asyncio.create_task(serve())
    async with raw(stage, window=1 << 30) as client:
        stream = client.call(WATCH, framed(watching()))
        call = client.call(RANGE, framed(RangeRequest(key=b"wait", limit=2 << 20)))
        await until(lambda: stage.waiting == 2)
        stop.set()
        last = await client.next_of(frames.GoAwayFrame)
        assert (last.error_code, last.last_stream_id) == (0, call)
        assert (
            await client.status(stream) == await client.ask() == (14, "etcdserver: server stopped")
        )
        stage.release.set()
        assert await client.status(call) == (0, "")
        assert len(client.data[call]) > 2 << 20
        await serving
        await client.reader.read()


@pytest.mark.parametrize("by", ["guard", "handler", "no leader"])
async def test_a_stream_is_refused_only_after_its_first_request(monkeypatch, by):
    """Otherwise Go's client fails to send that request, and reports only "EOF"."""
    refusal = RpcError(Code.PERMISSION_DENIED, "revoked")

    async def refuse(*_):
        raise refusal

    monkeypatch.setattr(calls, "REFUSAL_S", 3600)
    monkeypatch.setattr(calls, "AGAIN_S", 3600)
    async with staged() as stage, raw(stage) as client:
        stage.handlers[KEEP_ALIVE] = refuse
        stage.refusal, stage.has_leader = refusal if by == "guard" else None, by != "no leader"
        expected = NO_LEADER if by == "no leader" else (7, "revoked")

        def opened():
            head, _ = client.frames_of(KEEP_ALIVE, more={"hasleader": "true"})
            client.send(head)
            return head.stream_id

        stream = opened()
        await client.ask()
        await client.ask()
        assert not client.headers[stream]
        client.send(*client.data_frames(stream, framed(LeaseKeepAliveRequest(ID=1))))
        assert await client.status(stream) == expected
        monkeypatch.setattr(calls, "REFUSAL_S", 0)
        assert await client.status(opened()) == expected, "a silent client is told too"
