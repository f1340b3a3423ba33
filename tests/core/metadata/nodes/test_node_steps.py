"""The plans of nodes: their order, their obstacles, and their steps."""

from __future__ import annotations

import pytest

from tests.core.metadata.nodes.logs import NodeLog
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.nodes import copying, faults, steps
from trex_paxos.core.metadata.nodes.ranges import TokenRanges
from trex_paxos.core.metadata.plans import failure_key, progress_key


def obstacle(log):
    view = log.view
    found = steps.obstacle_of(view, view.started or steps.waiting(view)[0])
    assert found is not None, "nothing holds up the plan"
    return found


def test_all_that_wait_join_by_one_plan_once_they_have_fetched():
    log = NodeLog()
    log.start("ef")
    log.step()
    plan = log.view.started
    log.start("g")
    log.report("e")
    assert steps.fetching(log.view, plan) == ("f",) and log.next() is None
    log.report("f")
    assert log.next().after_slot == plan.slot
    log.step()
    assert [log.status(name) for name in "efg"] == ["current", "current", "joining"]
    assert not any(key.startswith("ring-") for key in log.state.config)


@pytest.mark.parametrize("gone", ["e", "f"])
def test_a_join_begins_again_without_a_node_that_is_gone(gone):
    log = NodeLog()
    log.start("ef")
    log.step()
    log.expire(gone)
    log.step()
    assert not log.view.plans
    log.step()
    assert {place.id for place in log.view.started.places} == {"e", "f"} - {gone}


def test_plans_take_turns_and_a_step_from_an_old_view_fails():
    log = NodeLog("abcde")
    log.ask("move", "b", weight=2, zone="x")
    log.ask("leave", "a")
    start = log.next()
    log.step()
    assert log.view.started.member == "b" and not log.do(start.txn).held
    log.finish()
    assert (log.state.members["b"].weight, log.state.members["b"].zone) == (2, "x")
    log.step()
    log.fetch()
    finish = log.next()
    log.expire("c")
    assert not log.do(finish.txn).held
    log.step()
    assert "a" not in log.state.members and log.next() is None


@pytest.mark.parametrize("weight", [1, 2])
def test_a_successor_of_the_same_weight_gets_the_same_tokens(weight):
    log = NodeLog("abc")
    tokens = log.state.members["a"].tokens
    log.ask("replace", "a", successor="e")
    assert obstacle(log).why == "e is not running. Start it" and log.next() is None
    log.start("e")
    log.step()
    log.expire("e")
    log.step()
    assert [plan.step for plan in log.view.plans] == ["prepared"]
    log.start("e", weight=weight)
    log.step()
    log.finish()
    assert list(log.state.nodes) == list("bce")
    assert log.state.members["e"].tokens == (tokens if weight == 1 else None)


def test_a_replacement_by_a_node_that_has_joined_is_a_leave():
    log = NodeLog()
    log.begin("replace", "a", successor="d")
    assert log.view.started.change == "leave"


def test_a_leave_waits_for_another_node_if_all_are_needed():
    log = NodeLog("abc")
    log.ask("leave", "a")
    assert "needs all its 3 nodes" in obstacle(log).why and log.next() is None


def test_a_plan_waits_for_a_source_and_lets_others_pass():
    log = NodeLog(min_current=1, replication_factor=2)
    log.begin("leave", "a")
    log.expire("ba")
    assert obstacle(log).members == ("a",) and "no source" in obstacle(log).why
    assert log.next() is None
    log.begin("move", "c", zone="x")
    assert [(each.member, each.step) for each in log.view.plans] == [
        ("a", "prepared"),
        ("c", "started"),
    ]


def test_a_plan_waits_until_each_moved_range_has_enough_current_owners():
    log = NodeLog()
    log.begin("leave", "a")
    log.fetch()
    log.expire("bc")
    assert obstacle(log).members == ("b", "c") and obstacle(log).needs_operator
    log.start("bc")
    assert not obstacle(log).needs_operator and log.next() is None
    log.report("bb")
    log.step()
    assert log.state.members["c"].node.epoch == log.state.slot, "it has more to copy now"


def test_an_accepted_loss_makes_no_source_of_a_stale_owner():
    log = NodeLog()
    log.expire("bc")
    log.begin("leave", "a", accepts_loss=True)
    assert copying.copies_of(log.view, log.task("d"), TokenRanges())[1] is None
    log.finish()
    assert [row.id for row in log.view.sources("bcd")] == ["d"]


