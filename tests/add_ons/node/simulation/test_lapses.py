"""Histories of reports that lapse, and of complaints that are only one writer's word."""

from __future__ import annotations

import pytest

from tests.add_ons.node.simulation.disks import KEYS
from tests.add_ons.node.simulation.scenes import KEY, hang, reach, release, status, stop, store
from tests.add_ons.node.simulation.world import REPORT_AFTER_MS, STALL_MS
from trex_paxos.core.metadata.nodes import faults, health, words
from trex_paxos.node.core.fitness import STALL_TIMES, STUCK_MS_MIN
from trex_paxos.node.core.lapsing import QUIET_TIMES, UNANSWERED_TIMES

LONG_MS = 20 * REPORT_AFTER_MS


def leases(world):
    return {each.id: each.lease for each in world.view.nodes}


def put_on_probation(world, name):
    world.running[name].step_down()
    reach(world, name, "down")
    reach(world, name, "current")


def is_at_rest(world):
    slot = world.view.slot
    world.tasks.run(2 * LONG_MS)
    return world.view.slot == slot


@pytest.mark.parametrize("min_current", [1, 2])
@pytest.mark.parametrize("on_probation", ["", "ab"])
def test_a_source_that_stalls_does_not_go_down_in_turn(min_current, on_probation):
    with store(3, min_current) as world:
        for name in on_probation:
            put_on_probation(world, name)
        stop(world, "c")
        before, world.stall_ms = leases(world), STALL_MS
        world.start("c")
        world.write_on([world.running[name] for name in "ab"], LONG_MS)
        assert world.seen["stalled"] and status(world, "c") == "current"
        assert leases(world) | {"c": 0} == before
        assert not health.node_waits(world.view, ())


def test_nodes_that_return_together_may_stall_each_other():
    with store(2, 1, 3) as world:
        stop(world, "b")
        stop(world, "c")
        hang(world, "copy", "c")
        world.start("c")
        world.settle()
        lease, world.stall_ms = leases(world)["c"], STALL_MS
        world.start("b")
        world.write_on([world.running["a"]], LONG_MS)
        assert [status(world, name) for name in "bc"] == ["current", "returning"]
        assert leases(world)["c"] == lease


def test_a_node_steps_down_if_its_own_writes_find_its_disk_full():
    with store() as world:
        world.full.add("c")
        assert world.write_all(world.running["c"], 2 * REPORT_AFTER_MS) == len(KEYS)


def test_a_source_that_hangs_in_its_copy_steps_down_in_the_end():
    with store(3, 1) as world:
        stop(world, "c")
        world.stall_ms = 2 * STALL_TIMES * REPORT_AFTER_MS
        world.start("c")
        world.run_until(lambda: world.seen["stalled"])
        (source,) = (name for name in "ab" if world.running[name].me.giving)
        (writer,) = {"a", "b"} - {source}
        world.write_on([world.running[writer]], (STALL_TIMES + 2) * REPORT_AFTER_MS)
        assert world.seen["taken out"] and faults.fault_of(world.view, source).by == writer
        world.stall_ms = 0


def report(world, name):
    """Report a node that writes need."""
    row = world.view.members[name]
    world.send(faults.reporting(world.view, row, faults.Fault("a", "slow", row.lease)))
    world.settle()
    assert health.failing(world.view) == [name]


@pytest.mark.parametrize("lasts", [False, True])
def test_a_node_that_can_be_spared_later_steps_down_only_if_its_fault_lasts(lasts):
    with store() as world:
        stop(world, "c")
        report(world, "b")
        before = leases(world)["b"]
        if lasts:
            world.full.add("b")
        world.start("c")
        reach(world, "c", "current")
        world.settle()
        assert leases(world)["b"] == before
        assert world.write_all(world.running["a"]) == len(KEYS)
        assert (leases(world)["b"] != before) == lasts


def test_a_report_lapses_when_the_node_stores_a_write():
    with store(2, 2, 2) as world:
        report(world, "b")
        world.write_on([world.running["a"]], (QUIET_TIMES + 1) * REPORT_AFTER_MS)
        assert health.report_of(world.view, "b") is None and is_at_rest(world)


def test_a_writer_counts_anew_after_a_report_has_lapsed():
    with store() as world:
        hang(world, "fitness", "c")
        hang(world, "version answer", "c")
        writer, before = world.running["a"], leases(world)
        writes = world.begin(writer, [writer.write(KEY)])
        world.tasks.paused.add(("stream", "c"))
        world.tasks.run(2 * REPORT_AFTER_MS)
        assert faults.fault_of(world.view, "c")
        world.let_in("c")
        world.tasks.run(REPORT_AFTER_MS * 3 // 4)
        assert not faults.fault_of(world.view, "c") and leases(world) == before
        world.tasks.resume(*world.tasks.paused)
        assert world.end(writes)


def test_a_node_whose_view_follows_again_withdraws_its_own_report():
    with store(2, 2, 2) as world:
        hang(world, "stream", "b")
        world.tasks.run(STUCK_MS_MIN + 2000)
        assert faults.fault_of(world.view, "b")
        release(world, "stream")
        world.tasks.run(2 * STUCK_MS_MIN)
        assert health.report_of(world.view, "b") is None


@pytest.mark.parametrize("full", ["bc", "abc"])
def test_full_disks_are_shown_although_nobody_can_be_taken_out(full):
    with store() as world:
        gateway, before = world.gateway(), leases(world)
        world.full.update(full)
        world.write_on([gateway], LONG_MS)
        assert health.failing(world.view) == list(full) and leases(world) == before
        why = health.why_not_stop(world.view, ["a"])
        assert f"report says that {gateway.name} cannot write to b: No space left" in why
        world.full.clear()
        world.write_on([gateway], (QUIET_TIMES + 3) * REPORT_AFTER_MS)
        assert not health.why_not_stop(world.view, ["a"]) and leases(world) == before
        assert is_at_rest(world)


@pytest.mark.parametrize("on_probation", [False, True])
def test_a_gateway_that_alone_cannot_reach_a_node_does_not_get_it_taken_out(on_probation):
    with store() as world:
        if on_probation:
            put_on_probation(world, "c")
            world.set("report_after_ms", 4 * REPORT_AFTER_MS)  # an eighth is time enough to store
        gateway, before = world.gateway(), leases(world)
        world.network.cuts.add((gateway.name, "c"))
        world.write_on([gateway, world.running["a"]], LONG_MS)
        assert leases(world) == before and health.disputed(world.view) == ["c"]
        world.write_on([gateway], 2 * (words.CREDIT + 2) * 2 * REPORT_AFTER_MS)
        assert leases(world) != before, "nobody reaches it any more"


def test_a_word_against_a_node_that_does_not_know_words_ends_too():
    with store() as world:
        world.tasks.paused.update(("lapsing", name) for name in "bc")
        world.full.update("bc")
        world.write_all(world.gateway(), 2 * REPORT_AFTER_MS)
        assert health.failing(world.view) == ["b", "c"]
        world.tasks.run((UNANSWERED_TIMES + 1) * REPORT_AFTER_MS)
        assert not health.failing(world.view)


def test_a_clock_that_is_set_back_does_not_keep_a_reported_node_out():
    with store() as world:
        process = world.running["c"]
        process.step_down()
        reach(world, "c", "down")
        process.clock_ms -= 3_600_000
        world.run_until(lambda: status(world, "c") == "current", 3 * faults.PAUSES_MS[0])
