"""The listener's sockets: what is accepted, what is dropped, and catch-up with deadlines."""

from __future__ import annotations

import asyncio
import hashlib
import itertools
import os
import random
import socket
from collections import Counter
from types import SimpleNamespace

import anyio
import msgspec
import pytest
from msgspec.structs import replace

import trex_paxos.listeners.source.catchup
import trex_paxos.listeners.source.multicast
import trex_paxos.listeners.source.receiver
import trex_paxos.listeners.source.trust
import trex_paxos.listeners.source.verifier
from tests.helpers.credentials import held
from tests.helpers.network import ip, make_interface, own_network
from tests.helpers.slow import SlowTurns
from tests.listeners.backbone import BALLOT, DIGEST, Backbone, make_cluster
from trex_paxos.admin.ports import PORTS_FIRST, PORTS_LAST
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.stream.read_batching import ALONE_MAX
from trex_paxos.core.wire.frames import (
    DATAGRAM_BODY_BYTES_MAX,
    Channel,
    Identity,
    encode_body,
    frame,
)
from trex_paxos.core.wire.messages import (
    CatchupEntries,
    Kind,
    ListenerReport,
    RepairRequest,
    SnapshotOffer,
    StreamMessage,
    StreamRun,
    StreamTip,
    Value,
)
from trex_paxos.listeners.source.catchup import CatchupClient, CatchupError
from trex_paxos.listeners.source.loss import DROP_VARIABLE, drop_from_environment, drop_share
from trex_paxos.listeners.source.network import NotYetSourceError
from trex_paxos.listeners.source.receiver import Source
from trex_paxos.listeners.source.trust import FAILURES_PER_S, Trust
from trex_paxos.listeners.source.verifier import TIPS_TRIED_MAX
from trex_paxos.runtime.net.sockets import send_on

DEADLINE_S = 90


@pytest.fixture
def backbone():
    """21 slots: genesis and 20 small commands."""
    made = Backbone(make_cluster())
    for n in range(20):
        made.append(Value(Kind.ENGINE, BALLOT, command=bytes([n]) * 50))
    yield made
    made.close()


@pytest.fixture
async def heard(backbone):
    """The backbone and a source on it."""
    source = Source(backbone.cluster, held(backbone.cluster), Counter())
    yield backbone, source
    source.close()


async def messages(source: Source, count: int) -> list[tuple[int, StreamMessage]]:
    got: list[tuple[int, StreamMessage]] = []
    with anyio.fail_after(DEADLINE_S):
        while len(got) < count:
            await source.wait(None)
            while (message := source.take()) is not None:
                got.append(message)
    return got


async def until(source: Source, condition) -> None:
    """Take (and discard) until ``condition()``."""
    with anyio.fail_after(DEADLINE_S):
        while not condition():
            await source.wait(asyncio.get_running_loop().time() + 0.05)
            while source.take() is not None:
                pass


# --- multicast ------------------------------------------------------------------------------


async def test_hears_runs_and_tips_of_voters(heard):
    backbone, source = heard
    backbone.send(backbone.run(19, 21), sender=2)
    backbone.heartbeat(sender=3)
    (from_2, run), (from_3, tip) = await messages(source, 2)
    assert (from_2, run) == (2, backbone.run(19, 21))
    digest = replace(DIGEST, time_ms=backbone.heartbeats)
    expected = StreamTip(BALLOT, False, 21, backbone.chains[21], digest)
    assert (from_3, tip) == (3, backbone.signed(expected, 3))
    assert source.counters == {"datagrams": 2}


async def test_a_value_of_several_datagrams_is_put_together(heard):
    backbone, source = heard
    slot = backbone.append(Value(Kind.ENGINE, BALLOT, command=os.urandom(5000)))
    backbone.send(backbone.run(slot, slot))
    assert await messages(source, 1) == [(1, backbone.run(slot, slot))]


async def test_repair_requests_of_others_are_heard_and_own_are_not(heard):
    backbone, source = heard
    other = Source(backbone.cluster, held(backbone.cluster), Counter())
    request = RepairRequest("other", 2, 5, 9)
    source.request(RepairRequest("me", 2, 5, 9))
    other.request(request)
    assert await messages(source, 1) == [(0, replace(request, held=()))]
    assert source.counters["repairs_sent"] == 1
    other.close()


