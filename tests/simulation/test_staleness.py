"""No ring is old where a majority can be reached, and no listener reports too low an age.

The judge of ``tests.simulator.staleness`` checks both rules after every event of a listener.
"""

import pytest

from tests.simulator.staleness.judge import OLD_S
from tests.simulator.staleness.world import FAULTS, cut, format_all_voters, hang, open_world, play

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


def test_both_rules_hold_for_five_voters_under_random_faults_and_loss():
    play(seed=5)


@pytest.mark.parametrize("writes_per_s", [0, 0.5])
def test_a_calm_day_has_no_polls_and_no_change_of_feed(writes_per_s):
    with open_world(seed=2, writes_per_s=writes_per_s) as world:
        hops = {(each.way, len(each.path or ())) for each in world.listeners}
        assert hops == {("polling", 0), ("multicast", 1), ("unicast", 2), ("relayed", 3)}
        before = counts(world, "polls"), counts(world, "feeds")
        world.run(30)
        assert (counts(world, "polls"), counts(world, "feeds")) == before


@at_rest_and_with_writes
def test_listeners_leave_a_cut_voter_and_then_need_no_polls(writes_per_s):
    with open_world(seed=3, writes_per_s=writes_per_s) as world:
        cut(world.any_follower())
        world.run(LONG_S)
        before = counts(world, "polls")
        world.run(5)
        assert counts(world, "polls") == before


def test_the_short_log_of_a_cut_voter_does_not_make_a_listener_seem_ahead():
    with open_world(seed=3, writes_per_s=3) as world:
        cut(world.any_follower())
        world.run(5)
        stored_slot = world.judge.slot
        world.run(2)
        world.add_listeners()
        for each in world.listeners:
            each.freshness.begin(stored_slot)
        for _ in range(50):
            world.run(0.1)
            assert not any(each.freshness.is_ahead for each in world.listeners)


def test_voters_that_were_formatted_again_do_not_confirm_a_running_listener():
    with open_world(seed=4) as world:
        format_all_voters(world)
        assert not any(each.freshness.is_recent(each.local.now_ms) for each in world.listeners)


def test_listeners_keep_their_feeds_while_no_voter_has_a_majority():
    with open_world(seed=4) as world:
        before = counts(world, "feeds")
        world.has_majority = False
        for voter in world.voters.values():
            cut(voter)
        world.run(LONG_S)
        assert all(
            each.freshness.age_ms(each.local.now_ms) > 1000 * OLD_S for each in world.listeners
        )
        assert counts(world, "feeds") == before


def hang_for(world, seconds, *processes):
    hang(*processes)
    world.run(seconds)
    world.heal()


def test_the_first_heartbeat_of_a_voter_may_have_waited_too():
    """At rest a follower is seldom heard, so a new listener does not know that voter's clock."""
    with open_world(seed=5) as world:
        world.run(10)
        world.add_listeners()
        world.run(1.5)
        world.writes_per_s = 3
        hang_for(world, 5, *world.listeners)
        world.run(1)


def test_the_answer_to_a_poll_may_wait_for_a_suspended_listener():
    with open_world(seed=6, writes_per_s=3) as world:
        hang_for(world, 1.5, *(each.archive for each in world.voters.values()))
        hang_for(world, 3, *world.listeners)
        world.run(1)


def test_one_late_answer_does_not_slow_the_polls():
    with open_world(seed=7) as world:
        for _ in range(2):
            hang_for(world, 4.5, *(each.archive for each in world.voters.values()))
            world.run(8)


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_voter_that_has_hung_does_not_take_old_datagrams_for_new(role):
    with open_world(seed=8, writes_per_s=10) as world:
        voter = world.leader if role == "leader" else world.any_follower()
        hang(voter)
        world.run(0.3)
        cut(voter)  # so that no news follows the waiting datagrams
        world.run(1.5)
        voter.resume()
        world.run(3)
