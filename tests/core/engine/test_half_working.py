"""A network that carries only some messages."""

from tests.core.engine.group import serving
from trex_paxos.core.wire.messages import Accept, Heartbeat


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