REPORT = ListenerReport("other", 7, 5, 4, 6, 80, True, 1, 2, 3, 0, 60, "1.0")


async def test_reports_of_others_are_heard_and_own_are_not(heard):
    backbone, source = heard
    other = Source(backbone.cluster, held(backbone.cluster), Counter())
    source.report(msgspec.structs.replace(REPORT, name="me"))
    other.report(REPORT)
    assert await messages(source, 1) == [(0, REPORT)]
    assert source.counters["reports_sent"] == 1
    other.close()


@pytest.mark.parametrize(
    "wrong",
    [
        {"name": ""},
        {"name": "ü" * 65},
        {"version": "x" * 65},
        {"applied": -1},
        {"stored": -2},
        {"instance": 1 << 63},
        {"behind_ms": 1 << 63},
    ],
    ids=str,
)
async def test_a_report_that_no_listener_sends_is_dropped_and_counted(heard, wrong):
    backbone, source = heard
    fields = {**msgspec.structs.asdict(REPORT), **wrong}
    body = encode_body(ListenerReport(**fields))
    (data,) = backbone.sealed(Identity(backbone.cluster.cluster_id_bytes), body)
    backbone.send_raw(data, repair_port=True)
    await until(source, lambda: source.counters["dropped_body"] == 1)


async def test_a_report_on_the_streams_port_is_dropped(heard):
    backbone, source = heard
    backbone.send(REPORT)
    await until(source, lambda: source.counters["dropped_body"] == 1)


async def test_a_flood_of_reports_is_dropped_unread_and_requests_get_through(backbone, monkeypatch):
    monkeypatch.setattr(trex_paxos.listeners.source.verifier, "REPORTS_HEARD_PER_S", 20)
    source = Source(backbone.cluster, held(backbone.cluster), Counter())
    other = Source(backbone.cluster, held(backbone.cluster), Counter())
    for _ in range(300):
        other.report(REPORT)
    request = RepairRequest("other", 2, 5, 9, ())
    other.request(request)
    got: list[StreamMessage] = []
    with anyio.fail_after(DEADLINE_S):
        while request not in got:
            got += [message for _, message in await messages(source, 1)]
    taken = got.count(REPORT)
    assert taken + source.counters["dropped_report_flood"] == 300
    assert 0 < taken <= 20 * 4, "the flood may have lasted from one second into others"
    source.close()
    other.close()


async def test_many_listeners_of_one_group_all_hear(heard):
    backbone, _ = heard
    sources = [Source(backbone.cluster, held(backbone.cluster), Counter()) for _ in range(50)]
    backbone.heartbeat()
    for source in sources:
        assert len(await messages(source, 1)) == 1
        source.close()


