"""Simulated groups in which some workers run the code of version 0.4.0."""

from __future__ import annotations

import pytest

from tests.partitions.simulation import scenes
from tests.partitions.simulation.older import older_partitions
from tests.partitions.simulation.program import Worker
from tests.partitions.simulation.test_half_working import MOVED_S, all_are_worked_on
from tests.partitions.simulation.test_scenes import SEEDS
from tests.partitions.simulation.world import opened
from tests.releases import FIFTH, check_out

pytestmark = [pytest.mark.computes, pytest.mark.full]


@pytest.fixture
def older(tmp_path):
    with older_partitions(check_out(FIFTH, tmp_path / "release"), tmp_path / "modules") as modules:
        yield modules


def test_seeds_with_workers_of_an_older_release(older):
    for seed in range(SEEDS):
        scenes.simulate(seed, older_partitions=older)


def test_a_newer_worker_takes_over_the_planning_so_that_its_failures_move(older):
    with opened(count=8) as world:
        world.older_partitions = older
        Worker(world, "old", is_older=True)
        scenes.is_even_at_once(world)
        Worker(world, "new").raises = True
        world.clock.run(2)
        all_are_worked_on(world, MOVED_S)
