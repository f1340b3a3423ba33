"""``assign`` is even, makes the fewest moves, and gives the same result whoever computes it."""

from __future__ import annotations

from itertools import chain, product
from typing import NamedTuple

import pytest
from hypothesis import given, settings
from hypothesis import strategies as some

from tests.core.metadata.partitions.oracle import even_shares, fewest_moves
from trex_paxos.core.metadata.partitions.layout import PARTITIONS_MAX, WORKERS_MAX, numbered
from trex_paxos.partitions.core.assignment import assign

WORKERS = "abcde"
EXAMPLES = settings(max_examples=100, deadline=None)


class Case(NamedTuple):
    partitions: tuple[str, ...]
    weights: dict[str, int]
    before: dict[str, list[str]]
    away: list[str]


@some.composite
def cases(draw, *, with_away=False):
    """``before`` has workers that are gone, and lacks some partitions and has some too many."""
    chance = draw(some.randoms(use_true_random=True))
    workers = chance.sample(WORKERS, chance.randint(1, len(WORKERS)))
    weights = {worker: chance.choice((1, 1, 1, 2, 3, 128)) for worker in workers}
    count = chance.randrange(20)
    before = {}
    for partition in chance.sample(numbered(count + 2), chance.randint(count // 2, count + 2)):
        before.setdefault(chance.choice(WORKERS), []).append(partition)
    away = chance.sample(workers, chance.randint(0, len(workers))) if with_away else []
    return Case(numbered(count), weights, before, away)


def shares_of(assignment):
    return {worker: len(own) for worker, own in assignment.items()}


def moves(before, after):
    return sum(len(set(own) - set(before.get(worker, ()))) for worker, own in after.items())


def all_of(assignment):
    return sorted(chain.from_iterable(assignment.values()))


@EXAMPLES
@given(cases())
def test_each_partition_has_one_worker_and_the_shares_are_even(case):
    after = assign(*case)
    assert all_of(after) == sorted(case.partitions)
    assert shares_of(after) in even_shares(len(case.partitions), case.weights)


@EXAMPLES
@given(cases())
def test_no_even_shares_need_fewer_moves(case):
    has = {worker: len(set(own) & set(case.partitions)) for worker, own in case.before.items()}
    fewest = fewest_moves(len(case.partitions), case.weights, has)
    assert moves(case.before, assign(*case)) == fewest


@pytest.mark.parametrize("weights", [(1, 1, 1), (1, 1, 2), (3, 2, 1), (1, 5, 1)])
def test_no_assignment_at_all_is_even_with_fewer_moves(weights):
    """Each way to hold four partitions, against each way to assign them."""
    partitions, weights = numbered(4), dict(zip("abc", weights, strict=True))

    def all_ways(workers):
        for owners in product(workers, repeat=len(partitions)):
            pairs = list(zip(partitions, owners, strict=True))
            yield {each: [name for name, owner in pairs if owner == each] for each in workers}

    shares = even_shares(len(partitions), weights)
    even = [way for way in all_ways("abc") if shares_of(way) in shares]
    for before in all_ways("abcx"):
        after = assign(partitions, weights, before)
        assert shares_of(after) in shares
        assert moves(before, after) == min(moves(before, way) for way in even)


@EXAMPLES
@given(cases(with_away=True))
def test_the_order_of_the_arguments_does_not_matter(case):
    before = {**case.before, "a": [*case.before.get("a", ()), *case.before.get("b", ())]}
    backwards = assign(
        reversed(case.partitions),
        dict(reversed(case.weights.items())),
        dict(reversed(before.items())),
        case.away[::-1],
    )
    assert backwards == assign(case.partitions, case.weights, before, case.away)


@EXAMPLES
@given(cases(with_away=True))
def test_a_second_round_changes_nothing(case):
    after = assign(*case)
    assert assign(case.partitions, case.weights, after, case.away) == after


@EXAMPLES
@given(cases(with_away=True))
def test_a_worker_that_is_away_gets_nothing_new_and_the_others_share_the_rest(case):
    after = assign(*case)
    assert all(set(after[worker]) <= set(case.before.get(worker, ())) for worker in case.away)
    present = {name: weight for name, weight in case.weights.items() if name not in case.away}
    if present:
        assert all_of(after) == sorted(case.partitions)
    if shares_of(after) not in even_shares(len(case.partitions), case.weights):
        shares = {worker: len(after[worker]) for worker in present}
        assert shares in even_shares(sum(shares.values()), present)


@EXAMPLES
@given(cases(with_away=True))
def test_going_away_and_returning_moves_nothing(case):
    at_rest = assign(case.partitions, case.weights, case.before)
    assert assign(case.partitions, case.weights, at_rest, case.away) == at_rest


def test_a_worker_that_is_away_gives_up_what_is_beyond_its_share():
    before = {"a": ("0", "1"), "b": ("2", "3"), "c": ()}
    after = assign(numbered(4), dict.fromkeys("abcd", 1), before, away=["a"])
    assert after == {"a": ("0",), "b": ("2",), "c": ("1",), "d": ("3",)}


def test_the_share_that_a_worker_lacks_goes_to_the_others_while_it_is_away():
    after = assign(numbered(9), dict.fromkeys("abc", 1), {"a": ["0"]}, away=["a"])
    assert list(after["a"]) == ["0"] and shares_of(after) == {"a": 1, "b": 4, "c": 4}
    assert all_of(after) == sorted(numbered(9))


def test_a_partition_that_is_listed_twice_stays_with_the_first_worker():
    before = {"b": ("1", "0"), "a": ("1", "1", "2")}
    assert assign(numbered(4), {"b": 1, "a": 1}, before) == {"a": ("1", "2"), "b": ("0", "3")}


def test_a_worker_gives_up_what_it_got_last():
    after = assign(numbered(4), {"a": 1, "b": 1}, {"a": ("3", "0", "2", "1")})
    assert after == {"a": ("3", "0"), "b": ("1", "2")}


def test_without_workers_nothing_is_assigned():
    assert assign(numbered(3), {}, {"a": ("0",)}) == {}


def test_a_join_to_the_largest_group_moves_one_share():
    partitions = numbered(PARTITIONS_MAX)
    weights = dict.fromkeys(numbered(WORKERS_MAX - 1), 1)
    before = assign(partitions, weights, {})
    after = assign(partitions, weights | {"new": 1}, before)
    assert moves(before, after) == len(after["new"]) == PARTITIONS_MAX // WORKERS_MAX