async def test_each_bad_datagram_is_dropped_and_counted_by_reason(heard):
    backbone, source = heard
    cluster_id = backbone.cluster.cluster_id_bytes
    voter = Identity(cluster_id, 1, 7, 1)
    run = backbone.run(19, 21)
    (good,) = backbone.sealed(voter, encode_body(run))

    def framed(message: object, identity: Identity = voter) -> bytes:
        (data,) = backbone.sealed(identity, encode_body(message))
        return data

    def changed(**fields: object) -> bytes:
        values = {name: getattr(run, name) for name in run.__struct_fields__} | fields
        return framed(StreamRun(**values))

    bad = {
        "short": [b"", b"x", good[:79]],
        "magic": [b"Zz" + good[2:]],
        "version": [good[:2] + b"\x09" + good[3:]],
        "cluster": [good[:4] + bytes(16) + good[20:]],
        "length": [good + b"x", good[:-1], good + bytes(2000)],
        "tag": [good[:-1] + bytes([good[-1] ^ 1])],
        "sealed": [frame(voter, Channel.STREAM, encode_body(run))],
        "channel": [frame(voter, Channel.PEER, encode_body(run))],
        "sender": [
            framed(StreamTip(BALLOT, True, 1, bytes(32), DIGEST), Identity(cluster_id, 99, 7, 1)),
            framed(run, Identity(cluster_id)),
        ],
        "part": [backbone.sealed(voter, bytes(200 * DATAGRAM_BODY_BYTES_MAX))[3]],
        "body": [
            *backbone.sealed(voter, b"\xc1"),
            *backbone.sealed(voter, b"\x91" * 1100),
            framed((1, 2, 3)),
            framed(StreamTip(BALLOT, True, 1, bytes(32), replace(DIGEST, is_detail=True))),
            changed(first=0),
            changed(first=-(2**60)),
            changed(values=()),
            changed(values=(b"",)),
            changed(values=(b"\x92\x01",)),
            changed(chain_before=b"short"),
            changed(tip_chain=bytes(33)),
            changed(tip_slot=2),
            framed(StreamTip(BALLOT, True, -1, bytes(32), DIGEST)),
            framed(StreamTip(BALLOT, True, 1, b"", DIGEST)),
        ],
    }
    for datagrams in bad.values():
        for data in datagrams:
            backbone.send_raw(data)
    for request in (RepairRequest("x", 1, 0, 5), RepairRequest("x", 1, 6, 5)):
        backbone.send_raw(framed(request, Identity(cluster_id)), repair_port=True)
    backbone.send_raw(good, repair_port=True)
    bad["body"] += [b"", b"", b""]
    backbone.send_raw(good)
    assert await messages(source, 1) == [(1, run)]
    expected = {f"dropped_{reason}": len(datagrams) for reason, datagrams in bad.items()}
    await until(source, lambda: source.counters["dropped_body"] == expected["dropped_body"])
    dropped = {k: n for k, n in source.counters.items() if k.startswith("dropped_")}
    assert dropped == expected


async def test_a_heartbeat_is_taken_once_and_none_that_is_older(heard, monkeypatch):
    monkeypatch.setattr(
        trex_paxos.listeners.source.trust, "time", SimpleNamespace(monotonic=lambda: 1000.0)
    )  # nothing is earned back, however long it takes
    backbone, source = heard

    def said(boot: int, uptime_s: int, number: int) -> StreamTip:
        digest = replace(DIGEST, boot=boot, uptime_s=uptime_s, time_ms=number)
        return backbone.signed(StreamTip(BALLOT, True, 21, backbone.chains[21], digest), 1)

    recorded = [said(7, second, number) for second in range(3) for number in range(4)]
    restarted = said(8, 0, 0)
    for each in (*recorded, *recorded, restarted, restarted):
        backbone.send(each)
    got = await messages(source, len(recorded) + 1)
    assert [tip for _, tip in got] == [*recorded, restarted]
    assert source.counters["dropped_replay"] == len(recorded) + 1
    # Of an earlier boot: whoever watches is to know, but only so many are looked at.
    for _ in range(80):
        heard_before = source.counters["datagrams"]
        for each in recorded:
            backbone.send(each)
        await until(source, lambda n=heard_before: source.counters["datagrams"] == n + 12)
    assert source.counters["dropped_signature_flood"] > 100


@pytest.mark.parametrize("old_boot", [7, 2])
async def test_the_heartbeats_of_a_new_disk_are_no_replays_of_the_old_one(heard, old_boot):
    backbone, source = heard

    def said(incarnation: int, boot: int, uptime_s: int) -> StreamTip:
        digest = replace(DIGEST, incarnation=incarnation, boot=boot, uptime_s=uptime_s)
        return backbone.signed(StreamTip(BALLOT, True, 21, backbone.chains[21], digest), 1)

    old, new, last = said(11, old_boot, 86_400), said(22, 2, 0), said(22, 2, 1)
    for each in (old, new, old, new, last):
        backbone.send(each)
    assert [tip for _, tip in await messages(source, 3)] == [old, new, last]
    assert source.counters["dropped_replay"] == 2


