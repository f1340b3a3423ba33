"""The share of work that is done, and the most that one worker holds, on ordinary bad days."""

from __future__ import annotations

import pytest

from tests.add_ons.partitions.simulation import days

pytestmark = pytest.mark.computes

NAMES = pytest.mark.parametrize("has_fixed_names", [False, True])


def test_an_error_every_12_s_costs_one_short_pause_and_the_shares_stay_even():
    share, most_held = days.work_with_an_error_every_12_s(0)
    assert share > 0.98 and most_held == 8


@NAMES
def test_a_partition_that_kills_is_named_and_costs_less_than_a_share(has_fixed_names):
    share, info = days.work_with_killers(1, killers=("12",), has_fixed_names=has_fixed_names)
    assert share > 0.85 and info.deadly == ("12",)


@NAMES
def test_two_partitions_that_kill_are_both_named(has_fixed_names):
    _, info = days.work_with_killers(1, killers=("3", "14"), has_fixed_names=has_fixed_names)
    assert set(info.deadly) == {"3", "14"}


@NAMES
@pytest.mark.parametrize(("pace_s", "is_clean"), [(10, False), (0.5, True)])
def test_deployments_give_no_worker_more_than_twice_its_share(pace_s, is_clean, has_fixed_names):
    options = {"is_clean": is_clean, "has_fixed_names": has_fixed_names}
    assert days.most_held_in_deployments(0, pace_s=pace_s, **options) <= 12


def test_the_first_worker_after_a_crash_loop_does_not_keep_the_whole_group():
    assert days.shares_after_a_fixed_release(0) == [4, 4, 4, 12]


def test_a_healthy_newcomer_takes_over_in_an_outage_after_a_crash_loop():
    assert days.seconds_until_a_newcomer_helps(0) < 15


def test_no_move_after_an_outage_stops_work_for_a_second():
    longest_s, worked_on = days.stops_after_an_outage(0)
    assert longest_s < 1 and worked_on == days.COUNT


@pytest.mark.parametrize("between_s", [7, 9, 10])
def test_two_hiccups_give_nothing_up(between_s):
    assert not days.failing_everywhere_after_two_hiccups(0, between_s=between_s)


@pytest.mark.parametrize("healthy", [1, 3])
@pytest.mark.parametrize("life_s", [0.5, 3, 15])
def test_a_crash_loop_with_new_names_stops_no_work(healthy, life_s):
    assert days.work_beside_a_crash_loop(0, healthy=healthy, life_s=life_s) > 0.95


def test_one_of_two_workers_does_all_when_the_other_has_no_database():
    assert days.seconds_until_one_of_two_does_all(0) < 15
