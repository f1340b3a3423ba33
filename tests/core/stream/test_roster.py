"""The roster: the rate of reports and its memory stay bounded for any number of listeners."""

from __future__ import annotations

import heapq
import random
from bisect import bisect_left

import pytest
from msgspec.structs import replace

from tests.core.stream.reports import FORGOTTEN_MS, SILENT_MS, report
from trex_paxos.core.monitoring.vitals import EtcdState
from trex_paxos.core.stream.roster import (
    BEHIND_MS,
    DIGEST_BYTES,
    FORGET_INTERVALS,
    LEFT_OUT_MS,
    LISTENERS_MAX,
    NAME_BYTES_MAX,
    REPORT_MS_MIN,
    REPORTS_PER_S_MAX,
    SILENT_INTERVALS,
    VERSION_BYTES_MAX,
    Reporter,
    Roster,
    helper_address,
    helper_in,
    incoming,
    mean_interval_ms,
    outgoing,
    report_interval_ms,
    sane,
)
from trex_paxos.core.wire.frames import encode_body
from trex_paxos.core.wire.messages import VOTER_ID_MAX, ListenerDigest, ListenerReport, ListenerSeen


class Reports:
    """``count`` listeners that start at ``starts_ms`` and hear each other; ``loses(listener)`` says
    who does not hear a report."""

    def __init__(self, starts_ms, seconds, seed=1):
        draw = random.Random(seed).random
        self.roster = Roster()
        self.sent_ms = []
        self.by = [[] for _ in starts_ms]
        self.silent_max = 0
        reporters = [Reporter(start) for start in starts_ms]
        due = [(reporter.next_ms, index) for index, reporter in enumerate(reporters)]
        heapq.heapify(due)
        looks = 0
        while due[0][0] <= seconds * 1000:
            now_ms, index = heapq.heappop(due)
            looks += 1
            heard = bool(self.by[index])
            if reporters[index].due(now_ms, self.roster.expected(now_ms) + (not heard), draw()):
                self.sent_ms.append(now_ms)
                self.by[index].append(now_ms)
                assert self.roster.heard(report(f"listener-{index}"), now_ms)
            assert reporters[index].next_ms > now_ms, "time goes on"
            heapq.heappush(due, (reporters[index].next_ms, index))
            self.silent_max = max(self.silent_max, self.roster.digest(now_ms, 100).silent)
        self.looks = looks

    def most_in_a_second(self, from_ms=0):
        """Most reports in any window of one second that begins at ``from_ms`` or later."""
        first = bisect_left(self.sent_ms, from_ms)
        return max(
            bisect_left(self.sent_ms, at_ms + 1000) - index
            for index, at_ms in enumerate(self.sent_ms[first:], first)
        )


@pytest.mark.parametrize("over_ms", [0, 1_000, 10_000])
@pytest.mark.parametrize("count", [1, 10, 100, 300, 1000])
def test_however_many_start_at_once_they_never_flood_and_each_is_heard(count, over_ms):
    draws = random.Random(count)
    seconds = 120
    seen = Reports([draws.randrange(over_ms + 1) for _ in range(count)], seconds)
    assert all(seen.by), "each reports in time"
    assert seen.most_in_a_second() <= 1.5 * REPORTS_PER_S_MAX
    mean = bisect_left(seen.sent_ms, seconds * 1000) / seconds
    assert mean <= REPORTS_PER_S_MAX
    if count >= 100:
        assert mean >= REPORTS_PER_S_MAX / 2, "nor is the allowed rate left unused"
    assert seen.silent_max == 0, "nobody is called silent for waiting its turn"
    assert seen.looks <= 12 * len(seen.sent_ms) + 12 * count, "to reconsider costs little"


def test_thousands_at_once_stay_within_twice_the_rate():
    seen = Reports([0] * 4000, 60)
    assert seen.most_in_a_second() <= 2 * REPORTS_PER_S_MAX
    assert seen.most_in_a_second(30_000) <= 1.5 * REPORTS_PER_S_MAX


def test_two_that_start_together_do_not_report_together_for_ever():
    seen = Reports([0, 0], 120)
    together = set(seen.by[0]) & set(seen.by[1])
    assert len(together) < 3


