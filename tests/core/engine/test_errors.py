"""The errors of requests keep their words and attributes, also when they are pickled."""

import pickle

import pytest

from trex_paxos.core.request_errors import (
    Behind,
    Failed,
    NoQuorum,
    OutcomeUnknown,
    Rejected,
    Unavailable,
    late_at_leader,
    was_late_at_leader,
)


@pytest.mark.parametrize(
    ("error", "end"),
    [
        (Rejected("exists"), "exists"),
        (Rejected("invalid", "no key", 4), "invalid: no key (slot 4)"),
        (Failed("failed", "KeyError", 4), "The traceback is in the log of each voter"),
        (Behind("late", ("a",)), "late"),
        (OutcomeUnknown("sent", None, "wait"), "sent; wait"),
    ],
)
def test_a_pickled_error_is_the_same(error, end):
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), vars(copy)) == (type(error), vars(error))
    assert str(copy).endswith(end)


def test_a_token_is_not_pickled():
    assert pickle.loads(pickle.dumps(OutcomeUnknown("sent", object()))).token is None


def test_a_late_leader_is_told_from_no_leader():
    errors = late_at_leader("late"), NoQuorum("none"), Unavailable("down")
    assert list(map(was_late_at_leader, errors)) == [True, False, False]
