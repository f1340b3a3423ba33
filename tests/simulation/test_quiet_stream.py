"""The quiet stream: few tips at rest, and yet a loss is repaired as soon as with constant tips."""

from __future__ import annotations

from itertools import chain, pairwise

import msgspec
import pytest

from tests.simulation.test_liveness import HARSH
from tests.simulator.resting import TICK_MS, RestingStream
from tests.simulator.world import World
from trex_paxos.core.stream.tip_schedule import LEADER_PAUSE_MS_MAX

pytestmark = pytest.mark.computes


def repairs_ms(seed, tips_lost, *, is_quiet):
    stream = RestingStream(seed, is_quiet=is_quiet)
    for _ in range(10):
        stream.rest(stream.chance.choice((100, 700, 3_000, 20_000)))
        stream.burst(tips_lost)
    assert stream.seen.catchups_ms == []
    return stream.seen.repair_ms


@pytest.mark.parametrize("tips_lost", [0, 1])
def test_a_loss_at_the_end_of_a_burst_is_repaired_as_soon_as_ever(tips_lost):
    quiet, constant = (
        [took for seed in range(4) for took in repairs_ms(seed, tips_lost, is_quiet=is_quiet)]
        for is_quiet in (True, False)
    )
    assert max(quiet) <= max(constant) <= 60 + 80 * tips_lost


def test_each_further_lost_tip_doubles_the_wait():
    assert max(repairs_ms(1, 3, is_quiet=True)) <= 60 + 80 + 160 + 320


def test_a_listener_at_rest_gets_about_one_tip_a_second():
    stream = RestingStream(1, is_quiet=True)
    stream.burst(0)
    stream.rest(60_000)
    before = stream.seen.tips
    stream.rest(100_000)
    assert 100 <= stream.seen.tips - before <= 120


def test_one_lost_tip_at_rest_is_no_silence():
    stream = RestingStream(1, is_quiet=True)
    for _ in range(20):
        stream.rest(stream.chance.randrange(4_000, 6_000))
        stream.tips_to_lose = 1
    assert stream.seen.catchups_ms == []


def test_silence_is_noticed_within_three_pauses_and_the_voters_are_then_asked_each_second():
    stream = RestingStream(1, is_quiet=True)
    stream.rest(20_000)
    stream.is_cut = True
    stream.rest(10_000)
    asked_ms = stream.seen.catchups_ms
    assert asked_ms[0] <= 20_000 + 3 * (LEADER_PAUSE_MS_MAX + TICK_MS)
    assert {later - earlier for earlier, later in pairwise(asked_ms)} == {1_000}


@pytest.mark.parametrize("loss_after", [0.0, 0.2])
def test_listeners_of_a_quiet_stream_are_right_and_catch_up_after_all_faults(loss_after):
    options = msgspec.structs.replace(
        HARSH, listeners=2, quiet_stream=True, stream_loss=0.3, loss_after=loss_after
    )
    worlds = [World(seed, options).run() for seed in range(8)]
    # Any change of a message makes other worlds, so a stream at rest may come only in later ones.
    later = (World(seed, options).run() for seed in range(8, 40))
    assert any(world.counts["tips_only_for_monitors"] for world in chain(worlds, later))
