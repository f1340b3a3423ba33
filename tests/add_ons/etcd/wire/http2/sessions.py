"""Random sessions of h2's client with our server, and their bytes as cases for the fuzzer."""

from __future__ import annotations

import functools
from collections import Counter, defaultdict
from random import Random

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection

from tests.add_ons.etcd.wire.http2 import written
from tests.add_ons.etcd.wire.http2.written import CONTINUATION, HEADERS, PADDED, WHOLE, frame, split
from tests.add_ons.etcd.wire.served import PREFACE
from tests.fuzz.mutate import spoilt
from trex_paxos.etcd.wire.http2.connection import Dropped, Http2, Received, Requested
from trex_paxos.etcd.wire.http2.frames import Http2Error
from trex_paxos.etcd.wire.http2.headers import encoded

BEGIN, DONE = encoded((b":status", b"200")), encoded((b"done", b"yes"))
WINDOWS = (4, [0, 1]), (4, [9**3, 9**6])
REQUEST = [(b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/"), (b":authority", b"a")]


class Session:
    """Both sides act at random, and bytes are under way for a while in both directions."""

    def __init__(self, chance: Random, size_max: int) -> None:
        self.chance, self.size_max = chance, size_max
        self.client, self.server = H2Connection(H2Configuration(client_side=True)), Http2()
        self.client.initiate_connection()
        self.sent = self.client.data_to_send()
        self.up, self.down = bytearray(self.sent), bytearray()
        self.fields, self.requests, self.responses = {}, {}, {}
        self.unsent, self.unanswered = {}, {}
        self.server_got, self.client_got = defaultdict(bytes), defaultdict(bytes)
        self.whole_requests, self.whole_responses = set(), set()
        self.cancelled, self.cut_short = set(), set()
        self.pings, self.pongs, self.unsettled = [], [], 1
        self.seen = Counter()

    def run(self, steps: int) -> Session:
        acts = [self.open, self.other, *[self.upload, self.serve, self.answer, self.hear] * 2]
        for _ in range(steps):
            self.chance.choice(acts)()
            self.flush()
        for _ in range(20_000):
            if not (self.unsent or self.server.streams or self.up or self.down):
                return self
            for act in (self.upload, self.widen, self.flush, self.serve, self.answer, self.hear):
                act()
            self.flush()
        raise AssertionError("the session is stuck")

    def size(self) -> int:
        return self.chance.randrange(self.chance.choice([1, 20, self.size_max]))

    def open(self) -> None:
        chance, stream = self.chance, self.client.get_next_available_stream_id()
        stream += chance.choice([0, 0, 4])
        body = self.requests[stream] = chance.randbytes(self.size())
        more = [(b"te", b"trailers"), (b"content-length", b"%d" % len(body))]
        more += [(b"a", chance.choice([b"1", b"2"])), (b"b", b"x" * (self.size() % 300))]
        pairs = REQUEST + chance.sample(more, chance.choice([0, 0, 1, 4]))
        self.fields[stream] = dict(pairs)
        is_last = not body and chance.random() < 0.5
        weight = chance.choice([None, None, 1, 256])
        self.client.send_headers(stream, pairs, is_last, priority_weight=weight)
        if not is_last:
            self.unsent[stream] = body

    def upload(self) -> None:
        if not self.unsent:
            return
        stream = self.chance.choice(list(self.unsent))
        rest, padding = self.unsent[stream], self.chance.choice([None, None, 0, 9])
        for _ in range(self.chance.choice([1, 1, 20])):
            room = min(self.client.local_flow_control_window(stream), 16384) - 10
            if room < 0 or not rest:
                break
            size = min(room, self.chance.choice([self.size(), room]))
            self.client.send_data(stream, rest[:size], pad_length=padding)
            rest = self.unsent[stream] = rest[size:]
        if not rest:
            del self.unsent[stream]
            if self.chance.random() < 0.3:
                self.client.send_headers(stream, [(b"sum", b"1")], end_stream=True)
            else:
                self.client.end_stream(stream)

    def live(self) -> list[int]:
        return [number for number, each in self.client.streams.items() if not each.closed]

    def other(self) -> None:
        chance, client, kind = self.chance, self.client, self.chance.randrange(6)
        if kind == 0:
            self.pings.append(chance.randbytes(8))
            client.ping(self.pings[-1])
        elif kind == 1:
            client.prioritize(chance.randrange(1, 99), chance.randint(1, 256), 0, exclusive=True)
        elif kind == 2 and not self.unsettled:  # h2 mixes up settings that are under way together
            self.unsettled += 1
            name, values = chance.choice([(1, [0, 99, 9999]), *WINDOWS, (5, [2**20])])
            client.update_settings({name: chance.choice(values)})
        elif kind == 3:
            size = chance.choice([0, 70, 4096])
            if size != client.encoder.header_table_size:  # or hpack forgets to send the last change
                client.encoder.header_table_size = size
        elif kind == 4 and self.live():
            stream = chance.choice(self.live())
            client.reset_stream(stream, 8)
            self.cancelled.add(stream)
            self.unsent.pop(stream, None)
        else:
            self.widen()

    def widen(self) -> None:
        stream = self.chance.choice([None, *self.live()])
        self.client.increment_flow_control_window(self.chance.choice([1, 70_000]), stream)

    def flush(self) -> None:
        """h2 neither pads nor splits a small block, so that is done here."""
        for each in split(self.client.data_to_send()):
            data = each
            if each[3] == HEADERS and self.chance.random() < 0.4:
                stream, body = int.from_bytes(each[5:9]), each[9:]
                at = self.chance.randint(min(5, len(body)), len(body))
                data = frame(HEADERS, stream, b"\2" + body[:at] + b"\0\0", each[4] ^ WHOLE | PADDED)
                data += frame(CONTINUATION, stream) * self.chance.randrange(2)
                data += frame(CONTINUATION, stream, body[at:], WHOLE)
            self.up += data
            self.sent += data
        self.down += self.server.take() + b"".join(self.server.pongs)
        self.server.pongs.clear()

    def some(self, wire: bytearray) -> bytes:
        data = bytes(wire[: self.chance.choice([self.chance.randrange(40), 10**9, 10**9])])
        del wire[: len(data)]
        return data

    def serve(self) -> None:
        self.server.feed(self.some(self.up))
        for event in self.server.events(written.MOST):
            self.seen[type(event).__name__] += 1
            if isinstance(event, Dropped):
                assert event.stream.id in self.cancelled
                del self.unanswered[event.stream.id]
            elif isinstance(event, Requested):
                stream = event.stream.id
                assert event.fields.values == self.fields[stream]
                self.unanswered[stream] = None
                self.responses[stream] = self.chance.randbytes(self.size())
            elif isinstance(event, Received):
                self.server_got[event.stream.id] += event.data
            if isinstance(event, Requested | Received) and event.stream.is_half_closed:
                self.whole_requests.add(event.stream.id)

    def answer(self) -> None:
        if not self.unanswered:
            return
        server, number = self.server, self.chance.choice(list(self.unanswered))
        stream, rest = server.streams[number], self.unanswered[number]
        self.seen["reopened"] += server.reopen(stream)
        if rest is None:
            server.send_headers(stream, BEGIN)
            rest = self.responses[number]
        size = min(len(rest), server.window, server.window_of(stream))
        self.seen["negative window"] += size < 0
        if size > 0:
            server.send_data(stream, rest[:size])
            rest = rest[size:]
        self.unanswered[number] = rest
        if not rest and (stream.is_half_closed or self.chance.random() < 0.05):
            if not stream.is_half_closed:
                self.cut_short.add(number)
            server.send_headers(stream, DONE, is_last=True)
            del self.unanswered[number]

    def hear(self) -> None:
        for event in self.client.receive_data(self.some(self.down)):
            if isinstance(event, events.DataReceived):
                self.client_got[event.stream_id] += event.data
            elif isinstance(event, events.ResponseReceived):
                assert event.headers == [(b":status", b"200")]
            elif isinstance(event, events.TrailersReceived):
                assert event.headers == [(b"done", b"yes")] and event.stream_ended
                self.whole_responses.add(event.stream_id)
            elif isinstance(event, events.StreamReset):
                assert event.stream_id in self.cut_short and event.error_code == 0
                self.unsent.pop(event.stream_id, None)
            elif isinstance(event, events.PingAckReceived):
                self.pongs.append(event.ping_data)
            elif isinstance(event, events.SettingsAcknowledged):
                self.unsettled -= 1
            elif isinstance(event, events.StreamEnded):
                assert event.stream_id in self.whole_responses
            else:
                assert isinstance(event, events.WindowUpdated | events.RemoteSettingsChanged)


@functools.cache
def _recorded(seed: int) -> bytes:
    return Session(Random(seed), 60).run(40).sent[len(PREFACE) :]


def spoilt_case(chance: Random) -> bytes:
    """What a client has sent in a session, mostly with changes to its frames or bytes."""
    some = list(split(_recorded(chance.randrange(10 if chance.random() < 0.9 else 500))))
    for _ in range(chance.choice([0, 1, 1, 2, 3])):
        at, kind = chance.randrange(len(some)), chance.randrange(6)
        each = bytearray(some[at])
        if kind == 0:
            del some[at]
        elif kind == 1:
            some.insert(chance.randint(at, len(some)), some[at])
        elif kind == 2:
            some[at] = spoilt(some[at], chance, tuple(some))
        elif kind == 3:
            body = spoilt(some[at][9:] or b"\0", chance, ())
            some[at] = len(body).to_bytes(3) + some[at][3:9] + body
        elif each:
            each[chance.choice([3, 4, 8, -1, chance.randrange(99)]) % len(each)] ^= (
                1 << chance.randrange(8)
            )
            some[at] = bytes(each)
    return PREFACE + b"".join(some)


def _served(pieces: list[bytes], cost_max: int) -> tuple[list[str], bytes, Http2Error | None]:
    """The events, the output and the error of a server that answers each whole request."""
    server, seen, failure = Http2(), [], None
    try:
        for piece in pieces:
            server.feed(piece)
            while True:
                for event in server.events(cost_max):
                    seen.append(
                        repr(event.fields.values if isinstance(event, Requested) else event)
                    )
                    if isinstance(event, Requested | Received) and event.stream.is_half_closed:
                        server.send_headers(event.stream, BEGIN, is_last=True)
                if server.cost < cost_max:
                    break
            assert len(server._input) < 9 + 16384, "it keeps less than a frame"
    except Http2Error as error:
        failure = error
        server.go_away(error.fault, str(error))
    return seen, server.take() + b"".join(server.pongs), failure


def read_in_pieces(data: bytes) -> None:
    """Neither the cuts of ``data`` nor the turns may matter. Raises its ``Http2Error``."""
    chance = Random(data)
    step = chance.choice([1, chance.randint(2, 30), chance.randint(30, 300)])
    *whole, failure = _served([data], written.MOST)
    pieces = [data[at : at + step] for at in range(0, len(data), step)]
    assert list(_served(pieces, chance.choice([1, 3, 64]))[:2]) == whole
    if failure is not None:
        raise failure
