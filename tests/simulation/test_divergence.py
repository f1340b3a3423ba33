"""The simulator runs the product's comparison of replicas, which finds a planted difference."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from tests.simulator.observer import Violation
from tests.simulator.options import draw
from tests.simulator.replica import Machine, Replica
from tests.simulator.voter import Voter
from tests.simulator.world import World

pytestmark = pytest.mark.computes


class OtherResults(Machine):
    def apply(self, slot, command):
        result = super().apply(slot, command)
        return result if self.owner.leadership else result + b"?"  # no client sees it


class OtherState(Machine):
    def snapshot(self):
        return [*super().snapshot(), b"?" * (self.owner.address == 2)]


@pytest.mark.parametrize("machine", [OtherResults, OtherState])
@pytest.mark.parametrize("seed", range(3))
def test_a_planted_difference_raises_the_alarm(machine, seed):
    """Without faults and snapshots, no other check of the simulator sees it before the end."""
    replica = type("PlantedReplica", (Replica,), {"machine_type": machine})
    voter = type("PlantedVoter", (Voter,), {"replica_type": replica})
    options = replace(
        draw(seed, 6_000), voters=3, faults=(), snapshot_slots=0, change_every_us=0, tenants=0
    )
    options = replace(options, listeners=0)  # one might be the first to differ from the followers
    with pytest.raises(Violation, match=r"alarm: voter \d has diverged"):
        World(seed, options, voter_type=voter).run()
