"""Damaged queries, and members whose text tries to be more than text."""

import gc
import socket
import tracemalloc
from collections import Counter
from random import Random

import pytest

from tests.agent.dns.asking import (
    World,
    connected,
    framed,
    outcome,
    parsed,
    query,
    read_frame,
)
from tests.agent.dns.serving import serving
from trex_paxos.agent.dns import names, wire

PLAIN = query("web.service", id=7).to_wire()
EDNS = query("_web._tcp", "SRV", payload=1232, id=7).to_wire()
MARKER = query("7f000009.addr", id=9).to_wire()


def damaged(random):
    """A message, and its outcome if the kind of damage decides that. "" is silence."""
    good = random.choice([PLAIN, EDNS])
    flipped = bytearray(good)
    for _ in range(random.randint(1, 3)):
        flipped[random.randrange(len(good))] ^= 1 << random.randrange(8)
    loop = b"\1a" * random.randrange(3) + bytes([0xC0, random.randrange(20)])
    return random.choice(
        [
            (good[: random.randrange(12)], ""),
            (good[:2] + b"\x81" + good[3:], ""),
            (good[: random.randrange(12, len(good))], "FORMERR"),
            (good.ljust(random.choice([1233, 5000, 65_000]), b"\0"), "FORMERR"),
            (PLAIN[:12] + loop + PLAIN[-4:], "FORMERR"),
            (good[:12] + b"\1a" * random.randrange(128, 500) + good[12:], "FORMERR"),
            (good[:4] + random.choice([0, 2, 65_535]).to_bytes(2) + good[6:], "FORMERR"),
            (EDNS[:-10] + random.randrange(42, 300).to_bytes(2) + EDNS[-8:], "FORMERR"),
            (good[:2] + bytes([random.choice([1, 2, 4]) << 3]) + good[3:], "NOTIMP"),
            (EDNS[:-5] + bytes([random.randrange(1, 256)]) + EDNS[-4:], "BADVERS"),
            (good[:12] + random.randbytes(random.randrange(80)), None),
            *[(bytes(flipped), None)] * 5,
        ]
    )


def outcome_of(answer):
    """The opcode is cleared, since the library has other rules for the sections of an update."""
    return outcome(parsed(answer[:2] + bytes([answer[2] & 0x87]) + answer[3:])) if answer else ""


@pytest.mark.parametrize("kind", [socket.SOCK_DGRAM, socket.SOCK_STREAM])
@pytest.mark.parametrize("seed", range(2))
def test_each_damaged_query_gets_its_answer_or_silence(seed, kind, caplog):
    random, world, seen = Random(seed), World().fill(3), Counter()
    is_tcp, marked = kind == socket.SOCK_STREAM, world.send(MARKER)
    with (
        serving(world.view) as (_, port),
        connected(port, kind) as sock,
        sock.makefile("rb") as stream,
    ):
        for _ in range(300):
            message, expected = damaged(random)
            # Answers come in order, so that of the marker shows a silence without a wait.
            for each in [framed(message) + framed(MARKER)] if is_tcp else [message, MARKER]:
                sock.sendall(each)
            answers = iter(lambda: read_frame(stream) if is_tcp else sock.recv(65_535), marked)
            answer = next(answers, b"")
            assert next(answers, None) is None
            found = outcome_of(answer)
            assert expected in (None, found), message
            assert bool(answer) == (len(message) >= 12 and message[2] < 0x80)
            assert message.startswith(answer[:2]) and len(answer) <= 512
            seen[str(found)] += 1
            refusal = world.send(message, is_allowed=False)
            assert len(refusal) <= len(message)
            assert outcome_of(refusal) == ("REFUSED" if answer else "")
    assert {"", "FORMERR", "NOTIMP", "BADVERS", "REFUSED", "NXDOMAIN"} < set(seen)
    assert not caplog.records


@pytest.mark.parametrize(
    "address",
    [
        *(None, "0.0.0.0:80", "[::]:80", "unix:80", "unix:/a", "http://a:80", "a:0", "a:65536"),
        *("a b:80", "a\nweb A 127.0.0.9", r"a\046b:80", "@:80", ".:80", "a..b:80", "é:80", "*.a"),
        *("a" * 64, "a." * 127 + "a", "127.0.0.256:80", "[fe80::1%lo]:80", "[::ffff:127.0.0.1]:80"),
    ],
)
def test_an_unusable_address_gives_no_record(address):
    world = World()
    world.join(address)
    for name in ("web.service", "web.pick", "key.web.pick"):
        assert {world.get(name, kind) for kind in ("A", "AAAA", "SRV")} == {"NODATA"}


def test_tags_reach_no_other_ring_and_no_key():
    world = World().fill(1, "blue")
    world.join(
        "127.0.0.9:80", "web,blue.web,web.service,*,_web,tcp,\n,é," + "a." * 7000, ring="idle"
    )
    for name in ("web.service", "blue.web.service", "_web._tcp", "blue.web.pick"):
        assert world.get(name) == ["127.1.0.0"]
    assert world.get("any.idle.service") == "NXDOMAIN"


def test_queries_that_never_repeat_fill_no_cache_beyond_its_bound(monkeypatch):
    monkeypatch.setattr(names, "RECORDS_CACHED", 200)
    world = World().fill(3, ",".join(f"{number:04}" for number in range(1000)))
    forms = ("XXXX.web.service", "XXXX.web.pick", "XXXX.service", "7f00XXXX.addr")
    messages = [query(each).to_wire() for each in forms]

    def used_after(numbers):
        for number in numbers:
            for each in messages:
                world.send(each.replace(b"XXXX", b"%04d" % number))
        gc.collect()  # also empties the lists of free objects
        return tracemalloc.get_traced_memory()[0]

    tracemalloc.start()
    try:
        full = used_after(range(wire.QUERIES_CACHED // 2))
        assert used_after(range(600, 1000)) - full < 100_000
    finally:
        tracemalloc.stop()
