"""The library h2 as the judge: as a client of our server, and as a server beside it."""

from collections import Counter
from contextlib import suppress
from random import Random
from typing import NamedTuple

import pytest
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import ProtocolError

from tests.add_ons.etcd.wire.http2.sessions import REQUEST, Session, read_in_pieces, spoilt_case
from tests.add_ons.etcd.wire.http2.written import (
    CONTINUATION,
    HEADERS,
    MOST,
    PUSH,
    RESET,
    SETTINGS,
    WHOLE,
    WINDOW,
    split,
)  # fmt: skip
from tests.add_ons.etcd.wire.served import PREFACE
from trex_paxos.etcd.wire.http2.connection import Dropped, Http2, Received, Requested
from trex_paxos.etcd.wire.http2.frames import Http2Error


def seeds(quick, many):
    return pytest.mark.parametrize(
        "seeds",
        [
            pytest.param(range(quick), id="quick"),
            pytest.param(range(quick, many), id="many", marks=pytest.mark.long),
        ],
    )


@seeds(9, 400)
def test_a_client_accepts_all_that_we_send_and_both_get_the_bodies(seeds):
    seen = Counter()
    for seed in seeds:
        done = Session(Random(seed), 20_000 if seed % 3 else 400_000).run(200)
        for stream, request in done.requests.items():
            for sent, got, whole, may_stop in (
                (request, done.server_got, done.whole_requests, done.cancelled | done.cut_short),
                (done.responses[stream], done.client_got, done.whole_responses, done.cancelled),
            ):
                assert sent.startswith(got[stream]), seed
                assert got[stream] == sent if stream in whole else stream in may_stop, seed
        assert done.pongs == done.pings and not done.unsettled, seed
        seen += done.seen + Counter(cut_short=len(done.cut_short))
    assert len(seen) == 7, f"the sessions lack something: {seen}"


class Verdict(NamedTuple):
    """What a server has made of one frame."""

    events: tuple = ()
    sent: tuple = ()
    windows: tuple = ()
    error: int | None = None


def sent_of(data):
    return tuple(each for each in split(data) if each[3] != WINDOW)


def ours(server, data):
    seen = []
    server.feed(data)
    try:
        for event in server.events(MOST):
            if isinstance(event, Requested):
                seen.append(("opened", event.stream.id, event.fields.values))
            elif isinstance(event, Dropped):
                seen.append(("dropped", event.stream.id))
            elif isinstance(event, Received) and event.data:
                seen.append(("data", event.stream.id, event.data))
            if isinstance(event, Requested | Received) and event.stream.is_half_closed:
                seen.append(("ended", event.stream.id))
    except Http2Error as error:
        return Verdict(error=error.fault), str(error)
    sent = sent_of(server.take() + b"".join(server.pongs))
    server.pongs.clear()
    windows = [(number, server.window_of(each)) for number, each in server.streams.items()]
    return Verdict(tuple(seen), sent, (server.window, *windows)), ""


def theirs(server, data):
    seen = []
    try:
        for event in server.receive_data(data):
            if isinstance(event, events.RequestReceived):
                seen.append(("opened", event.stream_id, dict(event.headers)))
            elif isinstance(event, events.StreamReset):
                seen.append(("dropped", event.stream_id))
            elif isinstance(event, events.DataReceived) and event.data:
                seen.append(("data", event.stream_id, event.data))
            elif isinstance(event, events.StreamEnded):
                seen.append(("ended", event.stream_id))
    except ProtocolError as error:
        return Verdict(error=error.error_code), repr(error)
    streams = server.streams.items()
    windows = [(n, each.outbound_flow_control_window) for n, each in streams if not each.closed]
    sent = sent_of(server.data_to_send())
    return Verdict(tuple(seen), sent, (server.outbound_flow_control_window, *windows)), ""


