"""Histories of nodes that run but do not work."""

from __future__ import annotations

import pytest

from tests.add_ons.node.simulation.disks import KEYS
from tests.add_ons.node.simulation.scenes import (
    BRIEFLY_MS,
    KEY,
    hang,
    reach,
    read_here,
    release,
    status,
    stop,
    store,
)
from tests.add_ons.node.simulation.voters import TTL_MS
from tests.add_ons.node.simulation.world import REPORT_AFTER_MS
from trex_paxos.core.metadata.nodes import faults, health
from trex_paxos.core.metadata.plans import Plan
from trex_paxos.node.core.fitness import STUCK_MS_MIN

IN_TIME_MS = 2 * (REPORT_AFTER_MS + BRIEFLY_MS)
"""The first complaint of a gateway is only its word."""


def reported(world):
    return [each.id for each in world.view.nodes if faults.fault_of(world.view, each.id)]


def times_of_writes(world, gateway, for_ms):
    """Write, one after the other and each 100 ms. Returns how long each write has taken."""
    times, ends_ms = [], world.tasks.now_ms + for_ms
    while (began_ms := world.tasks.now_ms) < ends_ms:
        assert world.end(world.begin(gateway, [gateway.write(KEY)]))
        times.append(world.tasks.now_ms - began_ms)
        world.tasks.run(100)
    return times


@pytest.mark.parametrize("fault", ["full", "gets nothing", "sends nothing", "wiped"])
def test_writes_go_on_around_a_node_that_does_not_work(fault):
    with store() as world:
        gateway = world.gateway()
        if fault == "full":
            world.full.add("c")
        elif fault == "wiped":
            world.disks["c"].wipe()
        else:
            world.network.cuts.add((gateway.name, "c")[:: 1 if fault == "gets nothing" else -1])
        assert world.write_all(gateway, IN_TIME_MS) == len(KEYS)
        assert reported(world) == ["c"]
        assert faults.fault_of(world.view, "c").by == ("c" if fault == "wiped" else gateway.name)


