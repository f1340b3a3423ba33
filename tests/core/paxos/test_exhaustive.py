"""Every message against every role, in all combinations of the conditions that affect the result.

Each test covers one message or event. Its dimensions are: the ballot relative to the promise (era,
round, voter), the slot relative to ``fixed`` and ``first_slot``, the sender, the incarnation and
boot, the journal's content, the kind of value, and the quorum system. Each case is one ``step``,
with the invariants checked. Every field of the state and every effect is compared with the
reference implementation (``tests/core/twin.py``). Each test also lists effects that its cases must
produce, so that it cannot pass vacuously.

``TREX_WIDE=1`` runs several times as many cases (``just soak``). ``pytest -s`` prints their number.
"""

from __future__ import annotations

import itertools
import os
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Any

import msgspec
import pytest

from tests.core.twin import Quorum, chain_over, differences, majority
from trex_paxos.core.paxos import state as st
from trex_paxos.core.paxos.state import (
    Ack,
    Candidate,
    Config,
    Flight,
    Follower,
    Leader,
    Part,
    Polling,
    Run,
)
from trex_paxos.core.wire import messages as m
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    Ballot,
    Era,
    Eras,
    Genesis,
    Kind,
    Pairs,
    Seat,
    Tip,
    Value,
    encode_value,
)

pytestmark = pytest.mark.computes

WIDE = os.environ.get("TREX_WIDE", "") == "1"
"""The larger products."""

ME = 2
VOTERS = (1, 2, 3)
FIXED = 10
TICK = 100
CHAIN = bytes(range(32))
GENESIS = Genesis(VOTERS, (101, 102, 103))


def era(number: int, first: int, slot: int, *voters: int, **disks: int) -> Era:
    """Voter n has disk 100 + n, or the one that ``disks`` names: ``v3=777``."""
    return Era(number, first, slot, tuple(Seat(v, disks.get(f"v{v}", 100 + v)) for v in voters))


ERAS = Eras(era(1, 6, 2, *VOTERS))
"""The ballots below are of era 1, so those of eras 0 and 2 are of voters that were and may be."""
OWN = Ballot(1, 5, ME)
"""What who stands or leads has promised. Round 5 of era 1: there is room below and above."""
THEIRS = Ballot(1, 5, 3)
"""What another follows: of the same round, so that the voter decides which is higher."""
BEFORE = Ballot(1, 4, 3)
"""An older leader's."""
OLDER = Ballot(0, 9, 1)
"""One of an older era, with a higher round."""
OTHERS = (Ballot(1, 4, ME), Ballot(1, 6, ME), Ballot(0, 5, ME), Ballot(1, 5, 1))
"""Not ``OWN``: its round below and above, another era, another voter's."""

MAJORITY = majority(1, 2, 3)
QUORUMS = (
    MAJORITY,
    Quorum("heavy one", ((1, 2), (2, 1), (3, 1)), 3, 2),
    Quorum("heavy self", ((1, 1), (2, 3), (3, 1)), 3, 3),
    Quorum("read one, write all", ((1, 1), (2, 1), (3, 1)), 1, 3),
    Quorum("read all, write one", ((1, 1), (2, 1), (3, 1)), 3, 1),
    Quorum("one weighs nothing", ((1, 1), (2, 1), (3, 0)), 2, 1),
)


def some(narrow: Iterable[Any], wide: Iterable[Any]) -> tuple[Any, ...]:
    """A dimension: what matters, and with TREX_WIDE also the rest."""
    return (*narrow, *wide) if WIDE else tuple(narrow)


# --- values, journals -----------------------------------------------------------------------


def value(name: str, kind: int = Kind.COMMAND) -> bytes:
    if kind == Kind.GENESIS:
        return encode_value(Value(kind, OLDER, command=msgspec.msgpack.encode(GENESIS)))
    return encode_value(Value(kind, OLDER, command=name.encode()))


def chain_of(values: Iterable[bytes], before: bytes = CHAIN, fixed: int = FIXED) -> bytes:
    for slot, each in enumerate(values, fixed + 1):
        before = chain_over(before, slot, each)
    return before


Journal = tuple[tuple[int, Ballot, str], ...]
"""(slot, ballot, name of the value) above ``fixed``."""


def journals(promised: Ballot) -> dict[str, Journal]:
    """What may be held above ``fixed``; nothing above the promise."""
    held: dict[str, Journal] = {
        "empty": (),
        "same": ((11, promised, "a"),),
        "lower": ((11, BEFORE, "a"),),
        "two": ((11, promised, "a"), (12, promised, "b")),
        "mixed": ((11, BEFORE, "a"), (12, OLDER, "b"), (13, BEFORE, "c")),
        "hole": ((12, BEFORE, "b"),),
    }
    if WIDE:
        held["hole, same"] = ((12, promised, "b"), (13, promised, "c"))
        held["lower, same"] = ((11, OLDER, "a"), (12, promised, "b"))
        held["other value"] = ((11, BEFORE, "z"), (12, BEFORE, "b"))
    return held


def runs(journal: Journal, fixed: int = FIXED) -> tuple[Run, ...]:
    """Runs as long as one ballot goes on."""
    out: list[Run] = []
    for slot, ballot, name in journal:
        first = slot + fixed - FIXED
        if out and out[-1].ballot == ballot and out[-1].last == first - 1:
            out[-1] = Run(out[-1].first, ballot, (*out[-1].values, value(name)))
        else:
            out.append(Run(first, ballot, (value(name),)))
    return tuple(out)


# --- roles ----------------------------------------------------------------------------------


def part(voter: int, *named: tuple[int, int, Ballot], first: int = 11, last: int = 0) -> Part:
    return Part(voter, 100 + voter, ((first, last),), named)


def candidate(*parts: Part, fixed: int = FIXED, **fields: Any) -> Candidate:
    given: dict[str, Any] = {
        "ballot": OWN,
        "first": fixed + 1,
        "since_tick": 92,
        "parts": parts,
        "silent": (),
        "plan": None,
        "fetched": (),
        "fetch_tick": 92,
    }
    return Candidate(**{**given, **fields})


def leader(*flights: Flight, fixed: int = FIXED, **fields: Any) -> Leader:
    given: dict[str, Any] = {
        "ballot": OWN,
        "first": fixed + 1,
        "next_slot": flights[-1].last + 1 if flights else fixed + 1,
        "counted": fixed + 1,
        "flights": flights,
        "beat": 7,
        "beat_ticks": ((5, 93), (6, 95), (7, 98)),
        "acks": (Ack(1, 5, 10, 10, True, 92), Ack(3, 4, 9, 9, True, 88)),
        "beat_acked": 5,
        "quorum_tick": 93,
        "since_tick": 50,
        "announced": fixed,
        "handover": None,
    }
    return Leader(**{**given, **fields})


def flight(first: int, last: int, *votes: int) -> Flight:
    return Flight(first, last, votes, 10)


RoleCase = tuple[str, st.Role, dict[str, Any], Journal | None]
"""Name, role, other fields of the state, and the journal it needs (None: any)."""

IN_FLIGHT: Journal = ((11, OWN, "p"), (12, OWN, "q"), (13, OWN, "r"))

