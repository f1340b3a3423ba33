"""Elections while a large value is on its way, and after a pause."""

from collections import defaultdict, deque

import pytest
from msgspec.structs import replace

from tests.core.engine.group import MIB, Group, serving
from tests.core.engine.test_network import downloading
from trex_paxos.core.engine.leading import STALL_TICKS
from trex_paxos.core.engine.node import ELECTION_TICKS_MAX, ELECTION_TICKS_MIN
from trex_paxos.core.engine.patience import Patience
from trex_paxos.core.paxos.state import CatchupState, Config, Run, State
from trex_paxos.core.paxos.vote_gate import VoteGate
from trex_paxos.core.wire.messages import NO_BALLOT, Accepted, Ballot, Heartbeat, Poll, Prepare

LARGE = b"a".ljust(1_000_000)
FAILOVER_TICKS = ELECTION_TICKS_MAX + 5


class SlowLinks(Group):
    """Each link keeps the order, and needs ``large_ticks`` for LARGE."""

    def __init__(self, large_ticks, count=3):
        self.links, self.now = defaultdict(deque), 0
        self.large_ticks = large_ticks
        super().__init__(count)
        for voter in self.founders:
            self.submit(voter, b"")
        self.result(1, self[1].hand_over(1))

    def _send(self, voter, to, data):
        link = self.links[voter, to]
        ticks = self.large_ticks * len(data) // len(LARGE)
        if link or ticks:
            link.append(((link[-1][0] if link else self.now) + ticks, data))
        else:
            super()._send(voter, to, data)

    def tick(self, count=1):
        for _ in range(count):
            self.now += 1
            for (voter, to), link in self.links.items():
                while link and link[0][0] <= self.now:
                    super()._send(voter, to, link.popleft()[1])
            super().tick()


def spread(group):
    """Let all voters accept LARGE without a commit, and restart them."""
    large_ticks, group.large_ticks = group.large_ticks, 0
    group.hold(Accepted)
    group[1].submit(LARGE)
    group.settle()
    group.hold()
    group.large_ticks = large_ticks
    for voter in group.founders:
        group.start(voter)


def lose_leader(group):
    """Stop the leader. Fails unless another one leads within the usual timeout."""
    group.paused = {group[1].leader}
    group.until(lambda: group[group.running[0]].leader in group.running, FAILOVER_TICKS)


def test_small_commands_succeed_after_a_large_one_that_takes_longer_than_the_timeout():
    group = SlowLinks(80)
    group.paused = {3}  # else the followers could elect a leader that lacks the value
    request = group[1].submit(LARGE)
    group.tick(250)
    group[1].give_up(request)
    group.submit(1, b"b")


@pytest.mark.parametrize("large_ticks", [120, STALL_TICKS + 2 * ELECTION_TICKS_MIN])
def test_a_large_value_is_committed_after_a_restart_of_all(large_ticks):
    group = SlowLinks(large_ticks)
    spread(group)
    group.until(lambda: group.machines[1].data == b"a", 5 * large_ticks)


def test_the_back_off_ends_with_the_first_commit():
    group = SlowLinks(120)
    spread(group)
    group.until(lambda: all(machine.data for machine in group.machines.values()))
    lose_leader(group)


@pytest.mark.parametrize(("size", "factor"), [(8191, 1), (8192, 2), (50_000, 8), (4 * MIB, 64)])
def test_the_size_limits_the_back_off_and_a_commit_ends_it_while_further_values_wait(size, factor):
    waiting = (Run(2, Ballot(0, 1, 2), (bytes(size),)),)
    usual = Config(1, (1, 2, 3), 1, 1)
    gate = VoteGate(usual, State(NO_BALLOT, 0, bytes(32), waiting, None))
    patience = Patience(gate)
    for number in range(1, 10):
        gate.state = replace(gate.state, promised=Ballot(0, number, 2))
        patience.tick()
    assert gate.config.election_ticks_min == factor * usual.election_ticks_min
    gate.state = replace(gate.state, fixed=1)
    patience.tick()
    assert gate.config == usual


@pytest.mark.parametrize(
    ("slot", "goals", "factor"),
    [(100, (10, 11, 12, 13), 1), (2, (10,) * 4, 1), (100, (10,) * 4, 8), (1, (1,) * 4, 16)],
    ids=["the others commit", "its value is committed", "nobody commits", "it only asks"],
)
def test_an_engine_that_downloads_backs_off_only_while_the_cluster_is_stuck(slot, goals, factor):
    usual = Config(1, (1, 2, 3), 1, 1)
    waiting = (Run(slot, Ballot(0, 1, 2), (LARGE,)),)
    gate = VoteGate(usual, State(NO_BALLOT, 0, bytes(32), waiting, None))
    patience = Patience(gate)
    for number, goal in enumerate(goals, 1):
        chase = CatchupState(2, 2, goal, 1, 1000)
        gate.state = replace(gate.state, promised=Ballot(0, number, 2), chase=chase)
        patience.tick()
    assert gate.config.election_ticks_min == factor * usual.election_ticks_min


def test_a_failover_that_needs_a_downloading_engine_is_quick():
    group = downloading()
    for voter in (2, 1, 2, 1):
        group.submit(voter, b"b".ljust(100_000))
        group.result(voter, group[voter].hand_over(voter))
        group.tick(5)
    assert group.machines[3].data == b""
    group.paused = {1}
    group.until(lambda: group[2].leader == 2, 2 * FAILOVER_TICKS)


def test_elections_without_large_values_leave_the_timeout_as_it_is():
    group = serving()
    group.hold(Accepted)
    group[1].submit(b"a")
    group.settle()
    group.hold(Accepted, Heartbeat)
    group.until(lambda: len({prepare.ballot for _, _, prepare in group.sent[Prepare]}) >= 4)
    group.hold(Accepted)
    group.tick(10)
    lose_leader(group)


def test_earlier_elections_of_an_idle_cluster_do_not_count():
    group = serving()
    for voter in (2, 3, 1):
        group.result(voter, group[voter].hand_over(voter))
    group.hold(Accepted)
    group[1].submit(LARGE)
    group.tick(2)
    lose_leader(group)


def test_followers_do_not_wait_for_a_leader_that_asks_for_votes():
    group = serving()
    group.paused = {2, 3}
    group.until(lambda: group[1].leader is None)
    group.hold(Poll)
    group.until(lambda: group.held)
    group.hold()
    group.paused = set()
    group.release()  # the pre-vote has waited in the followers' sockets
    assert group.answer(1, group[1].submit(b"a"), 10).result == b"1"
