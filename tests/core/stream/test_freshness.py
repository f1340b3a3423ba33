"""The age of a copy of the log, and which sources confirm a listener's copy."""

from __future__ import annotations

from itertools import product

import pytest
from msgspec.structs import replace

from trex_paxos.core.cluster import TimingConfig
from trex_paxos.core.stream.freshness import (
    NEVER,
    STALE_MS,
    WAITING_MAX,
    Freshness,
    ListenerFreshness,
    age_in,
)
from trex_paxos.core.stream.proof import ANCHORS_MAX
from trex_paxos.core.wire.messages import NO_BALLOT, StreamTip, VoterDigest

DIGEST = VoterDigest("leader", NO_BALLOT, 0, 0, 0, 0, 0, 0, "1", boot=1, incarnation=7, age_ms=0)
LIMIT_MS = STALE_MS + 160
"""With two heartbeats of the default timing."""


def tip(**fields):
    digest = replace(DIGEST, **fields)
    return StreamTip(NO_BALLOT, digest.role == "leader", 0, b"", digest)


@pytest.fixture
def listener():
    return ListenerFreshness(TimingConfig(), now_ms=0)


def test_every_short_history_gives_the_newest_confirmation_that_is_reached():
    confirmations = list(product(range(3), (10, 20, 30)))
    for history in product([*confirmations, "apply"], repeat=4):
        copy, applied, heard = Freshness(), 0, []
        for event in history:
            if event == "apply":
                applied += 1
                copy.reached(applied)
            else:
                heard.append(event)
                copy.confirm(*event)
            ages = [100 - at_ms for slot, at_ms in heard if slot <= applied]
            assert copy.age_ms(100) == min(ages, default=NEVER), history


def test_a_copy_that_is_far_behind_keeps_few_confirmations_and_is_never_too_young():
    copy = Freshness()
    for slot in range(1, 1001):
        copy.confirm(slot, at_ms=slot)
        assert len(copy._waiting) <= WAITING_MAX
    for slot in range(1, 1001):
        copy.reached(slot)
        assert copy.age_ms(1000) >= 1000 - slot
    assert copy.age_ms(1000) == 0


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_heartbeat_without_an_age_confirms_nothing(role):
    assert age_in(tip(age_ms=None, role=role, quorum_age_ms=70, heard_ms=(0,) * 3)) == NEVER


def test_a_voter_without_a_majority_confirms_nothing_new(listener):
    assert listener.hear_tip(1, tip(age_ms=NEVER), 500) == NEVER
    assert (listener.age_ms(500), listener.unconfirmed_ms(500)) == (NEVER, 500)
    for now_ms in range(1000, 20_000, 900):
        listener.hear_tip(1, tip(age_ms=now_ms - 1000), now_ms)
        assert listener.age_ms(now_ms) == listener.unconfirmed_ms(now_ms) == now_ms - 1000
        is_stale = now_ms - 1000 > LIMIT_MS
        assert listener.is_stream_stale(now_ms) == is_stale
        assert listener.has_source(now_ms) == listener.is_recent(now_ms) != is_stale


def test_heartbeats_that_waited_for_a_suspended_listener_keep_their_age(listener):
    listener.hear_tip(1, tip(clock_ms=500_000), 0)
    listener.hear_tip(1, tip(clock_ms=501_000), 60_000)
    listener.hear_tip(1, tip(clock_ms=502_000, boot=2), 60_000)
    assert listener.age_ms(60_000) == pytest.approx(58_000, abs=5)
    assert listener.hear_tip(1, tip(clock_ms=560_000, boot=2), 60_000) == 0


def test_the_first_heartbeats_of_a_voter_may_have_waited_since_the_start(listener):
    assert listener.hear_tip(1, tip(clock_ms=501_000), 60_000) == 60_000
    assert listener.hear_tip(1, tip(clock_ms=502_000), 60_001) == 60_001
    listener.hear_answer(2, slot=0, age_ms=100, asked_ms=60_500)
    assert listener.hear_tip(1, tip(clock_ms=561_000), 61_000) == 0


def test_a_slow_clock_of_a_voter_adds_no_age(listener):
    listener.hear_tip(1, tip(clock_ms=1), 1)
    for second in range(1, 5000):
        assert listener.hear_tip(1, tip(clock_ms=int(second * 999.5)), second * 1000) <= 1


def test_a_rebooted_voter_confirms_again_and_its_earlier_heartbeats_do_not(listener):
    before = tip(clock_ms=500_000)
    listener.hear_tip(1, before, 0)
    listener.hear_tip(1, tip(clock_ms=8_000, boot=2), 29_000)
    assert listener.hear_tip(1, tip(clock_ms=9_000, boot=2), 30_000) == 0
    assert listener.hear_tip(1, before, 50_000) == NEVER
    assert listener.age_ms(50_000) == 20_000


