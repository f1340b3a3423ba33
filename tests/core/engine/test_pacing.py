"""What an engine sends at once, and when it sends it again."""

from collections import deque

import pytest

from tests.core.engine.group import MIB, serving
from tests.core.engine.test_network import downloading, pieces
from trex_paxos.core.engine.messages import AskLog, Entries, Forward, Probe, Probed, SnapshotPart
from trex_paxos.core.wire.messages import Accept, Accepted

LARGE = b"a".ljust(50_000)


def forwarded(group):
    return sum(len(forward.commands) for _, _, forward in group.sent[Forward])


def test_a_burst_is_proposed_a_window_at_a_time():
    group = serving()
    group.hold(Accept)
    requests = [group[1].submit(LARGE) for _ in range(80)]
    group.settle()
    assert sum(len(accept.values) for _, to, accept in group.sent[Accept] if to == 2) == 1
    group.give_up(1, requests[1])
    group.hold()
    group.release()
    assert group.answers[1][requests[-1]].result == b"79", "without a tick"


def test_full_proposals_do_not_wait_for_slow_disks():
    group = serving()
    group.slow = {1, 2, 3}
    for _ in range(20):
        group[1].submit(LARGE)
    group.tick(20)
    assert sum(len(accept.values) for _, to, accept in group.sent[Accept] if to == 2) == 20


class Sites:
    """A group whose messages take ``ticks`` each way, as its leader has had time to find out."""

    def __init__(self, ticks):
        self.group = serving()
        self.group.hold(object)
        self._flying = deque([] for _ in range(ticks))
        for _ in range(60):
            self.tick()

    def tick(self, commands=0):
        """Let a tick pass, in which the leader gets ``commands`` one by one."""
        group = self.group
        group.tick()
        for _ in range(commands):
            group[1].submit(b"a")
            group.settle()
        self._flying.append(group.held)
        group.held = self._flying.popleft()
        group.release()
        self._flying[-1] += group.held
        group.held = []


def batches(group):
    """The number of values in each proposal."""
    sizes = {accept.first: len(accept.values) for _, _, accept in group.sent[Accept]}
    return list(sizes.values())


def test_between_sites_a_command_at_the_leader_takes_one_round_trip():
    sites = Sites(2)
    for sent in range(1, 21):
        sites.tick(commands=1)
        assert len(sites.group.machines[1].data) == max(0, sent - 4)


def test_between_sites_many_commands_still_share_proposals():
    sites = Sites(2)
    for _ in range(3):
        sites.tick(commands=10)
    assert batches(sites.group) == [1, 1, 1, 1, 6, 1, 1, 1, 7, 1, 1, 1]


def test_between_sites_commands_share_a_proposal_once_the_disks_are_what_they_wait_for():
    sites = Sites(2)
    sites.group.slow = {1, 2, 3}
    for _ in range(30):
        sites.tick(commands=1)
    sites.group.slow.clear()
    for _ in range(4):
        sites.tick()
    assert batches(sites.group) == [1] * 9 + [21]


@pytest.mark.parametrize("trouble", ["slow disks", "busy machines"])
def test_on_a_lan_commands_share_a_proposal_however_long_a_commit_takes(trouble):
    group = serving()
    group.tick(60)
    for _ in range(4):
        if trouble == "slow disks":
            group.slow = {1, 2, 3}
        else:
            group.hold(object)
        for _ in range(20):
            group[1].submit(b"a")
            group.tick()
        group.slow.clear()
        group.hold()
        group.release()
    assert batches(group) == [1, 19] * 4


def test_a_follower_that_lacks_committed_slots_forwards_no_more_until_it_has_them():
    group = serving()
    group.hold(Accept, Entries, to=2)
    requests = [group[2].submit(LARGE) for _ in range(20)]
    group.tick(40)
    assert forwarded(group) == 2
    group.hold()
    group.release()
    assert group.result(2, requests[-1]) == b"20"


def test_a_burst_is_forwarded_a_window_at_a_time_and_at_most_4_mib():
    group = serving()
    group.slow = {1, 2, 3}
    for _ in range(100):
        group[2].submit(LARGE)
    group.settle()
    assert forwarded(group) == 2
    group.tick(60)
    assert forwarded(group) == 84


@pytest.mark.parametrize("command", [b"a", LARGE], ids=len)
def test_only_small_commands_are_repeated_without_a_sign_of_loss(command):
    group = serving()
    group.hold(Forward, Probe)
    group[2].submit(command)
    group.tick(40)
    assert (forwarded(group) > 1) == (command != LARGE)


@pytest.mark.parametrize("command", [b"a", LARGE], ids=len)
def test_a_lost_command_is_repeated_soon_and_then_less_often(command):
    group = serving()
    group.hold(Forward)
    request = group[2].submit(command)
    group.settle()
    group.tick(10)
    assert forwarded(group) == 2
    group.tick(290)
    assert forwarded(group) <= 8
    group.hold()
    assert group.result(2, request) == b"1"


def test_a_command_that_the_leader_has_proposed_is_not_repeated():
    group = serving()
    group.hold(Accepted)
    group[2].submit(LARGE)
    group.tick(40)
    assert forwarded(group) == 1


def test_a_voter_that_is_behind_does_not_take_its_command_for_lost():
    group = serving()
    group.hold(Accept, Entries, to=2)
    group[2].submit(LARGE)
    group.tick(40)
    assert forwarded(group) == 1


@pytest.mark.parametrize("voter", [1, 2])
def test_a_command_that_was_given_up_leaves_the_queue_of_the_leader(voter):
    group = serving()
    group.slow = {1, 2, 3}
    group[1].submit(b"a")
    group.settle()
    group.give_up(voter, group[voter].submit(b"b"))
    group.slow.clear()
    group.submit(voter, b"c")
    assert group.read(1) == b"ac"


