"""R12: elections among gates whose disks take seconds for a sync. A tick is 20 ms."""

from collections import deque
from itertools import permutations

import pytest

from trex_paxos.core.paxos.state import (
    Candidate,
    Config,
    Leader,
    Polling,
    Propose,
    Receive,
    Tick,
    first_state,
)
from trex_paxos.core.paxos.vote_gate import VoteGate
from trex_paxos.core.wire.messages import Kind, Value, encode_value

SECOND = 50
STALLED = 10**9


class Voter:
    """One sync runs at a time, and covers the writes that came before it began."""

    def __init__(self, voter, voters, seed, sync_ticks):
        self.gate = VoteGate(Config(voter, voters, voter, 1, seed), first_state(bytes(16)))
        self.sync_ticks = sync_ticks
        self.written = self.syncing = self.synced = self.waited = 0

    def store(self, records):
        self.written += bool(records)
        return self.written

    def sync(self):
        if self.syncing == self.synced:
            self.syncing, self.waited = self.written, 0
        self.waited += 1
        if self.waited >= self.sync_ticks:
            self.synced = self.syncing


class Cluster:
    def __init__(self, seed, *sync_ticks):
        ids = tuple(range(1, len(sync_ticks) + 1))
        self.voters = {each: Voter(each, ids, seed, sync_ticks[each - 1]) for each in ids}

    def run(self, ticks):
        for _ in range(ticks):
            self.tick()

    def tick(self, *given):
        events = deque((each, Tick()) for each in self.voters)
        events += given
        for voter in self.voters.values():
            voter.sync()
        while events:
            at, event = events.popleft()
            if voter := self.voters.get(at):
                sends = list(voter.gate.step(event).sends)
                voter.gate.write(voter.store)
                sends += voter.gate.release(voter.synced)
                events += [(send.to, Receive(at, at, 1, send.message)) for send in sends]

    def having(self, role):
        return [at for at, voter in self.voters.items() if type(voter.gate.state.role) is role]

    def ticks_until(self, holds):
        for ticks in range(120 * SECOND):
            if holds():
                return ticks
            self.tick()
        raise AssertionError("it has not happened in two minutes")

    def elect(self):
        return self.ticks_until(lambda: self.having(Leader))

    def form(self):
        self.ticks_until(lambda: all(each.gate.state.fixed for each in self.voters.values()))


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("syncs_s", [(3, 3, 3), (3, 3, 3, 3, 3), (2, 3, 2, 3, 2), (8, 8, 8)])
def test_a_leader_is_elected_at_the_first_attempt(seed, syncs_s):
    cluster = Cluster(seed, *(1 for _ in syncs_s))
    cluster.form()
    for voter, seconds in zip(cluster.voters.values(), syncs_s, strict=True):
        voter.sync_ticks = seconds * SECOND
    del cluster.voters[cluster.having(Leader)[0]]
    assert cluster.elect() <= (3 * max(syncs_s) + 2) * SECOND


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize(("voters", "sync_s"), [(5, 0.9), (5, 2), (7, 1.5)])
def test_quick_voters_back_off_until_a_slow_one_has_promised(seed, voters, sync_s):
    """Only a bare majority is left, so no election ends without the slow voter."""
    cluster = Cluster(seed, *[1] * voters)
    cluster.form()
    del cluster.voters[cluster.having(Leader)[0]]
    for voter in list(cluster.voters)[voters // 2 + 1 :]:
        del cluster.voters[voter]
    cluster.voters[max(cluster.voters)].sync_ticks = sync_s * SECOND
    assert cluster.elect() <= 16 * sync_s * SECOND


@pytest.mark.parametrize("seed", range(3))
def test_a_stall_does_not_delay_the_election_after_the_next(seed):
    """The disks return after 20 s, and the best candidate dies before it has its promises."""
    cluster = Cluster(seed, 1, 1, 1, 1, 1)
    cluster.form()
    del cluster.voters[cluster.having(Leader)[0]]
    for voter in cluster.voters.values():
        voter.sync_ticks = STALLED
    cluster.run(20 * SECOND)
    for voter in cluster.voters.values():
        voter.sync_ticks = 1
    cluster.ticks_until(lambda: len(cluster.having(Candidate)) == 1)
    (best,) = cluster.having(Candidate)
    del cluster.voters[best]
    assert cluster.elect() <= SECOND, "the quick promise has not ended the wait"


def stalled_without_leader(seed):
    """All three disks have stalled for 12 s, and the leader has paused meanwhile."""
    cluster = Cluster(seed, 1, 1, 1)
    cluster.form()
    for voter in cluster.voters.values():
        voter.sync_ticks = STALLED
    (leader,) = cluster.having(Leader)
    paused = cluster.voters.pop(leader)
    cluster.run(2 * SECOND)
    cluster.voters[leader] = paused
    cluster.run(10 * SECOND)
    assert not cluster.having(Leader)
    return cluster


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("sync_ticks", [1, 40])
@pytest.mark.parametrize("returning", list(permutations((1, 2, 3), 2)))
def test_a_majority_elects_soon_after_a_stall_of_all(seed, sync_ticks, returning):
    cluster = stalled_without_leader(seed)
    for voter in returning:
        cluster.run(SECOND)
        cluster.voters[voter].sync_ticks = sync_ticks
    assert cluster.elect() <= 4 * SECOND + 7 * sync_ticks


@pytest.mark.parametrize(("later_ticks", "wait_s"), [(8 * SECOND, 24), (1, 13), (STALLED, 24)])
def test_tests_of_the_disk_shorten_the_wait_and_never_lengthen_it(later_ticks, wait_s):
    """A follower needs 8 s for its promise, and the candidate dies. 10 s on, the disk changes."""
    cluster = Cluster(0, 1, 1, 1)
    cluster.form()
    del cluster.voters[cluster.having(Leader)[0]]
    cluster.ticks_until(lambda: cluster.having(Candidate))
    (candidate,) = cluster.having(Candidate)
    (follower,) = (voter for at, voter in cluster.voters.items() if at != candidate)
    follower.sync_ticks = 8 * SECOND
    cluster.run(2)
    del cluster.voters[candidate]
    cluster.run(18 * SECOND)
    assert not cluster.having(Polling)
    follower.sync_ticks = later_ticks
    assert cluster.ticks_until(lambda: cluster.having(Polling)) <= (wait_s - 10) * SECOND


@pytest.mark.parametrize(("sync_ticks", "is_slow"), [(5, False), (20, True), (STALLED, True)])
def test_a_leader_knows_a_slow_follower_although_the_others_commit(sync_ticks, is_slow):
    cluster = Cluster(0, 1, 1, 1)
    cluster.form()
    (leader,) = cluster.having(Leader)
    gate, follower = cluster.voters[leader].gate, leader % 3 + 1
    cluster.voters[follower].sync_ticks = sync_ticks
    for _ in range(SECOND):
        cluster.tick((leader, Propose((encode_value(Value(Kind.NOOP, gate.state.leader)),))))
    assert gate.sender.slow_voters(gate.state.tick) == [follower] * is_slow
    cluster.voters[follower].sync_ticks = 1
    cluster.run(3 * SECOND)
    assert gate.sender.slow_voters(gate.state.tick) == []


def test_a_vote_that_waits_behind_another_write_counts_as_waiting():
    """An engine makes one write at a time. If it stood again and again meanwhile, its ever higher
    ballots would refuse each candidate whose disk is slow."""
    cluster = Cluster(0, 1, 1, 1)
    cluster.form()
    (leader,) = cluster.having(Leader)
    stalled = cluster.voters[leader % 3 + 1]
    stalled.sync_ticks = STALLED
    cluster.ticks_until(lambda: stalled.gate.oldest_write)  # of the first commit, without a vote
    stalled.gate.write = lambda _store: False
    cluster.voters[(leader + 1) % 3 + 1].sync_ticks = STALLED
    del cluster.voters[leader]
    cluster.run(3 * SECOND)
    promised = stalled.gate.state.promised
    cluster.run(10 * SECOND)
    assert stalled.gate.state.promised == promised