def test_a_joining_node_carries_the_consent_for_its_plan():
    log = NodeLog("abc")
    log.expire("abc")
    log.start("e")
    assert log.next() is None
    log.event("e", "accept_loss")
    log.step()
    log.finish()
    assert log.status("e") == "current"


@pytest.mark.parametrize("returns", [False, True])
def test_a_plan_is_cancelled_once_one_of_its_leavers_has_left(returns):
    log = NodeLog("abcde")
    log.begin("leave", "b")
    log.ask("leave", "a", others=("b",))
    log.finish()
    if returns:
        log.start("b")
    log.step()
    assert not log.view.plans and log.status("a") == "current"


def test_the_join_of_a_node_that_has_joined_is_cancelled():
    log = NodeLog()
    log.ask("join", "a")
    log.step()
    assert not log.view.plans and log.status("a") == "current"


# --- plans whose copies fail or stand still


def queue(log):
    """The members of the started plan, and then of the waiting ones."""
    return [plan.member for plan in (log.view.started, *steps.waiting(log.view))]


def with_two_joins():
    """The join of e has started at the time 0, and f waits."""
    log = NodeLog()
    log.start("e")
    log.step(now_ms=0)
    log.start("f")
    return log


def test_a_silent_plan_lets_another_pass_and_its_next_turn_is_twice_as_long():
    log, turn_ms = with_two_joins(), steps.SILENT_TURN_MS
    assert log.next(turn_ms - 1) is None
    log.step(turn_ms)
    assert queue(log) == ["f", "e"]
    log.step(2 * turn_ms)
    assert queue(log) == ["e", "f"]
    assert log.next(4 * turn_ms - 1) is None
    log.step(4 * turn_ms)
    assert queue(log) == ["f", "e"]


def test_a_plan_keeps_its_turn_while_no_other_waits():
    log = NodeLog()
    log.begin("leave", "a")
    assert log.next(now_ms=10**12) is None


def test_nodes_join_without_the_one_whose_copy_fails():
    log = NodeLog()
    log.start("ef")
    log.step(now_ms=0)
    log.must(c.ConfigPut(failure_key("e"), "disk full"))
    assert log.next(steps.FAILING_TURN_MS - 1) is None
    log.step(steps.FAILING_TURN_MS)
    log.step()
    assert queue(log) == ["f", "e"]
    log.finish()
    assert [log.status(name) for name in "ef"] == ["joining", "current"]


def test_progress_gives_a_plan_the_long_turn_although_another_copy_fails():
    log = NodeLog()
    log.start("ef")
    log.step(now_ms=0)
    log.must(c.ConfigPut(failure_key("e"), "disk full"))
    log.must(c.ConfigPut(progress_key("f"), "5000"))
    assert log.next(5000 + steps.SILENT_TURN_MS - 1) is None
    assert log.next(5000 + steps.SILENT_TURN_MS) is not None


# --- removing dead nodes (ST7)


def test_a_dead_node_is_removed_only_if_the_ring_is_set_to_and_in_time():
    log = NodeLog()
    log.expire("a")
    assert log.next(now_ms=10**12) is None
    log.must(c.ConfigPut("ring/remove_after_s", "60"))
    assert log.next(now_ms=59_999) is None
    log.step(now_ms=60_000)
    log.step()
    assert log.next(now_ms=60_000) is None
    log.finish()
    assert list(log.state.nodes) == list("bcd")


@pytest.mark.parametrize(("replicas", "down"), [(3, "ac"), (4, "a")])
def test_no_node_is_removed_while_many_are_down_or_all_are_needed(replicas, down):
    log = NodeLog(remove_after_s=1, replication_factor=replicas)
    log.expire(down)
    assert log.next(now_ms=10**12) is None


def test_a_removal_ends_when_its_node_returns():
    log = NodeLog(remove_after_s=1)
    log.expire("a")
    log.step(now_ms=1000)
    log.start("a")
    log.step()
    assert not log.view.plans and log.status("a") == "returning"


def test_the_time_of_a_dead_node_counts_from_the_end_of_its_hold():
    log = NodeLog(remove_after_s=60)
    log.expire("a")
    log.must(c.ConfigPut(faults.fault_key("a"), '{"by": "op", "why": "fan", "is_held": true}'))
    log.step()
    assert log.next(now_ms=100_000) is None
    log.must(c.ConfigDelete(faults.fault_key("a")))
    log.step(now_ms=100_000)
    why = steps.why_not_removed(log.view, log.state.members["a"], 130_500)
    assert why == "Its time counts from the end of its hold, so 30 s are left"
    assert log.next(now_ms=159_999) is None
    log.step(now_ms=160_000)
    assert [plan.leavers for plan in log.view.plans] == [("a",)]