async def test_what_a_heartbeat_tells_beside_its_tip_is_signed_too(heard):
    """A tip that was overheard makes no heartbeat: of another second, say, or with another role."""
    backbone, source = heard
    good = backbone.signed(StreamTip(BALLOT, True, 21, backbone.chains[21], DIGEST), 1)
    for forged in (
        replace(good, digest=replace(DIGEST, uptime_s=DIGEST.uptime_s + 9)),
        replace(good, leading=False),
        replace(good, words=bytes(64)),
    ):
        backbone.send(forged)
    backbone.send(good)
    assert await messages(source, 1) == [(1, good)]
    assert source.counters["dropped_signature"] == 3


@pytest.mark.parametrize("genuine_at", [0, 10, 19])
async def test_a_flood_of_forged_heartbeats_leaves_no_second_without_a_genuine_one(
    heard, genuine_at, monkeypatch
):
    backbone, source = heard
    draw = random.Random(3)
    monkeypatch.setattr(trex_paxos.listeners.source.trust.random, "random", draw.random)
    now_s = 1000.0
    monkeypatch.setattr(
        trex_paxos.listeners.source.trust, "time", SimpleNamespace(monotonic=lambda: now_s)
    )
    identity = Identity(backbone.cluster.cluster_id_bytes, 1, 7, 1)
    tip = StreamTip(BALLOT, True, 21, backbone.chains[21], DIGEST, 1, bytes(64), bytes(64))
    seconds = [0] * 5
    for turn in range(500):  # one in 10 ms: 19 forgeries and a heartbeat, always in one place
        genuine = backbone.signed(replace(tip, digest=replace(DIGEST, uptime_s=turn)), 1)
        later = replace(DIGEST, uptime_s=1 << 40)
        batch = [replace(tip, digest=later, words=draw.randbytes(64)) for _ in range(19)]
        batch.insert(genuine_at, genuine)
        for each in batch:
            (data,) = backbone.sealed(identity, encode_body(each))
            source._inbox.append((False, data))
        while source.take() is not None:
            seconds[turn // 100] += 1
        now_s += 0.01
    assert source.counters["dropped_signature"] <= 6 * FAILURES_PER_S
    assert source.counters["dropped_signature_flood"] > 5 * 1000
    assert min(seconds) >= 3, "a tenth of what is looked at is genuine, as of what comes"


@pytest.mark.parametrize("together", [True, False])
@pytest.mark.parametrize("genuine_at", [0, 1])
async def test_a_run_that_somebody_tells_under_a_bad_tip_too_is_believed_at_once(
    heard, genuine_at, together
):
    backbone, source = heard
    identity = Identity(backbone.cluster.cluster_id_bytes, 1, 7, 1)
    signature = backbone.signer(1).tip(BALLOT, 5, backbone.chains[5])
    genuine = replace(
        backbone.run(1, 5), tip_slot=5, tip_chain=backbone.chains[5], signature=signature
    )
    batch = [replace(genuine, signature=bytes(64))]
    batch.insert(genuine_at, genuine)
    taken = []
    for each in batch:
        (data,) = backbone.sealed(identity, encode_body(each))
        source._inbox.append((False, data))
        if not together:
            taken.append(source.take())
    taken.append(source.take())
    told = [message for _, message in filter(None, taken)]
    assert told
    assert {each.values for each in told} == {genuine.values}


@pytest.mark.parametrize("claimed", [3, 1 << 40], ids=["lowest", "highest"])
@pytest.mark.parametrize("genuine_at", [0, 15, 30])
async def test_a_flood_of_forged_runs_cannot_choose_which_tips_are_looked_at(
    heard, genuine_at, claimed, monkeypatch
):
    """Of 31 runs that come at once 8 are looked at. By whatever order they were picked, a forger
    could come before: by the place among them, or by the slot that a tip claims."""
    backbone, source = heard
    draw = random.Random(7)
    monkeypatch.setattr(trex_paxos.listeners.source.verifier, "random", draw)
    monkeypatch.setattr(trex_paxos.listeners.source.trust, "random", draw)
    now_s = 1000.0
    monkeypatch.setattr(
        trex_paxos.listeners.source.trust, "time", SimpleNamespace(monotonic=lambda: now_s)
    )
    identity = Identity(backbone.cluster.cluster_id_bytes, 1, 7, 1)
    believed = 0
    for turn in range(100):
        slot = backbone.tip + 1
        for number in range(2):  # no genuine run proves another
            backbone.append(Value(Kind.ENGINE, BALLOT, command=b"%d %d" % (turn, number)))
        genuine = replace(
            backbone.run(slot, slot),
            tip_slot=slot,
            tip_chain=backbone.chains[slot],
            signature=backbone.signer(1).tip(BALLOT, slot, backbone.chains[slot]),
        )
        forged = replace(backbone.run(3, 3), tip_slot=claimed, signature=bytes(64))
        batch = [replace(forged, chain_before=draw.randbytes(32)) for _ in range(30)]
        batch.insert(genuine_at, genuine)
        for each in batch:
            (data,) = backbone.sealed(identity, encode_body(each))
            source._inbox.append((False, data))
        while (message := source.take()) is not None:
            assert message == (1, genuine)
            believed += 1
        now_s += 0.1
    assert source.counters["dropped_signature"] <= 100 * TIPS_TRIED_MAX
    assert 10 <= believed <= 45, "about a quarter: the same chance as each forgery"


def test_ports_of_pretend_voters_are_nobody_elses():
    """Neither two tests' nor such as the kernel hands out, which others have before they are bound
    here: that failed one test in some thousands."""
    held = []
    for cluster in (make_cluster(7), make_cluster(7)):
        held += [cluster.stream.port, cluster.stream.repair_port]
        for voter in cluster.voters:
            held += [voter.peer_port, voter.client_port, voter.archive_port]
    assert len(set(held)) == len(held)
    assert PORTS_FIRST <= min(held) <= max(held) <= PORTS_LAST


async def test_a_run_alone_is_drawn_once(heard, monkeypatch):
    """Twice would give runs twice the chance of heartbeats, in a flood of forged runs."""
    backbone, source = heard
    drawn = []
    monkeypatch.setattr(source.trust, "may_verify", lambda: bool(drawn.append(1)))
    (data,) = backbone.sealed(
        Identity(backbone.cluster.cluster_id_bytes, 1, 7, 1),
        encode_body(backbone.run(backbone.tip, backbone.tip)),
    )
    source._inbox.append((False, data))
    assert source.take() is None
    assert len(drawn) == 1


async def test_random_bytes_never_come_out_nor_stop_it(heard):
    backbone, source = heard
    draw = random.Random(5)
    (good,) = backbone.sealed(Identity(backbone.cluster.cluster_id_bytes, 1), b"\x90" * 40)
    for _ in range(300):
        if draw.random() < 0.5:
            data = draw.randbytes(draw.randrange(0, 1500))
        else:
            data = bytearray(good)
            for _ in range(draw.randrange(1, 5)):
                data[draw.randrange(len(data))] = draw.randrange(256)
        backbone.send_raw(bytes(data), repair_port=draw.random() < 0.3)
    backbone.heartbeat()
    assert [type(m) for _, m in await messages(source, 1)] == [StreamTip]


async def test_one_turn_takes_a_bounded_number(heard, monkeypatch):
    backbone, source = heard
    monkeypatch.setattr(trex_paxos.listeners.source.receiver, "TURN_DATAGRAMS_MAX", 10)
    monkeypatch.setattr(trex_paxos.listeners.source.receiver, "INBOX_DATAGRAMS_MAX", 25)
    for _ in range(40):
        backbone.heartbeat()
    held = []
    for _ in range(6):
        await asyncio.sleep(0)  # turns of the loop, not time
        held.append(len(source._inbox))
    assert all(later - earlier <= 10 for earlier, later in itertools.pairwise(held))
    assert max(held) == 25, "the rest waits in the kernel"
    assert len(await messages(source, 40)) == 40


async def test_a_program_with_slow_turns_does_not_read_one_datagram_in_each(heard, monkeypatch):
    backbone, source = heard
    monkeypatch.setattr(source, "_loop", SlowTurns())
    turns = 0
    for burst in range(1, 4):
        for _ in range(100):
            backbone.heartbeat()
        while source.counters["datagrams"] < burst * 100:
            await asyncio.sleep(0)  # a turn of the loop, not time
            turns += 1
            assert turns < burst * (ALONE_MAX + 4), source.counters["datagrams"]
    assert len(await messages(source, 300)) == 300


async def test_each_socket_has_a_silence_of_its_own(heard, monkeypatch):
    backbone, source = heard
    other = Source(backbone.cluster, held(backbone.cluster), Counter())
    monkeypatch.setattr(source, "_loop", SlowTurns())
    monkeypatch.setattr(trex_paxos.listeners.source.receiver, "TURN_DATAGRAMS_MAX", 10)
    for _ in range(100):
        backbone.heartbeat()
    turns = 0
    while source.counters["datagrams"] < 100:
        other.request(RepairRequest("other", 1, 1, 1))  # one at a time, which is not the stream's
        await asyncio.sleep(0)
        turns += 1
        assert turns < ALONE_MAX + 15, source.counters["datagrams"]
    other.close()


async def test_wait_ends_by_wake_and_by_time(heard):
    _, source = heard
    loop = asyncio.get_running_loop()
    source.wake()
    with anyio.fail_after(DEADLINE_S):
        await source.wait(None)
        await source.wait(loop.time() - 1)
        loop.call_soon(source.wake)
        await source.wait(None)
        await source.wait(loop.time() + 0.01)


async def test_the_test_seam_drops_its_share_reproducibly(backbone):
    counts = []
    for _ in range(2):
        source = Source(
            backbone.cluster, held(backbone.cluster), Counter(), keep=drop_share(0.3, "seed")
        )
        for _ in range(200):
            backbone.heartbeat()
        await until(source, lambda: source.counters["datagrams"] == 200)  # noqa: B023
        counts.append(source.counters["dropped_by_test"])
        source.close()
    assert counts[0] == counts[1]
    assert 35 <= counts[0] <= 85


def test_the_seam_of_processes_is_off_unless_asked_for(monkeypatch):
    monkeypatch.delenv(DROP_VARIABLE, raising=False)
    assert drop_from_environment("a") is None
    monkeypatch.setenv(DROP_VARIABLE, "100")
    keep = drop_from_environment("a")
    assert keep is not None and not keep(b"")
    for wrong in ("x", "-1", "101", "nan"):
        monkeypatch.setenv(DROP_VARIABLE, wrong)
        with pytest.raises(ConfigError, match="0 to 100"):
            drop_from_environment("a")


async def test_a_group_that_cannot_be_joined_says_what_to_check():
    cluster = make_cluster()
    stream = replace(cluster.stream, interface="203.0.113.9", mode="multicast")
    broken = replace(cluster, stream=stream)
    with pytest.raises(NotYetSourceError, match=r'no interface "203.0.113.9" .* It has: .*lo 127'):
        Source(broken, held(broken), Counter())


async def test_a_group_that_was_lost_is_joined_again(backbone, monkeypatch):
    monkeypatch.setattr(trex_paxos.listeners.source.multicast, "JOIN_AGAIN_S", 0.1)
    source = Source(backbone.cluster, held(backbone.cluster), Counter())
    member = socket.inet_aton(backbone.cluster.stream.group) + socket.inet_aton("127.0.0.1")
    for sock in (source._group.stream.socket, source._group.repair.socket):
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_DROP_MEMBERSHIP, member)
    backbone.heartbeat()
    await asyncio.sleep(0)
    assert not source.counters, "it is deaf now"
    await heard_again(backbone, source)


