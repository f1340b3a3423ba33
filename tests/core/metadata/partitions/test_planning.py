"""The planner's transactions, on the real state machine."""

from __future__ import annotations

from itertools import chain

import pytest

from tests.core.metadata.partitions.group_log import TIME_MS, GroupLog
from trex_paxos.core.metadata.commands import (
    LEASE_TTL_MS_MIN,
    NAME_BYTES_MAX,
    ConfigPut,
    LeaseExpire,
)
from trex_paxos.core.metadata.partitions import layout
from trex_paxos.core.metadata.partitions.layout import Drain, Planning, Presence, Stored
from trex_paxos.partitions.core import planning, steps
from trex_paxos.partitions.core.planning import Seen, planned

HALVES = {"a": ("0", "1"), "b": ("2", "3")}
GRACE_MS = 5000


def two_workers(grace_ms=0):
    log = GroupLog()
    log.join("a", "b", grace_ms=grace_ms)
    assert log.plan() == HALVES
    return log


def timer_of(log, worker):
    return log.state.leases.get(log.get(log.keys.assigned + worker).lease)


def test_shares_follow_the_weights():
    log = GroupLog()
    log.join("a", weight=3)
    log.join("b")
    assert log.plan() == {"a": ("0", "1", "2"), "b": ("3",)}


def test_a_join_writes_only_the_records_that_change():
    log = two_workers()
    log.join("c")
    assert log.plan(TIME_MS + 7) == {"a": ("0", "1"), "b": ("2",), "c": ("3",)}
    assert [record.time_ms - TIME_MS for record in log.assigned.values()] == [0, 7, 7]


def test_without_a_grace_time_the_partitions_of_a_dead_worker_move_at_once():
    log = two_workers()
    log.die("a")
    assert log.plan() == {"b": ("2", "3", "0", "1")}


def test_partitions_wait_for_a_worker_until_the_voters_end_its_grace_time():
    log = two_workers(GRACE_MS)
    log.die("a")
    assert log.plan() == HALVES
    assert log.assigned["a"].is_away and timer_of(log, "a").ttl_ms == GRACE_MS
    log.do(LeaseExpire(timer_of(log, "a").id))
    assert log.plan() == {"b": ("2", "3", "0", "1")}


def test_a_worker_that_returns_keeps_its_partitions_beyond_the_grace_time():
    log = two_workers(GRACE_MS)
    log.die("a")
    log.plan()
    timer = timer_of(log, "a")
    log.join("a", grace_ms=GRACE_MS)
    log.plan()
    log.do(LeaseExpire(timer.id))
    assert log.planned() == [] and log.plan() == HALVES and not log.assigned["a"].is_away


def test_changes_during_a_grace_time_do_not_prolong_it():
    log = GroupLog(6)
    log.join("a", grace_ms=GRACE_MS)
    log.plan()
    log.die("a")
    log.plan(TIME_MS + 1)
    timer = timer_of(log, "a")
    for worker, left in (("b", 3), ("c", 2)):
        log.join(worker)
        assert len(log.plan(TIME_MS + 9)["a"]) == left
        assert (timer_of(log, "a"), log.assigned["a"].time_ms) == (timer, TIME_MS + 1)


def test_each_worker_has_a_grace_time_of_its_own():
    log = GroupLog()
    log.join("a", grace_ms=1)
    log.join("b", grace_ms=GRACE_MS)
    log.plan()
    log.die("a")
    log.die("b")
    assert log.plan() == HALVES
    assert [timer_of(log, worker).ttl_ms for worker in "ab"] == [LEASE_TTL_MS_MIN, GRACE_MS]


def test_a_worker_that_leaves_for_good_has_no_grace_time():
    log = two_workers(GRACE_MS)
    log.leave("a", for_good=True)
    assert log.plan() == {"b": ("2", "3", "0", "1")}


def test_nor_has_one_that_is_gone_before_the_planner_looks():
    log = two_workers(GRACE_MS)
    log.leave("a", for_good=True)
    log.die("a")
    assert log.plan() == {"b": ("2", "3", "0", "1")}


@pytest.mark.parametrize("is_away", [False, True])
def test_a_drained_worker_has_no_share(is_away):
    log = two_workers(GRACE_MS)
    if is_away:
        log.die("a")
        log.plan()
    log.do(steps.draining(log.keys, "a", Drain(TIME_MS), TIME_MS))
    assert log.plan() == {"b": ("2", "3", "0", "1")}


def test_a_deposed_planner_writes_nothing():
    log = two_workers()
    log.join("c")
    (late,) = log.planned()
    log.do(LeaseExpire(log.planner_lease))
    assert log.do(steps.becoming_planner(log.keys, Planning("next", log.grant()))).held
    assert not log.do(late).held


def test_a_late_plan_begins_no_grace_time_for_a_worker_that_has_returned():
    log = two_workers(GRACE_MS)
    log.die("a")
    (late,) = log.planned()
    log.join("a", grace_ms=GRACE_MS)
    assert not log.do(late).held


def test_a_late_plan_keeps_nothing_for_a_worker_that_has_left_for_good():
    log = two_workers(GRACE_MS)
    log.die("a")
    (late,) = log.planned()
    log.join("a", grace_ms=GRACE_MS)
    log.leave("a", for_good=True)
    log.die("a")
    assert not log.do(late).held


def test_a_planner_that_dies_halfway_leaves_no_partition_with_two_workers(monkeypatch):
    monkeypatch.setattr(planning, "BATCH_WRITES", 1)
    log = GroupLog()
    log.join("z")
    log.plan()
    log.join("a", "b")
    first, *others = log.planned()
    assert log.do(first).held and len(others) == 2
    assert {worker: each.partitions for worker, each in log.assigned.items()} == {"z": ("0", "1")}
    assert log.plan() == {"a": ("2",), "b": ("3",), "z": ("0", "1")}


def test_a_record_that_cannot_be_read_is_written_again():
    log = two_workers()
    log.do(ConfigPut(log.keys.assigned + "a", "[not json"))
    assert log.plan() == HALVES


def longest_names(count):
    return [f"{number:0{NAME_BYTES_MAX}}" for number in range(count)]


@pytest.mark.parametrize("workers", [1, 3, 5, layout.WORKERS_MAX])
def test_the_plan_of_the_largest_group_fits_into_commands(workers):
    log = GroupLog(0, "g" * layout.GROUP_CHARS_MAX)
    names = longest_names(layout.NAMES_BYTES_MAX // layout.listed_bytes("0" * NAME_BYTES_MAX))
    # Slot 0 stands for an absent key, so that the workers need not join.
    present = Stored(Presence(1, "", 1, 0, 0, TIME_MS), 0)
    seen = Seen(names, dict.fromkeys(longest_names(workers), present), (), {})
    for transaction in planned(log.keys, seen, log.planner_slot, TIME_MS):
        assert log.do(transaction).held
    assert sorted(chain(*(each.partitions for each in log.assigned.values()))) == names
