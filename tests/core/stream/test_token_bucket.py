"""The token bucket: its burst, its rate, and debts."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from trex_paxos.core.stream.token_bucket import TokenBucket


def test_it_starts_full_and_gives_no_more_than_it_has():
    bucket = TokenBucket(2, 5, 100.0)
    assert [bucket.take(3, 100.0) for _ in range(3)] == [3, 2, 0]


def test_it_refills_at_its_rate_and_keeps_fractions():
    bucket = TokenBucket(2, 5, 100.0)
    assert bucket.take(5, 100.0) == 5
    assert [bucket.take(5, 100 + quarter / 4) for quarter in range(1, 5)] == [0, 1, 0, 1]


def test_a_pause_fills_it_only_to_its_capacity():
    bucket = TokenBucket(2, 5)
    bucket.spend(1)
    assert bucket.refill(1000.0) == bucket.tokens == 5
    assert bucket.take(9, 2000.0) == 5


def test_a_debt_is_repaid_before_anything_is_given():
    bucket = TokenBucket(2, 5)
    assert bucket.debt_s == 0
    bucket.spend(9)
    assert (bucket.tokens, bucket.debt_s) == (-4, 2.0)
    assert bucket.take(1, 1.0) == 0
    assert (bucket.tokens, bucket.debt_s) == (-2, 1.0)
    assert bucket.take(9, 2.5) == 1


def test_without_capacity_each_token_is_waited_for():
    bucket = TokenBucket(4, 0)
    for now_s in (0.0, 0.25, 60.0):
        bucket.refill(now_s)
        bucket.spend(1)
        assert bucket.debt_s == 0.25


@given(st.lists(st.tuples(st.integers(0, 64), st.integers(0, 30))))
def test_it_never_gives_more_than_capacity_and_rate_allow(steps):
    bucket, now_s, taken = TokenBucket(8, 10), 0.0, 0
    for sixteenths, wanted in steps:
        now_s += sixteenths / 16
        taken += bucket.take(wanted, now_s)
        assert taken <= 10 + 8 * now_s
        assert 0 <= bucket.tokens <= 10