def test_a_command_that_is_given_up_just_before_its_repetition_is_skipped_once():
    group = serving()
    group.hold(Forward)
    request = group[2].submit(b"a")
    group.settle()
    for _ in range(10):  # without its work, so the repetition is only due
        group[2].tick()
    group[2].give_up(request)
    group.hold()
    group.settle()
    assert [forward.commands for _, _, forward in group.sent[Forward]] == [(b"a",), (None,)]
    assert group.submit(2, b"b") == b"1"


def behind():
    """Voter 3 lacks 1.5 MB of the log."""
    group = serving()
    group.paused = {3}
    for _ in range(30):
        group.submit(1, LARGE)
    group.paused.clear()
    return group


def test_each_voter_is_asked_once_while_its_reply_may_be_on_its_way():
    group = behind()
    group.hold(Entries, Probed)
    group.tick(300)
    assert sorted(to for _, to, _ in group.sent[AskLog]) == [1, 2]


def test_a_lost_reply_is_asked_for_again():
    group = behind()
    group.hold(Entries)
    group.until(lambda: group.held)
    group.tick(10)
    assert [to for _, to, _ in group.sent[AskLog]] == [1, 1]
    group.tick(600)
    assert len(group.sent[AskLog]) < 30


def test_a_partition_does_not_count_as_the_time_of_a_reply():
    group = behind()
    group.hold(AskLog, Probe)
    group.tick(300)
    group.held.clear()
    group.hold(Entries)
    group.until(lambda: group.held)
    group.release()
    group.until(lambda: group.held)
    group.held.clear()  # the second reply is lost
    group.hold()
    group.until(lambda: group.machines[3].data == group.machines[1].data, 50)


@pytest.mark.parametrize(("ticks", "sizes"), [(0, [1, 1, 2, 4, 8, 14]), (25, [1] * 6)])
def test_replies_grow_only_while_they_arrive_quickly(ticks, sizes):
    group = behind()
    group.hold(Entries, Probed)
    group.until(lambda: group.held)
    for _ in range(5):
        group.tick(ticks)
        group.release()
    assert [len(entries.values) for _, _, entries in group.sent[Entries]] == sizes


def test_a_download_from_a_dead_voter_goes_on_at_another_within_two_seconds():
    group = downloading()
    group.paused = {group.sent[SnapshotPart][0][0]}
    group.hold()
    group.until(lambda: len(group.machines[3].data) == MIB, 100)


def test_a_download_that_was_overdue_goes_on_if_its_part_comes_first():
    group = downloading()
    group.hold(SnapshotPart, Probed)
    group.tick(150)
    assert len({sender for sender, _, _ in group.sent[SnapshotPart]}) == 2
    group.hold()
    group.release()
    assert len(group.machines[3].data) == MIB
    assert [sender for sender, _, _ in group.sent[SnapshotPart]].count(2) == 1


def test_slow_parts_make_a_download_patient():
    group = serving()
    group.paused = {3}
    for _ in range(3):
        group.submit(1, b"a" * MIB)
    for _ in range(6):
        group.snapshot()
    group.paused.clear()
    group.hold(SnapshotPart, Probed)
    group.until(lambda: group.held)
    for _ in range(7):
        group.tick(100)
        group.release()
    assert pieces(group) == [(0, 0), *((0, kib) for kib in range(0, 512, 64))]
    group.hold()
    group.release()
    assert len(group.machines[3].data) == 3 * MIB


@pytest.mark.parametrize(("ticks", "kib"), [(0, 512), (30, 64)])
def test_pieces_of_a_snapshot_grow_and_start_over_after_a_slow_one(ticks, kib):
    group = downloading()
    group.hold(SnapshotPart, Probed)
    group.release()
    group.release()
    group.tick(ticks)
    group.release()
    sizes = [len(part.data) >> 10 for _, _, part in group.sent[SnapshotPart]]
    assert sizes == [64, 64, 128, 256, kib]


def test_a_large_command_waits_until_it_fits_the_window():
    group = serving()
    group.submit(2, b" " * 300_000)
    group.sent.clear()
    group.hold(Forward)
    for command in (LARGE, bytes(MIB)):
        group[2].submit(command)
        group.settle()
    assert forwarded(group) == 1


def overloaded(voter):
    """A group in which a command of ``voter`` has just missed its deadline of 50 ticks."""
    group = serving()
    group.hold(Accept)
    early = [group[voter].submit(LARGE, deadline_ticks=50) for _ in range(8)]
    for _ in range(8):  # a queue that moves, but too slowly
        group.tick(15)
        group.release()
        if early[4] not in group.answers[voter] and early[1] in group.answers[voter]:
            group[voter].give_up(early[4])
    return group


def test_a_leader_holds_back_no_patient_command_because_of_an_impatient_one():
    group = overloaded(1)
    *_, last = (group[1].submit(LARGE, deadline_ticks=500) for _ in range(8))
    group.settle()
    group[1].give_up(last)
    assert "may have run" in str(group.answer(1, last).error)


@pytest.mark.parametrize("voter", [1, 2], ids=["leader", "follower"])
def test_a_command_that_an_overload_leaves_out_never_runs_and_says_so(voter):
    group = overloaded(voter)
    late = group[voter].submit(b"b", deadline_ticks=5)
    timely = group[voter].submit(b"c")
    group.tick(10)
    group.hold()
    group.release()
    group.result(voter, timely)
    group.tick(200)
    assert late not in group.answers[voter]
    group[voter].give_up(late)
    assert "did not run" in str(group.answer(voter, late).error)
    assert b"b" not in group.machines[voter].data