FOLLOWERS: tuple[RoleCase, ...] = (
    ("follower", Follower(), {}, None),
    ("follower, heard", Follower(), {"leader": Ballot(1, 5, 1), "heard_tick": 97}, None),
    ("follower, silence", Follower(), {"leader": BEFORE, "heard_tick": 75, "attempt": 2}, None),
    (
        "catching up",
        Follower(),
        {"chase": st.CatchupState(3, 3, 12, 1, 500), "leader": BEFORE, "heard_tick": 76},
        None,
    ),
    ("polling", Polling(90, ((2, False),), BEFORE), {"attempt": 1}, None),
    ("polling, answered", Polling(90, ((1, True), (2, False)), Ballot(2, 1, 1)), {}, None),
    ("no room", Follower(), {"has_room": False}, None),
    ("no room, polling", Polling(90, ((2, False),), BEFORE), {"has_room": False}, None),
)
CANDIDATES: tuple[RoleCase, ...] = (
    ("candidate", candidate(), {}, None),
    ("candidate, one promise", candidate(part(1, (11, 11, BEFORE))), {"attempt": 1}, None),
    (
        "candidate, lacks a value",
        candidate(part(1, (11, 12, BEFORE)), part(3), plan=((11, 12, BEFORE),)),
        {"chase": st.CatchupState(0, 1, 12, 0, 102)},
        ((12, OLDER, "b"),),
    ),
    ("candidate, silent holder", candidate(part(3), silent=(1,)), {}, None),
)
LEADERS: tuple[RoleCase, ...] = (
    ("leader", leader(), {"leader": OWN}, ()),
    (
        "leader, in flight",
        leader(flight(11, 12, 1), flight(13, 13, 2)),
        {"leader": OWN},
        IN_FLIGHT,
    ),
    (
        "leader, vote open above",
        leader(flight(11, 11), flight(12, 13, 1, 3), quorum_tick=99, since_tick=98),
        {"leader": OWN},
        (*IN_FLIGHT, (15, BEFORE, "z")),
    ),
    (
        "draining",
        leader(flight(11, 11, 2), handover=(3, 120)),
        {"leader": OWN},
        IN_FLIGHT[:1],
    ),
    (
        "drained",
        leader(handover=(1, 120), announced=9, quorum_tick=95),
        {"leader": OWN, "chase": st.CatchupState(1, 1, 11, 1, 300)},
        (),
    ),
    ("leader without room", leader(flight(11, 11)), {"has_room": False}, IN_FLIGHT[:1]),
    ("leader, only commits", leader(quorum_tick=60, commit_tick=99), {"leader": OWN}, ()),
    ("leader, new", leader(since_tick=96, quorum_tick=96), {}, ((12, BEFORE, "b"),)),
)
ROLES = (*FOLLOWERS, *CANDIDATES, *LEADERS)


def state(role: RoleCase, promised: Ballot = OWN, journal: Journal = (), **fields: Any) -> st.State:
    _, its, more, needed = role
    held = journal if needed is None else needed
    given: dict[str, Any] = {
        "promised": OWN if isinstance(its, Candidate | Leader) else promised,
        "fixed": FIXED,
        "chain": CHAIN,
        "accepted": runs(held, fields.get("fixed", FIXED)),
        "genesis": GENESIS,
        "eras": ERAS,
        "role": its,
        "tick": TICK,
        "deadline": 130,
        "boots": ((1, 101, 4), (3, 103, 4)),
    }
    return st.State(**{**given, **more, **fields})


def worlds(
    roles: Iterable[RoleCase] = ROLES, promises: Iterable[Ballot] = ()
) -> Iterator[st.State]:
    """Each role with each journal it may have, and for who may have promised anybody, each of
    ``promises``."""
    everybody = tuple(promises) or some([THEIRS], [OWN, Ballot(1, 5, 1)])
    for role in roles:
        bound = isinstance(role[1], Candidate | Leader)
        for promised in (OWN,) if bound else everybody:
            for journal in journals(promised).values() if role[3] is None else (role[3],):
                yield state(role, promised, journal)


def ballots(promised: Ballot, voter: int) -> tuple[Ballot, ...]:
    """One of each relation to the promise, all of ``voter``: era below and above whatever the
    round, round below, equal (the voter decides then), and above."""
    era, round_ = promised.era, promised.round
    relations = some(
        [(era - 1, round_ + 4), (era, round_ - 1), (era, round_), (era, round_ + 1), (era + 1, 1)],
        [(era - 1, round_), (era + 1, round_), (era, round_ + 50)],
    )
    return tuple(Ballot(e, r, voter) for e, r in relations)


# --- the run --------------------------------------------------------------------------------


class Product:
    """Plays cases and keeps count: of the cases, and of what followed."""

    def __init__(self, quorum: Quorum = MAJORITY, voters: tuple[int, ...] = VOTERS) -> None:
        self.seen: Counter[str] = Counter()
        self.cases = 0
        self.use(quorum, voters)

    def use(self, quorum: Quorum, voters: tuple[int, ...] = VOTERS) -> None:
        self.quorum = quorum
        me = ME if ME in voters else voters[0]
        self.config = Config(me, voters, 100 + me, 4, quorum=quorum.product())

    def play(self, before: st.State, event: st.Event) -> tuple[st.State, st.Effects]:
        self.cases += 1
        wrong, after, effects = differences(self.config, self.quorum, before, event)
        if wrong:
            text = "\n".join(wrong)
            pytest.fail(f"{self.quorum.name}\nbefore {before}\nevent {event}\n{text}")
        seen = self.seen
        kinds = {type(record).__name__ for record in (*effects.records, *effects.catchups)}
        kinds |= {type(send.message).__name__ for send in effects.sends}
        kinds.add(type(after.role).__name__)
        if type(after.role) is not type(before.role):
            kinds.add(f"{type(before.role).__name__}->{type(after.role).__name__}")
        if effects.fixed:
            kinds.add("fixed")
        if after.halted:
            kinds.add("halted")
        if after.chase != before.chase:
            kinds.add("chase")
        if after is before:
            kinds.add("nothing")
        seen.update(kinds)
        return after, effects

    def receive(
        self, before: st.State, sender: int, message: m.PeerMessage
    ) -> tuple[st.State, st.Effects]:
        return self.play(before, st.Receive(sender, 100 + sender, 4, message))

    def report(self, name: str, at_least: int, *wanted: str) -> None:
        print(f"\n{name}: {self.cases:,} cases", end="")
        missing = [word for word in wanted if not self.seen[word]]
        assert not missing, f"no case of {missing}; seen {dict(self.seen)}"
        assert self.cases >= at_least, "the product has shrunk"


# --- who is heard (R10, E5) ---------------------------------------------------------------------

EVERY_MESSAGE: tuple[m.PeerMessage, ...] = (
    m.Poll(90, 10),
    m.PollAnswer(90, False, BEFORE, 10),
    m.Prepare(Ballot(1, 6, 3), 11),
    m.Promise(OWN, 11, 0, ()),
    m.Accept(Ballot(1, 6, 3), 11, (value("a"),), Tip(10, CHAIN, 11)),
    m.Accepted(OWN, 11, 13),
    m.Refused(OWN, Ballot(1, 7, 3), 12),
    m.Heartbeat(Ballot(1, 6, 3), 3, Tip(10, CHAIN, 11), 0),
    m.HeartbeatAck(OWN, 7, 11, 14, True),
    m.Fetch(Ballot(1, 5, 3), (Pairs(11, 11, BEFORE),)),
    m.Fetched(OWN, 11, BEFORE, (value("a"), value("b"))),
    m.HandOver(Ballot(1, 6, 3)),
    m.ChainReport(1024, CHAIN),
    m.StaleJournal(2, 5, 102),
)


