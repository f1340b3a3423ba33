"""Hand-over and resigning, without a running voter: which voter is chosen, and the replies."""

import pytest
from msgspec.structs import replace

from trex_paxos.core.paxos.state import Ack, Config, Follower, Leader, StartHandOver, first_state
from trex_paxos.core.wire.messages import NO_BALLOT, Ballot
from trex_paxos.voters.server.admin.handover import OUTVOTED_AGAIN_S, RESIGN_ROUND_S, HandOvers

CONFIG = Config(voter=2, voters=(1, 2, 3), incarnation=1, boot=1)
BALLOT = Ballot(0, 1, 2)
TICK_MS = 10


def leading(**changes):
    role = Leader(BALLOT, 1, 10, 1, (), 0, (), (), 0, 0, 0, 0)
    return replace(first_state(bytes(16)), role=replace(role, **changes), leader=BALLOT, fixed=9)


def following(leader, tick=0):
    return replace(leading(), role=Follower(), leader=leader, tick=tick)


def started(to, heard_ms=0):
    handovers, replies = HandOvers(CONFIG, TICK_MS, lambda _: heard_ms, lambda _: True), []
    event = handovers.start(leading(), to, lambda *result: replies.append(result))
    assert event == StartHandOver(to)
    return handovers, replies


def test_the_target_is_another_voter_of_the_cluster():
    handovers, _ = started(0)
    assert [handovers.why_invalid(leading(), to) for to in (0, 1, 2, 4)] == [
        "",
        "",
        "voter 2 leads already. Choose another voter",
        "voter 4 is not in this cluster. Choose another voter",
    ]


def test_the_reply_waits_until_it_can_name_the_new_leader():
    handovers, replies = started(3)
    handovers.answer(leading(handover=(3, 50)))
    handovers.answer(following(NO_BALLOT))
    assert not replies
    handovers.answer(following(Ballot(0, 2, 3)))
    assert (replies, handovers.waiting) == ([(True, "3")], [])


def test_a_failed_hand_over_names_a_stalled_disk():
    handovers, replies = started(3)
    handovers.answer(leading(acks=(Ack(3, 1, 9, 9, True, 0, is_stalled=True),)))
    assert replies == [(False, "no other voter took over: voter 3 has a stalled disk")]


def test_a_leader_that_was_elected_again_says_that_its_target_has_lost():
    handovers, replies = started(3)
    handovers.answer(leading())
    assert "voter 3 has lost the election" in replies[0][1]


def test_the_reply_waits_two_election_timeouts_at_most():
    handovers, replies = started(3)
    handovers.answer(following(NO_BALLOT, 2 * CONFIG.election_ticks_max - 1))
    assert not replies
    handovers.answer(following(NO_BALLOT, 2 * CONFIG.election_ticks_max))
    assert replies == [(True, "0")]


@pytest.mark.parametrize(
    ("heard_ms", "fixed", "has_room", "why"),
    [
        (-1, 9, True, "has not been heard from since this voter started"),
        (1500, 9, True, "has not been heard from for 1.5 s"),
        (0, 9, False, "has a full disk"),
        (0, 8, True, "is behind and has to catch up first"),
        (0, 9, True, "did not win the election in time. Try again"),
    ],
)
def test_a_failed_hand_over_gives_the_reason_for_its_target(heard_ms, fixed, has_room, why):
    handovers, replies = started(3, heard_ms)
    handovers.answer(leading(acks=(Ack(3, 1, fixed, fixed, has_room, 0),)))
    assert replies == [(False, f"no other voter took over: voter 3 {why}")]


def test_a_resigning_leader_tries_each_reachable_voter_once_a_round():
    reachable = {1}
    handovers, state = HandOvers(CONFIG, TICK_MS, lambda _: 0, reachable.__contains__), leading()
    assert handovers.resign(following(NO_BALLOT), 0.0, "expired") is None
    assert handovers.resign(state, 0.0, "expired") == StartHandOver(1)
    reachable.add(3)
    assert handovers.resign(state, 1.0, "expired") is None, "one hand-over at a time"
    handovers.answer(state)
    assert handovers.resign(state, 2.0, "expired") == StartHandOver(3)
    handovers.answer(state)
    assert handovers.resign(state, RESIGN_ROUND_S - 1, "expired") is None
    assert handovers.resign(state, RESIGN_ROUND_S, "expired") == StartHandOver(3)


def test_an_outvoted_leader_tries_each_able_voter_of_the_majority_with_pauses():
    handovers = HandOvers(CONFIG, TICK_MS, lambda _: 0, lambda voter: voter != 5)
    acks = tuple(Ack(voter, 1, 9, 9, voter != 4, 0) for voter in (1, 3, 4, 5, 6))
    state, majority = leading(acks=acks), (3, 4, 5, 6)
    assert handovers.yield_to(state, 0, ()) is None
    assert handovers.yield_to(following(BALLOT), 0, majority) is None
    for attempt, to in enumerate((3, 6, 3)):
        now_s = attempt * OUTVOTED_AGAIN_S
        assert handovers.yield_to(state, now_s, majority) == StartHandOver(to)
        handovers.answer(state)  # it failed
        assert handovers.yield_to(state, now_s + 1, majority) is None
    elected_again = leading(acks=acks, ballot=Ballot(0, 5, 2))
    assert handovers.yield_to(elected_again, now_s + 1, majority) == StartHandOver(6)
