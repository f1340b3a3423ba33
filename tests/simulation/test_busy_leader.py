"""A lease on a leader that is busy, paused or without a majority: on time, and never early."""

from __future__ import annotations

import pytest

from tests.simulator.busy import Holder

pytestmark = pytest.mark.computes

TTL_US = 1_500_000
SEEDS = range(4)


def holder_in(seed, ttl_us=TTL_US):
    return Holder(seed, (1, 3)[seed % 2], ttl_us // 1000)


def renew(holder):
    """Renew, and return when the renewal was sent."""
    sent = holder.world.now
    holder.send_renewal()
    holder.await_answer()
    return sent


def assert_kept(holder):
    renew(holder)
    holder.wait(300_000)  # an expiry that was proposed is fixed by now
    assert holder.has_lease


@pytest.mark.parametrize(
    ("ttl_us", "turn_us"),
    [(1_000_000, 0), (2_000_000, 90_000), (6_000_000, 300_000), (30_000_000, 1_200_000)],
)
def test_the_lease_of_a_dead_holder_ends_on_time(ttl_us, turn_us):
    for seed in SEEDS:
        holder = holder_in(seed, ttl_us)
        world, leader = holder.world, holder.leader
        leader.turn_us = turn_us
        leader.unread.add("a client that floods the leader")
        holder.wait(world.random() * ttl_us / 3)
        sent = renew(holder)
        answered = world.now
        holder.run_until(lambda holder=holder: not holder.has_lease)
        assert world.now - sent >= ttl_us
        assert world.now - answered <= 1.5 * ttl_us + 1_000_000
        assert world.counts["elections"] == 1
        assert leader.leadership.leases.take_delays()[1] == 0


@pytest.mark.parametrize("turn_us", [70_000, 150_000, 400_000])
def test_a_renewal_at_the_last_moment_is_read_before_the_lease_ends(turn_us):
    for seed in SEEDS:
        holder = holder_in(seed)
        world, leader = holder.world, holder.leader
        leader.turn_us = turn_us
        for _ in range(6):
            renew(holder)
            assert holder.has_lease
            term = leader.leadership.leases._terms[holder.lease]
            while (left_us := term.end_ms * 1000 - world.now) > 2000:
                holder.wait(left_us - 2000)
        leader.turn_us = 0
        assert_kept(holder)


def pause(holder, time_us):
    holder.leader.paused_until = holder.world.now + time_us
    holder.wait(time_us)


def cut_off(holder, time_us):
    world, me = holder.world, holder.leader.address
    world.network.cut |= {(other, me) for other in world.voters if other != me}
    holder.wait(time_us)
    world.network.heal()


@pytest.mark.parametrize(("trouble", "seeds"), [(pause, SEEDS), (cut_off, (1, 3))])
def test_after_a_pause_the_holder_has_the_time_that_it_had_before(trouble, seeds):
    for seed in seeds:
        holder = holder_in(seed)
        random = holder.world.random
        for share in (0.4, 1, 3):
            renew(holder)
            usable_us = TTL_US - 300_000  # the pause counts as one short round
            before_us = random() * usable_us
            holder.wait(before_us)
            trouble(holder, int(share * TTL_US))
            holder.wait(usable_us - before_us)
        assert_kept(holder)
        assert holder.world.counts["elections"] == 1
        uncounted_ms, late = holder.leader.leadership.leases.take_delays()
        assert 4.4 * TTL_US - 600_000 < uncounted_ms * 1000 < 4.4 * TTL_US + 600_000
        assert late == 1


def test_a_renewal_that_waits_in_the_inbox_keeps_the_lease():
    for seed in SEEDS:
        holder = holder_in(seed)
        holder.leader.inbox_stuck_until = holder.world.now + 3 * TTL_US
        holder.wait(holder.world.random() * TTL_US * 0.9)
        assert_kept(holder)
        assert holder.leader.leadership.leases.take_delays()[1] == 1


@pytest.mark.parametrize("is_known", [True, False])
def test_a_lease_lasts_while_its_holder_is_not_read_and_ends_after_that(is_known):
    for seed in SEEDS:
        holder = holder_in(seed)
        leader = holder.leader
        if not is_known:  # as at a new leader
            leader.leadership._holders.clear()
        leader.unread.add(holder)
        holder.wait(3 * TTL_US)
        assert holder.has_lease
        leader.unread.clear()
        holder.wait(300_000)
        assert not holder.has_lease
