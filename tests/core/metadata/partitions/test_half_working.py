"""W8 to W12 on the real state machine: failures, limits, deaths, and what is cleared away."""

from __future__ import annotations

import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from tests.core.metadata.partitions.group_log import TIME_MS, GroupLog
from trex_paxos.core.metadata.commands import ConfigPut, LeaseExpire
from trex_paxos.core.metadata.partitions.layout import (
    Assigned,
    Deaths,
    Drain,
    Intake,
    numbered,
    record_of,
)
from trex_paxos.partitions.core import deaths, failures, steps, suspects
from trex_paxos.partitions.core.assignment import assign
from trex_paxos.partitions.core.planning import DRAINED_MS, tidying
from trex_paxos.partitions.core.view import info_of


def report(log, worker, **fields):
    intake = Intake(log.presences[worker].lease, **fields)
    assert log.do(steps.reporting_intake(log.keys, worker, intake, TIME_MS)).held
    return intake


def give_up(log, worker, *names, **fields):
    intake, known = report(log, worker, **fields), log.health.failures
    before = {name: known[name].record if name in known else None for name in names}
    changes = {name: suspects.with_attempt(each, intake) for name, each in before.items()}
    assert log.do(steps.reporting_failures(log.keys, changes, known, TIME_MS)).held


def works(log, name):
    step = steps.reporting_failures(log.keys, {name: None}, log.health.failures, TIME_MS)
    assert log.do(step).held


def info(log):
    return info_of("g", log.below(log.keys.prefix))


def planned_group(*workers, count=4):
    log = GroupLog(count)
    log.join(*workers)
    log.plan()
    return log


def notice(log):
    if not (dead := deaths.dead_among(log.health, log.seen.workers)):
        return None
    partitions = [name for worker in dead for name in log.had(worker)]
    found = deaths.noticing(log.keys, log.health, dead, partitions, TIME_MS)
    assert log.do(found.step).held
    return found


def counted(log):
    return record_of(log.get(log.keys.deaths), Deaths)


# --- one worker's judgement -----------------------------------------------------------------------


def test_a_partition_is_given_up_when_it_still_fails_after_a_while():
    streak, now_s, pauses = None, 0.0, []
    while streak is None or not streak.is_given_up:
        streak = failures.after_failure(streak, "error", 0, now_s)
        pauses.append(streak.pause_s)
        now_s += streak.pause_s
    assert pauses == pytest.approx([0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 12.8])
    assert streak._replace(failures=10**6).pause_s == failures.PAUSE_S_MAX


def test_two_brief_troubles_with_a_good_call_between_them_give_nothing_up():
    streak = None
    for lasted_s, now_s in (60, 0), (0, 0.1), (0, 0.3), (9.5, 10.2), (0, 11):
        streak = failures.after_failure(streak, "error", lasted_s, now_s)
    assert streak.counts and not streak.is_given_up
    assert failures.after_failure(streak, "error", 9, 21).is_given_up


@pytest.mark.parametrize(("lasted_s", "shown_s"), [(0, 0), (30, 60), (86_400, 0)])
def test_one_slow_failure_is_shown_for_longer_but_does_not_count(lasted_s, shown_s):
    streak = failures.after_failure(None, "error", lasted_s, 0)
    assert streak.shown_s == shown_s and not streak.counts


def test_a_stall_gives_a_partition_up_at_once():
    stall = failures.after_stall(60, 70, 0)
    assert stall.is_given_up and stall.counts
    assert failures.after_failure(stall, "error", 0, 1).is_given_up


def test_a_share_returns_by_steps_after_rests_that_grow():
    pace, now_s, rests = failures.Pace(), 0, []
    for _ in range(6):
        pace.gave_up(1, now_s)
        pace.gave_up(0, now_s)
        until_s = pace.rests_until_s
        began_s = now_s
        while not pace.limit:
            now_s += 1
            pace.step(0, 0, now_s)
        rests.append(now_s - began_s)
        assert (until_s, pace.rests_until_s) == (now_s, 0)
    assert rests == [30, 60, 120, 240, 300, 300]
    pace.step(1, 0, now_s + 100)
    assert pace.limit == 1, "no step without evidence of work"
    limits = []
    for kept in (1, 2, 3, 3):
        now_s += 100
        pace.step(kept, kept, now_s)
        limits.append(pace.limit)
    assert limits == [2, 4, None, None]
    pace.gave_up(0, now_s + failures.FORGET_S)
    pace.step(0, 0, now_s + failures.FORGET_S + 30)
    assert pace.limit == 1


