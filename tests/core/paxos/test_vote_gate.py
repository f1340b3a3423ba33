"""The rule "step, check, store, and only then vote": with the algorithm, and with any effects."""

from itertools import product

import pytest
from msgspec.structs import replace

from tests.simulator.table import CLUSTER_ID, begin, of
from trex_paxos.core.chain import FixedRun
from trex_paxos.core.paxos import vote_gate
from trex_paxos.core.paxos.invariants import InvariantViolation
from trex_paxos.core.paxos.state import (
    AcceptRecord,
    Catchup,
    Config,
    Effects,
    FixedRecord,
    LearnedRecord,
    Receive,
    Send,
    Tick,
    first_state,
)
from trex_paxos.core.paxos.vote_gate import FIXED_HELD_TICKS, ITEM_BYTES, HaltedError, VoteGate
from trex_paxos.core.wire.messages import (
    Accept,
    Accepted,
    Ballot,
    Heartbeat,
    HeartbeatAck,
    Prepare,
    Tip,
)

CONFIG = Config(1, (1, 2, 3), 101, 1)
START = first_state(CLUSTER_ID)
LOW, HIGH = Ballot(0, 1, 2), Ballot(0, 2, 2)
FIXED, LATER = FixedRecord(9, b""), FixedRecord(10, b"")
LEARNED = LearnedRecord(11, (b"value",), b"")
VOTE = Send(2, Accepted(LOW, 5, 5))


class Disk:
    def __init__(self):
        self.writes = []

    def store(self, records):
        if records:
            self.writes.append(records)
        return len(self.writes)


@pytest.fixture
def scripted(monkeypatch):
    """An algorithm whose event is its own outcome: a state and effects."""
    monkeypatch.setattr(vote_gate, "step", lambda _config, _state, outcome: outcome)
    monkeypatch.setattr(vote_gate, "check_step", lambda *_: None)


def test_an_accept_leaves_at_once_and_its_vote_after_the_write():
    table, disk = begin(), Disk()
    table.autosync = False
    table.propose(1, "a")
    (letter,) = filter(of(Accept, target=2), table.letters)
    gate, accept = VoteGate(table.seats[2].config, table.seats[2].state), letter.message
    effects = gate.step(Receive(1, letter.incarnation, letter.boot, accept))
    assert effects.records == effects.sends == ()
    assert gate.state.last_accepted == accept.first
    gate.write(disk.store)
    assert AcceptRecord in map(type, disk.writes[0])
    assert gate.release(0) == []
    assert gate.release(1) == [Send(1, Accepted(accept.ballot, accept.first, accept.first))]


def test_all_but_records_and_votes_is_given_out_at_once():
    table = begin()
    gate = VoteGate(table.seats[1].config, table.seats[1].state)
    after, effects = vote_gate.step(gate.config, gate.state, Tick())
    assert effects.sends
    assert (gate.step(Tick()), gate.state) == (effects, after)


@pytest.mark.usefixtures("scripted")
def test_commits_and_catch_ups_wait_for_no_disk():
    free = Effects(fixed=(FixedRun(1, b"", (b"a",), (b"",)),), catchups=(Catchup(2, 2),))
    assert (
        VoteGate(CONFIG, START).step((START, replace(free, records=(FIXED,), sends=(VOTE,))))
        == free
    )


def test_a_step_that_breaks_a_rule_has_no_effect(monkeypatch):
    promised = replace(START, promised=HIGH)
    gate = VoteGate(CONFIG, promised)
    monkeypatch.setattr(vote_gate, "step", lambda *_: (START, Effects((FIXED,), (VOTE,))))
    with pytest.raises(InvariantViolation):
        gate.step(Tick())
    assert (gate.state, gate.records, gate.votes) == (promised, [], [])


@pytest.mark.usefixtures("scripted")
def test_a_step_that_halts_has_no_effect():
    gate = VoteGate(CONFIG, START)
    with pytest.raises(HaltedError, match="rolled back"):
        gate.step((replace(START, halted="rolled back"), Effects((FIXED,), (VOTE,))))
    assert (gate.state, gate.records, gate.votes) == (START, [], [])


@pytest.mark.usefixtures("scripted")
def test_in_every_order_a_vote_leaves_once_and_after_all_earlier_records():
    for actions in product(("record", "vote", "write", "sync"), repeat=6):
        gate, disk, synced = VoteGate(CONFIG, START), Disk(), 0
        records, records_before, sent = [], {}, []
        for number, action in enumerate((*actions, "write", "sync", "sync")):
            if action == "record":
                records.append(FixedRecord(number, b""))
                gate.step((START, Effects(records=(records[-1],))))
            elif action == "vote":
                vote = Send(number, VOTE.message)
                records_before[vote] = len(records)
                gate.step((START, Effects(sends=(vote,))))
            elif action == "write":
                gate.write(disk.store)
            else:
                synced = min(synced + 1, len(disk.writes))
            durable = [record for write in disk.writes[:synced] for record in write]
            assert durable == records[: len(durable)], actions
            sent += gate.release(synced)
            assert all(records_before[vote] <= len(durable) for vote in sent), actions
            assert gate.oldest_write == (synced + 1 if synced < len(disk.writes) else 0), actions
        assert sent == list(records_before), actions


