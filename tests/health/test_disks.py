"""What the dashboard remembers of a voter ends with the voter's disk."""

from __future__ import annotations

import copy

import pytest

from tests.dashboard.samples import World, healthy_world
from trex_paxos.dashboard.state.judgement import findings, verdict
from trex_paxos.dashboard.widgets.timeline import GLYPHS
from trex_paxos.health.evidence.heard import Tipped
from trex_paxos.health.evidence.majority import LEARNER

OLD, NEW, NOT_REPORTED = 11, 22, 0


def restarted_world(times: int, incarnation: int = OLD) -> World:
    world = healthy_world()
    world.peers[4].incarnation = incarnation
    for _ in range(times):
        world.restart(4)
        world.run(1_000)
    world.run(5_000)
    return world


def start_on(world: World, incarnation: int, boot: int) -> None:
    world.restart(4)
    world.peers[4].incarnation, world.peers[4].boot = incarnation, boot


def codes(world: World) -> set[str]:
    return {each.code for each in findings(world.view) if each.subject == "voter 4"}


@pytest.mark.parametrize("old", [OLD, NOT_REPORTED])
@pytest.mark.parametrize("restarts", [1, 2, 5])
def test_a_new_disk_inherits_no_boot_number_and_no_restarts(restarts, old):
    world = restarted_world(restarts, old)
    start_on(world, NEW, boot=2)
    world.peers[4].role = LEARNER
    world.run(5_000)
    assert codes(world) == {"voter_learns"}
    assert {span.role for span in world.view.spans} <= GLYPHS.keys(), "the timeline can draw it"
    world.peers[4].role = "follower"
    assert verdict(world.run(2_000)).state == "healthy"
    assert [line.words for line in world.view.log].count("runs on another disk") == 1


def test_an_old_copy_of_the_same_disk_is_reported_until_the_disk_is_replaced():
    world = restarted_world(2)
    start_on(world, OLD, boot=2)
    world.run(5_000)
    assert "rolled_back" in codes(world)
    start_on(world, NEW, boot=2)
    assert verdict(world.run(5_000)).state == "healthy"


def test_an_upgrade_and_the_way_back_are_restarts_of_one_disk():
    world = healthy_world()
    for incarnation, boot in ((OLD, 2), (NOT_REPORTED, 3)):
        start_on(world, incarnation, boot)
        world.run(2_000)
    said = [line.words for line in world.view.log if line.subject == "voter 4"]
    assert said == ["restarted (boot 2)", "restarted (boot 3)"]


def test_of_two_disks_that_run_at_once_the_one_that_votes_is_shown():
    world = restarted_world(1)
    first, second = world.peers[4], copy.copy(world.peers[4])
    second.incarnation = NEW
    for votes, learns in ((first, second), (second, first)):
        votes.role, learns.role = "follower", LEARNER
        for _ in range(5):
            world.run(1_000)
            world.tell(Tipped(world.now_ms, 4, world.tip(second)))
            assert world.view.voter(4).digest.incarnation == votes.incarnation
    assert [line.words for line in world.view.log].count("runs on another disk") == 1