def difference(data, we, they, why):
    """Why the verdicts on the frame ``data`` may differ; None if they may not. ``why`` has the
    texts of both errors. Where we are stricter, test_rfc.py has the row."""
    kind = data[3]
    our_resets, their_resets = ([f[-1] for f in v.sent if f[3] == RESET] for v in (we, they))
    they_end = we.error is None and they.error is not None
    we_end = they.error is None and we.error is not None
    is_block = kind in (HEADERS, CONTINUATION)
    reasons = {
        "5.4: either may use the generic code": {we.error, they.error} in ({1, 3}, {1, 6}, {1, 9}),
        "5.4.1: h2 ends the connection for the error of a stream": they_end
        and (our_resets or ("StreamIDTooLow" in why and not we.events)),
        "5.4.2: h2 resets a stream again": their_resets == [5] and we == they._replace(sent=()),
        "5.3.2: h2 still checks priorities": they_end and "depend on itself" in why,
        "5.5: h2 checks the settings of extensions": they_end and has_extension(data),
        "6.8: h2 reads nothing after GOAWAY": they_end and "ConnectionState.CLOSED" in why,
        "8.3.1: h2 wants an authority, and an equal host": they_end and "Host header" in why,
        "10.5: h2 takes any number of sizes of the table": we_end and "resize" in why,
        "10.5: h2 takes any number of settings": we_end and "SETTINGS_MAX" in why,
        "6.5: h2 checks only the last value of a setting": we_end
        and "cannot be" in why
        and repeats_a_setting(data),
        "3.4: h2 does not need SETTINGS first": we_end and "is not SETTINGS" in why,
        "5.1.1, 6.10: h2 only resets a closed stream": we.error == 1 and their_resets == [5],
        "6.10: h2 blames the closed stream": (kind, we.error, they.error) == (CONTINUATION, 1, 5),
        "6.4: h2 ignores the reset of an idle stream": we_end and kind == RESET and "never" in why,
        "8.4: h2 waits for the whole push": we_end and kind == PUSH and not data[4] & WHOLE,
        "8.1.1, 8.3.1: h2 checks no length at headers, and no form of a target": is_block
        and our_resets == [1]
        and is_beyond_h2(they.events),
    }
    return next((reason for reason, holds in reasons.items() if holds), None)


def settings_in(data):
    places = range(9, len(data), 6) if data[3] == SETTINGS else ()
    return [int.from_bytes(data[at : at + 2]) for at in places]


def has_extension(data):
    return any(name > 6 for name in settings_in(data))


def repeats_a_setting(data):
    return len(set(settings_in(data))) < len(settings_in(data))


def is_beyond_h2(seen):
    """Whether h2 has let a block end a stream, or open one for a target that was spoilt."""
    spoilt = (not dict(REQUEST).items() <= e[2].items() for e in seen if e[0] == "opened")
    return any(each[0] == "ended" for each in seen) or any(spoilt)


def compared(data):
    """Both get frame after frame, until the connection ends or they differ."""
    we = Http2()
    they = H2Connection(H2Configuration(client_side=False, normalize_inbound_headers=False))
    they.initiate_connection()
    ours(we, PREFACE)
    theirs(they, PREFACE)
    for each in split(data[len(PREFACE) :]):
        plain = each if each[3] <= CONTINUATION else each[:3] + b"\xff" + each[4:]  # no extensions
        (one, why), (other, their_why) = ours(we, each), theirs(they, plain)
        if one != other:
            reason = difference(each, one, other, why + their_why)
            assert reason, (each[:80], one, other, why, their_why)
            return reason
        if one.error is not None:
            return "the same error"
    return "the same"


@seeds(200, 15_000)
def test_the_same_bytes_mean_the_same_to_both_servers_however_they_are_cut(seeds):
    came_to = Counter()
    for seed in seeds:
        data = spoilt_case(Random(seed))
        came_to[compared(data)] += 1
        with suppress(Http2Error):
            read_in_pieces(data)
    assert came_to["the same"] > len(seeds) / 4 and came_to["the same error"] > len(seeds) / 10


@seeds(5, 200)
def test_on_valid_sessions_they_never_differ(seeds):
    for seed in seeds:
        assert compared(Session(Random(seed), 300).run(200).sent) == "the same", seed
