"""The publisher: splitting slots into datagrams, tips, and rate-limited repairs."""

from __future__ import annotations

import itertools

import pytest
from msgspec.structs import replace

from tests.voters.server.streams import (
    BALLOT,
    DIGEST,
    GENESIS,
    MOST,
    WORST_BALLOT,
    Stream,
    some_roster,
    worst_digest,
)
from trex_paxos.core.chain import chain_run
from trex_paxos.core.machine import service_machine
from trex_paxos.core.stream import repair_cache
from trex_paxos.core.stream.parts import STREAM_VALUE_BYTES_MAX, PartJoiner
from trex_paxos.core.stream.repair_cache import REPAIR_LINGER_S
from trex_paxos.core.stream.roster import Roster
from trex_paxos.core.wire.crypto import Signer
from trex_paxos.core.wire.frames import HEADER_BYTES
from trex_paxos.core.wire.messages import (
    DATAGRAM_BYTES_MAX,
    ListenerReport,
    MissingVote,
    Overload,
    Problem,
    StreamPart,
    StreamRun,
    StreamTip,
    Transition,
    Waits,
)
from trex_paxos.service.definition.service import NAME_CHARS_MAX
from trex_paxos.voters.server import publisher
from trex_paxos.voters.server.status import WHY_CHARS_MAX


def drain(stream, now_s=1.0):
    while stream.publisher.pump(now_s):
        now_s += 1.0
    return stream.sent()


def test_a_small_run_is_one_datagram_with_the_chain_before_it_and_the_tip():
    stream = Stream()
    run = stream.fix(20, 30)
    assert drain(stream) == [StreamRun(BALLOT, 1, GENESIS, run.values, 2, run.chains[-1])]


@pytest.mark.parametrize("size", [1, 100, 500, 800, 900])
def test_a_run_is_cut_so_that_each_datagram_stands_alone(size):
    stream = Stream()
    run = stream.fix(*[size] * 40)
    sent = drain(stream)
    assert [m for m in sent if m.repair] == []
    values, before, first = (), GENESIS, 1
    for message in sent:
        assert (message.first, message.chain_before) == (first, before)
        assert (message.tip_slot, message.tip_chain) == (40, run.chains[-1])
        before = chain_run(before, first, message.values)[-1]
        first += len(message.values)
        values += message.values
    assert values == run.values
    for one, two in itertools.pairwise(sent):
        both = sum(len(value) + 5 for value in (*one.values, two.values[0]))
        assert both > repair_cache.RUN_VALUES_BYTES_MAX, "datagrams are filled"


def test_a_value_too_large_is_left_out_and_the_tip_announces_it():
    stream = Stream()
    run = stream.fix(10, STREAM_VALUE_BYTES_MAX, 10)
    sent = drain(stream)
    assert [(m.first, len(m.values)) for m in sent] == [(1, 1), (3, 1)]
    assert sent[1].chain_before == run.chains[1]
    assert stream.publisher.announce
    stream.publisher.tip(BALLOT, True, DIGEST)
    assert stream.sent() == [
        StreamTip(BALLOT, True, 3, run.chains[-1], replace(DIGEST, left_out=2))
    ]
    assert not stream.publisher.announce


def joined(messages):
    """The runs that a listener makes of ``messages``."""
    joiner, runs = PartJoiner(lambda _: None), []
    for each in messages:
        runs += [run for _, run in joiner.add(1, each)] if isinstance(each, StreamPart) else [each]
    return runs


def left_out(stream):
    """The slot that the next tip names as left out; it must be due at once."""
    assert stream.publisher.announce
    stream.publisher.tip(BALLOT, True, DIGEST)
    return stream.sent()[-1].digest.left_out


@pytest.mark.parametrize("size", [1100, 4000, 64 << 10])
def test_a_large_value_is_sent_in_parts_under_the_tip_of_its_own_slot(size):
    stream = Stream()
    run = stream.fix(10, size, 10)
    runs = joined(drain(stream))
    assert [each.first for each in runs] == [1, 2, 3]
    assert runs[1] == StreamRun(BALLOT, 2, run.chains[0], run.values[1:2], 2, run.chains[1])


