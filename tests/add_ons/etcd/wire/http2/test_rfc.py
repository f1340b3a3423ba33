"""Each MUST of RFC 9113 that binds a server without push, by its section.

Those of the sections 3 to 10 that have no row here:

- 3.2, 3.3 (ALPN, prior knowledge), 9.2 (TLS): ``../test_port.py`` holds ALPN, and
  ``tests/runtime/test_ports.py`` the versions and ciphers. Python's ``ssl`` has no compression and
  no authentication after the handshake, unless asked to. The port switches renegotiation off.
- 4.3.1 (a block after our table has shrunk), 5.1.2 (our limit on streams), 6.9.3 (a smaller
  window): we never announce any of these.
- 5.1 (reserved streams), 5.1.1 (even ids), 6.6, 8.4.1, 8.4.2: we never push.
- 6.1, 6.2 (padding is zero): we never pad.
- 5.2.2 (read at once): on purpose, a client that floods or does not read is read later (10.5).
  ``test_floods.py`` shows that it is read on.
- 5.4.1 (close after GOAWAY), 8.7 (nothing above its stream is processed): these bind the owner. See
  ``…_is_told_and_closed`` and ``test_at_shutdown_…`` in ``../test_grpc.py``.
- 6.8 (guard logged debug data): it is never logged. 8.2.3 (join cookies): they are passed nowhere.
- 8.2, 8.2.2, 8.3, 8.3.2 (fields of responses), 8.3.1 (``Host`` is not the target), 8.5 (tunnels):
  these bind the owner too. See ``test_clients.py``.
- 8.3.1 (no user in ``:authority``) binds clients; gRPC's send authorities that are no host at all.
- All that binds only clients, intermediaries or extensions.
"""

import hpack
import pytest

from tests.add_ons.etcd.wire.http2.written import (
    ACK,
    CONTINUATION,
    DATA,
    END,
    GOAWAY,
    HEADERS,
    MOST,
    PADDED,
    PING,
    PRIORITY,
    PUSH,
    REQUEST,
    SETTINGS,
    WEIGHTED,
    WHOLE,
    block,
    frame,
    headers,
    reset,
    settings,
    split,
    window,
)  # fmt: skip
from tests.add_ons.etcd.wire.served import PREFACE
from trex_paxos.etcd.wire.http2.connection import RESETS_KEPT, Http2
from trex_paxos.etcd.wire.http2.frames import Fault, Http2Error
from trex_paxos.etcd.wire.http2.headers import encoded

PROTOCOL, FLOW, CLOSED, SIZE, COMPRESSION, CALM = 1, 3, 5, 6, 9, 11
OPEN, HALF_CLOSED, CLOSED_ONE, SKIPPED, RESET_BY_US, IDLE = 1, 3, 5, 7, 9, 11
BLOCK, OK = block(REQUEST), encoded((b":status", b"200"))
BEGUN = frame(HEADERS, IDLE, BLOCK[:5])
SETTLED, PONG = frame(SETTINGS, flags=ACK), frame(PING, 0, b"12345678", ACK)
FULL = frame(DATA, OPEN, bytes(16384))
METHOD, SCHEME, PATH, AUTHORITY = REQUEST


def read(server, data):
    server.feed(data)
    return list(server.events(MOST))


def told(server, data):
    """The names of the events, and all that is sent."""
    names = " ".join(type(each).__name__ for each in read(server, data))
    sent = server.take() + b"".join(server.pongs)
    server.pongs.clear()
    return names, sent


@pytest.fixture
def server():
    """It has a stream in each state."""
    server = Http2()
    read(server, PREFACE + settings() + headers(OPEN) + headers(HALF_CLOSED, flags=END))
    for opened in read(server, headers(CLOSED_ONE, flags=END) + headers(RESET_BY_US)):
        server.send_headers(opened.stream, OK, is_last=True)
    server.take()
    return server


