"""An election is one event, which claims only what the dashboard has seen."""

import pytest
from msgspec.structs import replace

from tests.dashboard import samples
from tests.dashboard.samples import fold, healthy_world
from tests.dashboard.staging import settled, staged
from trex_paxos.core.wire.messages import NO_BALLOT, Ballot
from trex_paxos.dashboard.state.elections import ELECTION, with_elections
from trex_paxos.dashboard.state.event_log import without_notes
from trex_paxos.dashboard.state.judgement import verdict
from trex_paxos.dashboard.state.view import Jumped, View, reduce
from trex_paxos.dashboard.tabs.overview import events_note, voter_cells
from trex_paxos.dashboard.widgets.eventlog import EventLog
from trex_paxos.health.evidence.heard import (
    Clock,
    Dormant,
    Followed,
    LogLine,
    Opened,
    Tipped,
    Trouble,
)


def told(view):
    """The events about voters, after the election with which the samples begin."""
    lines = [each for each in with_elections(view) if each.subject.startswith(("voter", ELECTION))]
    return [each.words if each.parts else f"{each.subject} {each.words}" for each in lines[1:]]


def elect(world, voter, round_=18):
    """``voter`` polls, stands, and wins 100 ms later."""
    world.poll(voter)
    world.run(40)
    world.stand(voter, round_)
    world.run(60)
    world.lead(voter, round_)
    return world.run(2_000)


def failover(after_ms=900):
    """Voter 3 dies right after a heartbeat, and voter 2 begins to poll ``after_ms`` later."""
    world = healthy_world()
    while world.view.voter(3).heard_ms != world.now_ms:
        world.run(20)
    world.kill(3)
    world.run(after_ms)
    return world


@pytest.mark.parametrize(("after_ms", "lasted"), [(900, "1.0 s"), (300, "400 ms")])
def test_a_failover_is_one_event_even_if_it_ends_before_the_leader_is_missed(after_ms, lasted):
    assert told(elect(failover(after_ms), 2)) == [
        "voter 3 fell silent",
        (
            f"voter 2 became the leader under ballot 0.18.2 after {lasted} without a leader. "
            "Cause: voter 3 fell silent"
        ),
    ]


def test_the_winners_clock_corrects_a_last_heartbeat_that_was_read_late():
    world = healthy_world()
    world.votes = tuple(world.peers)
    last = world.tip(world.peers[3])
    world.kill(3)
    world.run(500)
    world.tell(Tipped(world.now_ms, 3, replace(last, digest=replace(last.digest, time_ms=0))))
    world.run(400)
    assert "after 1.0 s without a leader" in told(elect(world, 2))[-1]


def test_the_candidates_that_lost_are_named_with_their_ballots():
    world = failover()
    for voter, round_ in ((5, 18), (2, 19)):
        world.poll(voter)
        world.stand(voter, round_)
        world.run(200)
    story = told(elect(world, 2, 20))[-1]
    assert story.endswith("Candidates that lost: voter 5 (0.18.5), voter 2 (0.19.2)")


def test_an_open_election_says_who_seeks_a_leader():
    assert told(samples.election())[-1] == (
        "election has no winner yet. Cause: voter 3 fell silent. Candidates: voter 2 (0.18.2). "
        "Polling: voter 5"
    )


@pytest.mark.parametrize(
    ("voter", "era", "cause"),
    [
        (2, 0, "voter 3 handed over"),
        (3, 0, "another voter had promised a higher ballot"),
        (3, 1, "the set of voters changed"),
    ],
)
def test_an_election_without_polling_blames_no_failure(voter, era, cause):
    world, ballot = healthy_world(), Ballot(era, 18, voter)
    winner = world.peers[voter]
    winner.turn(world.now_ms, "candidate", ballot, 0, world.slot, "")
    if voter != 3:
        world.peers[3].turn(world.now_ms, "follower", NO_BALLOT, 0, world.slot, "0.18.2 is higher")
    world.run(20)
    winner.ballot = ballot
    winner.turn(world.now_ms, "leader", ballot, voter, world.slot, "a quorum promised")
    (story,) = told(world.run(2_000))
    assert story.endswith(f"{ballot} after 20 ms without a leader. Cause: {cause}")


