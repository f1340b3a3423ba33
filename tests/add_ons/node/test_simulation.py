"""The simulated store in histories that seeds pick. ``simulation/`` has those that are given."""

from __future__ import annotations

from collections import Counter
from functools import cache

import pytest

from tests.add_ons.node.simulation.events import EVENTS, simulate

SEEDS = 60

seen_in = cache(simulate)


@pytest.mark.parametrize("seed", range(SEEDS))
def test_no_write_is_lost_and_all_become_current(seed):
    seen_in(seed)


def test_the_histories_repeat_and_have_the_hard_cases():
    wanted = {event.__name__ for event in EVENTS}
    wanted |= {"acknowledged", "read", "deleted", "needed consent", "given up", "taken out"}
    wanted |= {"refused", "repeated", "lease revived", "clock stood still", "jumped to a snapshot"}
    wanted |= {f"finished {change}" for change in ("join", "leave", "move", "replace")}
    wanted |= {"finished settings", "several have left", "renamed"}
    wanted |= {f"finished with a gainer that is {status}" for status in ("down", "returning")}
    wanted |= {"asked a peer", "known to be stale"}
    seen = Counter()
    for seed in range(SEEDS):
        if not wanted <= seen.keys():
            seen += seen_in(seed)
    assert not wanted - seen.keys()
    assert simulate(0) == seen_in(0)
