"""S1 to S7: a leader and its followers, whose gates get only the messages that a test passes on."""

from collections import defaultdict
from itertools import pairwise

import pytest
from msgspec.structs import replace

from trex_paxos.core.pacing import WINDOW_BYTES_MIN
from trex_paxos.core.paxos.state import Beat, Config, Leader, Propose, Receive, Tick, first_state
from trex_paxos.core.paxos.vote_gate import VoteGate
from trex_paxos.core.wire.messages import (
    Accept,
    Accepted,
    Fetch,
    Fetched,
    HandOver,
    Heartbeat,
    HeartbeatAck,
    Kind,
    Pairs,
    Prepare,
    Refused,
    Value,
    encode_value,
)

SMALL, LARGE, MIB = 100, 50_000, 1 << 20
BEATS = (Heartbeat, HeartbeatAck)


class Cluster:
    """Voter 1 leads. Messages wait in ``links`` until ``deliver``, and disks are instant."""

    def __init__(self, count=3):
        voters = tuple(range(1, count + 1))
        self.sending = set()
        """The voters to which large messages are being transmitted."""
        self.gates = {
            voter: VoteGate(
                Config(voter, voters, voter, 1), first_state(bytes(16)), self.sending.__contains__
            )
            for voter in voters
        }
        self.links = defaultdict(list)
        self.log = []
        self.step(1, Receive(2, 2, 1, HandOver(replace(self.state().promised, voter=2))))
        self.deliver()
        self.step(1, Beat())
        self.deliver()
        assert isinstance(self.state().role, Leader)
        self.log.clear()

    def state(self, voter=1):
        return self.gates[voter].state

    def step(self, voter, event):
        gate = self.gates[voter]
        sends = list(gate.step(event).sends)
        gate.write(lambda _records: 1)
        for send in sends + gate.release(1):
            if send.to == voter:
                self.step(voter, Receive(voter, voter, 1, send.message))
            else:
                self.links[voter, send.to].append(send.message)
                self.log.append((self.state().tick, voter, send.to, send.message))

    def deliver(self, *voters, only=object):
        """Pass on the messages of the classes ``only``, between the leader and ``voters``."""
        while waiting := [
            (link, message)
            for link, messages in self.links.items()
            for message in messages
            if isinstance(message, only) and (not voters or {*link} <= {1, *voters})
        ]:
            (sender, to), message = waiting[0]
            self.links[sender, to].remove(message)
            self.step(to, Receive(sender, sender, 1, message))

    def tick(self, count, *voters, only=object):
        for _ in range(count):
            for voter in self.gates:
                if voter == 1 or not voters or voter in voters:
                    self.step(voter, Tick())
            self.deliver(*voters, only=only)

    def propose(self, size, count=1):
        role = self.state().role
        value = encode_value(Value(Kind.COMMAND, role.ballot, command=bytes(size)))
        self.step(1, Propose((value,) * count))
        return role.next_slot

    def sent(self, kind, to, sender=1):
        """The leader's tick and the message, for each message of this class on one link."""
        return [(tick, m) for tick, *way, m in self.log if way == [sender, to] and type(m) is kind]

    def slots(self, to):
        return [accept.first for _, accept in self.sent(Accept, to)]

    def room(self):
        return self.gates[1].sender.room(self.state())


def test_accepts_beyond_the_window_wait_for_votes():
    cluster = Cluster()
    slots = [cluster.propose(size) for size in (LARGE, LARGE, SMALL)]
    assert cluster.slots(2) == slots[:1]
    assert cluster.room() == 0
    cluster.deliver(2)
    assert (cluster.slots(2), cluster.slots(3)) == (slots, slots[:1])
    assert cluster.state().fixed == slots[-1]
    assert cluster.room() > LARGE, "the slow follower does not count"


def test_a_long_run_is_split_for_each_follower():
    cluster = Cluster()
    cluster.propose(20_000, count=10)
    cluster.deliver(2)
    assert [len(accept.values) for _, accept in cluster.sent(Accept, 2)] == [3, 3, 4]
    assert [len(accept.values) for _, accept in cluster.sent(Accept, 3)] == [3]
    cluster.tick(1)
    assert cluster.state(3).chain == cluster.state(2).chain == cluster.state().chain


def test_a_leader_whose_heartbeats_never_pass_gives_way_although_it_commits():
    cluster = Cluster()
    while isinstance(cluster.state().role, Leader) and cluster.state().tick < 300:
        cluster.propose(SMALL)
        cluster.tick(1, only=(Accept, Accepted))
    assert cluster.state().tick == 226


