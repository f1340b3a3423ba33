"""Values in parts: splitting and joining, forged parts, bounded memory, and what is requested."""

from __future__ import annotations

import itertools
import random
from collections import Counter

import pytest
from msgspec.structs import replace

from trex_paxos.core.metadata.commands import KEY_BYTES_MAX, ConfigPut, encode_command
from trex_paxos.core.stream import parts
from trex_paxos.core.stream.learner import REPAIR_SLOTS_MAX
from trex_paxos.core.stream.parts import (
    HELD_SLOTS_MAX,
    PART_BYTES,
    PARTS_MAX,
    STREAM_VALUE_BYTES_MAX,
    PartJoiner,
    SplitValue,
    held_parts,
    well_formed,
)
from trex_paxos.core.stream.repair_cache import RUN_VALUES_BYTES_MAX, PartPiece
from trex_paxos.core.stream.roster import NAME_BYTES_MAX
from trex_paxos.core.wire.address_marks import marked
from trex_paxos.core.wire.frames import DATAGRAM_BODY_BYTES_MAX, decode_stream, encode_body
from trex_paxos.core.wire.messages import (
    VOTER_ID_MAX,
    Ballot,
    Kind,
    RepairRequest,
    SignedTip,
    StreamPart,
    StreamRun,
    Value,
    encode_value,
)

MOST = (1 << 63) - 1
BEFORE = b"b" * 32
TIP = SignedTip(MOST, b"t" * 32, marked((1 << 32) - 1), VOTER_ID_MAX, b"s" * 64)
VALUE = random.Random(0).randbytes(4 * PART_BYTES - 1)


def split(value: bytes = VALUE, slot: int = 5) -> list[StreamPart]:
    whole = SplitValue(value)
    pieces = (PartPiece(slot, BEFORE, whole, index) for index in range(whole.count))
    return [piece.message(TIP, repair=False) for piece in pieces]


def run_of(value: bytes = VALUE, slot: int = 5) -> StreamRun:
    return StreamRun(
        TIP.ballot, slot, BEFORE, (value,), TIP.slot, TIP.chain, False, TIP.voter, TIP.signature
    )


class Joining:
    """A joiner, and what it counted."""

    def __init__(self, *held: StreamPart) -> None:
        self.counted: Counter[str] = Counter()
        self.joiner = PartJoiner(lambda name: self.counted.update([name]))
        assert self.add(*held) == []

    def add(self, *some: StreamPart) -> list[StreamRun]:
        return [run for part in some for _, run in self.joiner.add(1, part)]

    def request(self, first: int = 5, last: int = 5) -> RepairRequest:
        return self.joiner.narrowed(RepairRequest("one", 2, first, last))


@pytest.mark.parametrize("count", range(2, PARTS_MAX + 1))
def test_every_number_of_parts_fits_datagrams_and_is_joined_in_any_order(count):
    chance = random.Random(count)
    for size in ((count - 1) * PART_BYTES + 1, count * PART_BYTES):
        value = chance.randbytes(size)
        bodies = [encode_body(part) for part in split(value, MOST)]
        assert len(bodies) == count and max(map(len, bodies)) <= DATAGRAM_BODY_BYTES_MAX
        chance.shuffle(bodies)
        came = [decode_stream(body) for body in bodies]
        assert all(map(well_formed, came))
        one = Joining(*came[:-1])
        assert one.add(came[-1]) == [run_of(value, MOST)]
        assert one.joiner.parts == 0


def test_a_part_fits_with_the_leaders_ballot_that_older_voters_sign():
    slot = (1 << 32) - 1
    ballot = Ballot(slot, MOST, VOTER_ID_MAX)
    part = replace(split(bytes(STREAM_VALUE_BYTES_MAX), slot)[0], ballot=ballot, tip_slot=slot)
    assert len(encode_body(part)) <= DATAGRAM_BODY_BYTES_MAX


def test_the_fullest_run_fits_a_datagram():
    run = run_of(bytes(RUN_VALUES_BYTES_MAX - 5), MOST)
    run = replace(run, ballot=Ballot(MOST, MOST, MOST))
    assert len(encode_body(run)) <= DATAGRAM_BODY_BYTES_MAX


def test_whatever_is_too_large_for_a_run_has_several_parts():
    assert RUN_VALUES_BYTES_MAX - 5 >= PART_BYTES


def test_64_kib_with_the_longest_key_qualify():
    command = encode_command(ConfigPut("k" * KEY_BYTES_MAX, "v" * (64 << 10)))
    value = encode_value(Value(Kind.COMMAND, TIP.ballot, MOST, MOST, MOST, MOST, command))
    assert len(value) <= STREAM_VALUE_BYTES_MAX


