"""The event log: like lines as one, the words for members, and the lines from history."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from tests.dashboard.samples import fold, healthy, healthy_world
from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.marks import Marks, with_marks
from trex_paxos.core.wire.messages import Ballot
from trex_paxos.dashboard.state.event_log import (
    DROPPED,
    FOLD_GAP_MS,
    LOG_MAX,
    departures,
    folded,
    inserted,
)
from trex_paxos.dashboard.state.member_moves import Cause, MemberMoved, moved
from trex_paxos.dashboard.state.past import PastRead, with_past
from trex_paxos.health.evidence.heard import Clock, LogLine

LEADS = LogLine(2, "good", "voter 2", "leads")
PLAIN = Member("m", None, "a", 1, "up", {}, None, 0, 1, 1)


def left(at_ms, name, zone=""):
    return LogLine(at_ms, "warn", f"member {name}", "left", "left", zone, is_gone=True)


def marked(**fields):
    marks = Marks(grace_ms=1000, **fields)
    return replace(PLAIN, state=marks.state, attributes=with_marks({}, marks))


@pytest.mark.parametrize(
    ("zones", "words"),
    [
        ("aaaa", "4 members in a left"),
        ("aaab", "4 members (3 in a) left"),
        ("aabb", "4 members in 2 zones left"),
        (["a", "", "", ""], "4 members left"),
    ],
)
def test_like_lines_become_one_across_other_lines(zones, words):
    lines = tuple(left(at, at, zone) for at, zone in enumerate(zones))
    leads, many = folded(inserted([LEADS], lines))
    assert (leads, many.words, many.parts, many.at_ms) == (LEADS, words, lines, 3)


def test_a_member_that_repeats_itself_is_counted_once_and_a_pause_ends_the_burst():
    log = [*(left(at * 1000, "m") for at in range(4)), left(3001 + FOLD_GAP_MS, "m")]
    assert [line.words for line in folded(log)] == ["member m left (4 times in 3.0 s)", "left"]
    assert folded(log[:3]) == log[:3]
    assert folded([LEADS] * 9) == [LEADS] * 9


@pytest.mark.parametrize("every_ms", [5_000, 300_000])
def test_the_pauses_of_the_dashboard_take_one_line(every_ms):
    view = healthy()
    view = fold(view, (Clock(view.now_ms + at * every_ms + 50 * at**2) for at in range(1, 19)))
    (line,) = [each for each in folded(view.log) if "was paused" in each.words]
    assert line.words.startswith("dashboard was paused for") and "(18 times in" in line.words
    assert len({each.at_ms for each in line.parts}) == 18


def test_the_repeats_of_a_voter_hide_no_other_voter_and_no_election():
    world = healthy_world()
    for at, voter in enumerate((4, 4, 5, 4, 4)):
        world.restart(voter)
        world.lead(3, 20 + at)
        world.run(2_000)
    log = folded(world.view.log)
    restarts = [(each.subject, len(each.parts)) for each in log if "restarted" in each.words]
    assert restarts == [("voter 5", 0), ("voter 4", 4)]
    assert sum(each.is_election for each in log) >= 5


def test_a_member_that_fails_every_few_minutes_takes_one_line():
    (line,) = folded([left(at * 300_000, "m") for at in range(5)])
    assert line.words == "member m left (5 times in 20 min)"


def test_a_flood_keeps_the_change_of_leader_and_the_log_says_what_is_missing():
    log = (LEADS,)
    for first in range(10, 3 * LOG_MAX, 500):
        log = inserted(log, (left(at, at) for at in range(first, first + 500)))
        assert len(log) <= LOG_MAX
    leads, notice, flood = folded(log)
    assert (leads, notice.words, notice.at_ms) == (LEADS, DROPPED, flood.parts[0].at_ms)


def test_only_members_that_went_lately_and_are_not_back_are_gone():
    log = [left(1, "early"), left(5, "twice"), left(6, "back"), left(7, "twice")]
    assert departures(log, {"back"}, since_ms=2) == log[-1:]


@pytest.mark.parametrize(
    ("old", "new", "kind", "words"),
    [
        (PLAIN, None, "lease_expire", "left because the lease expired"),
        (PLAIN, None, "member_leave", "left on request"),
        (PLAIN, None, "", "left for an unknown reason"),
        (marked(down="silent"), None, "txn", "left while marked as silent"),
        (
            marked(),
            marked(down="failing", error="503"),
            "txn",
            "went down because the check failed: 503",
        ),
        (marked(down="failing"), marked(down="stopped"), "txn", "went down (reason: stopped)"),
        (marked(down="silent"), marked(), "txn", "came up"),
        (marked(lease=1), marked(lease=2), "txn", None),
    ],
)
def test_a_change_has_its_reason(old, new, kind, words):
    move = moved(0, Cause(9, 0, kind), old, new)
    assert (move and move.words) == words


@pytest.mark.parametrize(("slot_ms", "shown_ms"), [(0, 90), (5, 50), (70, 70), (10**18, 90)])
def test_a_wrong_clock_moves_no_live_event_out_of_the_time_of_watching(slot_ms, shown_ms):
    assert MemberMoved(90, 1, "m", "joined", slot_ms=slot_ms).line(50).at_ms == shown_ms


def test_the_past_has_each_leader_and_each_change_once():
    first, second, idle, live = (Ballot(0, n, voter) for n, voter in enumerate((1, 2, 2, 3), 1))
    move = MemberMoved(61_000, 9, "m", "joined", slot_ms=60_500)
    past = PastRead(62_000, 7, 10_000, (move,), ((first, 10_000), (second, 25_000)))
    log = [move.line(60_000), LogLine(61_000, "good", "voter 2", "led", is_provisional=True)]
    reported = [(second, 20_000), (idle, 30_000), (live, 61_000)]
    assert [(line.at_ms, line.words) for line in with_past(log, past, reported, 60_000)] == [
        (10_000, "was the leader under ballot 0.1.1"),
        (20_000, "became the leader under ballot 0.2.2 after voter 1"),
        (30_000, "became the leader under ballot 0.3.2 again"),
        (60_000, "was opened"),
        (60_500, "joined (slot 9)"),
    ]
