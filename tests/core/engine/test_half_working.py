"""A network that carries only some messages, repeats old ones, or delivers them wrongly."""

import pytest

from tests.core.engine.group import NEW_CLUSTER, Group, serving
from trex_paxos.core.wire.messages import Accept, Accepted, Heartbeat, Promise


def test_a_leader_whose_proposals_are_all_lost_gives_way():
    group = serving()
    group.hold(Accept)
    request = group[1].submit(b"a")
    group.tick(300)
    assert group[1].leader == 1
    group.until(lambda: group[1].leader != 1)
    group.hold()
    assert group.result(1, request) == b"1"


def test_an_idle_leader_stays():
    group = serving()
    before = group[1].status().elections
    group.tick(600)
    assert (group[1].leader, group[1].status().elections) == (1, before)


def test_a_voter_that_alone_cannot_hear_the_leader_says_so():
    group = serving()
    group.hold(Heartbeat, to=2)
    group.until(lambda: group[2].leader is None)
    assert "do not reach this voter" in group[2].status().why_no_leader


def test_a_removal_whose_answer_was_lost_can_be_repeated():
    group = serving()
    group.change(2, remove=[3])
    group.change(2, remove=[3])
    assert group[1].status().voters == (1, 2)


@pytest.mark.parametrize("kind", [Heartbeat, Accept])
def test_a_recorded_message_keeps_no_dead_leader(kind):
    group = serving()
    group.hold(kind)
    group[1].submit(b"a")
    group.until(lambda: len(group.held) >= 2)
    recorded = group.held
    group.hold()
    group.paused = {1}

    def has_successor():
        for to, data in recorded:
            group[to].receive(data)
        return group[2].leader in (2, 3)

    group.until(has_successor, 200)


def test_a_late_repeat_of_an_accept_is_answered():
    group = serving()
    group.hold(Accepted)
    request = group[1].submit(b"a")
    group.tick(100)
    group.hold()
    assert group.answer(1, request, 100).result == b"1"
    assert group[1].leader == 1


def test_mail_for_another_voter_or_cluster_is_named_while_it_comes():
    group, other = Group(), Group(cluster=NEW_CLUSTER)
    group.paused = {1}
    for each in (group, other):
        each.tick(100)
    for source, why in (
        (other, "another cluster id"),
        (group, "for another voter are arriving here"),
    ):
        group[2].receive(next(data for to, data in source.wire if to == 3))
        assert why in group[2].status().why_no_leader
    group.tick(150)
    assert "until all its voters are running" in group[2].status().why_no_leader


@pytest.mark.parametrize("is_founded", [False, True])
def test_elections_that_never_finish_are_named(is_founded):
    group = serving() if is_founded else Group()
    group.paused = {1} if is_founded else set()
    group.hold(Promise)
    group.tick(150)
    assert "An election is under way" in group[2].status().why_no_leader
    group.tick(200)
    assert "use a longer tick interval" in group[2].status().why_no_leader


def test_new_disks_say_that_they_cannot_replace_a_majority():
    group = serving()
    for voter in (2, 3):
        group.format(voter, joining=True)
    group.tick(300)
    for voter in (2, 3):
        assert "cannot succeed without a majority" in group[voter].status().why_no_leader
