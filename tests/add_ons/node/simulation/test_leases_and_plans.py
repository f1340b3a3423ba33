"""Rare histories around leases, copies and plans, with stamps and without."""

from __future__ import annotations

import pytest

from tests.add_ons.node.simulation.disks import KEYS
from tests.add_ons.node.simulation.events import SHAPES
from tests.add_ons.node.simulation.scenes import (
    A_LEAVES,
    BRIEFLY_MS,
    cut_off,
    deaf_gateway,
    hang,
    reach,
    read_here,
    release,
    status,
    stop,
    store,
    without_stamps,
)
from trex_paxos.core.metadata.nodes import steps
from trex_paxos.core.metadata.plans import FETCHED_PREFIX, Plan

each_shape = pytest.mark.parametrize(("replicas", "min_current"), SHAPES)


def reporters(world):
    keys = [key for key in world.view.config if key.startswith(FETCHED_PREFIX) and "@" not in key]
    return sorted(key.rpartition("/")[2] for key in keys)


def has_fetched(world):
    return world.view.started and not steps.fetching(world.view, world.view.started)


@each_shape
@pytest.mark.parametrize("is_back_in_time", [False, True])
def test_a_gainer_goes_down_after_it_has_fetched(replicas, min_current, is_back_in_time):
    with store(replicas, min_current, replicas + 1) as world:
        world.ask(A_LEAVES)
        world.run_until(lambda: reporters(world))
        gainer = reporters(world)[0]
        if is_back_in_time:  # its lease outlasts it, and nobody takes a step meanwhile
            hang(world, "runner")
        stop(world, gainer)
        world.write_all(world.running["a"], BRIEFLY_MS)
        world.start(gainer)
        world.tasks.run(BRIEFLY_MS)
        world.take_step(world.view)
    assert "a" not in world.view.members


@each_shape
def test_a_stale_node_does_not_rise_when_another_goes_without_a_successor(replicas, min_current):
    with store(replicas, min_current, replicas + 1) as world:
        stop(world, "b")
        world.write_all(world.running["a"], BRIEFLY_MS)
        for name in reversed(list(world.running)):
            stop(world, name)
        world.start("b")
        world.ask(A_LEAVES)
        world.settle()
        if min_current < replicas:  # else b has missed nothing
            assert status(world, "b") == "returning"
        assert world.view.started is None and "a" in world.view.members
    assert "a" not in world.view.members


@pytest.mark.parametrize("accepts_loss", [False, True])
def test_a_plan_makes_no_source_of_a_gainer_that_is_down(accepts_loss):
    with store(2, 1, 3) as world:
        stop(world, "b")
        stop(world, "c")
        world.may_need_consent = accepts_loss
        world.ask(Plan("leave", "prepared", (), member="a", accepts_loss=accepts_loss))
        world.settle()
        assert ("a" not in world.view.members) == accepts_loss


def test_a_return_that_is_cut_short_makes_no_source():
    with store(2, 1, 2) as world:
        stop(world, "b")
        world.write_all(world.gateway())
        hang(world, "copy")
        world.start("b")
        reach(world, "b", "returning")
        stop(world, "a")
        stop(world, "b")


def test_neither_the_copies_nor_the_late_report_of_an_earlier_return_count():
    with store() as world:
        stop(world, "c")
        hang(world, "transfers")
        world.start("c")
        world.tasks.run(BRIEFLY_MS)
        hang(world, "holding")
        world.running["c"].lose_lease()
        assert world.write_all(world.gateway()) == len(KEYS)
        release(world, "holding")
        reach(world, "c", "returning")


def test_a_return_begins_again_when_a_plan_has_given_its_node_more_ranges():
    with store(2, 1, 3) as world:
        stop(world, "c")
        hang(world, "transfers", "c")
        world.start("c")
        world.tasks.run(BRIEFLY_MS)
        world.ask(A_LEAVES)
        world.run_until(lambda: "a" not in world.view.members)


