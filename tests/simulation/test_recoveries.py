"""Recoveries in place, amid cuts, crashes and rivals. ``just simulate recoveries`` plays more."""

from collections import Counter

import pytest

from tests.simulator.recoveries.world import RecoveryWorld

pytestmark = pytest.mark.computes


def test_a_few_worlds():
    counts = sum((RecoveryWorld(seed, events=6_000).run().counts for seed in range(2)), Counter())
    assert counts["established"] and counts["left dormant"] and counts["sessions_ended"]


@pytest.mark.full
def test_many_worlds_meet_each_refusal():
    counts = sum((RecoveryWorld(seed).run().counts for seed in range(4, 24)), Counter())
    reasons = ("works", "majority of the", "more data")
    for command in ("recover", "add"):
        assert all(counts[f"{command} refused: {reason}"] for reason in reasons), counts
    assert counts["all disks lost"] and counts["ends without an operator"]


@pytest.mark.full
def test_a_seed_always_gives_the_same_history():
    assert len({RecoveryWorld(3, events=3_000).run().result() for _ in range(2)}) == 1