def rows(*table):
    return pytest.mark.parametrize("row", [pytest.param(row[1:], id=row[0]) for row in table])


@rows(
    ("4.2 a frame is too large", frame(DATA, OPEN, bytes(16385)), SIZE),
    ("4.2 headers are too large, by their head", frame(HEADERS, IDLE, bytes(16385))[:9], SIZE),
    ("4.2 an unknown frame is too large", frame(99, 0, bytes(16385)), SIZE),
    ("4.2 no length of padding", frame(DATA, OPEN, b"", PADDED), SIZE),
    ("4.2 half a priority", frame(HEADERS, IDLE, bytes(4), WHOLE | WEIGHTED), SIZE),
    ("4.2 a short GOAWAY", frame(GOAWAY, 0, bytes(7)), SIZE),
    ("4.3 DATA within a block", BEGUN + frame(DATA, IDLE), PROTOCOL),
    ("4.3 an index of 0", frame(HEADERS, IDLE, b"\x80", WHOLE), COMPRESSION),
    ("4.3 an index beyond the table", frame(HEADERS, IDLE, b"\xbe", WHOLE), COMPRESSION),
    ("4.3 half a field", frame(HEADERS, IDLE, BLOCK[:-1], WHOLE), COMPRESSION),
    ("4.3 bad Huffman code", frame(HEADERS, IDLE, b"\x04\x81\xff", WHOLE), COMPRESSION),
    ("4.3 an endless number", frame(HEADERS, IDLE, b"\xff" * 9000 + b"\1", WHOLE), COMPRESSION),
    ("4.3 a bad block on a reset stream", frame(HEADERS, RESET_BY_US, b"\x80", WHOLE), COMPRESSION),
    ("4.3.1 a table of 4097", frame(HEADERS, IDLE, b"\x3f\xe2\x1f" + BLOCK, WHOLE), COMPRESSION),
    ("4.3.1 a late size of the table", frame(HEADERS, IDLE, BLOCK + b"\x20", WHOLE), COMPRESSION),
    ("5.1 DATA when idle", frame(DATA, IDLE), PROTOCOL),
    ("5.1 WINDOW_UPDATE when idle", window(IDLE, 1), PROTOCOL),
    ("5.1 DATA on a stream of the server", frame(DATA, 2), PROTOCOL),
    ("5.1 HEADERS on a stream of the server", headers(2), PROTOCOL),
    ("5.1.1 an even id", headers(IDLE + 1), PROTOCOL),
    ("5.1.1 a lower id", headers(SKIPPED), PROTOCOL),
    ("5.1.1 an id is used again", headers(CLOSED_ONE), PROTOCOL),
    ("5.5 an unknown frame within a block", BEGUN + frame(99, IDLE), PROTOCOL),
    ("6.1 no stream", frame(DATA), PROTOCOL),
    ("6.1 too much padding", frame(DATA, OPEN, b"\2\0", PADDED), PROTOCOL),
    ("6.2 HEADERS within a block", BEGUN + headers(IDLE + 2), PROTOCOL),
    ("6.2 no stream", headers(0), PROTOCOL),
    ("6.2 too much padding", frame(HEADERS, IDLE, b"\2\0", PADDED | WHOLE), PROTOCOL),
    ("6.2 padding over a priority", frame(HEADERS, IDLE, b"\1" * 6, PADDED | WEIGHTED), PROTOCOL),
    ("6.3 no stream", frame(PRIORITY, 0, bytes(5)), PROTOCOL),
    ("6.3 within a block", BEGUN + frame(PRIORITY, IDLE, bytes(5)), PROTOCOL),
    ("6.3 its size; 5.4.1 lets it end the connection", frame(PRIORITY, OPEN, bytes(4)), SIZE),
    ("6.4 no stream", reset(0), PROTOCOL),
    ("6.4 when idle", reset(IDLE), PROTOCOL),
    ("6.4 its size", frame(3, OPEN, bytes(5)), SIZE),
    ("6.5 an ACK with a body", frame(SETTINGS, 0, bytes(6), ACK), SIZE),
    ("6.5 a stream", frame(SETTINGS, OPEN), PROTOCOL),
    ("6.5 half a setting", frame(SETTINGS, 0, bytes(7)), SIZE),
    ("6.5.2 ENABLE_PUSH", settings((2, 2)), PROTOCOL),
    ("6.5.2 INITIAL_WINDOW_SIZE", settings((4, MOST + 1)), FLOW),
    ("6.5.2 a small MAX_FRAME_SIZE", settings((5, 16383)), PROTOCOL),
    ("6.5.2 a large MAX_FRAME_SIZE", settings((5, 2**24)), PROTOCOL),
    ("6.5.3 each value counts", settings((4, MOST + 1), (4, 1)), FLOW),
    ("6.6 no stream", frame(PUSH, 0, bytes(4), WHOLE), PROTOCOL),
    ("6.7 a stream", frame(PING, OPEN, bytes(8)), PROTOCOL),
    ("6.7 its size", frame(PING, 0, bytes(9)), SIZE),
    ("6.8 a stream", frame(GOAWAY, OPEN, bytes(8)), PROTOCOL),
    ("6.9 nothing for the connection", window(0, 0), PROTOCOL),
    ("6.9 its size", frame(8, OPEN, bytes(3)), SIZE),
    ("6.9.1 the connection's window overflows", window(0, MOST - 65534), FLOW),
    ("6.9.1 above our window", FULL * 16 + frame(DATA, OPEN, b"x"), FLOW),
    ("6.1 padding uses the window", FULL * 16 + frame(DATA, OPEN, b"\0", PADDED), FLOW),
    ("6.9.2 a setting overflows a window", window(OPEN, 1) + settings((4, MOST)), FLOW),
    ("6.10 another stream", BEGUN + frame(CONTINUATION, OPEN, BLOCK[5:], WHOLE), PROTOCOL),
    ("6.10 no stream", BEGUN + frame(CONTINUATION, 0, BLOCK[5:], WHOLE), PROTOCOL),
    ("6.10 it is not followed", BEGUN + frame(CONTINUATION, IDLE) + settings(), PROTOCOL),
    ("6.10 after a whole block", headers(IDLE) + frame(CONTINUATION, IDLE, b"", WHOLE), PROTOCOL),
    ("8.4 a client pushes", frame(PUSH, OPEN, (2).to_bytes(4) + BLOCK, WHOLE), PROTOCOL),
    ("10.5 too many settings", settings(*[(9, 0)] * 65), CALM),
    ("10.5 17 sizes", frame(HEADERS, IDLE, b"\x20" * 16 + b"\x3f\xe1\x1f", WHOLE), COMPRESSION),
    ("10.5.1 a long block", BEGUN + frame(CONTINUATION, IDLE, bytes(16380)), PROTOCOL),
    ("10.5.1 a block that unpacks too far", frame(HEADERS, IDLE, b"\x90" * 300, WHOLE), CALM),
)
def test_the_connection_ends(server, row):
    data, code = row
    with pytest.raises(Http2Error) as caught:
        read(server, data)
    assert caught.value.fault == code