# --- the assignment -------------------------------------------------------------------------------


@given(st.data())
def test_limits_hold_and_a_second_plan_changes_nothing(data):
    names = numbered(data.draw(st.integers(1, 12)))
    weights = data.draw(st.dictionaries(st.sampled_from("abcd"), st.integers(1, 3), min_size=1))
    owners = {name: data.draw(st.sampled_from("abcde")) for name in names}
    before = {worker: [n for n in names if owners[n] == worker] for worker in weights}
    limits = data.draw(st.dictionaries(st.sampled_from(sorted(weights)), st.integers(0, 4)))
    after = assign(names, weights, before, (), limits)
    given = list(itertools.chain(*after.values()))
    room = sum(max(limits.get(each, len(names)), len(before[each])) for each in weights)
    assert len(set(given)) == len(given) == min(len(names), room)
    for worker, limit in limits.items():
        assert len(after[worker]) <= max(limit, len(before[worker]))
    assert assign(names, weights, after, (), limits) == after


def test_a_partition_that_is_given_up_goes_round_once_and_moves_no_other():
    log = planned_group("a", "b", "c", count=6)
    give_up(log, "a", "0", limit=1)
    assert log.plan() == {"a": ("1",), "b": ("0", "2", "3"), "c": ("4", "5")}
    assert log.assigned["b"].suspects == 1 and info(log).workers[0].limit == 1
    give_up(log, "b", "0")
    assert not info(log).failing_everywhere
    assert log.plan()["c"] == ("0", "4", "5")
    give_up(log, "c", "0")
    report(log, "a")
    assert log.plan() == {"a": ("1",), "b": ("2", "3"), "c": ("0", "4", "5")}
    assert info(log).failing_everywhere == ("0",)
    report(log, "a", recoveries=1)
    assert log.plan()["a"] == ("0", "1")


def test_a_partition_stops_moving_in_a_large_group_too():
    log = planned_group(*"abcdefghijkl", count=1)
    for _ in range(suspects.ATTEMPTS_MAX):
        assert not info(log).failing_everywhere
        give_up(log, info(log).partitions[0].assigned, "0")
        log.plan()
    assert info(log).failing_everywhere == ("0",)


def test_a_partition_that_works_elsewhere_is_not_the_one_that_goes_back():
    log = planned_group("a", "b")
    give_up(log, "a", "0", limit=1)
    log.plan()
    works(log, "0")
    report(log, "a")
    assert log.plan() == {"a": ("1", "3"), "b": ("0", "2")}


def test_nothing_moves_to_a_worker_that_is_broken_or_has_no_room():
    log = planned_group("a", "b", "c", count=3)
    before = log.plan()
    report(log, "b", limit=0, is_broken=True)
    report(log, "c", limit=1)
    give_up(log, "a", "0", limit=0)
    assert log.plan() == before and not info(log).failing_everywhere
    log.die("a")
    log.do(log.planned()[0])  # the next plan finds that the partition is a suspect
    assert log.plan() == {"b": ("1",), "c": ("0", "2")}


def test_a_late_report_of_a_failure_changes_no_newer_record():
    log = planned_group("a", "b")
    give_up(log, "a", "0")
    late = steps.reporting_failures(log.keys, {"0": None}, log.health.failures, TIME_MS)
    give_up(log, "b", "0")
    assert not log.do(late).held


# --- deaths ---------------------------------------------------------------------------------------


def test_only_generations_of_deaths_count_and_all_share_one_timer():
    log = planned_group("a", "b", "c", "d")
    log.leave("d", for_good=False)
    for worker in "abd":
        log.die(worker)
    assert notice(log).timer == 0 and notice(log) is None
    timer = log.get(log.keys.deaths).lease
    log.die("c")
    assert notice(log).timer == timer and counted(log).count == 1
    for count in (2, 3):
        log.join("e")
        log.die("e")
        assert notice(log).timer == timer == log.get(log.keys.deaths).lease
        assert (info(log).deaths, info(log).last_dead) == (count, "e")
    log.do(LeaseExpire(timer))
    assert not log.below(log.keys.health)


