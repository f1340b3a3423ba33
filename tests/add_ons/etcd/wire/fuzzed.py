"""The endpoint's decoders, as the fuzzer runs them."""

from __future__ import annotations

import asyncio
from random import Random

import msgspec
from hyperframe import frame as frames

from tests.add_ons.etcd.wire.served import (
    KEEP_ALIVE,
    PREFACE,
    PUT,
    WATCH,
    Raw,
    Stage,
    framed,
    watching,
)
from tests.fuzz.mutate import spoilt
from trex_paxos.etcd.rpc import Code, RpcError
from trex_paxos.etcd.wire import messages
from trex_paxos.etcd.wire.calls import Switchboard
from trex_paxos.etcd.wire.grpc import GrpcConnection, cut_message
from trex_paxos.etcd.wire.mapping import JsonCutter, as_json

TXN = messages.TxnRequest(
    compare=[{"key": b"a", "target": "MOD", "mod_revision": 7}],
    success=[{"request_put": {"key": b"a", "value": b"\xff", "lease": -1, "prev_kv": True}}],
    failure=[{"request_txn": {"success": [{"request_range": {"key": b"a", "sort_order": 2}}]}}],
)
ODD = (None, True, -1, 2**64, 1.5, "", "\0", "é", "9" * 30, "MOD", [], [None], [[]], {}, {"key": 1})


def _maybe_spoilt(chance: Random, data: bytes) -> bytes:
    return spoilt(data, chance, (data,)) if chance.random() < 0.7 else data


def _odd(chance: Random, value: object) -> object:
    if chance.random() < 0.05:
        return chance.choice(ODD)
    if isinstance(value, dict):
        return {name: _odd(chance, each) for name, each in value.items()}
    return [_odd(chance, each) for each in value] if isinstance(value, list) else value


def json_case(chance: Random) -> bytes:
    return _maybe_spoilt(chance, msgspec.json.encode(_odd(chance, as_json(TXN))))


def read_json(data: bytes) -> object:
    return JsonCutter().cut(bytearray(data), messages.TxnRequest)


def message_case(chance: Random) -> bytes:
    return _maybe_spoilt(chance, framed(TXN))


def read_message(data: bytes) -> object:
    return cut_message(bytearray(data), messages.TxnRequest)


def frames_case(chance: Random) -> bytes:
    """Calls, with other frames between theirs."""
    client = Raw(None, None)
    some = [frames.SettingsFrame(0)]
    for path in chance.choices([PUT, WATCH, KEEP_ALIVE, "/"], k=2):
        more = chance.choice([*[{}] * 12, {"content-length": "3"}, {":status": "100"}])
        some += client.frames_of(path, framed(watching()), more, end=chance.random() < 0.5)
    for _ in range(chance.randrange(4)):
        stream, number = chance.choice([1, 1, 1, 3, 3, 5]), chance.choice([0, 1, 9, 2**31 - 1])
        flags = chance.choice([["END_HEADERS"], ["END_HEADERS", "END_STREAM"], []])
        other = [
            frames.RstStreamFrame(stream, 8),
            frames.WindowUpdateFrame(chance.choice([0, stream]), number),
            frames.SettingsFrame(0, {chance.choice([1, 3, 4, 6, 99]): number}),
            frames.DataFrame(stream, bytes(5)),
            frames.HeadersFrame(stream, b"\x90", flags=flags),
            frames.PushPromiseFrame(stream, 2, b"\x90", flags=["END_HEADERS"]),
            frames.PriorityFrame(stream, 1),
            frames.PingFrame(0),
            frames.GoAwayFrame(0),
        ]
        some.insert(chance.randint(2, len(some)), chance.choice(other))
    data = b"".join(each.serialize() for each in some)
    return PREFACE + (spoilt(data, chance, (data,)) if chance.random() < 0.3 else data)


class _Wire(asyncio.Transport):
    is_aborted = False

    def abort(self):
        self.is_aborted = True

    def is_closing(self):
        return self.is_aborted

    def get_write_buffer_size(self):
        return 0

    def nothing(self, *_, **__):
        pass

    write = set_write_buffer_limits = pause_reading = resume_reading = nothing


async def read_frames(data: bytes) -> None:
    """Raises :class:`RpcError` if the connection was closed for ``data``."""
    failures, loop = [], asyncio.get_running_loop()
    loop.set_exception_handler(lambda _, context: failures.append(context["exception"]))
    board = Switchboard(Stage().handlers, lambda _: None, lambda: True, lambda *_: None)
    connection, wire = GrpcConnection(board, {}), _Wire()
    try:
        connection.connection_made(wire)
        step = len(data) % 97 + 30
        for at in range(0, len(data), step):
            connection.data_received(data[at : at + step])
            await asyncio.sleep(0)
        await asyncio.sleep(0)
    finally:
        connection.connection_lost(None)
        await board.stop(1)
        loop.set_exception_handler(None)
    if failures:
        raise failures[0]
    assert board.received.total == board.queued.total == len(board.open) == 0
    if wire.is_aborted:
        raise RpcError(Code.CANCELLED, "closed")