@rows(
    ("3.4 another preface", b"PRI * HTTP/1.1"),
    ("3.4 no SETTINGS", PREFACE + frame(PING, 0, bytes(8))),
    ("3.4 only an ACK", PREFACE + SETTLED),
)
def test_a_bad_preface_ends_the_connection(row):
    with pytest.raises(Http2Error) as caught:
        read(Http2(), *row)
    assert caught.value.fault == PROTOCOL


def sized(length):
    return headers(IDLE, [*REQUEST, ("content-length", length)])


TRAILERS = [("a", "b")]


@rows(
    ("5.1 DATA when half closed", frame(DATA, HALF_CLOSED), HALF_CLOSED, CLOSED),
    ("5.1 HEADERS when half closed", headers(HALF_CLOSED, TRAILERS, END), HALF_CLOSED, CLOSED),
    ("5.1 trailers when closed", headers(CLOSED_ONE, TRAILERS, END), CLOSED_ONE, CLOSED),
    ("5.4.2 only one reset", frame(DATA, HALF_CLOSED) * 3, HALF_CLOSED, CLOSED),
    ("6.1 DATA when closed", frame(DATA, CLOSED_ONE), CLOSED_ONE, CLOSED),
    ("6.1 DATA when skipped", frame(DATA, SKIPPED), SKIPPED, CLOSED),
    ("6.1 DATA after the client's reset", reset(OPEN) + frame(DATA, OPEN), OPEN, CLOSED),
    ("6.9 nothing for a stream", window(OPEN, 0), OPEN, PROTOCOL),
    ("6.9.1 a stream's window overflows", window(OPEN, MOST - 65534), OPEN, FLOW),
    ("8.1 a pseudo-header in trailers", headers(OPEN, [PATH], END), OPEN, PROTOCOL),
    ("8.1 trailers that do not end", headers(OPEN, TRAILERS), OPEN, PROTOCOL),
    ("8.1.1 a longer body", sized("1") + frame(DATA, IDLE, b"ab"), IDLE, PROTOCOL),
    ("8.1.1 a shorter body", sized("2") + frame(DATA, IDLE, b"a", END), IDLE, PROTOCOL),
    ("8.1.1 early trailers", sized("1") + headers(IDLE, TRAILERS, END), IDLE, PROTOCOL),
    ("8.1.1 no body", headers(IDLE, [*REQUEST, ("content-length", "1")], END), IDLE, PROTOCOL),
    ("8.2.1 a bad field in trailers", headers(OPEN, [("A", "b")], END), OPEN, PROTOCOL),
)
def test_only_the_stream_ends(server, row):
    data, stream, code = row
    was_open = stream in server.streams or data.startswith((sized("1"), sized("2")))
    names, sent = told(server, data)
    assert sent == reset(stream, code) and stream not in server.streams
    assert names.count("Dropped") == was_open and "Received" not in names
    assert told(server, headers(IDLE + 2)) == ("Requested", b"")