def test_writes_that_each_give_up_early_report_a_node_together():
    with store() as world:
        gateway = world.gateway()
        world.full.add("c")
        results = [world.write_all(gateway, REPORT_AFTER_MS // 3) for _ in range(9)]
        assert results[0] == 0 and results[-1] == len(KEYS)


def test_a_node_that_fails_again_stays_out_longer_and_holds_up_hardly_a_write():
    with store() as world:
        world.full.add("c")
        first, *others = times_of_writes(world, world.gateway(), 15_000)
        assert first > REPORT_AFTER_MS and max(others) < REPORT_AFTER_MS / 2
        assert faults.fault_of(world.view, "c").times == 3


def test_writes_wait_for_a_reported_node_until_it_has_seen_that_or_its_lease_has_ended():
    with store() as world:
        process, gateway = world.running["c"], world.gateway()
        world.full.add("c")
        hang(world, "stream", "c")
        assert world.write_all(gateway, 2 * IN_TIME_MS) == 0
        assert reported(world) == ["c"] and read_here(world, process) == len(KEYS)
        world.voters.unreachable.add("c")
        assert world.write_all(gateway, TTL_MS + BRIEFLY_MS) == len(KEYS)
        assert read_here(world, process) == 0


def test_a_node_that_steps_down_reads_nothing_by_its_lease():
    with store() as world:
        process = world.running["c"]
        world.hold_out("c")
        world.run_until(lambda: process.machine.fitness.unsettled)
        hang(world, "stream", "c")
        assert world.write_all(world.gateway()) == len(KEYS)
        reach(world, "c", "down")
        assert world.write_all(world.gateway()) == len(KEYS)
        assert process.sure_lease and read_here(world, process) == 0


def test_a_node_on_probation_is_taken_out_unasked_and_reads_nothing_by_its_lease():
    with store() as world:
        process = world.running["c"]
        process.step_down()
        reach(world, "c", "down")
        reach(world, "c", "current")
        world.full.add("c")
        hang(world, "stream", "c")
        assert world.write_all(world.gateway(), IN_TIME_MS) == len(KEYS)
        assert process.sure_lease and read_here(world, process) == 0
        world.read_all(process, BRIEFLY_MS)


@pytest.mark.parametrize("name", "cd")
def test_nobody_waits_for_a_returning_or_joining_node_to_see_its_report(name):
    with store() as world:
        if name == "c":
            stop(world, name)
        hang(world, "copy", name)
        world.start(name)
        world.run_until(lambda: world.running[name].me.copies)
        world.tasks.paused.add(world.running[name])
        assert world.write_all(world.gateway(), IN_TIME_MS) == len(KEYS)


def test_a_report_that_is_late_does_not_take_out_a_node_that_has_become_current():
    with store() as world:
        stop(world, "c")
        hang(world, "copy", "c")
        hang(world, "reporting")
        world.start("c")
        reach(world, "c", "returning")
        writer = world.running["a"]
        world.network.cuts.add((writer.name, "c"))
        assert world.write_all(writer, IN_TIME_MS) == 0
        release(world, "copy")
        reach(world, "c", "current")
        hang(world, "stream", "c")
        release(world, "reporting")
        world.write_all(writer, BRIEFLY_MS)
        assert read_here(world, world.running["c"]) == len(KEYS)


def test_nobody_is_reported_in_a_store_that_is_slow_everywhere():
    with store() as world:
        world.network.slowness_ms = 2 * REPORT_AFTER_MS
        hang(world, "version answer", "c")
        world.tasks.later(4 * REPORT_AFTER_MS, lambda: release(world, "version answer"))
        assert world.write_all(world.running["a"]) == len(KEYS)
        assert not reported(world)


@pytest.mark.parametrize("unreachable", ["bc", "abc"])
def test_a_writer_that_is_cut_off_reports_nobody(unreachable):
    with store() as world:
        gateway = world.gateway()
        world.network.cuts |= {(gateway.name, name) for name in unreachable}
        assert world.write_all(gateway) == 0
        assert not reported(world)


def test_a_writer_that_has_stood_still_reports_nobody():
    with store() as world:
        gateway = world.gateway()
        hang(world, "version answer", "c")
        writes = world.begin(gateway, [gateway.write(KEY)])
        world.tasks.run(50)
        world.tasks.paused.add(gateway)
        world.tasks.run(3 * REPORT_AFTER_MS)
        world.tasks.resume(gateway)
        world.tasks.run(50)
        release(world, "version answer")
        assert world.end(writes) and not health.node_waits(world.view, ())


def test_two_owners_that_are_held_out_at_once_do_not_both_go():
    with store() as world:
        hang(world, "fitness")
        world.hold_out("b")
        world.hold_out("c")
        world.tasks.run(50)
        release(world, "fitness")
        world.settle()
        assert sorted(status(world, name) for name in "bc") == ["current", "down"]
        assert world.write_all(world.gateway()) == len(KEYS)


def test_a_node_on_probation_stays_if_another_of_its_ranges_needs_it():
    with store(nodes=4) as world:
        name, *_ = owners = world.view.layout.ring.replicas(KEY)
        (other,) = world.running.keys() - owners
        world.running[name].step_down()
        reach(world, name, "down")
        reach(world, name, "current")
        stop(world, other)
        world.full.add(name)
        world.write_all(world.gateway(), IN_TIME_MS)
        assert faults.fault_of(world.view, name).times == 2 and status(world, name) == "current"


def test_a_step_down_does_not_hold_after_min_current_has_risen():
    with store(2, 1, 2) as world:
        hang(world, "fitness")
        world.hold_out("b")
        world.tasks.run(50)
        world.set("min_current", 2)
        release(world, "fitness")
        world.settle()
        assert status(world, "b") == "current"


def test_a_step_down_does_not_hold_after_a_plan_has_changed_the_owners():
    with store(2, 1, 3) as world:
        world.ask(Plan("move", "prepared", (), tokens=(10,), member="a"))
        world.ask(Plan("move", "prepared", (), tokens=(20,), member="b"))
        world.ask(Plan("move", "prepared", (), tokens=(30,), member="c"))
        world.settle()
        world.start("d")
        world.settle()
        world.ask(Plan("move", "prepared", (), tokens=(40,), member="d"))
        world.settle()
        stop(world, "c")  # a shares ranges with b and d
        hang(world, "fitness")
        world.hold_out("a")
        world.tasks.run(50)
        world.ask(Plan("move", "prepared", (), tokens=(15, 30), member="c"))
        world.run_until(lambda: world.view.members["c"].tokens == (15, 30))
        release(world, "fitness")
        world.settle()
        assert status(world, "a") == "current"


def test_a_node_that_is_held_out_keeps_its_ranges_and_stays_out_until_it_is_let_in():
    with store(nodes=4) as world:
        world.set("remove_after_s", 1)
        world.hold_out("c")
        reach(world, "c", "down")
        row = world.view.members["c"]
        world.running["c"].kill()
        world.start("c")
        world.tasks.run(10_000)
        assert world.view.members.get("c") == row
        world.let_in("c")
        world.run_until(lambda: status(world, "c") == "current", BRIEFLY_MS)


def test_a_hold_stops_a_removal_whose_last_step_is_under_way():
    with store(nodes=4) as world:
        world.set("remove_after_s", 1)
        stop(world, "d")
        world.run_until(lambda: world.view.started)
        hang(world, "runner")
        world.tasks.run(BRIEFLY_MS)
        before = world.view
        world.hold_out("d")
        world.tasks.run(20)
        world.take_step(before)
        world.tasks.run(20)
        assert "d" in world.view.members


def test_a_node_whose_view_is_stuck_steps_down_unless_it_is_needed():
    with store() as world:
        hang(world, "stream", "bc")
        world.tasks.run(STUCK_MS_MIN + 2000)
        assert reported(world) == ["b", "c"]
        assert sorted(status(world, name) for name in "bc") == ["current", "down"]
        assert world.write_all(world.gateway()) == len(KEYS)
        for name in "bc":
            read_here(world, world.running[name])


@pytest.mark.parametrize("is_stuck", [False, True])
def test_a_node_that_has_lost_its_data_goes_down_even_if_it_is_needed(is_stuck):
    with store() as world:
        stop(world, "c")
        if is_stuck:
            hang(world, "stream", "b")
            world.tasks.run(STUCK_MS_MIN + 2000)
        world.running["b"].lose_data()
        assert read_here(world, world.running["b"]) == 0
        reach(world, "b", "down")


@pytest.mark.parametrize("keeps_label", [False, True])
def test_a_node_that_has_lost_its_data_is_no_source(keeps_label):
    with store(2, 1, 2) as world:
        stop(world, "b")
        world.may_need_consent, label = True, world.disks["a"].label
        world.running["a"].lose_data()
        if keeps_label:  # a program may store the label apart from the data
            world.disks["a"].label = label
        reach(world, "a", "returning")
        world.settle()
        assert status(world, "a") == "returning"
