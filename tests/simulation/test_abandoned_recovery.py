"""A recovery that goes back, and that its operator has forgotten."""

import pytest

from tests.simulator.recoveries.abandoned import AbandonedWorld

pytestmark = pytest.mark.computes


@pytest.mark.parametrize(("seed", "voters"), [(0, 3), (1, 5)])
def test_an_abandoned_recovery_discards_nothing(seed, voters):
    world = AbandonedWorld(seed, events=300).run()
    assert len(world.voters) == voters
    assert world.counts["add refused: works"] == world.counts["add refused: goes back"] == 1
    assert (world.counts["established"], world.counts["left dormant"]) == (0, 1)