def test_a_tip_follows_the_last_part_because_older_listeners_drop_parts():
    stream = Stream(burst=4)
    stream.fix(4000)
    assert stream.publisher.pump(1.0) and not stream.publisher.announce
    drain(stream)
    assert left_out(stream) == 0


def test_a_tip_amid_parts_does_not_make_them_look_lost():
    stream = Stream(burst=4)
    run = stream.fix(10, 4000, 4000)
    stream.publisher.pump(1.0)
    stream.publisher.tip(BALLOT, True, DIGEST)
    assert stream.sent()[-1] == StreamTip(BALLOT, True, 1, run.chains[0], DIGEST)


def test_a_value_of_1_kib_costs_no_tip():
    stream = Stream()
    stream.fix(1024)
    assert len(drain(stream)) == 2 and not stream.publisher.announce


def test_parts_are_paced_and_signed_once(monkeypatch):
    signed = []
    sign = Signer.tip
    monkeypatch.setattr(Signer, "tip", lambda *of: signed.append(of[2]) or sign(*of))
    stream, counts = Stream(burst=30), []
    stream.fix(64 << 10, 4000)
    while stream.publisher.waiting:
        stream.publisher.pump(1.0)
        counts.append(len(stream.sent()))
    assert (counts, signed) == ([30, 30, 21], [1, 2])


@pytest.mark.parametrize(
    ("sizes", "last_left_out"), [([64 << 10] * 70, 6), ([2000] * 1030, 6)], ids=("bytes", "slots")
)
def test_large_values_are_left_to_catch_up_while_the_stream_is_far_behind(sizes, last_left_out):
    stream = Stream(burst=1)
    stream.fix(*sizes)
    stream.publisher.pump(1.0)
    first_turn = stream.sent()
    assert len(first_turn) <= 1, "the loop is not held up"
    runs = joined([*first_turn, *drain(stream)])
    assert [each.first for each in runs] == list(range(last_left_out + 1, len(sizes) + 1))
    assert left_out(stream) == last_left_out


def test_a_value_that_leaves_the_cache_amid_its_parts_is_left_to_catch_up(monkeypatch):
    monkeypatch.setattr(publisher, "RECENT_BYTES_MAX", 5_000)
    stream = Stream(burst=2)
    stream.fix(4000)
    stream.publisher.pump(1.0)
    run = stream.fix(4000)
    stream.publisher.tip(BALLOT, True, DIGEST)
    assert stream.sent()[-1] == StreamTip(BALLOT, True, 2, run.chains[0], DIGEST)
    assert [each.first for each in joined(drain(stream))] == [2]
    assert left_out(stream) == 1


def test_no_parts_are_sent_after_a_snapshot_is_installed():
    stream = Stream(burst=2)
    stream.fix(4000)
    stream.publisher.pump(1.0)
    stream.publisher.reset(1000, bytes(32))
    assert not stream.publisher.waiting


@pytest.mark.parametrize("early", [False, True])
@pytest.mark.parametrize(("held", "indexes"), [(((1, b"\x15"),), [1, 3]), (None, range(5))])
def test_a_follower_repairs_the_parts_that_are_missing(early, held, indexes):
    stream = Stream()
    if early:
        stream.ask(1, 1, held)
    stream.fix(4000, leading=False)
    if not early:
        stream.ask(1, 1, held)
    assert [(m.index, m.repair) for m in drain(stream)] == [(index, True) for index in indexes]
    assert not stream.publisher.announce


def test_all_that_one_turn_fixes_is_cut_and_signed_once(monkeypatch):
    signed = []
    sign = Signer.tip
    monkeypatch.setattr(Signer, "tip", lambda *of: signed.append(of[2]) or sign(*of))
    stream = Stream()
    runs = [stream.fix(300), stream.fix(300, 300), stream.fix(300)]
    assert signed == [], "who waits for a reply does not wait for a signature"
    sent = drain(stream)
    assert [(m.first, len(m.values)) for m in sent] == [(1, 3), (4, 1)]
    assert {(m.tip_slot, m.tip_chain) for m in sent} == {(4, runs[-1].chains[-1])}
    assert signed == [4]


