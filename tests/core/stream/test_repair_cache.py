"""The repair cache: what it keeps, how it splits runs, and the limits on the cost of a request."""

from __future__ import annotations

from collections import Counter

import pytest

from trex_paxos.core.chain import FixedRun, chain_run, chain_start
from trex_paxos.core.stream import repair_cache
from trex_paxos.core.stream.parts import PART_BYTES, STREAM_VALUE_BYTES_MAX
from trex_paxos.core.stream.repair_cache import RUN_VALUES_BYTES_MAX, PartPiece, Piece, RepairCache
from trex_paxos.core.wire.messages import NO_BALLOT, SignedTip, StreamRun

START = chain_start(bytes(16))


class Filled:
    """A shelf and what it was filled with, slot by slot."""

    def __init__(self, *sizes: int, rate: int = 1 << 20, slots_max=1000, bytes_max=1 << 20):
        self.counted: Counter[str] = Counter()
        self.shelf = RepairCache(
            lambda name: self.counted.update([name]), rate, slots_max=slots_max, bytes_max=bytes_max
        )
        self.values: list[bytes] = []
        self.chains = [START]
        self.told: list[Piece] = []
        self.parts: list[tuple[int, int]] = []
        self.shelf.reset(0, START)
        self.add(*sizes)

    def add(self, *sizes: int) -> None:
        first = len(self.values) + 1
        values = tuple(bytes([(first + n) % 251]) * size for n, size in enumerate(sizes))
        if values:
            chains = chain_run(self.chains[-1], first, values)
            self.shelf.add(FixedRun(first, self.chains[-1], values, chains))
            self.values += values
            self.chains += chains

    def tell(self, piece: Piece | PartPiece) -> int:
        if isinstance(piece, PartPiece):
            self.parts.append((piece.slot, piece.index))
            return PART_BYTES
        self.told.append(piece)
        return sum(map(len, piece.values))

    def repaired_parts(self, now_s: float, step_s: float = 0.0) -> list[tuple[int, int]]:
        """Serve all requests; the slot and index of each part that was sent."""
        self.parts = []
        for turn in range(1000):
            self.shelf.repair(now_s + turn * step_s, self.tell)
        assert not self.shelf.waiting
        return self.parts

    def right(self, piece: Piece | None) -> Piece:
        """``piece``, once it was compared with what was put there."""
        assert piece is not None
        first, count = piece.first, len(piece.values)
        assert piece.chain_before == self.chains[first - 1]
        assert piece.values == tuple(self.values[first - 1 : first - 1 + count])
        return piece


def test_what_is_put_on_it_is_found_again_whole_and_in_pieces():
    one = Filled(*[100] * 30)
    piece = one.right(one.shelf.cut(1, 30))
    assert sum(len(v) + 5 for v in piece.values) <= RUN_VALUES_BYTES_MAX
    assert sum(len(v) + 5 for v in piece.values) + 105 > RUN_VALUES_BYTES_MAX
    assert piece.after == len(piece.values) + 1
    assert len(one.right(one.shelf.cut(3, 4)).values) == 2
    assert len(one.right(one.shelf.cut(29, 99)).values) == 2, "no further than it holds"
    assert len(one.right(one.shelf.run(2, 30)).values) == 29
    assert one.shelf.chain == one.chains[30]


@pytest.mark.parametrize(("first", "last"), [(0, 3), (4, 3), (1, 31), (31, 31), (-1, -1)])
def test_what_it_does_not_hold_it_does_not_give(first, last):
    one = Filled(*[100] * 30)
    assert one.shelf.run(first, last) is None
    if not 1 <= first <= 30:
        assert one.shelf.cut(first, last) is None


def test_a_value_too_large_for_a_datagram_is_a_piece_without_values():
    one = Filled(10, 5000, 10)
    assert one.shelf.cut(2, 3) == Piece(2, one.chains[1], ())
    assert Piece(2, b"", ()).after == 3
    assert len(one.right(one.shelf.run(1, 3)).values) == 3, "but of a run, which is for TCP"