def test_a_crash_that_leaves_the_group_in_order_is_a_death():
    log = planned_group("a")
    log.do(steps.leaving(log.keys, "a", log.presences["a"], True, TIME_MS, has_crashed=True))
    log.die("a")
    assert notice(log)


def test_a_worker_that_joins_between_two_reads_has_not_died():
    log = planned_group("a")
    assert not log.do(deaths.noticing(log.keys, log.health, ["a"], [], TIME_MS).step).held


def test_the_probation_grows_up_to_a_limit():
    found = [deaths.probation_s(Deaths(n, "a", 0) if n else None) for n in (0, 1, 2, 3, 10**9)]
    assert found == [0, 5, 10, 20, 300]


def test_a_newcomer_gets_nothing_until_its_own_report():
    log = planned_group("a", "b")
    log.die("b")
    log.join("c", is_newcomer=True, grace_ms=5000)
    stale = replace(report(log, "c"), lease=log.presences["a"].lease)
    log.do(steps.reporting_intake(log.keys, "c", stale, TIME_MS))
    assert log.plan() == {"a": ("0", "1", "2", "3"), "c": ()} and not log.assigned["c"].grace_ms
    assert [each.state for each in info(log).workers] == ["working", "probation"]
    report(log, "c")
    assert len(log.plan()["c"]) == 2 and log.assigned["c"].grace_ms == 5000


def test_newcomers_take_what_nobody_else_can():
    log = GroupLog(2)
    log.join("a", is_newcomer=True)
    assert log.plan() == {"a": ("0", "1")}
    log.join("b", is_newcomer=True)
    assert log.plan() == {"a": ("0", "1"), "b": ()}


@pytest.mark.parametrize(("grace_ms", "inherited"), [(0, 0), (5000, 2)])
def test_a_quick_successor_inherits_a_share_only_in_a_grace_time(grace_ms, inherited):
    log = GroupLog(4)
    log.join("a", "b", grace_ms=grace_ms)
    log.plan()
    log.die("b")
    assigned = record_of(log.get(log.keys.assigned + "b"), Assigned)
    log.join("b", is_newcomer=True, assigned=assigned)
    assert len(log.plan()["b"]) == inherited


# --- what is cleared away -------------------------------------------------------------------------


def tidy(log):
    for transaction in tidying(log.keys, log.seen):
        assert log.do(transaction).held
    assert not tidying(log.keys, log.seen)


def test_the_failures_of_a_removed_partition_are_forgotten():
    log = GroupLog(4)
    log.join("a")
    log.plan()
    give_up(log, "a", "0", "removed")
    tidy(log)
    assert list(log.health.failures) == ["0"]


@pytest.mark.parametrize("was_timed_by_0_5_0", [False, True])
def test_the_drain_of_a_chosen_name_is_on_no_timer(was_timed_by_0_5_0):
    log = planned_group("a")
    log.do(steps.draining(log.keys, "a", Drain(TIME_MS, is_timed=was_timed_by_0_5_0), TIME_MS))
    log.die("a")
    tidy(log)
    assert log.seen.drained["a"].record == Drain(TIME_MS)
    assert not log.get(log.keys.drained + "a").lease


def test_a_drained_default_name_is_on_a_timer_just_while_its_worker_does_not_run():
    log = planned_group("a")
    key = log.keys.drained + "a"
    log.do(steps.draining(log.keys, "a", Drain(TIME_MS, has_default_name=True), TIME_MS))
    for _ in range(2):
        tidy(log)
        assert not log.get(key).lease
        log.die("a")
        tidy(log)
        assert log.state.leases[log.get(key).lease].ttl_ms == DRAINED_MS
        log.join("a")


def test_a_group_is_deleted_whole_but_not_while_a_worker_runs():
    log = planned_group("a")
    log.do(ConfigPut("partitions/g2/group", "stays"))
    assert not log.do(steps.deleting(log.keys)).held
    log.die("a")
    assert log.do(steps.deleting(log.keys)).held
    assert list(log.state.config) == ["partitions/g2/group"]