def test_what_waits_when_a_snapshot_is_installed_is_not_streamed():
    stream = Stream()
    stream.fix(10, 10)
    stream.publisher.reset(1000, bytes(32))
    assert not stream.publisher.waiting
    assert drain(stream) == []


@pytest.mark.parametrize("transitions", range(9))
def test_a_tip_is_one_datagram_whatever_is_to_be_told(transitions):
    stream, roster = Stream(), some_roster()
    for _ in range(40):
        digest = worst_digest(transitions)
        stream.publisher.tip(WORST_BALLOT, True, digest, lambda most: roster.digest(0, most))
        (tip,) = stream.sent()
        told = tip.digest
        assert (told.listeners.known, told.listeners.lag_max) == (80, 0)
        assert replace(told, transitions=(), listeners=DIGEST.listeners) == worst_digest(0)
        newest = digest.transitions[transitions - len(told.transitions) :]
        assert told.transitions == newest, "the oldest go first"
        assert len(told.transitions) >= min(transitions, 1)


def test_the_hashes_give_way_last_in_a_tip_with_every_field_at_its_largest():
    stream = Stream()
    digest = replace(
        worst_digest(),
        mark=1 << 31,
        tip_signature=bytes(64),
        incarnation=MOST,
        certificate_until_s=MOST,
        voters=(0xFFFF,) * 7,
        used=(1 << 31,) * 6,
        machine=service_machine("n" * NAME_CHARS_MAX),
        waits=Waits(MOST, MOST, (MissingVote(0xFFFF, MOST, 1 << 21),) * 6, MOST),
        late_leases=1 << 31,
        has_late_holders=True,
        rivals=64,
        overload=Overload(MOST, "connections", "n" * 512),
    )
    stream.publisher.tip(WORST_BALLOT, True, digest, lambda most: some_roster().digest(0, most))
    (tip,) = stream.sent()
    told = replace(tip.digest, listeners=digest.listeners)
    assert told == replace(digest, transitions=(), overload=None, used=(), agreed=None)


def test_old_role_changes_never_crowd_out_the_listeners():
    stream, roster = Stream(), Roster()
    roster.heard(ListenerReport("n" * 60, MOST, 7, 7, 7, 0, True, 0, 0, 0, 0, 9, "1.0"), 0)
    for chars in range(WHY_CHARS_MAX + 1):
        changes = tuple(Transition(at, 9, "leader", BALLOT, 1, 9, "y" * chars) for at in range(8))
        digest = replace(DIGEST, transitions=changes)
        stream.publisher.tip(BALLOT, True, digest, lambda most: roster.digest(0, most))
        (tip,) = stream.sent()
        assert tip.digest.listeners.rows and tip.digest.transitions[-3:] == changes[-3:]


def test_old_role_changes_give_way_to_a_report_with_problems():
    stream, roster = Stream(), Roster()
    report = ListenerReport("n" * 60, MOST, 7, 7, 7, 0, True, 0, 0, 0, 0, 9, "1.0")
    roster.heard(replace(report, problems=(Problem("stale_file", 400, ("f" * 72,)),) * 3), 0)
    assert roster.size(1_000) == 1
    changes = tuple(
        Transition(at, 9, "leader", BALLOT, 1, 9, "y" * WHY_CHARS_MAX) for at in range(8)
    )
    digest = replace(DIGEST, transitions=changes)
    for room in ((), (roster.problem_row_bytes,)):
        stream.publisher.tip(BALLOT, True, digest, lambda most: roster.digest(1_000, most), *room)
        (tip,) = stream.sent()
        assert len(tip.digest.listeners.rows) == len(room)


def test_listeners_get_the_space_that_is_left_and_take_turns():
    stream, roster = Stream(), some_roster()
    shown = set()
    for _ in range(60):
        stream.publisher.tip(BALLOT, True, DIGEST, lambda most: roster.digest(0, most))
        (tip,) = stream.sent()
        assert len(tip.digest.listeners.rows) >= 2
        shown |= {(seen.report.name, seen.report.instance) for seen in tip.digest.listeners.rows}
    assert len(shown) == 80


def test_who_does_not_lead_streams_nothing_but_can_repair():
    stream = Stream()
    run = stream.fix(10, 10, leading=False)
    assert drain(stream) == []
    stream.ask(2, 2)
    (repair,) = drain(stream)
    assert repair == StreamRun(
        BALLOT, 2, run.chains[0], run.values[1:], 2, run.chains[-1], repair=True
    )