def test_admission():
    """Strangers, disks without a seat and older boots: no message of theirs has any effect."""
    assert {type(each) for each in EVERY_MESSAGE} == set(m.PeerMessage.__args__)
    product = Product()
    for role, message, formed in itertools.product(ROLES, EVERY_MESSAGE, (True, False)):
        if not formed and role in LEADERS + CANDIDATES:
            continue  # their ballots are of era 1
        before = state(role, journal=((11, BEFORE, "a"),))
        if not formed:
            before = msgspec.structs.replace(before, genesis=None, eras=None)
        for sender, wrong, boot in itertools.product((1, 2, 3, 9), (0, 7), (0, 3, 4, 5)):
            event = st.Receive(sender, 100 + sender + wrong, boot, message)
            after, effects = product.play(before, event)
            strange = sender == 9 or (sender == ME and (wrong or boot != 4)) or (formed and wrong)
            if strange:
                assert after is before and effects == st.Effects()
            elif sender != ME and boot < 4 and not wrong:
                assert after is before
                assert [type(each.message) for each in effects.sends] == [m.StaleJournal]
                assert effects.sends[0].to == sender and not effects.records and not effects.fixed
    product.report("Admission", 12_000, "StaleJournal", "nothing", "halted")


def test_a_halted_voter_takes_nothing():
    product = Product()
    for role, message in itertools.product(ROLES, EVERY_MESSAGE):
        before = state(role, halted="stopped")
        for sender in VOTERS:
            after, effects = product.receive(before, sender, message)
            assert after is before and effects == st.Effects()
        events = (st.Tick(), st.Beat(), st.Propose((value("a"),)), st.StartHandOver(0))
        for event in (*events, *map(st.CatchupFailed, VOTERS)):
            after, effects = product.play(before, event)
            assert after is before and effects == st.Effects()
    product.report("Halted", 1_900, "nothing")


def test_fenced():
    product = Product()
    for before, sender, reason, expected, disk in itertools.product(
        worlds(), (1, 3), (0, 1, 2, 3), (0, 3, 4, 5, 102), (0, 102, 777)
    ):
        after, _ = product.receive(before, sender, m.StaleJournal(reason, expected, disk))
        assert bool(after.halted) == (reason == 2 and expected > 4 and disk == 102)
    product.report("StaleJournal", 8_000, "nothing", "halted")


# --- pre-vote (R9) --------------------------------------------------------------------------


def test_poll():
    product = Product()
    for before, sender, attempt, fixed in itertools.product(worlds(), VOTERS, (0, 90), (9, 10, 11)):
        _, effects = product.receive(before, sender, m.Poll(attempt, fixed))
        assert not effects.records, "a poll changes nothing durable"
    product.report("Poll", 1_300, "PollAnswer")


def test_poll_of_the_leader():
    product = Product()
    for leads, sender in itertools.product((1, 3), repeat=2):
        before = state(FOLLOWERS[0], BEFORE, leader=Ballot(1, 5, leads), heard_tick=TICK)
        _, effects = product.receive(before, sender, m.Poll(90, FIXED))
        assert [send.message.hears for send in effects.sends] == [sender != leads]


def test_poll_answer():
    product = Product()
    for quorum in QUORUMS:
        product.use(quorum)
        for before in worlds(ROLES if quorum is MAJORITY else FOLLOWERS[4:6]):
            for sender, attempt, hears, highest, fixed in itertools.product(
                (1, 3),
                (89, 90, 91),
                (True, False),
                (NO_BALLOT, Ballot(1, 5, 3), Ballot(1, 8, 1), Ballot(2, 1, 3), OLDER),
                (9, 10, 12),
            ):
                message = m.PollAnswer(attempt, hears, highest, fixed)
                after, effects = product.receive(before, sender, message)
                if any(isinstance(each.message, m.Prepare) for each in effects.sends):
                    assert after.promised > highest, "R1: above all heard of, whatever the era"
    product.report(
        "PollAnswer", 24_000, "Polling->Candidate", "Prepare", "PromiseRecord", "nothing", "chase"
    )


# --- phase 1 (R2, R3) -----------------------------------------------------------------------


def test_prepare():
    product = Product()
    for before in worlds(promises=(OWN, Ballot(1, 5, 1), THEIRS)):
        for voter in VOTERS:
            for ballot, first, mismatch in itertools.product(
                ballots(before.promised, voter), some((9, 10, 11, 12, 14), (1, 13)), (False, True)
            ):
                sender = voter % 3 + 1 if mismatch else voter
                after, effects = product.receive(before, sender, m.Prepare(ballot, first))
                promised = any(isinstance(each.message, m.Promise) for each in effects.sends)
                may = (
                    not mismatch
                    and ballot.era == ERAS.now.number
                    and ballot >= before.promised
                    and first > before.fixed
                )
                assert promised == may
                assert after.promised == (max(ballot, before.promised) if may else before.promised)
    every_other = tuple(
        Run(slot, (BEFORE, OLDER)[slot % 2], (value("a"),)) for slot in range(11, 111)
    )
    for first, top in itertools.product((9, 11, 12, 50, 51, 70, 71, 111), (50, 51, 90, 91, 110)):
        before = state(FOLLOWERS[0], accepted=up_to(every_other, top))
        product.receive(before, 3, m.Prepare(Ballot(1, 6, 3), first))
    product.report(
        "Prepare",
        25_000,
        "Promise",
        "Refused",
        "PromiseRecord",
        "Leader->Follower",
        "Candidate->Follower",
        "Polling->Follower",
        "nothing",
    )


def up_to(held: tuple[Run, ...], top: int) -> tuple[Run, ...]:
    return tuple(run for run in held if run.last <= top)


def promises(first: int) -> Iterator[tuple[int, int, tuple[Pairs, ...]]]:
    """(first, last, pairs): whole, in part, malformed."""
    high = Ballot(1, 4, 9)
    for named in some(
        (
            (),
            (Pairs(11, 11, BEFORE),),
            (Pairs(11, 12, OLDER), Pairs(13, 13, BEFORE)),
            (Pairs(12, 13, high),),
            (Pairs(11, 11, OLDER), Pairs(13, 13, BEFORE)),
        ),
        ((Pairs(11, 13, high),), (Pairs(11, 11, OLDER),), (Pairs(13, 13, BEFORE),)),
    ):
        above = tuple(pair for pair in named if pair.first >= first)
        yield first, 0, above
        yield first, 13, above
    yield 12, 0, (Pairs(12, 12, BEFORE),)
    yield 14, 0, ()
    yield 11, 0, (Pairs(12, 11, BEFORE),)  # ends before it begins
    yield 12, 0, (Pairs(11, 12, BEFORE),)  # begins below what it covers
    yield 11, 12, (Pairs(12, 13, BEFORE),)  # ends above what it covers


STANDING: tuple[RoleCase, ...] = (
    *CANDIDATES,
    ("two parts missing the top", candidate(part(1, last=12), part(3, first=13)), {}, None),
    (
        "a value fetched",
        candidate(
            part(1, (11, 12, BEFORE)),
            plan=((11, 12, BEFORE),),
            fetched=(Run(11, BEFORE, (value("a"),)),),
        ),
        {},
        None,
    ),
    ("own promise first", candidate(part(2, (11, 11, BEFORE))), {}, ((11, BEFORE, "a"),)),
    (
        "another life of its sender",
        candidate(Part(3, 999, ((11, 0),), ((11, 11, BEFORE),))),
        {},
        None,
    ),
)


