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