@rows(
    *((f"8.1.1 a length of {n!r}", [*REQUEST, ("content-length", n)]) for n in ("", "-1", "1, 1")),
    ("8.1.1 two lengths", [*REQUEST, ("content-length", "1"), ("content-length", "2")]),
    ("8.2.1 no name", [*REQUEST, ("", "b")]),
    *((f"8.2.1 the value {v!r}", [*REQUEST, ("a", v)]) for v in (" b", "b ", "\tb", "b\t", "b\n")),
    ("8.2.1 the value of a pseudo-header", [METHOD, SCHEME, PATH, (":authority", "a\rb")]),
    *(
        (f"8.2.2 {name}", [*REQUEST, (name, "a")])
        for name in ("connection", "proxy-connection", "keep-alive", "transfer-encoding", "upgrade")
    ),
    ("8.2.2 te", [*REQUEST, ("te", "trailers, gzip")]),
    ("8.3 an unknown pseudo-header", [*REQUEST, (":protocol", "a")]),
    ("8.3 one of responses", [*REQUEST, (":status", "200")]),
    ("8.3 one after a field", [METHOD, SCHEME, ("a", "b"), PATH]),
    ("8.3 all after a field", [("content-length", "x"), *REQUEST]),
    *((f"8.3 {each[0]} twice", [*REQUEST, each]) for each in REQUEST),
    *((f"8.3.1 no {REQUEST[n][0]}", REQUEST[:n] + REQUEST[n + 1 :]) for n in range(3)),
    *((f"8.3.1 the method {v!r}", [(":method", v), SCHEME, PATH]) for v in ("", "a b")),
    *((f"8.3.1 the scheme {v!r}", [METHOD, (":scheme", v), PATH]) for v in ("", "http:")),
    *((f"8.3.1 the path {v!r}", [METHOD, SCHEME, (":path", v)]) for v in ("", "a", "/a b")),
    ("8.3.1 no field", []),
    ("8.5 a scheme", [(":method", "CONNECT"), AUTHORITY, SCHEME]),
    ("8.5 a path", [(":method", "CONNECT"), AUTHORITY, PATH]),
    ("8.5 no authority", [(":method", "CONNECT")]),
    ("8.5 an empty authority", [(":method", "CONNECT"), (":authority", "")]),
)
def test_a_malformed_request_never_reaches_the_owner(server, row):
    assert told(server, headers(IDLE, *row) + frame(DATA, IDLE)) == ("", reset(IDLE, PROTOCOL))