def test_a_leader_has_room_only_if_a_quorum_has():
    cluster = Cluster(5)
    assert cluster.room() == WINDOW_BYTES_MIN // 2
    cluster.propose(LARGE)
    cluster.deliver(2)
    assert cluster.room() == 0
    cluster.deliver(3)
    assert cluster.room() == WINDOW_BYTES_MIN // 2
    assert cluster.gates[2].sender.room(cluster.state(2)) == 0


def test_a_slow_disk_does_not_close_the_window():
    cluster = Cluster()
    slots = [cluster.propose(LARGE) for _ in range(4)]
    cluster.tick(12, only=(Accept, *BEATS))
    assert cluster.slots(2) == slots


def test_large_values_are_not_repeated_while_nothing_behind_them_was_answered():
    cluster = Cluster()
    slot = cluster.propose(LARGE)
    cluster.tick(20, only=())
    assert cluster.slots(2) == [slot]


def test_large_values_are_not_repeated_while_the_link_transmits():
    cluster = Cluster()
    slot = cluster.propose(LARGE)
    cluster.sending.add(2)
    cluster.tick(50, only=BEATS)
    assert cluster.slots(2) == [slot]
    cluster.sending.clear()
    cluster.tick(3, only=BEATS)
    assert cluster.slots(2) == [slot], "the wait begins when the link is idle"
    cluster.tick(9, only=BEATS)
    assert cluster.slots(2)[:2] == [slot, slot]


def test_small_values_do_not_wait_for_a_busy_link():
    cluster = Cluster()
    slot = cluster.propose(SMALL)
    cluster.sending.add(2)
    cluster.tick(4, only=BEATS)
    assert cluster.slots(2) == [slot, slot]


@pytest.mark.parametrize("size", [SMALL, LARGE])
def test_repeats_back_off_up_to_a_ceiling_and_the_next_value_starts_again(size):
    cluster = Cluster()
    cluster.propose(size)
    cluster.tick(400, only=BEATS)
    ticks = [tick for tick, _ in cluster.sent(Accept, 2)]
    waits = [later - earlier for earlier, later in pairwise(ticks[1:])]
    assert waits == [4, 4, 4, 8, 16, 32, 64, 100, 100]
    cluster.deliver()
    cluster.log.clear()
    cluster.propose(size)
    cluster.tick(5, only=BEATS)
    assert len(cluster.sent(Accept, 2)) == 2


def test_a_silent_follower_gets_few_small_copies_and_one_as_soon_as_it_answers():
    cluster = Cluster()
    slots = [cluster.propose(5000) for _ in range(2)]
    cluster.tick(100, 2, only=BEATS)
    assert cluster.slots(3) == slots + slots[:1] * 4
    cluster.deliver(3, only=BEATS)
    cluster.tick(1, 2, only=BEATS)
    assert cluster.slots(3)[-2:] == slots


def test_the_wait_follows_the_time_of_the_votes():
    cluster = Cluster()
    for _ in range(9):
        cluster.log.clear()
        slot = cluster.propose(SMALL)
        cluster.tick(15, only=BEATS)
        cluster.deliver()
    assert cluster.slots(2) == [slot]


def test_a_queue_that_delays_heartbeats_delays_repeats():
    cluster = Cluster()
    cluster.step(1, Beat())
    cluster.tick(5, only=())
    cluster.deliver()
    slot = cluster.propose(SMALL)
    cluster.tick(9, only=())
    assert cluster.slots(2) == [slot]
    cluster.tick(1, only=())
    assert cluster.slots(2) == [slot, slot]


def test_each_vote_starts_the_wait_for_later_accepts_again():
    cluster = Cluster()
    slots = [cluster.propose(SMALL) for _ in range(5)]
    cluster.deliver(2, only=Accept)
    for vote in cluster.links.pop((2, 1)):
        cluster.tick(3, only=())
        cluster.step(1, Receive(2, 2, 1, vote))
    assert cluster.slots(2) == slots


@pytest.mark.parametrize(("later", "copies"), [(12_000, 2), (SMALL, 1)])
def test_a_later_vote_shows_a_loss_unless_its_accept_may_have_overtaken(later, copies):
    cluster = Cluster()
    lost = cluster.propose(12_000)
    cluster.links.clear()
    cluster.propose(later)
    cluster.tick(4, only=(Accept, Accepted))
    assert cluster.slots(2).count(lost) == copies