@pytest.mark.parametrize(
    "wrong",
    [
        {"index": -1},
        {"index": 4},
        {"count": 1, "path": b""},
        {"count": PARTS_MAX + 1, "path": bytes(7 * parts.NODE_BYTES)},
        {"count": 5},
        {"data": b""},
        {"data": bytes(parts.PART_BYTES + 1)},
        {"path": bytes(2 * parts.NODE_BYTES - 1)},
    ],
    ids=str,
)
def test_a_part_that_no_split_gives_is_not_well_formed(wrong):
    assert not well_formed(replace(split()[0], **wrong))


def test_a_repeated_part_counts_once():
    first, *rest = split()
    one = Joining(first, first, first, first)
    assert (one.joiner.parts, one.counted) == (1, {"duplicate": 3})
    assert one.add(*rest) == [run_of()]


FORGERIES = {
    "data": lambda part: replace(part, data=part.data[:-1] + b"?"),
    "short": lambda part: replace(part, data=part.data[:-1]),
    "index": lambda part: replace(part, index=part.index ^ 1),
    "path": lambda part: replace(part, path=bytes(len(part.path))),
    "count": lambda part: replace(part, count=3, index=min(part.index, 2)),
    "chain": lambda part: replace(part, chain_before=bytes(32)),
    "slot": lambda part: replace(part, slot=6),
}


@pytest.mark.parametrize("forge", FORGERIES.values(), ids=FORGERIES)
def test_a_forged_part_falls_alone_wherever_it_comes(forge):
    genuine = split()
    for order in itertools.permutations(genuine):
        for part, at in itertools.product(genuine, range(len(genuine))):
            one = Joining(*order[:at], forge(part), *order[at:-1])
            assert one.add(order[-1]) == [run_of()]


def test_a_whole_forged_value_does_not_keep_the_genuine_one_out():
    other = VALUE[::-1]
    mixed = itertools.chain.from_iterable(zip(split(other), split(), strict=True))
    assert Joining().add(*mixed) == [run_of(other), run_of()]


@pytest.mark.parametrize("at", range(4))
def test_a_genuine_part_under_a_forged_tip_does_not_hide_the_genuine_tip(at):
    some = split()
    some[at] = replace(some[at], signature=bytes(64))
    assert run_of() in Joining().add(*some)


def test_memory_is_bounded_and_the_oldest_value_goes(monkeypatch):
    monkeypatch.setattr(parts, "UNFINISHED_PARTS_MAX", 10)
    one = Joining()
    for slot in range(1, 100):
        one.add(*split(slot=slot)[:3])
        assert one.joiner.parts <= 10
    assert one.counted == {"dropped_unfinished": 96}
    assert list(held_parts(one.request(1, 99))) == [97, 98, 99]
    assert one.add(*split(slot=200)) == [run_of(slot=200)], "a full joiner takes new values"


@pytest.mark.parametrize("steps", [(7,), (1, 2, 3, 4, 5, 6, 7), (5, 7)])
def test_parts_of_delivered_slots_are_dropped(steps):
    one = Joining(*(split(slot=slot)[0] for slot in (5, 6, 7, 8)), split(VALUE[::-1], 6)[0])
    for slot in steps:
        one.joiner.done(slot)
    assert one.joiner.parts == 1
    assert one.add(*split(slot=7)) == [] and one.joiner.parts == 1
    assert one.add(*split(slot=8)) == [run_of(slot=8)]
    one.joiner.done(8)
    assert not one.joiner._keys


def test_a_request_names_the_parts_that_are_here():
    one = Joining(*split()[::2], split(slot=7)[3], split(slot=9)[0])
    assert held_parts(one.request(4, 8)) == {5: 0b0101, 7: 0b1000}
    assert held_parts(one.request(1, 4)) == {}
    assert held_parts(RepairRequest("other", 2, 1, 4)) == {}


def test_forged_parts_do_not_keep_genuine_ones_from_being_requested():
    assert held_parts(Joining(*split(VALUE[::-1])[1:], split()[0]).request()) == {}


def test_the_largest_request_fits_a_datagram():
    first = MOST - REPAIR_SLOTS_MAX
    part = split(bytes(STREAM_VALUE_BYTES_MAX))[-1]
    one = Joining(*(replace(part, slot=slot) for slot in range(first, MOST)))
    request = one.joiner.narrowed(RepairRequest("n" * NAME_BYTES_MAX, MOST, first, MOST))
    assert request.last == first + HELD_SLOTS_MAX - 1
    assert held_parts(request)[request.last] == 1 << PARTS_MAX - 1
    assert len(encode_body(request)) <= DATAGRAM_BODY_BYTES_MAX


def test_another_request_serves_only_if_it_brings_all_that_is_missing_here():
    genuine = split()
    subsets = [set(some) for n in range(4) for some in itertools.combinations(range(4), n)]
    for mine, theirs in itertools.product(subsets, repeat=2):
        one, other = (Joining(*(genuine[index] for index in some)) for some in (mine, theirs))
        assert one.joiner.is_served_by(other.request()) == (theirs <= mine)
    ahead = Joining()
    ahead.joiner.done(5)
    assert ahead.joiner.is_served_by(Joining(genuine[0]).request(5, 6))