def test_promise():
    product = Product()
    for quorum in QUORUMS:
        product.use(quorum)
        for before in worlds((*STANDING, FOLLOWERS[0], FOLLOWERS[4], LEADERS[1])):
            for sender, (first, last, named) in itertools.product(VOTERS, promises(11)):
                message = m.Promise(OWN, first, last, named)
                product.receive(before, sender, message)
        product.use(MAJORITY)
    for before in worlds():
        for sender, ballot in itertools.product(VOTERS, OTHERS):
            message = m.Promise(ballot, 11, 0, (Pairs(11, 11, BEFORE),))
            after, effects = product.receive(before, sender, message)
            assert after is before and effects == st.Effects(), "D2: only of this very ballot"
    product.report(
        "Promise",
        12_000,
        "Candidate->Leader",
        "Fetch",
        "Accept",
        "Accepted",
        "AcceptRecord",
        "Heartbeat",
        "nothing",
    )


def test_prepare_of_the_first_election():
    """E9: only who begins with the same chain is promised. Slot 10 may be the end of a seed."""
    product = Product()
    for role, fixed, first, chain, formed in itertools.product(
        FOLLOWERS, (0, 10), (1, 11, 12), (CHAIN, b"\1" * 32, b""), (True, False)
    ):
        before = state(role, Ballot(0, 5, 1), fixed=fixed)
        if not formed:
            before = msgspec.structs.replace(before, genesis=None, eras=None)
        ballot = Ballot(ERAS.now.number if formed else 0, 6, 3)
        after, _ = product.receive(before, 3, m.Prepare(ballot, first, chain))
        may = first > fixed and (formed or chain in (CHAIN, b""))
        assert (after.promised == ballot) == may
    product.report("Prepare, first election", 280, "Promise", "Refused", "chase", "nothing")


def test_promise_of_the_first_election():
    """E9: slot 1 needs every voter, whatever the quorums are, and records all incarnations."""
    product = Product()
    low, own = Ballot(0, 3, 1), Ballot(0, 5, ME)
    for quorum in QUORUMS:
        product.use(quorum)
        for known in itertools.product((None, (), ((1, 1, low),), ((2, 2, low),)), repeat=3):
            parts = tuple(
                part(voter, *named, first=1)
                for voter, named in zip(VOTERS, known, strict=True)
                if named is not None
            )
            more = {"promised": own, "chain": bytes(32), "genesis": None, "eras": None}
            role: RoleCase = ("first", candidate(*parts, fixed=0, ballot=own), more, None)
            before = state(role, fixed=0)
            for sender, incarnation, named in itertools.product(
                VOTERS, (0, 50), ((), (Pairs(1, 1, low),))
            ):
                if sender == ME and incarnation:
                    continue
                event = st.Receive(
                    sender, 100 + sender + incarnation, 4, m.Promise(own, 1, 0, named)
                )
                after, _ = product.play(before, event)
                told = {p.voter for p in parts} | {sender}
                if isinstance(after.role, Candidate) and after.role != before.role:
                    held = next(p for p in after.role.parts if p.voter == sender)
                    assert held.incarnation == event.incarnation, "of no other life of its disk"
                if isinstance(after.role, Leader):
                    assert told == set(VOTERS)
                    assert after.accepted[0].first == 1
    product.report("Promise, slot 1", 3_800, "Candidate->Leader", "Fetch", "AcceptRecord")


def test_refused():
    product = Product()
    for before in worlds():
        for sender, ballot, promised, fixed in itertools.product(
            VOTERS,
            (OWN, *OTHERS),
            (NO_BALLOT, BEFORE, OWN, Ballot(1, 5, 3), Ballot(1, 9, 1), Ballot(2, 1, 1)),
            (9, 10, 11, 13),
        ):
            after, _ = product.receive(before, sender, m.Refused(ballot, promised, fixed))
            if isinstance(after.role, Candidate) and isinstance(before.role, Leader):
                assert after.promised > promised, "R1: above all heard of, whatever the era"
    product.report(
        "Refused",
        26_000,
        "Leader->Follower",
        "Leader->Candidate",
        "Candidate->Follower",
        "chase",
        "nothing",
    )


def test_fetch():
    product = Product()
    wants = some(
        (
            (Pairs(11, 11, BEFORE),),
            (Pairs(11, 13, BEFORE),),
            (Pairs(12, 12, OLDER), Pairs(13, 13, BEFORE)),
            (Pairs(10, 11, BEFORE),),
            (Pairs(11, 11, BEFORE), Pairs(9, 9, BEFORE)),
            (Pairs(11, 12, OWN),),
            (),
        ),
        ((Pairs(11, 11, OLDER),), (Pairs(14, 20, BEFORE),)),
    )
    for before in worlds(promises=(OWN, THEIRS)):
        for voter in VOTERS:
            for ballot, mismatch, wanted in itertools.product(
                ballots(before.promised, voter), (False, True), wants
            ):
                sender = voter % 3 + 1 if mismatch else voter
                after, effects = product.receive(before, sender, m.Fetch(ballot, wanted))
                assert not effects.records and not effects.fixed
                assert after is before, "to be asked changes nothing"
    product.report("Fetch", 25_000, "Fetched", "Refused", "nothing")


def test_fetched():
    product = Product()
    lacking: tuple[RoleCase, ...] = (
        (
            "lacks two",
            candidate(part(1, (11, 12, BEFORE)), part(3), plan=((11, 12, BEFORE),)),
            {},
            None,
        ),
        (
            "lacks one above a hole",
            candidate(part(1, (13, 13, OLDER)), part(3), plan=((13, 13, OLDER),)),
            {},
            None,
        ),
        (
            "lacks of two ballots",
            candidate(
                part(1, (11, 11, BEFORE), (12, 12, OLDER)),
                part(3),
                plan=((11, 11, BEFORE), (12, 12, OLDER)),
                fetched=(Run(12, OLDER, (value("o"),)),),
            ),
            {},
            None,
        ),
    )
    for before in worlds((*ROLES, *lacking)):
        for sender, ballot, first, at, count in itertools.product(
            (1, 3),
            (OWN, Ballot(1, 4, ME), Ballot(0, 5, ME)),
            (10, 11, 12, 13),
            (BEFORE, OLDER, OWN),
            some((0, 1, 2), (3,)),
        ):
            # (slot, ballot) names one value: what comes is what the journals hold there
            values = tuple(value("zabcde"[slot - FIXED]) for slot in range(first, first + count))
            product.receive(before, sender, m.Fetched(ballot, first, at, values))
    product.report("Fetched", 19_000, "Candidate->Leader", "AcceptRecord", "nothing")


def test_only_new_values_restart_the_timeout_of_a_candidate():
    """R3: values are kept also without a plan. A copy of what was fetched before is no progress."""
    product = Product()
    values = {slot: value(f"v{slot}") for slot in range(11, 15)}
    subsets = [slots for count in range(4) for slots in itertools.combinations((11, 12, 13), count)]
    for plan, had, had_at, at, first, count in itertools.product(
        (None, ((11, 15, BEFORE),)), subsets, (BEFORE, OLDER), (BEFORE, OLDER), (11, 12, 13), (1, 2)
    ):
        fetched = tuple(Run(slot, had_at, (values[slot],)) for slot in had)
        parts = (part(1, *plan), part(3)) if plan else (part(3),)
        before = state(("fetching", candidate(*parts, plan=plan, fetched=fetched), {}, ()))
        slots = range(first, first + count)
        sent = tuple(values[slot] for slot in slots)
        after, _ = product.receive(before, 1, m.Fetched(OWN, first, at, sent))
        is_new = at != had_at or not set(slots) <= set(had)
        if is_new and (plan is None or at == BEFORE):
            assert st.contiguous(after.role.fetched, first, slots[-1], at) == sent
            assert after.role.since_tick == after.role.fetch_tick == TICK
        else:
            assert after is before
    product.report("Fetched, progress", 384, "nothing")