def test_a_burst_is_paced():
    stream = Stream(burst=5)
    stream.fix(*[900] * 12)
    counts = []
    while True:
        more = stream.publisher.pump(1.0)
        counts.append(len(stream.sent()))
        if not more:
            break
    assert counts == [5, 5, 2]


def test_no_slot_is_left_out_when_more_are_fixed_than_bursts_send():
    stream, fixed, sent = Stream(burst=5), [], []
    for _ in range(6):
        fixed += stream.fix(*[300] * 1024).values
        stream.publisher.pump(1.0)
        sent += stream.sent()
    while stream.publisher.waiting:
        stream.publisher.pump(1.0)
    assert [value for each in (*sent, *stream.sent()) for value in each.values] == fixed


def test_a_range_is_repaired_in_as_few_datagrams_as_it_fills():
    stream = Stream()
    run = stream.fix(*[300] * 30)
    drain(stream)
    stream.ask(5, 24)
    repairs = drain(stream)
    assert sum((m.values for m in repairs), ()) == run.values[4:24]
    assert all(m.repair for m in repairs)
    assert len(repairs) == 7


def test_everybody_hears_a_repair_so_it_is_not_repeated_at_once():
    stream = Stream()
    stream.fix(*[300] * 9)
    drain(stream)
    stream.ask(1, 9)
    stream.publisher.pump(10.0)
    assert len(stream.sent()) == 3
    stream.ask(2, 9)
    stream.publisher.pump(10.0 + REPAIR_LINGER_S / 2)
    assert stream.sent() == []
    stream.ask(2, 9)
    stream.publisher.pump(10.0 + REPAIR_LINGER_S * 2)
    assert len(stream.sent()) == 3


def test_the_same_range_asked_by_many_waits_once():
    stream = Stream()
    stream.fix(*[300] * 9)
    for _ in range(1000):
        stream.ask(1, 9)
    assert stream.counted["repair.taken"] == 1
    assert stream.counted["repair.repeated"] == 999


def test_repairs_have_a_cap_of_their_own_and_commits_do_not_share_it():
    stream = Stream(bytes_per_s=20_000)
    stream.fix(*[900] * 100)
    drain(stream)
    sent = repaired = 0
    now_s = 100.0
    for _ in range(200):  # two seconds of listeners that lose everything, and of commits
        now_s += 0.01
        stream.fix(10)
        stream.ask(1, 100)
        stream.publisher.pump(now_s)
        for message in stream.sent():
            if message.repair:
                repaired += 900
            else:
                sent += 1
    assert sent == 200, "each commit left at once"
    assert repaired <= 2 * 20_000 + 4_000
    assert repaired >= 20_000
    assert stream.counted["repair.capped"] > 0


@pytest.mark.parametrize("size", [1, 100, 900])
def test_the_cap_counts_whole_datagrams_however_small(size):
    stream = Stream(bytes_per_s=20_000)
    stream.fix(*[size] * 500)
    drain(stream)
    sent = 0
    for turn in range(1000):
        first = 1 + turn % 500  # one slot at a time, so that most of each datagram is its frame
        stream.ask(first, first)
        stream.publisher.pump(100.0 + turn / 100)
        sent += sum(HEADER_BYTES + len(body) for body in stream.bodies)
        stream.bodies.clear()
    assert 150_000 < sent <= 10 * 20_000 + 2 * DATAGRAM_BYTES_MAX


def test_who_asks_for_a_value_too_large_has_no_tip_multicast():
    stream = Stream()
    stream.fix(10, STREAM_VALUE_BYTES_MAX, 10)
    drain(stream)
    stream.publisher.tip(BALLOT, True, DIGEST)
    stream.ask(2, 2)
    stream.publisher.pump(100.0)
    assert not stream.publisher.announce, "a tip leaves beside the cap"


def test_requests_beyond_what_may_wait_are_dropped():
    stream = Stream()
    stream.fix(*[10] * 500)
    drain(stream)
    for first in range(1, 300):
        stream.ask(first, first)
    assert stream.counted["repair.queue_full"] == 299 - repair_cache.REPAIR_RANGES_MAX


