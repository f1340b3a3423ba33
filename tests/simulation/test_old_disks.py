"""Old disks that return after a recovery."""

import pytest

from tests.simulator.recoveries.scenes import OldDisksReturn

pytestmark = pytest.mark.computes


@pytest.mark.parametrize("voters", [3, 5])
def test_an_old_majority_at_addresses_with_seats_follows_the_recovery(voters):
    assert OldDisksReturn(0, voters).run().counts["rivals reported"]
