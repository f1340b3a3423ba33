"""The choice between multicast and unicast: every transition, and no flapping."""

from __future__ import annotations

import pytest

from trex_paxos.listeners.source.mode import LOST_S, STEADY_S, STEADY_S_MAX, ModeSelector

STEP_S = 0.1


class Life:
    """A listener's choice, looked at ten times a second."""

    def __init__(self, mode="auto"):
        self.now_s = 1000.0
        self.choice = ModeSelector(mode, self.now_s)
        self.changes = []

    def go(self, seconds, *, leader=False, other=False, joined=True, fed=True):
        """So much time passes. How long it took until the way changed; None: it did not."""
        changed = None
        for step in range(1, round(seconds / STEP_S) + 1):
            self.now_s += STEP_S
            if leader:
                self.choice.heard(self.now_s, leader=True)
            if other:
                self.choice.heard(self.now_s, leader=False)
            before = self.choice.unicast
            self.choice.look(self.now_s, joined=joined, fed=fed)
            if before != self.choice.unicast:
                changed = changed or step * STEP_S
                self.changes.append(self.now_s)
        return changed


def test_multicast_is_used_while_it_arrives():
    life = Life()
    assert life.go(1000, leader=True) is None
    assert (life.choice.unicast, life.choice.why) == (False, "")


@pytest.mark.parametrize("before_s", [0, 50])
def test_unicast_is_chosen_two_seconds_after_the_last_multicast(before_s):
    life = Life()
    life.go(before_s, leader=True)
    assert life.go(10) == pytest.approx(LOST_S, abs=3 * STEP_S)
    assert life.choice.unicast
    assert life.choice.why == "no multicast arrived for 2 s"


def test_a_leader_that_others_hear_and_this_one_does_not_is_lost():
    life = Life()
    assert life.go(10, other=True) == pytest.approx(LOST_S, abs=3 * STEP_S)
    assert life.choice.why == "no multicast arrived from the leader for 2 s"


def test_a_group_that_is_not_joined_is_not_waited_for():
    life = Life()
    assert life.go(1, joined=False) == pytest.approx(STEP_S)
    assert life.choice.why == "the multicast group cannot be joined"
    assert life.go(100, joined=False) is None


def test_multicast_is_chosen_again_once_it_is_steady():
    life = Life()
    life.go(5)
    for _ in range(5):  # a break each time before it is steady
        assert life.go(STEADY_S - 1, leader=True) is None
        assert life.go(LOST_S + 1) is None
    assert life.go(100, leader=True) == pytest.approx(STEADY_S, abs=3 * STEP_S)
    assert (life.choice.unicast, life.choice.why) == (False, "")


def test_multicast_is_chosen_at_once_if_unicast_brings_nothing():
    life = Life()
    life.go(100, fed=False)
    assert life.choice.unicast
    assert life.go(5, leader=True, fed=False) == pytest.approx(STEP_S)


@pytest.mark.parametrize("arrives_s", [12, 25, 60])
def test_multicast_that_comes_and_goes_makes_nobody_flap(arrives_s):
    life = Life()
    for _ in range(100):
        life.go(arrives_s, leader=True)
        life.go(3)
    assert len(life.changes) <= 12
    assert life.go(2 * STEADY_S_MAX, leader=True), "but once it is steady it is used again"


def test_one_loss_after_a_long_time_costs_no_more_than_the_first():
    life = Life()
    for _ in range(5):
        life.go(3)
        assert life.go(1000, leader=True) == pytest.approx(STEADY_S, abs=3 * STEP_S)


@pytest.mark.parametrize("mode", ["multicast", "unicast"])
def test_what_the_cluster_file_says_is_not_changed(mode):
    life = Life(mode)
    assert life.choice.unicast == (mode == "unicast")
    for arrives in (False, True):
        for joined in (False, True):
            assert life.go(100, leader=arrives, joined=joined, fed=False) is None
    assert life.choice.why == ""


def test_a_listener_that_is_not_heard_stays_with_unicast_although_multicast_arrives():
    life = Life()
    life.go(5, leader=True)
    life.choice.unheard(life.now_s)
    assert life.go(5, leader=True, fed=False) is None, "it has yet to find an upstream node"
    assert life.choice.why == "the leader does not hear this listener's multicast"
    assert life.go(STEADY_S_MAX, leader=True) == pytest.approx(STEADY_S_MAX - 5, abs=3 * STEP_S)
    assert (life.choice.unicast, life.choice.why) == (False, "")
    only = Life("multicast")
    only.choice.unheard(only.now_s)
    assert not only.choice.unicast