def test_one_request_is_looked_at_up_to_a_limit():
    stream = Stream()
    stream.fix(*[1] * 3000)
    drain(stream)
    stream.ask(1, 1 << 60)
    assert sum(len(m.values) for m in drain(stream)) == repair_cache.REPAIR_SLOTS_MAX


@pytest.mark.parametrize(
    ("first", "last"), [(2000, 2010), (9, 3), (-5, 0), (0, 0), (1 << 62, 1 << 63)]
)
def test_what_is_not_held_is_not_repaired(first, last):
    stream = Stream()
    stream.fix(*[10] * 10)
    drain(stream)
    stream.ask(first, last)
    assert drain(stream) == []
    assert stream.counted == {"repair.not_held": 1}


@pytest.mark.parametrize("first", [9, 10, 11, 12])
def test_slots_that_a_follower_is_about_to_learn_are_repaired_when_it_has_them(first):
    stream = Stream()
    stream.fix(*[10] * 10, leading=False)
    stream.ask(first, 14)
    repaired = drain(stream)
    for _ in range(3):
        stream.fix(10, 10, leading=False)
        repaired += drain(stream)
    slots = [slot for run in repaired for slot, _ in enumerate(run.values, run.first)]
    assert slots == list(range(first, 15))


def test_requests_that_wait_for_slots_are_bounded():
    stream = Stream()
    for slot in (1, *range(1, 300)):
        stream.ask(slot, slot)
    stream.fix(*[1] * 300, leading=False)
    assert stream.counted == {
        "repair.repeated": 1,
        "repair.taken": repair_cache.REPAIR_RANGES_MAX,
        "repair.queue_full": 299 - repair_cache.REPAIR_RANGES_MAX,
    }


@pytest.mark.parametrize(
    ("waited_s", "leading", "repairs"),
    [(publisher.EARLY_S_MAX / 2, False, 1), (publisher.EARLY_S_MAX, False, 0), (0, True, 0)],
)
def test_a_request_waits_neither_for_long_nor_at_a_leader(waited_s, leading, repairs):
    stream = Stream()
    stream.ask(1, 1)
    stream.publisher.expire(waited_s)
    stream.fix(10, leading=leading)
    assert sum(run.repair for run in drain(stream)) == repairs
    assert not stream.publisher.awaits_slots


def test_memory_is_bounded_and_the_oldest_goes(monkeypatch):
    monkeypatch.setattr(publisher, "RECENT_BYTES_MAX", 90_000)
    stream = Stream()
    for _ in range(300):
        stream.fix(900)
        drain(stream)
    assert stream.publisher._cache._bytes <= 90_000
    assert sum(map(bool, stream.publisher._cache._values)) < 100
    stream.ask(1, 300)
    assert {m.first for m in drain(stream)} == set(range(stream.publisher._cache.first, 301))


def test_a_run_larger_than_all_memory_harms_nobody(monkeypatch):
    monkeypatch.setattr(publisher, "RECENT_BYTES_MAX", 4_500)
    stream = Stream()
    stream.fix(*[900] * 20)
    assert [m.first for m in drain(stream)] == [17, 18, 19, 20]
    assert left_out(stream) == 16
    stream.ask(1, 3)
    assert drain(stream) == []


def test_a_range_that_went_while_it_waited_is_let_go(monkeypatch):
    stream = Stream()
    stream.fix(*[100] * 10)
    drain(stream)
    stream.ask(1, 10)
    monkeypatch.setattr(stream.publisher._cache, "_slots_max", 5)
    stream.fix(*[100] * 10)
    assert [m.first for m in drain(stream) if m.repair] == []


def test_after_an_installed_snapshot_the_stream_begins_anew():
    stream = Stream()
    stream.fix(*[10] * 5)
    drain(stream)
    stream.publisher.reset(1000, bytes(32))
    stream.last, stream.chain = 1000, bytes(32)
    run = stream.fix(10)
    assert drain(stream) == [StreamRun(BALLOT, 1001, bytes(32), run.values, 1001, run.chains[-1])]
    stream.ask(1, 2000)
    assert [m.first for m in drain(stream)] == [1001]