def test_8_2_1_each_byte_in_a_name_and_in_a_value(server):
    for byte in range(256):
        text, stream = b"a%cb" % byte, IDLE + 4 * byte
        is_bad = byte <= 0x20 or 0x41 <= byte <= 0x5A or byte >= 0x7F or byte == 0x3A
        assert bool(read(server, headers(stream, [*REQUEST, (text, "b")]))) is not is_bad
        is_bad = byte in (0, 0x0A, 0x0D)
        assert bool(read(server, headers(stream + 2, [*REQUEST, ("a", text)]))) is not is_bad


@rows(
    ("4.1 unknown types", frame(99, 0, b"a") + frame(10, IDLE) + frame(255, OPEN), "", b""),
    ("4.1 unused flags of a PING", frame(PING, 0, b"12345678", 0xFE), "", PONG),
    ("4.1 unused flags of DATA", frame(DATA, OPEN, b"", 0xF6), "Received", b""),
    ("4.1 unused flags of HEADERS", headers(IDLE, flags=0xD2), "Requested", b""),
    ("4.1 the reserved bit", frame(DATA, OPEN + 2**31) + window(2**31, 2**31 + 1), "Received", b""),
    ("4.2 a frame of 16 KiB", FULL, "Received", b""),
    ("5.1 late DATA", frame(DATA, RESET_BY_US, b"a"), "", b""),
    ("5.1 late trailers", headers(RESET_BY_US, TRAILERS, END), "", b""),
    ("5.1 a late reset", reset(CLOSED_ONE) + reset(RESET_BY_US), "", b""),
    ("5.1.1 the highest id", headers(MOST), "Requested", b""),
    ("5.4.2 no reset for a reset", reset(OPEN) * 2, "Dropped", b""),
    ("5.5 an unknown setting", settings((0, 7), (8, 7), (0xFFFF, 2**32 - 1)), "", SETTLED),
    ("6.1 only padding", frame(DATA, OPEN, b"\1\0", PADDED), "Received", b""),
    ("6.3 in any state", b"".join(frame(PRIORITY, n, bytes(5)) for n in range(1, 14)), "", b""),
    ("6.3 it opens nothing", frame(PRIORITY, 99, bytes(5)) + headers(IDLE), "Requested", b""),
    (
        "6.5 all",
        settings((1, 0), (2, 1), (3, 0), (4, MOST), (5, 2**24 - 1), (6, 0)),
        "Widened",
        SETTLED,
    ),
    ("6.5.3 each is acknowledged", settings() + settings((5, 16384)), "", SETTLED * 2),
    ("6.5.3 but no ACK", SETTLED, "", b""),
    ("6.7 a ping is answered", frame(PING, 0, b"12345678"), "", PONG),
    ("6.7 but no answer", PONG, "", b""),
    ("6.8 streams go on", frame(GOAWAY, 0, bytes(9)) + frame(DATA, OPEN), "Received", b""),
    ("6.9 when half closed", window(HALF_CLOSED, 1), "Widened", b""),
    ("6.9 when closed", window(CLOSED_ONE, 1) + window(RESET_BY_US, 1), "", b""),
    ("6.9 dropped DATA counts", frame(DATA, RESET_BY_US, bytes(16384)) * 512, "", window(0, 2**23)),
    ("6.9.1 largest windows", window(0, MOST - 65535) + window(OPEN, MOST - 65535), "Widened", b""),
    (
        "6.10 any number",
        BEGUN + frame(9, IDLE) * 99 + frame(9, IDLE, BLOCK[5:], WHOLE),
        "Requested",
        b"",
    ),
    ("7 an unknown code", reset(OPEN, 999) + frame(GOAWAY, 0, b"\xff" * 8), "Dropped", b""),
    ("8.1 trailers", headers(OPEN, TRAILERS, END), "Received", b""),
    (
        "8.1.1 no padding in a length",
        sized("1") + frame(DATA, IDLE, b"\1a\0", PADDED | END),
        "Requested Received",
        b"",
    ),
    ("8.2.2 te", headers(IDLE, [*REQUEST, ("te", "Trailers")]), "Requested", b""),
    (
        "8.3.1 no authority",
        headers(IDLE, [(":method", "OPTIONS"), SCHEME, (":path", "*")]),
        "Requested",
        b"",
    ),
    ("8.5 CONNECT", headers(IDLE, [(":method", "CONNECT"), AUTHORITY]), "Requested", b""),
)
def test_it_is_accepted(server, row):
    assert told(server, row[0]) == row[1:]