def meaning(votes):
    """What ``votes`` say, slot by slot."""
    for vote in votes:
        if isinstance(message := vote.message, Accepted):
            for slot in range(message.first, message.last + 1):
                yield vote.to, message.ballot, slot
        else:
            yield vote


@pytest.mark.usefixtures("scripted")
def test_merged_votes_say_the_same():
    ranges = ((1, 1), (2, 3), (3, 3), (4, 4))
    messages = [Accepted(ballot, *slots) for ballot in (LOW, HIGH) for slots in ranges]
    votes = [Send(to, message) for to in (2, 3) for message in (*messages, Prepare(LOW, 2))]
    for sends in product(votes, repeat=3):
        gate = VoteGate(CONFIG, START)
        gate.step((START, Effects(sends=sends)))
        assert list(meaning(gate.votes)) == list(meaning(sends))


@pytest.mark.usefixtures("scripted")
def test_adjacent_votes_become_one():
    gate = VoteGate(CONFIG, START)
    for slot in (5, 6, 7):
        gate.step((START, Effects(sends=(Send(2, Accepted(LOW, slot, slot)),))))
    assert gate.votes == [Send(2, Accepted(LOW, 5, 7))]


@pytest.mark.usefixtures("scripted")
def test_what_is_fixed_is_held_back_for_the_next_vote_and_not_for_ever():
    """Nothing else is: a voter that catches up writes what it learned at its next tick."""
    gate, held = VoteGate(CONFIG, START), FIXED_HELD_TICKS

    def write(tick, *records, votes=()):
        disk = Disk()
        gate.step((replace(START, tick=tick), Effects(records, votes)))
        gate.write(disk.store)
        return disk.writes

    assert held > 1
    assert write(0, FIXED) == write(held - 1, LATER) == []
    assert write(held) == [[FIXED, LATER]]  # since the first of them
    assert write(3 * held, FIXED) == write(3 * held, LEARNED) == []
    assert write(3 * held + 1) == [[FIXED, LEARNED]]
    assert write(4 * held, FIXED) == []
    assert write(4 * held, votes=(VOTE,)) == [[FIXED]]
    gate.hurry()
    assert write(5 * held, FIXED) == [[FIXED]]
    assert write(5 * held, LATER) == []


class Stalled:
    """Voter 2, whose disk has stalled, and whose bound is ``most`` bytes."""

    def __init__(self, most):
        table, self.disk = begin(), Disk()
        self.leader, seat = table.seats[1], table.seats[2]
        self.gate = VoteGate(seat.config, seat.state, unsynced_bytes_max=most)
        self.ballot, self.first = self.leader.state.role.ballot, seat.state.fixed + 1
        self.tip = Tip(seat.state.fixed, seat.state.chain, 1)

    def hear(self, message):
        config = self.leader.config
        effects = self.gate.step(Receive(1, config.incarnation, config.boot, message))
        self.gate.write(self.disk.store)
        return effects

    def accepts(self, offset, value=bytes(10_000)):
        """Whether the voter takes an Accept for that slot."""
        effects = self.hear(Accept(self.ballot, self.first + offset, (value,), self.tip))
        assert effects.sends == ()
        return self.gate.state.last_accepted >= self.first + offset


def test_a_voter_with_a_backlog_takes_no_values_and_answers_heartbeats():
    voter = Stalled(25_000)
    assert [voter.accepts(offset) for offset in range(5)] == [True, True, True, False, False]
    (send,) = voter.hear(Heartbeat(voter.ballot, 1, voter.tip, 0)).sends
    assert type(send.message) is HeartbeatAck and send.message.has_room
    assert voter.gate.release(0) == [] and voter.gate.has_backlog
    assert len(voter.gate.release(1)) == 1
    assert not voter.gate.has_backlog
    assert [voter.accepts(offset) for offset in (3, 4)] == [True, False]
    votes = [send.message.last - voter.first for send in voter.gate.release(99)]
    assert votes == [1, 2, 3], "each value that was taken gets its vote, and no other"


def test_a_shell_may_have_no_bound(monkeypatch):
    monkeypatch.setattr(vote_gate, "ITEM_BYTES", 1 << 40)
    voter = Stalled(None)
    assert voter.accepts(0) and voter.accepts(1)


def test_the_votes_for_repeated_accepts_are_bounded_too():
    voter = Stalled(10 * ITEM_BYTES)
    for _ in range(100):
        voter.accepts(0, b"small")
    assert len(voter.gate.release(1)) < 10


@pytest.mark.usefixtures("scripted")
def test_a_catch_up_waits_for_the_end_of_a_backlog():
    gate, disk = VoteGate(CONFIG, START, unsynced_bytes_max=1000), Disk()
    large = LearnedRecord(1, (bytes(1000),), b"")
    old, new = Catchup(2, 2), Catchup(3, 2)
    assert gate.step((START, Effects((large,), catchups=(old,)))).catchups == ()
    assert gate.step((START, Effects(catchups=(new,)))).catchups == ()
    gate.hurry()
    assert gate.write(disk.store) and not gate.write(disk.store)
    assert gate.step((START, Effects())).catchups == ()
    assert gate.oldest_write == 1, "a write without a vote can stall too"
    gate.release(1)
    assert gate.step((START, Effects())).catchups == (new,)
    assert gate.step((START, Effects())).catchups == ()
