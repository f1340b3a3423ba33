"""Rules E1 and E2: the voters of each slot, compared with a simple model on random logs.

The model reads the whole log for each answer and keeps all eras. The product keeps only two, and
must agree however the log is split into runs.
"""

from __future__ import annotations

import itertools
import random
from collections import Counter

import msgspec
import pytest

from trex_paxos.core import eras as rules
from trex_paxos.core.eras import era_value, eras_after, first_eras, why_no_effect
from trex_paxos.core.wire.messages import (
    VOTER_ID_MAX,
    VOTERS_MAX,
    Ballot,
    Era,
    EraChange,
    Eras,
    Genesis,
    Kind,
    Seat,
    Value,
    encode_value,
)

BALLOT = Ballot(0, 1, 1)
GENESIS = Genesis((1, 2, 3), (101, 102, 103))
FIRST = tuple(Seat(voter, 100 + voter) for voter in GENESIS.voters)
FORMED = encode_value(Value(Kind.GENESIS, BALLOT, command=msgspec.msgpack.encode(GENESIS)))
NOOP = encode_value(Value(Kind.NOOP, BALLOT))

Log = list[tuple[bytes, EraChange | None]]
"""From slot 1: the value, and the change that it carries, if one can be read."""


def change(after: int, *seats: Seat) -> tuple[bytes, EraChange]:
    told = EraChange(after, seats)
    return era_value(told, Value(Kind.COMMAND, BALLOT)), told


def model(log: Log, fixed: int, slots: int, seen: Counter[str]) -> Eras:
    """The eras at a voter that has fixed ``fixed`` slots of ``log``."""
    eras = [Era(0, 1, 0, FIRST)]
    for slot, (_, told) in enumerate(log[:fixed], 1):
        newest = eras[-1]
        if told is None:
            continue
        ids = [seat.id for seat in told.seats]
        if newest.first > slot:
            seen["another is coming"] += 1
        elif told.after != newest.slot:
            seen["on other grounds"] += 1
        elif len(ids) not in range(1, VOTERS_MAX + 1):
            seen["too few or many"] += 1
        elif any(not 1 <= voter <= VOTER_ID_MAX for voter in ids):
            seen["no id of a voter"] += 1
        elif any(a >= b for a, b in itertools.pairwise(ids)):
            seen["not ascending"] += 1
        elif [(s.id, s.incarnation) for s in told.seats] == [
            (s.id, s.incarnation) for s in newest.seats
        ]:
            seen["other addresses"] += 1
            eras[-1] = Era(newest.number, newest.first, slot, told.seats)
        else:
            seen["a new era"] += 1
            eras.append(Era(newest.number + 1, slot + slots, slot, told.seats))
    begun = [era for era in eras if era.first <= fixed + 1]
    coming = [era for era in eras if era.first > fixed + 1]
    assert len(coming) <= 1
    return Eras(begun[-1], *coming)


def drawn(rng: random.Random, log: Log, slots: int) -> tuple[bytes, EraChange | None]:
    """One value more: often a change that has effect, sometimes one that must have none."""
    if rng.random() < 0.6:
        return NOOP, None
    eras = model(log, len(log), slots, Counter())
    after = eras.now.slot if rng.random() < 0.8 else rng.randrange(len(log) + 1)
    seats = list(eras.now.seats)
    match rng.randrange(9):
        case 0:
            seats = [Seat(s.id, s.incarnation, b"key", "10.0.0.9", len(log)) for s in seats]
        case 1:
            seats[0] = Seat(seats[0].id, rng.randrange(1000))
        case 2:
            seats = []
        case 3:
            seats = [Seat(voter, voter) for voter in range(1, VOTERS_MAX + rng.randrange(2) + 1)]
        case 4:
            seats = [*seats, seats[0]]
        case 5:
            seats = [Seat(rng.choice((-1, 0, VOTER_ID_MAX, VOTER_ID_MAX + 1)), 5)]
        case 6:
            command = rng.choice((b"", b"\xc1", msgspec.msgpack.encode([after]), b"\x92\x00\xa1x"))
            return encode_value(Value(Kind.ERA, BALLOT, command=command)), None
        case _:
            voters = sorted(rng.sample(range(1, 10), rng.randint(1, 5)))
            seats = [Seat(voter, 100 + voter) for voter in voters]
    return change(after, *seats)


