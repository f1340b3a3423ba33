"""Each scene once, and a few seeds. ``just simulate partitions`` runs many."""

from __future__ import annotations

from collections import Counter
from contextlib import contextmanager

import pytest

from tests.add_ons.partitions.simulation import scenes
from tests.add_ons.partitions.simulation.program import STOP_S, TTL_S, Worker
from tests.add_ons.partitions.simulation.world import opened
from trex_paxos.client.driver.driver import DEADLINE_S

pytestmark = pytest.mark.computes

SEEDS = 12


@contextmanager
def three_workers():
    """They have a grace time, and share seven names. The first is the planner."""
    with opened() as world:
        world.ask("add", scenes.NAMES[:7])
        for name in "abc":
            Worker(world, name, grace_s=scenes.GRACE_S)
            scenes.is_even_at_once(world)
        world.settle()
        yield world


@pytest.mark.parametrize("scene", scenes.CALM_SCENES, ids=lambda scene: scene.__name__)
def test_one_change(scene):
    with three_workers() as world:
        scene(world)


@pytest.mark.parametrize("index", [0, 1], ids=["planner", "other"])
def test_the_others_take_over_from_whichever_worker_dies(index):
    with three_workers() as world, scenes.moving_the_fewest(world):
        world.workers[index].kill()


def test_a_worker_that_is_cut_off_stops_in_time_and_joins_again():
    with three_workers() as world:
        world.workers[0].cut(3 * TTL_S)
        world.clock.run(TTL_S + scenes.GRACE_S + scenes.AT_ONCE_S)
        assert set(world.owners.values()) == {"b", "c"} and len(world.owners) == 7
        world.settle()


def test_a_paused_worker_writes_no_checkpoint_when_it_wakes():
    with three_workers() as world:
        world.workers[0].pause(3 * TTL_S)
        world.settle()
        assert world.seen["a lease ends under a function that is paused"]
        assert world.seen["a fence fails"]


def test_a_grant_that_is_answered_during_a_pause_starts_no_function():
    with three_workers() as world:
        late = Worker(world, "d")
        newest = max(map(world.judge.token_of, world.names))
        world.until(lambda: max(map(world.judge.token_of, world.names)) > newest, 1, "a grant")
        late.pause(3 * TTL_S)
        world.clock.run(3 * TTL_S)
        assert "d" not in {call.process.name for call in world.judge.calls}
        world.settle()


def test_a_worker_that_stops_keeps_the_partitions_of_functions_that_hang():
    with three_workers() as world:
        worker, before = world.workers[0], world.owners
        worker.hangs = True
        worker.stop(for_good=True)
        world.clock.run(3 * TTL_S)
        assert worker.is_alive and world.owners == before
        worker.hangs = False
        world.settle()


def test_a_lost_lease_is_revoked_only_when_its_functions_have_ended():
    """The workers give up their leases in an outage, but the new leader still has them."""
    with three_workers() as world:
        worker = world.workers[0]
        worker.hangs = True
        world.lose_leader(TTL_S)
        world.clock.run(TTL_S + 2 * scenes.AT_ONCE_S)
        leases = [
            each for each in world.voters.state.leases.values() if each.ttl_ms == TTL_S * 1000
        ]
        assert len(leases) == len(world.workers) + 1
        worker.hangs = False
        world.settle()


def test_a_plan_that_is_applied_late_is_corrected():
    with three_workers() as world:
        world.workers[0].stall(2 * DEADLINE_S)
        world.ask("remove", scenes.NAMES[0])
        world.clock.run(scenes.AT_ONCE_S)
        world.ask("add", scenes.NAMES[0])
        world.settle()


def test_a_report_that_is_applied_late_is_corrected():
    with three_workers() as world:
        worker = world.workers[1]
        worker.hangs = True
        worker.stall(STOP_S + 2 * DEADLINE_S)
        world.operate("drain", worker.name)
        world.clock.run(STOP_S + scenes.AT_ONCE_S)
        worker.hangs = False
        world.settle()
        assert not scenes.troubles_of(world, worker).overdue


def test_seeds():
    seen = sum(map(scenes.simulate, range(SEEDS)), Counter())
    for case in (
        "a lease ends under a function that is paused",
        "a lease ends under a function that is slow to stop",
        "a function begins while that of a former owner runs",
        "a command is applied after its caller gave up",
        "a session ends before its answer",
        "an operator ends a grant",
        "a fence fails",
    ):
        assert seen[case], f"it has not occurred that {case}"


def test_a_seed_repeats_itself():
    first, second = [], []
    scenes.simulate(3, first.append)
    scenes.simulate(3, second.append)
    assert first == second
