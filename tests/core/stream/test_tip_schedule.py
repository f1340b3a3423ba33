"""When tips are sent, and which of them all listeners receive."""

from __future__ import annotations

from itertools import pairwise

import pytest

from trex_paxos.core.stream.tip_schedule import (
    CHANGE_TIP_MS,
    LEADER_TIP_MS,
    VOTER_TIP_MS,
    Standing,
    TipSchedule,
)
from trex_paxos.core.wire.messages import NO_BALLOT, Ballot

LEADS = Standing(True, Ballot(0, 1, 1), 7)
FOLLOWS = LEADS._replace(is_leading=False)


def tips(schedule, standing, count, *, is_quiet=True):
    """The times of the next tips, and of those among them that are for all listeners."""
    every, for_all = [], []
    for _ in range(count):
        every.append(schedule.due_ms)
        if schedule.take(every[-1], standing, is_quiet=is_quiet):
            for_all.append(every[-1])
    return every, for_all


def pauses(times):
    return [later - earlier for earlier, later in pairwise(times)]


@pytest.mark.parametrize(
    ("standing", "interval_ms", "expected"),
    [
        (LEADS, LEADER_TIP_MS, [80, 160, 320, 640, 960, 960]),
        (FOLLOWS, VOTER_TIP_MS, [900, 1_800, 3_600, 7_200, 14_400, 14_400]),
    ],
)
def test_the_pause_doubles_for_listeners_and_stays_for_monitors(standing, interval_ms, expected):
    every, for_all = tips(TipSchedule(), standing, 60)
    assert pauses(for_all)[:6] == expected
    assert set(pauses(every)) == {interval_ms}


@pytest.mark.parametrize(
    "news",
    [LEADS._replace(slot=8), LEADS._replace(leader=Ballot(0, 2, 1)), FOLLOWS],
    ids=["slot", "ballot", "role"],
)
def test_news_is_in_the_next_tip_for_all_and_the_pause_begins_again(news):
    schedule = TipSchedule()
    tips(schedule, LEADS, 30)
    every, for_all = tips(schedule, news, 2)
    assert for_all == every


def test_without_a_leader_each_tip_is_for_all():
    every, for_all = tips(TipSchedule(), FOLLOWS._replace(leader=NO_BALLOT), 10)
    assert for_all == every


def test_below_the_level_each_tip_is_for_all_and_names_no_pause():
    schedule = TipSchedule()
    every, for_all = tips(schedule, LEADS, 30, is_quiet=False)
    assert for_all == every and schedule.pause_ms == 0


def test_a_new_role_and_a_hurry_bring_the_next_tip_forward():
    schedule = TipSchedule()
    every, _ = tips(schedule, FOLLOWS, 5)
    schedule.role_changed()
    assert schedule.due_ms == every[-1] + CHANGE_TIP_MS
    schedule.hurry()
    assert schedule.due_ms <= every[-1] and schedule.take(every[-1], FOLLOWS, is_quiet=True)


def test_a_tip_for_all_is_not_put_off_by_a_late_detail():
    schedule = TipSchedule()
    assert schedule.take(0, LEADS, is_quiet=True) and schedule.take(80, LEADS, is_quiet=True)
    assert not schedule.take(200, LEADS, is_quiet=True)
    assert schedule.due_ms == 240