def test_3_4_our_settings_come_first_and_6_5_2_allow_no_push():
    _, sent = told(Http2(), PREFACE + settings())
    assert sent == settings((4, 256 << 10), (6, 16 << 10)) + window(0, 16 << 20) + SETTLED


def test_4_1_we_send_no_large_frame_no_unused_flag_and_no_reserved_bit(server):
    stream = server.streams[HALF_CLOSED]
    server.send_headers(stream, OK)
    server.send_data(stream, bytes(16385))
    server.send_headers(stream, b"", is_last=True)
    assert list(split(server.take())) == [
        frame(HEADERS, HALF_CLOSED, OK, WHOLE),
        frame(DATA, HALF_CLOSED, bytes(16384)),
        frame(DATA, HALF_CLOSED, b"\0"),
        frame(HEADERS, HALF_CLOSED, b"", WHOLE | END),
    ]
    assert list(server.streams) == [OPEN]


@pytest.mark.parametrize("stream", [RESET_BY_US, IDLE], ids=["5.1 late", "4.3 malformed"])
@pytest.mark.parametrize("has_gone", [False, True], ids=["", "6.8 after GOAWAY"])
def test_a_block_that_is_dropped_changes_the_table(server, stream, has_gone):
    if has_gone:
        server.go_away()
    encoder = hpack.Encoder()
    assert not read(server, frame(HEADERS, stream, encoder.encode(TRAILERS), WHOLE | END))
    (opened,) = read(server, frame(HEADERS, IDLE + 2, BLOCK + encoder.encode(TRAILERS), WHOLE))
    assert opened.fields.values[b"a"] == b"b"


def test_4_3_the_same_block_means_what_the_table_says_now(server):
    streams = iter(range(IDLE, 999, 2))
    for value in (b"1", b"2"):
        read(server, frame(HEADERS, next(streams), BLOCK + b"\x40\1a\1" + value, WHOLE))
        for count in [*range(1, 20), 1, 1]:
            data = frame(HEADERS, next(streams), b"\x83\x86\x84" + b"\xbe" * count, WHOLE)
            assert read(server, data)[0].fields.values[b"a"] == value
            assert len(server._reader._known) <= 16