@pytest.mark.parametrize("slots", [1, 2, 3, 7])
def test_who_votes_follows_from_the_log_however_it_is_cut(monkeypatch, slots):
    monkeypatch.setattr(rules, "ERA_SLOTS", slots)
    seen: Counter[str] = Counter()
    for seed in range(250):
        rng = random.Random(seed)
        log: Log = [(FORMED, None)]
        while len(log) < 40:
            log.append(drawn(rng, log, slots))
        values = tuple(value for value, _ in log)
        fixed, eras = 0, None
        while fixed < len(log):
            count = rng.choice((1, 1, 2, 3, 9))
            eras = eras_after(eras, GENESIS, fixed + 1, values[fixed : fixed + count])
            fixed = min(fixed + count, len(log))
            assert eras == model(log, fixed, slots, seen), f"seed {seed}, slot {fixed}"
        assert eras_after(None, GENESIS, 1, values) == eras, f"seed {seed}, as one run"
    assert len(seen) == 6 + (slots > 1), "with one slot no other can be coming"


def test_before_the_first_slot_there_is_no_era():
    assert eras_after(None, None, 1, (NOOP,)) is None
    assert (
        eras_after(None, GENESIS, 1, (FORMED,)) == first_eras(GENESIS) == Eras(Era(0, 1, 0, FIRST))
    )


def test_a_change_is_fixed_long_before_its_voters_vote():
    """The distance that was released, at its edges."""
    value, _ = change(0, Seat(2, 102), Seat(4, 104))
    eras = eras_after(first_eras(GENESIS), GENESIS, 50, (value,))
    assert eras is not None and eras.coming is not None
    assert (eras.now.voters, eras.coming.voters) == ((1, 2, 3), (2, 4))
    assert eras.coming.first == 50 + 1024
    assert eras_after(eras, GENESIS, 51, (NOOP,) * 1022) == eras
    assert eras_after(eras, GENESIS, 51, (NOOP,) * 1023) == Eras(eras.coming)


def test_why_a_change_has_no_effect_is_said_in_words():
    seats = (Seat(1, 101), Seat(4, 104))
    now = Eras(Era(3, 100, 60, FIRST))
    coming = Eras(now.now, Era(4, 5000, 904, seats))
    assert why_no_effect(now, EraChange(60, seats)) == ""
    for eras, after, its, words in (
        (coming, 60, seats, "Another change of the voters is under way, up to slot 5000"),
        (now, 0, seats, "The voters were changed meanwhile, in slot 60"),
        (now, 60, (), "A cluster has 1 to 7 voters, not 0"),
        (now, 60, seats[::-1], "Each voter needs an id of its own"),
        (now, 60, (seats[0], seats[0]), "Each voter needs an id of its own"),
    ):
        assert why_no_effect(eras, EraChange(after, its)) == words


@pytest.mark.parametrize(
    "value",
    [encode_value(Value(Kind.ERA, BALLOT, command=b"\xc1")), change(7, Seat(4, 104))[0]],
    ids=["unreadable", "based on other voters"],
)
def test_a_change_without_effect_leaves_the_voters_as_they_are(value):
    assert eras_after(None, GENESIS, 1, (FORMED, value)) == first_eras(GENESIS)


@pytest.mark.parametrize(
    ("low", "high", "slots"),
    [(9, 5, 0), (5, 9, 4), (5, 2**30, 2**30 - 5), (5, 2**45, 1), (5, 2**45 + 70, 70),
     (2**45, 2**45 + 2**30, 2**30)],
)  # fmt: skip
def test_the_slots_that_a_recovery_skips_do_not_count(low, high, slots):
    assert rules.slots_between(low, high) == slots
