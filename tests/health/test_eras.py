"""The dashboard follows changes of the voters, and names the voter to replace."""

from __future__ import annotations

from tests.dashboard.samples import Peer, World, healthy_world
from trex_paxos.dashboard.explanations import explain_voter
from trex_paxos.dashboard.state.judgement import findings, verdict
from trex_paxos.health.evidence.heard import Tipped
from trex_paxos.health.evidence.heartbeats import known_from
from trex_paxos.health.evidence.majority import LEARNER, judge


def advice(world: World, voter: int) -> str:
    return " ".join(
        each.advice for each in findings(world.view) if each.subject == f"voter {voter}"
    )


def seats(world: World) -> tuple[int, ...]:
    return tuple(each.voter for each in world.view.voters)


def test_the_voters_are_those_of_today():
    world = healthy_world()
    world.votes = (1, 2, 3)
    world.kill(4, 5)
    said = verdict(world.run(5_000))
    assert seats(world) == (1, 2, 3)
    assert said.state == "healthy" and said.can_lose == 1
    assert "There is no such voter today" in explain_voter(world.view, 5)


def test_a_new_voter_is_not_called_silent_before_it_could_be_heard():
    world = healthy_world()
    world.votes = (1, 2, 3, 4, 5, 6)
    world.run(100)
    assert seats(world) == world.votes
    assert not [each for each in findings(world.view) if each.subject == "voter 6"]
    world.peers[6] = Peer(6, world.now_ms)
    world.lead(3, 18)
    assert verdict(world.run(3_000)).state == "healthy"
    said = [line.words for line in world.view.log if line.subject == "cluster"]
    assert said == ["now has the voters 1, 2, 3, 4, 5, 6, not 1, 2, 3, 4, 5"]


def test_a_new_voter_that_never_speaks_is_silent():
    world = healthy_world()
    world.votes = (1, 2, 3, 4, 5, 6)
    world.run(5_000)
    assert [line.words for line in world.view.log if line.subject == "voter 6"] == [
        "has not been heard from since it became a voter 3.1 s ago"
    ]


def test_who_is_behind_does_not_bring_old_voters_back():
    world = healthy_world()
    world.votes = (1, 2, 3)
    world.run(2_000)
    world.votes = (1, 2, 3, 4, 5)
    world.peers[2].lag = 500
    late = world.tip(world.peers[2])
    world.votes = (1, 2, 3)
    world.tell(Tipped(world.now_ms, 2, late))
    assert world.view.voter(2).tip == late and seats(world) == (1, 2, 3)


def test_a_lost_voter_is_replaced_where_the_voters_can_do_that():
    world = healthy_world()
    world.kill(4)
    world.run(5_000)
    assert "systemctl status trex-voter@4" in advice(world, 4)
    assert "replace" not in advice(world, 4), "older versions cannot"
    world.votes = (1, 2, 3, 4, 5)
    world.run(1_000)
    assert "lost, replace it: `trex voters replace 4`" in advice(world, 4)


def test_without_a_majority_the_dashboard_does_not_tell_to_replace_a_voter():
    world = healthy_world()
    world.votes = (1, 2, 3, 4, 5)
    world.peers[2].role = LEARNER
    world.kill(3, 4, 5)
    world.run(8_000)
    said = " ".join(each.advice for each in findings(world.view))
    assert "Format no disk now" in advice(world, 4) and "docs/recovery.md" in said
    assert "voters replace" not in said


def test_a_new_disk_counts_towards_no_majority():
    world = healthy_world(3)
    world.votes = (1, 2, 3)
    world.peers[1].role = LEARNER
    world.run(2_000)
    judged = judge(known_from(world.view))
    assert [cause.code for cause in judged.voter(1).causes] == ["voter_learns"]
    assert judged.writes and judged.can_lose == 0 and judged.may_stop == {1}
    assert "Next: `trex voters replace 1`" in advice(world, 1)
    assert "copies the log" in explain_voter(world.view, 1)
