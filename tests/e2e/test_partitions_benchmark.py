"""The benchmark of the workers' days: its arithmetic, and its smallest form. The figures of real
processes depend on the machine's load, so only what no load can change is checked."""

from __future__ import annotations

import json
import math

import pytest

from benchmarks.partitions import calls
from benchmarks.partitions.calls import Call
from benchmarks.partitions.days import DAYS
from tests.command import run
from tests.releases import FIFTH, check_out

CALLS = [
    Call(begin_s=0, end_s=4, partition="a", worker=0),
    Call(begin_s=5, end_s=5, partition="a", worker=1),  # fails at once
    Call(begin_s=7, end_s=math.inf, partition="a", worker=2),
    Call(begin_s=1, end_s=2, partition="b", worker=0),
    Call(begin_s=3, end_s=9, partition="b", worker=0),
]


def days_of(*arguments):
    ran = run("-m", "benchmarks.partitions", "--small", *arguments, timeout_s=600)
    assert ran.returncode == 0, ran.stderr
    return {line["case"]: line for line in map(json.loads, ran.stdout.splitlines())}


def test_only_work_within_the_measured_time_counts():
    assert calls.mean_at_work(CALLS, from_s=2, to_s=10) == (2 + 3 + 6) / 8


def test_a_call_that_fails_at_once_is_no_work():
    assert calls.seconds_until(2, CALLS, from_s=4) == 3
    assert calls.seconds_until(2, CALLS, from_s=3.5) == 0
    assert calls.seconds_until(2, CALLS, from_s=9) is None


def test_the_most_at_one_worker_is_counted_at_one_moment():
    assert calls.most_at_one_worker(CALLS, from_s=0) == 2
    assert calls.most_at_one_worker(CALLS, from_s=4) == 1


def test_a_move_changes_the_worker_and_a_stop_lasts_until_the_next_work():
    assert calls.moves(CALLS, from_s=0) == 2
    assert calls.moves(CALLS, from_s=6) == 1
    assert calls.stops_s(CALLS, from_s=3, to_s=10) == [3, 1]


def test_each_day_gets_a_ratio():
    days = days_of("--only", "days")
    assert list(days) == [name.replace("-", " ") for name in DAYS]
    assert all(day["ratio"] >= 0 for day in days.values())
    assert days["quick deployments"]["deaths"] > 0
    assert days["newcomer"]["deaths"] == 7
    assert days["deadly"]["deaths"] > 0


@pytest.mark.long
def test_the_workers_run_the_release_that_was_asked_for(tmp_path):
    """Version 0.4.0 never moves a failing partition. Later ones do, within this day's minute."""
    check_out(FIFTH, tmp_path)  # skips the test in a shallow clone
    days = days_of("--only", "days", "--day", "no-database", "--release", FIFTH, "--scale", 0.5)
    assert days["no database"]["all_worked_on_s"] is None