def test_the_oldest_go_by_bytes_and_by_slots():
    few = Filled(*[10] * 50, slots_max=20)
    assert (few.shelf.first, few.shelf.last) == (31, 50)
    assert few.shelf.cut(30, 31) is None and few.shelf.cut(31, 31) is not None
    small = Filled(*[10] * 50, bytes_max=105)
    assert (small.shelf.first, small.shelf.last) == (41, 50)
    none = Filled(200, bytes_max=100)
    assert (none.shelf.first, none.shelf.last) == (2, 1)
    none.add(10)
    none.right(none.shelf.run(2, 2))


def test_after_a_reset_it_begins_anew():
    one = Filled(*[10] * 5)
    one.shelf.request(1, 5)
    one.shelf.reset(100, b"c" * 32)
    assert (one.shelf.first, one.shelf.last, one.shelf.chain) == (101, 100, b"c" * 32)
    assert not one.shelf.waiting and one.shelf.cut(5, 5) is None


def test_how_far_a_chunk_reaches():
    one = Filled(100, 200, 300, 400)
    reach = one.shelf.last_within
    assert [reach(1, 10, limit) for limit in (1, 299, 300, 599, 600, 5000)] == [1, 1, 2, 2, 3, 4]
    assert [reach(1, slots, 5000) for slots in (1, 2, 3, 9)] == [1, 2, 3, 4]
    assert reach(4, 10, 5000) == 4


def test_a_repair_says_all_that_was_asked_for_once():
    one = Filled(*[500] * 10)
    one.shelf.request(3, 6)
    one.shelf.repair(1.0, one.tell)
    assert [n for piece in one.told for n in range(piece.first, piece.after)] == [3, 4, 5, 6]
    for piece in one.told:
        one.right(piece)
    assert not one.shelf.waiting
    one.told.clear()
    one.shelf.request(5, 8)
    one.shelf.repair(1.0 + repair_cache.REPAIR_LINGER_S / 2, one.tell)
    assert [n for piece in one.told for n in range(piece.first, piece.after)] == [7, 8]
    one.told.clear()
    one.shelf.request(5, 5)
    one.shelf.repair(2.0, one.tell)
    assert [piece.first for piece in one.told] == [5]
    one.shelf.repair(3.0, one.tell)
    assert len(one.told) == 1, "nothing waits"


def test_what_may_wait_and_what_one_request_may_ask_is_bounded(monkeypatch):
    monkeypatch.setattr(repair_cache, "REPAIR_RANGES_MAX", 3)
    monkeypatch.setattr(repair_cache, "REPAIR_SLOTS_MAX", 4)
    one = Filled(*[10] * 50)
    for first, last in ((1, 50), (1, 50), (10, 11), (20, 21), (30, 31), (60, 70), (9, 8)):
        one.shelf.request(first, last)
    assert one.counted == {
        "repair.taken": 3, "repair.repeated": 1, "repair.queue_full": 1, "repair.not_held": 2,
    }  # fmt: skip
    one.shelf.repair(1.0, one.tell)
    assert {n for p in one.told for n in range(p.first, p.after)} == {1, 2, 3, 4, 10, 11, 20, 21}


def test_the_cap_is_kept_and_made_up_for_with_time():
    one = Filled(*[900] * 200, rate=10_000)
    one.shelf.request(1, 200)
    now = 100.0
    one.shelf.repair(now, one.tell)
    first = len(one.told)
    assert one.counted["repair.capped"] == 1 and first < repair_cache.REPAIR_DATAGRAMS_PER_TURN
    for _ in range(200):
        now += 0.05
        one.shelf.repair(now, one.tell)
    told = sum(len(v) for p in one.told for v in p.values)
    assert 0.8 * 100_000 < told <= 100_000 + 2 * 1400


def test_what_a_value_too_large_costs_is_nothing_of_the_cap():
    one = Filled(*[STREAM_VALUE_BYTES_MAX + 1] * 30, rate=1, bytes_max=1 << 22)
    one.shelf.request(1, 30)
    for turn in range(5):
        one.shelf.repair(1.0 + turn, one.tell)
    assert len(one.told) == 30 and one.counted["repair.sent"] == 0


