"""The simulated store: histories that seeds pick, and rare ones that are given step by step."""

from __future__ import annotations

from collections import Counter
from contextlib import contextmanager

import pytest

from tests.node.simulation.cluster import KEYS, Disk
from tests.node.simulation.process import take_step
from tests.node.simulation.world import NAMES, SHAPES, opened, simulate
from trex_paxos.core.metadata.nodes import steps
from trex_paxos.core.metadata.nodes.status import status_of
from trex_paxos.core.metadata.plans import FETCHED_PREFIX, Plan

QUICK_SEEDS = 8
SEEDS = 60
A_LEAVES = Plan("leave", "prepared", (), member="a")
each_shape = pytest.mark.parametrize(("replicas", "min_current"), SHAPES)


@pytest.mark.parametrize(
    "seed",
    [
        *range(QUICK_SEEDS),
        *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(QUICK_SEEDS, SEEDS)),
    ],
)
def test_no_write_is_lost_and_all_become_current(seed):
    simulate(seed)


@pytest.mark.slow
def test_the_histories_repeat_and_have_the_hard_cases():
    seen = sum(map(simulate, range(20)), Counter())
    wanted = {"acknowledged", "read", "deleted", "lose_disk", "needed consent"}
    wanted.update(f"finished {change}" for change in ("join", "leave", "move", "replace"))
    wanted.update(f"finished with a gainer that is {status}" for status in ("down", "returning"))
    assert wanted <= seen.keys()
    assert simulate(0) == simulate(0)


@contextmanager
def store(replicas=3, min_current=2, nodes=4):
    """A calm store in which each key has a write. After the block, it must heal."""
    with opened(0, replicas, min_current) as world:
        world.set("tokens_per_weight", 8)
        for name in NAMES[:nodes]:
            world.start(name)
        world.run_until()
        world.write_all()
        yield world
        world.heal()


def reporters(world):
    keys = [key for key in world.view.config if key.startswith(FETCHED_PREFIX) and "@" not in key]
    return sorted(key.rpartition("/")[2] for key in keys)


def use(world, process):
    """Read and write each key at ``process``."""
    for key in KEYS:
        world.tasks.start(process.read(key), process)
        world.write(process, key)
    world.run_until()


@each_shape
@pytest.mark.parametrize("is_back_in_time", [False, True])
def test_a_gainer_goes_down_after_it_has_fetched(replicas, min_current, is_back_in_time):
    with store(replicas, min_current, replicas + 1) as world:
        world.ask(A_LEAVES)
        world.run_until(lambda: reporters(world))
        (gainer,) = reporters(world)
        # Its lease outlasts it, and the others take no step of the plan meanwhile.
        lease = world.running[gainer].lease
        world.running[gainer].stop()
        lease.held = True
        world.runs_plans = not is_back_in_time
        world.write_all()
        world.start(gainer)
        world.run_until()
        world.runs_plans = True
        world.tasks.start(take_step(world, world.view))
    assert "a" not in world.view.members


@each_shape
def test_a_stale_node_does_not_rise_when_another_goes_without_a_successor(replicas, min_current):
    with store(replicas, min_current, replicas + 1) as world:
        world.running["b"].stop()
        world.write_all()
        for process in reversed(list(world.running.values())):
            process.stop()
        world.start("b")
        world.ask(A_LEAVES)
        world.run_until()
        if min_current < replicas:  # else b has missed nothing
            assert status_of(world.view.members["b"]) == "returning"
        assert world.view.started is None and "a" in world.view.members
    assert "a" not in world.view.members


def test_a_node_without_its_lease_neither_reads_nor_acknowledges():
    with store(min_current=1) as world:
        world.running["b"].stop()
        world.run_until()
        cut = world.running["a"]
        cut.is_cut_off, cut.lease.held = True, False
        world.start("b")
        world.run_until()
        use(world, world.running["b"])
        before = world.seen["read"], world.seen["acknowledged"]
        use(world, cut)
        assert (world.seen["read"], world.seen["acknowledged"]) == before


def test_a_node_that_has_not_heard_of_its_removal_neither_reads_nor_acknowledges():
    with store() as world:
        world.ask(A_LEAVES)
        world.run_until(
            lambda: world.view.started and not steps.fetching(world.view, world.view.started)
        )
        gone = world.running["a"]
        gone.is_cut_off = True
        world.tasks.start(take_step(world, world.view))
        world.run_until()
        assert "a" not in world.view.members and gone.lease.held
        world.start("e")
        world.run_until()
        use(world, world.running["e"])
        use(world, gone)


def test_an_owner_that_has_lost_a_write_before_its_acknowledgment_gets_it_again():
    with store(nodes=3) as world:
        world.tasks.paused.update(("writes to a", "writes to c"))
        world.write_all()
        world.running["b"].kill()
        world.disks["b"] = Disk()
        world.start("b")
        world.run_until()
        assert world.view.is_current("b")
        before = world.seen["acknowledged"]
        world.tasks.paused.clear()
        world.run_until()
        assert world.seen["acknowledged"] > before


def test_a_copy_from_a_new_process_with_an_empty_disk_does_not_count():
    with store(nodes=3) as world:
        world.running["b"].stop()
        world.write_all()
        world.start("b")
        world.run_until(lambda: world.view.members["b"].lease)
        world.tasks.paused.add(world.running["b"])
        world.run_until()
        lease = world.running["a"].lease
        world.running["a"].kill()
        lease.held = True  # the voters do not know yet
        world.disks["a"] = Disk()
        world.start("a")
        world.tasks.paused.clear()
        world.run_until()
        assert not world.view.is_current("b")
        lease.held = False


def test_a_read_that_began_before_a_deletion_is_refused():
    with store(nodes=3) as world:
        slow_reader, process = object(), world.running["a"]
        for key in KEYS:
            world.tasks.start(process.read(key), slow_reader)
        world.tasks.step_each(slow_reader)
        world.tasks.paused.add(slow_reader)
        for name in "def":
            world.start(name)
        world.run_until()
        assert not all(world.disks["a"].writes[key] for key in KEYS)
        world.tasks.paused.clear()