def test_a_node_without_its_lease_neither_reads_nor_acknowledges():
    with store(3, 1, 3) as world:
        stop(world, "b")
        cut = cut_off(world, "a")
        world.start("b")
        reach(world, "b", "current")
        assert read_here(world, cut) == 0
        assert world.write_all(cut, BRIEFLY_MS) == 0


def test_a_node_that_is_down_and_does_not_know_it_serves_nothing_old():
    with store() as world:
        cut = cut_off(world, "a")
        assert world.write_all(world.running["b"]) == len(KEYS)
        assert read_here(world, cut) == 0
        assert world.read_all(cut) == len(KEYS)


def test_a_node_that_has_not_heard_of_its_removal_serves_nothing_old():
    with store(nodes=4) as world:
        world.ask(A_LEAVES)
        world.run_until(lambda: has_fetched(world))
        gone = world.running["a"]
        hang(world, "stream", "a")
        world.run_until(lambda: "a" not in world.view.members)
        world.start("e")
        reach(world, "e", "current")
        assert gone.sure_lease and world.write_all(world.running["e"]) == len(KEYS)
        assert read_here(world, gone) == 0
        world.read_all(gone, BRIEFLY_MS)
        assert world.write_all(gone, BRIEFLY_MS) == 0


def test_too_few_current_owners_acknowledge_no_write():
    with store(min_current=2) as world:
        stop(world, "b")
        assert world.write_all(world.gateway(), BRIEFLY_MS) == len(KEYS)
        stop(world, "c")
        assert world.write_all(world.gateway(), BRIEFLY_MS) == 0


def test_a_returning_node_answers_no_read():
    with store() as world:
        stop(world, "c")
        world.write_all(world.gateway())
        hang(world, "copy")
        world.start("c")
        reach(world, "c", "returning")
        assert read_here(world, world.running["c"]) == 0


def test_a_plan_waits_for_a_node_that_loses_ranges_and_reads_by_its_lease():
    with store(nodes=4) as world:
        hang(world, "stream", "d")
        world.ask(Plan("leave", "prepared", (), member="d"))
        world.run_until(lambda: has_fetched(world))
        world.tasks.run(1000)
        assert world.write_all(world.gateway()) == len(KEYS)
        assert read_here(world, world.running["d"]) > 0


def test_an_owner_that_has_lost_a_write_before_its_acknowledgment_gets_it_again():
    with store() as world:
        hang(world, "before write", "ac")
        writer = world.running["a"]
        writes = world.begin(writer, map(writer.write, KEYS))
        world.tasks.run(BRIEFLY_MS)
        world.tasks.paused.add(writer)  # it sees b only before and after its return
        hang(world, "stream", "a")
        stop(world, "b")
        world.disks["b"] = world.new_disk()
        world.start("b")
        reach(world, "b", "returning")
        release(world, "stream")
        world.tasks.resume(writer)
        reach(world, "b", "current")
        release(world, "before write")
        assert world.end(writes) == len(KEYS)


@pytest.mark.parametrize("has_stamps", [True, False])
def test_a_copy_from_a_new_process_with_an_empty_disk_does_not_count(has_stamps):
    with store() as world:
        stop(world, "b")
        world.write_all(world.running["a"])
        if not has_stamps:
            without_stamps(world, "ac")
        hang(world, "copy request")
        world.start("b")
        world.run_until(lambda: world.running["b"].me.copies)
        for name in "ac":
            world.running[name].kill()  # the voters do not know yet
            world.disks[name], world.may_need_consent = world.new_disk(), True
            world.start(name)
        release(world, "copy request")
        world.tasks.run(10_000)
        assert status(world, "b") == "returning"


def test_a_read_that_began_before_a_deletion_returns_nothing_that_is_deleted():
    with store() as world:
        process = world.running["a"]
        hang(world, "before read", "a")
        here = world.begin(process, map(process.program.read_here, KEYS))
        through_calls = world.begin(process, map(process.read, KEYS))
        world.tasks.run(20)
        for name in "def":
            world.start(name)
        world.run_until(lambda: len(world.disks["a"].rows) < len(KEYS))
        release(world, "before read")
        assert world.end(here) == 0
        assert world.end(through_calls) == len(KEYS)


