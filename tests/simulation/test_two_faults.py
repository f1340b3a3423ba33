"""Two faults at once. ``just simulate two-faults`` runs all pairs."""

import pytest

from tests.simulator.two_faults import PAIRS, TwoFaultsWorld

pytestmark = pytest.mark.computes


@pytest.mark.parametrize(
    ("disks", "trouble"),
    [
        ("quick", "all_stall"),
        ("quick", "remove_healthy"),
        ("one-slow", "leader_stalls"),
        ("slow", "leader_stalls"),
        ("slow", "backlog"),
        ("very-slow", "none"),
        ("very-slow", "remove_stalled"),
    ],
)
def test_pair(disks, trouble):
    assert not TwoFaultsWorld(PAIRS.index((disks, trouble))).run().missed


@pytest.mark.parametrize("seed", [428, 460, 716])
def test_a_bare_majority_with_one_slow_disk_elects(seed):
    world = TwoFaultsWorld(seed)
    assert world.name == "one-slow disks, all_stall"
    assert not world.run().missed
