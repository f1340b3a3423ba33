"""All voters are formatted again. ``just simulate rebuilt`` plays more seeds."""

import pytest

from tests.simulator.rebuilt import RebuiltWorld

pytestmark = pytest.mark.computes


@pytest.mark.parametrize("seed", range(3))
def test_rebuilt_voters_wait_for_a_recovery(seed):
    assert RebuiltWorld(seed, events=500).run().counts["established"] == 1