def test_values_kept_without_a_plan_are_used_only_at_the_ballot_that_a_plan_names():
    product = Product()
    waiting = state(("holder dropped", candidate(part(3), silent=(1,)), {}, ()))
    for at, named in itertools.product((BEFORE, OLDER), (BEFORE, OLDER, None)):
        kept, _ = product.receive(waiting, 1, m.Fetched(OWN, 11, at, (value("a"),)))
        pairs = (Pairs(11, 11, named),) if named else ()
        after, effects = product.receive(kept, 1, m.Promise(OWN, 11, 0, pairs))
        assert after.accepted == ((Run(11, OWN, (value("a"),)),) if named == at else ())
        asks = any(isinstance(each.message, m.Fetch) for each in effects.sends)
        assert asks == (named not in (at, None))
    product.report("Fetched, then a plan", 12, "Candidate->Leader", "Fetch", "AcceptRecord")


# --- phase 2 (R4, R6) -----------------------------------------------------------------------


def tips(before: st.State, fixed: int = FIXED) -> tuple[Tip, ...]:
    """Below, at and above ``fixed``; with the chain of what is held and with another; counted by
    the leader itself, or not."""
    held = st.contiguous(before.accepted, fixed + 1, fixed + 3)
    out = [Tip(fixed - 1, b"\1" * 32, 5), Tip(fixed, before.chain, fixed + 1)]
    for count in some((1, 3), (2,)):
        slot = fixed + count
        good = chain_of(held[:count], before.chain, fixed) if len(held) >= count else b"\2" * 32
        out.extend(Tip(slot, chain, fixed + n) for chain in {good, b"\3" * 32} for n in (1, 2))
    return tuple(out)


def test_accept():
    product = Product()
    for before in worlds():
        held = {
            (run.first + n, run.ballot): each
            for run in before.accepted
            for n, each in enumerate(run.values)
        }
        announced = tips(before)
        for voter in VOTERS:
            for ballot, (first, count), tip in itertools.product(
                ballots(before.promised, voter),
                some(((9, 2), (10, 3), (11, 1), (11, 2), (12, 1)), ((11, 3), (14, 1), (10, 1))),
                announced,
            ):
                if voter == ME and not ballot < OWN:
                    continue  # it sends itself none, and nobody else has its ballots
                kind = (Kind.COMMAND, Kind.NOOP)[(first + count) % 2]
                values = tuple(
                    held.get((slot, ballot), value(f"new{slot}", kind))
                    for slot in range(first, first + count)
                )
                after, effects = product.receive(
                    before, voter, m.Accept(ballot, first, values, tip)
                )
                assert ballot >= before.promised or not effects.records
                assert after.promised >= before.promised
        for sender in (1, 3):  # not the ballot's voter, or nothing in it
            for ballot, values in (
                (Ballot(1, 6, 4 - sender), (value("a"),)),
                (Ballot(1, 6, sender), ()),
            ):
                message = m.Accept(ballot, 11, values, Tip(11, b"\3" * 32, 11))
                after, effects = product.receive(before, sender, message)
                assert after is before and effects == st.Effects()
    product.report(
        "Accept",
        44_000,
        "AcceptRecord",
        "PromiseRecord",
        "FixedRecord",
        "Accepted",
        "Refused",
        "fixed",
        "chase",
        "Leader->Follower",
        "Candidate->Follower",
        "Polling->Follower",
        "nothing",
    )


@pytest.mark.parametrize("kind", [Kind.GENESIS, Kind.COMMAND, Kind.NOOP])
def test_accept_of_slot_1(kind):
    """The first slots of a cluster: the genesis is learned when slot 1 is fixed, by any way."""
    product = Product()
    first = value("g", kind)
    for accepted, ballot, tip_fixed, slot in itertools.product(
        ((), (Run(1, Ballot(0, 4, 3), (first,)),), (Run(1, Ballot(0, 5, 3), (first,)),)),
        (Ballot(0, 5, 3), Ballot(0, 6, 1)),
        (0, 1, 2),
        (1, 2),
    ):
        before = st.State(
            promised=Ballot(0, 5, 3),
            fixed=0,
            chain=bytes(32),
            accepted=accepted,
            genesis=None,
            tick=TICK,
            deadline=130,
        )
        chain = chain_of((first, first)[:tip_fixed], bytes(32), 0)
        for tip in (Tip(tip_fixed, chain, 1), Tip(tip_fixed, b"\5" * 32, 1)):
            message = m.Accept(ballot, slot, (first,), tip)
            after, _ = product.receive(before, ballot.voter, message)
            if after.fixed and kind == Kind.GENESIS:
                assert after.genesis == GENESIS
                assert after.eras == Eras(era(0, 1, 0, *VOTERS))
    product.report(f"Accept of slot 1, kind {kind}", 72, "fixed", "AcceptRecord")


COUNTING: tuple[RoleCase, ...] = (
    *LEADERS,
    (
        "three runs",
        leader(flight(11, 11, 2), flight(12, 12), flight(13, 13, 1, 2)),
        {"leader": OWN},
        IN_FLIGHT,
    ),
    ("one run of three", leader(flight(11, 13)), {"leader": OWN}, IN_FLIGHT),
)


def test_accepted():
    product = Product()
    for quorum in QUORUMS:
        product.use(quorum)
        for before in worlds((*COUNTING, CANDIDATES[1], FOLLOWERS[0], FOLLOWERS[4])):
            flights = before.role.flights if isinstance(before.role, Leader) else ()
            if flights and quorum.accepted_by(flights[0].votes):
                continue  # it would be fixed
            for sender, ballot, first, last in itertools.product(
                VOTERS,
                (OWN, *(OTHERS if quorum is MAJORITY else ())),
                (9, 11, 12, 13),
                (10, 11, 12, 13, 15),
            ):
                after, effects = product.receive(before, sender, m.Accepted(ballot, first, last))
                assert ballot == OWN or (after is before and effects == st.Effects())
    product.report("Accepted", 15_000, "FixedRecord", "fixed", "nothing")


def test_a_commit_is_a_sign_of_life_and_acknowledges_no_round():
    """R9: votes may be old when they arrive. A vote that commits nothing is no sign at all."""
    product = Product()
    for quorum in QUORUMS:
        product.use(quorum)
        for before, sender, first, last in itertools.product(
            worlds(COUNTING), VOTERS, (11, 12, 13), (11, 12, 13)
        ):
            was = before.role
            if was.flights and quorum.accepted_by(was.flights[0].votes):
                continue  # it would be fixed
            after, effects = product.receive(before, sender, m.Accepted(OWN, first, last))
            assert after.role.commit_tick == (TICK if effects.fixed else was.commit_tick)
            assert after.role.quorum_tick == was.quorum_tick
            assert after.role.beat_acked == was.beat_acked
    product.report("Accepted, sign of life", 1_000, "fixed", "nothing")


def many_runs(count: int) -> st.State:
    """A leader with ``count`` slots in flight, each a run of its own."""
    held = tuple((slot, OWN, "a") for slot in range(11, 11 + count))
    flights = (flight(slot, slot, 1) for slot in range(11, 11 + count))
    return state(("many runs", leader(*flights, quorum_tick=95), {}, held))


