"""Strict clients at the port: h2, and nghttp2's programs, which have no code in common with it."""

import re
import shutil

import anyio
import pytest
from h2 import events
from h2.connection import H2Connection

from tests.add_ons.etcd.wire.served import PUT, RANGE, connected, framed, headers_of, raw, staged
from trex_paxos.etcd.rpc import Code
from trex_paxos.etcd.wire.messages import (
    PutRequest,
    PutResponse,
    RangeRequest,
    RangeResponse,
)

GRPC = "-H", "content-type: application/grpc", "-H", "te: trailers"


def needs(program):
    reason = f"no {program}: apt install nghttp2-client"
    return pytest.mark.skipif(not shutil.which(program), reason=reason)


async def test_8_2_and_8_3_2_the_fields_of_responses_are_well_formed():
    failing = RangeRequest(key=b"fail", limit=5, range_end=" a\r\n\0é\t ".encode())
    connect = {":method": "CONNECT", ":authority": "localhost:1"}
    client, statuses, ended = H2Connection(), {}, 0
    client.initiate_connection()
    for stream, fields, request in (
        (1, headers_of(RANGE), RangeRequest()),
        (3, headers_of(RANGE), failing),
        (5, headers_of(RANGE, {":method": "HEAD"}), RangeRequest()),
        (7, connect, RangeRequest()),  # 8.5: there is never a tunnel
    ):
        client.send_headers(stream, list(fields.items()))
        client.send_data(stream, framed(request), end_stream=True)
    async with staged() as stage, connected(stage) as (reader, writer):
        writer.write(client.data_to_send())
        while ended < 4:
            data = await reader.read(9999)
            assert data
            for event in client.receive_data(data):
                ended += isinstance(event, events.StreamEnded)
                if isinstance(event, events.ResponseReceived):
                    statuses[event.stream_id] = int(dict(event.headers)[b":status"])
    assert statuses == {1: 200, 3: 200, 5: 405, 7: 415}


async def test_8_3_1_host_does_not_replace_the_authority():
    async with staged() as stage, raw(stage) as client:
        assert await client.ask({":authority": "right", "host": "wrong"}) == (0, "")
        assert {each.host for each in stage.visitors} == {"right"}


async def output_of(program, stage, path, request, tmp_path, *options):
    body = tmp_path / "body"
    body.write_bytes(framed(request))
    command = program, *GRPC, "-d", body, *options, f"http://{stage.address}{path}"
    done = await anyio.run_process(command)
    assert not done.stderr
    return done.stdout


@needs("nghttp")
@pytest.mark.parametrize(
    "options",
    [
        (),
        ("--padding=255", "--trailer=sum: 1"),
        ("--window-bits=10", "--connection-window-bits=16", "--no-content-length"),
        ("--header-table-size=0", "--header-table-size=4096", "--encoder-header-table-size=0"),
    ],
    ids=["plain", "padding and trailers", "small windows", "tables"],
)
async def test_nghttp_sends_and_gets_large_bodies(tmp_path, options):
    async with staged() as stage:
        put, get = PutRequest(value=bytes(1 << 20)), RangeRequest(limit=200_000)
        data = await output_of("nghttp", stage, PUT, put, tmp_path, *options)
        assert PutResponse.FromString(data[5:]).header.revision == 1 << 20
        data = await output_of("nghttp", stage, RANGE, get, tmp_path, *options)
        assert RangeResponse.FromString(data[5:]).kvs[0].value == bytes(200_000)


@needs("nghttp")
async def test_nghttp_is_told_of_headers_above_the_limit(tmp_path):
    async with staged() as stage:
        command = "nghttp", "-v", "--continuation", f"http://{stage.address}{RANGE}"
        done = await anyio.run_process(command, check=False, cwd=tmp_path)
        assert b"HEADER_BYTES_MAX" in done.stdout and not stage.ended


@needs("h2load")
@pytest.mark.parametrize("is_at_once", [False, True])
async def test_h2load_gets_all_answers_on_many_streams(tmp_path, is_at_once):
    async with staged() as stage:
        if is_at_once:
            stage.board.short_cuts = {RANGE: lambda *_: bytes(100)}
        options = "-n", "1000", "-c", "4", "-m", "1" if is_at_once else "100"
        text = await output_of("h2load", stage, RANGE, RangeRequest(), tmp_path, *options)
        assert re.search(rb"1000 succeeded, 0 failed, 0 errored, 0 timeout", text), text
        assert stage.ended == [(RANGE, Code.OK)] * 1000
        assert len(stage.requests) == (0 if is_at_once else 1000)