async def heard_again(backbone, source):
    """Heartbeats are sent until one is heard."""
    with anyio.fail_after(DEADLINE_S):
        while not source.counters["datagrams"]:
            backbone.heartbeat()
            await source.wait(asyncio.get_running_loop().time() + 0.05)
    source.close()


async def test_an_interface_that_was_made_again_with_another_address_is_heard(monkeypatch, caplog):
    monkeypatch.setattr(trex_paxos.listeners.source.multicast, "JOIN_AGAIN_S", 0.1)
    with own_network():
        make_interface("10.9.0.1")
        cluster = make_cluster()
        cluster = replace(cluster, stream=replace(cluster.stream, interface="v0", ttl=1))
        source = Source(cluster, held(cluster), Counter())
        ip("link del v0")
        with anyio.fail_after(DEADLINE_S):
            while "listener.stream.unavailable" not in caplog.text:
                await source.wait(asyncio.get_running_loop().time() + 0.05)
        make_interface("10.9.0.2")
        backbone = Backbone(cluster)
        send_on(backbone.sender, cluster.stream, "10.9.0.2")
        await heard_again(backbone, source)
        backbone.close()
    assert caplog.text.count("listener.stream.unavailable") == 1, "said once"


async def test_an_interface_that_got_another_address_is_sent_to_again(monkeypatch):
    monkeypatch.setattr(trex_paxos.listeners.source.multicast, "JOIN_AGAIN_S", 0.1)
    with own_network():
        make_interface("10.9.0.1")
        cluster = make_cluster()
        cluster = replace(cluster, stream=replace(cluster.stream, interface="v0", ttl=1))
        backbone = Backbone(cluster)
        source = Source(cluster, held(cluster), Counter())
        ip("address del 10.9.0.1/24 dev v0")
        ip("address add 10.9.0.2/24 dev v0")
        send_on(backbone.sender, cluster.stream, "10.9.0.2")
        with anyio.fail_after(DEADLINE_S):
            while not source.counters["reports_sent"]:
                backbone.heartbeat()  # it hears all the time
                source.report(REPORT)
                await source.wait(asyncio.get_running_loop().time() + 0.02)
        assert source.counters["send_errors"]
        source.close()
        backbone.close()