def test_a_range_that_went_while_it_waited_is_let_go():
    one = Filled(*[10] * 5, slots_max=5)
    one.shelf.request(1, 5)
    one.add(*[10] * 3)
    one.shelf.repair(1.0, one.tell)
    assert [n for p in one.told for n in range(p.first, p.after)] == [4, 5]


def test_slots_keep_their_values_and_chains_while_many_older_ones_are_dropped():
    filled = Filled(slots_max=10)
    for last in range(7, 1000, 7):
        filled.add(*range(1, 8))
        first = max(1, last - 9)
        held = Piece(first, filled.chains[first - 1], tuple(filled.values[first - 1 :]))
        assert filled.shelf.cut(first, last + 5) == filled.shelf.run(first, last) == held
        assert filled.shelf.cut(first - 1, last) is None
    assert len(filled.shelf._values) < 10 + repair_cache._DROPPED_MAX


def test_a_piece_becomes_a_run_under_a_tip():
    tip = SignedTip(9, b"tip", NO_BALLOT, 2, b"signed")
    run = StreamRun(NO_BALLOT, 3, b"before", (b"v",), 9, b"tip", True, 2, b"signed")
    assert Piece(3, b"before", (b"v",)).message(tip, repair=True) == run


def test_it_gives_the_parts_of_values_up_to_the_limit_of_the_stream():
    one = Filled(10, STREAM_VALUE_BYTES_MAX, STREAM_VALUE_BYTES_MAX + 1)
    part = one.shelf.part(2, 0)
    assert (part.slot, part.chain_before) == (2, one.chains[1])
    assert b"".join(map(part.split.data, range(part.split.count))) == one.values[1]
    assert one.shelf.part(2, part.split.count - 1).split is part.split, "it is hashed once"
    assert one.shelf.part(2, part.split.count) is one.shelf.part(3, 0) is None
    assert [one.shelf.chain_at(slot) for slot in (1, 2, 3)] == one.chains[1:]
    assert [one.shelf.bytes_after(slot) for slot in (2, 3)] == [STREAM_VALUE_BYTES_MAX + 1, 0]


def test_only_the_missing_parts_are_repaired():
    one = Filled(10, 4 * PART_BYTES, 2 * PART_BYTES, STREAM_VALUE_BYTES_MAX + 1, 10)
    one.shelf.request(1, 5, {2: 0b1010})
    assert one.repaired_parts(1.0) == [(2, 0), (2, 2), (3, 0), (3, 1)]
    assert [piece.first for piece in one.told if piece.values] == [1, 5]


def test_a_part_is_not_repeated_at_once_but_other_parts_of_its_value_are_sent():
    one = Filled(4 * PART_BYTES)
    one.shelf.request(1, 1, {1: 0b1100})
    one.shelf.request(1, 1, {1: 0b1001})
    assert one.repaired_parts(1.0) == [(1, 0), (1, 1), (1, 2)]
    one.shelf.request(1, 1, {1: 0b1101})
    assert one.repaired_parts(2.0) == [(1, 1)]


def test_parts_are_sent_once_and_within_the_cap_however_slowly():
    one = Filled(20 * PART_BYTES, rate=PART_BYTES)
    one.shelf.request(1, 1, {})
    one.shelf.repair(1.0, one.tell)
    assert one.parts == [(1, 0), (1, 1)]
    assert one.repaired_parts(1.0, step_s=0.1) == [(1, index) for index in range(2, 20)]


def test_one_request_brings_a_bounded_number_of_parts():
    one = Filled(*[STREAM_VALUE_BYTES_MAX] * 10, rate=1 << 30)
    one.shelf.request(1, 10, {})
    assert len(one.repaired_parts(1.0)) == repair_cache.REPAIR_PARTS_MAX


def test_parts_go_with_their_value_and_the_next_value_is_repaired_from_its_start():
    one = Filled(20 * PART_BYTES, 2 * PART_BYTES, slots_max=2)
    one.shelf.request(1, 2, {})
    one.shelf.repair(1.0, one.tell)
    one.add(10)
    assert not one.shelf._splits
    assert one.repaired_parts(1.0) == [(2, 0), (2, 1)]
    one.shelf.reset(100, START)
    assert not one.shelf._splits