def test_a_poll_ends_the_doubt_about_a_voter_whose_clock_stood_still(listener):
    listener.hear_tip(1, tip(clock_ms=1_000), 0)
    assert listener.hear_tip(1, tip(clock_ms=2_000), 60_000) > 58_000
    listener.hear_answer(2, slot=0, age_ms=100, asked_ms=60_000)
    listener.hear_tip(1, tip(clock_ms=3_000), 61_000)
    assert listener.hear_tip(1, tip(clock_ms=4_000), 62_000) == 0


@pytest.mark.parametrize(
    ("age_ms", "is_stale", "later_ms"),
    [
        (0, False, 500),
        (LIMIT_MS, False, LIMIT_MS + 500),
        (LIMIT_MS + 1, True, LIMIT_MS + 501),
        (NEVER, True, NEVER),
        (None, True, NEVER),
    ],
)
def test_an_answer_is_as_old_as_its_request(listener, age_ms, is_stale, later_ms):
    assert listener.hear_answer(1, slot=0, age_ms=age_ms, asked_ms=5_000) == is_stale
    assert listener.age_ms(5_500) == later_ms


@pytest.mark.parametrize("way", ["heartbeat", "poll"])
@pytest.mark.parametrize(("slot", "confirms"), [(99, False), (100, True), (110, True)])
def test_a_log_that_ends_before_the_copy_began_confirms_nothing(listener, way, slot, confirms):
    listener.begin(100)
    listener.reached(120)
    if way == "poll":
        listener.hear_answer(1, slot, age_ms=0, asked_ms=5_000)
    else:
        listener.hear_tip(1, replace(tip(), tip_slot=slot), 5_000)
    assert listener.age_ms(5_300) == (300 if confirms else NEVER)
    assert listener.is_ahead != confirms


@pytest.mark.parametrize("way", ["heartbeat", "poll"])
@pytest.mark.parametrize(("current", "stale"), [(900, 40), (40, 900)])
def test_a_stale_voter_does_not_decide_whether_the_copy_is_ahead(listener, way, current, stale):
    listener.begin(100)
    listener.hear_answer(1, current, age_ms=0, asked_ms=20_000)
    if way == "poll":
        listener.hear_answer(3, stale, age_ms=15_000, asked_ms=20_001)
    else:
        listener.hear_tip(3, replace(tip(age_ms=15_000), tip_slot=stale), 20_001)
    assert listener.is_ahead == (current < 100)
    assert listener.age_ms(20_002) == NEVER


@pytest.mark.parametrize("age_ms", [0, 15_000])
@pytest.mark.parametrize(("slot", "confirms"), [(100, False), (101, True)])
def test_a_log_that_ends_before_the_oldest_kept_hash_confirms_nothing(
    listener, slot, confirms, age_ms
):
    listener.reached(100 + ANCHORS_MAX)
    listener.hear_answer(1, slot, age_ms, asked_ms=20_000)
    assert listener.age_ms(20_000) == (age_ms if confirms else NEVER)


@pytest.mark.parametrize(("age_ms", "later_ms"), [(0, NEVER), (15_000, 0)])
def test_a_current_log_that_was_far_too_short_must_reach_the_copy(listener, age_ms, later_ms):
    listener.reached(100 + ANCHORS_MAX)
    listener.hear_answer(1, 5, age_ms, asked_ms=20_000)
    listener.hear_answer(1, 99 + ANCHORS_MAX, age_ms=0, asked_ms=21_000)
    assert listener.age_ms(21_000) == later_ms
    listener.hear_answer(1, 100 + ANCHORS_MAX, age_ms=0, asked_ms=22_000)
    assert (listener.age_ms(22_000), listener.is_ahead) == (0, False)


def test_an_answer_without_an_age_confirms_nothing(listener):
    listener.hear_answer(0, slot=0, age_ms=0, asked_ms=5_000)
    assert listener.hear_answer(1, slot=0, age_ms=None, asked_ms=6_000)
    assert listener.age_ms(6_000) == 1_000


def test_a_stale_feed_is_left_only_when_another_voter_does_better(listener):
    listener.hear_answer(2, slot=0, age_ms=9_000, asked_ms=9_000)
    assert not listener.must_leave_feed
    listener.hear_answer(3, slot=5, age_ms=100, asked_ms=9_000)
    assert listener.must_leave_feed and listener.polled_voter == 3
    listener.feed_opened(9_100)
    assert not listener.must_leave_feed


def test_the_multicast_of_a_voter_without_a_leader_counts_only_while_nobody_leads(listener):
    alone = tip(role="polling", quorum_age_ms=-1)
    assert listener.multicast_counts(tip(), 1_000)
    assert not listener.multicast_counts(tip(role="follower", quorum_age_ms=50), 1_000)
    assert listener.multicast_counts(alone, 9_000)
    listener.hear_answer(2, slot=0, age_ms=100, asked_ms=9_000)
    assert not listener.multicast_counts(alone, 9_500)
