"""Simulated groups in which some workers run the code of version 0.4.0 or 0.5.0."""

from __future__ import annotations

import pytest

from tests.partitions.simulation import days, scenes
from tests.partitions.simulation.older import older_partitions
from tests.partitions.simulation.program import Worker
from tests.partitions.simulation.test_half_working import MOVED_S, all_are_worked_on
from tests.partitions.simulation.test_scenes import SEEDS
from tests.partitions.simulation.world import opened
from tests.releases import FIFTH, SIXTH, check_out

pytestmark = [pytest.mark.computes, pytest.mark.full, pytest.mark.compatibility]


@pytest.fixture(params=[FIFTH, SIXTH])
def older(request, tmp_path):
    checkout = check_out(request.param, tmp_path / "release")
    with older_partitions(checkout, tmp_path / "modules") as modules:
        yield modules


def test_seeds_with_workers_of_an_older_release(older):
    for seed in range(SEEDS):
        scenes.simulate(seed, older_partitions=older)


@pytest.mark.parametrize("seed", range(3))
def test_no_day_has_less_work_than_with_an_older_release(older, seed):
    def shares(release):
        return (
            days.work_with_an_error_every_12_s(seed, release)[0],
            days.work_with_killers(seed, release, (str(7 * seed),))[0],
            days.work_with_killers(seed, release, ("3", str(9 + seed)))[0],
            days.work_beside_a_crash_loop(seed, release),
        )

    for today, then in zip(shares(None), shares(older), strict=True):
        assert today >= then - 0.005


def test_a_newer_worker_takes_over_the_planning_so_that_its_failures_move(older):
    with opened(count=8) as world:
        world.older_partitions = older
        Worker(world, "old", is_older=True)
        scenes.is_even_at_once(world)
        Worker(world, "new").raises = True
        world.clock.run(2)
        all_are_worked_on(world, MOVED_S)
