"""R12: elections among gates whose disks take seconds for a sync. A tick is 20 ms."""

from collections import deque

import pytest

from trex_paxos.core.paxos.state import Candidate, Config, Leader, Receive, Tick, first_state
from trex_paxos.core.paxos.vote_gate import VoteGate

SECOND = 50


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

    def tick(self):
        events = deque((each, Tick()) for each in self.voters)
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


@pytest.mark.parametrize("seed", range(3))
def test_a_stall_does_not_delay_the_election_after_the_next(seed):
    """The disks return after 20 s, and the best candidate dies before it has its promises."""
    cluster = Cluster(seed, 1, 1, 1, 1, 1)
    cluster.form()
    del cluster.voters[cluster.having(Leader)[0]]
    for voter in cluster.voters.values():
        voter.sync_ticks = 10**9
    for _ in range(20 * SECOND):
        cluster.tick()
    for voter in cluster.voters.values():
        voter.sync_ticks = 1
    cluster.ticks_until(lambda: len(cluster.having(Candidate)) == 1)
    (best,) = cluster.having(Candidate)
    del cluster.voters[best]
    assert cluster.elect() <= 2 * SECOND