# --- catch-up -------------------------------------------------------------------------------


def client_of(backbone, counters, **options):
    """A catch-up client with a belief of its own."""
    papers = held(backbone.cluster)
    trust = Trust(backbone.cluster, papers, counters)
    return CatchupClient(backbone.cluster, papers, "me", counters, None, trust, **options)


@pytest.fixture
async def archive(backbone):
    """A backbone that serves, with a catch-up client of it."""
    counters: Counter[str] = Counter()
    client = client_of(backbone, counters)
    async with backbone.serving(heartbeat_s=0):
        yield backbone, client, counters
        await client.aclose()


async def test_entries_come_in_chunks_over_one_connection(archive):
    backbone, client, counters = archive
    backbone.entries_max = 8
    values: list[bytes] = []
    while len(values) < backbone.tip:
        answer = await client.entries(2, len(values) + 1)
        assert isinstance(answer, CatchupEntries)
        values += answer.values
    assert values == backbone.log
    assert len(backbone._open) == 1
    assert counters["catchup_requests"] == 3
    nothing = await client.entries(2, backbone.tip + 1)
    assert isinstance(nothing, CatchupEntries) and nothing.values == ()


async def test_another_voter_is_asked_after_one_is_down(archive):
    backbone, client, _ = archive
    backbone.down = {1}
    with pytest.raises(CatchupError) as failed:
        await client.entries(1, 1)
    assert failed.value.helper == 1
    assert isinstance(await client.entries(2, 1), CatchupEntries)


