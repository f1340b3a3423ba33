"""No ring is old where a majority can be reached, and no listener reports too low an age.

The judge of ``tests.simulator.staleness`` checks both rules after every event of a listener.
"""

import pytest

from tests.simulator.staleness.judge import OLD_S
from tests.simulator.staleness.world import FAULTS, cut, hang, open_world, play

LONG_S = OLD_S + 2
at_rest_and_with_writes = pytest.mark.parametrize("writes_per_s", [0, 3], ids=["rest", "writes"])


def counts(world, counter):
    """``counter`` of each listener that can have a stream."""
    return {each.name: each.counters[counter] for each in world.listeners if each.way != "polling"}


@at_rest_and_with_writes
@pytest.mark.parametrize("fault", FAULTS)
def test_both_rules_hold(fault, writes_per_s):
    with open_world(seed=1, writes_per_s=writes_per_s) as world:
        before = world.judge.slot
        FAULTS[fault](world)
        world.run(LONG_S)
        world.heal()
        world.run(5)
        assert (world.judge.slot > before) == bool(writes_per_s)
        assert all(each.freshness.is_recent(each.local.now_ms) for each in world.listeners)


@pytest.mark.parametrize("seed", [0, 1])
def test_both_rules_hold_under_random_faults(seed):
    play(seed)


@pytest.mark.parametrize("writes_per_s", [0, 0.3, 3])
def test_a_calm_day_has_no_polls_and_no_change_of_feed(writes_per_s):
    with open_world(seed=2, writes_per_s=writes_per_s) as world:
        hops = {(each.way, len(each.path or ())) for each in world.listeners}
        assert hops == {("polling", 0), ("multicast", 1), ("unicast", 2), ("relayed", 3)}
        before = counts(world, "polls"), counts(world, "feeds")
        world.run(40)
        assert (counts(world, "polls"), counts(world, "feeds")) == before


@at_rest_and_with_writes
def test_listeners_leave_a_cut_voter_and_then_need_no_polls(writes_per_s):
    with open_world(seed=3, writes_per_s=writes_per_s) as world:
        cut(world.any_follower())
        world.run(LONG_S)
        before = counts(world, "polls")
        world.run(5)
        assert counts(world, "polls") == before


def test_listeners_keep_their_feeds_while_no_voter_has_a_majority():
    with open_world(seed=4) as world:
        before = counts(world, "feeds")
        world.has_majority = False
        for voter in world.voters.values():
            cut(voter)
        world.run(LONG_S)
        assert all(each.freshness.age_ms(each.local.now_ms) > 1000 * OLD_S for each in world.listeners)
        assert counts(world, "feeds") == before


@pytest.mark.parametrize("earlier", ["nothing", "dead-archive-of-leader", "no-majority"])
def test_the_first_heartbeat_of_a_voter_may_have_waited_too(earlier):
    """At rest a follower is seldom heard, so a listener may not know that voter's clock."""
    with open_world(seed=5) as world:
        if earlier in FAULTS:
            FAULTS[earlier](world)
            world.run(6)
            world.heal()
        else:
            world.run(10)
            world.add_listeners()
        world.run(1.5)
        hang(*world.listeners)
        world.writes_per_s = 3
        world.run(5)
        world.heal()
        world.run(1)
