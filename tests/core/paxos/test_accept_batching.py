"""Accept batching: followers that a commit does not need get the same values, later and merged."""

from __future__ import annotations

import itertools
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from trex_paxos.core.paxos.accept_batching import BUSY_S, AcceptBatcher
from trex_paxos.core.paxos.state import Flight
from trex_paxos.core.wire.messages import (
    RUN_BYTES_MAX,
    RUN_SLOTS_MAX,
    Accept,
    Ballot,
    Heartbeat,
    Tip,
)

BALLOT, NEXT = Ballot(0, 1, 1), Ballot(0, 2, 1)


def accept(slot, ballot=BALLOT, size=0):
    return Accept(ballot, slot, (str(slot).encode().ljust(size),), Tip(slot - 1, b"", 1))


class Busy:
    """Voter 1 leads; 2 and 3 have just decided slot 1."""

    def __init__(self):
        self.got = {voter: [] for voter in (2, 3, 4, 5)}
        self.spares = AcceptBatcher(lambda to, message: self.got[to].append(message))
        self.send(accept(1))
        self.decided(3)
        for each in self.got.values():
            each.clear()

    def decided(self, voter):
        role = SimpleNamespace(ballot=BALLOT, flights=(Flight(1, 1, (1, 2), 0),))
        self.spares.decided(role, voter)

    def send(self, message, to=(2, 3, 4, 5), now_s=0.0):
        for voter in to:
            self.spares.send(voter, message, now_s)


def test_spare_followers_get_one_accept_at_the_tick():
    busy = Busy()
    busy.send(accept(2))
    busy.send(accept(3))
    each = [accept(2), replace(accept(3), tip=accept(2).tip)]
    assert busy.got == {2: each, 3: each, 4: [], 5: []}
    busy.spares.flush()
    assert busy.got[4] == [Accept(BALLOT, 2, (b"2", b"3"), accept(3).tip)]
    assert busy.got[4][0] is busy.got[5][0], "it is sealed once"


def test_needed_followers_get_a_newer_tip_once_a_tick():
    busy = Busy()
    for slot in range(2, 8):
        if slot == 5:
            busy.spares.flush()
        busy.send(accept(slot))
    busy.send(accept(8, NEXT))
    assert [each.tip.fixed for each in busy.got[2]] == [1, 1, 1, 4, 4, 4, 7]
    assert busy.got[2][1] is busy.got[3][1], "it is sealed once"


def test_a_leader_is_busy_only_while_accepts_follow_each_other():
    busy = Busy()
    assert not busy.spares.is_busy(0.0), "a single write"
    busy.send(accept(2))
    assert busy.spares.is_busy(BUSY_S / 2)
    assert not busy.spares.is_busy(BUSY_S)
    busy.send(accept(3), now_s=BUSY_S)
    assert not busy.spares.is_busy(BUSY_S)


def test_nothing_is_held_after_a_pause_or_before_the_first_commit_of_a_ballot():
    busy, sent = Busy(), [accept(2), accept(3, NEXT), accept(4, NEXT)]
    for count, each in enumerate(sent, 1):
        busy.send(each, now_s=BUSY_S)
        assert busy.got[5] == sent[:count]


def test_a_follower_that_decides_a_commit_is_needed_from_then_on():
    busy = Busy()
    busy.send(accept(2))
    busy.decided(5)
    busy.send(accept(3))
    assert (busy.got[5][0].values, busy.got[3]) == ((b"2", b"3"), [accept(2)])


def test_a_heartbeat_does_not_overtake():
    busy, beat = Busy(), Heartbeat(BALLOT, 1, Tip(2, b"", 1), 0)
    busy.send(accept(2))
    busy.send(beat)
    assert busy.got[5] == [accept(2), beat]


@pytest.mark.parametrize("size", [1, RUN_BYTES_MAX // 100])
def test_a_merged_accept_fits_a_run(size):
    busy = Busy()
    for slot in range(2, 2 * RUN_SLOTS_MAX):
        busy.send(accept(slot, size=size))
    busy.spares.flush()
    assert 1 < max(len(each.values) for each in busy.got[5]) <= RUN_SLOTS_MAX
    assert max(sum(map(len, each.values)) for each in busy.got[5]) <= RUN_BYTES_MAX


def test_no_value_changes_its_slot_or_ballot_in_any_order_of_sends():
    def proposals(accepts):
        return [(a.ballot, *pair) for a in accepts for pair in enumerate(a.values, a.first)]

    steps = list(itertools.product((2, 3, 4), (BALLOT, NEXT), ((4,), (4, 5)), (3, 5)))
    for history in itertools.product(steps, repeat=3):
        busy, sent = Busy(), {4: [], 5: []}
        for slot, ballot, to, decider in history:
            busy.send(accept(slot, ballot), to)
            busy.decided(decider)
            for voter in to:
                sent[voter].append(accept(slot, ballot))
        busy.spares.flush()
        assert all(proposals(busy.got[each]) == proposals(sent[each]) for each in sent), history
