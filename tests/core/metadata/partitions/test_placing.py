"""W12 on the real state machine: probation leaves nothing idle, and piles nothing up."""

from __future__ import annotations

import itertools
import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.core.metadata.partitions.group_log import TIME_MS, GroupLog
from tests.core.metadata.partitions.test_half_working import (
    give_up,
    info,
    notice,
    planned_group,
    report,
)
from trex_paxos.core.metadata.partitions.layout import Trail, numbered
from trex_paxos.partitions.core import deaths

YOUNG = {"limit": 0, "is_proven": False}
KINDS = {
    "proven": {},
    "young": YOUNG,
    "has lived": YOUNG | {"has_lived": True},
    "has failed on probation": YOUNG | {"has_failed": True},
    "rests": {"limit": 1, "has_failed": True},
    "broken": {"limit": 0, "is_broken": True},
}
WELL = "proven", "young", "has lived"


def shares(log):
    return {worker: len(names) for worker, names in log.plan().items()}


def check_all_kinds(count, kinds, weights, holder):
    """``holder`` had all partitions before the workers of ``kinds`` joined."""
    log = GroupLog(count)
    workers = dict(zip("abcd", kinds, strict=False))
    for worker, weight in sorted(zip(workers, weights, strict=False), key=lambda w: w[0] != holder):
        log.join(worker, weight=weight)
        if worker == holder:
            log.plan()
    for worker, kind in workers.items():
        report(log, worker, **KINDS[kind])
    plan = log.plan()  # it also checks that a second plan changes nothing
    assert sorted(itertools.chain(*plan.values())) == sorted(numbered(count))
    well = {name: log.presences[name].weight for name, kind in workers.items() if kind in WELL}
    for worker, kind in workers.items():
        if worker in well and worker != holder:
            assert len(plan[worker]) <= math.ceil(2 * count * well[worker] / sum(well.values()))
        elif well and worker != holder:
            assert len(plan[worker]) <= KINDS[kind]["limit"]


@pytest.mark.parametrize("holder", [None, "a"])
def test_any_three_workers_leave_nothing_idle_and_get_twice_their_share_at_most(holder):
    for kinds in itertools.product(KINDS, repeat=3):
        check_all_kinds(12, kinds, (1, 1, 1), holder)


@given(
    count=st.integers(1, 30),
    kinds=st.lists(st.sampled_from(sorted(KINDS)), min_size=1, max_size=4),
    weights=st.tuples(*[st.integers(1, 5)] * 4),
    holder=st.sampled_from([None, "a"]),
)
def test_the_same_holds_with_any_weights(count, kinds, weights, holder):
    check_all_kinds(count, kinds, weights, holder)


def test_a_deployment_on_probation_gives_no_worker_more_than_twice_its_share():
    log = planned_group(*"abcd", count=24)
    seen = []
    for old, new in zip("abcd", "efgh", strict=True):
        log.leave(old, for_good=True)
        log.die(old)
        seen.append(list(shares(log).values()))
        log.join(new, is_newcomer=True)
    assert seen == [[8, 8, 8], [12, 12, 0], [12, 6, 6], [8, 8, 8]]


def test_what_a_worker_gives_up_goes_to_a_newcomer_unless_that_has_failed():
    log = planned_group("a")
    log.join("b", "c", is_newcomer=True)
    report(log, "b", **KINDS["has failed on probation"])
    give_up(log, "a", "0", "1", "2", "3", **KINDS["broken"])
    assert shares(log) == {"a": 0, "b": 0, "c": 4}


def test_what_a_crash_loop_has_died_with_returns_to_the_older_workers():
    log = planned_group("a", "b", count=12)
    log.join(*"cdef", is_newcomer=True)
    log.die("b")
    assert shares(log) == {"a": 6, "c": 2, "d": 2, "e": 1, "f": 1}
    log.die("c")
    assert shares(log) == {"a": 8, "d": 2, "e": 1, "f": 1}


def test_newcomers_that_have_lived_take_only_what_is_beyond_twice_a_share():
    log = planned_group("a", count=24)
    log.join(*"bcd", is_newcomer=True)
    seen = []
    for worker in "bcd":
        report(log, worker, **KINDS["has lived"])
        seen.append(shares(log)["a"])
    assert seen == [24, 16, 12]


def kill_the_worker_of(log, name, successor):
    worker = next(worker for worker, names in log.plan().items() if name in names)
    log.join(successor, is_newcomer=True)
    log.plan()
    log.die(worker)
    notice(log)


@pytest.mark.parametrize("killer", numbered(24))
def test_a_partition_that_kills_is_named_and_goes_to_a_worker_without_other_work(killer):
    log = planned_group(*"abcd", count=24)
    successors = (f"new-{number}" for number in itertools.count())
    for _ in range(10):
        kill_the_worker_of(log, killer, next(successors))
        for worker in sorted(log.plan(), key=lambda name: log.presences[name].lease)[:-2]:
            report(log, worker)  # all but the two newest are proven
    assert info(log).deadly == (killer,)
    assert (killer,) in log.plan().values()


def test_a_partition_that_was_taken_from_a_dead_worker_is_on_its_trail():
    log = planned_group("a")
    log.join("b")
    assert log.plan()["a"] == ("0", "1")
    log.die("a")
    notice(log)
    assert log.health.trail.scores.keys() == set("0123")


def test_a_death_without_partitions_clears_the_trail_and_a_whole_group_is_not_named():
    log = GroupLog(24)
    for _ in range(3):
        log.join("a")
        log.plan()
        log.die("a")
        notice(log)
    assert len(deaths.deadly(log.health.trail)) == 24 and not info(log).deadly
    log.join("b")
    log.die("b")
    notice(log)
    assert not log.health.trail.scores


def test_a_suspect_is_now_and_then_placed_like_any_other():
    trails = [Trail({"0": 99, "1": 9, "2": 8}, count) for count in range(1, 33)]
    assert [deaths.to_isolate(trail, {"1", "2"}) for trail in trails] == (["1"] * 15 + [None]) * 2


def test_the_largest_trail_fits_into_a_transaction():
    log = GroupLog(1)
    dead = [f"{number:03}".ljust(256, '"') for number in range(256)]
    log.join(*dead)
    for worker in dead:
        log.die(worker)
    names = [f"{number:04}".ljust(256, '"') for number in range(2 * deaths.TRAIL_MAX)]
    assert log.do(deaths.noticing(log.keys, log.health, dead, names, TIME_MS).step).held
    assert len(log.health.trail.scores) == deaths.TRAIL_MAX