def test_a_read_with_a_stamp_that_began_before_a_deletion_is_not_sure():
    with store() as world:
        gateway = deaf_gateway(world)
        hang(world, "before read")
        reads = world.begin(gateway, map(gateway.read, KEYS))
        world.tasks.run(20)
        for name in "def":
            world.start(name)
        world.tasks.run(500)
        assert world.seen["deleted"]
        release(world, "before read")
        world.end(reads)


def test_a_deletion_that_outlasts_its_lease_ends_before_the_next_copy():
    with store() as world:
        hang(world, "delete", "a")
        world.start("d")
        world.run_until(lambda: world.running["a"].me.is_deleting)
        world.running["a"].lose_lease()
        world.ask(Plan("leave", "prepared", (), member="d"))
        world.run_until(lambda: "d" not in world.view.members)
        world.tasks.run(1000)
        assert world.write_all(world.gateway()) == len(KEYS)
        assert status(world, "a") == "down"


def test_a_copy_that_outlasts_its_lease_ends_before_the_next_deletion():
    with store() as world:
        stop(world, "a")
        world.start("a")
        process = world.running["a"]
        world.run_until(lambda: process.me.copies)
        hang(world, "copy answer", "b")
        world.tasks.run(50)
        stop(world, "b")
        process.lose_lease()
        world.settle()
        assert status(world, "a") == "current" and process.me.copies
        for name in "def":
            world.start(name)
        world.tasks.run(BRIEFLY_MS)
        assert world.view.layout.ring.members == 6
        assert len(world.disks["a"].rows) == len(KEYS)
        release(world, "copy answer")
        world.start("b")
        world.run_until(lambda: len(world.disks["a"].rows) < len(KEYS))


def test_a_copy_waits_only_for_the_nodes_without_stamps():
    with store(nodes=4) as world:
        without_stamps(world, "a")
        stop(world, "b")
        hang(world, "stream", "ac")
        world.start("b")
        world.tasks.run(1000)
        assert status(world, "b") == "returning" and not world.seen["copied"]
        release(world, "stream", "a")
        world.run_until(lambda: status(world, "b") == "current", 500)


def test_a_gateway_asks_the_voters_while_an_owner_carries_no_stamps():
    with store(2, 1, 2) as world:
        without_stamps(world, "a")
        stop(world, "b")
        gateway = deaf_gateway(world)
        world.start("b")
        reach(world, "b", "current")
        assert world.write_all(gateway, BRIEFLY_MS) == 0


def test_a_gateway_asks_the_voters_again_after_it_has_written_to_a_further_owner():
    with store(3, 1, 3) as world:
        without_stamps(world, "b")
        stop(world, "a")
        stop(world, "c")
        gateway = world.gateway()
        hang(world, "stream", [gateway.name])
        world.start("a")
        reach(world, "a", "current")
        without_stamps(world, "a")
        hang(world, "write request", "a")
        writes = world.begin(gateway, (gateway.write(key, 1000) for key in KEYS))
        world.tasks.run(50)
        release(world, "stream", [gateway.name])
        world.tasks.run(50)
        hang(world, "stream", [gateway.name])
        stop(world, "b")
        world.start("c")
        reach(world, "c", "current")
        release(world, "write request")
        assert world.end(writes) == 0


def test_a_returning_owner_without_stamps_confirms_no_read():
    with store(2, 1, 2) as world:
        stop(world, "a")
        hang(world, "copy", "a")
        world.start("a")
        reach(world, "a", "returning")
        without_stamps(world, "a")
        release(world, "copy", "a")
        world.run_until(lambda: status(world, "a") == "current")
        cut = cut_off(world, "b")
        assert world.write_all(world.gateway()) == len(KEYS)
        assert world.read_all(cut, BRIEFLY_MS) == 0