def test_a_leader_that_steps_down_has_lost_its_majority():
    world, why = healthy_world(), "no answer from an accept quorum for an election timeout"
    world.peers[3].turn(world.now_ms, "follower", NO_BALLOT, 0, world.slot, why)
    world.run(200)
    (story,) = told(elect(world, 2))
    assert story.endswith("after 300 ms without a leader. Cause: voter 3 lost its majority")


def test_no_time_without_a_leader_is_claimed_while_the_old_one_still_claims_to_lead():
    world = healthy_world()
    world.deaf = {(3, other) for other in (1, 2, 4, 5)}
    assert told(elect(world, 2)) == [
        "voter 2 became the leader under ballot 0.18.2. Cause: voter 2 no longer heard voter 3"
    ]


def test_a_voter_that_polls_alone_is_no_election_and_a_later_one_does_not_swallow_it():
    world = healthy_world()
    world.poll(5)
    assert told(world.run(5_000)) == ["voter 5 is polling"]
    world.kill(3)
    world.run(900)
    assert told(elect(world, 2))[0] == "voter 5 is polling"


def test_a_leader_whose_heartbeats_were_lost_may_have_led_on():
    world = healthy_world()
    world.lost = {3}
    world.run(10_000)
    world.poll(5)
    assert told(world.run(1_000)) == ["voter 3 fell silent", "voter 5 is polling"]
    world.kill(3)
    assert "after at most 11 s without a leader" in told(elect(world, 2))[-1]


def test_an_election_during_a_pause_of_the_dashboard_has_no_duration():
    world = healthy_world()
    before, world.events = world.view, []
    world.run(200)
    world.kill(3)
    world.run(900)
    elect(world, 2)
    tips = [each for each in world.events if isinstance(each, Tipped)]
    world.view = fold(before, (replace(e, at_ms=world.now_ms + 10 * n) for n, e in enumerate(tips)))
    world.now_ms += 10 * len(tips)
    story = told(world.run(2_000))[-1]
    assert story.startswith("voter 2 became the leader") and "without a leader" not in story


def test_an_election_from_before_the_dashboard_was_opened_is_not_told():
    world = failover()
    elect(world, 2)
    view = reduce(View(), Opened(world.now_ms, "demo", tuple(world.peers), 1_000, "live"))
    view = reduce(view, Tipped(world.now_ms, 2, world.tip(world.peers[2])))
    assert with_elections(view) == list(view.log)


def test_a_dormant_voter_is_named_until_its_first_heartbeat_and_the_network_is_not_blamed():
    world = healthy_world(3)
    world.kill(1, 2, 3)
    world.run(4_000)
    world.tell(Dormant(world.now_ms, (1,)))
    view = world.run(4_000)
    words = verdict(view).words
    assert "the recovery at voter 1 is dormant" in words and "stream" not in words
    cells = [text for text, _ in voter_cells(view, view.voter(1), "warn")]
    assert [each for each in cells if each] == ["!", "1", "dormant"]
    assert told(view) == ["voter 1 is dormant after a recovery, and so sends no heartbeats"]
    world.restart(1)
    assert "dormant" not in verdict(world.run(1_000)).words


def test_the_dashboard_keeps_its_notes_out_of_the_events_but_not_its_faults():
    view = samples.healthy()
    at_ms = view.now_ms + 5_000
    own = LogLine(at_ms, "warn", "listener dash", "has an old ring")
    behind = Followed(at_ms, 5, -1, 900, False, 1, {})
    view = fold(replace(view, log=()), [Clock(at_ms), Jumped(at_ms, 4, 9), behind])
    assert len(view.log) == 2 and without_notes([*view.log, own], "dash") == []
    assert "has not caught up" in events_note(view)
    (fault,) = without_notes(reduce(view, Trouble(at_ms, "disk full")).log, "dash")
    assert fault.words == "has a problem: disk full"


@pytest.mark.full
async def test_the_story_fits_the_smallest_screen_and_enter_lists_its_steps():
    stage, running = staged(view=elect(failover(), 2))
    async with running as pilot:
        await settled(stage, pilot)
        screen = " ".join(stage.text().split())
        assert "ballot 0.18.2 = era 0, round 18, voter 2" in screen
        assert "after 1.0 s without a leader. Cause: voter 3 fell silent" in screen
        assert "is polling" not in screen
        stage.app.query_one(EventLog).focus()
        await pilot.press("enter")
        steps = ("voter 3 fell silent", "voter 2 is polling", "voter 2 is a candidate")
        places = [stage.text().index(each) for each in steps]
        assert places == sorted(places)
