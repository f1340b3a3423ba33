"""Every message during a change of voters: before, at and after the border between two eras, with
and without a seat, and from disks with and without a vote.

Each step is compared with the reference implementation, using the roles and journals of
``test_exhaustive``. Eras and windows are a few slots long. A random walk over whole clusters also
compares states that no test lists.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator

import msgspec
import pytest

from tests.core.paxos import test_exhaustive as table
from tests.core.paxos.test_exhaustive import (
    BEFORE,
    CHAIN,
    FIXED,
    GENESIS,
    IN_FLIGHT,
    ME,
    OLDER,
    OWN,
    TICK,
    Product,
    RoleCase,
    candidate,
    chain_of,
    era,
    flight,
    leader,
    part,
    state,
    value,
)
from trex_paxos.core import eras as rules
from trex_paxos.core.eras import era_value
from trex_paxos.core.paxos import algorithm
from trex_paxos.core.paxos import state as st
from trex_paxos.core.wire import messages as m
from trex_paxos.core.wire.messages import Ballot, EraChange, Eras, Kind, Pairs, Seat, Tip, Value

NOW = table.ERAS.now
SITUATIONS = {
    "two more vote": Eras(era(1, 6, 2, 1, 2, 3, 4, 5)),
    "the next begins in two slots": Eras(NOW, era(2, 13, 9, 1, 2, 4)),
    "the next begins in three slots": Eras(NOW, era(2, 14, 10, 2, 3, 4)),
    "the next slot is the last": Eras(NOW, era(2, 12, 8, 1, 2, 3, 4, 5)),
    "... for me": Eras(NOW, era(2, 12, 8, 1, 3, 4)),
    "... for my disk": Eras(NOW, era(2, 14, 10, 1, 2, 3, v2=777)),
    "no seat": Eras(era(1, 6, 2, 1, 3, 4)),
    "no seat yet": Eras(era(1, 6, 2, 1, 3, 4), era(2, 12, 8, 1, 2, 4)),
    "another disk has the seat": Eras(era(1, 6, 2, 1, 2, 3, v2=777)),
    "another disk of 3 has the seat": Eras(era(1, 6, 2, 1, 2, 3, v3=777)),
    "alone": Eras(era(1, 6, 2, 2)),
}
"""At a voter that has fixed slot 10, in era 1."""

ROLES: tuple[RoleCase, ...] = (
    *table.FOLLOWERS[:2],
    table.FOLLOWERS[5],
    table.FOLLOWERS[6],
    *table.CANDIDATES[:3],
    *table.LEADERS,
    (
        "leader, the rest of its plan left alone",
        leader(flight(11, 12, 1), barrier=16),
        {"leader": OWN},
        (*IN_FLIGHT[:2], (14, BEFORE, "z")),
    ),
)


@pytest.fixture(autouse=True)
def short_eras(monkeypatch):
    monkeypatch.setattr(rules, "ERA_SLOTS", 4)
    monkeypatch.setattr(algorithm, "WINDOW_SLOTS_MAX", 3)


def worlds() -> Iterator[st.State]:
    """Each situation with each role that one may have in it, and what may be held there."""
    for eras, role in itertools.product(SITUATIONS.values(), ROLES):
        if isinstance(role[1], st.Candidate | st.Leader) and not eras.now.has(ME, 100 + ME):
            continue
        for journal in ((), ((11, OWN, "p"), (12, OWN, "q")), ((11, BEFORE, "a"),)):
            before = state(role, OWN, journal, eras=eras)
            border = eras.coming.first if eras.coming else 99
            if before.last_accepted < border:
                yield before
            if role[3] is not None:
                break  # it has a journal of its own


def heard(voter: int) -> tuple[Ballot, ...]:
    """Ballots of the era before, of this one and of the next."""
    return Ballot(0, 9, voter), Ballot(1, 4, voter), Ballot(1, 6, voter), Ballot(2, 1, voter)


def messages(before: st.State, sender: int) -> Iterator[m.PeerMessage]:
    held = st.contiguous(before.accepted, 11, 12)
    tips = [Tip(10, CHAIN, 11), Tip(13, b"\3" * 32, 11)]
    tips += [Tip(FIXED + n, chain_of(held[:n]), 11) for n in range(1, len(held) + 1)]
    for ballot in heard(sender):
        yield from (m.Prepare(ballot, first) for first in (11, 12, 14))
        yield from (m.Heartbeat(ballot, 3, tip, 0) for tip in tips)
        yield from (
            m.Accept(ballot, first, (value("n"),), tip) for tip in tips for first in (11, 12)
        )
        yield m.HandOver(ballot)
        yield from (m.Refused(OWN, ballot, fixed) for fixed in (10, 13))
        yield from (m.PollAnswer(90, False, ballot, fixed) for fixed in (10, 13))
    yield m.Poll(90, 10)
    for pairs in ((), (Pairs(11, 12, BEFORE),), (Pairs(11, 11, OLDER), Pairs(13, 16, BEFORE))):
        yield m.Promise(OWN, 11, 0, pairs)
    yield from (m.Accepted(OWN, 11, last) for last in (11, 12, 13))
    yield from (m.HeartbeatAck(OWN, 7, fixed, 16, True, True) for fixed in (10, 11))
    yield m.Fetched(OWN, 11, BEFORE, (value("a"), value("b")))
    yield m.ChainReport(1024, CHAIN)
    yield m.StaleJournal(2, 5, 777)


def test_messages_where_voters_change():
    product = Product()
    for before in worlds():
        for sender in (1, 3, 4):
            for message in messages(before, sender):
                after, effects = product.receive(before, sender, message)
                votes = [s for s in effects.sends if isinstance(s.message, m.Promise | m.Accepted)]
                eras = after.eras
                assert eras is not None
                assert not votes or eras.now.has(ME, 102) or after.fixed > before.fixed
    product.report(
        "Border",
        35_000,
        "Leader->Candidate",
        "Leader->Follower",
        "Candidate->Leader",
        "Refused",
        "Promise",
        "Accepted",
        "HeartbeatAck",
        "chase",
        "nothing",
    )


def test_a_vote_of_another_disk_counts_nowhere():
    """The same message from the disk that has the seat and from another of the same voter."""
    product = Product()
    for before, sender in itertools.product(worlds(), (1, 3, 4)):
        for message in table.EVERY_MESSAGE:
            disk = 100 + sender if before.eras.now.has(sender, 777) else 777
            after, effects = product.play(before, st.Receive(sender, disk, 4, message))
            coming = before.eras.coming
            if coming is None or not coming.has(sender, disk):
                assert after is before and effects == st.Effects()
    product.report("Disks", 6_000, "nothing")


def a_change(after: int, *seats: Seat) -> bytes:
    return era_value(EraChange(after, seats), Value(Kind.COMMAND, BEFORE))


def test_other_events_where_voters_change():
    """Time, proposals and what is learned: values that change the voters are among them."""
    product = Product()
    a, other = value("a"), a_change(2, *era(0, 0, 0, 2, 4).seats)
    without_me = a_change(2, *era(0, 0, 0, 1, 4).seats)
    moved = a_change(2, *(Seat(s.id, s.incarnation, b"", "10.0.0.9") for s in NOW.seats))
    logs = [(a,), (a,) * 4, (other, a, a), (other, a, a, a), (without_me,) + (a,) * 5, (moved, a)]
    logs += [(other, a, a, a, a_change(11, *NOW.seats)), (other, without_me)]
    for before in worlds():
        held = st.contiguous(before.accepted, 11, 13)
        for event in (
            st.Tick(),
            st.Beat(),
            st.StartHandOver(4),
            st.StartHandOver(0),
            st.DiskRoom(False),
            st.Ended(before.leader.voter),
            *(st.Propose((a,) * count) for count in (1, 2, 3, 4)),
            st.Propose((other,)),
            *(
                st.Install(12, CHAIN, GENESIS, eras)
                for eras in SITUATIONS.values()
                if eras.coming is None or eras.coming.first > 13
            ),
        ):
            product.play(before, event)
        product.play(msgspec.structs.replace(before, deadline=TICK), st.Tick())
        own = held if isinstance(before.role, st.Leader) else ()
        for log in logs:
            product.play(before, st.Learn(1, 11, CHAIN, (*own, *log[len(own) :]), 12))
    product.report(
        "Border, other events",
        4_500,
        "Leader->Candidate",
        "Leader->Follower",
        "Candidate->Follower",
        "Follower->Polling",
        "Catchup",
        "LearnedRecord",
        "AcceptRecord",
    )


@pytest.mark.parametrize("promised_at", [BEFORE, OLDER])
def test_a_plan_longer_than_the_window(promised_at):
    """What is recovered above it is left alone, and nothing is proposed over it."""
    product = Product()
    for last, held, fetched in itertools.product(range(11, 19), range(5), range(5)):
        named = (11, last, promised_at)
        values = tuple(value(f"v{slot}") for slot in range(11, last + 1))
        role = candidate(
            part(1, named),
            plan=(named,) if fetched else None,
            fetched=(st.Run(11, promised_at, values[:fetched]),) if fetched else (),
        )
        journal = tuple((slot, promised_at, f"v{slot}") for slot in range(11, 11 + held))
        before = state(("plan", role, {}, None), OWN, journal)
        for message in (
            m.Promise(OWN, 11, 0, ()),
            m.Promise(OWN, 11, 0, (Pairs(12, 15, BEFORE),)),
            m.Fetched(OWN, 11, promised_at, values),
        ):
            after, _ = product.receive(before, 3, message)
            if isinstance(after.role, st.Leader):
                assert after.role.next_slot <= FIXED + 4
                assert after.role.barrier >= last
                assert algorithm.window_left(after)[0] == max(0, 13 - after.role.barrier)
    product.report("Cut plans", 600, "Candidate->Leader", "Fetch")


class Walk:
    """A cluster in which anything may happen next, each step of it taken by both. Voters 1 to 3
    form it, 4 and 5 wait; ``formatted`` gives a voter a new disk."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.product = Product()
        self.disks = {voter: 100 + voter for voter in range(1, 6)}
        self.boots = dict.fromkeys(self.disks, 1)
        self.states = {voter: st.first_state(b"w" * 16) for voter in self.disks}
        self.letters: list[tuple[int, int, int, int, m.PeerMessage]] = []
        self.log: list[tuple[bytes, bytes]] = []
        self.eras = 0

    def take(self, voter: int, event: st.Event) -> None:
        members = (1, 2, 3) if voter < 4 else (1, 2, 3, voter)
        self.product.config = st.Config(voter, members, self.disks[voter], self.boots[voter])
        after, effects = self.product.play(self.states[voter], event)
        assert not after.halted
        self.states[voter] = after
        for run in effects.fixed:
            for slot, pair in enumerate(zip(run.values, run.chains, strict=True), run.first):
                if slot > len(self.log):
                    self.log.append(pair)
                assert self.log[slot - 1] == pair, f"agreement in slot {slot}"
        if after.eras is not None:
            self.eras = max(self.eras, after.eras.now.number)
        for send in effects.sends:
            here = (voter, self.disks[voter], self.boots[voter], send.to, send.message)
            if send.to == voter:
                self.take(voter, st.Receive(*here[:3], send.message))
            else:
                self.letters.append(here)

    def change(self, eras: Eras) -> bytes:
        voters = sorted(self.rng.sample(range(1, 6), self.rng.choice((1, 2, 3, 3, 4))))
        return a_change(eras.now.slot, *(Seat(voter, self.disks[voter]) for voter in voters))

    def go_on(self) -> None:
        """A letter arrives, perhaps not for the last time; or time passes; or somebody asks."""
        rng = self.rng
        voter = rng.randint(1, 5)
        state = self.states[voter]
        match rng.randrange(20):
            case 0:
                self.take(voter, st.Tick())
            case 1:
                due = msgspec.structs.replace(state, deadline=min(state.deadline, state.tick) or 1)
                self.states[voter] = due
                self.take(voter, st.Tick())
            case 2 if len(self.log) > state.fixed:
                last = rng.randint(state.fixed + 1, min(len(self.log), state.fixed + 4))
                values = tuple(value for value, _ in self.log[state.fixed : last])
                told = st.Learn(1, state.fixed + 1, state.chain, values, len(self.log))
                self.take(voter, told)
            case 3 | 4 if isinstance(state.role, st.Leader) and state.eras is not None:
                self.take(voter, st.Propose((rng.choice((value("a"), self.change(state.eras))),)))
            case 5 if rng.random() < 0.1:
                self.boots[voter] += 1
                self.states[voter] = msgspec.structs.replace(
                    st.first_state(b"w" * 16),
                    promised=state.promised,
                    fixed=state.fixed,
                    chain=state.chain,
                    accepted=state.accepted,
                    genesis=state.genesis,
                    eras=state.eras,
                )
            case _ if self.letters:
                number = rng.randrange(max(0, len(self.letters) - 12), len(self.letters))
                sender, disk, boot, to, message = self.letters[number]
                if rng.random() < 0.9:
                    del self.letters[number]
                self.take(to, st.Receive(sender, disk, boot, message))


def test_a_walk_over_many_borders():
    """Whatever happens, both take each step alike, and no slot is fixed twice."""
    eras = slots = steps = 0
    for seed in range(600 if table.WIDE else 60):
        walk = Walk(seed)
        for _ in range(1500):
            if len(walk.log) > 14:
                break  # the twin looks no further than HORIZON slots
            walk.go_on()
        eras += walk.eras
        slots += len(walk.log)
        steps += walk.product.cases
    print(f"\nWalk: {steps:,} steps, {slots} slots, {eras} borders", end="")
    assert eras > 60