def test_propose():
    product = Product()
    a = value("a")
    full = leader(
        Flight(11, 10 + m.WINDOW_SLOTS_MAX - 2, (), 10), next_slot=11 + m.WINDOW_SLOTS_MAX - 2
    )
    for quorum in QUORUMS[:3]:
        product.use(quorum)
        for before in worlds():
            for values in ((), (a,), (a, value("n", Kind.NOOP)), (a,) * (m.RUN_SLOTS_MAX + 1)):
                product.play(before, st.Propose(values))
    many = tuple(a for _ in range(m.WINDOW_SLOTS_MAX - 2))
    before = st.State(OWN, FIXED, CHAIN, (Run(11, OWN, many),), GENESIS, ERAS, role=full, tick=TICK)
    for count, taken in ((0, False), (1, True), (2, True), (3, False)):
        _, effects = product.play(before, st.Propose((a,) * count))
        assert bool(effects.records) == taken, "all of them or none, within the window"
    for count in (62, 63, 64, 65):
        _, effects = product.play(many_runs(count), st.Propose((a,)))
        assert bool(effects.records) == (count < 64), "runs in flight are bounded"
    large = bytes(m.RUN_BYTES_MAX // 2)
    for sizes in ((1, 1, 1), (1, 2, 1), (3, 1), (1, 1), (2,), (2, 2)):
        values = tuple(a + large * size for size in sizes)
        _, effects = product.play(state(LEADERS[0]), st.Propose(values))
        for record in effects.records:
            assert isinstance(record, st.AcceptRecord)
            size = sum(map(len, record.values))
            assert size <= m.RUN_BYTES_MAX or len(record.values) == 1, "a run is bounded"
    product.report("Propose", 800, "AcceptRecord", "Accept", "Accepted", "nothing")


# --- leader and followers (R7, R9) ----------------------------------------------------------


def test_heartbeat():
    product = Product()
    for before in worlds():
        announced = tips(before)
        for voter in VOTERS:
            for ballot, tip, age in itertools.product(
                ballots(before.promised, voter), announced, some((0, 24, 25), (90,))
            ):
                if voter == ME and not ballot < OWN:
                    continue
                _, effects = product.receive(before, voter, m.Heartbeat(ballot, 4, tip, age))
                kinds = {type(record) for record in effects.records}
                assert kinds <= {st.FixedRecord}, "a heartbeat is no promise and no accept"
        message = m.Heartbeat(Ballot(1, 6, 1), 4, announced[-1], 0)
        after, effects = product.receive(before, 3, message)
        assert after is before and effects == st.Effects(), "not the ballot's voter"
    product.report(
        "Heartbeat",
        26_000,
        "HeartbeatAck",
        "Refused",
        "FixedRecord",
        "fixed",
        "chase",
        "Leader->Follower",
        "Candidate->Follower",
        "Polling->Follower",
        "nothing",
    )


def test_an_older_sign_of_the_same_leader_does_not_move_the_time_back():
    """R9: a heartbeat that has waited behind an Accept. Another ballot's time begins anew."""
    product = Product()
    tip = Tip(FIXED, CHAIN, 11)
    for role, known, heard, age in itertools.product(
        FOLLOWERS, (NO_BALLOT, BEFORE, THEIRS), (70, 89, 90, 91, 100), (0, 10, 24)
    ):
        before = state(role, THEIRS, leader=known, heard_tick=heard)
        after, _ = product.receive(before, 3, m.Heartbeat(THEIRS, 4, tip, age))
        assert after.heard_tick == (max(heard, TICK - age) if known == THEIRS else TICK - age)
        assert after.deadline >= before.deadline
    product.report("Heartbeat, older", 360, "HeartbeatAck", "Polling->Follower")


def test_the_quorum_age_counts_from_the_later_of_a_round_and_a_commit():
    """R9: for check-quorum, and in the heartbeat."""
    product = Product()
    for quorum_tick, commit_tick in itertools.product((0, 75, 76, 90, 100), repeat=2):
        role = leader(quorum_tick=quorum_tick, commit_tick=commit_tick)
        before = state(("leader", role, {"leader": OWN}, ()))
        latest = max(quorum_tick, commit_tick)
        after, _ = product.play(before, st.Tick())
        assert isinstance(after.role, Leader) == (latest >= 76)
        _, effects = product.play(before, st.Beat())
        assert {each.message.quorum_age_ticks for each in effects.sends} == {TICK - latest}
    product.report("Quorum age", 50, "Heartbeat", "Leader->Follower")


def test_heartbeat_ack():
    product = Product()
    for quorum in QUORUMS:
        product.use(quorum)
        for before in worlds((*COUNTING, CANDIDATES[1], FOLLOWERS[0], FOLLOWERS[4])):
            for sender, ballot, beat, fixed, last, has_room in itertools.product(
                (1, 3),
                (OWN, *(OTHERS if quorum is MAJORITY else ())),
                (4, 5, 6, 7, 8),
                (9, 10, 12),
                (10, 13, 16),
                some((True,), (False,)),
            ):
                message = m.HeartbeatAck(ballot, beat, fixed, last, has_room)
                product.receive(before, sender, message)
    product.report(
        "HeartbeatAck", 24_000, "AcceptRecord", "HandOver", "Heartbeat", "chase", "nothing"
    )


def test_beat():
    product = Product()
    for quorum in QUORUMS:
        product.use(quorum)
        for before in worlds():
            product.play(before, st.Beat())
    product.report("Beat", 400, "Heartbeat", "nothing")


# --- handover -------------------------------------------------------------------------------


def test_hand_over():
    product = Product()
    for before in worlds(promises=(OWN, Ballot(1, 5, 1), THEIRS)):
        for voter in VOTERS:
            for ballot, mismatch in itertools.product(
                ballots(before.promised, voter), (False, True)
            ):
                sender = voter % 3 + 1 if mismatch else voter
                after, effects = product.receive(before, sender, m.HandOver(ballot))
                if effects.sends:
                    assert after.promised > ballot and after.promised > before.promised
    product.report(
        "HandOver", 5_000, "Follower->Candidate", "Polling->Candidate", "Prepare", "nothing"
    )


def test_resignation():
    """R13: a hand-over at once, a successor with a stalled disk, and holding back afterwards."""
    product = Product()
    for is_stalled, until, handover, is_open in itertools.product(
        (False, True), (0, TICK, TICK + 1, TICK + 2), (None, (1, 120)), (False, True)
    ):
        acks = (Ack(1, 7, 10, 12, True, 99, is_stalled), Ack(3, 7, 10, 10, True, 99))
        flights, journal = ((flight(11, 11, 2),), IN_FLIGHT[:1]) if is_open else ((), ())
        role = leader(*flights, acks=acks, handover=handover, quorum_tick=99)
        before = state(("leader", role, {"leader": OWN, "resigned_until": until}, journal))
        for to, at_once in itertools.product((0, 1, 2, 3), (False, True)):
            _, effects = product.play(before, st.StartHandOver(to, at_once))
            asked = [each.to for each in effects.sends if isinstance(each.message, m.HandOver)]
            assert not (is_stalled and 1 in asked)
            if to == 3 and handover is None:
                assert bool(asked) == (at_once or until > TICK or not is_open)
        product.play(before, st.Tick())
        for reported in (None, False, True):
            product.receive(before, 1, m.HeartbeatAck(OWN, 7, 10, 10, True, True, reported))
        after, _ = product.receive(before, 3, m.Refused(OWN, Ballot(OWN.era, 99, 3), 10))
        assert isinstance(after.role, Candidate) == (handover is None and until <= TICK)
    for until, late in itertools.product((TICK + 1, TICK + 2), (0, 49, 50)):
        fields = {"resigned_until": until, "deadline": TICK + 1 - late}
        after, _ = product.play(state(("resigned", Follower(), fields, ())), st.Tick())
        assert isinstance(after.role, Polling) == (until == TICK + 1 or late == 50)
    product.report("Resignation", 400, "HandOver", "Leader->Candidate", "Follower->Polling")


def test_start_hand_over():
    product = Product()
    acks = [
        (Ack(1, 7, fixed_1, last_1, room_1, tick_1), Ack(3, 7, 10, last_3, room_3, 95))
        for fixed_1, last_1, room_1, tick_1, last_3, room_3 in itertools.product(
            (9, 10), (10, 12), (True, False), (91, 92, 99), (10, 12), (True, False)
        )
    ]
    idle: list[RoleCase] = [
        ("acks", leader(*flights, acks=pair, announced=announced), {}, journal)
        for pair in [(), *acks]
        for announced in (9, 10)
        for flights, journal in (((), ()), ((flight(11, 11, 2),), IN_FLIGHT[:1]))
    ]
    for before, to in itertools.product(worlds((*ROLES, *idle)), (0, 1, 2, 3, 9)):
        product.play(before, st.StartHandOver(to))
    for before, has_room in itertools.product(worlds((*ROLES, *idle)), (True, False)):
        product.play(before, st.DiskRoom(has_room))
    product.report("StartHandOver, DiskRoom", 3_000, "HandOver", "Heartbeat", "nothing")


def test_ended():
    product = Product()
    for before, voter, heard, deadline in itertools.product(
        worlds(), (1, 2, 3, 9), (90, 99), (101, 140)
    ):
        followed = msgspec.structs.replace(before, heard_tick=heard, deadline=deadline)
        for leader in (before.leader, THEIRS):
            product.play(msgspec.structs.replace(followed, leader=leader), st.Ended(voter))
    product.report("Ended", 2_000, "nothing")


# --- catch-up (R8) --------------------------------------------------------------------------

CHASES = (
    None,
    st.CatchupState(0, 1, 12, 0, 101),
    st.CatchupState(1, 1, 12, 1, 400),
    st.CatchupState(3, 1, 14, 2, 400),
    st.CatchupState(3, 3, 11, 5, 400),
)


def with_chases(roles: Iterable[RoleCase] = ROLES) -> Iterator[st.State]:
    for before, chase in itertools.product(worlds(roles), CHASES):
        yield msgspec.structs.replace(before, chase=chase)


LEARNERS: tuple[RoleCase, ...] = (
    *ROLES,
    (
        "leader, open above what is learned",
        leader(flight(11, 12), flight(13, 13, 1, 3)),
        {},
        IN_FLIGHT,
    ),
)


def test_learn():
    product = Product()
    own = {name: value(name) for name in "abc"}
    old = value("old")
    before_10 = b"\7" * 32
    chain_10 = chain_over(before_10, 10, old)
    for world in with_chases(LEARNERS):
        before = msgspec.structs.replace(world, chain=chain_10)
        held = st.contiguous(before.accepted, 11, 13)
        fresh = held if isinstance(before.role, Leader) and held else tuple(own.values())
        for voter, (first, chain, values), tip in itertools.product(
            (1, 3),
            (
                (11, chain_10, ()),
                (11, chain_10, fresh[:1]),
                (11, chain_10, fresh),
                (11, b"\4" * 32, fresh),
                (10, before_10, (old,)),
                (10, before_10, (old, *fresh[:2])),
                (10, before_10, (own["a"], *fresh[:2])),
                (12, chain_10, fresh[:1]),
                (0, bytes(32), (old,) * 12),
            ),
            (11, 20),
        ):
            after, effects = product.play(before, st.Learn(voter, first, chain, values, tip))
            accepts = [r for r in effects.records if isinstance(r, st.AcceptRecord)]
            assert not accepts, "R8: what is learned is no accept"
            assert after.promised == before.promised, "R8: nothing reads a ballot from it"
    product.report(
        "Learn", 13_000, "LearnedRecord", "fixed", "Catchup", "Prepare", "chase", "nothing"
    )


def test_install():
    product = Product()
    eras = (
        ERAS,
        Eras(ERAS.now, era(2, 4200, 5, 1, 2, 4)),
        Eras(era(2, 9, 5, 1, 2, 4)),  # another era: its ballots are others
        Eras(era(1, 6, 2, 1, 2, 3, v2=777)),  # another disk has the seat
        Eras(era(1, 6, 2, 3, 4, 5)),
    )
    for quorum in QUORUMS[::3]:
        product.use(quorum)
        for before, slot, told in itertools.product(
            with_chases(LEARNERS), (9, 10, 11, 12, 13, 20), eras
        ):
            if quorum is not MAJORITY and told.now.voters != VOTERS:
                continue  # a quorum system of one's own knows no others
            product.play(before, st.Install(slot, b"\6" * 32, GENESIS, told))
    product.report(
        "Install",
        13_000,
        "InstallRecord",
        "Catchup",
        "Prepare",
        "FixedRecord",
        "Candidate->Follower",
        "Leader->Follower",
        "nothing",
    )


def test_catch_up_failed():
    product = Product()
    for before, voter in itertools.product(with_chases(), (0, 1, 3)):
        product.play(before, st.CatchupFailed(voter))
    product.report("CatchupFailed", 1_000, "chase", "nothing")


# --- chain check ----------------------------------------------------------------------------


def test_chain_report():
    product = Product()
    mine, other, third = b"\1" * 32, b"\2" * 32, b"\3" * 32
    told = [
        tuple((voter, *each) for voter, each in zip((1, 3), pair, strict=True) if each)
        for pair in itertools.product((None, (1024, mine), (1024, other), (2048, other)), repeat=2)
    ]
    for role, marks, reports in itertools.product(
        ROLES, ((), ((1024, mine),), ((1024, mine), (2048, mine))), told
    ):
        before = state(role, chain_marks=marks, chain_reports=reports)
        for sender, slot, chain in itertools.product(
            (1, 3), (1024, 2048, 3072), (mine, other, third)
        ):
            product.receive(before, sender, m.ChainReport(slot, chain))
    product.report("ChainReport", 16_000, "halted")


def test_the_chain_is_told_at_its_marks():
    """A fixed slot at a multiple of CHAIN_CHECK_SLOTS, by each way a slot is fixed."""
    product = Product()
    fixed = m.CHAIN_CHECK_SLOTS - 2
    values = tuple(value(name) for name in "pqr")
    marks = tuple((n * m.CHAIN_CHECK_SLOTS * -1, b"\1" * 32) for n in (4, 3, 2, 1))
    last = chain_of(values, CHAIN, fixed)
    for count, reports, old in itertools.product(
        (1, 2, 3),
        ((), ((1, fixed + 2, b"\2" * 32), (3, fixed + 2, b"\2" * 32))),
        ((), marks),
    ):
        follower = st.State(
            OWN,
            fixed,
            CHAIN,
            (Run(fixed + 1, OWN, values),),
            GENESIS,
            ERAS,
            tick=TICK,
            deadline=130,
        )
        leading = msgspec.structs.replace(
            follower, role=leader(flight(fixed + 1, fixed + 3, 2), fixed=fixed)
        )
        for world, event in (
            (leading, st.Receive(1, 101, 4, m.Accepted(OWN, fixed + 1, fixed + count))),
            (follower, st.Learn(1, fixed + 1, CHAIN, values[:count], fixed + 9)),
            (
                follower,
                st.Receive(
                    3,
                    103,
                    4,
                    m.Heartbeat(Ballot(1, 7, 3), 1, Tip(fixed + 3, last, fixed + 1), 0),
                ),
            ),
        ):
            before = msgspec.structs.replace(world, chain_reports=reports, chain_marks=old)
            product.play(before, event)
    product.report("Chain marks", 36, "ChainReport", "fixed", "halted")


# --- time (R9) ------------------------------------------------------------------------------


def test_tick():
    product = Product()
    waiting: list[RoleCase] = [
        (
            "candidate",
            candidate(
                *parts,
                since_tick=TICK + 1 - waited,
                plan=plan,
                fetch_tick=TICK + 1 - fetching,
                silent=silent,
            ),
            {"attempt": attempt},
            None,
        )
        for waited, attempt, fetching, silent in itertools.product(
            (4, 5, 8, 24, 25, 49, 50, 199, 200), (0, 1, 5), (4, 8), ((), (3,))
        )
        for parts, plan in (
            ((), None),
            ((part(1, last=12), part(3)), None),
            ((part(1, (11, 12, BEFORE)), part(3)), ((11, 12, BEFORE),)),
            ((part(1, (11, 12, BEFORE)), part(2), part(3)), ((11, 12, BEFORE),)),
        )
        if not (silent and plan)
    ]
    leading: list[RoleCase] = [
        (
            "leader",
            leader(
                *flights,
                quorum_tick=quorum_tick,
                beat_ticks=beat_ticks,
                beat=7,
                beat_acked=5 if beat_ticks else 7,
                announced=announced,
                handover=handover,
            ),
            {"has_room": has_room},
            journal,
        )
        for quorum_tick, beat_ticks, announced, handover, has_room in itertools.product(
            (75, 76, 95),
            ((), ((6, 93), (7, 96)), ((6, 97), (7, 98))),
            (9, 10),
            (None, (1, 101), (1, 102), (3, 150)),
            (True, False),
        )
        for flights, journal in (
            ((), ()),
            ((flight(11, 12, 2), flight(13, 13, 1)), IN_FLIGHT),
        )
    ]
    for quorum in QUORUMS[: 6 if WIDE else 4]:
        product.use(quorum)
        for before in worlds((*ROLES, *waiting, *leading)):
            product.play(before, st.Tick())
            product.play(before, st.Tick(is_busy=True))
        for before in worlds(FOLLOWERS):
            product.play(msgspec.structs.replace(before, deadline=TICK), st.Tick())
    product.use(MAJORITY)
    for before in worlds((*ROLES, *waiting)):
        due = msgspec.structs.replace(before, deadline=TICK)
        product.play(due, st.Tick(awaits_promises=True))
    for before, deadline, tick in itertools.product(
        with_chases(ROLES), (0, 100, 101, 102, 51, 52), (TICK, 199, 399, 400)
    ):
        product.play(msgspec.structs.replace(before, deadline=deadline, tick=tick), st.Tick())
    acks = (Ack(1, 7, 10, 10, True, 198), Ack(3, 7, 10, 10, False, 198))
    for quorum_tick, has_room, tick in itertools.product((190, 198), (True, False), (198, 199)):
        role: RoleCase = (
            "leader",
            leader(quorum_tick=quorum_tick, beat_ticks=((7, 198),), acks=acks),
            {"has_room": has_room, "tick": tick},
            (),
        )
        after, _ = product.play(state(role), st.Tick())
        assert isinstance(after.role, Leader)
        asked = after.role.handover is not None
        assert asked == (not has_room and tick == 199), "who has no room tries again, now and then"
    product.report(
        "Tick",
        18_000,
        "Follower->Polling",
        "Follower->Candidate",
        "Candidate->Follower",
        "Candidate->Leader",
        "Leader->Follower",
        "Prepare",
        "Poll",
        "Heartbeat",
        "HandOver",
        "Catchup",
    )


def test_tick_of_a_disk_that_only_joins():
    """E9: it polls only with the first slot, even as the only voter. Slot 10 may end a seed."""
    product = Product()
    for voters, may_found, formed, fixed in itertools.product(
        (VOTERS, (ME,)), (True, False), (True, False), (0, 10)
    ):
        product.use(majority(*voters), voters)
        product.config = msgspec.structs.replace(product.config, may_found=may_found)
        before = state(FOLLOWERS[0], NO_BALLOT, fixed=fixed, deadline=TICK)
        if formed:
            before = msgspec.structs.replace(before, eras=Eras(era(1, 6, 2, *voters)))
        else:
            before = msgspec.structs.replace(before, genesis=None, eras=None)
        after, _ = product.play(before, st.Tick())
        assert isinstance(after.role, Follower) == (not may_found and not formed)
    product.report("Tick, only joins", 16, "Poll", "Prepare", "Catchup")


# --- other sizes ----------------------------------------------------------------------------


@pytest.mark.parametrize(
    "quorum",
    [
        majority(2),
        majority(1, 2),
        majority(1, 2, 3, 4),
        Quorum("even, flexible", ((1, 1), (2, 1), (3, 1), (4, 1)), 3, 2),
        majority(1, 2, 3, 4, 5),
        Quorum("five, weighted", ((1, 3), (2, 1), (3, 1), (4, 1), (5, 1)), 4, 4),
        majority(*range(1, 7)),
        Quorum("even, flexible", tuple((v, 1) for v in range(1, 7)), 4, 3),
        majority(*range(1, 8)),
        Quorum("seven, flexible", tuple((v, 1) for v in range(1, 8)), 5, 3),
    ],
    ids=lambda quorum: f"{len(quorum.weights)} {quorum.name}",
)
def test_votes_of_other_sizes(quorum):
    """Who answered before, each subset, and who answers now: the poll, the promises, the accepts
    and the heartbeat rounds of clusters of 1, 2 and 4 to 7 (3 are the rest of this file)."""
    voters = tuple(voter for voter, _ in quorum.weights)
    genesis = Genesis(voters, tuple(100 + voter for voter in voters))
    product = Product()
    product.use(quorum, voters)
    others = [voter for voter in voters if voter != ME]
    eras = Eras(era(1, 6, 2, *voters))
    base = st.State(OWN, FIXED, CHAIN, (), genesis, eras, tick=TICK, deadline=130)
    held = (Run(11, OWN, (value("p"), value("q"))),)

    def with_role(role: st.Role, accepted: tuple[Run, ...] = ()) -> st.State:
        return msgspec.structs.replace(base, role=role, accepted=accepted)

    for size in range(len(voters) + 1):
        for before in itertools.combinations(voters, size):
            polled = Polling(90, ((ME, False), *((v, False) for v in before if v > ME)), OWN)
            standing = candidate(*(part(v) for v in before))
            leading = leader(flight(11, 12, *before))
            beating = leader(
                acks=tuple(Ack(v, 6, 10, 10, True, 95) for v in before if v != ME), beat_acked=5
            )
            for sender in voters:
                done = [with_role(standing), m.Promise(OWN, 11, 0, ())]
                after, _ = product.receive(done[0], sender, done[1])
                if quorum.promised_by(before):  # would have been complete before
                    continue
                assert isinstance(after.role, Leader) == quorum.promised_by({*before, sender})
                if sender not in before and not quorum.accepted_by(before):
                    after, _ = product.receive(
                        with_role(leading, held), sender, m.Accepted(OWN, 11, 12)
                    )
                    assert (after.fixed == 12) == quorum.accepted_by({*before, sender})
                if sender != ME:
                    product.receive(with_role(polled), sender, m.PollAnswer(90, False, OWN, 10))
                    product.receive(
                        with_role(beating), sender, m.HeartbeatAck(OWN, 7, 10, 10, True)
                    )
    product.play(msgspec.structs.replace(base, deadline=101), st.Tick())
    product.play(with_role(leader()), st.Beat())
    product.play(msgspec.structs.replace(base, chase=st.CatchupState(0, 9, 12, 0, 101)), st.Tick())
    product.report(f"{quorum.name} of {len(voters)}", 5 if others else 3, "Candidate->Leader")