async def test_a_refused_connection_is_an_error_of_that_voter(backbone):
    client = client_of(backbone, Counter())
    with pytest.raises(CatchupError, match="voter 3"):
        await client.entries(3, 1)


async def test_a_silent_archive_fails_by_its_deadline(archive, monkeypatch):
    backbone, client, _ = archive
    monkeypatch.setattr(trex_paxos.listeners.source.catchup, "ANSWER_DEADLINE_S", 0.05)
    backbone.silent = {2}
    with anyio.fail_after(DEADLINE_S), pytest.raises(CatchupError, match="not answer in time"):
        await client.entries(2, 1)
    backbone.silent = set()
    monkeypatch.undo()
    assert isinstance(await client.entries(2, 1), CatchupEntries), "on a new connection"


async def test_cancelled_in_an_answer_the_next_request_starts_afresh(archive):
    backbone, client, _ = archive
    backbone.silent = {1}
    with anyio.move_on_after(0.02):
        await client.entries(1, 1)
    backbone.silent = set()
    answer = await client.entries(1, 3)
    assert isinstance(answer, CatchupEntries) and answer.first == 3


@pytest.mark.parametrize(
    "wrong",
    [
        lambda b: replace(b.entries(1, 1, b.tip), first=2),
        lambda b: replace(b.entries(1, 1, b.tip), chain_before=b""),
        lambda b: replace(b.entries(1, 1, b.tip), values=(b"junk",)),
        lambda b: b.signer(1).offer(SnapshotOffer(5, b.chains[5], 0, bytes(32))),
        lambda b: b.signer(1).offer(SnapshotOffer(0, b.chains[0], 10, bytes(32))),
        lambda _: RepairRequest("x", 1, 1, 1),
    ],
)
async def test_a_wrong_answer_is_an_error_never_taken(archive, wrong):
    backbone, client, _ = archive
    backbone.answer = lambda *_: wrong(backbone)
    with pytest.raises(CatchupError):
        await client.entries(1, 1)