@pytest.mark.parametrize("known", [0, 1, 100, 101, 1000, LISTENERS_MAX])
def test_the_interval_grows_with_the_number_and_is_random(known):
    mean = max(REPORT_MS_MIN, known * 1000 / REPORTS_PER_S_MAX)
    assert mean_interval_ms(known) == int(mean)
    assert report_interval_ms(known, 0.0) == int(mean_interval_ms(known) * 0.5)
    assert report_interval_ms(known, 1.0) == int(mean_interval_ms(known) * 1.5)


def test_a_lone_listener_is_heard_soon():
    reporter = Reporter(0)
    assert not reporter.due(REPORT_MS_MIN // 2 - 1, 1, 0.0)
    assert reporter.due(REPORT_MS_MIN * 3 // 2, 1, 1.0)


def test_a_report_that_is_due_waits_on_when_many_more_are_known_by_then():
    reporter = Reporter(0)
    assert not reporter.due(2_000, 1000, 1.0)
    assert reporter.next_ms == 30_000
    assert not reporter.due(29_999, 1, 0.0), "not looked at again before"
    assert reporter.due(30_000, 1000, 0.5)


def test_among_few_listeners_each_wake_up_is_a_report():
    reporter, chance = Reporter(0), random.Random(1)
    assert reporter.due(3_000, 100, 0.5)
    for _ in range(200):
        assert reporter.due(reporter.next_ms, 100, chance.random())
    assert 200 * 2_300 < reporter.next_ms - 3_000 < 200 * 2_600


def test_details_take_their_own_turns_so_that_the_other_tips_still_cover_every_listener():
    roster = Roster()
    for number in range(12):
        roster.heard(report(f"listener-{number:02}", number), 0)
    names, one_row = set(), digest_bytes("listener-00")
    for _ in range(12):
        names |= {row.report.name for row in roster.digest(0, one_row).rows}
        for _ in range(11):
            assert len(roster.digest(0, one_row, is_detail=True).rows) == 1
    assert len(names) == 12


def test_a_quiet_listener_learns_only_of_helpers_that_can_help():
    able = replace(report("able", 100), helps="10.0.0.1:1", ready=True, behind_ms=0)
    others = [
        ListenerSeen(0, replace(able, instance=101, helps="")),
        ListenerSeen(0, replace(able, instance=102, ready=False)),
        ListenerSeen(0, replace(able, instance=103, behind_ms=5)),
        ListenerSeen(4_000, replace(able, instance=104)),
        ListenerSeen(0, replace(able, instance=105)),
    ]
    assert helper_in(ListenerDigest(rows=tuple(others)), own=105, turn=0) is None
    digest = ListenerDigest(rows=(*others, ListenerSeen(0, able)))
    assert {helper_in(digest, 105, turn) for turn in range(6)} == {able}


def test_who_waits_hears_it_soon_and_all_together_keep_their_rate():
    reporters = [Reporter(0) for _ in range(500)]
    for reporter in reporters:
        reporter.soon(100, 500, random.random())
        first = reporter.next_ms
        reporter.soon(150, 500, 0.0)
        assert reporter.next_ms == first, "it is not put off, nor brought forward again and again"
    within_s = 500 / REPORTS_PER_S_MAX
    assert all(reporter.next_ms <= 100 + within_s * 1000 for reporter in reporters)
    reporter = Reporter(0)
    reporter.soon(100, 50, 0.5)
    assert not reporter.due(599, 50, 0.0) and reporter.due(600, 50, 0.0)
    assert not reporter.due(1_599, 50, 0.0) and reporter.due(1_600, 50, 1.0), "then as ever"
    reporter.soon(1_700, 50, 1.0)
    assert not reporter.due(2_600, 50, 0.5)
    assert reporter.next_ms == 2_700, "and not at 3,600"


def test_who_is_heard_no_more_is_silent_and_then_forgotten():
    roster = Roster()
    roster.heard(report("a"), 0)
    roster.heard(report("b"), SILENT_MS)
    digest = roster.digest(SILENT_MS + 1, 1000)
    assert (digest.known, digest.silent) == (2, 1)
    assert roster.heard_all_ms(SILENT_MS + 1) == SILENT_MS
    assert [(seen.report.name, seen.age_ms) for seen in roster.entries(SILENT_MS + 1)] == [
        ("a", SILENT_MS + 1),
        ("b", 1),
    ]
    assert roster.size(FORGOTTEN_MS) == 2
    assert roster.size(FORGOTTEN_MS + 1001) == 1
    assert roster.size(SILENT_MS + FORGOTTEN_MS + 2002) == 0
    assert roster.digest(SILENT_MS + FORGOTTEN_MS + 2002, 1000).rows == ()


def test_a_listener_that_leaves_is_gone_at_once_and_may_come_back():
    roster = Roster()
    roster.heard(report("a", 1), 0)
    roster.heard(report("a", 2), 0)
    roster.heard(report("b"), 0)
    roster.heard(report("a", 1, leaving=True), 1)
    roster.heard(report("stranger", leaving=True), 1)
    assert roster.size(1) == 2
    names = [(seen.report.name, seen.report.instance) for seen in roster.digest(1, 1000).rows]
    assert names == [("a", 2), ("b", 1)]
    roster.heard(report("a", 1), 2)
    assert len(roster.digest(2, 1000).rows) == 3


def test_who_is_fewer_than_before_is_not_called_silent_for_its_long_interval():
    roster = Roster()
    for index in range(1000):
        roster.heard(report(str(index)), 0)
    for index in range(999):
        roster.heard(report(str(index), leaving=True), 1_000)
    assert roster.size(3_000) == 1
    assert roster.digest(mean_interval_ms(1000), 1000).silent == 0, "it reports each 20 s or so"
    assert roster.digest(SILENT_INTERVALS * mean_interval_ms(5000) + 1, 1000).silent == 1


def test_behind_and_lag_are_of_those_that_are_heard():
    roster = Roster()
    roster.heard(report("dead", applied=1, tip=999, behind_ms=BEHIND_MS), 0)
    now_ms = SILENT_MS + 1
    roster.heard(report("behind", applied=5, tip=25, behind_ms=BEHIND_MS), now_ms)
    roster.heard(report("nearly", applied=24, tip=25, behind_ms=BEHIND_MS - 1), now_ms)
    digest = roster.digest(now_ms, 0)
    assert (digest.known, digest.behind, digest.silent, digest.lag_max) == (3, 1, 1, 20)
    assert digest.rows == ()


def digest_bytes(name):
    """The least size of a digest that has a row for the listener ``name``."""
    roster = Roster()
    roster.heard(report(name), 0)
    return next(size for size in range(DIGEST_BYTES, 1000) if roster.digest(0, size).rows)


@pytest.mark.parametrize("bytes_max", [digest_bytes(f"listener-{'x' * 59}-179"), 500, 1000])
def test_successive_digests_show_every_listener_in_turn_and_fit(bytes_max):
    roster = Roster()
    names = {f"listener-{'x' * (index % 60)}-{index}" for index in range(200)}
    for name in names:
        roster.heard(report(name), 0)
    shown = []
    while len(shown) < len(names):
        digest = roster.digest(20_000, bytes_max)
        assert len(encode_body(digest)) <= bytes_max
        assert digest.rows
        shown += [seen.report.name for seen in digest.rows]
    assert set(shown[: len(names)]) == names, "none twice before each was shown once"


def test_one_row_too_long_for_a_digest_does_not_stop_the_others():
    roster = Roster()
    roster.heard(report("x" * NAME_BYTES_MAX), 0)
    roster.heard(report("a"), 0)
    for _ in range(3):
        assert [seen.report.name for seen in roster.digest(0, digest_bytes("a")).rows] == ["a"]


def test_the_largest_of_everything_fits_what_its_row_is_counted_for():
    worst = ListenerReport(
        "n" * NAME_BYTES_MAX, *[(1 << 63) - 1] * 5, True, *[(1 << 63) - 1] * 5, "v" * 64
    )
    assert sane(worst)
    roster = Roster()
    roster.heard(worst, 0)
    row_bytes = len(encode_body(roster.digest(1 << 31, 10_000)))
    for bytes_max in range(DIGEST_BYTES, row_bytes + 40):
        assert len(encode_body(roster.digest(1 << 31, bytes_max))) <= bytes_max


def test_a_flood_of_names_drives_nobody_out_and_is_forgotten():
    roster = Roster()
    for index in range(50):
        roster.heard(report(f"real-{index}"), 0)
    refused = sum(not roster.heard(report("fake", index), 1) for index in range(3 * LISTENERS_MAX))
    assert refused == 2 * LISTENERS_MAX + 50
    assert roster.size(1) == LISTENERS_MAX
    silent_ms = SILENT_INTERVALS * mean_interval_ms(LISTENERS_MAX) + 2
    for index in range(50):
        assert roster.heard(report(f"real-{index}"), silent_ms)
    assert roster.heard(report("new"), silent_ms + 1), "the silent make room"
    names = {seen.report.name for seen in roster.entries(silent_ms + 1)}
    assert {"new", *(f"real-{index}" for index in range(50))} <= names
    forgotten_ms = FORGET_INTERVALS * mean_interval_ms(LISTENERS_MAX) + 2
    assert roster.size(forgotten_ms) == 51


def test_coming_and_going_over_and_over_holds_no_memory():
    roster = Roster()
    for index in range(5 * LISTENERS_MAX):
        roster.heard(report("a", index), index)
        roster.heard(report("a", index, leaving=True), index)
    assert roster.size(5 * LISTENERS_MAX) == 0
    assert len(roster._turns) <= 2 * LISTENERS_MAX
    assert roster.expected(5 * LISTENERS_MAX) <= LISTENERS_MAX


def test_newcomers_count_for_more_while_they_are_new():
    roster = Roster()
    for index in range(40):
        roster.heard(report(str(index)), 0)
    assert roster.expected(1) == 200
    assert roster.expected(2_000) == roster.size(2_000) == 40


def bad(**changes):
    import msgspec

    return msgspec.structs.replace(report(), **changes)


@pytest.mark.parametrize(
    "wrong",
    [
        bad(name=""),
        bad(name="x" * (NAME_BYTES_MAX + 1)),
        bad(name="ä" * NAME_BYTES_MAX),
        bad(version="1" * (VERSION_BYTES_MAX + 1)),
        bad(stored=-2),
        bad(etcd_address="a" * 97),
        bad(etcd_group=-1),
        bad(stream_epochs=(1, 2, 3, 4, 5)),
        bad(stream_epochs=(1 << 16,)),
        bad(sent_epoch=-1),
        bad(lease=-1),
        bad(port_certificate_until_s=-1),
        *[
            bad(**{field: value})
            for value in (-1, 1 << 63)
            for field in (
                "instance", "applied", "tip", "behind_ms",
                "gaps", "repairs", "catchups", "resets", "uptime_s",
            )
        ],
    ],
    ids=str,
)  # fmt: skip
def test_what_no_listener_sends_is_told_apart(wrong):
    assert sane(report())
    assert sane(bad(stored=-1))
    assert not sane(wrong)


@pytest.mark.parametrize(
    "text", ["", "1.2.3.4", "1.2.3.4:0", "1.2.3.4:65536", "1.2.3:5", "1.2.3.256:5", "a.b.c.d:5",
             "1.2.3.4:", ":5", "1.2.3.4:+5", "\u0661.2.3.4:5", "1.2.3.4:5 ",
             "0001.2.3.4:5", "x" * 30]
)  # fmt: skip
def test_where_nobody_can_help_is_no_address(text):
    assert helper_address(text) is None


def test_where_a_listener_helps():
    assert helper_address("127.0.0.1:65535") == ("127.0.0.1", 65535)
    assert helper_address("255.255.255.255:1") == ("255.255.255.255", 1)
    assert helper_address("[fd00::7]:9") == ("fd00::7", 9)


def test_an_ipv6_address_travels_where_older_versions_do_not_look_for_one():
    """They drop a report that has it as ``helps``."""
    instance = VOTER_ID_MAX + 1
    here = bad(instance=instance, helps="[fd00::7]:9")
    sent = outgoing(here)
    assert not sent.helps and sane(sent) and incoming(sent) == here
    roster = Roster()
    roster.heard(sent, 0)
    assert [each.report for each in roster.entries(0)] == [here]
    assert not sane(bad(instance=instance, helps_ipv6="fd00::7"))
    assert not sane(bad(instance=1, helps_ipv6="[fd00::7]:9"))
    other = bad(instance=instance, helps="10.0.0.1:9")
    assert outgoing(other) is other is incoming(other)


def test_a_helper_has_a_name_that_no_voter_has():
    fields = dict.fromkeys(("applied", "stored", "tip", "behind_ms"), 0)
    for instance, good in ((0, False), (65535, False), (65536, True)):
        report = ListenerReport(
            "a", instance, **fields, ready=True, gaps=0, repairs=0, catchups=0, resets=0,
            uptime_s=0, version="1", helps="127.0.0.1:9",
        )  # fmt: skip
        assert sane(report) is good


def test_ten_thousand_are_all_listed_and_set_the_pace():
    roster = Roster()
    assert all(roster.heard(report(str(index)), 0) for index in range(10_000))
    assert len(roster.entries(0)) == roster.expected(2_000) == 10_000


def test_a_digest_tells_listeners_without_multicast_how_many_to_expect():
    roster = Roster()
    for index in range(40):
        roster.heard(report(str(index)), 0)
    digest = roster.digest(1, 0)
    assert (digest.known, digest.expected) == (40, 200)


@pytest.mark.parametrize(("others", "at_once"), [(0, True), (1000, False)])
def test_relays_are_those_that_can_help_and_a_large_roster_is_scanned_once_a_second(
    others, at_once
):
    roster = Roster()
    for index in range(others):
        roster.heard(report(str(index)), 0)
    roster.heard(bad(name="behind", helps="10.0.0.1:1", behind_ms=1), 0)
    roster.heard(bad(name="starting", helps="10.0.0.1:2", ready=False), 0)
    assert roster.relays(0) == ()
    roster.heard(bad(name="able", helps="10.0.0.1:3"), 1)
    assert bool(roster.relays(1)) == at_once
    assert roster.relays(1_000) == ("10.0.0.1:3",)
    assert roster.relays(2 + roster.heard_all_ms(1_000)) == ()


def test_it_knows_that_it_leaves_listeners_out_until_they_would_have_reported_again(monkeypatch):
    monkeypatch.setattr("trex_paxos.core.stream.roster.LISTENERS_MAX", 1)
    roster = Roster()
    assert roster.heard(report("listed"), 0) and not roster.leaves_out(0)
    assert not roster.heard(report("further"), 1)
    roster.heard(report("listed", leaving=True), 2)
    assert roster.leaves_out(1 + LEFT_OUT_MS) and not roster.leaves_out(2 + LEFT_OUT_MS)
    assert 2 * report_interval_ms(LISTENERS_MAX, 1.0) <= LEFT_OUT_MS, "one report may be lost"


def test_each_pair_of_levels_is_named_once_until_its_listeners_are_forgotten():
    roster = Roster()
    for instance, known in enumerate((8, 9, 9)):
        roster.heard(replace(report(instance=instance), level_known=known), 0)
    assert sorted(roster.levels(0)) == [(8, 0), (9, 0)]
    assert roster.levels(FORGOTTEN_MS + 1) == ()


def test_its_levels_are_those_of_its_entries_however_they_come_and_go(monkeypatch):
    monkeypatch.setattr("trex_paxos.core.stream.roster.LISTENERS_MAX", 4)
    roster, chance, now = Roster(), random.Random(1), 0
    for _ in range(1000):
        now += chance.choice((0, 1, 1, 1000, SILENT_MS, FORGOTTEN_MS))
        one = report(instance=chance.randrange(7), leaving=chance.random() < 0.2)
        known, of_service = chance.randrange(3), chance.randrange(2)
        roster.heard(replace(one, level_known=known, service_level_known=of_service), now)
        levels, reports = roster.levels(now), [each.report for each in roster.entries(now)]
        assert set(levels) == {(each.level_known, each.service_level_known) for each in reports}


def test_those_that_differ_are_named_unless_they_are_silent_or_have_started_anew():
    roster = Roster()
    roster.heard(replace(report("silent"), differs_since=3), 0)
    for instance, (name, slot) in enumerate(
        [("b", 5), ("anew", 4), ("a", 6), ("anew", 0), ("c", 0)]
    ):
        roster.heard(replace(report(name, instance), differs_since=slot), SILENT_MS)
    assert roster.differing(SILENT_MS) == [("a", 6), ("b", 5), ("silent", 3)]
    assert roster.differing(SILENT_MS + 1) == [("a", 6), ("b", 5)]


def test_ports_whose_process_is_down_are_named_while_their_listener_reports():
    down, serves = EtcdState.SILENT, EtcdState.SERVES
    roster = Roster()
    roster.heard(replace(report("silent"), http=down), 0)
    roster.heard(replace(report("both"), http=down, etcd=down), SILENT_MS)
    roster.heard(replace(report("well"), http=serves), SILENT_MS)
    both = [("both", "etcd"), ("both", "http")]
    assert roster.ports_in_state(down, SILENT_MS) == [*both, ("silent", "http")]
    assert roster.ports_in_state(down, SILENT_MS + 1) == both