def test_4_3_1_the_block_after_a_smaller_table_begins_with_its_size(server):
    told(server, settings((1, 0)))
    for start in (b"\x20", b""):
        server.send_headers(server.streams[OPEN], OK)
        assert server.take() == frame(HEADERS, OPEN, start + OK, WHOLE)


def test_5_4_2_only_the_last_resets_are_remembered(server):
    read(server, b"".join(headers(IDLE + 2 * n, []) for n in range(RESETS_KEPT)))
    server.take()
    assert told(server, frame(DATA, IDLE)) == ("", b"")
    assert told(server, frame(DATA, RESET_BY_US)) == ("", reset(RESET_BY_US, CLOSED))


def test_6_2_the_flags_of_a_block_are_those_of_its_first_frame(server):
    first = frame(HEADERS, IDLE, b"\2" + bytes(5) + BLOCK[:5] + b"\0\0", PADDED | WEIGHTED | END)
    (ended,) = read(server, first + frame(CONTINUATION, IDLE, BLOCK[5:], WHOLE | PADDED))
    (going,) = read(server, frame(HEADERS, 13) + frame(CONTINUATION, 13, BLOCK, WHOLE | END))
    assert ended.stream.is_half_closed and not going.stream.is_half_closed
    assert ended.fields.values == going.fields.values


def test_6_8_goaway_names_the_highest_stream_and_never_a_higher_one_later(server):
    server.go_away()
    read(server, headers(IDLE))
    server.go_away(Fault.PROTOCOL_ERROR, "why")
    last = RESET_BY_US.to_bytes(4)
    assert server.take() == frame(GOAWAY, 0, last + bytes(4)) + frame(
        GOAWAY, 0, last + b"\0\0\0\1why"
    )


@pytest.mark.parametrize("more", [window(0, 1), window(OPEN, 1)])
def test_6_9_1_no_data_is_sent_beyond_either_window(server, more):
    read(server, more)
    with pytest.raises(AssertionError):
        server.send_data(server.streams[OPEN], bytes(65536))
    assert server.take() == b""


def test_6_9_2_a_setting_moves_the_windows_of_streams_even_below_zero(server):
    stream = server.streams[OPEN]
    server.send_data(stream, bytes(60_000))
    assert not read(server, settings((4, 99_999), (4, 16_000)))  # 6.5.3: in their order
    assert (server.window, server.window_of(stream)) == (5535, -44_000)
    read(server, window(OPEN, 44_001))
    assert (server.window_of(stream), server.window_of(server.streams[HALF_CLOSED])) == (1, 16_000)


def test_6_9_a_window_is_reopened_by_what_was_used_until_the_client_has_sent_all(server):
    stream = server.streams[OPEN]
    read(server, FULL * 7)
    assert not server.reopen(stream)
    read(server, FULL + frame(DATA, OPEN, b"\1\0", PADDED))
    assert server.reopen(stream) and server.take() == window(OPEN, 8 * 16384 + 2)
    read(server, FULL * 16 + frame(DATA, OPEN, flags=END))
    assert not server.reopen(stream)


def test_8_1_a_client_is_asked_to_stop_only_after_the_whole_response(server):
    server.send_headers(server.streams[OPEN], OK, is_last=True)
    assert server.take() == frame(HEADERS, OPEN, OK, WHOLE | END) + reset(OPEN, 0)


def test_8_1_a_response_without_trailers_is_ended_or_broken_off(server):
    server.end(server.streams[HALF_CLOSED])
    server.break_off(server.streams[OPEN])
    assert server.take() == frame(DATA, HALF_CLOSED, b"", END) + reset(OPEN, Fault.INTERNAL_ERROR)
    assert not server.streams


def test_10_5_a_turn_ends_at_its_cost_and_only_an_unfinished_frame_is_kept(server):
    server.feed(frame(DATA, OPEN) * 100 + FULL[:100])
    assert [len(list(server.events(64))) for _ in range(3)] == [64, 36, 0]
    assert len(server._input) == 100