async def test_an_answer_from_another_slot_is_an_error_though_it_is_signed(archive):
    """An old answer told again must not count as news, nor a later one hide a gap."""
    backbone, client, _ = archive
    assert await client.entries(1, 1) is not None
    backbone.answer = lambda *_: backbone.entries(1, 5, backbone.tip)
    for first in (4, 6):
        with pytest.raises(CatchupError, match="does not fit the request"):
            await client.entries(1, first)
    assert await client.entries(1, 5) is not None


async def snapshot_offer(backbone: Backbone, client: CatchupClient) -> SnapshotOffer:
    backbone.snapshot = (18, random.Random(3).randbytes(10_500))
    backbone.retained_from = 19
    offer = await client.entries(1, 1)
    assert isinstance(offer, SnapshotOffer)
    return offer


async def test_a_snapshot_arrives_in_chunks_and_is_verified(archive):
    backbone, client, counters = archive
    offer = await snapshot_offer(backbone, client)
    assert await client.snapshot(offer, (1, 2, 3)) == backbone.snapshot[1]
    assert counters["snapshot_chunks"] == 11


async def test_a_broken_download_resumes_at_another_voter_where_it_stopped(archive):
    backbone, client, counters = archive
    offer = await snapshot_offer(backbone, client)
    backbone.break_at = {1: 3000, 2: 6000}
    assert await client.snapshot(offer, (1, 2, 3)) == backbone.snapshot[1]
    offsets = [(v, r.offset) for v, r in backbone.asked if hasattr(r, "offset")]
    assert offsets == [
        *[(1, at) for at in (0, 1000, 2000, 3000)],
        *[(2, at) for at in (3000, 4000, 5000, 6000)],
        *[(3, at) for at in range(6000, 10_500, 1000)],
    ]
    assert counters["snapshot_chunks"] == 11


async def test_when_all_voters_fail_it_gives_up_and_goes_on_at_the_next_offer(archive):
    backbone, client, counters = archive
    offer = await snapshot_offer(backbone, client)
    backbone.break_at = {1: 4000, 2: 4000, 3: 4000}
    with pytest.raises(CatchupError, match="snapshot 18"):
        await client.snapshot(offer, (1, 2, 3))
    backbone.break_at = {}
    assert await client.snapshot(offer, (2, 3, 1)) == backbone.snapshot[1]
    assert counters["snapshot_chunks"] == 11, "no byte was fetched twice"


async def test_a_snapshot_with_a_wrong_digest_is_thrown_away(archive):
    backbone, client, _ = archive
    offer = await snapshot_offer(backbone, client)
    right = backbone.snapshot
    backbone.snapshot = (18, right[1][:-1] + b"!")
    with pytest.raises(CatchupError, match="digest"):
        await client.snapshot(offer, (1, 2, 3))
    backbone.snapshot = right
    assert (
        hashlib.blake2b(await client.snapshot(offer, (2, 3, 1)), digest_size=32).digest()
        == offer.digest
    )
