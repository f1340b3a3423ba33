"""P3 and P6: founding, changes of the voters, hand-overs, and what the status says."""

import pytest

from tests.core.engine.group import Group, envelope, serving
from trex_paxos.core.engine.messages import AskChange, AskHandOver, Forward, Probed
from trex_paxos.core.wire.messages import Prepare
from trex_paxos.engine import NoQuorum, OutcomeUnknown, Rejected


def why(group, voter):
    assert group[voter].leader is None
    return group[voter].status().why_no_leader


def test_the_first_start_waits_for_all_voters():
    group = Group()
    group.paused = {3}
    change = group[1].change_voters(remove=[3])
    group.tick(120)
    assert why(group, 1) == (
        "A new cluster cannot start until all its voters are running. "
        "No message has arrived recently from voter 3"
    )
    assert isinstance(group.give_up(1, change), NoQuorum)
    group.paused.clear()
    group.submit(1, b"a")
    status = group[1].status()
    assert (status.why_no_leader, status.elections, status.waiting) == ("", 1, 0)


@pytest.mark.parametrize("odd", [{"voters": (1, 3)}, {"joining": True}])
def test_founders_must_be_formatted_alike(odd):
    group = Group()
    group.format(3, **odd)
    group.tick(120)
    assert "list of voters, and without joining=True. This voter differs from voter 3" in why(
        group, 1
    )
    assert [group[voter].status().applied for voter in group.founders] == [0, 0, 0]
    group.format(3)
    assert group.submit(3, b"a") == b"1"


@pytest.mark.parametrize("stalled", [1, 2])
def test_a_voter_with_a_stalled_storage_does_not_count_for_a_change(stalled):
    group = serving()
    group.tick(100)
    group.slow = {stalled}
    change = group[1].change_voters(remove=[3])
    group.tick(200)
    error = group.give_up(1, change)
    assert isinstance(error, NoQuorum)
    assert f"its storage. Start or wait for voter {stalled}" in str(error)
    assert group.answer(3, group[3].change_voters(remove=[stalled])).error is None


def test_a_slow_storage_counts_for_a_change():
    group = serving()
    group.slow = {2}
    change = group[1].change_voters(remove=[3])
    group.tick(200)
    group.slow.clear()
    assert group.answer(1, change).error is None


def test_joining_voters_found_no_cluster():
    group = Group()
    for voter in group.founders:
        group.format(voter, joining=True)
    group.tick(150)
    assert why(group, 1) == "This voter is joining, and is waiting for the log of a running cluster"
    assert not group[1].status().is_voting


def test_the_status_tells_an_election_from_a_lost_majority():
    group = serving()
    group.paused = {1}
    group.hold(Prepare)
    group.tick(150)
    assert why(group, 2) == "An election is under way. No message has arrived recently from voter 1"
    group.paused = {2, 3}
    group.tick(149)
    assert group[1].status().silent == ()
    group.tick()
    assert why(group, 1) == (
        "A leader needs a majority of the voters. "
        "No message has arrived recently from voters 2 and 3"
    )


def test_a_replica_with_other_results_is_reported():
    group = serving()
    group.tick(100)
    assert group[1].status().differs_from == ()
    group.machines[3].data = b"changed from outside"
    group.submit(1, b"a")
    assert group.until(lambda: group[1].status().differs_from) == (3,)


@pytest.mark.parametrize(("at", "joining"), [(1, True), (2, True), (3, True), (1, False)])
def test_a_new_disk_votes_only_once_it_is_added(at, joining):
    group = serving()
    group.format(3, joining=joining)
    group.until(lambda: group[3].status().applied)
    assert "call change_voters(add=[3])" in why(group, 3)
    group.paused = {2}
    request = group[1].submit(b"a")
    group.tick(15)
    assert request not in group.answers[1]
    group.paused.clear()
    group.change(at, add=[3])
    group.paused = {1}
    assert group.submit(3, b"b") == b"2"


def test_after_the_answer_the_old_voters_are_not_needed():
    group = serving()
    group.submit(1, b"a")
    group.format(65535, joining=True)
    group.change(1, add=[65535], remove=[1, 2, 3])
    assert "was removed" in why(group, 1)
    group.paused = {1, 2, 3}
    assert group.submit(65535, b"b") == b"2"


@pytest.mark.parametrize(
    ("change", "missing", "voters"), [({"add": [4]}, 4, (1, 2, 3, 4)), ({"remove": [2]}, 3, (1, 3))]
)
def test_no_change_leads_to_voters_that_cannot_serve(change, missing, voters):
    group = serving()
    group.format(4, joining=True)
    group.paused = {missing}
    request = group[1].change_voters(**change)
    group.tick(60)
    error = group.give_up(1, request)
    assert isinstance(error, NoQuorum)
    assert str(error).endswith(f"Start or wait for voter {missing}")
    group.paused.clear()
    group.change(1, **change)
    assert group[1].status().voters == voters