def test_the_vote_for_a_repeated_accept_says_nothing_about_others():
    cluster = Cluster()
    cluster.propose(SMALL)
    cluster.tick(2, only=())
    second = cluster.propose(SMALL)
    cluster.links.clear()
    cluster.tick(3, only=())
    cluster.tick(1, only=(Accept, Accepted))
    assert cluster.state().fixed == second


def test_a_vote_that_the_algorithm_ignores_does_not_end_the_repeats():
    cluster = Cluster()
    slot = cluster.propose(SMALL)
    cluster.step(1, Receive(2, 2, 0, Accepted(cluster.state().promised, slot, slot)))
    cluster.tick(4, only=())
    assert cluster.slots(2) == [slot, slot]


def test_a_lost_vote_costs_no_second_copy_of_large_values():
    cluster = Cluster()
    slots = [cluster.propose(12_000) for _ in range(2)]
    cluster.deliver(only=Accept)
    cluster.links.clear()
    cluster.tick(4)
    assert (cluster.state().fixed, cluster.slots(2)) == (slots[-1], slots)


def test_a_repeated_vote_leaves_out_what_is_not_stored():
    cluster = Cluster()
    slots = [cluster.propose(12_000) for _ in range(3)]
    first, second, third = cluster.links.pop((1, 2))
    for accept in (first, third):
        cluster.step(2, Receive(1, 1, 1, accept))
    gate = cluster.gates[2]
    gate.step(Receive(1, 1, 1, second))
    gate.step(Tick())
    _, vote = gate.step(Receive(1, 1, 1, Heartbeat(first.ballot, 9, first.tip, 0))).sends
    assert vote.message == Accepted(first.ballot, slots[2], slots[2])


def test_no_vote_is_repeated_after_a_higher_promise():
    cluster = Cluster()
    slot = cluster.propose(LARGE)
    (accept,) = cluster.links.pop((1, 2))
    cluster.step(2, Receive(1, 1, 1, accept))
    cluster.step(2, Receive(3, 3, 1, Prepare(replace(accept.ballot, round=99, voter=3), slot)))
    cluster.step(2, Tick())
    cluster.step(2, Receive(1, 1, 1, Heartbeat(accept.ballot, 9, accept.tip, 0)))
    assert len(cluster.sent(Accepted, 1, sender=2)) == 1


def test_votes_are_repeated_once_in_a_tick_and_only_for_large_values():
    cluster = Cluster()
    for size, votes in ((SMALL, 1), (LARGE, 3)):
        cluster.propose(size)
        cluster.deliver(only=Accept)
        cluster.step(2, Tick())
        for _ in range(3):
            cluster.step(1, Beat())
        cluster.deliver(only=BEATS)
        assert len(cluster.sent(Accepted, 1, sender=2)) == votes


def test_values_that_have_arrived_are_repeated_late():
    """A follower of 0.7.0 repeats no vote."""
    cluster = Cluster()
    cluster.propose(LARGE)
    cluster.tick(30, only=(Accept, *BEATS))
    assert [tick for tick, _ in cluster.sent(Accept, 2)] == [0, 20]


def test_no_tip_names_slots_that_are_being_transmitted():
    cluster = Cluster()
    slot = cluster.propose(12_000)
    large = cluster.links.pop((1, 3))
    cluster.sending.add(3)
    cluster.deliver()
    cluster.propose(SMALL)
    cluster.tick(30)
    assert cluster.state().fixed == slot + 1
    assert cluster.state(3).chase is None
    cluster.links[1, 3] += large
    cluster.deliver()
    assert cluster.state(3).fixed == slot + 1, "it need not wait for the next heartbeat"


def test_no_tip_overtakes_an_accept_that_leaves_with_it():
    cluster = Cluster()
    slots = [cluster.propose(LARGE) for _ in range(2)]
    cluster.tick(2, 2)
    cluster.deliver(3, only=Accept)
    cluster.step(1, Receive(3, 3, 1, cluster.links[3, 1].pop()))
    cluster.deliver(3, only=BEATS)
    assert cluster.slots(3) == slots
    assert cluster.state(3).chase is None


def test_no_tip_names_slots_that_wait_for_the_window():
    cluster = Cluster()
    slots = [cluster.propose(LARGE) for _ in range(3)]
    cluster.tick(10, 2)
    assert max(beat.tip.fixed for _, beat in cluster.sent(Heartbeat, 3)) < slots[1]
    cluster.deliver()
    assert (cluster.state(3).fixed, cluster.slots(3)) == (slots[-1], slots)