@pytest.mark.parametrize("change", [{"remove": [1, 2, 3]}, {"add": range(4, 9)}])
def test_a_cluster_keeps_one_to_seven_voters(change):
    group = serving()
    error = group.answer(2, group[2].change_voters(**change)).error
    assert isinstance(error, Rejected)
    assert "1 to 7 voters" in str(error)


def test_replies_to_old_probes_do_not_count():
    group = serving()
    group.hold(Probed)
    group[1].change_voters(remove=[2])
    group.tick(20)
    group.paused = {3}
    group.tick(60)
    group.held *= 2
    group[1].hand_over(1)
    group.release()
    group.tick(20)
    assert group.submit(1, b"a") == b"1"
    assert group[1].status().voters == (1, 2, 3)


def test_a_change_that_was_sent_may_happen_after_it_was_given_up():
    group = serving()
    group.hold(AskChange)
    request = group[2].change_voters(remove=[3])
    group.until(lambda: group.held)
    group.paused = {1, 3}
    group.tick(120)
    assert isinstance(group.give_up(2, request), OutcomeUnknown)
    group.paused.clear()
    group.release()
    group.until(lambda: group[2].status().voters == (1, 2))


def test_of_two_changes_at_once_one_is_told_of_the_other():
    group = serving()
    group.format(4, joining=True)
    group.hold(AskChange)
    request = group[2].change_voters(remove=[3])
    group.until(lambda: group.held)
    group.change(1, add=[4])
    error = group.answer(2, request).error
    assert "Another request has meanwhile changed the voters to (1, 2, 3, 4)" in str(error)
    group.submit(2, b"a")
    _, leader, forward = group.sent[Forward][-1]
    late = AskChange(forward.ballot, group.sent[AskChange][0][2].change)
    applied = group[leader].status().applied
    group[leader].receive(envelope(2, leader, late))
    group.settle()
    assert group[leader].status().applied == applied


def test_a_removed_voter_is_not_served_until_it_is_added_again():
    group = serving()
    group.hold(Forward)
    request = group[3].submit(b"lost")
    group.change(1, remove=[3])
    error = group.answer(3, request).error
    assert isinstance(error, OutcomeUnknown)
    assert "was removed" in str(error)
    group.hold()
    group.submit(2, b"a")
    _, leader, forward = group.sent[Forward][-1]
    next_one = Forward(
        forward.ballot, forward.session, forward.first + 1, forward.first + 1, (b"x",)
    )
    group[leader].receive(envelope(3, leader, next_one))
    group.change(3, add=[3])
    assert group.submit(3, b"b") == b"2"


@pytest.mark.parametrize(("at", "to", "leaders"), [(1, None, {2, 3}), (2, None, {1}), (2, 3, {3})])
def test_hand_over_moves_the_leadership(at, to, leaders):
    group = serving()
    group.result(at, group[at].hand_over(to))
    assert {group[voter].leader for voter in group.founders} <= leaders


@pytest.mark.parametrize(("count", "to"), [(1, None), (3, 4)])
def test_a_hand_over_to_nobody_is_rejected(count, to):
    group = serving(count)
    error = group.answer(1, group[1].hand_over(to)).error
    assert isinstance(error, Rejected)
    assert "no such voter" in str(error)


def test_a_hand_over_waits_for_the_first_leader():
    group = Group()
    group.paused = {3}
    request = group[2].hand_over(2)
    group.tick(200)
    group.paused.clear()
    group.result(2, request)
    assert group[1].leader == 2


def test_a_hand_over_to_a_dead_voter_ends_and_pauses_no_commit():
    group = serving()
    group.paused = {3}
    group.tick(10)
    request = group[2].hand_over(3)
    group.until(lambda: group.sent[AskHandOver])
    assert group.answer(1, group[1].submit(b"a"), 1).result == b"1"
    assert "The successor must be running" in str(group.answer(2, request, 170).error)
    group.paused.clear()
    group.result(2, group[2].hand_over(3))


def test_a_voter_that_knows_none_of_the_new_voters_catches_up():
    group = serving()
    group.paused = {3}
    for voter in (4, 5):
        group.format(voter, joining=True)
    group.change(1, add=[4, 5], remove=[1, 2])
    group.paused = {1, 2}
    assert group.submit(3, b"a") == b"1"