def test_a_follower_that_has_missed_committed_slots_fetches_them():
    cluster = Cluster()
    slots = [cluster.propose(LARGE) for _ in range(3)]
    cluster.links.pop((1, 3))
    cluster.tick(4)
    cluster.tick(1)
    assert cluster.slots(3) == slots[:1]
    assert cluster.state(3).chase.goal == slots[-1]
    cluster.log.clear()
    assert [cluster.propose(LARGE)] == cluster.slots(3), "the lost bytes have left the window"


@pytest.mark.parametrize(("count", "ticks"), [(2, 101), (18, 1)])
def test_committed_accepts_wait_for_a_slow_follower_only_within_limits(count, ticks):
    cluster = Cluster()
    for _ in range(count):
        last = cluster.propose(MIB)
        cluster.deliver(2)
    cluster.tick(ticks, 2)
    cluster.deliver()
    assert len(cluster.slots(3)) == 1
    assert cluster.state(3).chase.goal == last


def test_an_uncommitted_accept_waits_for_the_window_without_a_limit():
    cluster = Cluster()
    slots = [cluster.propose(LARGE) for _ in range(2)]
    cluster.sending.update((2, 3))
    cluster.tick(120, only=BEATS)
    cluster.deliver()
    assert cluster.state().fixed == slots[-1]


def test_a_voter_that_no_longer_leads_repeats_nothing():
    cluster = Cluster()
    cluster.propose(SMALL)
    cluster.tick(26, 1, only=())
    cluster.log.clear()
    cluster.tick(20, 1, only=())
    assert cluster.slots(2) == []
    assert cluster.room() == 0


def test_a_candidate_gets_values_in_small_pieces():
    cluster = Cluster()
    slot, ballot = cluster.propose(15_000, count=4), cluster.state().promised
    cluster.deliver(2, only=Accept)
    cluster.step(2, Receive(1, 1, 1, Fetch(ballot, (Pairs(slot, slot + 3, ballot),))))
    assert [len(each.values) for _, each in cluster.sent(Fetched, 1, sender=2)] == [2, 2]


def test_a_candidate_gets_no_values_while_earlier_ones_are_being_transmitted():
    cluster = Cluster()
    slot, ballot = cluster.propose(LARGE), cluster.state().promised
    cluster.deliver(2, only=Accept)
    for sending in ({1}, set()):
        cluster.sending.clear()
        cluster.sending.update(sending)
        cluster.step(2, Receive(1, 1, 1, Fetch(ballot, (Pairs(slot, slot, ballot),))))
        assert len(cluster.sent(Fetched, 1, sender=2)) == (not sending)


def test_values_that_a_follower_holds_are_not_repeated_once_others_commit_them():
    cluster = Cluster()
    slot = cluster.propose(LARGE)
    cluster.tick(10, only=(Accept, *BEATS))
    cluster.deliver(3)
    assert cluster.state().fixed == slot
    cluster.tick(80, 3)
    assert cluster.slots(2) == [slot]


@pytest.mark.parametrize("is_refusal", [False, True])
def test_an_accept_is_repeated_although_the_follower_has_reported_its_slot_as_committed(is_refusal):
    """The follower knew of the commit as the last leader, and restarted before that was stored."""
    cluster = Cluster()
    slot = cluster.propose(SMALL)
    cluster.links.clear()
    ballot = cluster.state().role.ballot
    cluster.step(1, Beat())
    cluster.deliver(2, only=Heartbeat)
    (ack,) = cluster.links.pop((2, 1))
    report = Refused(ballot, ballot, slot) if is_refusal else replace(ack, fixed=slot)
    cluster.step(1, Receive(2, 2, 1, report))
    cluster.tick(12, 2)
    assert cluster.state().fixed == slot


def test_only_a_link_with_a_queue_and_many_bytes_is_crowded():
    cluster = Cluster()
    is_crowded = cluster.gates[1].sender.is_crowded
    cluster.propose(LARGE)
    cluster.tick(10, only=BEATS)
    assert not is_crowded(2), "its heartbeats pass at once"
    cluster.tick(10, 3, only=BEATS)
    cluster.deliver(2, only=BEATS)
    assert [is_crowded(voter) for voter in (1, 2, 3)] == [False, True, False]
    cluster.deliver()
    cluster.propose(SMALL)
    assert not is_crowded(2)
